//! Lines follow the router's neighbours and gateways, and keep their addresses fresh.

use super::kernel::{Reader, with_each_reader};
use super::node::{GATEWAYS, NAT, Node, mac_of};
use super::talk::{BACK, THERE, Talk};
use crate::kernel_path::{Doubt, twin};
use crate::packet::headers::ethernet::MacAddress;
use crate::packet::headers::udp;
use crate::router::neighbours::{ChangedNeighbours, REACHABLE_MS};
use core::net::Ipv4Addr;
use nearstate_placement::Side;
use nearstate_store::table::lifetimes::MARK_NS;

const HOST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 7);
const NEW_MAC: MacAddress = MacAddress([2, 9, 9, 9, 9, 9]);
const REACHABLE_TICKS: u64 = REACHABLE_MS * 1_000_000 / MARK_NS;

fn receiver(node: &Node, talk: &mut Talk, direction: usize) -> Option<MacAddress> {
    node.run_kernel(&talk.plain(direction)).map(|left| left.receiver())
}

/// Lets the first `count` hosts from [`HOST`] on tell the router an Ethernet address.
fn introduce_hosts(node: &mut Node, count: u32, mac: MacAddress) {
    for number in (0..count).rev() {
        node.links.introduce(Side::Inside, Ipv4Addr::from_bits(HOST.to_bits() + number), mac);
    }
}

/// Sends a packet in each tick, until its line no longer holds.
fn send_until(doubt: Doubt, node: &mut Node, talk: &mut Talk, direction: usize) {
    for _ in 0..2 * REACHABLE_TICKS {
        node.wait(1);
        let packet = talk.plain(direction);
        let line = node.kernel.line_of(&packet).unwrap().line;
        if twin::check(&node.kernel.memory, node.links.now, &line).is_err() {
            return node.kernel.assert_stops(node.links.now, &packet, doubt);
        }
        assert!(node.run_kernel(&packet).is_some());
    }
    panic!("the line still holds");
}

#[test]
fn the_next_packet_goes_to_the_new_address_of_a_neighbour() {
    with_each_reader(|reader| {
        for hosts in [1, 100] {
            let mut node = Node::new(reader, NAT);
            let mut talk = Talk::in_kernel(&mut node, udp::PROTOCOL);
            introduce_hosts(&mut node, hosts, mac_of(HOST));
            assert_eq!(receiver(&node, &mut talk, BACK), Some(mac_of(HOST)));
            introduce_hosts(&mut node, hosts, NEW_MAC);
            node.round(&[]);
            assert_eq!(receiver(&node, &mut talk, BACK), Some(NEW_MAC), "{hosts} changes");
            assert_eq!(receiver(&node, &mut talk, THERE), Some(mac_of(GATEWAYS[0])));
        }
    });
}

#[test]
fn the_router_names_a_few_changed_neighbours_once() {
    let mut node = Node::new(Reader::Twin, NAT);
    let mut changes_after = |hosts, mac| {
        introduce_hosts(&mut node, hosts, mac);
        node.links.router.own.take_changed_neighbours()
    };
    assert!(changes_after(17, NEW_MAC).is_none(), "new neighbours are no changes");
    assert!(changes_after(17, NEW_MAC).is_none(), "nor is the same address");
    assert!(matches!(changes_after(17, mac_of(HOST)), Some(ChangedNeighbours::Many)));
    assert!(matches!(changes_after(16, NEW_MAC), Some(ChangedNeighbours::Few(it)) if it.is_full()));
    assert!(changes_after(0, NEW_MAC).is_none());
}

#[test]
fn the_router_requests_an_old_address_only_while_the_kernel_uses_it() {
    with_each_reader(|reader| {
        let mut node = Node::new(reader, NAT);
        let mut talk = Talk::in_kernel(&mut node, udp::PROTOCOL);
        node.wait(1);
        node.links.requested.clear();
        node.wait(2 * REACHABLE_TICKS);
        assert!(!node.links.requested.contains(&HOST));
        assert_eq!(receiver(&node, &mut talk, BACK), Some(mac_of(HOST)));
        node.wait(1);
        assert!(node.links.requested.contains(&HOST));
    });
}

#[test]
fn a_silent_neighbour_gets_no_more_packets() {
    with_each_reader(|reader| {
        let mut node = Node::new(reader, NAT);
        let mut talk = Talk::in_kernel(&mut node, udp::PROTOCOL);
        node.links.silent = Some(HOST);
        send_until(Doubt::Hop, &mut node, &mut talk, BACK);
        node.links.introduce(Side::Inside, HOST, NEW_MAC);
        assert!(talk.warm(&mut node, BACK));
        assert_eq!(receiver(&node, &mut talk, BACK), Some(NEW_MAC));
    });
}

#[test]
fn flows_move_to_the_gateway_that_answers() {
    with_each_reader(|reader| {
        let mut node = Node::new(reader, NAT);
        let mut talk = Talk::in_kernel(&mut node, udp::PROTOCOL);
        node.links.silent = Some(GATEWAYS[0]);
        send_until(Doubt::Epoch, &mut node, &mut talk, THERE);
        assert!(talk.warm(&mut node, THERE));
        assert_eq!(receiver(&node, &mut talk, THERE), Some(mac_of(GATEWAYS[1])));
    });
}
