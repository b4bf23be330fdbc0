//! The ways to other edges, and a memory of the recent ones. Many routes lead to few edges.

use crate::router::Router;
use crate::router::neighbours::Station;
use core::net::Ipv4Addr;
use nearstate_placement::Side;
use nearstate_routing::edge::{Label, Way};

/// The memory has places for two to this power. Edges that share a place only cost a look-up.
const PLACE_BITS: u32 = 10;

/// How packets reach another edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transport {
    pub(super) hop: Station,
    pub(super) label: Option<Label>,
}

#[derive(Clone, Copy, Debug)]
struct Known {
    edge: Ipv4Addr,
    /// The sum of the changes of the table and of the router.
    changes: u64,
    transport: Transport,
}

/// The recent ways of a node's router. It is empty without an edge.
#[derive(Debug, Default)]
pub(in crate::router) struct Transports(Vec<Option<Known>>);

impl Transports {
    /// Makes all places, without ways in them.
    pub(super) fn renew(&mut self) {
        self.0.resize(1 << PLACE_BITS, None);
        self.forget();
    }

    pub(in crate::router) fn forget(&mut self) {
        self.0.fill(None);
    }
}

#[inline(always)]
const fn place_of(edge: Ipv4Addr) -> usize {
    (edge.to_bits().wrapping_mul(0x9e37_79b1) >> (u32::BITS - PLACE_BITS)) as usize
}

impl Router {
    /// Returns the way to another edge.
    pub(super) fn transport_to(&self, edge: Ipv4Addr) -> Option<Transport> {
        self.known_transport(edge).or_else(|| self.find_transport(edge))
    }

    /// Does the same, and remembers the way.
    #[inline(always)]
    pub(super) fn take_transport_to(&mut self, edge: Ipv4Addr) -> Option<Transport> {
        self.known_transport(edge).or_else(|| self.learn_transport(edge))
    }

    #[inline(always)]
    fn transport_changes(&self) -> Option<u64> {
        Some(self.own.edge.as_ref()?.forwarding.transports().changes() + self.own.route_changes)
    }

    #[inline(always)]
    fn known_transport(&self, edge: Ipv4Addr) -> Option<Transport> {
        let known = self.transports.0.get(place_of(edge))?.as_ref()?;
        (known.edge == edge && known.changes == self.transport_changes()?)
            .then_some(known.transport)
    }

    #[cold]
    fn learn_transport(&mut self, edge: Ipv4Addr) -> Option<Transport> {
        // A change during the look-up must void its result, so this comes first.
        let changes = self.transport_changes()?;
        let transport = self.find_transport(edge)?;
        *self.transports.0.get_mut(place_of(edge))? = Some(Known { edge, changes, transport });
        Some(transport)
    }

    fn find_transport(&self, edge: Ipv4Addr) -> Option<Transport> {
        let of = |way| {
            let Way::Core { via, label } = way else { return None };
            let hop = self.own.layout.routes.station_of(via.into())?;
            let interface = self.own.interface(hop.attachment);
            let is_open = interface.side == Some(Side::Outside) && !interface.is_down;
            is_open.then_some(Transport { hop, label })
        };
        let is_usable = |way| of(way).is_some_and(|it| !self.own.gateways.is_dead(it.hop));
        of(self.own.edge.as_ref()?.forwarding.transports().look_up(edge.into(), is_usable)?.via)
    }
}
