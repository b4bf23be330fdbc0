//! Moves packets between [`Replay`], which plays both ends of each flow, and the nodes' ports.
//!
//! Each step pushes and takes a bounded number of packets and never waits. If a step moved nothing,
//! its caller waits.

use super::measure::Meter;
use super::replay::{Answer, AnswerResult, Push, Replay};
use super::steerer::NodeIndex;
use nearstate_nf_node::DropReason;
use nearstate_store::Time;

/// Largest number of packets that one step pushes, and takes from each node.
const BURST: usize = 64;

/// The packet ports of all nodes.
pub(crate) trait PacketPorts {
    /// Pushes a packet to its node. Returns false if the port is full.
    fn push(&mut self, push: &Push<'_>) -> bool;

    /// Makes pushed packets visible to their nodes.
    fn flush(&mut self);

    /// The next answer of a node, if there is one: the packet's number and its outcome.
    fn pop(&mut self, node: NodeIndex) -> Option<(u64, Answer<'_>)>;
}

/// Moves packets between replay and ports, and measures them.
pub(crate) struct Driver<'a, L> {
    /// Both ends of every flow.
    pub(crate) replay: Replay<'a>,
    /// The nodes' ports.
    pub(crate) ports: L,
    /// Latencies and times.
    pub(crate) meter: Meter,
}

impl<'a, L: PacketPorts> Driver<'a, L> {
    /// Creates a driver before the first packet.
    pub(crate) fn new(replay: Replay<'a>, ports: L) -> Self {
        Self { replay, ports, meter: Meter::new() }
    }

    /// Pushes and takes packets. Returns false if there were none.
    pub(crate) fn step(&mut self, clock: &impl Fn() -> Time) -> bool {
        let mut moved = self.push_burst(clock());
        for at in 0..self.replay.living().len() {
            let node = self.replay.living()[at];
            moved |= self.take(node, BURST, clock()) > 0;
        }
        moved
    }

    /// Handles the death of a node: takes all its pending answers, then marks the packets inside it
    /// for retransmission. Returns the number of these packets.
    pub(crate) fn handle_node_death(&mut self, node: NodeIndex, now: Time) -> u64 {
        while self.take(node, BURST, now) == BURST {}
        self.replay.handle_node_down(node)
    }

    fn push_burst(&mut self, now: Time) -> bool {
        let mut pushed = 0;
        while pushed < BURST {
            let Some(push) = self.replay.poll_output(now) else { break };
            let tag = push.tag;
            if !self.ports.push(&push) {
                self.replay.handle_refused(tag);
                break;
            }
            pushed += 1;
        }
        if pushed > 0 {
            self.meter.handle_start(now);
            self.ports.flush();
        }
        pushed > 0
    }

    fn take(&mut self, node: NodeIndex, most: usize, now: Time) -> usize {
        for taken in 0..most {
            let Some((tag, answer)) = self.ports.pop(node) else { return taken };
            let tag = u32::try_from(tag).unwrap_or(u32::MAX);
            // The fragment waited for another packet that never came, so its latency says nothing
            // about the node.
            let is_orphan = matches!(answer, Answer::Dropped(DropReason::FragmentNoFirst));
            match self.replay.handle_answer(now, node, tag, answer) {
                AnswerResult::First { latency_ns } if !is_orphan => {
                    self.meter.handle_answer(now, latency_ns);
                }
                _ => {}
            }
        }
        most
    }
}
