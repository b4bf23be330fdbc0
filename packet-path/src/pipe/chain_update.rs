//! Replaces the chain of the first tenant of a running pipe.
//!
//! Another thread prepares the new chain and everything that takes long to create. The pipe takes
//! it between two bursts, and gives the old chain back, so that it frees no memory.

use crate::counters::Counters;
use crate::frame::Mark;
use crate::pipe::extension::PassBuffers;
use crate::pipe::flow_cache::{CacheLines, FlowCache};
use crate::pipe::tenants::{TenantChain, TenantChainMaker};
use crate::pipe::{Pipe, PipeSettings, Stages};
use crate::state_access::StateAccess;
use core::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// A chain, and the parts of a pipe that belong to it.
#[derive(Debug)]
struct Parts<C> {
    tenant: TenantChain<C>,
    /// For an extended chain, which must not find the notes of the former one.
    buffers: Option<PassBuffers>,
    /// A new flow cache, if decisions of the old chain may be wrong.
    flow_cache: Option<FlowCache>,
}

/// Passes new chains to a pipe. Any thread may use it.
#[derive(Debug)]
pub struct ChainUpdates<C> {
    is_waiting: AtomicBool,
    /// The new parts until the pipe takes them, then the old ones.
    parts: Mutex<Option<Parts<C>>>,
    taken: Notify,
    pipe: PipeSettings,
    counters: Arc<Counters>,
    /// Whether the last chain has functions of the interface.
    is_extended: AtomicBool,
}

impl<C: Stages> ChainUpdates<C> {
    pub(super) fn new(pipe: PipeSettings, counters: Arc<Counters>, is_extended: bool) -> Self {
        Self {
            is_waiting: AtomicBool::new(false),
            parts: Mutex::default(),
            taken: Notify::new(),
            pipe,
            counters,
            is_extended: is_extended.into(),
        }
    }

    #[doc(hidden)]
    pub fn tenant_chain_maker(&self) -> TenantChainMaker {
        TenantChainMaker { pipe: self.pipe, counters: self.counters.clone() }
    }

    fn parts(&self) -> MutexGuard<'_, Option<Parts<C>>> {
        // The guarded value is complete after every statement.
        self.parts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the pipe a new chain, which must leave open flows in their slots. `keeps_decisions`
    /// says whether the new chain treats all packets of known flows like the old one.
    pub fn put(&self, chain: C, keeps_decisions: bool) {
        let tenant = TenantChain::of_default(chain, &self.counters, &self.pipe);
        let buffers = tenant.is_extended().then(|| PassBuffers::new(&self.pipe));
        // Cached flows name the key that orders their packets, and such chains use another one.
        let was_extended = self.is_extended.swap(tenant.is_extended(), Ordering::Relaxed);
        let keeps_decisions = keeps_decisions && was_extended == tenant.is_extended();
        let mut flow_cache =
            (!keeps_decisions).then(|| FlowCache::new(self.pipe.shortcuts, self.pipe.seed));
        let mut parts = self.parts();
        if self.is_waiting.load(Ordering::Relaxed)
            && let Some(skipped) = parts.take()
        {
            flow_cache = flow_cache.or(skipped.flow_cache);
        }
        *parts = Some(Parts { tenant, buffers, flow_cache });
        self.is_waiting.store(true, Ordering::Release);
    }

    /// Resolves when the pipe has taken the last chain, and frees the old one.
    pub async fn taken(&self) {
        self.taken.notified().await;
        if !self.is_waiting.load(Ordering::Acquire) {
            drop(self.parts().take());
        }
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Returns the way to replace the chain while the pipe runs.
    #[must_use]
    pub fn updates(&self) -> Arc<ChainUpdates<C>> {
        self.updates.clone()
    }

    /// Gives the flow cache of a new pipe the lines that were allocated for it.
    #[doc(hidden)]
    pub fn with_cache_lines(mut self, lines: CacheLines) -> Self {
        self.flow_cache.use_lines(lines);
        self
    }

    /// Returns the chain.
    #[must_use]
    pub const fn chain(&self) -> &C {
        &self.tenants.first.chain
    }

    /// Takes a new chain, if there is one. Must be called between bursts. Returns whether the chain
    /// has changed.
    #[inline]
    pub fn take_update(&mut self) -> bool {
        self.updates.is_waiting.load(Ordering::Relaxed) && self.take_parts()
    }

    #[cold]
    fn take_parts(&mut self) -> bool {
        let updates = self.updates.clone();
        // The other thread has the lock only for a moment. The next round tries again.
        let Ok(mut parts) = updates.parts.try_lock() else { return false };
        let Some(new) = parts.as_mut() else { return false };
        if let Some(buffers) = &mut new.buffers {
            self.buffers.renew_notes(buffers);
        }
        core::mem::swap(&mut new.tenant.counts, &mut self.tenants.first.counts);
        self.exchange_chain(Mark::CLUSTER, &mut new.tenant);
        if let Some(flow_cache) = &mut new.flow_cache {
            self.flow_cache.clear_with(flow_cache);
            self.kernel.iter_mut().for_each(|kernel| kernel.begin_epoch());
        }
        updates.is_waiting.store(false, Ordering::Release);
        drop(parts);
        updates.taken.notify_one();
        true
    }
}
