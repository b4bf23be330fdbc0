//! The program forwards a long TCP frame as the pipe forwards its segments.

use super::comparison::{assert_same_counts, assert_same_tallies};
use super::kernel::{Reader, with_program};
use super::node::{FIREWALL_AND_NAT, MTUS, Node, Outcome, Packet, Receiver};
use super::talk::{BACK, THERE, Talk};
use crate::frame::Frame;
use crate::packet::headers::ethernet::HEADER_BYTES as IP;
use crate::packet::headers::{tcp, udp};
use crate::packet::offload::Segments;
use crate::packet::parse;
use nearstate_placement::Side;

/// Returns the segments of a frame, as a network card cuts it.
pub(super) fn segments_of(long: &Packet) -> Vec<Packet> {
    let Ok(mut segments) = Segments::of(&long.bytes, long.segment_bytes.into()) else {
        return vec![long.clone()];
    };
    let mut frame = Frame { side: long.side, ..Frame::new() };
    let next = || {
        (!segments.is_over()).then(|| {
            segments.cut(&long.bytes, &mut frame);
            Packet::of(&frame)
        })
    };
    core::iter::from_fn(next).collect()
}

/// A node with the program, and one with only a pipe. Pipes get single segments.
struct Pair {
    program: Node,
    pipe: Node,
}

impl Receiver for Pair {
    fn send(&mut self, packet: &Packet) -> Outcome {
        let segments = segments_of(packet);
        let left = self.program.run_kernel(packet);
        let ends = match &left {
            Some(left) => {
                parse(&left.bytes).expect("the checksums of the long frame are right");
                segments_of(left).into_iter().map(Ok).collect()
            }
            None => self.program.round(&segments),
        };
        assert_eq!(ends, self.pipe.round(&segments));
        assert_same_tallies(&self.program, &self.pipe, packet);
        assert_same_counts(&self.program, &self.pipe);
        Outcome { is_in_kernel: left.is_some(), ends }
    }
}

#[test]
fn a_long_frame_counts_as_its_segments_and_each_must_fit_the_mtu() {
    for (chain, client, server) in [
        (FIREWALL_AND_NAT, "10.0.0.7:4000", "192.0.2.1:80"),
        ("functions = ['firewall']", "[2001:db8:1::7]:4000", "[2001:db8:7::1]:80"),
    ] {
        with_program(|| {
            let [program, pipe] =
                [Some(Reader::Program), None].map(|it| Node::with_capacity(it, chain, 1000));
            let mut nodes = Pair { program, pipe };
            let mut talk = Talk::between(Side::Inside, tcp::PROTOCOL, client, server);
            assert!(talk.open(&mut nodes));
            for direction in [THERE, BACK] {
                let headers = talk.builder(direction).build().len() - IP;
                let most = MTUS[1 - direction] - headers;
                for (payload, segment_bytes, is_in_kernel) in [
                    (3000, 1000, true),
                    (3001, 1000, true),
                    (100, 1000, true),
                    (100, most + 1, true),
                    (3000, most, true),
                    (3000, most + 1, false),
                ] {
                    assert!(talk.warm(&mut nodes, direction));
                    let builder = talk.builder(direction).payload(&vec![5; payload]);
                    let segment_bytes = segment_bytes as u16;
                    let long = Packet { segment_bytes, ..talk.packet(direction, &builder) };
                    assert_eq!(nodes.send(&long).is_in_kernel, is_in_kernel, "{segment_bytes}");
                    let line = nodes.program.kernel.line_of(&long).unwrap();
                    let next = talk.0[direction].next.wrapping_add(payload as u32);
                    assert_eq!(line.place.next_number(), next);
                }
            }
            let kernel = &nodes.program.kernel;
            let counts = kernel.memory.counts();
            assert_eq!(counts.long_frames, 6);
            let slot = kernel.line_of(&talk.plain(THERE)).unwrap().line.reads.spots[0].slot();
            let arrivals: Vec<_> = kernel.memory.take_arrivals().collect();
            assert_eq!(arrivals, [(slot, counts.packets as u32)]);
        });
    }
}

#[test]
fn long_frames_of_udp_and_long_frames_with_padding_go_to_the_pipe() {
    with_program(|| {
        for (protocol, padding) in [(udp::PROTOCOL, 0), (tcp::PROTOCOL, 2)] {
            let mut node = Node::new(Reader::Program, FIREWALL_AND_NAT);
            let talk = Talk::in_kernel(&mut node, protocol);
            let builder = talk.builder(THERE).payload(&[5; 1000]).padding(padding);
            let single = talk.packet(THERE, &builder);
            assert!(node.run_kernel(&single).is_some());
            assert_eq!(node.run_kernel(&Packet { segment_bytes: 500, ..single }), None);
        }
    });
}
