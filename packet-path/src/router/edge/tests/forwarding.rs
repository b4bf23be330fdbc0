//! Labels, routes, TTL and MTU.

use super::*;
use crate::counters::{Event, ExtraEvent};
use crate::packet::headers::ipv4::{DONT_FRAGMENT, Ipv4Packet};
use crate::packet::offload::Segments;
use crate::packet::{Transport, cutter};
use crate::port::LinkStatus;
use nearstate_routing::edge::TableId;

fn two() -> World {
    World::new(&[in_vpn(1, ""), in_vpn(2, "")])
}

fn with_flags(packet: &PacketBuilder, flags: u16) -> Vec<u8> {
    let mut bytes = packet.build();
    if bytes[IP_AT] >> 4 == 4 {
        let mut header = Ipv4Packet::new_unchecked(&mut bytes[IP_AT..]);
        header.set_flags_offset(flags);
        header.fill_checksum();
    }
    bytes
}

#[test]
fn customers_with_equal_packets_get_their_own_labels_and_vlans() {
    let mut world = two();
    for number in [1, 2, 1] {
        for [host, _, far] in ENDS {
            let out = world.gets(100 + number, udp(host, far).padding(9).build());
            assert_eq!(out.only().way().1, 0xfe);
            assert_eq!(out.only().labels, [(300, 255), (20 + u32::from(number), 63)]);
            assert_eq!(out.only().bytes[IP_AT..], udp(host, far).ttl(63).build()[IP_AT..]);
            let stack = [(0, 9), (label_for(number, host), 64)];
            let back = world.gets(CORE, labelled(&stack, &udp(far, host)));
            assert_eq!(back.only().way(), (100 + number, 2, vec![]));
            assert_eq!(back.only().bytes[IP_AT..], udp(far, host).ttl(63).build()[IP_AT..]);
            assert_eq!(out.chained + back.chained, 0);
        }
    }
    assert_eq!(world.path.counts[1].usage(), [4, 168, 4, 168, 0].into());
    assert_eq!(world.path.counts[2].usage(), [2, 84, 2, 84, 0].into());
    let counts = world.path.counters.snapshot();
    assert_eq!([Event::PacketsIn, Event::PacketsOut].map(|it| counts.event(it)), [12; 2]);
}

#[test]
fn packets_follow_each_change_of_routes_and_transports() {
    let mut world = two();
    let way = |world: &mut World| world.gets(101, udp("10.1.0.2", "10.2.0.9").build()).only().way();
    assert_eq!(way(&mut world), (CORE, 0xfe, vec![300, 21]));
    world.transport("10.255.0.2/32", &[core(253, None)]);
    assert_eq!(way(&mut world), (CORE, 0xfd, vec![21]));
    world.route(1, "10.2.0.0/24", &[remote(3, 77), remote(2, 78)]);
    assert_eq!(way(&mut world), (CORE, 0xfd, vec![78]), "the first edge has no transport");
    world.transport("10.255.0.3/32", &[core(254, Some(0))]);
    assert_eq!(way(&mut world), (CORE, 0xfe, vec![0, 77]));
    world.route(1, "10.2.0.9/32", &[Way::Neighbour([10, 3, 0, 2].into())]);
    assert_eq!(way(&mut world), (201, 2, vec![]));
}

#[test]
fn a_sender_without_a_route_or_a_transport_is_told() {
    let mut world = two();
    world.path.router.set_link(Side::Outside.into(), LinkStatus { mtu: None, is_down: true });
    for ([host, gateway, far], kind) in ENDS.into_iter().zip([[3, 0], [1, 0]]) {
        let outcome = world.gets(101, udp(host, far).build());
        assert_eq!((outcome.only().vlan, outcome.only().icmp()), (101, (gateway.into(), kind, 0)));
    }
    let outcome = world.gets(101, udp("10.1.0.2", "8.8.8.8").build());
    assert_eq!(outcome.only().icmp(), ("10.1.0.1".into(), [3, 0], 0));
    assert_eq!(world.drops(1), [("no-route", 1), ("no-transport", 2)]);
    assert_eq!(world.path.drops.last_of(nearstate_store::TenantId(1))[0].reason, "no-transport");
}

#[test]
fn wrong_labels_are_dropped_and_counted() {
    let mut world = two();
    let (packet, own) = (udp("10.2.0.9", "10.1.0.2"), (EdgePath::label_of(1), 64));
    for (vlan, bytes, reason) in [
        (CORE, labelled(&[(999, 64)], &packet), DropReason::NoRoute),
        (CORE, labelled(&[(300, 64), own], &packet), DropReason::NoRoute),
        (CORE, labelled(&[own, own], &packet), DropReason::NotIp),
        (CORE, labelled(&[(0, 9), (0, 9), (0, 9), own], &packet), DropReason::NotIp),
        (CORE, labelled(&[own], &packet)[..IP_AT + 3].to_vec(), DropReason::NotIp),
        (CORE, labelled(&[(own.0 + 1, 64)], &packet.clone().padding(20)), DropReason::BadIpVersion),
        (CORE, labelled(&[own], &packet)[..IP_AT + 30].to_vec(), DropReason::BadIpLength),
        (CORE, labelled(&[own], &udp("10.2.0.9", "224.0.0.5")), DropReason::NotRouted),
        (102, labelled(&[own], &packet), DropReason::NotIp),
    ] {
        assert_eq!(world.gets(vlan, bytes).silent_drop(), reason);
    }
    let mut inside = world.frame(CORE, labelled(&[own], &packet));
    inside.side = Side::Inside;
    inside.bytes[..6].copy_from_slice(&world.path.router.mac(Side::Inside).0);
    world.run([inside].into_iter().collect()).silent_drop();
    assert_eq!(world.drops(0), [("unknown-label", 2), ("label-stack", 3), ("labelled-inside", 1)]);
    assert_eq!(world.drops(2), [("labelled-inside", 1)]);
    assert_eq!(world.path.counters.snapshot().extra(ExtraEvent::LabelledInside), 2);
}

#[test]
fn a_packet_from_the_core_never_returns_to_it() {
    let mut world = two();
    world.route(1, "10.9.0.0/16", &[Way::Table(TableId(2))]);
    world.route(2, "10.9.0.0/16", &[Way::Neighbour([10, 1, 0, 2].into())]);
    for to in ["10.2.0.7", "10.9.0.7"] {
        let outcome = world.gets_for(1, to, &udp("10.2.0.9", to));
        assert_eq!(outcome.dropped, [DropReason::NoRoute]);
        assert_eq!((outcome.only().way().2, outcome.only().icmp().1), (vec![300, 21], [3, 0]));
    }
    world.route(1, "10.4.1.0/24", &[remote(2, 21)]);
    let outcome = world.gets_for(1, "", &udp("10.2.0.9", "10.4.1.1"));
    assert_eq!(outcome.only().way(), (201, 2, vec![]), "the static route of the site");
}

#[test]
fn a_traceroute_sees_both_edges_and_pings_reach_the_gateways() {
    let mut world = two();
    let kinds = [[[11, 0], [3, 3], [0, 0]], [[3, 0], [1, 4], [129, 0]]];
    for ([host, gateway, far], [expired, no_port, reply]) in ENDS.into_iter().zip(kinds) {
        let ping = |from| PacketBuilder::echo_request(end(from, 0), end(gateway, 0));
        let label = label_for(1, host);
        for (vlan, bytes, kind) in [
            (101, udp(host, far).ttl(1).build(), expired),
            (101, ping(host).build(), reply),
            (CORE, labelled(&[(label, 64)], &udp(far, host).ttl(1)), expired),
            (CORE, labelled(&[(label, 1)], &udp(far, host)), expired),
            (CORE, labelled(&[(label, 1)], &udp(far, gateway).ttl(1)), no_port),
            (CORE, labelled(&[(label, 1)], &ping(far)), reply),
        ] {
            let answer = world.gets(vlan, bytes).only().clone();
            let labels = if vlan == CORE { vec![300, 21] } else { vec![] };
            assert_eq!((answer.vlan, answer.way().2), (vlan, labels));
            assert_eq!(answer.icmp(), (gateway.into(), kind, 0));
        }
        let passed = world.gets(CORE, labelled(&[(label, 5)], &udp(far, host)));
        assert_eq!((passed.only().ttl(), passed.only().parsed().transport), (4, Transport::Udp));
    }
    assert_eq!(world.path.counts[1].usage(), [0, 0, 2, 84, 0].into(), "answers are free");
}

#[test]
fn labels_lower_the_mtu_and_the_segment_size() {
    let mut world = two();
    for ([host, gateway, far], (header, kind)) in ENDS.into_iter().zip([(20, [3, 4]), (40, [2, 0])])
    {
        let sized = |bytes: usize| udp(host, far).payload(&vec![7; bytes - header - 8]);
        assert_eq!(world.gets(101, with_flags(&sized(1492), DONT_FRAGMENT)).only().vlan, CORE);
        let refused = world.gets(101, with_flags(&sized(1493), DONT_FRAGMENT));
        assert_eq!(refused.only().icmp(), (gateway.into(), kind, 1492));
        let syn = |from, to| PacketBuilder::tcp(end(from, 9), end(to, 80)).flags(2);
        let syn = |from, to| syn(from, to).tcp_options(&[2, 4, 5, 180]);
        for outcome in
            [world.gets(101, syn(host, far).build()), world.gets_for(1, host, &syn(far, host))]
        {
            let sent = outcome.only();
            let at = usize::from(sent.parsed().transport_at) + 22;
            assert_eq!(sent.bytes[at..at + 2], (1492 - 20 - header as u16).to_be_bytes());
        }
    }
    let long = udp("10.1.0.2", "10.2.0.9").payload(&[7; 1472]);
    let expected = cutter::cut(&with_flags(&long.clone().ttl(63), 0), 0, &[184]);
    let cut = world.gets(101, with_flags(&long, 0)).sent;
    assert!(cut.iter().map(|it| &it.bytes[IP_AT..]).eq(expected.iter().map(|it| &it[IP_AT..])));
    assert!(cut.iter().all(|it| it.labels == [(300, 255), (21, 63)]));
    let mut narrow = labelled(&[(label_for(1, ""), 64)], &udp("10.2.0.9", "10.3.0.2"));
    narrow.truncate(IP_AT + 4);
    narrow.extend(
        &with_flags(&udp("10.2.0.9", "10.3.0.2").payload(&[7; 1400]), DONT_FRAGMENT)[IP_AT..],
    );
    let refused = world.gets(CORE, narrow).only().clone();
    assert_eq!(
        (refused.way().2, refused.icmp()),
        (vec![300, 21], ("10.3.0.1".into(), [3, 4], 1400))
    );
}

#[test]
fn a_long_frame_with_labels_is_cut_into_segments() {
    let mut world = two();
    let whole = PacketBuilder::tcp(end("10.2.0.9", 80), end("10.1.0.2", 9)).flags(16);
    let long = labelled(&[(0, 9), (label_for(1, ""), 64)], &whole.payload(&[7; 2500]));
    let mut segments = Segments::starting_at(&long, Some(IP_AT + 8 + 20), 1000).unwrap();
    assert!(!segments.may_stay_whole(&long));
    for payload in [1000, 1000, 500] {
        let mut frame = Frame::new();
        segments.cut(&long, &mut frame);
        let outcome = world.gets(CORE, frame.as_slice().to_vec());
        assert_eq!(usize::from(outcome.only().parsed().end), IP_AT + 40 + payload);
    }
}

#[test]
fn only_packets_to_and_from_the_vpn_pass_the_chain() {
    let chain = "chain.functions = ['firewall']";
    let peer = "peer = [{ address = '10.1.0.2', asn = 7 }]";
    let mut world = World::new(&[in_vpn(1, chain), in_vpn(2, ""), customer(3, peer)]);
    for number in 1..=3 {
        world.route(number.into(), "10.5.0.0/16", &[Way::Neighbour([10, 3, 0, 2].into())]);
        for to in ["10.3.0.2", "10.4.0.1", "10.5.0.1"] {
            let outcome = world.gets(100 + number, udp("10.1.0.2", to).build());
            assert_eq!((outcome.only().way(), outcome.chained), ((200 + number, 2, vec![]), 0));
        }
    }
    let out = world.gets(101, udp("10.1.0.2", "10.2.0.9").build());
    assert_eq!((out.only().way().2, out.chained), (vec![300, 21], 1));
    let back = world.gets_for(1, "", &udp("10.2.0.9", "10.5.0.1"));
    assert_eq!((back.only().vlan, back.chained), (201, 1));
    let long = with_flags(&udp("10.1.0.2", "10.2.0.9").payload(&[7; 1472]), DONT_FRAGMENT);
    let refused = world.gets(101, long);
    assert_eq!((refused.only().icmp().2, refused.chained), (1492, 2), "the error passes it too");
}

#[test]
fn a_route_to_another_table_passes_that_customers_list_and_chain() {
    let rest = "chain.functions = ['firewall']\naccess-list.rules = ['reject in tcp']";
    let mut world = World::new(&[in_vpn(1, ""), in_vpn(2, rest)]);
    world.route(1, "10.4.1.0/24", &[Way::Table(TableId(2))]);
    world.route(1, "10.8.0.0/16", &[Way::Neighbour([10, 1, 0, 2].into())]);
    world.route(2, "10.8.0.0/16", &[Way::Table(TableId(1))]);
    let passed = world.gets(101, udp("10.8.0.1", "10.4.1.1").build());
    assert_eq!((passed.only().vlan, passed.only().ttl(), passed.chained), (202, 63, 1));
    let refused =
        world.gets(101, PacketBuilder::tcp(end("10.8.0.1", 9), end("10.4.1.1", 80)).build());
    assert_eq!((refused.only().vlan, refused.only().icmp().1), (101, [3, 13]));
    assert_eq!(world.drops(2), [("access-list", 1)]);
}

#[test]
fn labelled_packets_wait_for_the_router_of_the_core() {
    let mut world = two();
    world.transport("10.255.0.2/32", &[core(9, None)]);
    world.transport("10.255.0.3/32", &[core(10, None)]);
    world.route(1, "10.2.1.0/24", &[remote(3, 30)]);
    for to in ["10.2.0.9", "10.2.1.9"] {
        let request = world.gets(101, udp("10.1.0.2", to).payload(&[]).build());
        assert_eq!(request.only().bytes[12..14], ethernet::TYPE_ARP.to_be_bytes());
    }
    world.path.router.own.choose_gateways();
    assert_eq!(world.hears(CORE, "192.0.2.9").only().way(), (CORE, 0x77, vec![21]));
    let mut dropped = Vec::new();
    for _ in 0..8 {
        world.now = world.now.plus_ms(1000);
        dropped.extend(world.run(Burst::new()).dropped);
    }
    assert_eq!(dropped, [DropReason::NeighbourSilent]);
}

#[test]
fn the_clusters_own_packets_take_the_routes_of_its_own_table() {
    let mut world = two();
    let hop =
        |world: &World| world.path.router.own.route_to(&end("8.8.8.8", 0).address).unwrap().via;
    let before = (hop(&world), world.path.router.own.route_changes());
    assert_eq!(before.0, Some([192, 0, 2, 254].into()));
    world.route(0, "8.0.0.0/8", &[Way::Neighbour([192, 0, 2, 253].into())]);
    world.path.router.own.follow(world.now);
    assert_eq!(hop(&world), Some([192, 0, 2, 253].into()));
    assert!(world.path.router.own.route_changes() > before.1, "the kernel path ends its lines");
}

#[test]
fn an_error_between_the_sites_of_a_customer_without_a_vpn_returns_to_its_sender() {
    let mut world = World::new(&[customer(1, "peer = [{ address = '10.1.0.2', as = 1 }]")]);
    let long = udp("10.1.0.2", "10.3.0.2").payload(&[0; 1450]);
    let error = world.gets(101, with_flags(&long, DONT_FRAGMENT)).only().clone();
    assert_eq!((error.vlan, error.icmp()), (101, ("10.1.0.1".into(), [3, 4], 1400)));
}

#[test]
fn the_log_of_drops_has_the_flow_behind_an_unknown_label() {
    let mut world = World::new(&[in_vpn(1, "")]);
    world.gets(CORE, labelled(&[(150_000, 64)], &udp("10.2.0.9", "10.1.0.2")));
    let last = world.path.drops.last_named()[0];
    assert_eq!(
        (last.reason, last.packet.tuple.destination),
        ("unknown-label", end("10.1.0.2", 53))
    );
}

#[test]
fn a_next_hop_off_the_link_resolves_by_the_routes_of_the_customer() {
    let mut world = two();
    world.route(1, "10.2.0.9/32", &[Way::Neighbour([10, 4, 0, 7].into()), remote(2, 78)]);
    let from_site = world.gets(101, udp("10.1.0.2", "10.2.0.9").build());
    assert_eq!(from_site.only().way(), (201, 2, vec![]));
    let from_core = world.gets_for(1, "10.2.0.9", &udp("10.2.0.7", "10.2.0.9"));
    assert_eq!(from_core.only().way(), (201, 2, vec![]));
    world.route(1, "10.2.0.9/32", &[Way::Neighbour([10, 9, 0, 7].into()), remote(2, 78)]);
    let unresolved = world.gets(101, udp("10.1.0.2", "10.2.0.9").build());
    assert_eq!(unresolved.only().way().2, [300, 78]);
}
