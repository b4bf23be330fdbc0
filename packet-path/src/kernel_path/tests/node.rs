//! A node of one pipe with its router, in rounds as in the driver. Its IPv4 neighbours answer ARP.

use super::kernel::{Kernel, Reader};
use crate::chain::Chain;
use crate::counters::CounterSnapshot;
use crate::frame::{Burst, Frame, FramePool};
use crate::kernel_path::FlowWriter;
use crate::kernel_path::memory::Link;
use crate::packet::headers::arp::{self, ArpMessage};
use crate::packet::headers::ethernet::{self, EthernetFrame, HEADER_BYTES as IP_AT, MacAddress};
use crate::pipe::kernel_offers::RoundEnd;
use crate::pipe::{Output, Pipe, PipeSettings, Stages, SteeredChain};
use crate::router::{self, Arrival, Router, RouterSettings};
use crate::state::baseline::{Baseline, BaselineConfig};
use crate::state_access::{Access, Completion, QueueFull, ReadAnswer, StateAccess, Token};
use crate::tail::TailSize;
use crate::verdict::DropReason;
use core::net::Ipv4Addr;
use nearstate_placement::Side;
use nearstate_store::table::lifetimes::MARK_NS;
use nearstate_store::{
    Entry, Key, KeyHash, LeaseCell, ShardId, SlotId, Spot, Tally, Time, Transaction,
};
use std::sync::{Arc, LazyLock};

pub(super) const SLOTS: u32 = 64;
/// The shard of the pipe's entries. It is not the first, so that wrong offsets show.
pub(super) const SHARD: ShardId = ShardId(2);
/// The beginning of a tick of the marks. The program's clock then has a whole tick to run on.
pub(super) const START: Time = Time(1000 * MARK_NS);
pub(super) const FOREVER: Time = Time(u64::MAX);
/// The MTU inside and outside.
pub(super) const MTUS: [usize; 2] = [1500, 1400];
pub(super) const GATEWAYS: [Ipv4Addr; 2] =
    [Ipv4Addr::new(100, 64, 0, 1), Ipv4Addr::new(100, 64, 0, 3)];
const PARKED_MAX: usize = 64;
const ARP_BYTES: usize = 28;
const ROUTER: &str = r#"
    [inside]
    addresses = ["10.255.255.1/8", "2001:db8:f1::1/64"]
    routes = ["2001:db8:1::/48 via 2001:db8:f1::2"]
    neighbours = ["2001:db8:f1::2 at 02:00:00:00:06:01"]
    [outside]
    addresses = ["100.64.0.2/24", "2001:db8:f2::1/64"]
    routes = ["default via 100.64.0.1", "default via 100.64.0.3", "default via 2001:db8:f2::2"]
    neighbours = ["2001:db8:f2::2 at 02:00:00:00:06:02"]
"#;

pub(super) const NAT: &str = "functions = ['nat']\nnat.addresses = ['198.19.0.0/28']";
pub(super) const FIREWALL_AND_NAT: &str =
    "functions = ['firewall', 'nat']\nnat.addresses = ['198.19.0.0/28']";

/// The Ethernet addresses of all nodes, inside and outside.
pub(super) static LINKS: LazyLock<[Link; 2]> = LazyLock::new(|| {
    let router = new_router();
    let link = |side| Link {
        shared_mac: router.mac(side),
        node_mac: router.station(side),
        interface: side as u32,
        ignores_drops: false,
    };
    [Side::Inside, Side::Outside].map(link)
});

fn new_router() -> Router {
    let settings = RouterSettings { cluster: "test", node: "n1", mtu: MTUS, seed: 9 };
    Router::new(&toml::from_str(ROUTER).unwrap(), Vec::new(), settings).unwrap()
}

pub(super) fn chain_of(text: &str) -> SteeredChain {
    SteeredChain::new(Arc::new(Chain::new(&toml::from_str(text).unwrap(), SLOTS).unwrap()), 9)
}

/// Returns the Ethernet address with which a neighbour answers.
pub(super) const fn mac_of(neighbour: Ipv4Addr) -> MacAddress {
    let [a, b, c, d] = neighbour.octets();
    MacAddress([2, 4, a, b, c, d])
}

/// A frame on one of the node's links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Packet {
    pub(super) side: Side,
    pub(super) bytes: Vec<u8>,
    /// The payload of each segment of a long frame, or 0.
    pub(super) segment_bytes: u16,
}

impl Packet {
    /// Addresses a frame to the node.
    pub(crate) fn to_node(side: Side, mut bytes: Vec<u8>) -> Self {
        bytes.iter_mut().zip(LINKS[side as usize].shared_mac.0).for_each(|(to, byte)| *to = byte);
        Self { side, bytes, segment_bytes: 0 }
    }

    pub(super) fn of(frame: &Frame) -> Self {
        Self { side: frame.side, bytes: frame.as_slice().to_vec(), segment_bytes: 0 }
    }

    pub(super) fn frame(&self) -> Frame {
        let mut frame = Frame { side: self.side, ..Frame::new() };
        frame.copy_from(&self.bytes).unwrap();
        frame
    }

    pub(super) fn receiver(&self) -> MacAddress {
        EthernetFrame::new_unchecked(&self.bytes[..]).destination()
    }
}

/// A frame that has left, or the reason for a drop.
pub(super) type End = Result<Packet, DropReason>;

/// The result of one frame.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(super) is_in_kernel: bool,
    pub(super) ends: Vec<End>,
}

/// One node, or several that get the same frames.
pub(crate) trait Receiver {
    /// Takes a frame through the kernel path and, if it does not leave there, through the pipe.
    fn send(&mut self, packet: &Packet) -> Outcome;
}

/// A baseline as the table of [`SHARD`].
pub(super) struct Owned(pub(super) Baseline);

impl StateAccess for Owned {
    fn shard(&self, _: SlotId) -> (usize, bool) {
        (SHARD.0.into(), false)
    }

    fn read(
        &mut self,
        now: Time,
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        self.0.read(now, request, wanted, into)
    }

    fn read_seen(
        &mut self,
        seen: (Time, Tally),
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        self.0.read_seen(seen, request, wanted, into)
    }

    fn spot(&self, key: &Key, stamp: u64) -> Option<Spot> {
        self.0.spot(key, stamp)
    }

    fn look_again(
        &mut self,
        seen: (Time, Tally),
        spots: &[Spot],
        alive: u8,
    ) -> Option<(Access, Time)> {
        self.0.look_again(seen, spots, alive)
    }

    fn submit(&mut self, now: Time, token: Token, asked: &Transaction) -> Result<(), QueueFull> {
        self.0.submit(now, token, asked)
    }

    fn poll(&mut self, now: Time) -> Option<Completion> {
        self.0.poll(now)
    }
}

/// Everything around a pipe: the clock, the router and the neighbours.
pub(super) struct Links {
    pub(super) now: Time,
    pub(super) router: Router,
    pool: FramePool,
    ends: Vec<End>,
    /// The tail behind each frame.
    pub(super) tail: TailSize,
    /// A neighbour that answers no request.
    pub(super) silent: Option<Ipv4Addr>,
    /// The addresses that the router has requested.
    pub(super) requested: Vec<Ipv4Addr>,
}

impl Links {
    /// Lets a neighbour tell the router its Ethernet address, in a request for the router's.
    pub(super) fn introduce(&mut self, side: Side, neighbour: Ipv4Addr, mac: MacAddress) {
        let own = if side == Side::Inside { [10, 255, 255, 1] } else { [100, 64, 0, 2] };
        let mut frame = Packet::to_node(side, vec![0; IP_AT + ARP_BYTES]).frame();
        let mut header = EthernetFrame::new_unchecked(frame.as_mut_slice());
        header.set_source(mac);
        header.set_ether_type(ethernet::TYPE_ARP);
        let mut message = ArpMessage::new_unchecked(&mut frame.as_mut_slice()[IP_AT..]);
        message.fill(arp::REQUEST, (neighbour, mac), (own.into(), MacAddress([0; 6])));
        self.router.on_arrival(self.now, &mut frame);
    }

    /// Gives a frame to the router. Returns it if it is for the pipe.
    fn arrive(&mut self, packet: &Packet) -> Option<Frame> {
        let mut frame = packet.frame();
        match self.router.on_arrival(self.now, &mut frame) {
            Arrival::ForPipe => return Some(frame),
            Arrival::Dropped(reason) => self.ends.push(Err(reason)),
            Arrival::Answered | Arrival::Refused(_) => self.transmit(frame),
            Arrival::Taken | Arrival::Question => {}
        }
        None
    }

    fn transmit(&mut self, mut frame: Frame) {
        self.router.to_wire(&mut frame).unwrap();
        if EthernetFrame::new_unchecked(frame.as_slice()).ether_type() != ethernet::TYPE_ARP {
            self.ends.push(Ok(Packet::of(&frame)));
        } else {
            let wanted = ArpMessage::new_unchecked(&frame.as_slice()[IP_AT..]).target();
            self.requested.push(wanted);
            if self.silent != Some(wanted) {
                self.introduce(frame.side, wanted, mac_of(wanted));
            }
        }
        self.pool.give(frame);
    }

    /// Does what the router has ready. Returns its next frame for the pipe.
    fn serve_router(&mut self) -> Option<Frame> {
        if self.router.next_deadline().is_some_and(|at| at <= self.now) {
            self.router.on_deadline(self.now, &mut self.pool);
        }
        loop {
            match self.router.poll_output()? {
                router::Output::Send(frame, _) => self.transmit(frame),
                router::Output::Dropped(frame, reason) => self.dropped(frame, reason),
                router::Output::ForPipe(frame) => return Some(frame),
                router::Output::Question(_) => unreachable!("`arrive` keeps no question"),
            }
        }
    }
}

impl Output for Links {
    fn router(&self) -> Option<&Router> {
        Some(&self.router)
    }

    fn clock(&mut self) -> Time {
        self.now
    }

    fn leave(&mut self, frame: Frame, valid_until: Time) -> Result<(), (Frame, DropReason)> {
        let routed = self.router.on_leaving(self.now, (frame, valid_until), &mut self.pool)?;
        routed.into_iter().for_each(|frame| self.transmit(frame));
        Ok(())
    }

    fn tail_of(&self, _: &Frame) -> TailSize {
        self.tail
    }

    fn dropped(&mut self, frame: Frame, reason: DropReason) {
        self.ends.push(Err(reason));
        self.pool.give(frame);
    }
}

/// See the module documentation.
pub(super) struct Node {
    pub(super) pipe: Pipe<Owned>,
    pub(super) links: Links,
    pub(super) kernel: Kernel,
    pub(super) lease: LeaseCell,
}

impl Node {
    /// Returns a node with a small table and a kernel path.
    pub(super) fn new(reader: Reader, chain: &str) -> Self {
        Self::with_capacity(Some(reader), chain, 1000)
    }

    /// Without a reader the pipe writes no lines.
    pub(super) fn with_capacity(reader: Option<Reader>, chain: &str, capacity: u32) -> Self {
        let kernel = Kernel::new(reader.unwrap_or(Reader::Twin), capacity);
        let export = kernel.memory.export(SHARD).cloned();
        let lease = LeaseCell::exported(export.clone());
        lease.set(FOREVER);
        let chain = chain_of(chain);
        let mut router = new_router();
        router.set_chain_addresses(chain.router_addresses());
        let pools = chain.chain().pools().to_vec();
        let config =
            BaselineConfig { capacity, slots: SLOTS, pools, hash_key: 5, pending_max: PARKED_MAX };
        let shortcuts = 4 * capacity as usize;
        let settings = PipeSettings { client: 1, parked_max: PARKED_MAX, seed: 1, shortcuts };
        let mut pipe = Pipe::new(chain, Owned(Baseline::exported(config, export)), settings);
        if reader.is_some() {
            pipe.set_kernel(FlowWriter::new(kernel.memory.clone(), 1));
        }
        let links = Links {
            now: START,
            router,
            pool: FramePool::new(PARKED_MAX),
            ends: Vec::new(),
            tail: TailSize::NONE,
            silent: None,
            requested: Vec::new(),
        };
        let mut node = Self { pipe, links, kernel, lease };
        node.round(&[]);
        node
    }

    /// Returns the frame that leaves in the kernel. The pipe gets nothing.
    pub(super) fn run_kernel(&self, packet: &Packet) -> Option<Packet> {
        self.kernel.run(self.links.now, packet)
    }

    /// Runs a round of the pipe, in which the port sends all frames.
    pub(super) fn round(&mut self, packets: &[Packet]) -> Vec<End> {
        self.round_until(RoundEnd::Sent, packets)
    }

    pub(super) fn round_until(&mut self, end: RoundEnd, packets: &[Packet]) -> Vec<End> {
        let Self { pipe, links, .. } = self;
        let now = links.now;
        let mut burst: Burst = packets.iter().filter_map(|packet| links.arrive(packet)).collect();
        let mut detoured = Burst::new();
        pipe.take_detours(now, &links.router, &links.pool.tails, &mut burst, &mut detoured);
        detoured.into_iter().for_each(|frame| links.transmit(frame));
        pipe.on_deadline(now, links);
        loop {
            pipe.on_burst(now, &mut burst, links);
            while pipe.on_completions(now, links) > 0 {}
            let Some(frame) = links.serve_router() else { break };
            burst.push(frame);
        }
        pipe.settle_kernel(now, &mut links.router, end);
        core::mem::take(&mut links.ends)
    }

    /// Lets ticks of the marks pass, and runs a round without packets.
    pub(super) fn wait(&mut self, ticks: u64) -> Vec<End> {
        let Links { now, router, pool, .. } = &mut self.links;
        *now = now.plus_ns(ticks * MARK_NS);
        self.pipe.refresh_kernel_hops(*now, router, pool);
        self.round(&[])
    }

    pub(super) fn entries(&mut self) -> u32 {
        self.pipe.access_mut().0.machine().table_stats().entries
    }

    /// Returns the counts of the pipe and of the program together.
    pub(super) fn counts(&self) -> CounterSnapshot {
        let mut all = self.pipe.counters().snapshot();
        all.merge(&self.kernel.memory.counts().as_pipe());
        all
    }
}

impl Receiver for Node {
    fn send(&mut self, packet: &Packet) -> Outcome {
        match self.run_kernel(packet) {
            Some(left) => Outcome { is_in_kernel: true, ends: vec![Ok(left)] },
            None => {
                Outcome { is_in_kernel: false, ends: self.round(core::slice::from_ref(packet)) }
            }
        }
    }
}
