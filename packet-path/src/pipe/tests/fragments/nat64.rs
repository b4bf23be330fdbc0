//! Fragments that change their IP version in a NAT64.

use super::*;

const NAT64: &str = "functions = [\"nat64\"]\n[nat64]\nprefix = \"2001:db8:64::/96\"\n\
                     addresses = [\"198.19.0.0/28\"]";

/// Returns the IPv6 address that represents an IPv4 endpoint.
fn behind(end: Endpoint) -> Endpoint {
    let [a, b, c, d] = end.ipv4().unwrap().octets();
    let address = [0x20, 1, 0x0d, 0xb8, 0, 0x64, 0, 0, 0, 0, 0, 0, a, b, c, d];
    Endpoint { address: Address::from_octets(address), port: end.port }
}

/// R6146-3.4f, R7915-4.1, R7915-5.1.1: fragments stay fragments, at any nodes.
#[test]
fn fragments_pass_a_nat64_in_every_order_both_ways() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    let client = six(1, 1000);
    let payload = [7; 400];
    for ((count, late), order) in [(1, 0), (3, 0), (3, 50)]
        .into_iter()
        .flat_map(|nodes| orders.into_iter().map(move |order| (nodes, order)))
    {
        let what = format!("{order:?} at {count} nodes");
        let mut nodes = Nodes::new(count, NAT64, late, 64);
        let question = PacketBuilder::udp(client, behind(SERVER)).payload(&payload).build();
        let parts = pieces(&question, 0x0001_0005, 20);
        for (at, number) in order.into_iter().enumerate() {
            nodes.send(at % count, number as u64, Side::Inside, &parts[number]);
        }
        nodes.run_dry();
        let (side, parsed, received) = received_one(&nodes);
        assert_eq!((side, parsed.tuple.destination), (Side::Outside, SERVER), "{what}");
        assert_eq!(received, payload, "{what}");
        let external = parsed.tuple.source;
        let answer = PacketBuilder::udp(SERVER, external).ident(9).payload(&payload).build();
        let parts = pieces(&answer, 9, 20);
        for (at, number) in order.into_iter().enumerate() {
            nodes.send((at + 1) % count, 10 + number as u64, Side::Outside, &parts[number]);
        }
        nodes.run_dry();
        let mut receiver = Receiver::default();
        let wholes: Vec<_> =
            (10..13).filter_map(|tag| receiver.take(&nodes.ends.left[&tag].1)).collect();
        let [whole] = &wholes[..] else { panic!("{what}: one datagram") };
        let parsed = parse(whole).expect("the reassembled datagram is valid");
        assert_eq!((parsed.tuple.source, parsed.tuple.destination), (behind(SERVER), client));
        assert!(whole.ends_with(&payload), "{what}");
        assert_eq!(
            nodes.ends.left[&10].1[58..62],
            [0, 0, 0, 9],
            "{what}: the upper half of the identification is 0"
        );
    }
}

/// R6146-3.4u, R7915-4.5: fragmented ICMP, and fragments without a checksum, cannot be translated.
#[test]
fn untranslatable_fragments_are_dropped_and_leave_no_state() {
    let pool = Endpoint::v4([198, 19, 0, 3], 5000);
    let echo = |from, to| PacketBuilder::echo_request(from, to).payload(&[1; 400]).build();
    let bare = PacketBuilder::udp(SERVER, pool).no_checksum().payload(&[1; 400]).build();
    let wholes = [
        (Side::Inside, echo(six(1, 1000), behind(SERVER)), DropReason::Fragment),
        (Side::Outside, echo(SERVER, pool), DropReason::Fragment),
        (Side::Outside, bare, DropReason::FragmentNoChecksum),
    ];
    let mut nodes = Nodes::new(1, NAT64, 0, 64);
    let mut tag = 0;
    for (side, whole, reason) in &wholes {
        for (number, part) in pieces(whole, 7, 20).iter().enumerate() {
            nodes.send(0, tag, *side, part);
            if number == 0 {
                assert_eq!(nodes.ends.dropped.get(&tag), Some(reason), "{side:?} {tag}");
            }
            tag += 1;
        }
    }
    nodes.run_dry();
    assert_eq!((nodes.ends.dropped.len() as u64, nodes.entries()), (tag, 0));
}
