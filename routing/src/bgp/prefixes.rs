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

    /// Splits off the first route of a list. One with several labels gets none.
    fn take(family: Family, list: &mut &[u8]) -> Option<Self> {
        let bits = usize::from(*list.split_off_first()?);
        let whole = list.split_off(..bits.div_ceil(8))?;
        let further = further_label_bytes(family, bits, whole);
        let (front, bytes) = whole.split_at_checked(front_bytes(family) + further)?;
        let mut octets = [0; 16];
        octets.get_mut(..bytes.len())?.copy_from_slice(bytes);
        let address = match family.is_ipv6() {
            false => IpAddr::from(*octets.first_chunk::<4>()?),
            true => IpAddr::from(octets),
        };
        let prefix = IpNet::new(address, bits.checked_sub(8 * front.len())? as u8).ok()?.trunc();
        let label = |&[a, b, c]: &[u8; 3]| Label::from_bits(u32::from_be_bytes([0, a, b, c]) >> 4);
        let label = front.first_chunk().filter(|_| further == 0).map(label);
        let distinguisher = front[further..].last_chunk().copied().map_or(0, u64::from_be_bytes);
        Some(Self { prefix, label, distinguisher: Distinguisher(distinguisher) })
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
        let mut rest = bytes;
        while !rest.is_empty() {
            Route::take(family, &mut rest)?;
        }
        Some(Self { family, bytes })
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = IpNet> {
        self.routes().map(|route| route.prefix)
    }

    pub(crate) fn routes(self) -> impl Iterator<Item = Route> {
        let mut rest = self.bytes;
        std::iter::from_fn(move || Route::take(self.family, &mut rest))
    }
}

/// Returns the bytes of the labels beyond the first in a route of `bits` bits.
///
/// Some speakers send stacks unasked. RFC 8277 says to ignore the bit that ends a stack, so that
/// bit counts only if the route makes no sense with one label.
fn further_label_bytes(family: Family, bits: usize, route: &[u8]) -> usize {
    const DISTINGUISHER_KINDS: [&[u8]; 3] = [&[0, 0], &[0, 1], &[0, 2]];
    let kind = route.get(LABEL_BYTES..LABEL_BYTES + 2).filter(|_| family.is_vpn());
    let is_sensible = bits.div_ceil(8) < Route::bytes_max(family)
        && kind.is_none_or(|it| DISTINGUISHER_KINDS.contains(&it));
    if is_sensible || !family.has_labels() {
        return 0;
    }
    let mut labels = route.as_chunks::<LABEL_BYTES>().0.iter();
    let bottom = labels.position(|[.., last]| u32::from(*last) & BOTTOM_OF_STACK != 0);
    let bytes = bottom.map(|at| at * LABEL_BYTES);
    bytes.filter(|it| 8 * (it + front_bytes(family)) <= bits).unwrap_or(0)
}
