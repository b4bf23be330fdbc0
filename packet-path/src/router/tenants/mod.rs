//! The VRFs of further tenants, beside that of `default`.
//!
//! A tenant without an outside VLAN uses the outside of `default`, where its external addresses
//! name it. The router passes each frame on by its `Mark`, and takes all outputs into one queue.
//!
//! **Invariant:** A packet reaches a tenant only by that tenant's VLANs or addresses, and leaves
//! only by them. Test: `tenants_with_equal_addresses_get_only_their_own_packets`.

mod directory;
mod kernel_view;
mod passage;
mod shortcuts;
mod sockets;

pub use directory::{Directory, Listing};
pub(super) use passage::ip_bytes;
pub use sockets::{SOCKET_PORTS, Sockets};

use super::edge::{SessionLanes, Treatment};
use super::layout::Layout;
use super::{ChainAddresses, OUTPUT_MAX, Output, Role, Router};
use crate::edge_drop::EdgeDrop;
use crate::frame::{Frame, FramePool, Mark};
use crate::nf::topology::Topology;
use crate::router::Vrf;
use crate::tenant_counts::TenantCounts;
use crate::verdict::DropReason;
use nearstate_store::{TenantId, Time};
use shortcuts::{Shortcuts, Summary};
use std::sync::Arc;

/// Time between two drops of a tenant in the log of drops, which all tenants share.
const LOGGED_DROPS_MS: u64 = 10;
/// Length of the output queue from which no further tenant gets its turn in a round.
const SHARED_OUTPUT_MAX: usize = OUTPUT_MAX / 2;

/// All that the VRF of a tenant follows from.
#[derive(Clone, Debug)]
pub struct TenantRouting {
    pub layout: Arc<Layout>,
    pub addresses: ChainAddresses,
    pub topology: Topology,
    pub treatment: Treatment,
}

#[derive(Debug)]
struct Tenant {
    logs_drop_at: Time,
    vrf: Vrf,
}

/// The tenants of a node's router.
#[derive(Debug, Default)]
pub(super) struct Tenants {
    /// By id.
    all: Vec<Option<Box<Tenant>>>,
    ids: Vec<TenantId>,
    shortcuts: Shortcuts,
    directory: Arc<Directory>,
    /// The counters of the cluster's own chain.
    own: Arc<TenantCounts>,
    /// By id: the deadline of each VRF. A search for due ones then loads no others.
    deadlines: Vec<Option<Time>>,
    /// No tenant is due earlier.
    due_at: Option<Time>,
    /// The position in `ids` at which the next search for due tenants begins.
    turn: usize,
    /// Whether the packets of any tenant could ever skip the chain.
    has_customers: bool,
    /// Set by the first tenant with sockets.
    socket_lanes: Option<Arc<SessionLanes>>,
}

impl Tenants {
    #[inline]
    fn get(&self, tenant: TenantId) -> Option<&Tenant> {
        self.all.get(usize::from(tenant.0))?.as_deref()
    }

    #[inline]
    fn get_mut(&mut self, tenant: TenantId) -> Option<&mut Tenant> {
        self.all.get_mut(usize::from(tenant.0))?.as_deref_mut()
    }

    #[inline]
    fn counts_of(&self, tenant: TenantId) -> Option<&TenantCounts> {
        match tenant {
            Mark::CLUSTER => Some(&self.own),
            tenant => self.shortcuts.summary(tenant).map(|it| &*it.counts),
        }
    }

    #[inline]
    fn note_deadline(&mut self, tenant: TenantId, deadline: Option<Time>) {
        self.deadlines[usize::from(tenant.0)] = deadline;
        self.due_at = deadline.into_iter().chain(self.due_at).min();
    }

    pub(super) const fn next_deadline(&self) -> Option<Time> {
        self.due_at
    }
}

impl Router {
    /// Lets this router serve tenants, and meter the cluster's own packets with `own`.
    pub fn set_directory(&mut self, directory: Arc<Directory>, own: &Arc<TenantCounts>) {
        if !self.has_tenants() {
            // From now on the marks count.
            let queued = self.own.output.iter_mut().map(Output::frame_mut);
            let all = queued.chain(self.own.requests.frames_mut());
            all.for_each(|frame| frame.set_mark(Mark::of(Mark::CLUSTER)));
        }
        let new = || Box::new(Tenants { own: own.clone(), ..Tenants::default() });
        let tenants = self.tenants.get_or_insert_with(new);
        self.own.route_changes += u64::from(directory.outdates(&tenants.directory));
        self.own.directory = Some(directory.clone());
        tenants.directory = directory;
    }

    /// Adds a tenant, or lets its VRF follow new settings. It needs [`Router::set_directory`].
    pub fn put_tenant(
        &mut self,
        id: TenantId,
        routing: TenantRouting,
        counts: Arc<TenantCounts>,
        pool: &mut FramePool,
    ) {
        if let Some(all) = &mut self.tenants {
            all.has_customers |= routing.treatment.is_customer;
            let lanes = routing.treatment.sockets.as_ref().map(Sockets::lanes);
            all.socket_lanes = all.socket_lanes.take().or_else(|| lanes.cloned());
        }
        if let Some(tenant) = self.tenants.as_mut().and_then(|all| all.get_mut(id)) {
            tenant.vrf.treatment = routing.treatment;
            tenant.vrf.adopt(routing.layout);
            tenant.vrf.set_chain_addresses(routing.addresses);
            tenant.vrf.set_topology(routing.topology);
        } else {
            let vrf = self.own.of_tenant(id, routing, self.own.neighbours.seed_for(id));
            let Some(Tenants { all, ids, deadlines, .. }) = self.tenants.as_deref_mut() else {
                return;
            };
            let tenant = Tenant { logs_drop_at: Time(0), vrf };
            all.resize_with(all.len().max(usize::from(id.0) + 1), || None);
            all[usize::from(id.0)] = Some(Box::new(tenant));
            deadlines.resize(all.len(), None);
            ids.push(id);
        }
        let summary = self.vrf_of(id).map(|vrf| Summary::of(vrf, counts));
        if let Some(tenants) = self.tenants.as_deref_mut() {
            tenants.shortcuts.set_summary(id, summary);
        }
        if self.own.role == Role::First && !self.own.is_standby {
            self.with_tenant(id, |vrf| vrf.announce(pool));
        }
        self.with_tenant(id, |_| {});
    }

    /// Removes a tenant, and drops the packets that wait in its VRF.
    pub fn remove_tenant(&mut self, id: TenantId) {
        self.with_tenant(id, |vrf| vrf.free_buffers(usize::MAX));
        if let Some(tenants) = &mut self.tenants {
            tenants.all.get_mut(usize::from(id.0)).map(Option::take);
            tenants.shortcuts.set_summary(id, None);
            tenants.ids.retain(|other| *other != id);
        }
    }

    /// Returns the VRF of a tenant.
    #[inline]
    pub fn vrf_of(&self, tenant: TenantId) -> Option<&Vrf> {
        Some(&self.tenants.as_ref()?.get(tenant)?.vrf)
    }

    /// After work that leaves outputs or deadlines, the caller needs [`Router::with_tenant`].
    #[inline]
    pub(super) fn vrf_of_mut(&mut self, tenant: TenantId) -> Option<&mut Vrf> {
        Some(&mut self.tenants.as_mut()?.get_mut(tenant)?.vrf)
    }

    #[inline]
    pub(super) fn tenant_with_counts(&self, tenant: TenantId) -> Option<(&Vrf, &TenantCounts)> {
        let tenants = self.tenants.as_deref()?;
        Some((&tenants.get(tenant)?.vrf, &tenants.shortcuts.summary(tenant)?.counts))
    }

    /// Whether the frames of this router may be marked to skip the chain.
    #[inline(always)]
    pub(crate) fn has_customers(&self) -> bool {
        self.tenants.as_ref().is_some_and(|tenants| tenants.has_customers)
    }

    /// Whether the driver must take a frame of this router past the pipe.
    #[inline(always)]
    pub(crate) fn skips_chain(&self, frame: &Frame) -> bool {
        self.has_customers() && frame.mark().skips_chain
    }

    /// Returns the exact reason of a drop, if the edge has one.
    #[inline]
    pub(crate) fn edge_drop(&self, frame: &Frame, reason: DropReason) -> Option<EdgeDrop> {
        self.tenants.as_ref().and_then(|_| frame.noted_drop()).filter(|it| it.class() == reason)
    }

    /// Lets the VRF of a tenant work, and takes its outputs.
    #[inline]
    pub(super) fn with_tenant<T>(
        &mut self,
        id: TenantId,
        work: impl FnOnce(&mut Vrf) -> T,
    ) -> Option<T> {
        let tenants = self.tenants.as_deref_mut()?;
        let vrf = &mut tenants.get_mut(id)?.vrf;
        vrf.is_standby = self.own.is_standby;
        let result = work(vrf);
        vrf.has_new_request = false;
        self.own.output.append(&mut vrf.output);
        let deadline = vrf.next_deadline();
        tenants.note_deadline(id, deadline);
        tenants.shortcuts.forget_routes(id);
        Some(result)
    }

    /// Lets the VRFs of all tenants follow an event. Their frames wait for their turn.
    pub(super) fn tell_tenants(&mut self, mut tell: impl FnMut(&mut Vrf)) {
        let Some(tenants) = self.tenants.as_deref_mut() else { return };
        tenants.all.iter_mut().flatten().for_each(|tenant| tell(&mut tenant.vrf));
        tenants.ids.iter().for_each(|id| tenants.shortcuts.forget_routes(*id));
        tenants.deadlines.fill(Some(Time(0)));
        tenants.due_at = Some(Time(0));
    }

    /// Lets those VRFs of tenants work that need it.
    pub(super) fn tell_some_tenants(&mut self, needs: fn(&Vrf) -> bool, work: fn(&mut Vrf)) {
        for id in
            (0..self.tenants.as_ref().map_or(0, |it| it.all.len())).map(|at| TenantId(at as u16))
        {
            if self.vrf_of(id).is_some_and(needs) {
                self.with_tenant(id, work);
            }
        }
    }

    /// Returns the VRFs of all tenants, with `default`.
    pub(super) fn vrfs(&self) -> impl Iterator<Item = &Vrf> {
        let further = self.tenants.iter().flat_map(|it| it.all.iter().flatten());
        further.map(|tenant| &tenant.vrf).chain([&self.own])
    }

    /// Gives due tenants their turns while the output queue has room.
    pub(super) fn serve_tenants(&mut self, now: Time, pool: &mut FramePool) {
        let Some(tenants) = self.tenants.as_deref_mut() else { return };
        if tenants.due_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        for _ in 0..tenants.ids.len() {
            if self.own.output.len() >= SHARED_OUTPUT_MAX {
                tenants.due_at = Some(now);
                return;
            }
            tenants.turn = (tenants.turn + 1) % tenants.ids.len();
            let id = tenants.ids[tenants.turn];
            let noted = tenants.deadlines[usize::from(id.0)];
            if noted.is_none_or(|at| at > now) {
                tenants.note_deadline(id, noted);
                continue;
            }
            let Some(Tenant { vrf, .. }) = tenants.get_mut(id) else { continue };
            let is_due = vrf.next_deadline().is_some_and(|at| at <= now);
            if is_due {
                (vrf.is_standby, vrf.is_muted) = (self.own.is_standby, self.own.is_muted);
                vrf.serve_peers(now, pool);
                vrf.on_deadline(now, pool);
            }
            self.own.output.append(&mut vrf.output);
            let deadline = vrf.next_deadline();
            tenants.note_deadline(id, deadline);
            if is_due {
                tenants.shortcuts.forget_routes(id);
            }
        }
    }

    /// Drops waiting packets of tenants, in turn, until the queue has `missing` buffers to free.
    pub(super) fn free_buffers_of_tenants(&mut self, missing: usize) {
        let Some(tenants) = self.tenants.as_deref_mut() else { return };
        for tenant in tenants.all.iter_mut().flatten() {
            if self.own.output.len() >= missing {
                return;
            }
            tenant.vrf.free_surplus_buffers();
            self.own.output.append(&mut tenant.vrf.output);
        }
    }

    /// Counts dropped packets for their tenant. Returns the tenant if the log should get the drop.
    #[inline]
    pub(crate) fn note_drop(
        &mut self,
        now: Time,
        frame: &Frame,
        reason: DropReason,
        packets: u64,
    ) -> Option<TenantId> {
        let exact = self.edge_drop(frame, reason);
        let Some(tenants) = self.tenants.as_deref_mut() else { return Some(Mark::CLUSTER) };
        let id = frame.mark().tenant;
        match exact {
            Some(why) => tenants.counts_of(id)?.add_edge_drops(why, packets),
            None => tenants.counts_of(id)?.add_drops(reason, packets),
        }
        let Some(tenant) = tenants.get_mut(id) else { return Some(id) };
        (now >= tenant.logs_drop_at).then(|| {
            tenant.logs_drop_at = now.plus_ms(LOGGED_DROPS_MS);
            id
        })
    }

    /// Whether this is the node's router, and it has or had tenants.
    #[inline(always)]
    pub(crate) const fn has_tenants(&self) -> bool {
        self.tenants.is_some()
    }
}

impl Output {
    const fn frame_mut(&mut self) -> &mut Frame {
        let (Self::Send(frame, _)
        | Self::ForPipe(frame)
        | Self::Question(frame)
        | Self::Dropped(frame, _)) = self;
        frame
    }
}
