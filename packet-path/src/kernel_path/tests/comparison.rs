//! Gives the same frames to three nodes: one with the program, one with the twin, and one with only
//! a pipe. Compares them after each frame.

use super::kernel::Reader;
use super::node::{End, Node, Outcome, Packet, Receiver, SHARD};
use crate::counters::Event;
use crate::kernel_path::flow_map::Found;
use crate::packet::integers::{get_u16, set_u16};
use crate::packet::offload::Transport;
use crate::packet::parse;
use crate::state_access::Access;
use crate::verdict::DropReason;
use core::sync::atomic::Ordering;
use nearstate_store::Machine as _;

/// See the module documentation.
pub(crate) struct Comparison {
    program: Node,
    twin: Node,
    pipe: Node,
    pub(super) frames: u64,
    pub(super) in_kernel: u64,
    /// Frames that left in the kernel with a wrong checksum.
    pub(super) damaged: u64,
}

/// Checks that two nodes have counted the same packets, bytes and drops.
pub(super) fn assert_same_counts(node: &Node, reference: &Node) {
    use Event::{BytesIn, BytesOut, Commits, PacketsIn, PacketsOut};
    let [found, expected] = [node, reference].map(|node| {
        let counts = node.counts();
        let events = [PacketsIn, PacketsOut, BytesIn, BytesOut, Commits].map(|it| counts.event(it));
        (events, counts.drop_reasons().collect::<Vec<_>>())
    });
    assert_eq!(found, expected);
}

/// Checks that the entries of a packet's line have the same tallies at both nodes.
pub(super) fn assert_same_tallies(node: &Node, reference: &Node, packet: &Packet) {
    let spots = node.kernel.line_of(packet).into_iter().flat_map(|found| found.line.reads.spots);
    for spot in spots {
        let tally = |node: &Node| node.kernel.memory.export(SHARD).unwrap().tally(spot);
        assert_eq!(tally(node), tally(reference), "{packet:02x?}");
    }
}

/// Corrects the checksum of TCP or UDP. Returns by how much it was wrong.
fn correct(packet: &mut Packet) -> u32 {
    let transport = Transport::find(&packet.bytes).unwrap();
    let at = transport.checksum_at().unwrap();
    let wrong = get_u16(&packet.bytes, at);
    // A checksum of 0 would stay.
    set_u16(&mut packet.bytes, at, 1);
    transport.write_checksum(&mut packet.bytes);
    (0xffff + u32::from(wrong) - u32::from(get_u16(&packet.bytes, at))) % 0xffff
}

impl Comparison {
    pub(crate) fn new(chain: &str, capacity: u32) -> Self {
        let [program, twin, pipe] = [Some(Reader::Program), Some(Reader::Twin), None]
            .map(|reader| Node::with_capacity(reader, chain, capacity));
        Self { program, twin, pipe, frames: 0, in_kernel: 0, damaged: 0 }
    }

    fn on_all<T: PartialEq + core::fmt::Debug>(&mut self, step: impl Fn(&mut Node) -> T) -> T {
        let expected = step(&mut self.pipe);
        assert_eq!(step(&mut self.program), expected, "the node with the program");
        assert_eq!(step(&mut self.twin), expected, "the node with the twin");
        expected
    }

    /// Lets ticks of the marks pass.
    pub(super) fn wait(&mut self, ticks: u64) {
        self.on_all(|node| (node.wait(ticks), node.entries()));
    }

    /// Compares a frame that has left in the kernel with what the pipe sends.
    fn compare_with_pipe(&mut self, packet: &Packet, left: &Packet) -> Vec<End> {
        let (mut packet, mut left) = (packet.clone(), left.clone());
        if parse(&packet.bytes) == Err(DropReason::BadChecksum) {
            self.damaged += 1;
            assert_eq!(correct(&mut left), correct(&mut packet), "{packet:02x?}");
        }
        let ends = self.pipe.round(core::slice::from_ref(&packet));
        assert!(ends == [Ok(left.clone())], "{packet:02x?}\nkernel: {left:02x?}\n{ends:02x?}");
        ends
    }

    /// Compares what is too slow to compare after each frame.
    pub(crate) fn finish(&mut self) {
        assert_same_counts(&self.program, &self.pipe);
        let reads = |node: &Node| node.counts().accesses(Access::Local);
        assert_eq!(reads(&self.program), reads(&self.pipe));
        assert_eq!(self.program.kernel.memory.counts().packets, self.in_kernel);
        self.on_all(|node| node.pipe.access_mut().0.machine().state_hash());
        let [program, twin] = [&self.program, &self.twin].map(|node| {
            node.kernel.memory.lines.words().iter().map(|word| word.load(Ordering::Relaxed))
        });
        assert!(program.eq(twin), "program and twin leave the same flow map");
    }

    /// Checks the last-seen marks: entries expire at the same times on all nodes. Returns how many
    /// have expired.
    pub(super) fn expire(&mut self, ticks: u64) -> u32 {
        let before = self.pipe.entries();
        for _ in 0..ticks / 8 {
            self.wait(8);
        }
        before - self.pipe.entries()
    }
}

impl Receiver for Comparison {
    fn send(&mut self, packet: &Packet) -> Outcome {
        let left = self.program.run_kernel(packet);
        let of_twin = self.twin.run_kernel(packet);
        assert!(left == of_twin, "{packet:02x?}\nprogram: {left:02x?}\ntwin: {of_twin:02x?}");
        let [program, twin] = [&self.program, &self.twin].map(|node| {
            let soft_state = |Found { place, .. }| (place.gate(), place.next_number());
            node.kernel.line_of(packet).map(soft_state)
        });
        assert_eq!(program, twin, "{packet:02x?}");
        let ends = match &left {
            Some(left) => self.compare_with_pipe(packet, left),
            None => self.on_all(|node| node.round(core::slice::from_ref(packet))),
        };
        assert_same_tallies(&self.program, &self.pipe, packet);
        assert_same_tallies(&self.twin, &self.pipe, packet);
        self.frames += 1;
        self.in_kernel += u64::from(left.is_some());
        Outcome { is_in_kernel: left.is_some(), ends }
    }
}
