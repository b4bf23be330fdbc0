//! Nodes that load new settings at different times.

use super::dice::Dice;
use super::nodes::Nodes;
use crate::counters::Event;
use crate::packet::headers::tcp::flags;
use crate::packet::{PacketBuilder, parse};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use std::collections::BTreeMap;

/// Hosts inside may send to port 53.
const OPEN: &str = "functions = [\"firewall\"]\n[firewall]\nrules = []";
/// They may not any more.
const CLOSED: &str = "functions = [\"firewall\"]\n[firewall]\nrules = [\"deny out udp port 53\"]";

fn packet(host: u16) -> Vec<u8> {
    let [a, b] = host.to_be_bytes();
    let server = Endpoint::v4([192, 0, 2, 1], 53);
    PacketBuilder::udp(Endpoint::v4([10, 0, a, b], 4000), server).build()
}

fn nodes(count: usize, late_percent: u64) -> Nodes {
    let mut nodes = Nodes::new(count, OPEN, late_percent, 64);
    (0..count).for_each(|node| nodes.load(node, 1, OPEN));
    nodes
}

#[test]
fn a_node_with_old_settings_keeps_a_packet_until_it_has_the_new_ones() {
    let mut nodes = nodes(2, 0);
    nodes.load(0, 2, CLOSED);
    nodes.send(0, 1, Side::Inside, &packet(1));
    assert_eq!(nodes.ends.dropped.get(&1), Some(&DropReason::RuleDenied));
    nodes.send(1, 2, Side::Inside, &packet(1));
    assert!(nodes.ends.left.is_empty() && nodes.parked() == 1, "the packet waits");
    assert!(nodes.counters().event(Event::WaitsForSettings) > 0);
    nodes.load(1, 2, CLOSED);
    nodes.run_dry();
    assert_eq!(nodes.ends.dropped.get(&2), Some(&DropReason::RuleDenied));
}

#[test]
fn open_flows_go_on_at_every_node_after_a_change() {
    let mut nodes = nodes(3, 30);
    nodes.send(0, 1, Side::Inside, &packet(1));
    nodes.run_dry();
    nodes.load(1, 2, CLOSED);
    for (tag, node) in [(2, 0), (3, 1), (4, 2), (5, 1)] {
        nodes.send(node, tag, Side::Inside, &packet(1));
        nodes.run_dry();
        assert!(nodes.ends.left.contains_key(&tag), "{tag}");
    }
}

#[test]
fn a_flow_that_opens_just_before_the_marker_moves_is_seen() {
    let mut nodes = nodes(3, 100);
    [1, 2].into_iter().for_each(|node| nodes.load(node, 2, CLOSED));
    // Node 1 finds no flow, and asks for the marker.
    nodes.push(1, 1, Side::Inside, &packet(1));
    nodes.answer_next(1, 1);
    // Node 2 finds neither flow nor marker, and requests a new marker.
    nodes.push(2, 2, Side::Inside, &packet(1));
    nodes.answer_next(2, 2);
    // Node 0 opens the flow by the old settings. Then the marker moves.
    nodes.set_late(0);
    nodes.push(0, 3, Side::Inside, &packet(1));
    nodes.answer_next(2, 1);
    nodes.run_dry();
    assert_eq!(nodes.counters().event(Event::Commits), 2);
    assert_eq!((nodes.ends.left.len(), nodes.ends.dropped.len()), (3, 0));
}

/// Nodes load two changes at random times, while hosts repeat their packets at random nodes.
#[test]
fn no_flow_is_judged_by_old_settings_after_new_ones() {
    for seed in 0..60 {
        let mut dice = Dice::new(seed);
        let mut nodes = nodes(3, dice.roll(100));
        let mut versions = [1; 3];
        let mut tag = 0;
        // The highest version that has dropped a packet of a host.
        let mut denied = BTreeMap::new();
        for _ in 0..120 {
            if dice.roll(20) == 0 {
                let node = dice.roll(3) as usize;
                // Only the second version denies.
                versions[node] = 3.min(versions[node] + 1);
                nodes.load(node, versions[node], if versions[node] == 2 { CLOSED } else { OPEN });
            }
            let host = dice.roll(12) as u16;
            let node = dice.roll(3) as usize;
            tag += 1;
            nodes.send(node, tag, Side::Inside, &packet(host));
            if nodes.parked() > 0 {
                // The node waits for settings that another one has.
                let newest = *versions.iter().max().unwrap();
                versions[node] = newest;
                nodes.load(node, newest, if newest == 2 { CLOSED } else { OPEN });
            }
            nodes.run_dry();
            match nodes.ends.dropped.get(&tag) {
                Some(DropReason::RuleDenied) => {
                    denied.insert(host, ());
                }
                Some(reason) => panic!("seed {seed}: {reason}"),
                None => {
                    let is_allowed_again = versions.contains(&3);
                    assert!(
                        !denied.contains_key(&host) || is_allowed_again,
                        "seed {seed}: host {host} was denied, and an older rule lets it pass"
                    );
                }
            }
        }
    }
}

#[test]
fn a_stricter_filter_lets_open_connections_go_on() {
    let chain = |filtering: &str| {
        format!(
            "functions = [\"firewall\", \"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]\n\
             filtering = \"{filtering}\""
        )
    };
    let mut nodes = Nodes::new(2, &chain("endpoint-independent"), 0, 64);
    let [host, server, other] = [([10, 0, 0, 1], 4000), ([192, 0, 2, 1], 80), ([192, 0, 2, 2], 80)]
        .map(|(address, port)| Endpoint::v4(address, port));
    let segment = |from, to, flags| PacketBuilder::tcp(from, to).flags(flags).build();
    nodes.send(0, 1, Side::Inside, &segment(host, server, flags::SYN));
    let external = parse(&nodes.ends.left[&1].1).unwrap().tuple.source;
    nodes.send(0, 2, Side::Outside, &segment(server, external, flags::SYN | flags::ACK));
    nodes.send(0, 3, Side::Inside, &segment(host, server, flags::ACK));
    for node in 0..2 {
        nodes.load(node, 2, &chain("address-dependent"));
    }
    for (tag, node) in [(4, 0), (5, 1)] {
        // The server goes on although the host has sent nothing since the change.
        nodes.send(node, tag, Side::Outside, &segment(server, external, flags::ACK));
        assert!(nodes.ends.left.contains_key(&tag), "{:?}", nodes.ends.dropped);
    }
    nodes.send(0, 6, Side::Outside, &segment(other, external, flags::SYN));
    assert_eq!(nodes.ends.dropped.get(&6), Some(&DropReason::Filtered));
}

#[test]
fn a_parked_packet_passes_a_function_that_new_settings_put_first() {
    let chain = |filtering: &str| {
        format!(
            "functions = [\"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]\n\
             filtering = \"{filtering}\""
        )
    };
    let mut nodes = Nodes::new(1, &chain("endpoint-independent"), 0, 64);
    nodes.push(0, 1, Side::Inside, &packet(1));
    assert_eq!(nodes.parked(), 1, "it waits for its mapping");
    nodes.load(0, 2, &chain("address-dependent"));
    nodes.run_dry();
    let flow = parse(&nodes.ends.left[&1].1).unwrap().tuple;
    let answer = PacketBuilder::udp(flow.destination, flow.source).build();
    nodes.send(0, 2, Side::Outside, &answer);
    assert!(
        nodes.ends.left.contains_key(&2),
        "the filter knows the server: {:?}",
        nodes.ends.dropped
    );
}
