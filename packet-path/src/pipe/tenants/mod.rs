//! The tenants of a pipe. `default` is the first one.
//!
//! All tenants share the bursts, the flow cache, the parking places and the pass buffers, so that
//! memory accesses of different tenants overlap. A pipe has no chain of its own: it reaches one
//! only by the frame of a packet (`table`). A cached flow without watchers needs none.
//!
//! **Invariant:** A tenant's key in the flow cache has a tag that no other tenant and no other
//! version of its settings has. Test: `the_mutant_with_a_flow_cache_without_tenants_is_found`.
//!
//! **Invariant:** A pipe keeps the chain of a removed tenant until its last packet has ended. Test:
//! `a_tenant_goes_while_its_packets_wait`.

mod quotas;
mod table;

pub use table::TenantChain;
pub(super) use table::Tenants;

use crate::counters::Counters;
use crate::frame::{Burst, Frame, Mark};
use crate::pipe::cached_flow::CacheTag;
use crate::pipe::extension::{PassBuffers, Position};
use crate::pipe::flow_cache::FlowCache;
use crate::pipe::settings_check::SettingsCheck;
use crate::pipe::{Pipe, PipeSettings, Stages, SteeredChain};
use crate::state_access::StateAccess;
use crate::tenant_counts::TenantCounts;
use core::any::Any;
use nearstate_store::TenantId;
use std::sync::Arc;

/// Prepares the parts of tenants for one pipe, on another thread.
#[derive(Clone, Debug)]
pub struct TenantChainMaker {
    pub(super) pipe: PipeSettings,
    pub(super) counters: Arc<Counters>,
}

impl TenantChainMaker {
    pub fn make(&self, chain: &SteeredChain, counts: Arc<TenantCounts>) -> Box<TenantChain> {
        let settings = SettingsCheck::of_tenant(chain);
        let plain = TenantChain::plain(chain.clone(), settings, counts.clone());
        Box::new(plain.with_functions(&counts.functions, &self.counters, &self.pipe))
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

/// The way to change the tenants of a pipe, between two bursts.
pub trait Tenancy {
    /// Lets the pipe serve further tenants, and count the flows of `default` in `own`.
    fn serve_tenants(&mut self, own: &Arc<TenantCounts>);

    /// Gives the pipe the memory for functions, unless it has some. It needs that before a tenant
    /// [is extended](TenantChain::is_extended).
    fn offer_pass_buffers(&mut self, buffers: &mut SharedPassBuffers);

    /// Adds or replaces a tenant. Returns its former parts, so that another thread frees them.
    fn put_tenant(&mut self, parts: Box<TenantChain>, tag: CacheTag) -> Option<Box<TenantChain>>;

    /// Gives a known tenant a chain that treats its cached flows alike. Returns the former one.
    fn renew_tenant(&mut self, parts: Box<TenantChain>) -> Box<TenantChain>;

    /// Removes a tenant as soon as it has no packets. The router must pass no more of them.
    fn remove_tenant(&mut self, tenant: TenantId);

    /// Gives all tenants new tags, and empties the flow cache.
    fn retag(&mut self, tags: &[(TenantId, CacheTag)], empty: &mut EmptyCache);
}

impl<S: StateAccess, C: Stages + 'static> Tenancy for Pipe<S, C> {
    fn serve_tenants(&mut self, own: &Arc<TenantCounts>) {
        if core::mem::replace(&mut self.tenants.are_marked, true) {
            return;
        }
        self.parking.frames_mut().for_each(|frame| frame.set_mark(Mark::of(Mark::CLUSTER)));
        self.tenants.first.counts = own.clone();
        self.tenants.first.parked = self.parking.len();
    }

    fn offer_pass_buffers(&mut self, SharedPassBuffers(buffers): &mut SharedPassBuffers) {
        self.buffers.take_if_missing(buffers);
    }

    fn put_tenant(&mut self, parts: Box<TenantChain>, tag: CacheTag) -> Option<Box<TenantChain>> {
        assert!(self.tenants.are_marked, "the pipe serves tenants");
        let id = parts.chain.tenant();
        let mut parts: Box<TenantChain<C>> = same_type(parts);
        if let Some(kernel) = &mut self.kernel {
            kernel.begin_epoch_of(id);
        }
        let Tenants { further, tags, .. } = &mut self.tenants;
        let at = usize::from(id.0);
        further.resize_with(further.len().max(at + 1), || None);
        tags.resize(further.len(), CacheTag::NONE);
        tags[at] = tag;
        if further[at].is_some() {
            self.exchange_chain(id, &mut parts);
            return Some(same_type(parts));
        }
        self.note_functions(&parts);
        self.tenants.count += 1;
        self.tenants.further[at] = Some(parts);
        None
    }

    fn renew_tenant(&mut self, parts: Box<TenantChain>) -> Box<TenantChain> {
        let id = parts.chain.tenant();
        let mut parts: Box<TenantChain<C>> = same_type(parts);
        self.exchange_chain(id, &mut parts);
        same_type(parts)
    }

    fn remove_tenant(&mut self, id: TenantId) {
        if let Some(kernel) = &mut self.kernel {
            kernel.begin_epoch_of(id);
        }
        let tenant = self.tenants.get_mut(id).filter(|_| id != Mark::CLUSTER);
        if tenant.is_some_and(|it| !core::mem::replace(&mut it.is_removed, true)) {
            self.tenants.removed.push(id);
        }
    }

    fn retag(&mut self, tags: &[(TenantId, CacheTag)], EmptyCache(empty): &mut EmptyCache) {
        for (tenant, new) in tags {
            if let Some(tag) = self.tenants.tags.get_mut(usize::from(tenant.0)) {
                *tag = *new;
            }
        }
        self.flow_cache.clear_with(empty);
    }
}

/// Errands reach pipes with any type of chain, but only configured chains have tenants.
fn same_type<From: Any, To: Any>(parts: Box<From>) -> Box<To> {
    (parts as Box<dyn Any>).downcast().unwrap_or_else(|_| unreachable!("the chain is configured"))
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    #[doc(hidden)]
    pub fn tenant_chain_maker(&self) -> TenantChainMaker {
        self.updates.tenant_chain_maker()
    }

    fn note_functions(&mut self, added: &TenantChain<C>) {
        self.tenants.extended += usize::from(added.is_extended());
        self.tenants.has_counted |= added.rules.is_some();
        self.has_loaded |= added.extension.as_ref().is_some_and(|it| it.has_local_memory());
    }

    /// Gives a tenant another chain, and leaves the former one in `parts`. Its parked packets pass
    /// the new chain from its start.
    pub(super) fn exchange_chain(&mut self, id: TenantId, parts: &mut TenantChain<C>) {
        self.note_functions(parts);
        let Self { tenants, parking, buffers, .. } = self;
        let Some(tenant) = tenants.get_mut(id) else { unreachable!("the caller knows the tenant") };
        parts.parked = tenant.parked;
        if let (Some(new), Some(old)) = (&mut parts.extension, &mut tenant.extension) {
            new.inherit(old);
        }
        core::mem::swap(tenant, parts);
        tenants.extended -= usize::from(parts.is_extended());
        if tenants.are_marked && parts.parked == 0 {
            return;
        }
        parking.forget_chain(|place, arrived| {
            let tenant = tenants.get(id).filter(|_| tenants.id_of(&arrived.frame) == id)?;
            if tenant.is_extended() {
                let position = Position::Parked(place);
                let is_hairpin = match parts.is_extended() {
                    true => buffers.pass(position).lasting.is_hairpin,
                    false => parts.is_hairpin(arrived.frame.side, &arrived.parsed.tuple),
                };
                buffers.clear(position);
                buffers.pass(position).lasting.is_hairpin = is_hairpin;
            }
            Some(tenant.chain.slot(arrived.frame.side, &arrived.parsed.tuple))
        });
    }

    /// Returns the tenant of a parked packet.
    #[inline(always)]
    pub(super) fn tenant_at(&self, place: u32) -> &TenantChain<C> {
        if !self.tenants.are_marked {
            return &self.tenants.first;
        }
        self.tenants.of(&self.parking.get(place).arrived.frame)
    }

    #[inline(always)]
    pub(super) fn tenant_at_mut(&mut self, place: u32) -> &mut TenantChain<C> {
        if !self.tenants.are_marked {
            return &mut self.tenants.first;
        }
        self.tenants.of_mut(&self.parking.get(place).arrived.frame)
    }

    #[inline(always)]
    pub(super) fn is_extended_at(&self, place: u32) -> bool {
        self.tenants.has_extension() && self.tenant_at(place).is_extended()
    }

    /// Returns the version of a tenant's settings.
    pub(super) fn version_of(&self, tenant: TenantId) -> Option<u64> {
        Some(self.tenants.get(tenant)?.chain.settings_version().0)
    }

    /// Leaves only the frames of `default` in a burst, and returns the others.
    #[inline]
    pub(super) fn take_frames_of_tenants(&self, burst: &mut Burst) -> Burst {
        if !self.tenants.are_marked {
            return Burst::new();
        }
        let is_own = |frame: &Frame| frame.mark().tenant == Mark::CLUSTER;
        let others;
        (*burst, others) = burst.take().into_iter().partition(is_own);
        others
    }

    /// Keeps a frame that the pipe has made out of the usage.
    pub(super) fn mark_as_answer(&self, frame: &mut Frame) {
        if self.tenants.are_marked {
            frame.set_mark(Mark { is_answer: true, ..frame.mark() });
        }
    }

    /// Whether the pipe has the chain for a frame of its router, which may be a late error.
    pub(crate) fn serves(&self, frame: &Frame) -> bool {
        self.tenants.get(self.tenants.id_of(frame)).is_some_and(|it| !it.is_removed)
    }

    /// Frees the chains of removed tenants without packets. Must be called between bursts.
    pub(crate) fn sweep_tenants(&mut self) {
        let Tenants { further, removed, count, extended, .. } = &mut self.tenants;
        removed.retain(|id| {
            let tenant = &mut further[usize::from(id.0)];
            if let Some(gone) = tenant.take_if(|it| it.is_removed && it.parked == 0) {
                *count -= 1;
                *extended -= usize::from(gone.is_extended());
            }
            tenant.as_ref().is_some_and(|it| it.is_removed)
        });
    }
}
