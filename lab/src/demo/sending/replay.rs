//! Plays both ends of every flow, without input or output.
//!
//! The next packet of a flow goes in when the one before it has left or was dropped, as with real
//! hosts. Flows that one endpoint began keep their order among each other, as one sequence
//! ([`crate::demo::packets::script::Sequences`]). Different sequences do not wait for each other.
//! The number of packets inside each node is limited. A reply goes to the translated address of its
//! flow. Packets that were inside a node that died are sent again to other nodes.
//!
//! A later fragment does not delay the packets after it while its first fragment has not left: its
//! node holds the fragment until the first one passes, at any node. If the fragments of a datagram
//! contradict each other, or a later datagram has the same fragment key, the result depends on
//! their order, so they are sent one at a time.
//!
//! **Invariant:** Each sequence has at most one packet under way (waiting, deferred or inside a
//! node), not counting later fragments that delay nothing and those of [`Replay::send_ahead`].
//! Test: `a_flow_waits_for_the_flow_that_opens_its_mapping`.

use super::outcome::Outcomes;
use super::steerer::{NodeIndex, Steerer};
use crate::demo::packets::datagrams::{is_later, parse_either};
use crate::demo::packets::script::{Script, Step};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::Parsed;
use nearstate_nf_node::packet::rewrite;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, Time};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

/// Largest number of packets that wait for room in their node, per packet of the window. At the
/// limit no new packet is steered.
const DEFERRED_PER_WINDOW: usize = 4;

/// A packet to push into a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Push<'a> {
    /// The node.
    pub(crate) node: NodeIndex,
    /// The side on which the packet goes in.
    pub(crate) side: Side,
    /// The packet's number.
    pub(crate) tag: u32,
    /// The packet's bytes.
    pub(crate) frame: &'a [u8],
}

/// A node's answer for a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer<'a> {
    /// The packet left on this side with these bytes.
    Left(Side, &'a [u8]),
    /// The packet was dropped.
    Dropped(DropReason),
}

/// How an answer was handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnswerResult {
    /// The first answer for the packet.
    First {
        /// Nanoseconds from the first push to the answer, including time in nodes that died.
        latency_ns: u64,
    },
    /// The packet goes in again.
    Repeated,
    /// The packet already has an outcome, or is not inside this node.
    Unexpected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Inside {
        node: NodeIndex,
        since: Time,
    },
    /// The node has answered. A refused packet has none.
    Done(Option<NodeIndex>),
}

#[derive(Clone, Debug, Default)]
struct NodeState {
    inside: usize,
    /// The node refused a packet. Nothing is pushed until the node answers.
    full: bool,
    deferred: VecDeque<u32>,
    answered: u64,
}

#[derive(Clone, Debug, Default)]
struct SequenceState {
    /// Number of packets that have started.
    begun: u32,
    /// Started packets without an outcome.
    under_way: Vec<u32>,
}

/// State of both ends of all flows.
pub(crate) struct Replay<'a> {
    script: &'a Script,
    steerer: Steerer,
    window: usize,
    /// Packets of a sequence that may follow one without an outcome.
    ahead: usize,
    is_persistent: bool,
    ready: BinaryHeap<Reverse<u32>>,
    /// Number of packets at the end of the script that may not go in yet.
    held_back: usize,
    states: Vec<State>,
    /// No packet from this number on has gone in.
    pushed_end: u32,
    sequences: Vec<SequenceState>,
    /// The tuple with which the last packet of each flow's initiator left.
    translated: Vec<Option<FlowTuple>>,
    /// Whether the first fragment of each datagram left (true) or was dropped (false).
    firsts: Vec<Option<bool>>,
    nodes: Vec<NodeState>,
    deferred: usize,
    outcomes: Outcomes,
    retransmitted: u64,
    /// First push time of packets that are sent again. Their latency counts from this time.
    resent: BTreeMap<u32, Time>,
    unexpected: u64,
    scratch: Vec<u8>,
}

impl<'a> Replay<'a> {
    /// Creates a replay before the first packet, with at most `window` packets inside each node.
    pub(crate) fn new(script: &'a Script, steerer: Steerer, window: usize) -> Self {
        assert!(window > 0, "no packet could ever go in");
        let mut outcomes = Outcomes::new(script.len());
        let mut states = vec![State::Waiting; script.len()];
        for (number, state) in (0u32..).zip(&mut states) {
            if let Step::Refuse(reason) = script.step(number) {
                outcomes.dropped(number, reason);
                *state = State::Done(None);
            }
        }
        let sequences = script.sequences().len();
        let mut replay = Self {
            script,
            steerer,
            window,
            ahead: 0,
            is_persistent: false,
            ready: BinaryHeap::new(),
            held_back: 0,
            states,
            pushed_end: 0,
            sequences: vec![SequenceState::default(); sequences],
            translated: vec![None; script.flows().len()],
            firsts: vec![None; script.datagrams().len()],
            nodes: Vec::new(),
            deferred: 0,
            outcomes,
            retransmitted: 0,
            resent: BTreeMap::new(),
            unexpected: 0,
            scratch: Vec::new(),
        };
        (0..sequences).for_each(|sequence| replay.start_packets(sequence));
        replay
    }

    /// Lets so many packets of a sequence follow one that has no outcome yet, as a window of TCP
    /// does. They keep their order only at one node, and replies need a chain without a NAT.
    pub(crate) fn send_ahead(&mut self, packets: usize) {
        self.ahead = packets;
        (0..self.sequences.len()).for_each(|sequence| self.start_packets(sequence));
    }

    /// Sends a packet again if its node has dropped it because the store did not answer in time.
    pub(crate) const fn persist(&mut self, is_persistent: bool) {
        self.is_persistent = is_persistent;
    }

    /// Starts as many packets of a sequence as may be under way.
    fn start_packets(&mut self, sequence: usize) {
        loop {
            let state = &self.sequences[sequence];
            let Some(next) = self.script.sequences().packet(sequence, state.begun) else { return };
            if state.under_way.iter().filter(|tag| self.is_waited_for(**tag)).count() > self.ahead {
                return;
            }
            let state = &mut self.sequences[sequence];
            state.begun += 1;
            state.under_way.push(next);
            self.ready.push(Reverse(next));
        }
    }

    /// Whether the following packets of the sequence wait for this packet's outcome.
    fn is_waited_for(&self, tag: u32) -> bool {
        let Step::Send { parsed: Some(parsed), datagram: Some(datagram), .. } =
            self.script.step(tag)
        else {
            return true;
        };
        let needs_order = self.script.datagrams().get(datagram).needs_order();
        match self.firsts[datagram as usize] {
            _ if !is_later(parsed.transport) => true,
            // The fragment gets its outcome now.
            Some(true) => true,
            // The fragment will never pass.
            Some(false) => false,
            None => needs_order,
        }
    }

    /// Adds a node that takes packets.
    pub(crate) fn handle_node_up(&mut self, node: NodeIndex) {
        if self.nodes.len() <= node {
            self.nodes.resize_with(node + 1, NodeState::default);
        }
        self.steerer.handle_node_up(node);
    }

    /// Removes a node that died, after all its answers were handled. Marks the packets inside the
    /// node for retransmission, and returns their number.
    pub(crate) fn handle_node_down(&mut self, node: NodeIndex) -> u64 {
        self.steerer.handle_node_down(node);
        let Some(state) = self.nodes.get_mut(node) else { return 0 };
        self.deferred -= state.deferred.len();
        self.ready.extend(state.deferred.drain(..).map(Reverse));
        let mut again = 0;
        // The packets inside a node are among the latest. The time of this search counts as outage.
        for number in (0..self.pushed_end).rev() {
            if again == state.inside as u64 {
                break;
            }
            let packet = &mut self.states[number as usize];
            if let State::Inside { node: at, since } = *packet
                && at == node
            {
                self.resent.entry(number).or_insert(since);
                *packet = State::Waiting;
                self.ready.push(Reverse(number));
                again += 1;
            }
        }
        state.inside = 0;
        state.full = false;
        self.retransmitted += again;
        again
    }

    /// Keeps this many packets at the end of the script outside; 0 lets all in.
    pub(crate) fn hold_back(&mut self, packets: usize) {
        self.held_back = packets;
    }

    /// Updates the owner of each slot.
    pub(crate) fn handle_owners(&mut self, owners: Vec<Option<NodeIndex>>) {
        self.steerer.handle_owners(owners);
    }

    /// Returns the next packet, if there is one and its node has room. The packet counts as inside
    /// the node, unless [`Replay::handle_refused`] returns it.
    pub(crate) fn poll_output(&mut self, now: Time) -> Option<Push<'_>> {
        let (node, tag) = self.take_deferred().or_else(|| self.take_ready())?;
        self.states[tag as usize] = State::Inside { node, since: now };
        self.nodes[node].inside += 1;
        self.pushed_end = self.pushed_end.max(tag + 1);
        let side = self.script.side(tag);
        let frame = if self.readdress(tag) { &self.scratch } else { self.script.frame(tag) };
        Some(Push { node, side, tag, frame })
    }

    /// Returns a packet that its node had no room for.
    pub(crate) fn handle_refused(&mut self, tag: u32) {
        let State::Inside { node, .. } = self.states[tag as usize] else {
            panic!("packet {tag} was not pushed");
        };
        self.states[tag as usize] = State::Waiting;
        let state = &mut self.nodes[node];
        state.inside -= 1;
        state.full = true;
        state.deferred.push_front(tag);
        self.deferred += 1;
    }

    /// Handles a node's answer for a packet.
    pub(crate) fn handle_answer(
        &mut self,
        now: Time,
        node: NodeIndex,
        tag: u32,
        answer: Answer<'_>,
    ) -> AnswerResult {
        let since = match self.states.get(tag as usize) {
            Some(&State::Inside { node: at, since }) if at == node => since,
            _ => {
                self.unexpected += 1;
                return AnswerResult::Unexpected;
            }
        };
        let since = self.resent.remove(&tag).unwrap_or(since);
        let state = &mut self.nodes[node];
        state.inside -= 1;
        state.full = false;
        if self.is_persistent && answer == Answer::Dropped(DropReason::StoreUnavailable) {
            self.resent.insert(tag, since);
            self.states[tag as usize] = State::Waiting;
            self.ready.push(Reverse(tag));
            self.retransmitted += 1;
            return AnswerResult::Repeated;
        }
        self.states[tag as usize] = State::Done(Some(node));
        state.answered += 1;
        match answer {
            Answer::Left(side, frame) => self.outcomes.left(tag, side, frame),
            Answer::Dropped(reason) => self.outcomes.dropped(tag, reason),
        }
        self.continue_flow(tag, answer);
        AnswerResult::First { latency_ns: now.since_ns(since) }
    }

    /// Learns the flow's translation from the answer, and starts the next packets of the sequence.
    fn continue_flow(&mut self, tag: u32, answer: Answer<'_>) {
        let Step::Send { flow, from_initiator, parsed, datagram } = self.script.step(tag) else {
            unreachable!("a refused packet is never pushed");
        };
        if let (true, Answer::Left(_, frame)) = (from_initiator, answer)
            && let Some(parsed) = parse_either(frame)
            && !is_later(parsed.transport)
        {
            self.translated[flow as usize] = Some(parsed.tuple);
        }
        let sequence = self.script.sequences().of_flow(flow);
        let state = &mut self.sequences[sequence];
        let at = state.under_way.iter().position(|&other| other == tag);
        state.under_way.swap_remove(at.expect("what was answered was under way"));
        if let (Some(parsed), Some(datagram)) = (parsed, datagram)
            && !is_later(parsed.transport)
        {
            self.firsts[datagram as usize] = Some(matches!(answer, Answer::Left(..)));
        }
        self.start_packets(sequence);
    }

    /// Writes a reply with its translated destination into `scratch`. Returns false if the packet
    /// goes in unchanged.
    fn readdress(&mut self, tag: u32) -> bool {
        let Step::Send { flow, from_initiator: false, parsed: Some(parsed), .. } =
            self.script.step(tag)
        else {
            return false;
        };
        let Some(translated) = self.translated[flow as usize] else { return false };
        self.scratch.clear();
        self.scratch.extend_from_slice(self.script.frame(tag));
        rewrite::apply(&mut self.scratch, &parsed, &answer_to(&translated, &parsed));
        true
    }

    /// The tuple with which a packet goes in.
    fn tuple(&self, tag: u32) -> Option<FlowTuple> {
        let Step::Send { flow, from_initiator, parsed, .. } = self.script.step(tag) else {
            return None;
        };
        let parsed = parsed?;
        let translated = self.translated[flow as usize].filter(|_| !from_initiator);
        Some(translated.map_or(parsed.tuple, |translated| answer_to(&translated, &parsed)))
    }

    fn has_room(&self, node: NodeIndex) -> bool {
        let state = &self.nodes[node];
        !state.full && state.inside < self.window
    }

    fn take_deferred(&mut self) -> Option<(NodeIndex, u32)> {
        if self.deferred == 0 {
            return None;
        }
        let node = *self
            .steerer
            .living()
            .iter()
            .find(|&&node| !self.nodes[node].deferred.is_empty() && self.has_room(node))?;
        let tag = self.nodes[node].deferred.pop_front()?;
        self.deferred -= 1;
        Some((node, tag))
    }

    fn take_ready(&mut self) -> Option<(NodeIndex, u32)> {
        while self.deferred < self.window * DEFERRED_PER_WINDOW {
            let &Reverse(tag) = self.ready.peek()?;
            if tag as usize >= self.script.len() - self.held_back {
                return None;
            }
            let tuple = self.tuple(tag);
            let node = self.steerer.choose(self.script.side(tag), tuple.as_ref())?;
            self.ready.pop();
            if self.has_room(node) && self.nodes[node].deferred.is_empty() {
                return Some((node, tag));
            }
            self.nodes[node].deferred.push_back(tag);
            self.deferred += 1;
        }
        None
    }

    /// Whether every packet has an outcome.
    pub(crate) fn is_done(&self) -> bool {
        self.outcomes.pending() == 0
    }

    /// Number of packets with an outcome.
    pub(crate) fn done(&self) -> usize {
        self.outcomes.len() - self.outcomes.pending()
    }

    /// Number of packets inside a node.
    pub(crate) fn inside(&self, node: NodeIndex) -> usize {
        self.nodes.get(node).map_or(0, |state| state.inside)
    }

    /// Number of packets that a node has answered.
    pub(crate) fn answered(&self, node: NodeIndex) -> u64 {
        self.nodes.get(node).map_or(0, |state| state.answered)
    }

    /// The node that has answered a packet, if one has.
    pub(crate) fn answerer(&self, tag: u32) -> Option<NodeIndex> {
        if let State::Done(node) = self.states[tag as usize] { node } else { None }
    }

    /// The nodes that take packets.
    pub(crate) fn living(&self) -> &[NodeIndex] {
        self.steerer.living()
    }

    /// Number of packets that were sent again because a node died.
    pub(crate) fn retransmitted(&self) -> u64 {
        self.retransmitted
    }

    /// Number of unexpected answers.
    pub(crate) fn unexpected(&self) -> u64 {
        self.unexpected
    }

    /// The outcomes of all packets.
    pub(crate) fn into_outcomes(self) -> Outcomes {
        self.outcomes
    }
}

/// The tuple of a reply to a flow. A later fragment has no ports.
fn answer_to(translated: &FlowTuple, parsed: &Parsed) -> FlowTuple {
    let answer = translated.reversed();
    if !is_later(parsed.transport) {
        return answer;
    }
    let portless = |end: Endpoint| Endpoint { port: 0, ..end };
    let FlowTuple { source, destination, .. } = answer;
    FlowTuple { source: portless(source), destination: portless(destination), ..parsed.tuple }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::evaluation::compare::compare;
    use crate::demo::packets::frames::Frames;
    use crate::demo::packets::script::FlowRoles;
    use crate::demo::packets::traffic::{TrafficSpec, generate};
    use crate::demo::random::Random;
    use crate::demo::sending::outcome::Outcome;
    use crate::demo::sending::simulated_nodes;
    use crate::demo::sending::steerer::Steer;
    use nearstate_nf_node::packet::PacketBuilder;
    use nearstate_nf_node::packet::cutter::cut;
    use nearstate_store::SlotId;

    const CLIENT: Endpoint = Endpoint::v4([10, 0, 0, 1], 4000);
    const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 53);
    const EXTERNAL: Endpoint = Endpoint::v4([198, 19, 0, 1], 7777);

    fn question_answer_twice() -> Script {
        let mut frames = Frames::default();
        for (source, destination) in [(CLIENT, SERVER), (SERVER, CLIENT)].repeat(2) {
            let frame = PacketBuilder::udp(source, destination).build();
            frames.push(&frame, frame.len() as u32, 0);
        }
        Script::new(frames, &FlowRoles::inside_initiators())
    }

    fn replay(script: &Script) -> Replay<'_> {
        let slot_of = Box::new(|_: Side, _: &FlowTuple| SlotId(0));
        let mut replay =
            Replay::new(script, Steerer::new(Steer::Owner, slot_of, Random::new(0, 0)), 4);
        replay.handle_node_up(0);
        replay.handle_owners(vec![Some(0)]);
        replay
    }

    #[test]
    fn a_flow_waits_for_its_packet_and_replies_to_the_translated_address() {
        let script = question_answer_twice();
        let mut replay = replay(&script);
        let push = replay.poll_output(Time(5)).unwrap();
        assert_eq!((push.tag, push.side, push.node), (0, Side::Inside, 0));
        assert_eq!(replay.poll_output(Time(5)), None, "the question has not come out yet");
        let left = PacketBuilder::udp(EXTERNAL, SERVER).build();
        let heard = replay.handle_answer(Time(9), 0, 0, Answer::Left(Side::Outside, &left));
        assert_eq!(heard, AnswerResult::First { latency_ns: 4 });
        let push = replay.poll_output(Time(9)).unwrap();
        assert_eq!((push.tag, push.side), (1, Side::Outside));
        assert_eq!(push.frame, PacketBuilder::udp(SERVER, EXTERNAL).build());
    }

    #[test]
    fn a_flow_waits_for_the_flow_that_opens_its_mapping() {
        const OTHER: Endpoint = Endpoint::v4([192, 0, 2, 2], 53);
        let mut frames = Frames::default();
        for (source, destination) in [(CLIENT, SERVER), (CLIENT, OTHER), (OTHER, SERVER)] {
            let frame = PacketBuilder::udp(source, destination).build();
            frames.push(&frame, frame.len() as u32, 0);
        }
        let script = Script::new(frames, &FlowRoles::inside_initiators());
        let mut replay = replay(&script);
        assert_eq!(replay.poll_output(Time(0)).unwrap().tag, 0);
        assert_eq!(replay.poll_output(Time(0)).unwrap().tag, 2, "another end does not wait");
        assert_eq!(replay.poll_output(Time(0)), None);
        replay.handle_answer(Time(1), 0, 0, Answer::Dropped(DropReason::NoState));
        assert_eq!(replay.poll_output(Time(1)).unwrap().tag, 1);
    }

    /// A datagram in three fragments with the first one last, then a whole datagram, then a reply
    /// in two fragments.
    #[test]
    fn later_fragments_wait_inside_nodes_until_their_first_has_left() {
        let question = |ident: u16| PacketBuilder::udp(CLIENT, SERVER).ident(ident);
        let mut sent = cut(&question(1).payload(&[1; 60]).build(), 0, &[2, 4]);
        sent.rotate_left(1);
        sent.push(question(2).build());
        let answer = PacketBuilder::udp(SERVER, CLIENT).payload(&[2; 60]).build();
        sent.extend(cut(&answer, 0, &[3]));
        let mut frames = Frames::default();
        sent.iter().for_each(|frame| frames.push(frame, frame.len() as u32, 0));
        let script = Script::new(frames, &FlowRoles::inside_initiators());
        assert_eq!(script.flows(), [vec![0, 1, 2, 3, 4, 5]]);
        let mut replay = replay(&script);
        let pushed = |replay: &mut Replay<'_>| -> Vec<u32> {
            core::iter::from_fn(|| replay.poll_output(Time(0)).map(|push| push.tag)).collect()
        };
        assert_eq!(pushed(&mut replay), [0, 1, 2], "later fragments do not delay the first one");
        let as_seen = |frame: &[u8]| {
            let parsed = parse_either(frame).unwrap();
            let mut frame = frame.to_vec();
            let tuple = FlowTuple { source: EXTERNAL, ..parsed.tuple };
            rewrite::apply(&mut frame, &parsed, &tuple);
            frame
        };
        let leave = |replay: &mut Replay<'_>, tag: u32| {
            let frame = as_seen(&sent[tag as usize]);
            replay.handle_answer(Time(1), 0, tag, Answer::Left(Side::Outside, &frame));
        };
        leave(&mut replay, 2);
        assert_eq!(pushed(&mut replay), [0u32; 0], "the others get their outcome now");
        leave(&mut replay, 1);
        leave(&mut replay, 0);
        assert_eq!(pushed(&mut replay), [3]);
        leave(&mut replay, 3);
        assert_eq!(pushed(&mut replay), [4]);
        replay.handle_answer(Time(1), 0, 4, Answer::Dropped(DropReason::NoState));
        let push = replay.poll_output(Time(2)).unwrap();
        let parsed = parse_either(push.frame).unwrap();
        assert_eq!(parsed.tuple.destination, Endpoint { port: 0, ..EXTERNAL });
    }

    #[test]
    fn a_reply_to_an_untranslated_flow_goes_in_unchanged() {
        let script = question_answer_twice();
        let mut replay = replay(&script);
        replay.poll_output(Time(0)).unwrap();
        replay.handle_answer(Time(0), 0, 0, Answer::Dropped(DropReason::RuleDenied));
        let push = replay.poll_output(Time(0)).unwrap();
        assert_eq!(push.frame, PacketBuilder::udp(SERVER, CLIENT).build());
    }

    #[test]
    fn refused_packets_and_packets_of_dead_nodes_are_sent_again() {
        let script = question_answer_twice();
        let mut replay = replay(&script);
        replay.poll_output(Time(0)).unwrap();
        replay.handle_refused(0);
        assert_eq!(replay.poll_output(Time(0)), None, "the node is full");
        replay.handle_node_up(1);
        assert_eq!(replay.handle_node_down(0), 0, "it was not inside");
        assert_eq!(replay.poll_output(Time(0)).map(|push| push.node), Some(1));
        replay.handle_node_up(2);
        assert_eq!(replay.handle_node_down(1), 1);
        let push = replay.poll_output(Time(5)).unwrap();
        assert_eq!((push.tag, push.node), (0, 2));
        let late = replay.handle_answer(Time(1), 1, 0, Answer::Dropped(DropReason::NoState));
        assert_eq!(late, AnswerResult::Unexpected, "it is no longer inside node 1");
        assert_eq!(
            replay.handle_answer(Time(1), 2, 99, Answer::Dropped(DropReason::NoState)),
            AnswerResult::Unexpected
        );
        assert_eq!((replay.retransmitted(), replay.unexpected()), (1, 2));
        let heard = replay.handle_answer(Time(9), 2, 0, Answer::Dropped(DropReason::NoState));
        assert_eq!(
            heard,
            AnswerResult::First { latency_ns: 9 },
            "the latency counts from the first push"
        );
    }

    #[test]
    fn a_persistent_replay_repeats_a_packet_that_has_found_no_store() {
        let script = question_answer_twice();
        let mut replay = replay(&script);
        replay.persist(true);
        for (reason, next) in [(DropReason::StoreUnavailable, 0), (DropReason::RuleDenied, 1)] {
            replay.poll_output(Time(0));
            replay.handle_answer(Time(0), 0, 0, Answer::Dropped(reason));
            assert_eq!(replay.poll_output(Time(0)).map(|push| push.tag), Some(next));
        }
    }

    /// A last fragment, the first of its datagram, and ten minutes later another last one.
    #[test]
    fn datagrams_with_the_same_identification_enter_a_node_one_at_a_time() {
        let whole = PacketBuilder::udp(CLIENT, SERVER).payload(&[1; 60]).build();
        let parts = cut(&whole, 0, &[4]);
        let mut frames = Frames::default();
        for (part, at_s) in [(1, 0), (0, 1), (1, 600)] {
            frames.push(&parts[part], parts[part].len() as u32, at_s * 1_000_000);
        }
        let script = Script::new(frames, &FlowRoles::inside_initiators());
        let mut replay = replay(&script);
        for tag in 0..3 {
            assert_eq!(replay.poll_output(Time(0)).map(|push| push.tag), Some(tag));
            assert_eq!(replay.poll_output(Time(0)), None, "the others wait for {tag}");
            replay.handle_answer(Time(1), 0, tag, Answer::Dropped(DropReason::FragmentNoFirst));
        }
    }

    #[test]
    fn late_answers_in_any_order_and_a_dead_node_change_no_outcome() {
        let spec = TrafficSpec { flows: 300, packets: 6_000, seed: 11 };
        let script = Script::new(generate(&spec), &FlowRoles::inside_initiators());
        let alone = simulated_nodes::run(&script, 1, 2_000, false);
        let many = simulated_nodes::run(&script, 3, 3_000, true);
        assert!(many.retransmitted > 0 && many.unexpected > 0);
        let found = compare(&script, &many.outcomes, &alone.outcomes, true);
        assert_eq!((found.mismatches, found.state_lost), (0, 0), "{:?}", found.told);
        let left = (0..script.len() as u32)
            .filter(|&number| matches!(many.outcomes.get(number), Outcome::Left { .. }))
            .count();
        assert!(left * 10 > script.len() * 9, "nearly all packets leave: {left}");
    }
}
