//! A full table refuses only new flows.

use super::fragments::{host, pieces};
use super::nodes::Nodes;
use crate::packet::cutter::cut;
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use crate::packet::{PacketBuilder, parse, parse_fragment};
use crate::verdict::DropReason;
use nearstate_placement::Side::{self, Inside, Outside};
use nearstate_store::Endpoint;

const CHAIN: &str = "functions = ['firewall', 'nat']\n[firewall]\nrules = ['allow in udp']\n\
                     [nat]\naddresses = ['198.19.0.0/28']";
const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 443);
const CAPACITY: u32 = 64;

/// A node with a full table, and the external endpoints of its open flows.
struct Full {
    nodes: Nodes,
    udp: Endpoint,
    tcp: Endpoint,
}

fn send(nodes: &mut Nodes, side: Side, frame: &[u8]) -> Result<Vec<u8>, DropReason> {
    let tag = (nodes.ends.left.len() + nodes.ends.dropped.len()) as u64;
    nodes.send(0, tag, side, frame);
    nodes.run_dry();
    let left = nodes.ends.left.get(&tag).map(|(_, frame)| frame.clone());
    left.ok_or_else(|| nodes.ends.dropped[&tag])
}

impl Full {
    fn new() -> Self {
        let mut nodes = Nodes::with_capacity(CHAIN, CAPACITY);
        nodes.load(0, 1, CHAIN);
        let mut open = |packet: PacketBuilder| {
            parse(&send(&mut nodes, Inside, &packet.build()).unwrap()).unwrap().tuple.source
        };
        let udp = open(PacketBuilder::udp(host(1, 1000), SERVER));
        let tcp = open(PacketBuilder::tcp(host(1, 1000), SERVER).flags(SYN));
        open(PacketBuilder::udp(host(2, 2000), udp));
        let refusal = (1..).find_map(|port| {
            let packet = PacketBuilder::udp(host(1, 1000), Endpoint { port, ..SERVER });
            send(&mut nodes, Inside, &packet.build()).err()
        });
        assert_eq!((refusal, nodes.entries()), (Some(DropReason::TableFull), CAPACITY.into()));
        Self { nodes, udp, tcp }
    }
}

#[test]
fn open_flows_keep_their_fragments_and_errors_with_a_full_table() {
    let Full { mut nodes, udp, .. } = Full::new();
    let flows =
        [(Inside, host(1, 1000), SERVER), (Outside, SERVER, udp), (Inside, host(2, 2000), udp)];
    for (side, from, to) in flows {
        let whole = |ident| PacketBuilder::udp(from, to).ident(ident).payload(&[1; 400]).build();
        let left = send(&mut nodes, side, &whole(1)).unwrap();
        let expected = parse(&left).unwrap().tuple;
        // The identifications repeat.
        for ident in (1..=5).cycle().take(20) {
            for part in pieces(&whole(ident), 0, 20) {
                let part = send(&mut nodes, side, &part).unwrap();
                let tuple = parse_fragment(&part).unwrap().parsed.tuple;
                assert_eq!(tuple.source.address, expected.source.address);
                assert_eq!(tuple.destination.address, expected.destination.address);
            }
        }
        if expected.destination == SERVER {
            let error = PacketBuilder::icmp_error(SERVER, (3, 4), &left).build();
            send(&mut nodes, Outside, &error).unwrap();
        }
    }
}

#[test]
fn overlaps_and_fragments_of_new_flows_are_refused_with_a_full_table() {
    let Full { mut nodes, .. } = Full::new();
    let whole = |from| PacketBuilder::udp(from, SERVER).ident(7).payload(&[1; 400]).build();
    let parts = pieces(&whole(host(1, 1000)), 0, 20);
    send(&mut nodes, Inside, &parts[0]).unwrap();
    for part in [&cut(&whole(host(1, 1000)), 0, &[10])[1], &parts[1]] {
        assert_eq!(send(&mut nodes, Inside, part), Err(DropReason::FragmentOverlap));
    }
    let new = pieces(&whole(host(3, 3000)), 0, 20);
    assert_eq!(send(&mut nodes, Inside, &new[0]), Err(DropReason::TableFull));
    assert_eq!(send(&mut nodes, Inside, &new[1]), Err(DropReason::FragmentNoFirst));
}

#[test]
fn connections_change_their_state_with_a_full_table_also_after_a_change_of_settings() {
    for version in [1, 2] {
        let Full { mut nodes, tcp, .. } = Full::new();
        nodes.load(0, version, CHAIN);
        let out = |flags| (Inside, PacketBuilder::tcp(host(1, 1000), SERVER).flags(flags));
        let back = |flags| (Outside, PacketBuilder::tcp(SERVER, tcp).flags(flags));
        let segments =
            [back(SYN | ACK), out(ACK), back(RST), out(ACK), out(FIN | ACK), back(FIN | ACK)];
        for (side, segment) in segments {
            send(&mut nodes, side, &segment.build()).unwrap();
        }
        let new = PacketBuilder::udp(host(3, 3000), SERVER).build();
        assert_eq!(send(&mut nodes, Inside, &new), Err(DropReason::TableFull));
    }
}
