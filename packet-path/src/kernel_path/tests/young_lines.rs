//! The kernel forwards new TCP connections, and their entries end as without it.

use super::comparison::Comparison;
use super::kernel::{with_each_reader, with_program};
use super::node::{FIREWALL_AND_NAT, Node, Packet, Receiver};
use super::talk::{BACK, THERE, Talk};
use crate::counters::Event;
use crate::kernel_path::Doubt;
use crate::kernel_path::flow_map::Found;
use crate::kernel_path::line::NO_EPOCH;
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use crate::packet::headers::{tcp, udp};
use crate::packet::parse;
use crate::tenant_counts::KernelAccounts;
use core::sync::atomic::Ordering;
use nearstate_placement::Side;
use nearstate_store::splitmix::splitmix64;

/// Ticks after which a pipe has settled a connection, and after which the short lifetime is over.
const SETTLED_TICKS: u64 = 5;
const EXPIRED_TICKS: u64 = 160;
const HANDSHAKE: [(usize, u8); 3] = [(THERE, SYN), (BACK, SYN | ACK), (THERE, ACK)];
const CLOSE: [(usize, u8); 3] = [(BACK, FIN | ACK), (THERE, FIN | ACK), (BACK, ACK)];

fn chain(more: &str) -> String {
    format!(
        "{FIREWALL_AND_NAT}\nfirewall.check_handshake = false\n\
         timeouts.tcp_transitory_s = 5\n{more}"
    )
}

/// Returns a connection that is not open yet. The router knows the neighbours of both ends.
fn talk(node: &mut impl Receiver, port: u16) -> Talk {
    let client = format!("10.0.0.7:{port}");
    assert!(Talk::between(Side::Inside, udp::PROTOCOL, "10.0.0.7:9", "192.0.2.1:80").open(node));
    Talk::between(Side::Inside, tcp::PROTOCOL, &client, "192.0.2.1:80")
}

fn segment(talk: &Talk, (direction, flags): (usize, u8)) -> Packet {
    talk.packet(direction, &talk.builder(direction).flags(flags))
}

/// Sends segments, and returns which of them have left in the kernel.
fn send(node: &mut impl Receiver, talk: &mut Talk, segments: &[(usize, u8)]) -> Vec<bool> {
    let send = |step: &(usize, u8)| {
        let outcome = node.send(&segment(talk, *step));
        if let ((THERE, SYN), [Ok(left)]) = (*step, &outcome.ends[..]) {
            talk.0[BACK].tuple = parse(&left.bytes).unwrap().tuple.reversed();
        }
        outcome.is_in_kernel
    };
    segments.iter().map(send).collect()
}

/// Returns the entries of TCP after the short lifetime.
fn entries_left(node: &mut Node, before: u32) -> u32 {
    for _ in 0..EXPIRED_TICKS {
        node.wait(1);
    }
    node.entries() - before
}

#[test]
fn only_the_first_segment_of_each_direction_reaches_the_pipe() {
    with_each_reader(|reader| {
        for more in ["", "nat.mapping = 'address-and-port-dependent'"] {
            let mut node = Node::new(reader, &chain(more));
            let mut talk = talk(&mut node, 4000);
            let before = node.entries();
            for _ in 0..3 {
                let commits = node.counts().event(Event::Commits);
                assert_eq!(send(&mut node, &mut talk, &HANDSHAKE), [false, false, true]);
                assert!([THERE, BACK].iter().all(|it| node.send(&talk.plain(*it)).is_in_kernel));
                assert_eq!(send(&mut node, &mut talk, &CLOSE), [true; 3]);
                assert_eq!(node.counts().event(Event::Commits), commits + 1);
            }
            assert_eq!(entries_left(&mut node, before), 0);
        }
    });
}

#[test]
fn an_acknowledgement_counts_in_the_kernel_only_until_its_connection_is_settled() {
    with_each_reader(|reader| {
        for (is_acknowledged, entries) in [(true, 3), (false, 0)] {
            let mut node = Node::new(reader, &chain(""));
            let mut talk = talk(&mut node, 4000);
            let before = node.entries();
            send(&mut node, &mut talk, &HANDSHAKE[..2 + usize::from(is_acknowledged)]);
            assert_eq!(send(&mut node, &mut talk, &[(BACK, ACK)]), [true]);
            node.wait(SETTLED_TICKS);
            let late = segment(&talk, (THERE, ACK));
            let line = node.kernel.line_of(&late).unwrap().line;
            assert!(!node.kernel.memory.is_current(&line) && node.run_kernel(&late).is_none());
            assert_eq!(entries_left(&mut node, before), entries);
            assert_eq!(talk.warm(&mut node, THERE), is_acknowledged);
            assert_eq!(send(&mut node, &mut talk, &[(THERE, FIN | ACK)]), [false]);
        }
    });
}

#[test]
fn an_ended_line_stays_ended_when_its_tenant_is_removed() {
    with_each_reader(|reader| {
        let mut node = Node::new(reader, &chain(""));
        let mut talk = talk(&mut node, 4000);
        send(&mut node, &mut talk, &HANDSHAKE);
        let packet = talk.plain(THERE);
        let Found { place, line } = node.kernel.line_of(&packet).unwrap();
        place.end(place.version());
        let epoch = node.kernel.memory.accounts(line.pipe).epoch(KernelAccounts::DEFAULT);
        epoch.store(NO_EPOCH.into(), Ordering::Release);
        node.kernel.assert_stops(node.links.now, &packet, Doubt::Epoch);
    });
}

#[test]
fn a_function_with_its_own_entries_gets_all_steps() {
    with_each_reader(|reader| {
        let inspecting = chain("").replace("'nat']", "'reassembly', 'nat']");
        for chain in [inspecting, chain("nat.filtering = 'address-and-port-dependent'")] {
            let mut node = Node::new(reader, &chain);
            let mut talk = talk(&mut node, 4000);
            assert_eq!(send(&mut node, &mut talk, &[HANDSHAKE[0], HANDSHAKE[2]]), [false; 2]);
        }
    });
}

#[test]
fn program_twin_and_pipe_agree_on_any_course_of_a_young_connection() {
    const FLAGS: [u8; 9] = [ACK, ACK, ACK, FIN | ACK, FIN | ACK, FIN, SYN, SYN | ACK, RST | ACK];
    for (seed, more) in (0..).zip(["", "nat.mapping = 'address-and-port-dependent'"]) {
        with_program(|| {
            let mut seed = seed;
            let mut below = |end: usize| splitmix64(&mut seed) as usize % end;
            let mut nodes = Comparison::new(&chain(more), 2000);
            for port in 4000..4300 {
                let mut talk = talk(&mut nodes, port);
                send(&mut nodes, &mut talk, &HANDSHAKE[..=below(3)]);
                for _ in 0..below(8) {
                    send(&mut nodes, &mut talk, &[(below(2), FLAGS[below(FLAGS.len())])]);
                    nodes.wait(below(8) as u64 / 6);
                }
            }
            assert!(nodes.expire(EXPIRED_TICKS) > 0);
            assert!(nodes.in_kernel > 300, "{} of {}", nodes.in_kernel, nodes.frames);
        });
    }
}
