//! The chains of tenants in a pipe.
//!
//! All tenants share the bursts, the flow cache and the parking places, so that memory accesses of
//! different tenants overlap. Before the pipe uses a chain for a packet, it *enters* the packet's
//! tenant: it exchanges its own chain, markers and functions for those of the tenant. A cached flow
//! needs none of them.
//!
//! **Invariant:** A tenant's key in the flow cache has a tag that no other tenant and no other
//! version of its settings has. Test: `the_mutant_with_a_flow_cache_without_tenants_is_found`.
//!
//! **Invariant:** A pipe keeps the chain of a removed tenant until its last packet has ended. Test:
//! `a_tenant_goes_while_its_packets_wait`.

mod cached;
mod quotas;

use crate::counters::Counters;
use crate::frame::{Burst, Frame, Mark};
use crate::pipe::cached_flow::CacheTag;
use crate::pipe::extension::{Extension, PassBuffers};
use crate::pipe::flow_cache::FlowCache;
use crate::pipe::settings_check::SettingsCheck;
use crate::pipe::{Pipe, PipeSettings, Stages, SteeredChain};
use crate::state_access::StateAccess;
use crate::tenant_counts::TenantCounts;
use core::mem::swap;
use nearstate_store::TenantId;
use std::sync::Arc;

/// A tenant's chain, and the parts of a pipe that belong to it.
#[derive(Debug)]
pub struct TenantChain {
    chain: SteeredChain,
    settings: SettingsCheck,
    extension: Option<Box<Extension>>,
    counts: Arc<TenantCounts>,
    /// Number of its parked packets.
    parked: usize,
    is_removed: bool,
}

/// Prepares the parts of tenants for one pipe, on another thread.
#[derive(Clone, Debug)]
pub struct TenantChainMaker {
    pub(super) pipe: PipeSettings,
    pub(super) counters: Arc<Counters>,
}

impl TenantChainMaker {
    pub fn make(&self, chain: &SteeredChain, counts: Arc<TenantCounts>) -> Box<TenantChain> {
        let extension =
            Extension::without_buffers(chain, &self.counters, &counts.functions, &self.pipe);
        let settings = SettingsCheck::of_tenant(chain);
        Box::new(TenantChain {
            chain: chain.clone(),
            settings,
            extension,
            counts,
            parked: 0,
            is_removed: false,
        })
    }

    /// Makes the memory that the functions of all tenants share.
    pub fn buffers(&self) -> SharedPassBuffers {
        SharedPassBuffers(PassBuffers::new(&self.pipe))
    }

    /// Makes a flow cache without entries, for the time when all tags are used up.
    pub fn empty_cache(&self) -> EmptyCache {
        EmptyCache(FlowCache::new(self.pipe.shortcuts, self.pipe.seed))
    }
}

/// See [`TenantChainMaker::buffers`].
#[derive(Debug)]
pub struct SharedPassBuffers(PassBuffers);

/// See [`TenantChainMaker::empty_cache`].
#[derive(Debug)]
pub struct EmptyCache(FlowCache);

/// The tenants of a pipe.
#[derive(Debug)]
pub(super) struct Tenants {
    /// By id. The entered tenant's has the parts of the cluster's own chain meanwhile.
    chains: Vec<Option<Box<TenantChain>>>,
    /// By id.
    tags: Vec<CacheTag>,
    entered: TenantId,
    /// The functions of the entered tenant borrow them.
    buffers: Option<PassBuffers>,
    has_pass_buffers: bool,
    /// The number of chains.
    count: usize,
    removed: Vec<TenantId>,
    /// The same as in a [`TenantChain`], for the cluster's own chain.
    own_counts: Arc<TenantCounts>,
    own_parked: usize,
}

impl Tenants {
    /// Whether the pipe only meters the cluster's own chain.
    pub(super) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    #[inline]
    fn chain_mut(&mut self, tenant: TenantId) -> Option<&mut TenantChain> {
        self.chains.get_mut(usize::from(tenant.0))?.as_deref_mut()
    }
}

/// The way to change the tenants of a pipe, between two bursts.
pub trait Tenancy {
    /// Lets the pipe serve tenants, and count the flows of the cluster's own chain in `own`.
    fn serve_tenants(&mut self, own: &Arc<TenantCounts>);

    /// Gives the pipe the memory for functions. It needs that before a tenant has any.
    fn set_pass_buffers(&mut self, buffers: SharedPassBuffers);

    /// Adds or replaces a tenant. Returns its former parts, so that another thread frees them.
    fn put_tenant(&mut self, parts: Box<TenantChain>, tag: CacheTag) -> Option<Box<TenantChain>>;

    /// Removes a tenant as soon as it has no packets. The router must pass no more of them.
    fn remove_tenant(&mut self, tenant: TenantId);

    /// Gives all tenants new tags, and empties the flow cache.
    fn retag(&mut self, tags: &[(TenantId, CacheTag)], empty: &mut EmptyCache);
}

impl<S: StateAccess, C: Stages> Tenancy for Pipe<S, C> {
    fn serve_tenants(&mut self, own: &Arc<TenantCounts>) {
        if self.tenants.is_some() {
            return;
        }
        self.parking.frames_mut().for_each(|frame| frame.set_mark(Mark::of(Mark::CLUSTER)));
        let (chains, tags, buffers, has_pass_buffers, removed) = Default::default();
        self.tenants = Some(Box::new(Tenants {
            chains,
            tags,
            entered: Mark::CLUSTER,
            buffers,
            has_pass_buffers,
            count: 0,
            removed,
            own_counts: own.clone(),
            own_parked: self.parking.len(),
        }));
    }

    fn set_pass_buffers(&mut self, SharedPassBuffers(buffers): SharedPassBuffers) {
        self.enter(Mark::CLUSTER);
        if let Some(tenants) = self.tenants.as_deref_mut().filter(|it| !it.has_pass_buffers) {
            (tenants.buffers, tenants.has_pass_buffers) = (Some(buffers), true);
        }
    }

    fn put_tenant(
        &mut self,
        mut parts: Box<TenantChain>,
        tag: CacheTag,
    ) -> Option<Box<TenantChain>> {
        self.enter(Mark::CLUSTER);
        let Some(tenants) = self.tenants.as_deref_mut() else { return Some(parts) };
        let id = parts.chain.tenant();
        self.kernel.iter_mut().for_each(|kernel| kernel.begin_epoch_of(id));
        let at = usize::from(id.0);
        tenants.chains.resize_with(tenants.chains.len().max(at + 1), || None);
        tenants.tags.resize(tenants.chains.len(), CacheTag::NONE);
        self.has_loaded |= parts.extension.as_ref().is_some_and(|it| it.has_local_memory());
        parts.parked = tenants.chain_mut(id).map_or(0, |old| old.parked);
        if parts.parked > 0 {
            let buffers = &mut tenants.buffers;
            self.parking.forget_chain(|place, it| {
                (it.frame.mark().tenant == id).then(|| {
                    buffers.iter_mut().for_each(|buffers| buffers.forget_functions(place));
                    parts.chain.slot(it.frame.side, &it.parsed.tuple)
                })
            });
        }
        tenants.tags[at] = tag;
        tenants.count += usize::from(tenants.chains[at].is_none());
        tenants.chains[at].replace(parts)
    }

    fn remove_tenant(&mut self, tenant: TenantId) {
        self.enter(Mark::CLUSTER);
        self.kernel.iter_mut().for_each(|kernel| kernel.begin_epoch_of(tenant));
        if let Some(tenants) = self.tenants.as_deref_mut()
            && let Some(parts) = tenants.chain_mut(tenant).filter(|parts| !parts.is_removed)
        {
            parts.is_removed = true;
            tenants.removed.push(tenant);
        }
    }

    fn retag(&mut self, tags: &[(TenantId, CacheTag)], EmptyCache(empty): &mut EmptyCache) {
        let Some(tenants) = self.tenants.as_deref_mut() else { return };
        for (tenant, tag) in tags {
            tenants.tags.get_mut(usize::from(tenant.0)).into_iter().for_each(|it| *it = *tag);
        }
        self.flow_cache.clear_with(empty);
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    pub fn tenant_chain_maker(&self) -> TenantChainMaker {
        self.updates.tenant_chain_maker()
    }

    /// Returns the version of a tenant's settings, without entering the tenant.
    pub(super) fn version_of(&self, tenant: TenantId) -> Option<u64> {
        let entered = self.tenants.as_ref().map_or(Mark::CLUSTER, |all| all.entered);
        if tenant == entered {
            return Some(self.chain.settings_version().0);
        }
        let holder = if tenant == Mark::CLUSTER { entered } else { tenant };
        Some(self.tenants.as_ref()?.chains.get(usize::from(holder.0))?.as_ref()?.chain.version())
    }

    /// Returns the tenant of a frame.
    #[inline(always)]
    pub(super) fn tenant_of(&self, frame: &Frame) -> TenantId {
        if self.tenants.is_some() { frame.mark().tenant } else { Mark::CLUSTER }
    }

    /// Leaves only the frames of the cluster's own chain in a burst, and returns the others.
    #[inline]
    pub(super) fn take_frames_of_tenants(&self, burst: &mut Burst) -> Burst {
        if self.tenants.is_none() {
            return Burst::new();
        }
        let is_own = |frame: &Frame| frame.mark().tenant == Mark::CLUSTER;
        let others;
        (*burst, others) = burst.take().into_iter().partition(is_own);
        others
    }

    /// Keeps a frame that the pipe has made out of the usage.
    pub(super) fn mark_as_answer(&self, frame: &mut Frame) {
        if self.tenants.is_some() {
            frame.set_mark(Mark { is_answer: true, ..frame.mark() });
        }
    }

    /// Whether the pipe has the chain for a frame of its router, which may be a late error.
    pub(crate) fn serves(&mut self, frame: &Frame) -> bool {
        let tenant = self.tenant_of(frame);
        let parts = self.tenants.as_deref_mut().and_then(|all| all.chain_mut(tenant));
        tenant == Mark::CLUSTER || parts.is_some_and(|parts| !parts.is_removed)
    }

    #[inline(always)]
    pub(super) fn enter_for(&mut self, frame: &Frame) {
        if self.tenants.is_some() {
            self.enter(frame.mark().tenant);
        }
    }

    /// Enters the tenant of a parked packet.
    #[inline(always)]
    pub(super) fn enter_at(&mut self, place: u32) {
        if self.tenants.is_some() {
            self.enter(self.parking.get(place).arrived.frame.mark().tenant);
        }
    }

    #[inline]
    pub(super) fn enter(&mut self, tenant: TenantId) {
        if self.tenants.as_ref().is_some_and(|tenants| tenants.entered != tenant) {
            self.change_tenant(tenant);
        }
    }

    #[inline(never)]
    fn change_tenant(&mut self, next: TenantId) {
        let Self { chain, settings, extension, tenants, .. } = self;
        let (Some(tenants), Some(chain)) = (tenants.as_deref_mut(), chain.steered_mut()) else {
            unreachable!("only a pipe with a configured chain gets tenants");
        };
        let before = core::mem::replace(&mut tenants.entered, next);
        if let Some(extension) = extension.as_mut().filter(|_| before != Mark::CLUSTER) {
            tenants.buffers = Some(extension.take_buffers());
        }
        for tenant in [before, next].into_iter().filter(|tenant| *tenant != Mark::CLUSTER) {
            let Some(parts) = tenants.chain_mut(tenant) else {
                unreachable!("a tenant stays while it has packets");
            };
            swap(chain, &mut parts.chain);
            swap(settings, &mut parts.settings);
            swap(extension, &mut parts.extension);
        }
        if let Some(extension) = extension.as_mut().filter(|_| next != Mark::CLUSTER) {
            extension.put_buffers(tenants.buffers.take().unwrap_or_default());
        }
    }

    /// Frees the chains of removed tenants without packets. Must be called between bursts.
    pub(crate) fn sweep_tenants(&mut self) {
        if self.tenants.as_ref().is_none_or(|tenants| tenants.removed.is_empty()) {
            return;
        }
        self.enter(Mark::CLUSTER);
        let Some(Tenants { chains, removed, count, .. }) = self.tenants.as_deref_mut() else {
            return;
        };
        removed.retain(|tenant| {
            let parts = &mut chains[usize::from(tenant.0)];
            *count -= usize::from(parts.take_if(|it| it.is_removed && it.parked == 0).is_some());
            parts.as_ref().is_some_and(|parts| parts.is_removed)
        });
    }
}
