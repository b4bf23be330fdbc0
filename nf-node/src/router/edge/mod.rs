//! The router as a provider edge: the packets of the cluster's sessions, and its tables.
//!
//! The node's router, and that of each tenant with a table, holds the same [`Forwarding`].

mod lanes;
mod sessions;

pub(crate) use lanes::EdgeLanes;

use super::Router;
use nearstate_routing::edge::{Forwarding, TableId};
use nearstate_store::Address;
use std::sync::Arc;

/// What a router has of the edge.
#[derive(Clone, Debug)]
pub(super) struct EdgeLink {
    forwarding: Arc<Forwarding>,
    /// A router that only shows what would happen has none.
    lanes: Option<Arc<EdgeLanes>>,
}

impl Router {
    /// Lets this router and those of its tenants, also later ones, follow new settings of the edge.
    /// Returns the former ones, so that another thread frees them.
    pub(crate) fn set_edge(
        &mut self,
        forwarding: Arc<Forwarding>,
        lanes: Arc<EdgeLanes>,
    ) -> Option<Arc<Forwarding>> {
        let before = self.edge.take();
        let link = EdgeLink { forwarding, lanes: Some(lanes) };
        self.link_to_edge(Some(&link));
        self.tell_tenants(|router| router.link_to_edge(Some(&link)));
        before.map(|link| link.forwarding)
    }

    /// Keeps the link, unless this is the router of a tenant without a table.
    pub(super) fn link_to_edge(&mut self, link: Option<&EdgeLink>) {
        let table = self.table_id();
        let is_own = table == TableId::OWN;
        self.edge = link.filter(|it| is_own || it.forwarding.table(table).is_some()).cloned();
        let address = link.and_then(|it| it.forwarding.address()).filter(|_| is_own);
        self.loopback = address.map(|it| Address::v4(it.octets()));
    }

    const fn table_id(&self) -> TableId {
        TableId(self.tenant.0)
    }
}
