//! Decides when a cluster rebalances by itself. It counts time in rounds of one measurement.
//!
//! Four rules keep it from oscillating. It acts only far above the load that a plan leaves. The
//! same node must be the cause in several rounds in a row. The plan is for the median of these
//! rounds. And a pause follows, which doubles while rebalances come soon after each other.
//!
//! **Invariant:** Noise around an even load moves nothing. Test:
//! `noise_moves_nothing_and_a_lasting_overload_is_ended_for_good`.

use super::{Measurement, RebalancePlan, plan_rebalance};
use crate::map::Map;
use crate::planning::preferences::Preferences;

/// A node is overloaded above so many times the mean of packets.
const OVERLOAD: f64 = 1.25;
/// The busiest node has to keep at most this share of its packets.
const KEPT_MAX: f64 = 0.9;
/// Rounds in a row with the same cause before a rebalance.
const ROUNDS: usize = 3;
/// Rounds without a measurement after a rebalance.
const PAUSE_ROUNDS: u32 = 10;
/// The longest pause, in rounds.
const PAUSE_ROUNDS_MAX: u32 = 160;

/// The memory of automatic rebalancing.
#[derive(Clone, Debug, Default)]
pub struct Automatic {
    /// The node that was overloaded or idle in the last rounds.
    cause: Option<String>,
    /// The measurements of these rounds.
    rounds: Vec<Measurement>,
    /// Length of the last pause, or 0 before the first rebalance.
    pause_rounds: u32,
    /// Rounds that have begun since the last rebalance.
    rounds_since: u32,
}

impl Automatic {
    /// Begins a round. Returns false during a pause, which needs no measurement.
    pub const fn begin_round(&mut self) -> bool {
        self.rounds_since = self.rounds_since.saturating_add(1);
        self.rounds_since > self.pause_rounds
    }

    /// Forgets the last rounds, because this one has no measurement.
    pub fn interrupt(&mut self) {
        self.cause = None;
        self.rounds.clear();
    }

    /// Takes the measurement of a round. Returns a plan if the cluster should carry it out.
    pub fn observe(
        &mut self,
        map: &Map,
        preferences: &Preferences,
        measured: Measurement,
    ) -> Option<RebalancePlan> {
        let plan = plan_rebalance(map, preferences, &measured).ok();
        let cause = plan.as_ref().and_then(cause_of);
        if cause != self.cause {
            self.interrupt();
        }
        self.cause = Some(cause?);
        self.rounds.push(measured);
        if self.rounds.len() < ROUNDS {
            return None;
        }
        let median = median_of(&core::mem::take(&mut self.rounds))?;
        let plan = plan_rebalance(map, preferences, &median).ok()?;
        cause_of(&plan)?;
        let is_soon = self.rounds_since <= 2 * self.pause_rounds;
        let doubled = (2 * self.pause_rounds).min(PAUSE_ROUNDS_MAX);
        *self =
            Self { pause_rounds: if is_soon { doubled } else { PAUSE_ROUNDS }, ..Self::default() };
        Some(plan)
    }
}

/// The node for which a plan is needed: one that gets its first slots, or an overloaded one.
fn cause_of(plan: &RebalancePlan) -> Option<String> {
    let idle = plan.nodes.iter().find(|node| node.now.slots == 0 && node.expected.slots > 0);
    let loads = plan.busiest_now().zip(plan.busiest_expected());
    let helps = loads.is_some_and(|(now, expected)| now > OVERLOAD && expected <= now * KEPT_MAX);
    // Several nodes may be overloaded, and noise decides which of them is the busiest.
    let all: u64 = plan.nodes.iter().map(|node| node.now.packets_per_s).sum();
    let limit = OVERLOAD * all as f64 / plan.nodes.len() as f64;
    let overloaded = plan.nodes.iter().find(|node| helps && node.now.packets_per_s as f64 > limit);
    idle.or(overloaded).map(|node| node.name.clone())
}

/// The newest measurement, with the median packets of each slot. A single burst does not count.
fn median_of(rounds: &[Measurement]) -> Option<Measurement> {
    let mut median = rounds.last()?.clone();
    for (at, slot) in median.slots.iter_mut().enumerate() {
        let mut all: Vec<f64> = rounds.iter().map(|round| round.slots[at].packets_per_s).collect();
        all.sort_by(f64::total_cmp);
        slot.packets_per_s = all[all.len() / 2];
    }
    Some(median)
}
