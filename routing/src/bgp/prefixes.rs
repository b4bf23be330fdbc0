//! The prefixes of an update, with their labels (RFC 8277) and distinguishers (RFC 4364).

use crate::names::{Distinguisher, Label};
use crate::neighbour::Family;
use ipnet::IpNet;
use std::net::IpAddr;

pub(super) const DISTINGUISHER_BYTES: usize = 8;
/// A route has one label, since the speaker does not offer to take more.
const LABEL_BYTES: usize = 3;
const BOTTOM_OF_STACK: u32 = 1;
/// Stands in the place of the label in a withdrawal.
const NO_LABEL: u32 = 0x80_0000;

/// A prefix with what its family puts before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) prefix: IpNet,
    pub(crate) label: Option<Label>,
    pub(crate) distinguisher: Distinguisher,
}

fn front_bytes(family: Family) -> usize {
    usize::from(family.has_labels()) * LABEL_BYTES
        + usize::from(family.is_vpn()) * DISTINGUISHER_BYTES
}

impl From<IpNet> for Route {
    fn from(prefix: IpNet) -> Self {
        Self { prefix, label: None, distinguisher: Distinguisher::default() }
    }
}

impl Route {
    /// Returns the most bytes of a route in a family.
    pub(super) fn bytes_max(family: Family) -> usize {
        1 + front_bytes(family) + usize::from(family.default_route().max_prefix_len() / 8)
    }

    pub(super) fn write(&self, family: Family, out: &mut Vec<u8>) {
        let length = self.prefix.prefix_len();
        out.push(8 * front_bytes(family) as u8 + length);
        if family.has_labels() {
            let field = self.label.map_or(NO_LABEL, |label| label.get() << 4 | BOTTOM_OF_STACK);
            out.extend(&field.to_be_bytes()[1..]);
        }
        if family.is_vpn() {
            out.extend(self.distinguisher.0.to_be_bytes());
        }
        let bytes = usize::from(length.div_ceil(8));
        match self.prefix.addr() {
            IpAddr::V4(address) => out.extend(&address.octets()[..bytes]),
            IpAddr::V6(address) => out.extend(&address.octets()[..bytes]),
        }
    }
}

/// A list of prefixes in a message, which is known to be well-formed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prefixes<'a> {
    pub(crate) family: Family,
    bytes: &'a [u8],
}

impl<'a> Prefixes<'a> {
    pub(super) fn new(family: Family, bytes: &'a [u8]) -> Option<Self> {
        let shortest = 8 * front_bytes(family) as u8;
        let lengths = shortest..=shortest + family.default_route().max_prefix_len();
        let mut rest = bytes;
        while let Some(length) = rest.split_off_first() {
            rest.split_off(..usize::from(length.div_ceil(8)))
                .filter(|_| lengths.contains(length))?;
        }
        Some(Self { family, bytes })
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = IpNet> {
        self.routes().map(|route| route.prefix)
    }

    pub(crate) fn routes(self) -> impl Iterator<Item = Route> {
        let mut rest = self.bytes;
        std::iter::from_fn(move || {
            let length = *rest.split_off_first()?;
            let whole = rest.split_off(..usize::from(length.div_ceil(8)))?;
            let (front, bytes) = whole.split_at_checked(front_bytes(self.family))?;
            let mut octets = [0; 16];
            octets[..bytes.len()].copy_from_slice(bytes);
            let address = match self.family.is_ipv6() {
                false => IpAddr::from(*octets.first_chunk::<4>()?),
                true => IpAddr::from(octets),
            };
            let prefix = IpNet::new(address, length - 8 * front.len() as u8).ok()?.trunc();
            let label =
                |&[a, b, c]: &[u8; 3]| Label::from_bits(u32::from_be_bytes([0, a, b, c]) >> 4);
            let bits = front.last_chunk().copied().map_or(0, u64::from_be_bytes);
            let label = front.first_chunk().map(label);
            Some(Route { prefix, label, distinguisher: Distinguisher(bits) })
        })
    }
}
