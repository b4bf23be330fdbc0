//! Converts frames of other link types to Ethernet frames. The IP packet stays the same, and an
//! Ethernet header replaces the link's header.
//!
//! The numbers of link types are listed at <https://www.tcpdump.org/linktypes.html>. The code reads
//! only the link's header, and the version of the IP packet if the header does not name it.

use crate::packet::headers::ethernet::{self, HEADER_BYTES, TYPE_IPV4, TYPE_IPV6};
use crate::packet::integers::{get_u16, set_u16};
use core::fmt;

/// Reserved EtherType, for frames without an IP packet (RFC 5342 section 2.2).
const TYPE_NONE: u16 = 0xffff;
/// EtherType of PPPoE sessions (RFC 2516).
const TYPE_PPPOE: u16 = 0x8864;
/// Length of a PPPoE session header and the PPP protocol number.
const PPPOE_BYTES: usize = 8;
/// Ethernet addresses for links without any. Both are locally administered.
const ADDRESSES: [u8; 12] = [2, 0, 0, 0, 0, 2, 2, 0, 0, 0, 0, 1];

/// Link type of captured frames, by its number in capture files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkType(pub u32);

impl fmt::Display for LinkType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.0 {
            0 | 108 => "BSD loopback",
            1 => "Ethernet",
            9 | 50 => "PPP",
            12 | 14 | 101 | 228 | 229 => "raw IP",
            105 | 119 | 127 | 163 | 192 => "802.11 (wireless)",
            113 | 276 => "Linux cooked",
            186 | 189 | 220 | 249 => "USB",
            187 | 201 | 251 | 254 | 255 | 272 => "Bluetooth",
            _ => return write!(f, "link type {}", self.0),
        };
        write!(f, "{name} (link type {})", self.0)
    }
}

impl LinkType {
    /// Whether frames of this link type can be converted to Ethernet frames.
    #[must_use]
    pub const fn is_read(self) -> bool {
        matches!(self.0, 0 | 1 | 9 | 12 | 14 | 101 | 108 | 113 | 228 | 229 | 276)
    }

    /// Returns the length of the link's header, and the EtherType of the packet after it.
    fn header(self, frame: &[u8]) -> (usize, u16) {
        let named = |at: usize| frame.get(at..at + 2).map_or(TYPE_NONE, |name| get_u16(name, 0));
        match self.0 {
            // The address family of IPv6 has a different number on each system.
            0 | 108 => (4, version_type(frame, 4)),
            9 => {
                let address_bytes = if frame.starts_with(&[0xff, 3]) { 2 } else { 0 };
                (address_bytes + 2, ppp_type(named(address_bytes)))
            }
            113 => (16, named(14)),
            276 => (20, named(0)),
            _ => (0, version_type(frame, 0)),
        }
    }
}

fn version_type(frame: &[u8], at: usize) -> u16 {
    match frame.get(at).map(|first| first >> 4) {
        Some(4) => TYPE_IPV4,
        Some(6) => TYPE_IPV6,
        _ => TYPE_NONE,
    }
}

const fn ppp_type(protocol: u16) -> u16 {
    match protocol {
        0x0021 => TYPE_IPV4,
        0x0057 => TYPE_IPV6,
        _ => TYPE_NONE,
    }
}

/// Converts a frame to Ethernet, if [`LinkType::is_read`] holds for its link type. Returns the
/// number of bytes that the frame has grown by.
pub(super) fn make_ethernet(link: LinkType, frame: &mut Vec<u8>) -> i32 {
    let before = frame.len() as i32;
    if link == LinkType(1) {
        remove_pppoe(frame);
    } else {
        let (header_bytes, ether_type) = link.header(frame);
        let header = ADDRESSES.into_iter().chain(ether_type.to_be_bytes());
        frame.splice(..header_bytes.min(frame.len()), header);
    }
    frame.len() as i32 - before
}

/// Removes the PPPoE header before an IP packet.
fn remove_pppoe(frame: &mut Vec<u8>) {
    let Ok((TYPE_PPPOE, at)) = ethernet::network_header(frame) else { return };
    let Some(&[0x11, 0, .., a, b]) = frame.get(at..at + PPPOE_BYTES) else { return };
    let ether_type = ppp_type(u16::from_be_bytes([a, b]));
    if ether_type != TYPE_NONE {
        frame.drain(at..at + PPPOE_BYTES);
        set_u16(frame, at - 2, ether_type);
    }
}

const _: () = assert!(ADDRESSES.len() + 2 == HEADER_BYTES);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::{PacketBuilder, parse};
    use nearstate_store::Endpoint;

    #[test]
    fn packets_of_every_supported_link_are_found() {
        let end = |text: &str| Endpoint::new(text.parse().unwrap(), 7);
        let ends = [("10.0.0.1", "192.0.2.1"), ("2001:db8::1", "2001:db8::2")];
        for (from, to) in ends {
            let whole = PacketBuilder::udp(end(from), end(to)).payload(b"x").build();
            let packet = &whole[HEADER_BYTES..];
            let is_v4 = packet[0] >> 4 == 4;
            let (name, ppp) = if is_v4 { ([8, 0], [0, 0x21]) } else { ([0x86, 0xdd], [0, 0x57]) };
            let family = if is_v4 { 2 } else { 30 };
            let headers = [
                (0, vec![family, 0, 0, 0]),
                (108, vec![0, 0, 0, family]),
                (9, ppp.to_vec()),
                (9, [&[0xff, 3][..], &ppp].concat()),
                (12, vec![]),
                (101, vec![]),
                (113, [&[0; 14][..], &name].concat()),
                (276, [&name[..], &[0; 18]].concat()),
            ];
            for (link, header) in headers {
                let mut frame = [&header[..], packet].concat();
                let grown = make_ethernet(LinkType(link), &mut frame);
                assert_eq!(frame[HEADER_BYTES..], *packet, "link type {link}");
                assert_eq!(grown, HEADER_BYTES as i32 - header.len() as i32);
                assert_eq!(parse(&frame), parse(&whole), "link type {link}");
                assert!(LinkType(link).is_read());
            }
        }
    }

    #[test]
    fn frames_without_an_ip_packet_get_the_reserved_ethertype() {
        for link in (0..300).map(LinkType).filter(|link| link.is_read() && link.0 != 1) {
            for frame in [&[][..], &[0xff], &[0; 9], &[0; 40]] {
                let mut frame = frame.to_vec();
                make_ethernet(link, &mut frame);
                let (ether_type, at) = ethernet::network_header(&frame).unwrap();
                assert!(![TYPE_IPV4, TYPE_IPV6].contains(&ether_type), "{link}");
                assert_eq!(at, HEADER_BYTES);
            }
        }
    }

    #[test]
    fn the_pppoe_header_is_removed_only_from_ip_packets() {
        let a = Endpoint::v4([10, 0, 0, 1], 4);
        let b = Endpoint::v4([192, 0, 2, 1], 8);
        for whole in [PacketBuilder::tcp(a, b).build(), PacketBuilder::tcp(a, b).vlan(7).build()] {
            let (_, at) = ethernet::network_header(&whole).unwrap();
            let session = |protocol| {
                let mut frame = whole.clone();
                set_u16(&mut frame, at - 2, TYPE_PPPOE);
                frame.splice(at..at, [0x11, 0, 0, 9, 0, 42, 0, protocol]);
                frame
            };
            let mut frame = session(0x21);
            assert_eq!(make_ethernet(LinkType(1), &mut frame), -(PPPOE_BYTES as i32));
            assert_eq!(frame, whole);
            let mut echo = session(0x99);
            assert_eq!(make_ethernet(LinkType(1), &mut echo), 0);
            assert_eq!(echo, session(0x99));
        }
    }
}
