//! Read leases that owners have granted to this node, for use by packet threads.

use crate::host::lock::lock;
use crate::mutant::{self, Mutant};
use crate::table::place::TablePlace;
use crate::types::{NodeId, Time};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// An owner's permission to read its table one-sided. A renewal only changes its end.
#[derive(Debug)]
pub struct ReadGrant {
    /// The file to map.
    pub path: PathBuf,
    /// The owner's term. The region contains it as well, and the reader compares the two.
    pub generation: u64,
    /// The owner that granted the read lease.
    pub owner: NodeId,
    /// Where network cards find the table.
    pub(crate) card: Option<TablePlace>,
    until: AtomicU64,
}

impl ReadGrant {
    pub(crate) const fn new(path: PathBuf, generation: u64, owner: NodeId, until: Time) -> Self {
        Self { path, generation, owner, card: None, until: AtomicU64::new(until.0) }
    }

    /// Adds the place where network cards find the table.
    pub(crate) const fn with_card(mut self, card: Option<TablePlace>) -> Self {
        self.card = card;
        self
    }

    /// Returns the end of the read lease. Callers must check it after they have read a value.
    #[inline]
    #[must_use]
    pub fn valid_until(&self) -> Time {
        Time(self.until.load(Ordering::SeqCst))
    }
}

/// The current read lease of a shard.
#[derive(Debug, Default)]
pub(crate) struct ReadGrants {
    /// Increased with each new read lease, but not with a renewal.
    pub(crate) version: AtomicU64,
    pub(crate) current: Mutex<Option<Arc<ReadGrant>>>,
    /// Whether a packet thread has used the read lease since the last renewal. Read leases are
    /// short, and unused ones are not renewed.
    used: AtomicBool,
    used_again: Notify,
}

impl ReadGrants {
    /// Stores a new read lease, or extends the current one if only the end differs.
    pub(crate) fn put(&self, new: ReadGrant) {
        if mutant::is(Mutant::EndlessGrant) {
            new.until.store(u64::MAX, Ordering::SeqCst);
        }
        let mut current = lock(&self.current);
        if let Some(grant) = current.as_ref()
            && grant.generation == new.generation
            && grant.owner == new.owner
            && grant.path == new.path
            && grant.card == new.card
        {
            grant.until.fetch_max(new.valid_until().0, Ordering::SeqCst);
            return;
        }
        *current = Some(Arc::new(new));
        self.version.fetch_add(1, Ordering::SeqCst);
    }

    /// Marks the read lease as used, and wakes the task that renews it.
    #[inline]
    pub(crate) fn mark_used(&self) {
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::SeqCst);
            self.used_again.notify_one();
        }
    }

    /// Waits until a read lease has been used since the last call.
    pub(crate) async fn wait_until_used(&self) {
        while !self.used.swap(false, Ordering::SeqCst) {
            self.used_again.notified().await;
        }
    }

    pub(crate) fn has_path(&self, path: &std::path::Path) -> bool {
        lock(&self.current).as_ref().is_some_and(|grant| grant.path == path)
    }
}
