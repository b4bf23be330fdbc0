//! Conversations between inside hosts and outside servers, through all nodes at once.
//!
//! Each packet goes to a random node, as behind a switch that knows no flows. A flow sends its next
//! packet when the last one has arrived. Each packet must arrive with exactly the bytes that its
//! receiver expects, so no flow may change its external endpoint. Hosts send a packet again that
//! was lost in a node that ended, or that a node dropped because a shard had no owner for too long.

use crate::process::{Node, TIMEOUT};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, PSH, SYN};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_nf_node::port::shm::{ShmEvent, ShmPeer};
use nearstate_placement::Side;
use nearstate_store::host::clock::boot_now;
use nearstate_store::splitmix::splitmix64;
use nearstate_store::{Endpoint, NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// Bytes of data in each packet.
const DATA: u32 = 8;
/// Pause of a flow between two packets.
const PAUSE_MS: u64 = 100;
/// Longest wait for an answer while other nodes may have one.
const WAIT: Duration = Duration::from_millis(1);
/// Packets that every flow sends in one round: at least one in each direction.
const ROUND: u32 = 4;

/// What the flows went through in one round.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Round {
    /// Longest time from the first attempt to send a packet until the packet arrived.
    pub(crate) longest_gap_ms: u64,
    /// Packets that were sent again.
    pub(crate) repeated: u64,
    /// Number of flows.
    pub(crate) flows: usize,
}

enum Order {
    NodeUp(NodeId, PathBuf),
    NodeDown(NodeId),
    Begin(u16),
    Round(Sender<Round>),
}

/// The flows, played by a thread.
pub(crate) struct Traffic {
    orders: Sender<Order>,
    thread: JoinHandle<()>,
}

impl Traffic {
    pub(crate) fn start() -> Self {
        let (orders, received) = channel();
        Self { orders, thread: std::thread::spawn(move || Player::new().run(&received)) }
    }

    fn order(&self, order: Order) {
        self.orders.send(order).expect("the flows go on, or their thread says why not");
    }

    /// Sends packets to this node, too.
    pub(crate) fn node_up(&self, node: &Node) {
        self.order(Order::NodeUp(node.id, node.ring()));
    }

    /// Sends no more packets to an ended node.
    pub(crate) fn node_down(&self, node: NodeId) {
        self.order(Order::NodeDown(node));
    }

    /// Begins new flows.
    pub(crate) fn begin(&self, flows: u16) {
        self.order(Order::Begin(flows));
    }

    /// Waits until every flow has sent packets in both directions. Returns what happened since the
    /// last round.
    pub(crate) fn round(&self) -> Round {
        let (answer, round) = channel();
        self.order(Order::Round(answer));
        round.recv().expect("every flow goes on")
    }

    pub(crate) fn end(self) {
        drop(self.orders);
        self.thread.join().expect("every packet arrived as it should");
    }
}

/// A flow, and its packet under way.
struct Flow {
    number: u16,
    inside: Endpoint,
    server: Endpoint,
    external: Option<Endpoint>,
    /// Number of packets that have arrived.
    turn: u32,
    since: Time,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The next packet goes in at this time.
    Rests(Time),
    /// The packet was lost and goes in again.
    Repeats,
    Inside(NodeId),
}

impl Flow {
    /// Flows with an even number are UDP, the others are TCP connections.
    fn new(number: u16) -> Self {
        let [high, low] = number.to_be_bytes();
        let inside = Endpoint::v4([10, 0, high, low.max(1)], 2000 + number);
        let server = Endpoint::v4(
            [192, 0, 2, 1 + low % 9],
            if number.is_multiple_of(2) { 4500 } else { 443 },
        );
        let state = State::Rests(Time(0));
        Self { number, inside, server, external: None, turn: 0, since: Time(0), state }
    }

    fn is_from_inside(&self) -> bool {
        self.turn.is_multiple_of(2)
    }

    /// The present packet between these endpoints.
    fn packet(&self, source: Endpoint, destination: Endpoint) -> Vec<u8> {
        let data = u64::from(self.number) << 32 | u64::from(self.turn);
        if self.number.is_multiple_of(2) {
            return PacketBuilder::udp(source, destination).payload(&data.to_be_bytes()).build();
        }
        let tcp = PacketBuilder::tcp(source, destination);
        let (mine, theirs) = match self.turn {
            0 => return tcp.flags(SYN).build(),
            1 => return tcp.flags(SYN | ACK).ack(1).build(),
            // The connection is open, and both ends send data in turn.
            turn => ((turn - 2) / 2, (turn - 1) / 2),
        };
        tcp.flags(PSH | ACK)
            .seq(1 + DATA * mine)
            .ack(1 + DATA * theirs)
            .payload(&data.to_be_bytes())
            .build()
    }

    /// The packet as its sender sends it, with the sender's side.
    fn sent(&self) -> (Side, Vec<u8>) {
        if self.is_from_inside() {
            return (Side::Inside, self.packet(self.inside, self.server));
        }
        let external = self.external.expect("the inside host sends first");
        (Side::Outside, self.packet(self.server, external))
    }

    /// Checks a packet that left. The first one determines the flow's external endpoint.
    fn check(&mut self, side: Side, bytes: &[u8]) {
        let (to, expected) = if self.is_from_inside() {
            let external = *self.external.get_or_insert_with(|| parse(bytes).unwrap().tuple.source);
            (Side::Outside, self.packet(external, self.server))
        } else {
            (Side::Inside, self.packet(self.server, self.inside))
        };
        let tuples = [bytes, &expected].map(|frame| parse(frame).map(|parsed| parsed.tuple));
        assert_eq!(tuples[0], tuples[1], "packet {} of {}", self.turn, self.inside);
        assert_eq!((side, bytes), (to, &expected[..]), "packet {} of {}", self.turn, self.inside);
    }
}

struct Player {
    ports: BTreeMap<NodeId, ShmPeer>,
    flows: Vec<Flow>,
    dice: u64,
    seen: Round,
    /// The end of the round for each flow, and the receiver of its results.
    round: Option<(Vec<u32>, Sender<Round>)>,
    last_arrival: Time,
}

impl Player {
    fn new() -> Self {
        let ports = BTreeMap::new();
        let flows = Vec::new();
        let last_arrival = boot_now();
        Self { ports, flows, dice: 1, seen: Round::default(), round: None, last_arrival }
    }

    fn run(mut self, orders: &Receiver<Order>) {
        loop {
            match orders.try_recv() {
                Ok(order) => self.follow(order),
                Err(TryRecvError::Disconnected) => break,
                Err(TryRecvError::Empty) => {}
            }
            // Only the bell of one port can end the wait, so the wait is short.
            let bell = self.ports.values().next().map(|port| (port.bell(), port.bell().count()));
            self.send();
            if self.take_all() == 0
                && let Some((bell, seen)) = bell
            {
                bell.wait(seen, WAIT);
            }
            self.end_round();
            let waits = self.flows.iter().any(|flow| !matches!(flow.state, State::Rests(_)));
            let silence_ns = boot_now().since_ns(self.last_arrival);
            assert!(
                !waits || u128::from(silence_ns) < TIMEOUT.as_nanos(),
                "no packet arrives any more"
            );
        }
        let externals: BTreeSet<_> =
            self.flows.iter().map(|flow| (flow.number % 2, flow.external)).collect();
        assert_eq!(externals.len(), self.flows.len(), "each flow has its own external endpoint");
    }

    fn follow(&mut self, order: Order) {
        match order {
            Order::NodeUp(node, ring) => {
                self.ports.insert(node, ShmPeer::open(&ring).unwrap());
            }
            Order::NodeDown(node) => {
                while self.take(node) {}
                self.ports.remove(&node);
                let lost = self.flows.iter_mut().filter(|flow| flow.state == State::Inside(node));
                lost.for_each(|flow| flow.state = State::Repeats);
            }
            Order::Begin(count) => {
                let next = self.flows.len() as u16;
                self.flows.extend((next..next + count).map(Flow::new));
            }
            Order::Round(answer) => {
                let ends = self.flows.iter().map(|flow| flow.turn + ROUND).collect();
                self.round = Some((ends, answer));
            }
        }
    }

    /// Sends the next packet of each flow that has none under way.
    fn send(&mut self) {
        let now = boot_now();
        for flow in &mut self.flows {
            match flow.state {
                State::Rests(until) if until <= now => flow.since = now,
                State::Repeats => self.seen.repeated += 1,
                State::Rests(_) | State::Inside(_) => continue,
            }
            let at = splitmix64(&mut self.dice) as usize % self.ports.len();
            let (node, port) = self.ports.iter_mut().nth(at).expect("it is one of them");
            let (side, frame) = flow.sent();
            port.push(side, flow.number.into(), &frame).expect("a ring has room for all flows");
            flow.state = State::Inside(*node);
        }
        self.ports.values_mut().for_each(ShmPeer::flush);
    }

    /// Takes everything that has left. Returns the number of packets.
    fn take_all(&mut self) -> usize {
        let nodes: Vec<NodeId> = self.ports.keys().copied().collect();
        nodes
            .into_iter()
            .map(|node| core::iter::from_fn(|| self.take(node).then_some(())).count())
            .sum()
    }

    /// Takes one packet that has left a node. Returns whether there was one.
    fn take(&mut self, node: NodeId) -> bool {
        let Some(event) = self.ports.get_mut(&node).and_then(ShmPeer::pop) else { return false };
        let (ShmEvent::Packet { tag, .. } | ShmEvent::Dropped { tag, .. }) = event;
        let flow = &mut self.flows[tag as usize];
        assert!(flow.state == State::Inside(node), "{node} answers twice for {}", flow.inside);
        match event {
            ShmEvent::Packet { side, bytes, .. } => {
                flow.check(side, bytes);
                let now = boot_now();
                let gap_ms = now.since_ns(flow.since) / 1_000_000;
                self.seen.longest_gap_ms = self.seen.longest_gap_ms.max(gap_ms);
                self.last_arrival = now;
                flow.turn += 1;
                flow.state = State::Rests(now.plus_ms(PAUSE_MS));
            }
            ShmEvent::Dropped { reason: DropReason::StoreUnavailable, .. } => {
                flow.state = State::Repeats;
            }
            ShmEvent::Dropped { reason, .. } => {
                panic!("{node} drops packet {} of {}: {reason}", flow.turn, flow.inside)
            }
        }
        true
    }

    fn end_round(&mut self) {
        let has_ended =
            |ends: &Vec<u32>| ends.iter().zip(&self.flows).all(|(end, f)| f.turn >= *end);
        if let Some((_, answer)) = self.round.take_if(|(ends, _)| has_ended(ends)) {
            let round = Round { flows: self.flows.len(), ..core::mem::take(&mut self.seen) };
            answer.send(round).expect("the test waits for it");
        }
    }
}
