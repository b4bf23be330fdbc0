//! The decisions of `passage` for the packets of tenants that leave without it, in the kernel path.
//!
//! **Invariant:** A line sends a tenant's packet where the routers would send it. Test:
//! `the_kernel_path_sends_the_packets_of_tenants_as_their_routers_do`.

use crate::router::Vrf;
use crate::router::neighbours::ChangedNeighbours;
use crate::router::{Hop, Passage, Router};
use crate::tenant_counts::TenantCounts;
use nearstate_placement::Side;
use nearstate_store::TenantId;
use std::sync::Arc;

impl Router {
    /// Returns a tenant that was added or removed, or may have other routes or neighbours.
    #[inline]
    pub(crate) fn take_changed_tenant(&mut self) -> Option<TenantId> {
        self.tenants.as_mut()?.shortcuts.take_changed()
    }

    /// Does [`Vrf::take_changed_neighbours`] for the VRF of a tenant.
    pub(crate) fn take_changed_neighbours_of(&mut self, id: TenantId) -> Option<ChangedNeighbours> {
        self.vrf_of_mut(id)?.take_changed_neighbours()
    }

    /// Returns the VRF and the counters of a tenant, if it may use the kernel path.
    pub(crate) fn tenant_for_kernel(&self, id: TenantId) -> Option<(&Vrf, &Arc<TenantCounts>)> {
        let vrf = self.vrf_of(id).filter(|it| !it.treatment.stays_in_pipe)?;
        Some((vrf, &self.tenants.as_ref()?.shortcuts.summary(id)?.counts))
    }

    /// Does [`Router::hop_towards`] for a further tenant.
    pub(in crate::router) fn hop_of_tenant(&self, passage: Passage) -> Option<Hop> {
        let Passage { tenant, side, leaves, .. } = passage;
        let tenants = self.tenants.as_ref()?;
        let (vrf, _) = self.tenant_for_kernel(tenant)?;
        if self.side_in_tenant(vrf, passage)? != side {
            return None;
        }
        let shares_outside = tenants.shortcuts.summary(tenant)?.shares_outside;
        if !shares_outside || !vrf.is_outside(side.opposite(), || leaves.destination) {
            return vrf.own_hop(side.opposite(), &passage);
        }
        // A packet to another zone or tenant must pass a second chain.
        let leaves_cluster = side == Side::Inside
            && tenants.directory.tenant_of(&leaves.source) == Some(tenant)
            && self.own.is_outside(Side::Outside, || leaves.destination);
        leaves_cluster.then(|| self.own.own_hop(Side::Outside, &passage))?
    }

    /// Returns the side from which a tenant's chain gets the packets of a wire, if it does.
    fn side_in_tenant(&self, vrf: &Vrf, passage: Passage) -> Option<Side> {
        let Passage { tenant, wire, arrives, .. } = passage;
        let directory = &self.tenants.as_ref()?.directory;
        let attached =
            directory.attachment_at(wire.link(), wire.vlan()).filter(|_| wire.vlan() != 0);
        if let Some(attached) = attached {
            // The directory may be newer than the tenant's layout.
            let own = vrf.layout.attachment(attached.attachment)?;
            let is_own = attached.tenant == tenant && own.wire() == wire;
            return is_own.then(|| vrf.side_for_pipe(vrf.interface(own.id), arrives))?;
        }
        let is_from_outside = self.own.side_from(wire, arrives)? == Side::Outside
            && directory.tenant_of(&arrives.destination) == Some(tenant)
            && [&self.own, vrf].iter().all(|it| it.is_outside(Side::Outside, || arrives.source));
        is_from_outside.then_some(Side::Outside)
    }
}
