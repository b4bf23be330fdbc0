//! Chooses among the backends of a service that may get a new flow.
//!
//! **Invariant:** A choice by hash depends on the set of avoided backends, and not on its history
//! (L3). Avoiding a backend moves only its own hashes (L2). Test:
//! `a_verdict_moves_only_the_clients_of_its_backend`.

use super::policy::Policy;
use crate::functions::balancer::load_balancer::Table;
use crate::functions::balancer::load_balancer::standing::{Load, Standing};
use nearstate_store::Time;
use nearstate_store::splitmix::mix;

/// Draws from the Maglev table, before all backends are looked through.
const DRAWS_MAX: usize = 32;

/// The backends of a service that a flow may get.
#[derive(Clone, Copy)]
pub(super) struct Candidates<'a> {
    table: &'a Table,
    policy: &'a Policy,
    group: Group,
    now: Time,
    /// A backend that this flow cannot have.
    except: Option<usize>,
}

/// The backends that are in charge.
#[derive(Clone, Copy)]
enum Group {
    Ordinary,
    AllBackups,
    OneBackup(usize),
}

impl<'a> Candidates<'a> {
    pub(super) fn new(table: &'a Table, policy: &'a Policy, now: Time) -> Self {
        let ordinary = Self { table, policy, group: Group::Ordinary, now, except: None };
        // At a start, a backup may pass its first probe a moment before the others.
        let health = || table.standings.iter().map(Standing::health);
        let is_starting = || health().any(|it| it.is_waiting) && !health().any(|it| it.is_avoided);
        if policy.backups.is_empty() || ordinary.all().next().is_some() || is_starting() {
            return ordinary;
        }
        let all = Self { group: Group::AllBackups, ..ordinary };
        match policy.backups.iter().find(|backend| all.contains(**backend)) {
            Some(first) if !policy.all_backups => Self { group: Group::OneBackup(*first), ..all },
            _ => all,
        }
    }

    /// Leaves out one backend. No backup stands in for it, because it is not down.
    pub(super) const fn without(self, except: Option<usize>) -> Self {
        Self { except, ..self }
    }

    pub(super) fn contains(self, backend: usize) -> bool {
        let is_backup = self.policy.is_backup.get(backend) == Some(&true);
        let is_in_charge = match self.group {
            Group::Ordinary => !is_backup,
            Group::AllBackups => is_backup,
            Group::OneBackup(first) => backend == first,
        };
        is_in_charge
            && self.table.backends.get(backend).is_some_and(|share| share.weight > 0)
            && self.table.standings[backend].is_up()
            && self.except != Some(backend)
    }

    /// Returns the part of its weight that feedback and slow start leave a backend, from 1 to 100.
    fn percent(self, backend: usize) -> u64 {
        let standing = &self.table.standings[backend];
        let left_ns = standing.warm_at().0.saturating_sub(self.now.0);
        let cold = (left_ns * 100).checked_div(self.policy.slow_start_ns).unwrap_or(0).min(100);
        (u64::from(standing.percent()) * (100 - cold) / 100).max(1)
    }

    fn weight(self, backend: usize) -> u64 {
        u64::from(self.table.backends[backend].weight) * self.percent(backend)
    }

    /// Returns the next backend of a weighted round robin.
    ///
    /// Each turn credits all backends with their weights, and the one with the most pays the sum.
    /// So the turns of a heavy backend are spread over the round.
    pub(super) fn in_turn(self, credits: &mut [u64]) -> Option<usize> {
        let mut sum = 0;
        let next = self.all().min_by_key(|&backend| {
            let weight = self.weight(backend);
            sum += weight;
            credits[backend] = credits[backend].wrapping_add(weight);
            core::cmp::Reverse(credits[backend].cast_signed())
        })?;
        credits[next] = credits[next].wrapping_sub(sum);
        Some(next)
    }

    /// Returns the next backend in a circle of all. So retries reach each, whatever the method is.
    /// Each hash has its own order, so that the others share the flows of a dead backend.
    pub(super) fn after(self, failed: usize, hash: u64) -> Option<usize> {
        let place = |backend: usize| mix(hash.wrapping_add(backend as u64));
        self.without(Some(failed)).all().min_by_key(|it| place(*it).wrapping_sub(place(failed)))
    }

    /// Returns all in the order of the table, beginning at a place of it.
    pub(super) fn circle_from(self, first: usize) -> impl Iterator<Item = usize> {
        let circle = (first..self.table.backends.len()).chain(0..first);
        circle.filter(move |backend| self.contains(*backend))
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
        mix(!hash) % 100 < self.percent(backend)
    }

    /// Returns the backend with the fewest connections for its weight, and notes that in `picks`.
    ///
    /// Counts are some time old. If all pipes filled the same gap, they would overshoot. So a pipe
    /// assumes that each of its choices since the count was also made by all other pipes.
    pub(super) fn least_loaded(self, hash: u64, picks: &mut [u64]) -> Option<usize> {
        let standings = &self.table.standings;
        let least = self.all().min_by_key(|&backend| {
            let load = standings[backend].load();
            let added = picks_since(picks[backend], load) * u64::from(load.pipes.max(1));
            let with_this = u64::from(load.connections) + added + 1;
            let per_weight = with_this.saturating_mul(100 << 20) / self.weight(backend);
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
