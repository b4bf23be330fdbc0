//! Changes the packets of a capture that a gateway would refuse, so that rules can see them.
//!
//! Payload never changes. Addresses that no router forwards get stand-ins, which alerts turn back.

use nearstate_nf_node::packet::checksum::{Sum, pseudo_header};
use nearstate_nf_node::packet::headers::ethernet::{TYPE_IPV4, TYPE_IPV6, network_header};
use nearstate_nf_node::packet::headers::ipv4::{Ipv4Packet, PROTOCOL_ICMP};
use nearstate_nf_node::packet::headers::ipv6::{self, Ipv6Packet, PROTOCOL_ICMPV6};
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, FIN, RST, SYN, URG};
use nearstate_nf_node::packet::headers::tcp::{self, TcpSegment};
use nearstate_nf_node::packet::headers::udp::{self, UdpDatagram};
use nearstate_placement::Side;
use nearstate_text::counted;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;

/// Mends frames, and counts what it has changed.
#[derive(Clone, Debug, Default)]
pub struct Mender {
    /// Whether packets with a wrong checksum stay as they are, so that the pipe drops them.
    verifies: bool,
    checksums: usize,
    headers: usize,
    /// The address behind each stand-in.
    originals: BTreeMap<IpAddr, IpAddr>,
}

/// The parts of an IP packet.
struct Layout {
    source: IpAddr,
    destination: IpAddr,
    protocol: u8,
    /// The transport header with its payload. It is empty in a fragment.
    transport: Range<usize>,
}

impl Mender {
    /// Creates a mender. One that `verifies` corrects no checksum.
    #[must_use]
    pub fn new(verifies: bool) -> Self {
        Self { verifies, ..Self::default() }
    }

    /// Mends a frame. Returns a side that is the opposite one for the answers of another host.
    pub fn mend(&mut self, frame: &mut [u8]) -> Side {
        let Ok((ether_type, ip)) = network_header(frame) else { return Side::Inside };
        let packet = &mut frame[ip..];
        let Some(mut layout) = Layout::of(ether_type, packet) else { return Side::Inside };
        let side = if layout.source <= layout.destination { Side::Inside } else { Side::Outside };
        let is_right = layout.has_right_checksums(packet);
        if self.verifies && !is_right {
            return side;
        }
        let is_changed = layout.mend_hops(packet) | layout.mend_flags(packet);
        self.checksums += usize::from(!is_right);
        self.headers += usize::from(is_changed);
        if self.replace_addresses(&mut layout, packet) || is_changed || !is_right {
            layout.write_checksums(packet);
        }
        side
    }

    fn replace_addresses(&mut self, layout: &mut Layout, packet: &mut [u8]) -> bool {
        let before = [layout.source, layout.destination];
        for address in [&mut layout.source, &mut layout.destination] {
            if let Some(other) = stand_in(*address) {
                self.originals.insert(other, core::mem::replace(address, other));
            }
        }
        match [layout.source, layout.destination] {
            after if after == before => return false,
            [IpAddr::V4(source), IpAddr::V4(destination)] => {
                let mut header = Ipv4Packet::new_unchecked(packet);
                header.set_source(source);
                header.set_destination(destination);
            }
            [IpAddr::V6(source), IpAddr::V6(destination)] => {
                let mut header = Ipv6Packet::new_unchecked(packet);
                header.set_source(source);
                header.set_destination(destination);
            }
            _ => unreachable!("a stand-in has the version of its address"),
        }
        true
    }

    /// Returns a line of EVE with the addresses of the capture.
    pub(crate) fn with_originals(&self, line: String) -> String {
        let quoted = |address: &IpAddr| match address {
            IpAddr::V4(address) => format!("ip\":\"{address}\""),
            IpAddr::V6(address) => {
                format!("ip\":\"{}\"", address.segments().map(|it| format!("{it:04x}")).join(":"))
            }
        };
        let named = line.split('"').filter_map(|word| word.parse::<IpAddr>().ok());
        let pairs: Vec<_> = named.filter_map(|it| self.originals.get_key_value(&it)).collect();
        pairs.into_iter().fold(line, |line, (from, to)| line.replace(&quoted(from), &quoted(to)))
    }

    /// Returns a sentence for each kind of change.
    pub(crate) fn sentences(&self) -> Vec<String> {
        let told = [
            (self.checksums, "had a wrong checksum, which was ignored"),
            (
                self.headers,
                "had illegal TCP flags or no hop left: rules saw the nearest legal value",
            ),
        ];
        let told = told.into_iter().filter(|(packets, _)| *packets > 0);
        let told = told.map(|(packets, what)| format!("{} {what}", counted(packets, "packet")));
        let example = self.originals.first_key_value().map(|(stand_in, original)| {
            format!("rules saw stand-ins for local addresses, such as {stand_in} for {original}")
        });
        told.chain(example).collect()
    }
}

/// Returns a reserved address that a gateway forwards, for one that it does not.
fn stand_in(address: IpAddr) -> Option<IpAddr> {
    match address {
        IpAddr::V4(address) => match address.octets() {
            [0, b, c, d] => Some(Ipv4Addr::new(246, b, c, d).into()),
            [127, b, c, d] => Some(Ipv4Addr::new(247, b, c, d).into()),
            [255, 255, 255, 255] => Some(Ipv4Addr::new(255, 255, 255, 254).into()),
            _ => None,
        },
        IpAddr::V6(address) => match address.segments() {
            [0, 0, 0, 0, 0, f @ (0 | 0xffff), g, h] => {
                Some(Ipv6Addr::new(0x100, 0, 0, 0, 0, f, g, h).into())
            }
            _ => None,
        },
    }
}

/// Returns the value of a rule variable with the stand-ins of its addresses.
pub(crate) fn with_stand_ins(value: &str) -> String {
    let is_mark = |letter| matches!(letter, '[' | ']' | ',' | '!' | ' ');
    let replace = |part: &str| {
        let network = part.trim_end_matches(is_mark);
        let (address, bits) = network.split_once('/').unwrap_or((network, "128"));
        let other = address.parse().ok().and_then(|address: IpAddr| {
            // A shorter prefix, such as 0.0.0.0/0, is not meant to name local addresses.
            let bits_min = if address.is_ipv4() { 8 } else { 96 };
            stand_in(address).filter(|_| bits.parse().is_ok_and(|bits: u8| bits >= bits_min))
        });
        other.map_or(part.to_owned(), |other| format!("{other}{}", &part[address.len()..]))
    };
    value.split_inclusive(is_mark).map(replace).collect()
}

/// Returns the payload of a whole TCP segment or UDP datagram.
pub(crate) fn payload(frame: &[u8]) -> Option<&[u8]> {
    let (ether_type, ip) = network_header(frame).ok()?;
    let layout = Layout::of(ether_type, &frame[ip..])?;
    let transport = &frame[ip..][layout.transport];
    match layout.protocol {
        tcp::PROTOCOL => transport.get(TcpSegment::new_checked(transport).ok()?.header_len()..),
        udp::PROTOCOL => transport.get(udp::HEADER_BYTES..),
        _ => None,
    }
}

impl Layout {
    fn of(ether_type: u16, packet: &[u8]) -> Option<Self> {
        let mut layout = match ether_type {
            TYPE_IPV4 => {
                let ip = Ipv4Packet::new_checked(packet).ok()?;
                let transport =
                    if ip.is_fragment() { 0..0 } else { ip.header_len()..ip.total_len() };
                let source = ip.source().into();
                let destination = ip.destination().into();
                Self { source, destination, protocol: ip.protocol(), transport }
            }
            TYPE_IPV6 => {
                let ip = Ipv6Packet::new_checked(packet).ok()?;
                let upper = ipv6::skip_extensions(&packet[..ip.total_len()]).ok();
                let upper = upper.filter(|upper| !upper.first_fragment);
                let protocol = upper.map_or(ipv6::FRAGMENT, |upper| upper.protocol);
                let transport = upper.map_or(0..0, |upper| upper.at..ip.total_len());
                let source = ip.source().into();
                let destination = ip.destination().into();
                Self { source, destination, protocol, transport }
            }
            _ => return None,
        };
        if layout.protocol == udp::PROTOCOL
            && let Ok(datagram) = UdpDatagram::new_checked(packet.get(layout.transport.clone())?)
        {
            layout.transport.end = layout.transport.start + datagram.length();
        }
        Some(layout)
    }

    /// Returns the place of the transport's checksum, if the packet has one.
    fn checksum_at(&self, packet: &[u8]) -> Option<Range<usize>> {
        let offset = match self.protocol {
            tcp::PROTOCOL => 16,
            udp::PROTOCOL => 6,
            PROTOCOL_ICMP | PROTOCOL_ICMPV6 => 2,
            _ => return None,
        };
        let place = self.transport.start + offset..self.transport.start + offset + 2;
        let is_optional = self.protocol == udp::PROTOCOL && self.source.is_ipv4();
        let is_there = place.end <= self.transport.end;
        (is_there && !(is_optional && packet[place.clone()] == [0, 0])).then_some(place)
    }

    fn transport_sum(&self, packet: &[u8]) -> Sum {
        let protocol = self.protocol;
        let length = self.transport.len();
        let start = match (self.source, self.destination) {
            _ if protocol == PROTOCOL_ICMP => Sum::ZERO,
            (IpAddr::V4(a), IpAddr::V4(b)) => {
                pseudo_header(&a.octets(), &b.octets(), protocol, length)
            }
            (IpAddr::V6(a), IpAddr::V6(b)) => {
                pseudo_header(&a.octets(), &b.octets(), protocol, length)
            }
            _ => unreachable!("both addresses come from one header"),
        };
        start.bytes(&packet[self.transport.clone()])
    }

    fn has_right_checksums(&self, packet: &[u8]) -> bool {
        (self.source.is_ipv6() || Ipv4Packet::new_unchecked(packet).verify_checksum())
            && (self.checksum_at(packet).is_none() || self.transport_sum(packet).is_valid())
    }

    fn write_checksums(&self, packet: &mut [u8]) {
        if self.source.is_ipv4() {
            Ipv4Packet::new_unchecked(&mut *packet).fill_checksum();
        }
        if let Some(place) = self.checksum_at(packet) {
            packet[place.clone()].fill(0);
            // RFC 768: a computed 0 is sent as all ones.
            let checksum = Some(self.transport_sum(packet).checksum()).filter(|sum| *sum != 0);
            packet[place].copy_from_slice(&checksum.unwrap_or(0xffff).to_be_bytes());
        }
    }

    fn mend_hops(&self, packet: &mut [u8]) -> bool {
        let hops = &mut packet[if self.source.is_ipv4() { 8 } else { 7 }];
        core::mem::replace(hops, (*hops).max(1)) == 0
    }

    fn mend_flags(&self, packet: &mut [u8]) -> bool {
        let segment = TcpSegment::new_checked(&mut packet[self.transport.clone()]).ok();
        let Some(mut segment) = segment.filter(|_| self.protocol == tcp::PROTOCOL) else {
            return false;
        };
        let legal = match segment.flags() {
            flags if tcp::flags_are_legal(flags) => return false,
            flags if flags & RST != 0 => flags & !(SYN | FIN | URG),
            flags if flags & SYN != 0 => flags & !(FIN | URG),
            flags => flags | ACK,
        };
        segment.set_flags(legal);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::DropReason;
    use nearstate_nf_node::packet::{PacketBuilder, parse};
    use nearstate_store::Endpoint;

    fn segment(from: &str, to: &str) -> PacketBuilder {
        let end = |address: &str, port| Endpoint::new(address.parse().unwrap(), port);
        PacketBuilder::tcp(end(from, 4000), end(to, 80)).payload(b"text")
    }

    #[test]
    fn refused_packets_parse_afterwards_and_keep_their_payload() {
        let usual = || segment("10.0.0.1", "192.0.2.1");
        let mut all: Vec<_> = (0..=255).map(|flags| usual().flags(flags)).collect();
        all.extend([usual().ttl(0), usual().flags(0).vlan(7), segment("::1", "::1").ttl(0)]);
        all.extend([segment("127.0.0.1", "127.0.0.1"), segment("0.0.0.0", "255.255.255.255")]);
        for (builder, verifies) in all.iter().flat_map(|it| [(it, false), (it, true)]) {
            let mut right = builder.build();
            let mut wrong = builder.build();
            *wrong.last_mut().unwrap() = b'T';
            for frame in [&mut right, &mut wrong] {
                Mender::new(verifies).mend(frame);
            }
            assert_eq!((parse(&right).err(), payload(&right)), (None, Some(&b"text"[..])));
            assert_eq!(parse(&wrong).is_err(), verifies, "{builder:?}");
        }
    }

    #[test]
    fn cut_and_damaged_frames_do_no_harm() {
        for whole in [segment("127.0.0.1", "10.0.0.1").build(), segment("::1", "::2").build()] {
            for at in 0..whole.len() {
                Mender::new(false).mend(&mut whole[..at].to_vec());
                for byte in [0, 1, 17, 44, 58, 0x4f, 255] {
                    let mut frame = whole.clone();
                    frame[at] = byte;
                    Mender::new(false).mend(&mut frame);
                    assert_ne!(parse(&frame).err(), Some(DropReason::BadIpChecksum));
                }
            }
        }
    }

    #[test]
    fn variables_get_stand_ins_and_alerts_lose_them() {
        assert_eq!(
            with_stand_ins("[127.0.0.0/8, !127.0.0.2,::1,0.0.0.0/0,::/0,10.0.0.1,80]"),
            "[247.0.0.0/8, !247.0.0.2,100::1,0.0.0.0/0,::/0,10.0.0.1,80]"
        );
        let mut mender = Mender::new(false);
        mender.mend(&mut segment("127.0.0.1", "10.0.0.1").build());
        let line = r#"{"src_ip":"247.0.0.1","dest_ip":"247.0.0.2","sni":"247.0.0.1"}"#;
        assert_eq!(mender.with_originals(line.to_owned()), line.replacen("247", "127", 1));
    }
}
