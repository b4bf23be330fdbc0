//! ICMP errors that the router sends: which packets get one, what it says, and how many a
//! destination gets.
//!
//! An error replaces the packet that it reports, and quotes it. ICMP errors, later fragments and
//! multicast packets get none (RFC 1812 section 4.3.2.7, RFC 4443 section 2.4 (e)).
//!
//! Each destination has its own limit, and for shared addresses each port block does. With one
//! limit for all, a host could measure the traffic of the others.
//!
//! An IPv4 error is no longer than its packet. An IPv6 error must quote the whole packet, so it is
//! 48 bytes longer.

use crate::frame::Frame;
use crate::packet::checksum::pseudo_header;
use crate::packet::headers::ethernet::HEADER_BYTES as IP_AT;
use crate::packet::headers::icmp::{self, IcmpMessage};
use crate::packet::headers::icmp_message;
use crate::packet::headers::icmpv6::{self, Icmpv6Message};
use crate::packet::headers::ipv4::{self, Ipv4Packet, OFFSET_MASK};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::is_martian_source_v4;
use nearstate_store::{Address, Time};

/// Average interval between errors to one destination.
const ERROR_EVERY_MS: u64 = 100;
/// Errors that one destination may get in a burst. A traceroute expects three from each router.
const ERRORS_AT_ONCE: u64 = 12;
/// Number of hash buckets for destinations.
const BUCKETS: usize = 1024;

/// Longest IPv4 error. Every host accepts packets of this length (RFC 1812 section 4.3.2.3).
const ERROR_V4_BYTES: usize = 576;
/// Bytes after the IPv4 header that an error quotes at least. They hold the ports.
const QUOTED_MIN: usize = 8;
/// Longest IPv6 error. It quotes as much of the packet as fits (RFC 4443 section 2.4 (c)).
const ERROR_V6_BYTES: usize = 1280;
/// Type of service "internetwork control" (RFC 1812 section 4.3.2.5).
const TYPE_OF_SERVICE: u8 = 0xc0;
pub(super) const TTL: u8 = 64;

/// Kind of an ICMP error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IcmpError {
    /// The packet has no hops left.
    TimeExceeded,
    /// There is no route to the destination.
    NoRoute,
    /// The next hop does not answer address requests.
    HostUnreachable,
    /// Nothing listens on the port.
    PortUnreachable,
    /// Policy forbids the packet.
    Prohibited,
    /// The packet exceeds this MTU of the next link.
    TooBig(usize),
}

impl IcmpError {
    /// Returns type, code and the word after the checksum.
    const fn v4(self) -> (u8, u8, u32) {
        match self {
            Self::TimeExceeded => (icmp::TIME_EXCEEDED, 0, 0),
            Self::NoRoute => (icmp::UNREACHABLE, 0, 0),
            Self::HostUnreachable => (icmp::UNREACHABLE, 1, 0),
            Self::PortUnreachable => (icmp::UNREACHABLE, 3, 0),
            Self::Prohibited => (icmp::UNREACHABLE, 13, 0),
            Self::TooBig(mtu) => (icmp::UNREACHABLE, 4, mtu as u32),
        }
    }

    const fn v6(self) -> (u8, u8, u32) {
        match self {
            Self::TimeExceeded => (icmpv6::TIME_EXCEEDED, 0, 0),
            Self::NoRoute => (icmpv6::UNREACHABLE, 0, 0),
            Self::HostUnreachable => (icmpv6::UNREACHABLE, 3, 0),
            Self::PortUnreachable => (icmpv6::UNREACHABLE, 4, 0),
            Self::Prohibited => (icmpv6::UNREACHABLE, 1, 0),
            Self::TooBig(mtu) => (icmpv6::TOO_BIG, 0, mtu as u32),
        }
    }
}

/// Replaces an IPv4 packet with an ICMP error about it. The IPv4 header must be valid. The Ethernet
/// header stays. Returns `false` if the packet may not get an error.
pub(super) fn write_v4(frame: &mut Frame, from: Address, error: IcmpError) -> bool {
    let Some(from) = from.ipv4() else { return false };
    let packet = Ipv4Packet::new_unchecked(&frame.as_slice()[IP_AT..]);
    let to = packet.source();
    let header_len = packet.header_len();
    let kind = frame.as_slice().get(IP_AT + header_len);
    let is_error = packet.protocol() == ipv4::PROTOCOL_ICMP
        && kind.is_none_or(|kind| !matches!(*kind, icmp::ECHO_REQUEST | icmp::ECHO_REPLY));
    if is_error || packet.flags_offset() & OFFSET_MASK != 0 || !is_host(&Address::v4(to.octets())) {
        return false;
    }
    let headers = ipv4::HEADER_BYTES + icmp_message::HEADER_BYTES;
    let available = packet.total_len().min(frame.as_slice().len() - IP_AT);
    // The error is no longer than the packet, so that forged packets cannot amplify traffic. The
    // minimum of RFC 792 still applies.
    let most = available.saturating_sub(headers).max(header_len + QUOTED_MIN);
    let quoted = available.min(most).min(ERROR_V4_BYTES - headers);
    frame.bytes.copy_within(IP_AT..IP_AT + quoted, IP_AT + headers);
    frame.len = (IP_AT + headers + quoted) as u16;
    let bytes = &mut frame.as_mut_slice()[IP_AT..];
    bytes[..headers].fill(0);
    let (kind, code, rest) = error.v4();
    let mut message = IcmpMessage::new_unchecked(&mut bytes[ipv4::HEADER_BYTES..]);
    message.set_kind(kind, code);
    message.set_rest(rest);
    message.fill_checksum();
    let mut packet = Ipv4Packet::new_unchecked(bytes);
    packet.set_header_len(ipv4::HEADER_BYTES);
    packet.set_service(TYPE_OF_SERVICE);
    packet.set_total_len((headers + quoted) as u16);
    packet.set_ttl(TTL);
    packet.set_protocol(ipv4::PROTOCOL_ICMP);
    packet.set_source(from);
    packet.set_destination(to);
    packet.fill_checksum();
    true
}

/// Replaces an IPv6 packet with an ICMPv6 error about it, as [`write_v4`] does.
pub(super) fn write_v6(frame: &mut Frame, from: Address, error: IcmpError) -> bool {
    let packet = Ipv6Packet::new_unchecked(&frame.as_slice()[IP_AT..]);
    let to = Address::from_octets(packet.source().octets());
    let available = &frame.as_slice()[IP_AT..];
    // The frame may hold only the beginning of the packet.
    let upper = ipv6::skip_extensions(available);
    let gets_none = upper.is_ok_and(|upper| {
        let kind = available.get(upper.at);
        upper.protocol == ipv6::PROTOCOL_ICMPV6 && kind.is_none_or(|kind| *kind < 128)
    });
    if gets_none || upper.is_err() || !is_host(&to) {
        return false;
    }
    let headers = ipv6::HEADER_BYTES + icmp_message::HEADER_BYTES;
    let quoted = packet.total_len().min(available.len()).min(ERROR_V6_BYTES - headers);
    frame.bytes.copy_within(IP_AT..IP_AT + quoted, IP_AT + headers);
    frame.len = (IP_AT + headers + quoted) as u16;
    let bytes = &mut frame.as_mut_slice()[IP_AT..];
    bytes[..headers].fill(0);
    let mut packet = Ipv6Packet::new_unchecked(&mut *bytes);
    packet.set_version();
    packet.set_payload_len((icmp_message::HEADER_BYTES + quoted) as u16);
    packet.set_next_header(ipv6::PROTOCOL_ICMPV6);
    packet.set_hop_limit(TTL);
    packet.set_source(from.octets().into());
    packet.set_destination(to.octets().into());
    let (kind, code, rest) = error.v6();
    let mut message = Icmpv6Message::new_unchecked(&mut bytes[ipv6::HEADER_BYTES..]);
    message.set_kind(kind, code);
    message.set_rest(rest);
    fill_checksum_v6(bytes);
    true
}

/// Writes the checksum of an ICMPv6 message that directly follows its IPv6 header.
pub(super) fn fill_checksum_v6(packet: &mut [u8]) {
    let (header, message) = packet.split_at_mut(ipv6::HEADER_BYTES);
    let (source, destination) = header[8..].split_at(16);
    let sum = pseudo_header(source, destination, ipv6::PROTOCOL_ICMPV6, message.len());
    Icmpv6Message::new_unchecked(&mut *message).set_checksum(0);
    let checksum = sum.bytes(message).checksum();
    Icmpv6Message::new_unchecked(message).set_checksum(checksum);
}

/// Whether the checksum of an ICMPv6 message is correct.
pub(super) fn is_checksum_right_v6(packet: &Ipv6Packet<&[u8]>) -> bool {
    let source = packet.source().octets();
    let destination = packet.destination().octets();
    let message = packet.payload();
    let sum = pseudo_header(&source, &destination, ipv6::PROTOCOL_ICMPV6, message.len());
    sum.bytes(message).is_valid()
}

/// Whether an address can belong to a single host.
fn is_host(address: &Address) -> bool {
    match address.ipv4() {
        Some(four) => !is_martian_source_v4(four.octets()),
        None => !matches!(address.octets()[0], 0xff) && address.bits() > 1,
    }
}

/// Rate limit of errors, per hash bucket of destinations.
#[derive(Debug)]
pub(super) struct ErrorLimit {
    key: u64,
    /// Time from which the full burst of errors is available again, per bucket.
    free_at: Box<[Time; BUCKETS]>,
}

impl ErrorLimit {
    pub(super) fn new(key: u64) -> Self {
        Self { key, free_at: Box::new([Time(0); BUCKETS]) }
    }

    /// Whether this destination may get another error for this port block. If so, the error is
    /// counted.
    pub(super) fn allows(&mut self, now: Time, to: &Address, block: u16) -> bool {
        // An IPv6 host can use many addresses, so all addresses of its /64 network share a limit.
        let bits = if to.ipv4().is_some() { to.bits() as u64 } else { (to.bits() >> 64) as u64 };
        let bits = bits ^ u64::from(block) << 8;
        let mixed = (bits ^ self.key).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let free_at = &mut self.free_at[(mixed >> 32) as usize % BUCKETS];
        if *free_at > now.plus_ms((ERRORS_AT_ONCE - 1) * ERROR_EVERY_MS) {
            return false;
        }
        *free_at = (*free_at).max(now).plus_ms(ERROR_EVERY_MS);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::parsed::Transport;
    use crate::packet::{PacketBuilder, cutter, parse};
    use nearstate_store::Endpoint;

    fn ends() -> [(Endpoint, Endpoint, Address); 2] {
        let six = |text: &str, port| Endpoint::new(text.parse().unwrap(), port);
        [
            (
                Endpoint::v4([10, 0, 0, 7], 4000),
                Endpoint::v4([192, 0, 2, 1], 80),
                Address::v4([10, 0, 0, 1]),
            ),
            (six("2001:db8::7", 4000), six("2001:db8::9", 80), six("2001:db8::1", 0).address),
        ]
    }

    fn frame(bytes: &[u8]) -> Frame {
        let mut frame = Frame::new();
        frame.copy_from(bytes).unwrap();
        frame
    }

    fn write(frame: &mut Frame, from: Address, error: IcmpError) -> bool {
        match from.ipv4() {
            Some(_) => write_v4(frame, from, error),
            None => write_v6(frame, from, error),
        }
    }

    #[test]
    fn an_icmp_error_quotes_its_packet() {
        for (host, far, router) in ends() {
            for length in [0, 3, 700, 1900] {
                for (error, kind) in [
                    (IcmpError::TimeExceeded, [(11, 0), (3, 0)]),
                    (IcmpError::NoRoute, [(3, 0), (1, 0)]),
                    (IcmpError::HostUnreachable, [(3, 1), (1, 3)]),
                    (IcmpError::PortUnreachable, [(3, 3), (1, 4)]),
                    (IcmpError::Prohibited, [(3, 13), (1, 1)]),
                    (IcmpError::TooBig(1400), [(3, 4), (2, 0)]),
                ] {
                    let cause = PacketBuilder::udp(host, far).payload(&vec![9; length]).build();
                    let mut frame = frame(&cause);
                    assert!(write(&mut frame, router, error));
                    let parsed = parse(frame.as_slice()).unwrap();
                    assert!(matches!(parsed.transport, Transport::IcmpError { .. }));
                    assert_eq!((parsed.tuple.source, parsed.tuple.destination), (far, host));
                    let message = &frame.as_slice()[usize::from(parsed.transport_at)..];
                    let is_v6 = usize::from(router.ipv4().is_none());
                    assert_eq!((message[0], message[1]), kind[is_v6]);
                    if error == IcmpError::TooBig(1400) {
                        assert_eq!(message[4..8], 1400_u32.to_be_bytes());
                    }
                    let most = if is_v6 == 1 { ERROR_V6_BYTES } else { ERROR_V4_BYTES };
                    assert!(frame.as_slice().len() <= IP_AT + most);
                    let headers = ipv4::HEADER_BYTES + icmp_message::HEADER_BYTES;
                    let more = if is_v6 == 1 { 48 } else { 0 };
                    let longest = (cause.len() + more).max(IP_AT + 2 * headers);
                    assert!(frame.as_slice().len() <= longest, "{length}: {longest}");
                }
            }
        }
    }

    #[test]
    fn icmp_errors_later_fragments_and_multicast_get_no_error() {
        for (host, far, router) in ends() {
            let packet = PacketBuilder::udp(host, far).payload(&[9; 100]).build();
            let router_end = Endpoint { address: router, port: 0 };
            let kind = if router.ipv4().is_some() { (11, 0) } else { (3, 0) };
            let about = PacketBuilder::icmp_error(router_end, kind, &packet).build();
            let later = cutter::cut(&packet, 9, &[4]).remove(1);
            let mut from_all = packet.clone();
            let (at, octet) = if router.ipv4().is_some() { (26, 224) } else { (22, 0xff) };
            from_all[at] = octet;
            for (what, bytes) in
                [("an error", about), ("a later fragment", later), ("a group", from_all)]
            {
                assert!(!write(&mut frame(&bytes), router, IcmpError::TimeExceeded), "{what}");
            }
            let first = cutter::cut(&packet, 9, &[4]).remove(0);
            assert!(write(&mut frame(&first), router, IcmpError::TimeExceeded), "a first fragment");
        }
    }

    #[test]
    fn each_destination_has_its_own_error_limit() {
        let mut limit = ErrorLimit::new(7);
        let one = Address::v4([10, 0, 0, 7]);
        let other = Address::v4([10, 0, 0, 8]);
        let now = Time(0).plus_ms(5_000_000);
        let allowed = (0..100).filter(|_| limit.allows(now, &one, 0)).count();
        assert_eq!(allowed, ERRORS_AT_ONCE as usize);
        assert!(limit.allows(now, &other, 0));
        let later = now.plus_ms(3 * ERROR_EVERY_MS);
        assert_eq!((0..100).filter(|_| limit.allows(later, &one, 0)).count(), 3);
    }
}
