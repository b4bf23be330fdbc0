//! The few BGP messages of a feeder. They share no code with the speaker under test.

use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub(super) const HEADER_BYTES: usize = 19;
pub(super) const UPDATE: u8 = 2;
pub(super) const KEEPALIVE: u8 = 4;
const REACH: u8 = 14;
const UNREACH: u8 = 15;
const UNICAST: u8 = 1;
const VPN: u8 = 128;
/// The flags of attributes. All have a length of two bytes.
const WELL_KNOWN: u8 = 0x50;
const OPTIONAL: u8 = 0x90;
const TRANSITIVE: u8 = 0xd0;
/// The bits of a label and a distinguisher before a prefix.
const TAG_BITS: u8 = 88;

/// A destination. `distinguisher` is the number after the AS, and 0 outside a VPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) prefix: IpNet,
    pub(super) distinguisher: u32,
}

/// A destination with its label, which is 0 outside a VPN. `None` withdraws it.
pub(super) type Change = (Key, Option<u32>);

/// The sender of messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct Voice {
    pub(super) asn: u16,
    pub(super) address: Ipv4Addr,
    pub(super) address_v6: Ipv6Addr,
    /// Whether it is an internal peer with VPN routes, and not an external one with unicast routes.
    pub(super) is_vpn: bool,
}

pub(super) fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[0xff; 16][..], &((HEADER_BYTES + body.len()) as u16).to_be_bytes(), &[kind], body].concat()
}

fn attribute(flags: u8, kind: u8, value: &[u8]) -> Vec<u8> {
    [&[flags, kind][..], &(value.len() as u16).to_be_bytes(), value].concat()
}

impl Voice {
    fn family(self, is_ipv6: bool) -> [u8; 3] {
        [0, 1 + u8::from(is_ipv6), if self.is_vpn { VPN } else { UNICAST }]
    }

    /// Returns an OPEN with both families and no hold time.
    pub(super) fn open(self) -> Vec<u8> {
        let [high, low] = self.asn.to_be_bytes();
        let [.., kind] = self.family(false);
        let abilities = [1, 4, 0, 1, 0, kind, 1, 4, 0, 2, 0, kind, 65, 4, 0, 0, high, low];
        message(
            1,
            &[&[4, high, low, 0, 0][..], &self.address.octets(), &[20, 2, 18], &abilities].concat(),
        )
    }

    /// Returns an UPDATE. Its changes have one family, and all or none of them are withdrawals.
    pub(super) fn update(self, changes: &[Change], target: u32, community: u16) -> Vec<u8> {
        let (first, label) = changes[0];
        let asn = self.asn.to_be_bytes();
        let is_ipv6 = first.prefix.addr().is_ipv6();
        let mut routes = Vec::new();
        for (Key { prefix, distinguisher }, label) in changes {
            routes.push(prefix.prefix_len() + if self.is_vpn { TAG_BITS } else { 0 });
            if self.is_vpn {
                routes.extend(&label.map_or(0x80_0000, |it| it << 4 | 1).to_be_bytes()[1..]);
                routes.extend([[0, 0, asn[0], asn[1]], distinguisher.to_be_bytes()].concat());
            }
            routes.extend(&octets(prefix.addr())[..prefix.prefix_len().div_ceil(8).into()]);
        }
        let family = &self.family(is_ipv6)[..];
        let attributes = if label.is_none() {
            attribute(OPTIONAL, UNREACH, &[family, &routes].concat())
        } else {
            let hop = match (self.is_vpn, is_ipv6) {
                (false, false) => octets(self.address.into()),
                (false, true) => octets(self.address_v6.into()),
                (true, false) => [&[0; 8][..], &self.address.octets()].concat(),
                (true, true) => [&[0; 8][..], &self.address.to_ipv6_mapped().octets()].concat(),
            };
            let reach = [family, &[hop.len() as u8], &hop, &[0], &routes].concat();
            [attribute(OPTIONAL, REACH, &reach), self.path(target, community)].concat()
        };
        let length = (attributes.len() as u16).to_be_bytes();
        message(UPDATE, &[&[0, 0][..], &length, &attributes].concat())
    }

    fn path(self, target: u32, community: u16) -> Vec<u8> {
        let [high, low] = self.asn.to_be_bytes();
        let mut all = attribute(WELL_KNOWN, 1, &[0]);
        if self.is_vpn {
            all.extend(attribute(WELL_KNOWN, 2, &[]));
            all.extend(attribute(WELL_KNOWN, 5, &100u32.to_be_bytes()));
            all.extend(attribute(
                TRANSITIVE,
                16,
                &[[0, 2, high, low], target.to_be_bytes()].concat(),
            ));
        } else {
            all.extend(attribute(WELL_KNOWN, 2, &[2, 1, 0, 0, high, low]));
            all.extend(attribute(WELL_KNOWN, 3, &self.address.octets()));
        }
        [all, attribute(TRANSITIVE, 8, &[[high, low], community.to_be_bytes()].concat())].concat()
    }
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

/// Takes a part with its length of one or two bytes in front.
fn part<'a>(bytes: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length =
        bytes.split_off(..length_bytes)?.iter().fold(0, |all, it| all << 8 | usize::from(*it));
    bytes.split_off(..length)
}

/// Reads a list of prefixes of a family.
fn routes(mut bytes: &[u8], family: [u8; 3], are_new: bool, all: &mut Vec<Change>) -> Option<()> {
    while let Some(&(mut bits)) = bytes.split_off_first() {
        let mut label = 0;
        let mut distinguisher = 0;
        let mut address = [0; 16];
        if family[2] == VPN {
            let [a, b, c, _, _, _, _, number @ ..] =
                <[u8; 11]>::try_from(bytes.split_off(..11)?).ok()?;
            (label, distinguisher) =
                (u32::from_be_bytes([0, a, b, c]) >> 4, u32::from_be_bytes(number));
            bits = bits.checked_sub(TAG_BITS)?;
        }
        let known = bytes.split_off(..usize::from(bits.div_ceil(8)))?;
        address.get_mut(..known.len())?.copy_from_slice(known);
        let [a, b, c, d, ..] = address;
        let address = if family[1] == 2 { address.into() } else { IpAddr::from([a, b, c, d]) };
        let key = Key { prefix: IpNet::new(address, bits).ok()?, distinguisher };
        all.push((key, are_new.then_some(label)));
    }
    Some(())
}

/// Reads the body of an UPDATE.
pub(super) fn changes(mut body: &[u8]) -> Option<Vec<Change>> {
    let mut all = Vec::new();
    let plain = [0, 1, UNICAST];
    routes(part(&mut body, 2)?, plain, false, &mut all)?;
    let mut attributes = part(&mut body, 2)?;
    while let Some(&[flags, kind]) = attributes.split_off(..2) {
        let mut value = part(&mut attributes, if flags & 0x10 == 0 { 1 } else { 2 })?;
        if kind == REACH || kind == UNREACH {
            let family = value.split_off(..3)?.try_into().ok()?;
            if kind == REACH {
                part(&mut value, 1)?;
                value.split_off_first()?;
            }
            routes(value, family, kind == REACH, &mut all)?;
        }
    }
    routes(body, plain, true, &mut all).map(|()| all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_are_read_as_written_and_damaged_ones_without_a_panic() {
        for (is_vpn, prefix) in
            [(true, "32.1.2.0/24"), (true, "2001:db8::/64"), (false, "8.0.0.0/7")]
        {
            let address = Ipv4Addr::LOCALHOST;
            let address_v6 = Ipv6Addr::LOCALHOST;
            let voice = Voice { asn: 65_001, address, address_v6, is_vpn };
            let key = Key { prefix: prefix.parse().unwrap(), distinguisher: u32::from(is_vpn) };
            for label in [None, Some(1_000_000 * u32::from(is_vpn))] {
                let body = voice.update(&[(key, label); 2], 1, 7).split_off(HEADER_BYTES);
                assert_eq!(changes(&body), Some(vec![(key, label); 2]));
                for at in 0..body.len() {
                    assert_eq!(changes(&body[..at]), None);
                    let mut damaged = body.clone();
                    for byte in 0..=255 {
                        damaged[at] = byte;
                        changes(&damaged);
                    }
                }
            }
        }
    }
}
