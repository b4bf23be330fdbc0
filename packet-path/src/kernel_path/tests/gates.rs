//! Flows change between pipe and kernel without a change of their order or of their protection.

use super::kernel::{Reader, with_each_reader, with_program};
use super::long_frames::segments_of;
use super::node::{FIREWALL_AND_NAT, NAT, Node, Packet, Receiver};
use super::talk::{BACK, THERE, Talk};
use crate::kernel_path::gate::Gate;
use crate::packet::headers::tcp::flags::RST;
use crate::packet::headers::{tcp, udp};
use crate::pipe::kernel_offers::RoundEnd;
use crate::tail::TailSize;
use core::sync::atomic::Ordering;
use nearstate_placement::Side;

/// A node with a flow, and the packets that the kernel has given to its pipe.
struct Queue {
    node: Node,
    talk: Talk,
    waiting: Vec<Packet>,
}

impl Queue {
    fn new(reader: Reader, protocol: u8) -> Self {
        let mut node = Node::new(reader, FIREWALL_AND_NAT);
        Self { talk: Talk::in_kernel(&mut node, protocol), node, waiting: Vec::new() }
    }

    #[track_caller]
    fn push(&mut self, packet: Packet) {
        assert_eq!(self.node.run_kernel(&packet), None, "the packet overtakes");
        self.waiting.push(packet);
    }

    #[track_caller]
    fn push_plain(&mut self, count: usize) {
        for _ in 0..count {
            let packet = self.talk.plain(THERE);
            self.push(packet);
        }
    }

    fn push_exception(&mut self) {
        self.push(self.talk.packet(THERE, &self.talk.builder(THERE).ip_options(&[148, 4, 0, 0])));
    }

    /// Lets the pipe send the oldest packets. Returns whether the gate is open then.
    fn opens_after(&mut self, count: usize) -> bool {
        let packets: Vec<_> = self.waiting.drain(..count).collect();
        assert!(self.node.round(&packets).iter().all(Result::is_ok));
        let packet = self.talk.packet(THERE, &self.talk.builder(THERE));
        self.node.kernel.line_of(&packet).unwrap().place.gate() == Gate::Open
    }

    /// Leaves a closed gate and an empty pipe.
    fn close(&mut self) {
        self.push_exception();
        assert!(!self.opens_after(1), "only a plain packet opens a gate");
    }
}

#[test]
fn a_gate_opens_after_the_last_packet_in_the_pipe() {
    with_each_reader(|reader| {
        for protocol in [tcp::PROTOCOL, udp::PROTOCOL] {
            let mut queue = Queue::new(reader, protocol);
            queue.close();
            queue.push_plain(3);
            assert!(!queue.opens_after(2));
            queue.push_plain(1);
            assert!(!queue.opens_after(1) && queue.opens_after(1), "queued packets");

            queue.close();
            queue.push_plain(2);
            queue.waiting.pop();
            assert!(!queue.opens_after(1));
            queue.push_plain(1);
            assert!(queue.opens_after(1), "the next packet replaces a lost one");

            queue.close();
            queue.push_plain(1);
            queue.push_exception();
            assert!(!queue.opens_after(1));
            queue.push_plain(1);
            assert!(!queue.opens_after(1) && queue.opens_after(1), "an exception in the queue");

            queue.close();
            queue.push_plain(1);
            queue.node.round_until(RoundEnd::Behind, &core::mem::take(&mut queue.waiting));
            assert!(!queue.opens_after(0));
            queue.push_plain(1);
            assert!(queue.opens_after(1), "a port that was behind");

            assert!(queue.node.run_kernel(&queue.talk.plain(THERE)).is_some());
            assert_eq!(queue.node.kernel.memory.counts().overtakings, 0);
        }
    });
}

#[test]
fn a_gate_opens_however_segments_are_merged_or_cut_on_their_way_to_the_pipe() {
    with_program(|| {
        let mut queue = Queue::new(Reader::Program, tcp::PROTOCOL);
        let builder = queue.talk.builder(THERE).payload(&[1; 2500]);
        let long = Packet { segment_bytes: 1000, ..queue.talk.packet(THERE, &builder) };
        let segments = segments_of(&long);
        for arriving in [vec![long], segments.clone()] {
            queue.close();
            arriving.iter().for_each(|packet| queue.push(packet.clone()));
            queue.waiting = segments.clone();
            assert!(!queue.opens_after(2) && queue.opens_after(1), "single segments");

            queue.close();
            arriving.iter().for_each(|packet| queue.push(packet.clone()));
            queue.waiting = segments[..1].to_vec();
            queue.node.links.tail =
                TailSize { segments: 2, payload_bytes: 1500, segment_bytes: 1000 };
            assert!(queue.opens_after(1), "a head with a tail");
            queue.node.links.tail = TailSize::NONE;
        }
    });
}

#[test]
fn a_standing_queue_ends_with_a_counted_overtaking() {
    with_each_reader(|reader| {
        for (protocol, rounds) in [(tcp::PROTOCOL, 1), (udp::PROTOCOL, 15)] {
            let mut queue = Queue::new(reader, protocol);
            queue.close();
            queue.push_plain(2);
            for _ in 0..rounds {
                assert!(!queue.opens_after(1));
                queue.push_plain(1);
                queue.node.wait(1);
            }
            assert!(queue.opens_after(1));
            assert_eq!(queue.node.kernel.memory.counts().overtakings, 1);
        }
    });
}

#[test]
fn a_short_flow_gets_no_line() {
    let mut node = Node::new(Reader::Twin, NAT);
    let mut talk = Talk::between(Side::Inside, udp::PROTOCOL, "10.0.0.7:4000", "192.0.2.1:5000");
    assert!(talk.open(&mut node));
    (0..6).for_each(|_| drop(node.send(&talk.plain(THERE))));
    assert_eq!(node.kernel.memory.counts().lines_added, 0);
    assert!(talk.warm(&mut node, THERE));
    assert_eq!(node.kernel.memory.counts().lines_added, 1);
}

#[test]
fn only_a_reset_with_the_number_after_the_kernels_last_segment_ends_a_mapping() {
    with_each_reader(|reader| {
        for is_genuine in [false, true] {
            let mut node = Node::new(reader, NAT);
            let mut talk = Talk::in_kernel(&mut node, tcp::PROTOCOL);
            // The forged reset has the last number that the pipe has seen.
            node.send(&talk.packet(BACK, &talk.builder(BACK).ttl(1)));
            assert!(!node.send(&talk.plain(BACK)).is_in_kernel);
            let forged = talk.builder(BACK);
            (0..3).for_each(|_| assert!(node.send(&talk.plain(BACK)).is_in_kernel));
            let reset = if is_genuine { talk.builder(BACK) } else { forged }.flags(RST);
            assert!(matches!(node.send(&talk.packet(BACK, &reset)).ends[..], [Ok(_)]));
            // About eleven minutes.
            (0..100).for_each(|_| drop(node.wait(100)));
            assert_eq!(node.entries() == 0, is_genuine);
        }
    });
}

#[test]
fn the_pipe_follows_the_sequence_numbers_again_when_the_program_is_gone() {
    let mut node = Node::new(Reader::Twin, NAT);
    let mut talk = Talk::in_kernel(&mut node, tcp::PROTOCOL);
    node.kernel.memory.is_displaced.store(true, Ordering::Relaxed);
    node.round(&[talk.plain(BACK)]);
    node.round(&[talk.packet(BACK, &talk.builder(BACK).flags(RST))]);
    (0..100).for_each(|_| drop(node.wait(100)));
    assert_eq!(node.entries(), 0, "the reset was genuine");
}
