//! Inside clients reach the services of a load balancer at their public addresses, through any
//! node.

use super::dice::Dice;
use super::nat::{NOW, pipe_in, send_at};
use super::nodes::Nodes;
use crate::counters::Event;
use crate::packet::cutter::cut;
use crate::packet::headers::tcp::flags::{ACK, SYN};
use crate::packet::{PacketBuilder, parse, parse_fragment};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use std::collections::BTreeSet;

const CHAIN: &str = r#"
    functions = ["firewall", "load-balancer"]
    [firewall]
    rules = ["allow in any to 10.0.0.0/24", "allow in any to 2001:db8:1::/64"]
    [load_balancer]
    seed = 7
    [[load_balancer.service]]
    protocol = "tcp"
    address = "198.51.100.80:80"
    backends = [{ endpoint = "10.0.0.5:8080" }, { endpoint = "10.0.0.6:8080" }]
    [[load_balancer.service]]
    protocol = "udp"
    address = "198.51.100.80:5000"
    backends = [{ endpoint = "10.0.0.5:5000" }]
    [[load_balancer.service]]
    protocol = "tcp"
    address = "[2001:db8:9::80]:80"
    backends = [{ endpoint = "[2001:db8:1::5]:8080" }]
"#;
const WEB: Endpoint = Endpoint::v4([198, 51, 100, 80], 80);
const UDP: Endpoint = Endpoint::v4([198, 51, 100, 80], 5000);

/// Sends a packet through a node. Returns its source and destination afterwards.
fn send(nodes: &mut Nodes, node: usize, tag: u64, frame: &[u8]) -> (Endpoint, Endpoint) {
    nodes.push(node, tag, Side::Inside, frame);
    nodes.run_dry();
    let Some((side, frame)) = nodes.ends.left.get(&tag) else {
        panic!("{tag} is dropped: {:?}", nodes.ends.dropped);
    };
    assert_eq!(*side, Side::Inside, "hairpins never leave outside");
    let tuple = parse(frame).expect("packets that leave are valid").tuple;
    (tuple.source, tuple.destination)
}

#[test]
fn inside_clients_reach_a_service_through_any_nodes() {
    let mut nodes = Nodes::new(3, CHAIN, 40, 64);
    let mut dice = Dice::new(3);
    let mut tag = 0;
    let mut send_next = |nodes: &mut Nodes, frame: &[u8]| {
        tag += 1;
        send(nodes, dice.roll(3) as usize, tag, frame)
    };
    // 10.0.0.5 and 10.0.0.6 are backends of the service.
    let six = |text: &str, port| Endpoint::new(text.parse().unwrap(), port);
    let hosts = [(5, 4000), (6, 4000), (7, 4000), (7, 4001), (8, 80)];
    let hosts = hosts.map(|(host, port)| (Endpoint::v4([10, 0, 0, host], port), WEB));
    let web_of_six = six("2001:db8:9::80", 80);
    let hosts_of_six = [5, 6].map(|host| (six(&format!("2001:db8:1::{host}"), 4000), web_of_six));
    for (client, web) in hosts.into_iter().chain(hosts_of_six) {
        let segment = |from, to, flags| PacketBuilder::tcp(from, to).flags(flags).build();
        let (source, backend) = send_next(&mut nodes, &segment(client, web, SYN));
        assert_eq!((source.address, backend.port), (web.address, 8080));
        let answer = segment(backend, source, SYN | ACK);
        assert_eq!(send_next(&mut nodes, &answer), (web, client));
        let more = segment(client, web, ACK);
        assert_eq!(send_next(&mut nodes, &more), (source, backend));
        let seen = &nodes.ends.left[nodes.ends.order.last().unwrap()].1;
        let kind = if client.ipv4().is_some() { (3, 3) } else { (1, 4) };
        let refusal = PacketBuilder::icmp_error(backend, kind, seen).build();
        assert_eq!(send_next(&mut nodes, &refusal), (web, client));
    }
    assert_eq!(nodes.counters().event(Event::Hairpins), 7 * 4);
}

#[test]
fn fragmented_datagrams_from_inside_reach_a_service() {
    for order in [[0, 1, 2], [2, 0, 1]] {
        let mut nodes = Nodes::new(2, CHAIN, 30, 64);
        let client = Endpoint::v4([10, 0, 0, 7], 4000);
        let whole = PacketBuilder::udp(client, UDP).ident(3).payload(&[4; 400]).build();
        let pieces = cut(&whole, 0, &[20, 40]);
        for at in order {
            nodes.push(at % 2, at as u64, Side::Inside, &pieces[at]);
        }
        nodes.run_dry();
        assert_eq!(nodes.ends.left.len(), 3, "{:?}", nodes.ends.dropped);
        for (side, frame) in nodes.ends.left.values() {
            let tuple = parse_fragment(frame).unwrap().parsed.tuple;
            assert_eq!((*side, tuple.source.address), (Side::Inside, UDP.address));
            assert_eq!(tuple.destination.ip(), Endpoint::v4([10, 0, 0, 5], 0).ip());
        }
    }
}

/// Some of a thousand clients draw a port that is already in use. The retry draws another port,
/// because the time has changed.
#[test]
fn each_client_of_a_service_has_its_own_source() {
    let mut pipe = pipe_in(CHAIN, 64, 20_000, 64);
    let mut sources = BTreeSet::new();
    for port in 1..=1000 {
        let client = Endpoint::v4([10, 0, 0, 7], port);
        let packet = PacketBuilder::udp(client, UDP).payload(b"hello").build();
        let mut tries =
            (0..5).map(|ns| send_at(&mut pipe, NOW.plus_ns(ns), &[(Side::Inside, packet.clone())]));
        let passed = tries.find(|ends| match ends.dropped[..] {
            [] => true,
            [(_, reason)] => reason != DropReason::Contention,
            _ => false,
        });
        let source = passed.unwrap().left[0].2.tuple.source;
        assert!(sources.insert(source), "client {port} shares {source}");
    }
    assert!(pipe.counters().snapshot().event(Event::ConditionsFailed) > 0, "some ports were taken");
}
