//! Mappings for inside endpoints that have sent nothing yet.

use super::{Mapping, Nat44, Remote};
use crate::functions::nat::mapping::{ALL_REMOTES, Ends};
use crate::functions::nat::mapping_life::Life;
use crate::nf::Changes;
use crate::packet::headers::tcp;
use nearstate_placement::FlowTuple;
use nearstate_store::{Endpoint, TenantId, Wish};

impl Nat44 {
    /// Requests a mapping for another port of a TCP connection's source, in the same pool.
    pub(crate) fn map_beside(
        &self,
        tenant: TenantId,
        flow: &FlowTuple,
        port: u16,
        changes: &mut Changes,
    ) {
        // In this phase a mapping has the short lifetime, and tracks the next connection.
        let life = Life::Closing;
        let protocol = tcp::PROTOCOL;
        let pool = self.pool.nat();
        let mapping = |to| Mapping { to, pool, life, remote: Remote::default() }.encode();
        let take = self.take_like(flow, port, Wish::Any);
        let ends = Ends::unchosen(tenant, protocol, Endpoint { port, ..flow.source }, ALL_REMOTES);
        ends.open(take, mapping, [self.ttl_s(protocol, life), 0], changes);
    }
}
