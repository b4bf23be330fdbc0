//! Property tests of the planner: for any sequence of process events every plan keeps the rules and
//! planning again changes nothing. Once the failures end, all wanted nodes serve. `tests/golden`
//! shows what plans look like.

use super::*;
use crate::check::check;
use crate::inventory::{Exit, ReadyNode};
use nearstate_placement::MemberState;
use nearstate_store::{NodeId, Time};
use proptest::prelude::*;

#[derive(Clone, Copy, Debug)]
enum Change {
    Ready(usize),
    Dies(usize),
    Outcast(usize),
    Passes(u64),
    Wanted(u16),
}

fn any_change() -> impl Strategy<Value = Change> {
    prop_oneof![
        4 => (0_usize..5).prop_map(Change::Ready),
        2 => (0_usize..5).prop_map(Change::Dies),
        1 => (0_usize..5).prop_map(Change::Outcast),
        1 => (0_u64..30_000).prop_map(Change::Passes),
        1 => (2_u16..6).prop_map(Change::Wanted),
    ]
}

struct World {
    policy: Policy,
    seen: Inventory,
    plan: Plan,
    ids: u64,
}

impl World {
    fn apply(&mut self, change: Change) {
        let at = self.seen.at;
        let node = |seen: &Inventory, at: usize| at % seen.nodes.len().max(1);
        match change {
            Change::Passes(ms) => self.seen.at = at.plus_ms(ms),
            Change::Wanted(nodes) => self.policy.nodes = nodes,
            _ if self.seen.nodes.is_empty() => {}
            Change::Ready(i) => {
                self.ids += 1;
                let i = node(&self.seen, i);
                let id = self.ids;
                let seen = &mut self.seen.nodes[i];
                if matches!(seen.process, ProcessState::Starting { .. }) {
                    let listen = ([127, 0, 0, 1], id as u16).into();
                    let ready = ReadyNode { node: NodeId(id), listen, port: String::new() };
                    seen.process = ProcessState::Ready(ready);
                    seen.failed_starts = 0;
                    self.seen.cluster_exists = true;
                }
            }
            Change::Dies(i) => {
                let i = node(&self.seen, i);
                self.end(i);
            }
            Change::Outcast(i) => {
                let i = node(&self.seen, i);
                let seen = &mut self.seen.nodes[i];
                if seen.ready().is_some() {
                    seen.member = Some(MemberState::Dead);
                }
            }
        }
    }

    fn end(&mut self, at: usize) {
        let when = self.seen.at;
        let seen = &mut self.seen.nodes[at];
        if seen.is_running() {
            let was_ready = seen.ready().is_some();
            seen.failed_starts += u32::from(!was_ready);
            seen.process = ProcessState::Exited { exit: Exit::Signal(9), at: when, was_ready };
        }
    }

    /// Plans and carries the plan out. Returns false if nothing was to be done.
    fn turn(&mut self) -> bool {
        let Some(next) = plan(&self.policy, &self.seen, &self.plan).next else { return false };
        assert_eq!(check(&self.policy, &self.seen, &self.plan, &next), vec![], "{next:?}");
        self.plan = next;
        for node in &self.plan.nodes {
            let known = self.seen.nodes.iter().position(|seen| seen.name == node.name);
            let generation = known.map_or(0, |at| self.seen.nodes[at].generation);
            if node.wanted == Wanted::Stop || generation >= node.generation {
                continue;
            }
            let failed_starts = known.map_or(0, |at| self.seen.nodes[at].failed_starts);
            let process = ProcessState::Starting { since: self.seen.at };
            let name = node.name.clone();
            let generation = node.generation;
            let fresh = NodeSeen { name, generation, process, member: None, failed_starts };
            match known {
                Some(at) => {
                    assert!(!self.seen.nodes[at].is_running(), "two processes of {}", node.name);
                    self.seen.nodes[at] = fresh;
                }
                None => self.seen.nodes.push(fresh),
            }
        }
        let again = plan(&self.policy, &self.seen, &self.plan).next;
        assert_eq!(again, None, "planning again changes nothing");
        true
    }

    /// One turn without failures: stopping processes end, and started ones become ready.
    fn turn_without_failures(&mut self) {
        for at in 0..self.seen.nodes.len() {
            let planned = self.plan.node(&self.seen.nodes[at].name);
            if planned.is_some_and(|planned| planned.wanted == Wanted::Stop) {
                self.end(at);
            }
            self.apply(Change::Ready(at));
        }
        self.apply(Change::Passes(1_000));
        self.turn();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn plans_keep_the_rules_for_any_sequence_of_events(
        changes in proptest::collection::vec(any_change(), 0..60),
    ) {
        let nodes = vec![];
        let strangers = vec![];
        let seen = Inventory { at: Time(0), nodes, strangers, cluster_exists: false };
        let policy = Policy { failed_starts_max: 1_000, ..Policy::of_nodes(3).unwrap() };
        let mut world = World { policy, seen, plan: Plan::empty(), ids: 0 };
        for change in changes {
            world.apply(change);
            world.turn();
        }
        let alive = |world: &World| world.seen.ready().any(|(seen, _)| seen.member.is_none());
        world.policy.retry_after_ms = 0;
        (0..3).for_each(|_| world.turn_without_failures());
        // If no node is left to join, the planner must not form a second cluster.
        prop_assume!(alive(&world));
        world.policy.nodes = 5;
        (0..12).for_each(|_| world.turn_without_failures());
        let serving: Vec<&str> = world
            .policy
            .names()
            .filter_map(|name| world.seen.node(&name).filter(|seen| seen.ready().is_some()))
            .map(|seen| seen.name.as_str())
            .collect();
        prop_assert_eq!(serving.len(), 5, "only {:?} serve", serving);
    }
}

/// Two orchestrators want the same nodes. The names decide which of them runs a node.
#[test]
fn a_name_that_runs_elsewhere_is_started_only_after_that_node_is_gone() {
    let policy = Policy::of_nodes(2).unwrap();
    let address = |port| std::net::SocketAddr::from(([127, 0, 0, 1], port));
    let stranger = |name: &str, port| crate::inventory::Stranger {
        name: name.to_owned(),
        listen: address(port),
    };
    let strangers = vec![stranger("n1", 1), stranger("n2", 2)];
    let mut seen = Inventory { at: Time(0), nodes: vec![], strangers, cluster_exists: true };
    assert_eq!(plan(&policy, &seen, &Plan::empty()).next, None);
    seen.strangers.truncate(1);
    let next = plan(&policy, &seen, &Plan::empty()).next.unwrap();
    assert_eq!(check(&policy, &seen, &Plan::empty(), &next), vec![]);
    let start = Wanted::Run(Start::Join(vec![address(1)]));
    assert_eq!(next.nodes, [PlannedNode { name: "n2".into(), generation: 1, wanted: start }]);
    // A surplus node of this orchestrator is stopped, even if it is its only one.
    let ready = ReadyNode { node: NodeId(3), listen: address(2), port: String::new() };
    let process = ProcessState::Ready(ready);
    let name = "n2".to_owned();
    seen.nodes = vec![NodeSeen { name, generation: 1, process, member: None, failed_starts: 0 }];
    seen.strangers.push(stranger("n3", 3));
    let fewer = plan(&Policy::of_nodes(1).unwrap(), &seen, &next).next.unwrap();
    assert_eq!(check(&Policy::of_nodes(1).unwrap(), &seen, &next, &fewer), vec![]);
    assert_eq!(fewer.nodes[0].wanted, Wanted::Stop);
}
