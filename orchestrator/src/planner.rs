//! Plans which processes should run, from the policy, the inventory and the previous plan. Reports
//! what each step did or what it waits for.
//!
//! Planning is pure.
//!
//! **Invariant:** Planning again with an unchanged inventory changes nothing. Test:
//! `plans_keep_the_rules_for_any_sequence_of_events`.
//!
//! **Invariant:** A replacement is a new process with a new `NodeId`. Only a durable node's own
//! files bring back an old id. Test:
//! `a_killed_node_is_replaced_under_its_name_by_a_fresh_generation`.
//!
//! **Invariant:** No process is started under a name that runs elsewhere, so two orchestrators with
//! the same policy do not disturb each other. Test:
//! `a_name_that_runs_elsewhere_is_started_only_after_that_node_is_gone`.
//!
//! Steps, in the order in which they run:
//! 1. `stop-late`: a process that is not ready in time is stopped;
//! 2. `stop-outcast`: a process that the cluster has given up is stopped;
//! 3. `stop-surplus`: nodes beyond the policy are stopped, the highest numbers first, and never
//!    more than a minority at once, or one of two;
//! 4. `clear`: names with an ended surplus process are dropped;
//! 5. `replace`: an ended process is started again under its name, as the next generation, unless a
//!    node of that name runs elsewhere;
//! 6. `launch`: wanted names without any process yet are started. The first one forms the cluster,
//!    and the others wait for it, unless they all form it together.

use crate::inventory::{Inventory, NodeSeen, ProcessState};
use crate::plan::{Plan, PlannedNode, SEEDS_MAX, Start, Wanted};
use crate::policy::{Goal, Policy};
use core::fmt;

/// One line of a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportLine {
    /// Name of the step.
    pub step: &'static str,
    /// What the step did, or what it waits for.
    pub text: String,
}

impl fmt::Display for ReportLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.step, self.text)
    }
}

/// The result of planning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// The next plan. `None` if the previous one still holds.
    pub next: Option<Plan>,
    /// What each step did, or what it waits for.
    pub report: Vec<ReportLine>,
    /// Names that failed to start too often and are not started again.
    pub given_up: Vec<String>,
}

/// Plans the next processes.
#[must_use]
pub fn plan(policy: &Policy, seen: &Inventory, parent: &Plan) -> Planned {
    plan_for(&Goal::of(policy), policy, seen, parent)
}

/// Plans the processes of a goal, with the time limits of a policy.
pub(crate) fn plan_for(goal: &Goal, policy: &Policy, seen: &Inventory, parent: &Plan) -> Planned {
    let nodes = parent.nodes.clone();
    let mut planner =
        Planner { goal, policy, seen, nodes, report: Vec::new(), given_up: Vec::new() };
    planner.plan_stop_late();
    planner.plan_stop_outcast();
    planner.plan_stop_surplus();
    planner.plan_clear();
    planner.plan_replace();
    planner.plan_launch();
    let Planner { nodes, report, given_up, .. } = planner;
    let changed = nodes != parent.nodes;
    let next =
        changed.then(|| Plan { number: parent.number + 1, parent: Some(parent.number), nodes });
    Planned { next, report, given_up }
}

/// Whether the cluster has given a node up for good.
const fn is_outcast(seen: &NodeSeen) -> bool {
    matches!(seen.member, Some(state) if !state.is_live())
}

struct Planner<'a> {
    goal: &'a Goal,
    policy: &'a Policy,
    seen: &'a Inventory,
    nodes: Vec<PlannedNode>,
    report: Vec<ReportLine>,
    given_up: Vec<String>,
}

impl<'a> Planner<'a> {
    fn report(&mut self, step: &'static str, text: String) {
        self.report.push(ReportLine { step, text });
    }

    /// What was seen of the planned process itself, not of an earlier one of its name.
    fn seen(&self, at: usize) -> Option<&'a NodeSeen> {
        let node = &self.nodes[at];
        self.seen.node(&node.name).filter(|seen| seen.generation == node.generation)
    }

    fn is_wanted(&self, name: &str) -> bool {
        self.goal.names.iter().any(|wanted| wanted == name)
    }

    fn runs(&self, at: usize) -> bool {
        matches!(self.nodes[at].wanted, Wanted::Run(_))
    }

    fn plan_stop_late(&mut self) {
        for at in 0..self.nodes.len() {
            let Some(NodeSeen { process: ProcessState::Starting { since }, .. }) = self.seen(at)
            else {
                continue;
            };
            let waited_ms = self.seen.at.since_ns(*since) / 1_000_000;
            if self.runs(at) && waited_ms >= self.policy.ready_timeout_ms {
                self.nodes[at].wanted = Wanted::Stop;
                let text = format!("{} is not ready in time", self.nodes[at].name);
                self.report("stop-late", text);
            }
        }
    }

    fn plan_stop_outcast(&mut self) {
        for at in 0..self.nodes.len() {
            let outcast = self.seen(at).is_some_and(|seen| is_outcast(seen) && seen.is_running());
            if self.runs(at) && outcast {
                self.nodes[at].wanted = Wanted::Stop;
                let text = format!("the cluster has given up {}", self.nodes[at].name);
                self.report("stop-outcast", text);
            }
        }
    }

    fn plan_stop_surplus(&mut self) {
        const STEP: &str = "stop-surplus";
        let stopping = |planner: &Self| {
            let stopping = |at: &usize| {
                !planner.runs(*at) && planner.seen(*at).is_some_and(NodeSeen::is_running)
            };
            (0..planner.nodes.len()).filter(stopping).count()
        };
        for at in (0..self.nodes.len()).rev() {
            if !self.runs(at) || self.is_wanted(&self.nodes[at].name) {
                continue;
            }
            let name = self.nodes[at].name.clone();
            let ours = self.seen.ready().filter(|(seen, _)| !is_outcast(seen)).count();
            // Nodes that run elsewhere are not stopped.
            let ready = ours + self.seen.strangers.len();
            // One of two is no minority, but it leaves its groups before it ends.
            let at_once = if ready == 2 { 1 } else { ready.saturating_sub(1) / 2 };
            if stopping(self) + 1 > at_once {
                self.report(STEP, format!("{name} waits: more than a minority would stop at once"));
                continue;
            }
            self.nodes[at].wanted = Wanted::Stop;
            self.report(STEP, format!("{name} is surplus"));
        }
    }

    fn plan_clear(&mut self) {
        let goal = self.goal;
        let seen = self.seen;
        let mut cleared = Vec::new();
        self.nodes.retain(|node| {
            let ended = seen
                .node(&node.name)
                .is_some_and(|seen| seen.generation == node.generation && !seen.is_running());
            let wanted = goal.names.contains(&node.name);
            let keep = wanted || !ended;
            if !keep {
                cleared.push(node.name.clone());
            }
            keep
        });
        for name in cleared {
            self.report("clear", format!("{name} has ended"));
        }
    }

    fn plan_replace(&mut self) {
        const STEP: &str = "replace";
        for at in 0..self.nodes.len() {
            let Some(seen) = self.seen(at) else { continue };
            let ProcessState::Exited { exit, at: when, .. } = &seen.process else { continue };
            let name = self.nodes[at].name.clone();
            if self.seen.is_elsewhere(&name) {
                self.report(STEP, format!("{name} runs elsewhere"));
                continue;
            }
            if seen.failed_starts >= self.policy.failed_starts_max {
                let text = format!("{name} failed to start {} times: given up", seen.failed_starts);
                self.report(STEP, text);
                self.given_up.push(name);
                continue;
            }
            let wait_ms = self.policy.retry_after_ms * u64::from(seen.failed_starts);
            if self.seen.at < when.plus_ms(wait_ms) {
                self.report(STEP, format!("{name} waits before its next start"));
                continue;
            }
            let Some(start) = self.start_of(&name) else {
                self.report(STEP, format!("{name} waits: no node is ready for it to join"));
                continue;
            };
            self.nodes[at].generation += 1;
            self.nodes[at].wanted = Wanted::Run(start);
            self.report(STEP, format!("{name} ended ({exit})"));
        }
    }

    fn plan_launch(&mut self) {
        let goal = self.goal;
        for name in goal.names.iter().cloned() {
            if self.nodes.iter().any(|node| node.name == name) {
                continue;
            }
            if self.seen.is_elsewhere(&name) {
                self.report("launch", format!("{name} runs elsewhere"));
                continue;
            }
            let Some(start) = self.start_of(&name) else {
                self.report("launch", format!("{name} waits: no node is ready for it to join"));
                continue;
            };
            // A name that was cleared continues with its next generation.
            let generation = self.seen.node(&name).map_or(1, |seen| seen.generation + 1);
            self.report("launch", name.clone());
            self.nodes.push(PlannedNode { name, generation, wanted: Wanted::Run(start) });
        }
    }

    /// How a process of this name enters the cluster. `None` while it cannot. A cluster is formed
    /// only if none exists: a second cluster of the same name would split the state.
    fn start_of(&self, name: &str) -> Option<Start> {
        if !self.seen.cluster_exists {
            let is_first = self.goal.names.first().is_some_and(|first| first == name);
            return (is_first || self.goal.forms_together).then_some(Start::Form);
        }
        let others = self.seen.ready().filter(|(seen, _)| seen.name != name);
        let others = others.map(|(_, ready)| ready.listen);
        let strangers = self.seen.strangers.iter().map(|stranger| stranger.listen);
        let seeds: Vec<_> = others.chain(strangers).take(SEEDS_MAX).collect();
        (!seeds.is_empty()).then_some(Start::Join(seeds))
    }
}

#[cfg(test)]
mod tests;
