//! Protocols without ports in whole pipes, at several nodes: GRE, ESP, SCTP and all others.

use super::nodes::Nodes;
use crate::counters::Event;
use crate::packet::cutter::cut;
use crate::packet::headers::tcp::flags::SYN;
use crate::packet::{PacketBuilder, parse};
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use std::collections::BTreeSet;

const IN: Side = Side::Outside;
const OUT: Side = Side::Inside;
const FIREWALL: &str = "functions = [\"firewall\"]";
const PROTOCOLS: [u8; 8] = [4, 41, 47, 50, 51, 89, 132, 253];

/// Three nodes. Half of their requests are answered late.
struct Net {
    nodes: Nodes,
    tag: u64,
}

impl Net {
    fn new(chain: &str) -> Self {
        Self { nodes: Nodes::new(3, chain, 50, 64), tag: 0 }
    }

    /// Sends a packet through a node. Returns the packet that leaves.
    fn send(&mut self, node: usize, side: Side, frame: &[u8]) -> Result<Vec<u8>, DropReason> {
        self.tag += 1;
        self.nodes.push(node, self.tag, side, frame);
        self.nodes.run_dry();
        match self.nodes.ends.left.get(&self.tag) {
            Some((left_on, frame)) => {
                assert_eq!(*left_on, side.opposite());
                Ok(frame.clone())
            }
            None => Err(self.nodes.ends.dropped[&self.tag]),
        }
    }
}

fn end(text: &str) -> Endpoint {
    Endpoint::new(text.parse().unwrap(), 0)
}

/// For each IP version: an inside host, an outside host, a router between them, and the type and
/// code of its error about a long packet.
fn families() -> [(Endpoint, Endpoint, Endpoint, (u8, u8)); 2] {
    [
        (end("10.0.0.1"), end("192.0.2.1"), end("203.0.113.1"), (3, 4)),
        (end("2001:db8::1"), end("2001:db8:f::2"), end("2001:db8:e::1"), (2, 0)),
    ]
}

#[test]
fn a_flow_of_any_protocol_from_inside_passes_a_firewall_both_ways() {
    for (host, remote, router, too_big) in families() {
        for protocol in PROTOCOLS {
            let mut net = Net::new(FIREWALL);
            let there = PacketBuilder::other(host, remote, protocol).payload(&[7; 90]).build();
            let back = PacketBuilder::other(remote, host, protocol).payload(&[8; 9]).build();
            let error = PacketBuilder::icmp_error(router, too_big, &there).build();
            let is_ipsec = remote.ipv4().is_none() && [50, 51].contains(&protocol);
            if !is_ipsec {
                assert_eq!(net.send(0, IN, &back), Err(DropReason::NoState), "{protocol}");
                assert_eq!(net.send(0, IN, &error), Err(DropReason::IcmpUnrelated), "{protocol}");
            }
            for (node, side, frame) in [(1, OUT, &there), (2, IN, &back), (0, IN, &error)] {
                assert_eq!(net.send(node, side, frame).as_ref(), Ok(frame), "{protocol}");
            }
            assert_eq!(net.nodes.entries(), 1);
        }
    }
}

/// RFC 6092 REC-22: an outside IPv6 host begins an IPsec tunnel.
#[test]
fn an_ipv6_host_outside_can_begin_an_ipsec_tunnel() {
    let mut net = Net::new("functions = [\"firewall\"]\n[firewall]\nrules = [\"allow out any\"]");
    let (_, remote, ..) = families()[1];
    let host = end("2001:db8::1");
    let key_exchange = |from, to| {
        let at = |end: Endpoint| Endpoint { port: 500, ..end };
        PacketBuilder::udp(at(from), at(to)).payload(&[1; 28]).build()
    };
    let esp = |from, to| PacketBuilder::other(from, to, 50).payload(&[2; 48]).build();
    let frames = [
        (IN, key_exchange(remote, host)),
        (OUT, key_exchange(host, remote)),
        (IN, esp(remote, host)),
        (OUT, esp(host, remote)),
    ];
    for (node, (side, frame)) in frames.iter().enumerate() {
        assert_eq!(net.send(node % 3, *side, frame).as_ref(), Ok(frame));
    }
}

/// An IPv4 fragment of a protocol without ports has all needed information. An IPv6 fragment may
/// have its own extension headers (RFC 8200 section 4.5), so it follows the first one of its
/// datagram.
#[test]
fn fragments_without_ports_pass_in_any_order() {
    for (host, remote, ..) in families() {
        let mut net = Net::new(FIREWALL);
        let whole = PacketBuilder::other(host, remote, 50).payload(&[7; 90]).build();
        let pieces = cut(&whole, 9, &[4, 8]);
        for (node, piece) in pieces.iter().enumerate().rev() {
            net.nodes.push(node, node as u64, OUT, piece);
        }
        net.nodes.run_dry();
        for (tag, piece) in (0..).zip(&pieces) {
            assert_eq!(net.nodes.ends.left[&tag], (IN, piece.clone()));
        }
        let looked_at = if host.ipv4().is_some() { 0 } else { pieces.len() as u64 };
        assert_eq!(net.nodes.counters().event(Event::Fragments), looked_at);
    }
}

const NAT: &str = "functions = [\"firewall\", \"nat\"]\n[nat]\naddresses = [\"198.19.0.0/28\"]";

fn source(frame: &[u8]) -> Endpoint {
    parse(frame).expect("packets that leave are valid").tuple.source
}

/// Hosts that set up a tunnel over UDP or TCP (IPsec, PPTP) must have the same address in both.
#[test]
fn a_tunnel_and_the_ports_of_its_host_have_one_external_address() {
    let mut net = Net::new(NAT);
    for last in 1..40 {
        let host = Endpoint::v4([10, 0, 0, last], 0);
        let remote = Endpoint::v4([192, 0, 2, last], 0);
        let at = |end: Endpoint| Endpoint { port: 1723, ..end };
        let control = PacketBuilder::tcp(at(host), at(remote)).flags(SYN).build();
        let tunnel = PacketBuilder::other(host, remote, 47).payload(&[7; 40]).build();
        let control = source(&net.send(0, OUT, &control).unwrap());
        let left = net.send(1, OUT, &tunnel).unwrap();
        assert_eq!(source(&left), Endpoint { port: 0, ..control });
        let back = PacketBuilder::other(remote, source(&left), 47).payload(&[8; 40]).build();
        let inwards = PacketBuilder::other(remote, host, 47).payload(&[8; 40]).build();
        assert_eq!(net.send(2, IN, &back), Ok(inwards));
    }
}

/// Several hosts contact one remote host at the same time, through different nodes.
#[test]
fn hosts_at_different_nodes_get_different_addresses_for_one_remote_host() {
    for round in 0..20 {
        let mut net = Net::new(&NAT.replace("/28", "/30"));
        let remote = Endpoint::v4([192, 0, 2, round], 0);
        for last in 0..5_u8 {
            let host = Endpoint::v4([10, 0, round, last + 1], 0);
            let frame = PacketBuilder::other(host, remote, 50).payload(&[last; 40]).build();
            net.nodes.push(usize::from(last) % 3, last.into(), OUT, &frame);
        }
        net.nodes.run_dry();
        let left = net.nodes.ends.left.values().map(|(_, frame)| source(frame));
        let external: BTreeSet<Endpoint> = left.collect();
        assert_eq!((external.len(), net.nodes.ends.left.len()), (4, 4), "round {round}");
        let dropped: Vec<_> = net.nodes.ends.dropped.values().copied().collect();
        assert_eq!(dropped, [DropReason::AddressTaken], "round {round}");
    }
}

/// Only one host has the external address for this remote host, so the identifications of its
/// fragments need no change.
#[test]
fn fragments_without_ports_are_translated_one_by_one() {
    let (host, remote, router, too_big) = families()[0];
    let mut net = Net::new(NAT);
    let whole = PacketBuilder::other(host, remote, 50).ident(77).payload(&[7; 90]).build();
    let pieces = cut(&whole, 0, &[4, 8]);
    let left: Vec<Vec<u8>> =
        (0..3).rev().map(|piece| net.send(piece, OUT, &pieces[piece]).unwrap()).collect();
    let external = source(&left[0]);
    let translated = PacketBuilder::other(external, remote, 50).ident(77).payload(&[7; 90]).build();
    let expected: Vec<Vec<u8>> = cut(&translated, 0, &[4, 8]).into_iter().rev().collect();
    assert_eq!(left, expected);
    // An ICMP error about a fragment reaches the host and quotes the original packet.
    let error = PacketBuilder::icmp_error(router, too_big, &left[0]).build();
    let translated_error = PacketBuilder::icmp_error(router, too_big, &pieces[2]).build();
    assert_eq!(net.send(0, IN, &error), Ok(translated_error));
}
