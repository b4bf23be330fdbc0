//! Simulated nodes for tests: they share a simple NAT, answer late and out of order, and can die.
//!
//! All behaviour follows from one seed. When a node dies, its packets are lost, but their state may
//! remain, as after a commit whose packet did not leave.

use super::driver::{Driver, PacketPorts};
use super::outcome::Outcomes;
use super::replay::{Answer, Push, Replay};
use super::steerer::{NodeIndex, Steer, Steerer};
use crate::demo::packets::script::Script;
use crate::demo::random::Random;
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::parse;
use nearstate_nf_node::packet::rewrite;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, SlotId, Time};
use std::collections::BTreeMap;

/// A simulated node's answer.
type NodeAnswer = Result<(Side, Vec<u8>), DropReason>;

/// The NAT table that all simulated nodes share.
#[derive(Default)]
pub(super) struct Nat {
    first_port: u16,
    external: BTreeMap<(u8, Endpoint), Endpoint>,
    inside: BTreeMap<(u8, Endpoint), Endpoint>,
}

impl Nat {
    fn process(&mut self, side: Side, frame: &[u8]) -> NodeAnswer {
        let parsed = parse(frame)?;
        let FlowTuple { protocol, source, destination } = parsed.tuple;
        let tuple = match side {
            Side::Inside => {
                let next = self.first_port + self.external.len() as u16;
                let external = *self
                    .external
                    .entry((protocol, source))
                    .or_insert(Endpoint::v4([198, 19, 0, 1], next));
                self.inside.insert((protocol, external), source);
                FlowTuple { source: external, ..parsed.tuple }
            }
            Side::Outside => {
                let inside = self.inside.get(&(protocol, destination));
                let inside = *inside.ok_or(DropReason::NoMapping)?;
                FlowTuple { destination: inside, ..parsed.tuple }
            }
        };
        let mut frame = frame.to_vec();
        rewrite::apply(&mut frame, &parsed, &tuple);
        Ok((side.opposite(), frame))
    }
}

/// The ports of the simulated nodes.
pub(super) struct SimulatedPorts {
    nat: Nat,
    /// Pending answers of each node.
    waiting: Vec<Vec<(u32, NodeAnswer)>>,
    room: usize,
    random: Random,
    answer: Option<(u32, NodeAnswer)>,
    repeat_percent: u64,
}

impl SimulatedPorts {
    /// Creates nodes with a NAT that assigns ports from `first_port` on.
    pub(super) fn new(nodes: usize, first_port: u16, seed: u64) -> Self {
        let nat = Nat { first_port, ..Nat::default() };
        let waiting = vec![Vec::new(); nodes];
        Self {
            nat,
            waiting,
            room: 9,
            random: Random::new(seed, 9),
            answer: None,
            repeat_percent: 5,
        }
    }

    /// Kills a node and discards its pending answers.
    pub(super) fn die(&mut self, node: NodeIndex) {
        self.waiting[node].clear();
    }
}

impl PacketPorts for SimulatedPorts {
    fn push(&mut self, push: &Push<'_>) -> bool {
        let held = &mut self.waiting[push.node];
        if held.len() >= self.room {
            return false;
        }
        held.push((push.tag, self.nat.process(push.side, push.frame)));
        true
    }

    fn flush(&mut self) {}

    fn pop(&mut self, node: NodeIndex) -> Option<(u64, Answer<'_>)> {
        let held = &mut self.waiting[node];
        if held.is_empty() || self.random.percent(30) {
            return None;
        }
        let at = self.random.below(held.len() as u64) as usize;
        let answer = if self.random.percent(self.repeat_percent) {
            held[at].clone()
        } else {
            held.swap_remove(at)
        };
        let (tag, answer) = self.answer.insert(answer);
        let answer = match answer {
            Ok((side, frame)) => Answer::Left(*side, frame),
            Err(reason) => Answer::Dropped(*reason),
        };
        Some((u64::from(*tag), answer))
    }
}

/// Result of a simulated run.
pub(super) struct SimulatedRun {
    pub(super) outcomes: Outcomes,
    pub(super) retransmitted: u64,
    pub(super) unexpected: u64,
}

/// Runs a script through simulated nodes. With `kill`, the first node dies after half of the
/// packets and is replaced.
pub(super) fn run(script: &Script, nodes: usize, first_port: u16, kill: bool) -> SimulatedRun {
    let slot_of = Box::new(|_: Side, tuple: &FlowTuple| SlotId(tuple.source.port % 8));
    let mut steerer = Steerer::new(Steer::Owner, slot_of, Random::new(5, 2));
    steerer.handle_owners((0..8).map(|slot| Some(slot % nodes)).collect());
    let ports = SimulatedPorts::new(nodes + usize::from(kill), first_port, u64::from(first_port));
    let mut driver = Driver::new(Replay::new(script, steerer, 16), ports);
    (0..nodes).for_each(|node| driver.replay.handle_node_up(node));
    let mut killed = !kill;
    let mut idle = 0;
    while !driver.replay.is_done() {
        idle = if driver.step(&|| Time(0)) { 0 } else { idle + 1 };
        assert!(idle < 1000, "nothing moves: {} packets done", driver.replay.done());
        let half_way = driver.replay.done() * 2 > script.len();
        if !killed && half_way && driver.replay.inside(0) > 0 {
            killed = true;
            driver.ports.die(0);
            driver.handle_node_death(0, Time(0));
            driver.replay.handle_node_up(nodes);
        }
    }
    assert!(killed, "the run ended before the kill");
    let retransmitted = driver.replay.retransmitted();
    let unexpected = driver.replay.unexpected();
    SimulatedRun { outcomes: driver.replay.into_outcomes(), retransmitted, unexpected }
}
