//! The packets of the cluster's sessions.

use super::*;
use crate::router::edge::SessionLanes;
use crate::router::vrf::presence::Presence;
use crate::router::{Arrival, ChainAddresses};
use nearstate_routing::edge::{PeerPlan, TableId};
use nearstate_store::Doorbell;
use std::sync::Arc;

/// The customers have a session with 10.1.0.2. The own table has one with a far reflector, and one
/// with a neighbour.
fn with_sessions(rest: &str) -> (World, Arc<SessionLanes>) {
    let mut world = World::new(&[in_vpn(1, rest), in_vpn(2, "")]);
    for (table, peer, local) in [
        (0, "10.255.0.9", "10.255.0.1"),
        (0, "192.0.2.9", "192.0.2.2"),
        (1, "10.1.0.2", "10.1.0.1"),
        (2, "10.1.0.2", "10.1.0.1"),
    ] {
        let peer = PeerPlan::new(peer.parse().unwrap(), 7, local.parse().unwrap());
        world.path.plan.tables.get_mut(&TableId(table)).unwrap().peers.push(peer);
    }
    let lanes = Arc::new(SessionLanes::new(Arc::new(Doorbell::new().unwrap())));
    assert!(world.path.router.set_edge(world.path.forwarding(), lanes.clone()).is_some());
    (world, lanes)
}

fn segment(from: &str, to: &str) -> PacketBuilder {
    PacketBuilder::tcp(end(from, 4000), end(to, 179)).ttl(255)
}

fn received(lanes: &SessionLanes) -> Vec<(u16, Vec<u8>)> {
    let mut all = Vec::new();
    while lanes.receive(|table, packet| all.push((table.0, packet.to_vec()))) {}
    all
}

#[test]
fn only_packets_of_sessions_from_their_own_attachments_reach_the_edge() {
    let (mut world, lanes) = with_sessions("access-list.rules = ['deny out any']");
    let external = vec![end("192.0.2.2", 0).address];
    world.path.router.set_chain_addresses(ChainAddresses { external, ..Default::default() });
    let bfd = |from, to, port| PacketBuilder::udp(end(from, 50_000), end(to, port)).ttl(255);
    for (vlan, label, packet, table) in [
        (101, None, segment("10.1.0.2", "10.1.0.1"), Some(1)),
        (102, None, segment("10.1.0.2", "10.1.0.1").ttl(1), Some(2)),
        (101, None, bfd("10.1.0.2", "10.1.0.1", 3784), Some(1)),
        (CORE, None, bfd("10.255.0.9", "10.255.0.1", 4784), Some(0)),
        (CORE, Some(0), segment("10.255.0.9", "10.255.0.1"), Some(0)),
        (CORE, None, segment("192.0.2.9", "192.0.2.2"), Some(0)),
        (CORE, None, segment("192.0.2.9", "192.0.2.2").ttl(1), Some(0)),
        (CORE, None, bfd("192.0.2.9", "192.0.2.2", 53), None),
        (CORE, Some(label_for(1, "")), segment("10.1.0.2", "10.1.0.1"), None),
        (101, None, segment("10.1.0.3", "10.1.0.1"), None),
        (102, None, segment("10.255.0.9", "10.255.0.1"), None),
        (201, None, segment("10.1.0.2", "10.1.0.1"), None),
    ] {
        world.gets(vlan, label.map_or(packet.build(), |it| labelled(&[(it, 1)], &packet)));
        let expected = table.map(|table| (table, packet.build()[IP_AT..].to_vec()));
        assert_eq!(received(&lanes), Vec::from_iter(expected), "{packet:?}");
    }
    let mut damaged = segment("10.1.0.2", "10.1.0.1").build();
    damaged[IP_AT + 24] ^= 1;
    assert_eq!(world.gets(101, damaged).silent_drop(), DropReason::BadChecksum);
    let mut copy = world.frame(101, bfd("10.1.0.2", "10.1.0.1", 3784).build());
    copy.is_own = true;
    assert_eq!(world.path.router.on_arrival(world.now, &mut copy), Arrival::Taken);
    assert_eq!(received(&lanes), [], "another thread has got the packet itself");
    let ping = PacketBuilder::echo_request(end("10.255.0.9", 0), end("10.255.0.1", 0));
    assert_eq!(world.gets(CORE, ping.build()).only().icmp(), ("10.255.0.1".into(), [0, 0], 0));
}

#[test]
fn a_flood_of_one_customer_leaves_room_for_the_sessions_of_others() {
    let (mut world, lanes) = with_sessions("quota.packets_per_s = 10");
    for (vlan, from, to) in [
        (101, "10.1.0.2", "10.1.0.1"),
        (102, "10.1.0.2", "10.1.0.1"),
        (CORE, "192.0.2.9", "192.0.2.2"),
    ] {
        (0..1500).for_each(|_| drop(world.gets(vlan, segment(from, to).build())));
    }
    let all = received(&lanes);
    let taken = [1, 2, 0].map(|table| all.iter().filter(|it| it.0 == table).count());
    assert_eq!((taken, lanes.lost()), ([1024, 512, 256], 4500 - 1792));
    assert_eq!(world.drops(1), [("session-queue", 1500 - 1024)]);
    assert!(world.gets(101, segment("10.1.0.2", "10.1.0.1").build()).dropped.is_empty());
}

#[test]
fn any_node_sends_the_packets_of_the_speaker() {
    let (mut world, lanes) = with_sessions("access-list.rules = ['deny in any']");
    let send = |world: &mut World, table, from, to| {
        assert!(lanes.send(|packet| {
            packet.extend(&segment(from, to).build()[IP_AT..]);
            Some(TableId(table))
        }));
        world.run(Burst::new())
    };
    let sent = send(&mut world, 1, "10.1.0.1", "10.1.0.2").only().clone();
    assert_eq!((sent.way(), sent.ttl()), ((101, 2, vec![]), 255));
    assert_eq!(sent.bytes[6..12], world.path.router.mac(Side::Inside).0);
    assert_eq!(send(&mut world, 0, "10.255.0.1", "10.255.0.9").only().way(), (CORE, 0xfe, vec![]));
    assert_eq!(send(&mut world, 2, "10.1.0.1", "10.1.0.7").only().vlan, 102, "a request");
    let waited = world.hears(102, "10.1.0.7").only().clone();
    assert_eq!(waited.bytes[IP_AT..], segment("10.1.0.1", "10.1.0.7").build()[IP_AT..]);
    assert_eq!(send(&mut world, 2, "10.1.0.1", "8.8.8.8").silent_drop(), DropReason::NoRoute);
    world.path.router.own.presence = Presence::Hidden;
    let hidden = send(&mut world, 0, "10.255.0.1", "10.255.0.9").only().clone();
    assert_eq!(hidden.bytes[6..12], world.path.router.station(Side::Outside).0);
    world.path.router.own.set_standby(true);
    assert!(send(&mut world, 1, "10.1.0.1", "10.1.0.2").sent.is_empty());
    assert_eq!(world.path.counts[1].usage(), Default::default());
}

#[test]
fn a_customer_beyond_its_quota_keeps_its_neighbours() {
    let (mut world, _lanes) = with_sessions("quota.packets_per_s = 10");
    assert_eq!(world.gets_for(1, "", &udp("10.2.0.9", "10.1.0.7")).only().vlan, 101, "a request");
    (0..100).for_each(|_| drop(world.gets(101, udp("10.1.0.2", "10.2.0.9").build())));
    assert_eq!(world.hears(101, "10.1.0.7").only().parsed().tuple.destination, end("10.1.0.7", 53));
}

#[test]
fn a_packet_whose_link_is_down_returns_to_the_edge() {
    let (mut world, lanes) = with_sessions("");
    let down = crate::port::LinkStatus { is_down: true, ..Default::default() };
    world.path.router.set_link(Side::Inside.into(), down);
    for (table, from, to) in [(1, "10.1.0.1", "10.1.0.2"), (0, "10.255.0.1", "10.255.0.9")] {
        let bytes = segment(from, to).build()[IP_AT..].to_vec();
        assert!(lanes.send(|packet| {
            packet.extend(&bytes);
            Some(TableId(table))
        }));
        let sent = world.run(Burst::new()).sent;
        let is_stranded = lanes.take_stranded(|_, packet| assert_eq!(packet, bytes));
        let has_left = sent.iter().any(|it| it.bytes[IP_AT..] == bytes);
        assert_eq!((is_stranded, has_left), (table == 1, table == 0));
    }
}

#[test]
fn packets_also_return_to_the_edge_while_their_next_hop_is_silent() {
    let (mut world, lanes) = with_sessions("");
    let is_stranded = |world: &mut World, after_ms| {
        world.now = world.now.plus_ms(after_ms);
        assert!(lanes.send(|packet| {
            packet.extend(&segment("10.1.0.1", "10.1.0.7").build()[IP_AT..]);
            Some(TableId(1))
        }));
        world.run(Burst::new());
        lanes.take_stranded(|_, _| {})
    };
    assert!(is_stranded(&mut world, 0), "it is unknown");
    world.hears(101, "10.1.0.7");
    let turns = [500, 500, 500, 500].map(|after_ms| is_stranded(&mut world, after_ms));
    assert_eq!(turns, [false, false, true, true], "the second has caused a request");
    world.hears(101, "10.1.0.7");
    assert!(!is_stranded(&mut world, 500));
}
