//! Rules for plans. They follow from the meaning of a plan and share no code with the planner. The
//! service asserts them on each plan before it carries the plan out.

use crate::inventory::{Inventory, ProcessState};
use crate::plan::{Plan, PlannedNode, SEEDS_MAX, Start, Wanted};
use crate::policy::{Goal, Policy};
use std::collections::BTreeSet;
use thiserror::Error;

/// A broken rule, and where it is broken.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Violation {
    /// The plan does not follow its parent.
    #[error("plan {0} does not follow its parent")]
    Lineage(u64),
    /// Two processes are planned under one name.
    #[error("{0} is planned twice")]
    NameTwice(String),
    /// A process is started that the policy does not want.
    #[error("{0} would be launched, but the policy does not want it")]
    BeyondPolicy(String),
    /// A new process is started before the previous one of its name has ended.
    #[error("{0} would get a second process while the first may live")]
    SecondLife(String),
    /// A process is started under a name that another orchestrator or an operator runs.
    #[error("{0} would be started while a node of this name runs elsewhere")]
    RunElsewhere(String),
    /// The generation does not rise by one.
    #[error("{0} goes from generation {1} to {2}")]
    Generation(String, u64, u64),
    /// A running process is stopped and restarted, or its start is changed.
    #[error("{0} would be changed while it runs")]
    ChangedUnderWay(String),
    /// A process is dropped from the plan before it has ended.
    #[error("{0} would be dropped while it may still run")]
    Forgotten(String),
    /// A second cluster is formed.
    #[error("{0} would form a second cluster")]
    SecondCluster(String),
    /// A joining node has no seed address, or too many.
    #[error("{0} has {1} seeds; it needs 1 to {SEEDS_MAX}")]
    Seeds(String, usize),
    /// More than a minority of the nodes stops at once. Of two nodes one may stop.
    #[error("{stopping} of {ready} ready nodes would be stopping at once")]
    MajorityStopped {
        /// Number of stopping nodes.
        stopping: usize,
        /// Number of ready nodes.
        ready: usize,
    },
}

/// Returns all rules that the step from `parent` to `plan` breaks.
#[must_use]
pub fn check(policy: &Policy, seen: &Inventory, parent: &Plan, plan: &Plan) -> Vec<Violation> {
    check_for(&Goal::of(policy), seen, parent, plan)
}

/// Returns all rules that a step towards a goal breaks.
pub(crate) fn check_for(
    goal: &Goal,
    seen: &Inventory,
    parent: &Plan,
    plan: &Plan,
) -> Vec<Violation> {
    let mut found = Vec::new();
    if plan.parent != Some(parent.number) || plan.number != parent.number + 1 {
        found.push(Violation::Lineage(plan.number));
    }
    let mut names = BTreeSet::new();
    for node in &plan.nodes {
        if !names.insert(&node.name) {
            found.push(Violation::NameTwice(node.name.clone()));
        }
        let before = parent.nodes.iter().find(|before| before.name == node.name);
        if Some(node) != before {
            check_node(goal, seen, before, node, &mut found);
        }
    }
    for before in parent.nodes.iter().filter(|before| !names.contains(&before.name)) {
        if !has_ended(seen, before) {
            found.push(Violation::Forgotten(before.name.clone()));
        }
    }
    check_forming(goal, seen, plan, &mut found);
    check_stops(goal, seen, parent, plan, &mut found);
    found
}

fn check_node(
    goal: &Goal,
    seen: &Inventory,
    before: Option<&PlannedNode>,
    node: &PlannedNode,
    found: &mut Vec<Violation>,
) {
    let name = || node.name.clone();
    let generation = before.map(|before| before.generation).or_else(|| {
        seen.nodes.iter().find(|seen| seen.name == node.name).map(|seen| seen.generation)
    });
    let known = generation.unwrap_or(0);
    let Wanted::Run(start) = &node.wanted else {
        if before.is_none_or(|before| before.generation != node.generation) {
            found.push(Violation::Generation(name(), known, node.generation));
        }
        return;
    };
    if let Some(before) = before
        && before.generation == node.generation
    {
        found.push(Violation::ChangedUnderWay(name()));
        return;
    }
    if seen.is_elsewhere(&node.name) {
        found.push(Violation::RunElsewhere(name()));
    }
    if node.generation != known + 1 {
        found.push(Violation::Generation(name(), known, node.generation));
    }
    if !goal.names.contains(&node.name) {
        found.push(Violation::BeyondPolicy(name()));
    }
    let lives = seen
        .nodes
        .iter()
        .any(|seen| seen.name == node.name && !matches!(seen.process, ProcessState::Exited { .. }));
    if lives || before.is_some_and(|before| !has_ended(seen, before)) {
        found.push(Violation::SecondLife(name()));
    }
    if let Start::Join(seeds) = start
        && (seeds.is_empty() || seeds.len() > SEEDS_MAX)
    {
        found.push(Violation::Seeds(name(), seeds.len()));
    }
}

fn has_ended(seen: &Inventory, node: &PlannedNode) -> bool {
    seen.nodes.iter().any(|seen| {
        seen.name == node.name
            && seen.generation == node.generation
            && matches!(seen.process, ProcessState::Exited { .. })
    })
}

fn check_forming(goal: &Goal, seen: &Inventory, plan: &Plan, found: &mut Vec<Violation>) {
    let forming = plan.nodes.iter().filter(|node| node.wanted == Wanted::Run(Start::Form));
    for (count, node) in forming.enumerate() {
        let launched = seen
            .nodes
            .iter()
            .any(|seen| seen.name == node.name && seen.generation >= node.generation);
        if (count > 0 && !goal.forms_together) || (seen.cluster_exists && !launched) {
            found.push(Violation::SecondCluster(node.name.clone()));
        }
    }
}

/// Checks that no more than a minority stops at once. Nodes that the cluster has given up, and
/// nodes that are not ready, do not count. Earlier stop orders stay valid even if other nodes have
/// died since; they only forbid new ones.
fn check_stops(
    goal: &Goal,
    seen: &Inventory,
    parent: &Plan,
    plan: &Plan,
    found: &mut Vec<Violation>,
) {
    let is_ready = |name: &str| {
        let mut nodes = seen.nodes.iter();
        nodes.any(|seen| {
            let given_up = seen.member.is_some_and(|state| state.is_gone() || state.is_past());
            seen.name == name && matches!(seen.process, ProcessState::Ready(_)) && !given_up
        })
    };
    let counts = |node: &&PlannedNode| {
        let surplus = !goal.names.contains(&node.name);
        surplus && is_ready(&node.name) && node.wanted == Wanted::Stop
    };
    let is_new = |node: &PlannedNode| !parent.nodes.contains(node);
    let stopping = plan.nodes.iter().filter(counts).count();
    let ours = seen.nodes.iter().filter(|seen| is_ready(&seen.name)).count();
    let ready = ours + seen.strangers.len();
    let one_of_two = (stopping, ready) == (1, 2);
    if plan.nodes.iter().filter(counts).any(is_new) && stopping * 2 >= ready && !one_of_two {
        found.push(Violation::MajorityStopped { stopping, ready });
    }
}

#[cfg(test)]
mod tests;
