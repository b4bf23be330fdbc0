//! Detours in the program, in its twin and in the pipe.

use super::kernel::{Reader, with_each_reader};
use super::node::{FOREVER, LINKS, NAT, Node, Packet, Receiver, SHARD, SLOTS};
use super::talk::WARMING_MAX;
use crate::counters::ExtraEvent;
use crate::packet::PacketBuilder;
use crate::packet::cutter::cut;
use crate::packet::headers::ethernet::MacAddress;
use crate::router::detours::{MemberAddress, OwnerRoute};
use core::net::SocketAddr;
use nearstate_placement::Side;
use nearstate_store::{Endpoint, Time};

const OWNER: MacAddress = MacAddress([6, 0, 0, 0, 0, 2]);
const V4: [&str; 2] = ["10.0.0.7:4000", "192.0.2.1:53"];
const V6: [&str; 2] = ["[2001:db8:1::7]:4000", "[2001:db8:2::9]:53"];

fn node(reader: Reader, chain: &str) -> Node {
    let mut node = Node::new(reader, chain);
    let table = node.kernel.memory.detours.clone();
    table.set_on(true);
    table.set_slots(&[SHARD.0; SLOTS as usize]);
    table.add_member(MemberAddress { side: Side::Inside, mac: OWNER });
    node.links.router.set_detours(table);
    set_way(&node, FOREVER);
    node
}

fn set_way(node: &Node, until: Time) {
    let way = OwnerRoute { macs: [Some(OWNER), None], until };
    node.kernel.memory.detours.set_way(node.links.now, SHARD, way);
}

fn datagram(ends: [&str; 2]) -> Packet {
    let [from, to] = ends.map(|end| end.parse::<SocketAddr>().unwrap());
    let [from, to] = [from, to].map(|end| Endpoint::new(end.ip(), end.port()));
    Packet::to_node(Side::Inside, PacketBuilder::udp(from, to).payload(&[7; 400]).build())
}

fn addressed(packet: &Packet, from: MacAddress, to: MacAddress) -> Packet {
    Packet { bytes: [&to.0, &from.0, &packet.bytes[12..]].concat(), ..packet.clone() }
}

/// Sends a packet until the kernel has its flow. Checks that only its Ethernet addresses change.
fn warm(node: &mut Node, packet: &Packet) {
    let expected = [Ok(addressed(packet, LINKS[0].node_mac, OWNER))];
    let outcomes: Vec<_> = (0..WARMING_MAX).map(|_| node.send(packet)).collect();
    assert!(outcomes.iter().all(|outcome| outcome.ends == expected), "{outcomes:02x?}");
    assert!(!outcomes[0].is_in_kernel && outcomes[WARMING_MAX - 1].is_in_kernel);
}

fn passes_here(node: &mut Node, packet: &Packet) -> bool {
    matches!(&node.send(packet).ends[..], [Ok(left)] if left.side == Side::Outside)
}

#[test]
fn program_twin_and_pipe_take_the_same_detours() {
    with_each_reader(|reader| {
        for ends in [V4, V6] {
            let (mut node, packet) = (node(reader, "functions = ['firewall']"), datagram(ends));
            warm(&mut node, &packet);
            let in_kernel = node.kernel.memory.counts().detoured;
            assert_eq!(in_kernel > 0, reader == Reader::Program);
            // The owner's map says that this node is the owner.
            let returned = addressed(&packet, OWNER, LINKS[0].node_mac);
            assert!((0..WARMING_MAX).all(|_| passes_here(&mut node, &returned)));
            if reader == Reader::Program {
                assert!(node.kernel.memory.counts().detours_received > 0);
                assert_eq!(node.counts().extra(ExtraEvent::DetoursReceived), WARMING_MAX as u64);
            }
        }
    });
}

#[test]
fn a_detour_ends_with_its_way() {
    with_each_reader(|reader| {
        let (mut node, packet) = (node(reader, NAT), datagram(V4));
        warm(&mut node, &packet);
        set_way(&node, node.links.now);
        assert!(passes_here(&mut node, &packet));
    });
}

#[test]
fn fragments_stay_and_later_packets_do_not_overtake_them() {
    let (mut node, packet) = (node(Reader::Twin, NAT), datagram(V4));
    warm(&mut node, &packet);
    let fragments = cut(&packet.bytes, 1, &[20]).into_iter();
    let mut all: Vec<_> = fragments.map(|it| Packet::to_node(Side::Inside, it)).collect();
    all.push(packet);
    assert!(all.iter().all(|packet| node.run_kernel(packet).is_none()));
    let ends = node.round(&all);
    let sides: Vec<_> = ends.into_iter().map(|end| end.unwrap().side).collect();
    assert_eq!(sides, [Side::Outside; 3]);
}
