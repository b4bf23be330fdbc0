//! Mappings for inside endpoints that wait for a TCP connection from outside.

use super::{Mapping, Nat44, Remote};
use crate::functions::nat::mapping::{Ends, UNCHOSEN};
use crate::functions::nat::mapping_life::Life;
use crate::nf::Changes;
use crate::packet::headers::tcp;
use nearstate_store::{Endpoint, TenantId, Wish};

impl Nat44 {
    /// Requests a mapping for an endpoint that has sent nothing yet.
    pub(crate) fn map_listener(&self, tenant: TenantId, inside: Endpoint, changes: &mut Changes) {
        // In this phase a mapping has the short lifetime, and tracks the next connection.
        let life = Life::Closing;
        let protocol = tcp::PROTOCOL;
        let pool = self.pool.nat();
        let mapping = |to| Mapping { to, pool, life, remote: Remote::default() }.encode();
        let take = self.take(protocol, &inside, Wish::Any);
        let ends = Ends { tenant, protocol, inside, external: UNCHOSEN };
        ends.open(take, mapping, [self.ttl_s(protocol, life), 0], changes);
    }
}
