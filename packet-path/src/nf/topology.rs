//! Zones and uplinks: what all nodes must know alike about the networks around them.
//!
//! An address alone decides its zone, so steering, caches and the kernel path need no attachment in
//! their keys. The router drops packets with a source of another zone than their attachment's.
//!
//! Functions know only two sides. So in a *lateral* flow, between two zones of one side, one end
//! counts as inside and the other as outside.
//!
//! **Invariant:** The two directions of a lateral flow get opposite sides. Test:
//! `the_directions_of_a_lateral_flow_get_opposite_sides`.

use crate::packet::prefix::Prefix;
use crate::packet::prefix_ranges::PrefixRanges;
use core::net::Ipv4Addr;
use core::sync::atomic::{AtomicBool, Ordering};
use nearstate_placement::Side;
use nearstate_store::Address;
use std::sync::Arc;

/// The zone of the attachment `router.inside`.
pub(crate) const INSIDE: &str = "inside";
/// The zone of the attachment `router.outside`, and of all addresses that no other zone has.
#[doc(hidden)]
pub const OUTSIDE: &str = "outside";

/// The position of a zone. Earlier zones count as more trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct ZoneId(pub(crate) u16);

/// A named group of networks on one side.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Zone {
    pub name: String,
    pub(crate) side: Side,
    pub(crate) networks: Vec<Prefix>,
}

/// The zones of a chain. The last one is [`OUTSIDE`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Zones {
    all: Vec<Zone>,
    /// The networks of all zones, in the order of the index.
    prefixes: Vec<Prefix>,
    index: PrefixRanges,
    /// The zone of each prefix in the index.
    owners: Vec<ZoneId>,
    /// The zones without NAT, in order.
    routed: Vec<ZoneId>,
}

impl Zones {
    /// Adds the zone [`OUTSIDE`] to these zones. The longest network decides for an address.
    pub(crate) fn new(mut all: Vec<Zone>) -> Self {
        let networks = (0..)
            .zip(&all)
            .flat_map(|(id, zone)| zone.networks.iter().map(move |network| (ZoneId(id), *network)));
        let (owners, networks): (Vec<ZoneId>, Vec<Prefix>) = networks.unzip();
        all.push(Zone { name: OUTSIDE.to_owned(), side: Side::Outside, networks: Vec::new() });
        let index = PrefixRanges::new(&networks);
        Self { all, prefixes: networks, index, owners, routed: Vec::new() }
    }

    /// Sets the zones without NAT.
    pub(crate) fn without_nat(self, mut routed: Vec<ZoneId>) -> Self {
        routed.sort_unstable();
        Self { routed, ..self }
    }

    /// Gives the chain's own addresses to the zone [`OUTSIDE`], also within other zones' networks.
    ///
    /// The second pass of a hairpin has such a source, and must get no rights of another zone.
    pub(crate) fn with_external(mut self, external: &[Prefix]) -> Self {
        let outside = self.outside();
        for prefix in external {
            if self.of(&prefix.address().into()) != outside {
                self.prefixes.push(*prefix);
                self.owners.push(outside);
            }
        }
        self.index = PrefixRanges::new(&self.prefixes);
        self
    }

    /// Returns all prefixes at which the zone can change.
    pub(crate) fn prefixes(&self) -> &[Prefix] {
        &self.prefixes
    }

    /// Whether the zone of an address has NAT.
    #[inline]
    pub(crate) fn has_nat(&self, address: &Address) -> bool {
        self.routed.is_empty() || self.routed.binary_search(&self.of(address)).is_err()
    }

    #[inline]
    pub(crate) fn outside(&self) -> ZoneId {
        ZoneId(self.all.len() as u16 - 1)
    }

    /// Returns the zone of an address.
    #[inline]
    pub fn of(&self, address: &Address) -> ZoneId {
        self.index.longest(address).map_or(self.outside(), |at| self.owners[at])
    }

    #[inline]
    pub fn get(&self, zone: ZoneId) -> &Zone {
        &self.all[usize::from(zone.0)]
    }

    pub(crate) fn named(&self, name: &str) -> Option<ZoneId> {
        (0..).zip(&self.all).find(|(_, zone)| zone.name == name).map(|(id, _)| ZoneId(id))
    }

    /// Returns the side that the sender of a lateral packet counts as. `None` for other packets.
    ///
    /// The end in the earlier zone is inside. Within a zone, that with the lower address is.
    #[inline]
    pub(crate) fn lateral_side(&self, from: &Address, to: &Address) -> Option<Side> {
        let sender = self.of(from);
        let receiver = self.of(to);
        let is_transit = sender == receiver && sender == self.outside();
        if is_transit || self.get(sender).side != self.get(receiver).side {
            return None;
        }
        Some(if (sender, from) < (receiver, to) { Side::Inside } else { Side::Outside })
    }
}

/// An attachment that alone carries the packets from some addresses, such as a NAT's pool.
#[derive(Debug)]
#[doc(hidden)]
pub struct Uplink {
    /// The name of the attachment.
    pub attachment: String,
    pub sources: Vec<Prefix>,
    pub terms: UplinkTerms,
    is_down: AtomicBool,
    has_no_route: AtomicBool,
    /// Whether a packet thread has got the answer to a probe in this round.
    has_answer: AtomicBool,
}

/// How a chain uses an uplink.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct UplinkTerms {
    pub weight: Option<u8>,
    pub is_backup: bool,
    pub probes: Vec<Ipv4Addr>,
    pub end_after_s: Option<u32>,
}

impl Uplink {
    pub(crate) fn new(attachment: String, sources: Vec<Prefix>) -> Self {
        let (terms, is_down, has_no_route, has_answer) = Default::default();
        Self { attachment, sources, terms, is_down, has_no_route, has_answer }
    }

    pub(crate) fn with(self, terms: UplinkTerms) -> Self {
        Self { terms, ..self }
    }

    pub(crate) fn note_answer(&self) {
        self.has_answer.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_answer(&self) -> bool {
        self.has_answer.swap(false, Ordering::Relaxed)
    }

    /// Whether this node has no working default route by the attachment, or its probes fail.
    #[inline]
    pub fn is_down(&self) -> bool {
        self.is_down.load(Ordering::Relaxed)
    }

    /// Whether it is certainly down. Failed probes may be a fault of their hosts.
    pub(crate) fn has_no_route(&self) -> bool {
        self.has_no_route.load(Ordering::Relaxed)
    }

    pub(crate) fn set_no_route(&self, has_no_route: bool) {
        if self.has_no_route() != has_no_route {
            self.has_no_route.store(has_no_route, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_down(&self, is_down: bool) {
        // A store would take the cache line from the other packet threads.
        if self.is_down() != is_down {
            self.is_down.store(is_down, Ordering::Relaxed);
        }
    }
}

/// The zones and uplinks of a chain, which its router follows.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Topology {
    #[doc(hidden)]
    pub zones: Option<Arc<Zones>>,
    #[doc(hidden)]
    pub uplinks: Arc<[Uplink]>,
}

impl Topology {
    /// Returns the side of a zone, or `None` if the chain lacks the zone.
    #[doc(hidden)]
    pub fn side_of(&self, zone: &str) -> Option<Side> {
        match (&self.zones, zone) {
            (Some(zones), _) => zones.named(zone).map(|id| zones.get(id).side),
            (None, INSIDE) => Some(Side::Inside),
            (None, OUTSIDE) => Some(Side::Outside),
            (None, _) => None,
        }
    }

    /// Whether a packet is lateral, and has the side that its addresses give it.
    pub(crate) fn is_lateral_from(&self, side: Side, from: &Address, to: &Address) -> bool {
        self.zones.as_ref().is_some_and(|zones| zones.lateral_side(from, to) == Some(side))
    }

    /// Whether a router takes the same decisions by both.
    pub(crate) fn routes_like(&self, other: &Self) -> bool {
        let is_alike = |(one, other): (&Uplink, &Uplink)| {
            one.attachment == other.attachment && one.sources == other.sources
        };
        self.zones == other.zones
            && self.uplinks.len() == other.uplinks.len()
            && self.uplinks.iter().zip(other.uplinks.iter()).all(is_alike)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        text.parse::<core::net::IpAddr>().unwrap().into()
    }

    #[test]
    fn the_directions_of_a_lateral_flow_get_opposite_sides() {
        let zone = |name: &str, side, network: &str| Zone {
            name: name.to_owned(),
            side,
            networks: vec![network.parse().unwrap()],
        };
        let zones = Zones::new(vec![
            zone(INSIDE, Side::Inside, "10.0.0.0/8"),
            zone("dmz", Side::Inside, "10.0.1.0/24"),
            zone("partner", Side::Outside, "198.51.100.0/24"),
        ]);
        for (one, other, side) in [
            ("10.9.0.1", "10.0.1.1", Some(Side::Inside)),
            ("10.9.0.1", "10.8.0.1", Some(Side::Outside)),
            ("198.51.100.1", "192.0.2.1", Some(Side::Inside)),
            ("10.0.1.1", "198.51.100.1", None),
            ("192.0.2.1", "192.0.2.2", None),
        ] {
            let one = address(one);
            let other = address(other);
            assert_eq!(zones.lateral_side(&one, &other), side);
            assert_eq!(zones.lateral_side(&other, &one), side.map(Side::opposite));
        }
    }
}
