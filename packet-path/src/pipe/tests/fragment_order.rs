//! Whole packets and fragments of a flow keep their order.

use super::dice::Dice;
use super::fragments::{NAT, host, pieces};
use super::nodes::Nodes;
use crate::counters::Event;
use crate::nf::test_store::end;
use crate::packet::{PacketBuilder, parse};
use nearstate_placement::Side;
use nearstate_store::Endpoint;

const NAT64: &str = "functions = ['nat64']\n[nat64]\nprefix = '2001:db8:64::/96'\n\
                     addresses = ['198.19.0.0/28']";
const BALANCER: &str = "functions = ['load-balancer']\n[[load_balancer.service]]\n\
                        protocol = 'udp'\naddress = '192.0.2.1:53'\n\
                        backends = [{ endpoint = '10.0.0.9:53' }]";

/// Sends datagrams in random bursts, with answers of the store in between, and checks their order.
/// With `is_reversed`, the fragments of a datagram come from the last to the first.
fn check_order(
    nodes: &mut Nodes,
    dice: &mut Dice,
    side: Side,
    ends: [Endpoint; 2],
    is_reversed: bool,
) {
    let mut frames = Vec::new();
    for ident in 1..=20 {
        let whole = PacketBuilder::udp(ends[0], ends[1]).ident(ident).payload(&[0; 400]).build();
        let mut parts =
            if dice.roll(2) == 0 { pieces(&whole, ident.into(), 15) } else { vec![whole] };
        if is_reversed {
            parts.reverse();
        }
        frames.extend(parts.into_iter().map(|part| (ident, part)));
    }
    nodes.ends.order.clear();
    let first = nodes.ends.left.len() as u64;
    let tagged: Vec<_> =
        (first..).zip(&frames).map(|(tag, (_, frame))| (tag, side, &frame[..])).collect();
    let mut rest = &tagged[..];
    while !rest.is_empty() {
        let burst = rest.split_off(..rest.len().min(1 + dice.roll(6) as usize)).unwrap();
        nodes.push_burst(0, burst);
        if dice.roll(3) == 0 {
            nodes.settle();
        }
    }
    nodes.run_dry();
    let order = &nodes.ends.order;
    assert_eq!(order.len(), frames.len(), "{:?}", nodes.ends.dropped);
    let datagram = |tag: &u64| frames[(tag - first) as usize].0;
    assert!(order.iter().map(datagram).is_sorted(), "{order:?}");
}

#[test]
fn whole_and_fragmented_datagrams_of_a_flow_keep_their_order() {
    let fixed = format!("{NAT}\n[[nat.static]]\nexternal = '203.0.113.9'\ninside = '10.0.0.1'");
    let ipv4 = ["10.0.0.1:1000", "192.0.2.1:53"];
    let ipv6 = ["[2001:db8:1::1]:1000", "[2001:db8:64::c000:201]:53"];
    let rows = [
        (NAT, Side::Inside, ipv4),
        ("functions = ['firewall']", Side::Inside, ipv6),
        (NAT64, Side::Inside, ipv6),
        (BALANCER, Side::Outside, ["198.51.100.1:1000", "192.0.2.1:53"]),
        // These two flows have no state.
        (NAT, Side::Inside, ipv6),
        (&fixed, Side::Inside, ipv4),
    ];
    for (chain, side, ends) in rows {
        for seed in 0..12 {
            let mut dice = Dice::new(seed);
            let mut nodes = Nodes::new(1, chain, [0, 50, 100][seed as usize % 3], 512);
            let [from, to] = ends.map(end);
            nodes.send(0, 0, side, &PacketBuilder::udp(from, to).build());
            let left = parse(&nodes.ends.left[&0].1).unwrap().tuple;
            let is_reversed = seed >= 9;
            check_order(&mut nodes, &mut dice, side, [from, to], is_reversed);
            assert!(is_reversed || nodes.ends.order.is_sorted(), "fragments keep their order too");
            let back = [left.destination, left.source];
            check_order(&mut nodes, &mut dice, side.opposite(), back, is_reversed);
        }
    }
}

#[test]
fn whole_and_fragmented_hairpins_keep_their_order() {
    for seed in 0..12 {
        let mut nodes = Nodes::new(1, NAT, [0, 50, 100][seed as usize % 3], 512);
        let server = end("192.0.2.1:53");
        nodes.send(0, 0, Side::Inside, &PacketBuilder::udp(host(1, 1000), server).build());
        let external = parse(&nodes.ends.left[&0].1).unwrap().tuple.source;
        let ends = [host(2, 2000), external];
        check_order(&mut nodes, &mut Dice::new(seed), Side::Inside, ends, false);
        assert!(nodes.counters().event(Event::Hairpins) >= 20);
    }
}
