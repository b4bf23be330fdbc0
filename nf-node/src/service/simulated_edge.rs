//! The edge of a simulated node. The simulator takes the place of its packet threads.

use super::messages::tenants::{TenantChange, TenantQuestion};
use super::routing_log::EdgeTasks;
use super::store_half::StoreHalf;
use super::tenants::follow_roster;
use nearstate_routing::edge::{TableId, TableReport};

#[doc(hidden)]
impl StoreHalf {
    /// Follows the tenants and the routing log. Never ends.
    pub async fn run_edge(&self) {
        let mut tasks = EdgeTasks::default();
        tokio::select! {
            biased;
            () = follow_roster(self.state()) => {}
            () = tasks.run(self.state()) => {}
        }
    }

    /// Returns the message that applies the file of an edge, or else that of a tenant.
    #[must_use]
    pub fn file_message(document: String, is_of_edge: bool) -> Vec<u8> {
        let change = TenantChange { document, ..TenantChange::default() };
        if is_of_edge {
            TenantQuestion::ApplyEdge(change)
        } else {
            TenantQuestion::ApplyTenant(change)
        }
        .encode()
    }

    /// Returns the message that removes a tenant.
    #[must_use]
    pub fn removal_message(name: String) -> Vec<u8> {
        TenantQuestion::RemoveTenant { name }.encode()
    }

    /// Gives the edge a packet of a session.
    pub fn deliver_to_edge(&self, table: TableId, packet: &[u8]) {
        if let Some(thread) = self.state().edge.thread.get() {
            thread.lanes.deliver(table, packet);
            thread.wake();
        }
    }

    /// Shows `read` the packets that the edge has sent.
    pub fn take_from_edge(&self, mut read: impl FnMut(TableId, &[u8])) {
        let Some(thread) = self.state().edge.thread.get() else { return };
        while thread.lanes.take(&mut read) {}
    }

    /// Returns the tables of the edge.
    #[must_use]
    pub fn edge_tables(&self) -> Vec<TableReport> {
        self.state().edge.status().tables.clone()
    }
}
