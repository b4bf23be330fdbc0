//! Does the work that a sender left to its network card: completes partial checksums, and cuts long
//! frames into segments.
//!
//! A virtual link has no network card, so such frames arrive unchanged. A partial checksum is the
//! sum of the pseudo header only. A long frame has the bytes of many segments behind one set of
//! headers. The segments that are cut here equal those of a network card.
//!
//! In a tunnel (VXLAN, GENEVE, GRE and others) both concern the inner packet. The format of the
//! tunnel's headers does not matter: the inner packet is found by its length, because it ends where
//! the outer packet ends.

use crate::frame::{FRAME_BYTES, Frame};
use crate::packet::checksum::{Sum, pseudo_header};
use crate::packet::crc32c::crc32c;
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::headers::tcp::{self, TcpSegment, flags};
use crate::packet::headers::udp::{self, UdpDatagram};
use crate::packet::headers::{ethernet, icmp, icmpv6, mpls};
use crate::packet::integers::{get_u16, set_u16};
use crate::packet::long_frame::{self, TRANSPORT_BYTES_MAX};
use crate::verdict::DropReason;
use core::ops::Range;

// The names of earlier releases.
#[doc(hidden)]
pub use self::{
    complete_checksum as end_checksum, complete_partial_checksum as end_checksum_if_begun,
};

/// Protocol number of SCTP.
const SCTP: u8 = 132;
/// Offset of the checksum in an SCTP header. No other protocol has its checksum there.
const SCTP_CHECKSUM: usize = 8;

/// Completes a partial checksum: writes the checksum of all bytes from `start` on to offset `at`,
/// where the sum of the pseudo header is. Offsets outside the frame are ignored. SCTP has a CRC32c
/// instead, and is recognized by its offset.
pub fn complete_checksum(frame: &mut [u8], start: usize, at: usize) {
    if at == start + SCTP_CHECKSUM {
        return write_sctp_checksum(frame, start);
    }
    if start <= at && at + 2 <= frame.len() {
        let checksum = Sum::of(&frame[start..]).checksum();
        // RFC 768: a computed 0 is sent as all ones. It means the same to TCP.
        set_u16(frame, at, if checksum == 0 { 0xffff } else { checksum });
    }
}

/// Writes the checksum of the SCTP packet that begins at `start`.
#[cold]
fn write_sctp_checksum(frame: &mut [u8], start: usize) {
    // The checksum does not cover padding of the Ethernet frame.
    let end = Transport::find(frame).map_or(frame.len(), |transport| transport.end);
    let Some(packet) = frame.get_mut(start..end) else { return };
    let Some(field) = packet.get_mut(SCTP_CHECKSUM..SCTP_CHECKSUM + 4) else { return };
    field.fill(0);
    let checksum = crc32c(packet).to_le_bytes();
    packet[SCTP_CHECKSUM..SCTP_CHECKSUM + 4].copy_from_slice(&checksum);
}

/// Completes the checksum of TCP, UDP or SCTP, also in a tunnel, if it looks partial. It is for
/// frames whose source does not mark partial checksums. A correct checksum stays correct.
pub fn complete_partial_checksum(frame: &mut [u8]) {
    let Some(transport) = Transport::find(frame) else { return };
    if !transport.complete_if_partial(frame)
        && transport.may_be_tunnel(frame)
        && let Some(inner) = transport.inside(frame)
    {
        inner.complete_if_partial(frame);
    }
}

/// IP protocol numbers of IPv4 and IPv6 packets in a tunnel.
const IP_IN_IP: [u8; 2] = [4, 41];
const GRE: u8 = 47;
/// Bits of GRE's first word: the header has a checksum, or a sequence number.
const GRE_VARYING: u16 = 0x9000;
/// Maximum bytes of tunnel and Ethernet headers before an inner packet.
const TUNNEL_BYTES_MAX: usize = 128;

/// Position of the transport header in a whole packet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transport {
    pub(crate) is_v4: bool,
    ip: usize,
    pub(crate) at: usize,
    /// Offset of the end of the packet, as its IP header says.
    pub(crate) end: usize,
    pub(crate) protocol: u8,
}

impl Transport {
    /// Finds the transport header of a frame. Returns `None` for fragments, truncated packets and
    /// frames without IP.
    pub(crate) fn find(frame: &[u8]) -> Option<Self> {
        let (mut ether_type, mut ip) = ethernet::network_header(frame).ok()?;
        if ether_type == mpls::ETHER_TYPE {
            let (behind, stack_bytes) = mpls::payload(&frame[ip..])?;
            (ether_type, ip) = (behind, ip + stack_bytes);
        }
        match ether_type {
            ethernet::TYPE_IPV4 => {
                let packet = Ipv4Packet::new_checked(frame.get(ip..)?).ok()?;
                let at = ip + packet.header_len();
                let end = ip + packet.total_len();
                let protocol = packet.protocol();
                (!packet.is_fragment()).then_some(Self { is_v4: true, ip, at, end, protocol })
            }
            ethernet::TYPE_IPV6 => {
                let packet = Ipv6Packet::new_checked(frame.get(ip..)?).ok()?;
                let end = ip + packet.total_len();
                let upper = ipv6::skip_extensions(&frame[ip..end]).ok()?;
                let at = ip + upper.at;
                let protocol = upper.protocol;
                (!upper.first_fragment).then_some(Self { is_v4: false, ip, at, end, protocol })
            }
            _ => None,
        }
    }

    /// Finds the TCP segment or UDP datagram that this packet carries as a tunnel.
    pub(crate) fn inside(&self, frame: &[u8]) -> Option<Self> {
        let from = match self.protocol {
            udp::PROTOCOL => self.at + udp::HEADER_BYTES,
            GRE => self.at,
            protocol if IP_IN_IP.contains(&protocol) => self.at,
            _ => return None,
        };
        // Headers of tunnels have an even number of bytes.
        let mut places = (from..self.end.min(from + TUNNEL_BYTES_MAX)).step_by(2);
        places.find_map(|ip| Self::ending_at(frame, ip, self.end))
    }

    /// Reads a TCP or UDP packet at offset `ip`, if its own length says that it ends at `end`.
    fn ending_at(frame: &[u8], ip: usize, end: usize) -> Option<Self> {
        let bytes = frame.get(ip..end)?;
        let found = if bytes.first()? >> 4 == 4 {
            let packet = Ipv4Packet::new_checked(bytes).ok()?;
            let is_whole = packet.total_len() == bytes.len()
                && !packet.is_fragment()
                && packet.verify_checksum();
            let at = ip + packet.header_len();
            let protocol = packet.protocol();
            is_whole.then_some(Self { is_v4: true, ip, at, end, protocol })
        } else {
            let packet = Ipv6Packet::new_checked(bytes).ok()?;
            let at = ip + ipv6::HEADER_BYTES;
            let protocol = packet.next_header();
            let is_whole = packet.total_len() == bytes.len();
            is_whole.then_some(Self { is_v4: false, ip, at, end, protocol })
        };
        found.filter(|found| matches!(found.protocol, tcp::PROTOCOL | udp::PROTOCOL))
    }

    /// Whether a packet may belong to a tunnel. This quick check spares most packets the search.
    fn may_be_tunnel(&self, frame: &[u8]) -> bool {
        if self.protocol != udp::PROTOCOL {
            return self.protocol != tcp::PROTOCOL;
        }
        match frame.get(self.at + udp::HEADER_BYTES..).and_then(|payload| payload.first_chunk()) {
            // VXLAN with a network number, or GENEVE with an Ethernet frame.
            Some([8, 0, 0, 0] | [_, _, 0x65, 0x58]) => true,
            Some(_) | None => false,
        }
    }

    /// Whether each segment can get a copy of this tunnel's headers. Lengths and checksums are
    /// corrected; other fields that differ from packet to packet are not.
    fn is_repeatable(&self, frame: &[u8]) -> bool {
        match self.protocol {
            GRE => get_u16(frame, self.at) & GRE_VARYING == 0,
            protocol => protocol == udp::PROTOCOL || IP_IN_IP.contains(&protocol),
        }
    }

    /// Completes the checksum if it is the sum of the pseudo header. Returns whether it was.
    fn complete_if_partial(&self, frame: &mut [u8]) -> bool {
        if self.protocol == SCTP {
            // There is no pseudo header, so a partial checksum is 0.
            let at = self.at + SCTP_CHECKSUM;
            let is_partial = frame.get(at..at + 4) == Some(&[0; 4]);
            if is_partial {
                write_sctp_checksum(&mut frame[..self.end], self.at);
            }
            return is_partial;
        }
        let Some(at) = self.checksum_at().filter(|at| at + 2 <= self.end) else { return false };
        let is_partial = get_u16(frame, at) == self.pseudo_sum(frame, self.end - self.at).fold();
        if is_partial {
            complete_checksum(&mut frame[..self.end], self.at, at);
        }
        is_partial
    }

    /// Returns the offset of the checksum, if network cards complete it for this protocol.
    pub(crate) const fn checksum_at(&self) -> Option<usize> {
        match self.protocol {
            tcp::PROTOCOL => Some(self.at + 16),
            udp::PROTOCOL => Some(self.at + 6),
            _ => None,
        }
    }

    /// Returns the end of the headers that tell the flow. For an ICMP error, they include those
    /// that it quotes.
    pub(crate) fn headers_end(&self, frame: &[u8]) -> Option<usize> {
        let transport = frame.get(self.at..self.end)?;
        let quoted_ip_bytes = match (self.protocol, self.is_v4, *transport.first()?) {
            (ipv4::PROTOCOL_ICMP, true, kind) if icmp::is_error(kind) => ipv4::HEADER_BYTES,
            (ipv6::PROTOCOL_ICMPV6, false, kind) if icmpv6::is_error(kind) => ipv6::HEADER_BYTES,
            (tcp::PROTOCOL, ..) => {
                return Some(self.at + TcpSegment::new_checked(transport).ok()?.header_len());
            }
            _ => return Some(self.at + udp::HEADER_BYTES),
        };
        Some(self.at + 2 * udp::HEADER_BYTES + quoted_ip_bytes)
    }

    /// Recomputes the checksum of TCP, UDP or ICMP. A UDP datagram without a checksum stays without
    /// one.
    pub(crate) fn write_checksum(&self, frame: &mut [u8]) {
        let is_plain = self.protocol == ipv4::PROTOCOL_ICMP && self.is_v4;
        let is_icmp = is_plain || (self.protocol == ipv6::PROTOCOL_ICMPV6 && !self.is_v4);
        let at = if is_icmp { Some(self.at + 2) } else { self.checksum_at() };
        let Some(at) = at.filter(|at| at + 2 <= self.end) else { return };
        if self.is_v4 && self.protocol == udp::PROTOCOL && get_u16(frame, at) == 0 {
            return;
        }
        let pseudo = self.pseudo_sum(frame, self.end - self.at).fold();
        set_u16(frame, at, if is_plain { 0 } else { pseudo });
        complete_checksum(&mut frame[..self.end], self.at, at);
    }

    /// Writes length, identification and checksum into the IP header of segment `number`. The
    /// segment fills the frame.
    pub(crate) fn write_ip(&self, frame: &mut [u8], number: usize) {
        let ip = self.ip;
        let length = frame.len() - self.ip;
        if self.is_v4 {
            let mut packet = Ipv4Packet::new_unchecked(&mut frame[ip..]);
            packet.set_total_len(length as u16);
            packet.set_ident(packet.ident().wrapping_add(number as u16));
            packet.fill_checksum();
        } else {
            let mut packet = Ipv6Packet::new_unchecked(&mut frame[ip..]);
            packet.set_payload_len((length - ipv6::HEADER_BYTES) as u16);
        }
    }

    /// Writes length and checksum of the tunnel's UDP header around a complete segment.
    fn complete_tunnel(&self, frame: &mut [u8]) {
        if self.protocol == udp::PROTOCOL {
            let length = frame.len() - self.at;
            UdpDatagram::new_unchecked(&mut frame[self.at..]).set_length(length as u16);
            Self { end: frame.len(), ..*self }.write_checksum(frame);
        }
    }

    /// Sums up the pseudo header for a transport of `length` bytes.
    pub(crate) fn pseudo_sum(&self, frame: &[u8], length: usize) -> Sum {
        let (addresses, each) = if self.is_v4 { (self.ip + 12, 4) } else { (self.ip + 8, 16) };
        let (source, destination) = frame[addresses..addresses + 2 * each].split_at(each);
        pseudo_header(source, destination, self.protocol, length)
    }
}

/// A long frame that is cut into segments. The caller keeps the frame itself.
#[derive(Clone, Copy, Debug)]
pub struct Segments {
    transport: Transport,
    /// The outer packet, if the segments are in a tunnel.
    tunnel: Option<Transport>,
    /// Bytes of all headers.
    headers: usize,
    /// Payload bytes of each segment except the last.
    size: usize,
    /// Offset of the next segment's payload.
    next: usize,
    /// Offset of the end of the packet.
    end: usize,
}

impl Segments {
    /// Prepares to cut a TCP or UDP frame into segments with `size` bytes of payload.
    ///
    /// # Errors
    /// If a network card would not cut the frame, or a segment would be longer than a buffer.
    pub fn of(frame: &[u8], size: usize) -> Result<Self, DropReason> {
        Self::starting_at(frame, None, size)
    }

    /// Does the same if the offset of the transport header is known. In a tunnel, it is that of the
    /// inner packet.
    ///
    /// # Errors
    /// As [`Segments::of`], and if the tunnel is not supported.
    pub fn starting_at(
        frame: &[u8],
        start: Option<usize>,
        size: usize,
    ) -> Result<Self, DropReason> {
        let outer = Transport::find(frame).ok_or(DropReason::FrameTooLong)?;
        let (transport, tunnel) = match start {
            Some(start) if start != outer.at && size > 0 => {
                let inner = outer.inside(frame).filter(|inner| inner.at == start);
                let inner = inner.filter(|_| outer.is_repeatable(frame));
                (inner.ok_or(DropReason::NotSegmented)?, Some(outer))
            }
            _ => (outer, None),
        };
        let header_bytes = match transport.protocol {
            tcp::PROTOCOL => TcpSegment::new_checked(&frame[transport.at..])?.header_len(),
            udp::PROTOCOL => udp::HEADER_BYTES,
            _ => return Err(DropReason::FrameTooLong),
        };
        let headers = transport.at + header_bytes;
        let end = transport.end;
        if size == 0 || headers + size > FRAME_BYTES || headers >= end {
            return Err(DropReason::FrameTooLong);
        }
        Ok(Self { transport, tunnel, headers, size, next: headers, end })
    }

    /// Returns whether all segments have been cut.
    #[must_use]
    pub const fn is_over(&self) -> bool {
        self.next >= self.end
    }

    /// Returns the payload bytes that have not been cut yet.
    pub(crate) const fn payload_left(&self) -> usize {
        self.end - self.next
    }

    /// Whether the frame may pass a node as a head with a tail: it has several segments, and no
    /// VLAN tag, label or tunnel. Segments that open or reset a connection are decided one by one.
    pub(crate) fn may_stay_whole(&self, long: &[u8]) -> bool {
        let Transport { ip, at, protocol, .. } = self.transport;
        let is_special =
            || long[at + tcp::field::FLAGS] & (flags::SYN | flags::RST | flags::URG) != 0;
        self.tunnel.is_none()
            && ip == ethernet::HEADER_BYTES
            && self.payload_left() > self.size
            && self.end - at <= TRANSPORT_BYTES_MAX
            && !(protocol == tcp::PROTOCOL && is_special())
    }

    /// Writes the first segment with the TCP flags of all segments. Returns the position of the
    /// whole payload, and the length of a segment's part.
    pub(crate) fn cut_head(mut self, long: &[u8], into: &mut Frame) -> (Range<usize>, usize) {
        self.cut(long, into);
        let Transport { at, protocol, .. } = self.transport;
        if protocol == tcp::PROTOCOL {
            long_frame::add_flags(into.as_mut_slice(), at, long[at + tcp::field::FLAGS]);
        }
        (self.headers..self.end, self.size)
    }

    /// Writes the next segment of `long`, the frame that was given to [`Segments::of`]. Callers
    /// must not call this after the last segment.
    pub fn cut(&mut self, long: &[u8], into: &mut Frame) {
        let is_first = self.next == self.headers;
        let to = (self.next + self.size).min(self.end);
        let length = self.headers + to - self.next;
        into.bytes[..self.headers].copy_from_slice(&long[..self.headers]);
        into.bytes[self.headers..length].copy_from_slice(&long[self.next..to]);
        into.len = length as u16;
        let sent = self.next - self.headers;
        self.next = to;
        let frame = into.as_mut_slice();
        self.transport.write_ip(frame, sent / self.size);
        self.write_transport(frame, sent, is_first);
        if let Some(tunnel) = &self.tunnel {
            tunnel.write_ip(frame, sent / self.size);
            tunnel.complete_tunnel(frame);
        }
    }

    fn write_transport(&self, frame: &mut [u8], sent: usize, is_first: bool) {
        let Transport { at, protocol, .. } = self.transport;
        let length = frame.len() - at;
        if protocol == tcp::PROTOCOL {
            let mut segment = TcpSegment::new_unchecked(&mut frame[at..]);
            segment.set_sequence(segment.sequence().wrapping_add(sent as u32));
            segment.set_flags(flags_of_part(segment.flags(), is_first, self.is_over()));
        } else {
            UdpDatagram::new_unchecked(&mut frame[at..]).set_length(length as u16);
        }
        let Some(checksum_at) = self.transport.checksum_at() else { return };
        let partial = self.transport.pseudo_sum(frame, length).fold();
        set_u16(frame, checksum_at, partial);
        complete_checksum(frame, at, checksum_at);
    }
}

/// Returns the TCP flags of a part of a long frame. FIN and PSH belong to the last part, and CWR to
/// the first.
pub(crate) const fn flags_of_part(all: u8, is_first: bool, is_last: bool) -> u8 {
    let ends = if is_last { 0 } else { flags::FIN | flags::PSH };
    let begins = if is_first { 0 } else { flags::CWR };
    all & !(ends | begins)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::{PacketBuilder, parse};
    use nearstate_store::Endpoint;

    fn ends() -> [(Endpoint, Endpoint); 2] {
        let six = |text: &str, port| Endpoint::new(text.parse().unwrap(), port);
        [
            (Endpoint::v4([10, 0, 0, 1], 4000), Endpoint::v4([192, 0, 2, 1], 80)),
            (six("2001:db8::1", 4000), six("2001:db8::2", 80)),
        ]
    }

    #[test]
    fn partial_checksums_are_completed_and_others_are_unchanged() {
        for (a, b) in ends() {
            for whole in [
                PacketBuilder::tcp(a, b).payload(b"odd").vlan(7).build(),
                PacketBuilder::udp(a, b).payload(b"even").padding(9).build(),
            ] {
                let transport = Transport::find(&whole).unwrap();
                let at = transport.checksum_at().unwrap();
                let length = transport.end - transport.at;
                let mut partial = whole.clone();
                let sum = transport.pseudo_sum(&whole, length).fold();
                set_u16(&mut partial, at, sum);
                assert_eq!(parse(&partial), Err(DropReason::BadChecksum));
                let mut told = partial.clone();
                complete_checksum(&mut told[..transport.end], transport.at, at);
                complete_partial_checksum(&mut partial);
                assert_eq!((&partial, &told), (&whole, &whole));
                let mut wrong = whole.clone();
                set_u16(&mut wrong, at, sum ^ 1);
                complete_partial_checksum(&mut wrong);
                assert_eq!(
                    parse(&wrong),
                    Err(DropReason::BadChecksum),
                    "a wrong checksum is not corrected"
                );
            }
        }
        complete_checksum(&mut [1, 2, 3], 2, 2);
        complete_checksum(&mut [1, 2, 3], 9, 900);
    }

    #[test]
    fn sctp_packets_get_a_crc32c() {
        for (a, b) in ends() {
            let mut packet = [7; 40];
            packet[SCTP_CHECKSUM..SCTP_CHECKSUM + 4].fill(0);
            let partial = PacketBuilder::other(a, b, SCTP).payload(&packet).padding(6).build();
            let transport = Transport::find(&partial).unwrap();
            let mut expected = partial.clone();
            let checksum = crc32c(&packet).to_le_bytes();
            let at = transport.at + SCTP_CHECKSUM;
            expected[at..at + 4].copy_from_slice(&checksum);
            let mut told = partial.clone();
            let mut guessed = partial;
            complete_checksum(&mut told, transport.at, at);
            complete_partial_checksum(&mut guessed);
            assert_eq!((&told, &guessed), (&expected, &expected));
            complete_partial_checksum(&mut guessed);
            assert_eq!(guessed, expected, "a correct checksum is kept");
        }
        complete_checksum(&mut [0; 9], 3, 11);
    }

    #[test]
    fn segments_equal_those_of_a_sender_without_offload() {
        let bytes: Vec<u8> = (0..5000_u32).map(|at| (at * 7) as u8).collect();
        let all = flags::ACK | flags::PSH | flags::FIN | flags::CWR;
        for (a, b) in ends() {
            let options = [1, 1, 8, 10, 1, 2, 3, 4, 5, 6, 7, 8];
            let long = PacketBuilder::tcp(a, b).tcp_options(&options).ident(40).flags(all);
            let long = long.seq(90).payload(&bytes).build();
            let mut segments = Segments::of(&long, 1448).unwrap();
            let mut frame = Frame::new();
            for (number, piece) in bytes.chunks(1448).enumerate() {
                segments.cut(&long, &mut frame);
                let flags = match number {
                    0 => flags::ACK | flags::CWR,
                    3 => flags::ACK | flags::PSH | flags::FIN,
                    _ => flags::ACK,
                };
                let expected = PacketBuilder::tcp(a, b).tcp_options(&options).flags(flags);
                let expected = expected.ident(40 + number as u16).seq(90 + 1448 * number as u32);
                assert_eq!(frame.as_slice(), expected.payload(piece).build(), "{number}");
            }
            assert!(segments.is_over());
        }
    }

    #[test]
    fn udp_datagrams_are_segmented_and_other_protocols_are_refused() {
        for (a, b) in ends() {
            let long = PacketBuilder::udp(a, b).payload(&[7; 2500]).build();
            let mut segments = Segments::of(&long, 1200).unwrap();
            let mut frame = Frame::new();
            for (number, length) in [1200, 1200, 100].into_iter().enumerate() {
                segments.cut(&long, &mut frame);
                let expected = PacketBuilder::udp(a, b).ident(number as u16);
                assert_eq!(frame.as_slice(), expected.payload(&vec![7; length]).build());
            }
            assert!(segments.is_over());
            for size in [0, FRAME_BYTES] {
                assert_eq!(Segments::of(&long, size).err(), Some(DropReason::FrameTooLong));
            }
            let echo = PacketBuilder::echo_request(a, b).payload(&[7; 2500]).build();
            assert_eq!(Segments::of(&echo, 1200).err(), Some(DropReason::FrameTooLong));
        }
        assert_eq!(Segments::of(&[0; 9], 1200).err(), Some(DropReason::FrameTooLong));
    }
    /// Builds a VXLAN packet around an Ethernet frame, with or without an outer UDP checksum.
    fn in_vxlan(inner: &[u8], a: Endpoint, b: Endpoint, ident: u16, has_checksum: bool) -> Vec<u8> {
        let payload = [&[8, 0, 0, 0, 0, 0, 7, 0][..], inner].concat();
        let outer = PacketBuilder::udp(a, b).ident(ident).payload(&payload);
        if has_checksum { outer.build() } else { outer.no_checksum().build() }
    }

    #[test]
    fn partial_checksums_in_a_tunnel_are_completed() {
        for (a, b) in ends() {
            let inner = PacketBuilder::tcp(a, b).payload(b"inner").build();
            let transport = Transport::find(&inner).unwrap();
            let length = transport.end - transport.at;
            let mut partial = inner.clone();
            let sum = transport.pseudo_sum(&inner, length).fold();
            set_u16(&mut partial, transport.checksum_at().unwrap(), sum);
            for has_checksum in [true, false] {
                let (near, far) = ends()[0];
                let whole = in_vxlan(&inner, near, far, 1, has_checksum);
                let from = whole.len() - inner.len();
                // The sender's outer checksum is right for the completed inner packet.
                let mut frame = whole.clone();
                frame[from..].copy_from_slice(&partial);
                complete_partial_checksum(&mut frame);
                assert_eq!(frame, whole);
                parse(&frame).unwrap();
            }
        }
    }

    #[test]
    fn segments_in_a_tunnel_have_all_headers() {
        let bytes: Vec<u8> = (0..3000_u32).map(|at| (at * 7) as u8).collect();
        for ((near, far), (a, b)) in ends().into_iter().zip(ends().into_iter().rev()) {
            for has_checksum in [true, near.ipv4().is_none()] {
                let inner = |ident, seq, piece| {
                    PacketBuilder::tcp(a, b).ident(ident).seq(seq).payload(piece).build()
                };
                let long = in_vxlan(&inner(40, 90, &bytes), near, far, 5, has_checksum);
                let start = long.len() - bytes.len() - tcp::HEADER_BYTES;
                let mut segments = Segments::starting_at(&long, Some(start), 1300).unwrap();
                let mut frame = Frame::new();
                for (number, piece) in (0..).zip(bytes.chunks(1300)) {
                    segments.cut(&long, &mut frame);
                    let inner = inner(40 + number, 90 + 1300 * u32::from(number), piece);
                    let expected = in_vxlan(&inner, near, far, 5 + number, has_checksum);
                    assert_eq!(frame.as_slice(), expected, "{number}");
                }
                assert!(segments.is_over());
                // No inner packet has its transport header there.
                let refused = Segments::starting_at(&long, Some(start + 2), 1300);
                assert_eq!(refused.err(), Some(DropReason::NotSegmented));
            }
        }
    }
}
