//! The router as a provider edge: the packets of the cluster's sessions, its tables, and labels.
//!
//! The VRF of `default`, and that of each tenant with a table, holds the same [`Forwarding`]. A
//! customer's VRF admits a packet on arrival (`admission`), and starts to load its route. The
//! router looks the route up when the packet leaves (`departure`), so the loads of a burst
//! overlap. A packet that needs no chain is marked, and the driver takes it past the pipe.
//!
//! **Invariant:** A packet changes its customer only by a route to another table. Test:
//! `customers_with_equal_packets_get_their_own_labels_and_vlans`.

mod admission;
mod departure;
mod from_core;
mod lanes;
mod report;
mod sessions;
#[cfg(test)]
mod tests;
mod transports;

pub use admission::Treatment;
pub use lanes::SessionLanes;
pub(crate) use report::TracedWay;
pub(super) use transports::Transports;

use super::neighbours::Station;
use super::{Router, destination};
use crate::frame::Frame;
use crate::router::Vrf;
use core::net::IpAddr;
use nearstate_placement::Side;
use nearstate_routing::Fib;
use nearstate_routing::edge::{Forwarding, TableId, Way};
use nearstate_store::Address;
use nearstate_store::host::region::prefetch_value;
use std::sync::Arc;

/// What a router has of the edge.
#[derive(Clone, Debug)]
pub(super) struct EdgeLink {
    forwarding: Arc<Forwarding>,
    /// A router that only shows what would happen has none.
    lanes: Option<Arc<SessionLanes>>,
}

impl Router {
    /// Lets this router and those of its tenants, also later ones, follow new settings of the edge.
    /// Returns the former ones, so that another thread frees them.
    pub fn set_edge(
        &mut self,
        forwarding: Arc<Forwarding>,
        lanes: Arc<SessionLanes>,
    ) -> Option<Arc<Forwarding>> {
        let before = self.own.edge.as_ref().map(|link| link.forwarding.clone());
        self.link_all_to_edge(&EdgeLink { forwarding, lanes: Some(lanes) });
        before
    }

    /// Lets a router that serves no sessions use the tables of an edge.
    pub fn set_forwarding(&mut self, forwarding: Arc<Forwarding>) {
        self.link_all_to_edge(&EdgeLink { forwarding, lanes: None });
    }

    fn link_all_to_edge(&mut self, link: &EdgeLink) {
        self.transports.renew();
        self.own.link_to_edge(Some(link));
        self.tell_tenants(|router| router.link_to_edge(Some(link)));
    }

    /// Starts to load the route of a customer's packet.
    #[inline(always)]
    pub(crate) fn prefetch_for_customer(&self, frame: &Frame) {
        if let Some(customer) = self.vrf_of(frame.mark().tenant) {
            customer.prefetch_way(destination(frame).ip());
        }
    }
}

impl Vrf {
    /// Keeps the link, unless this is the VRF of a tenant without a table.
    pub(super) fn link_to_edge(&mut self, link: Option<&EdgeLink>) {
        let before = (self.table().is_some(), self.loopback);
        self.watched_changes = None;
        let table = self.table_id();
        let is_own = table == TableId::OWN;
        self.edge = link.filter(|it| is_own || it.forwarding.table(table).is_some()).cloned();
        let address = link.and_then(|it| it.forwarding.address()).filter(|_| is_own);
        self.loopback = address.map(|it| Address::v4(it.octets()));
        if before != (self.table().is_some(), self.loopback) {
            self.derive_interfaces();
        }
    }

    #[inline(always)]
    const fn table_id(&self) -> TableId {
        TableId(self.tenant.0)
    }

    pub(super) fn transport_table(&self) -> Option<&Fib<Way>> {
        Some(self.edge.as_ref()?.forwarding.transports())
    }

    /// Returns the routes that the edge has for this router.
    #[inline(always)]
    pub(super) fn table(&self) -> Option<&Fib<Way>> {
        self.edge.as_ref()?.forwarding.table(self.table_id())
    }

    #[inline(always)]
    pub(super) fn prefetch_way(&self, to: IpAddr) {
        if let (IpAddr::V4(to), Some(table)) = (to, self.table()) {
            table.prepare(to, prefetch_value);
        }
    }

    /// Starts to load what [`Vrf::prefetch_way`] reads.
    #[inline(always)]
    fn prefetch_root(&self, to: IpAddr) {
        if let (IpAddr::V4(to), Some(table)) = (to, self.table()) {
            table.prepare_root(to, prefetch_value);
        }
    }

    /// Returns the neighbour of a way, unless it is known to be dead.
    fn live_station(&self, way: Way) -> Option<Station> {
        let is_alive =
            |it: &Station| !self.interface(it.attachment).is_down && !self.gateways.is_dead(*it);
        self.station_of(way).filter(is_alive)
    }

    #[inline(always)]
    pub(super) fn station_of(&self, way: Way) -> Option<Station> {
        let Way::Neighbour(via) = way else { return None };
        let blackhole =
            || Some(Station::new(Side::Inside, via.into())).filter(|it| it.is_blackhole());
        self.layout.routes.station_of(via.into()).or_else(blackhole)
    }
}
