//! A cluster for the tests of helpers: each packet goes to a random node, and nodes get killed.

use crate::counters::Event;
use crate::extension::{Fate, TestCluster};
use crate::packet::{PacketBuilder, parse};
use core::net::SocketAddr;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use nearstate_store::splitmix::splitmix64;

pub(crate) const FILTERINGS: [&str; 4] = [
    "nat.filtering = 'endpoint-independent'",
    "nat.filtering = 'address-dependent'",
    "nat.filtering = 'address-and-port-dependent'",
    "nat.mapping = 'address-and-port-dependent'",
];

pub(crate) fn end(text: &str) -> Endpoint {
    let address: SocketAddr = text.parse().unwrap();
    Endpoint::new(address.ip(), address.port())
}

/// Returns settings with these functions and further lines. A NAT44 has one address.
pub(crate) fn settings(functions: &str, more: &str) -> String {
    let functions: Vec<_> = functions.split(' ').collect();
    let nat = if functions.contains(&"nat") { "nat.addresses = ['198.51.100.1']" } else { "" };
    format!("[chain]\nfunctions = {functions:?}\n{nat}\n{more}")
}

pub(crate) struct Network {
    pub(crate) cluster: TestCluster,
    pub(crate) seed: u64,
}

impl Network {
    pub(crate) fn new(functions: &str, more: &str) -> Self {
        Self { cluster: TestCluster::new(&settings(functions, more)).unwrap(), seed: 1 }
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        splitmix64(&mut self.seed) as usize % end
    }

    pub(crate) fn kill_one(&mut self) {
        let node = self.below(TestCluster::NODES);
        self.cluster.kill(node);
    }

    /// Returns the frame that leaves, or the reason for its drop.
    pub(crate) fn send(
        &mut self,
        side: Side,
        packet: &PacketBuilder,
    ) -> Result<Vec<u8>, &'static str> {
        let node = self.below(TestCluster::NODES);
        match self.cluster.send(node, side, &packet.build()) {
            Fate::Left(_, frame) => Ok(frame),
            Fate::Dropped(reason) | Fate::Rejected(reason, _) => Err(reason),
        }
    }

    /// Returns the flow with which a packet leaves.
    pub(crate) fn flow(
        &mut self,
        side: Side,
        packet: &PacketBuilder,
    ) -> Result<FlowTuple, &'static str> {
        self.send(side, packet).map(|frame| parse(&frame).unwrap().tuple)
    }

    /// Whether the flow cache takes a packet that comes again and again.
    pub(crate) fn caches(&mut self, side: Side, packet: &PacketBuilder) -> bool {
        let before = self.cluster.pipe_counts().event(Event::Shortcuts);
        for _ in 0..4 {
            assert!(matches!(self.cluster.send(0, side, &packet.build()), Fate::Left(..)));
        }
        self.cluster.pipe_counts().event(Event::Shortcuts) > before
    }
}
