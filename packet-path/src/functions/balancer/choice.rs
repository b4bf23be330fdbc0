//! Chooses among the backends of a service that may get a new flow.
//!
//! **Invariant:** A choice by hash depends on the set of avoided backends, and not on its history
//! (L3). Avoiding a backend moves only its own hashes (L2). Test:
//! `a_verdict_moves_only_the_clients_of_its_backend`.

use crate::functions::balancer::load_balancer::Table;
use crate::functions::balancer::load_balancer::standing::Load;
use nearstate_store::splitmix::mix;

/// Draws from the Maglev table, before all backends are looked through.
const DRAWS_MAX: usize = 32;

/// The backends of a service that a flow may get.
#[derive(Clone, Copy)]
pub(super) struct Candidates<'a> {
    pub(super) table: &'a Table,
    /// A backend that this flow cannot have.
    pub(super) except: Option<usize>,
}

impl Candidates<'_> {
    pub(super) fn contains(self, backend: usize) -> bool {
        self.table.backends.get(backend).is_some_and(|share| share.weight > 0)
            && !self.table.standings[backend].health().is_avoided
            && self.except != Some(backend)
    }

    fn all(self) -> impl Iterator<Item = usize> {
        (0..self.table.backends.len()).filter(move |backend| self.contains(*backend))
    }

    /// Returns the backend of a hash. Further draws pass avoided backends, so no table is rebuilt.
    pub(super) fn by_hash(self, hash: u64) -> Option<usize> {
        let draws = core::iter::successors(Some(hash), |hash| Some(mix(*hash))).take(DRAWS_MAX);
        let mut drawn = draws.map_while(|hash| Some((self.table.maglev.choose(hash)?, hash)));
        let found =
            drawn.find(|&(backend, hash)| self.contains(backend) && self.takes(backend, hash));
        let any = || self.all().min_by_key(|backend| rank(hash, *backend));
        found.map(|(backend, _)| backend).or_else(any)
    }

    /// Whether a backend accepts a draw. With a lowered weight it accepts only that part of them.
    fn takes(self, backend: usize, hash: u64) -> bool {
        mix(!hash) % 100 < self.table.standings[backend].percent().into()
    }

    /// Returns the backend with the fewest connections for its weight, and notes that in `picks`.
    ///
    /// Counts are some time old. If all pipes filled the same gap, they would overshoot. So a pipe
    /// assumes that each of its choices since the count was also made by all other pipes.
    pub(super) fn least_loaded(self, hash: u64, picks: &mut [u64]) -> Option<usize> {
        let Table { backends, standings, .. } = self.table;
        let least = self.all().min_by_key(|&backend| {
            let load = standings[backend].load();
            let added = picks_since(picks[backend], load) * u64::from(load.pipes.max(1));
            let with_this = u64::from(load.connections) + added + 1;
            let weight = u64::from(backends[backend].weight);
            let kept = weight * u64::from(standings[backend].percent());
            let per_weight = with_this.saturating_mul(100 << 20) / kept;
            (per_weight, rank(hash, backend))
        })?;
        let load = standings[least].load();
        picks[least] = (u64::from(load.round) << 32) + picks_since(picks[least], load) + 1;
        Some(least)
    }
}

/// Reads a word with a round in its upper half, and a pipe's choices in that round in the lower.
fn picks_since(word: u64, load: Load) -> u64 {
    if word >> 32 == u64::from(load.round) { u64::from(word as u32) } else { 0 }
}

/// Orders the backends in another way for each hash.
fn rank(hash: u64, backend: usize) -> u64 {
    mix(hash ^ backend as u64)
}
