//! Draws the steps of a soak from a seed. The code is pure.
//!
//! The steps come in rounds. A round has each fault and each change once, in a random order. The
//! sequence does not depend on time, so a longer run repeats a shorter one of the same seed.
//!
//! **Invariant:** After the first round, no step ends the process of one node. A new process would
//! hide the growth of its memory.

use super::changes::{Change, WaitsFor};
use super::faults::{Ends, Fault};
use core::ops::RangeInclusive;
use core::time::Duration;
use nearstate_sim::dice::Dice;

/// The time without a fault before each step.
const REST_MS: RangeInclusive<u64> = 1_000..=4_000;
/// The time for which a fault lasts.
const FAULT_MS: RangeInclusive<u64> = 3_000..=15_000;

/// A fault, a change, or a change during a fault.
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) rest: Duration,
    pub(super) fault: Option<DrawnFault>,
    pub(super) change: Option<&'static Change>,
    pub(super) target: Target,
}

#[derive(Clone, Copy)]
pub(super) struct DrawnFault {
    pub(super) kind: &'static Fault,
    pub(super) lasts: Duration,
}

/// What a step acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) node: u16,
    /// A random number for the step's other choices.
    choice: u64,
}

impl Target {
    pub(super) const fn one_of<T: Copy>(self, all: &[T]) -> T {
        all[(self.choice % all.len() as u64) as usize]
    }
}

/// The endless steps of a seed.
pub(super) struct Schedule {
    dice: Dice,
    nodes: u16,
    /// The node that keeps its process.
    pub(super) spared: u16,
    faults: Vec<&'static Fault>,
    changes: &'static [Change],
    round: Vec<Step>,
}

impl Schedule {
    pub(super) fn new(
        seed: u64,
        nodes: u16,
        faults: Vec<&'static Fault>,
        changes: &'static [Change],
    ) -> Self {
        let mut dice = Dice::new(seed);
        let spared = 1 + dice.below(nodes.into()) as u16;
        Self { dice, nodes, spared, faults, changes, round: Vec::new() }
    }

    fn draw_round(&mut self) {
        for kind in self.faults.clone() {
            let fault = DrawnFault { kind, lasts: self.time(FAULT_MS) };
            let has_change = kind.ends != Ends::All && self.dice.below(2) == 0;
            let change = if has_change { self.change_during(kind) } else { None };
            self.add(Some(fault), change);
        }
        for change in self.changes {
            self.add(None, Some(change));
        }
        self.dice.shuffle(&mut self.round);
        self.faults.retain(|fault| fault.ends != Ends::All);
    }

    fn change_during(&mut self, fault: &Fault) -> Option<&'static Change> {
        let all = Vec::from_iter(self.changes.iter().filter(|change| match change.waits_for {
            WaitsFor::Store => true,
            // A command may rightly report that node as late. Its wait would also make the fault
            // last as long as the clients wait for an answer.
            WaitsFor::SavedSettings => fault.name != "slow disk",
            WaitsFor::AllNodes => false,
        }));
        all.get(self.dice.below(all.len() as u64) as usize).copied()
    }

    fn add(&mut self, fault: Option<DrawnFault>, change: Option<&'static Change>) {
        let ends_node = fault.is_some_and(|fault| fault.kind.ends == Ends::One);
        let nodes = (1..=self.nodes).filter(|node| !ends_node || *node != self.spared);
        let nodes: Vec<u16> = nodes.collect();
        let node = nodes[self.dice.below(nodes.len() as u64) as usize];
        let target = Target { node, choice: self.dice.word() };
        let rest = self.time(REST_MS);
        self.round.push(Step { rest, fault, change, target });
    }

    fn time(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(range.start() + self.dice.below(range.end() - range.start() + 1))
    }
}

impl Iterator for Schedule {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        if self.round.is_empty() {
            self.draw_round();
        }
        self.round.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::super::changes::CHANGES;
    use super::super::faults::FAULTS;
    use super::*;
    use std::collections::BTreeSet;

    const ROUND: usize = FAULTS.len() + CHANGES.len();

    fn schedule(seed: u64) -> Schedule {
        Schedule::new(seed, 3, FAULTS.iter().collect(), CHANGES)
    }

    fn name(step: Step) -> &'static str {
        step.fault.map_or_else(|| step.change.unwrap().name, |fault| fault.kind.name)
    }

    #[test]
    fn a_seed_decides_all_steps() {
        let facts = |step: Step| (name(step), step.rest, step.target, step.fault.map(|f| f.lasts));
        let steps = |seed| schedule(seed).take(100).map(facts).collect::<Vec<_>>();
        assert_eq!(steps(7), steps(7));
        assert_ne!(steps(7), steps(8));
    }

    #[test]
    fn the_first_round_has_each_fault_and_change() {
        for seed in 0..50 {
            let names: BTreeSet<_> = schedule(seed).take(ROUND).map(name).collect();
            assert_eq!(names.len(), ROUND, "seed {seed}");
        }
    }

    #[test]
    fn later_rounds_spare_the_process_of_one_node_only() {
        for seed in 0..50 {
            let spared = schedule(seed).spared;
            let mut ended = BTreeSet::from([spared]);
            for step in schedule(seed).skip(ROUND).take(500) {
                let ends = step.fault.map_or(Ends::None, |fault| fault.kind.ends);
                assert_ne!(ends, Ends::All);
                if ends == Ends::One {
                    assert_ne!(step.target.node, spared);
                    ended.insert(step.target.node);
                }
            }
            assert!(ended.into_iter().eq(1..=3));
        }
    }

    #[test]
    fn only_changes_that_need_no_node_happen_during_a_fault() {
        let steps = schedule(1).take(1000).filter(|step| step.fault.is_some());
        let found: BTreeSet<_> = steps.filter_map(|step| Some(step.change?.name)).collect();
        let allowed = CHANGES.iter().filter(|change| change.waits_for != WaitsFor::AllNodes);
        assert_eq!(found, allowed.map(|change| change.name).collect());
    }

    #[test]
    fn the_settings_do_not_change_while_a_disk_is_slow() {
        let steps = schedule(1).take(5000).filter(|step| name(*step) == "slow disk");
        let found: BTreeSet<_> = steps.filter_map(|step| Some(step.change?.name)).collect();
        assert_eq!(found, BTreeSet::from(["backup", "block", "tenants"]));
    }
}
