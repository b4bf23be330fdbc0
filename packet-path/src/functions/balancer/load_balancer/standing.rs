//! What a node knows about a backend besides its settings. One task writes it, and pipes read it.

use core::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use nearstate_store::Time;

/// A backend's health and load. Each is one word, so a pipe never sees half of a change.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Standing {
    health: AtomicU64,
    load: AtomicU64,
    /// The part of its weight that a decision of the feedback has taken, in percent.
    cut: AtomicU8,
    /// The end of its slow start, by this node's clock.
    warm_at: AtomicU64,
}

/// The effect of the cluster's verdicts on one backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Health {
    /// The revision of the records with these verdicts.
    pub(crate) revision: u64,
    /// Whether flows must stay away from the backend.
    pub(crate) is_avoided: bool,
    /// Whether it has yet to pass a probe. It keeps its flows, and gets no new ones.
    pub(crate) is_waiting: bool,
}

/// The last count of a backend's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    /// Differs from one count to the next.
    pub(crate) round: u16,
    /// The pipes of the cluster. All of them add connections until the next count.
    pub(crate) pipes: u16,
    pub(crate) connections: u32,
}

impl Standing {
    #[inline]
    pub(crate) fn health(&self) -> Health {
        let word = self.health.load(Ordering::Relaxed);
        Health { revision: word >> 2, is_avoided: word & 1 == 1, is_waiting: word & 2 == 2 }
    }

    /// Replaces the health, unless that is of a newer revision.
    pub(crate) fn set_health(&self, Health { revision, is_avoided, is_waiting }: Health) {
        let word = revision << 2 | u64::from(is_waiting) << 1 | u64::from(is_avoided);
        self.health.fetch_max(word, Ordering::Relaxed);
    }

    /// Whether the verdicts let the backend have new flows.
    #[inline]
    pub(crate) fn is_up(&self) -> bool {
        let health = self.health();
        !health.is_avoided && !health.is_waiting
    }

    #[inline]
    pub(crate) fn warm_at(&self) -> Time {
        Time(self.warm_at.load(Ordering::Relaxed))
    }

    pub(crate) fn set_warm_at(&self, end: Time) {
        self.warm_at.store(end.0, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn load(&self) -> Load {
        let word = self.load.load(Ordering::Relaxed);
        Load { round: (word >> 48) as u16, pipes: (word >> 32) as u16, connections: word as u32 }
    }

    /// Returns the part of its weight that the backend keeps, from 1 to 100.
    #[inline]
    pub fn percent(&self) -> u8 {
        100 - self.cut.load(Ordering::Relaxed)
    }

    pub(crate) fn set_percent(&self, percent: u8) {
        self.cut.store(100 - percent.clamp(1, 100), Ordering::Relaxed);
    }

    /// Begins a round with a new count.
    pub(crate) fn set_load(&self, connections: u32, pipes: u16) {
        let round = self.load().round.wrapping_add(1);
        let word = u64::from(round) << 48 | u64::from(pipes) << 32 | u64::from(connections);
        self.load.store(word, Ordering::Relaxed);
    }
}
