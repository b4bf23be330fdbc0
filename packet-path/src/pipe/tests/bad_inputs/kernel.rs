//! Sends the bad inputs on flows that the kernel path forwards, and compares it with the pipe.

use super::*;
use crate::kernel_path::tests::comparison::Comparison;
use crate::kernel_path::tests::kernel::with_program;
use crate::kernel_path::tests::node::{Packet, Receiver};
use crate::kernel_path::tests::talk::{BACK, THERE, Talk};
use crate::packet::headers::{tcp::PROTOCOL as TCP, udp::PROTOCOL as UDP};
use nearstate_placement::FlowTuple;

const TABLES: [fn(&Rig) -> Vec<Row>; 11] = [
    network::frames_and_headers,
    network::addresses,
    network::guarded,
    network::lands,
    network::ipv6,
    tcp::segments,
    tcp::ports,
    |rig| tcp::unexpected(rig, Pass),
    other::datagrams,
    other::errors,
    other::messages,
];

#[test]
fn program_twin_and_pipe_agree_on_bad_inputs() {
    for chain in [NAT, FIREWALL, GUARDED] {
        with_program(|| {
            let mut nodes = Comparison::new(chain, 1000);
            let mut talks = [(TCP, WEB), (UDP, NTP)].map(|(protocol, destination)| {
                let mut talk = Talk::new(OUT, FlowTuple { protocol, source: HOST, destination });
                assert!(talk.open(&mut nodes));
                talk
            });
            let [tcp, udp] = talks.map(|talk| talk.tuple(BACK).destination);
            let rig = Rig { tcp, udp, ..Rig::new(chain) };
            for (number, what, side, frame, _) in TABLES.iter().flat_map(|table| table(&rig)) {
                let direction = if side == OUT { THERE } else { BACK };
                let is_in_kernel = talks.iter_mut().all(|talk| talk.warm(&mut nodes, direction));
                assert!(is_in_kernel, "before bad input {number}, {what}");
                nodes.send(&Packet::to_node(side, frame));
            }
            nodes.finish();
        });
    }
}
