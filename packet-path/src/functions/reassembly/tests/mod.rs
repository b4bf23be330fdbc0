//! Tests of reassembly, with real pipes and a random node for each packet.

mod model;
mod streams;

use crate::extension::{Fate, TestCluster};
use crate::nf::test_store::end;
use crate::packet::headers::tcp::flags::{ACK, SYN};
use crate::packet::{self, PacketBuilder};
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nearstate_store::splitmix::splitmix64;

pub(crate) const PASSES: &str = "passes";
pub(crate) const CLIENT: usize = 0;
pub(crate) const SERVER: usize = 1;
pub(crate) const SIDES: [Side; 2] = [Side::Inside, Side::Outside];

/// A client inside and a server outside, with the nodes between them.
pub(crate) struct Talk {
    pub(crate) cluster: TestCluster,
    seed: u64,
    /// Source and destination of each end's packets.
    pub(crate) ends: [[Endpoint; 2]; 2],
    /// The sequence number of each end's first byte. Both wrap soon.
    pub(crate) bases: [u32; 2],
    /// The bytes that each end has acknowledged.
    pub(crate) received: [u32; 2],
}

pub(crate) fn name(fate: &Fate) -> &'static str {
    match fate {
        Fate::Left(..) => PASSES,
        Fate::Dropped(reason) | Fate::Rejected(reason, _) => reason,
    }
}

impl Talk {
    pub(crate) fn new(functions: &str, tables: &str) -> Self {
        let cluster = TestCluster::new(&format!("[chain]\nfunctions = [{functions}]\n{tables}\n"));
        let ends = [[end("10.0.0.1:1000"), end("203.0.113.80:80")]; 2];
        let bases = [u32::MAX - 5, u32::MAX - 3_000];
        Self { cluster: cluster.unwrap(), seed: 1, ends, bases, received: [0; 2] }
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        splitmix64(&mut self.seed) as usize % bound
    }

    /// Opens a connection from the next port of the client.
    pub(crate) fn connect(&mut self) {
        self.ends[CLIENT][0].port += 1;
        self.shake_hands();
    }

    pub(crate) fn shake_hands(&mut self) {
        self.received = [0; 2];
        let syn = self.at(CLIENT, u32::MAX).flags(SYN).ack(0).build();
        let node = self.below(TestCluster::NODES);
        let Fate::Left(_, left) = self.cluster.send(node, Side::Inside, &syn) else {
            panic!("no SYN")
        };
        let answer = packet::parse(&left).unwrap().tuple.reversed();
        self.ends[SERVER] = [answer.source, answer.destination];
        assert_eq!(self.send(SERVER, &self.at(SERVER, u32::MAX).flags(SYN | ACK)), PASSES);
        assert_eq!(self.send(CLIENT, &self.at(CLIENT, 0)), PASSES);
    }

    /// Returns a segment without data at an offset of an end's stream.
    pub(crate) fn at(&self, from: usize, offset: u32) -> PacketBuilder {
        let [source, destination] = self.ends[from];
        let ack = self.bases[1 - from].wrapping_add(self.received[from]);
        PacketBuilder::tcp(source, destination)
            .flags(ACK)
            .seq(self.bases[from].wrapping_add(offset))
            .ack(ack)
    }

    pub(crate) fn fate(&mut self, from: usize, frame: &[u8]) -> Fate {
        let node = self.below(TestCluster::NODES);
        self.cluster.send(node, SIDES[from], frame)
    }

    pub(crate) fn send(&mut self, from: usize, packet: &PacketBuilder) -> &'static str {
        name(&self.fate(from, &packet.build()))
    }

    pub(crate) fn data(
        &mut self,
        from: usize,
        offset: usize,
        bytes: impl AsRef<[u8]>,
    ) -> &'static str {
        self.send(from, &self.at(from, offset as u32).payload(bytes.as_ref()))
    }

    /// Lets an end acknowledge so many bytes of the other one.
    pub(crate) fn acknowledge(&mut self, from: usize, bytes: usize) {
        self.received[from] = bytes as u32;
        assert_eq!(self.send(from, &self.at(from, 0)), PASSES);
    }

    pub(crate) fn kill_all(&mut self) {
        (0..TestCluster::NODES).for_each(|node| self.cluster.kill(node));
    }

    /// Whether the next packets of the client take the fast path.
    pub(crate) fn is_cached(&mut self) -> bool {
        let frame = self.at(CLIENT, 0).build();
        let shortcuts = |talk: &Self| talk.cluster.pipe_counts().event(crate::Event::Shortcuts);
        let before = shortcuts(self);
        (0..4).for_each(|_| drop(self.cluster.send(0, Side::Inside, &frame)));
        shortcuts(self) > before
    }
}
