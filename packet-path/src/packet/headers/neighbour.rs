//! Neighbour discovery (RFC 4861): finds the Ethernet address of an IPv6 address on a link.
//!
//! Solicitations and advertisements have the same format: a target, and the sender's Ethernet
//! address as an option. Their ICMPv6 checksum covers the IP addresses, so the caller computes it.

use crate::packet::headers::ethernet::MacAddress;
use crate::packet::headers::icmp_message;
use crate::packet::headers::ipv6::HEADER_BYTES as IP_BYTES;
use crate::packet::integers::get_array;
use core::net::Ipv6Addr;

/// Type of a solicitation, which asks for the Ethernet address of the target.
pub const SOLICITATION: u8 = 135;
/// Type of an advertisement, which tells it.
pub const ADVERTISEMENT: u8 = 136;
/// Bytes of a message with an Ethernet address.
pub const MESSAGE_BYTES: usize = icmp_message::HEADER_BYTES + 16 + OPTION_BYTES;
/// Hop limit of every message. A lower one was forwarded, so it is forged (section 7.1).
pub const HOP_LIMIT: u8 = 255;

/// Flag of an advertisement: the sender is a router.
pub const FROM_ROUTER: u8 = 0x80;
/// Flag of an advertisement: it answers a solicitation.
pub const SOLICITED: u8 = 0x40;
/// Flag of an advertisement: it replaces an Ethernet address that the receiver knows.
pub const OVERRIDE: u8 = 0x20;

const TARGET_AT: usize = icmp_message::HEADER_BYTES;
const OPTIONS_AT: usize = TARGET_AT + 16;
const OPTION_BYTES: usize = 8;
/// Option with the Ethernet address of a solicitation's sender.
const SOURCE_MAC: u8 = 1;
/// Option with the Ethernet address of an advertisement's sender.
const TARGET_MAC: u8 = 2;

/// A solicitation or an advertisement. The caller has checked its checksum and hop limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeighbourMessage {
    /// Whether it is a solicitation. Otherwise it is an advertisement.
    pub asks: bool,
    /// The address that the message asks for or answers.
    pub target: Ipv6Addr,
    /// The sender's Ethernet address, if the message has it.
    pub mac: Option<MacAddress>,
    /// The flags of an advertisement.
    pub flags: u8,
}

impl NeighbourMessage {
    /// Reads an ICMPv6 message. Returns `None` for other types, and if it violates section 7.1.
    #[must_use]
    pub fn read(message: &[u8]) -> Option<Self> {
        let (&[kind, code, ..], Some(options)) =
            (message.first_chunk::<8>()?, message.get(OPTIONS_AT..))
        else {
            return None;
        };
        if !matches!(kind, SOLICITATION | ADVERTISEMENT) || code != 0 {
            return None;
        }
        let target = Ipv6Addr::from(get_array::<16>(message, TARGET_AT));
        let asks = kind == SOLICITATION;
        let wanted = if asks { SOURCE_MAC } else { TARGET_MAC };
        let mac = find_mac(options, wanted)?;
        (!target.is_multicast()).then_some(Self { asks, target, mac, flags: message[4] })
    }

    /// Writes the message with a checksum of 0.
    pub fn write(&self, bytes: &mut [u8; MESSAGE_BYTES]) {
        bytes.fill(0);
        let (kind, option) =
            if self.asks { (SOLICITATION, SOURCE_MAC) } else { (ADVERTISEMENT, TARGET_MAC) };
        (bytes[0], bytes[4]) = (kind, self.flags);
        bytes[TARGET_AT..OPTIONS_AT].copy_from_slice(&self.target.octets());
        if let Some(mac) = self.mac {
            bytes[OPTIONS_AT..][..2].copy_from_slice(&[option, 1]);
            bytes[OPTIONS_AT + 2..].copy_from_slice(&mac.0);
        }
    }
}

/// Finds the Ethernet address in the options. Returns `None` if the options are invalid.
fn find_mac(mut options: &[u8], wanted: u8) -> Option<Option<MacAddress>> {
    let mut found = None;
    while let [kind, units, ..] = options {
        let length = usize::from(*units) * OPTION_BYTES;
        let option = options.get(..length).filter(|option| !option.is_empty())?;
        if *kind == wanted {
            found = Some(MacAddress(get_array(option, 2)));
        }
        options = &options[length..];
    }
    options.is_empty().then_some(found)
}

/// The multicast group of all nodes on a link (RFC 4291 section 2.7.1).
pub const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Returns the multicast group for solicitations of an address (RFC 4291 section 2.7.1).
#[must_use]
pub const fn solicited_node(target: Ipv6Addr) -> Ipv6Addr {
    let [.., x, y, z] = target.octets();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | x as u16, (y as u16) << 8 | z as u16)
}

/// Returns the Ethernet address of a multicast group (RFC 2464 section 7).
#[must_use]
pub const fn group_mac(group: Ipv6Addr) -> MacAddress {
    let [.., a, b, c, d] = group.octets();
    MacAddress([0x33, 0x33, a, b, c, d])
}

/// Returns the link-local address for an Ethernet address (RFC 4291 appendix A).
#[must_use]
pub const fn link_local(mac: MacAddress) -> Ipv6Addr {
    let [a, b, c, d, e, f] = mac.0;
    let bits = u64::from_be_bytes([a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    Ipv6Addr::from_bits(0xfe80 << 112 | bits as u128)
}

const _: () = assert!(MESSAGE_BYTES == 32 && IP_BYTES == 40);

#[cfg(test)]
mod tests {
    use super::*;

    fn message(asks: bool) -> NeighbourMessage {
        NeighbourMessage {
            asks,
            target: "2001:db8::9".parse().unwrap(),
            mac: Some(MacAddress([2, 0, 0, 0, 0, 9])),
            flags: if asks { 0 } else { SOLICITED | OVERRIDE },
        }
    }

    #[test]
    fn neighbour_messages_are_read_as_they_were_written() {
        for asks in [false, true] {
            let mut bytes = [0xee; MESSAGE_BYTES];
            message(asks).write(&mut bytes);
            assert_eq!(NeighbourMessage::read(&bytes), Some(message(asks)));
            assert_eq!(NeighbourMessage::read(&bytes[..24]).unwrap().mac, None);
        }
    }

    #[test]
    fn invalid_neighbour_messages_are_ignored() {
        let mut good = [0; MESSAGE_BYTES];
        message(true).write(&mut good);
        for (what, at, value) in [
            ("an echo", 0, 128),
            ("a code", 1, 1),
            ("a group as the target", TARGET_AT, 0xff),
            ("an option of no length", OPTIONS_AT + 1, 0),
            ("an option beyond the end", OPTIONS_AT + 1, 2),
        ] {
            let mut bytes = good;
            bytes[at] = value;
            assert_eq!(NeighbourMessage::read(&bytes), None, "{what}");
        }
        assert_eq!(NeighbourMessage::read(&good[..31]), None, "an option that is cut off");
        assert_eq!(NeighbourMessage::read(&good[..23]), None, "half a target");
    }

    #[test]
    fn derived_addresses_equal_those_in_the_rfcs() {
        let target = "2001:db8::1:800:200e:8c6c".parse().unwrap();
        assert_eq!(solicited_node(target).to_string(), "ff02::1:ff0e:8c6c");
        assert_eq!(group_mac(solicited_node(target)).to_string(), "33:33:ff:0e:8c:6c");
        let mac = MacAddress([0x34, 0x56, 0x78, 0x9a, 0xbc, 0xde]);
        assert_eq!(link_local(mac).to_string(), "fe80::3656:78ff:fe9a:bcde");
    }
}
