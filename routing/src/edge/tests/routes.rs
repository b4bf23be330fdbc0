//! What tables and peers get, and what changes of the settings do to that.

use super::*;

fn remote(edge: u8, label: u32) -> Option<Way> {
    Some(Way::Remote { edge: [10, 255, 0, edge].into(), label: Label::from_bits(label) })
}

fn vpn(table: &mut TablePlan) -> &mut Vpn {
    table.vpn.as_mut().unwrap()
}

#[test]
fn customers_with_equal_addresses_get_their_own_labels_and_routes() {
    let mut world = World::new(1);
    world.offer(RED, list("20.0.0.0/24,2001:db8:7::/48"));
    world.offer(BLUE, list("20.0.0.0/24,20.0.1.0/24"));
    world.run_ms(500);
    assert_eq!(way(&world.far, RED, "20.0.0.1"), remote(1, 1010));
    assert_eq!(way(&world.far, RED, "2001:db8:7::1"), remote(1, 1011));
    assert_eq!(way(&world.far, BLUE, "20.0.0.1"), remote(1, 1020));
    assert_eq!(way(&world.far, RED, "20.0.1.1"), None);
    let follower = &world.nodes[2];
    assert_eq!(way(follower, RED, "20.0.0.1"), Some(Way::Neighbour(ip("10.1.0.2"))));
    assert_eq!(
        (way(follower, BLUE, "10.2.0.1"), way(follower, BLUE, "10.1.0.9")),
        (remote(2, 2020), Some(Way::Own))
    );
    let forwarding = follower.forwarding();
    let transport = forwarding.transports().look_up(ip("10.255.0.2"), |_| true).map(|it| it.via);
    assert_eq!(transport, Some(Way::Core { via: ip("192.0.2.2"), label: None }));
    assert_eq!(
        forwarding.holder(Label::from_bits(1021)),
        Some(Holder { table: BLUE, is_ipv6: true })
    );
    let path = paths(&world.far, RED).into_iter().find(|it| it.prefix == "20.0.0.0/24").unwrap();
    assert_eq!(
        (&*path.as_path, path.targets, path.distinguisher),
        ("65101", list("65000:1"), Some("1:1".into()))
    );
}

#[test]
fn a_customer_changes_and_goes_without_a_trace_and_the_other_notices_nothing() {
    let mut world = World::new(1);
    world.offer(RED, prefixes(0..700));
    world.offer(BLUE, prefixes(0..3));
    world.run_ms(1000);
    let updates = |world: &World| world.sites[&BLUE].peers(world.now)[0].counts["updates-received"];
    let (before, blue) = (updates(&world), paths(&world.far, BLUE));
    world.change_table(RED, |red| vpn(red).labels = [77, 78].map(Label::from_bits));
    assert_eq!(way(&world.far, RED, "20.2.0.1"), remote(1, 77));
    world.change_table(RED, |red| vpn(red).announce = list("20.0.0.0/23 le 24"));
    assert_eq!(routes(&world.far, RED, "vpn"), with_networks(&[], &prefixes(0..2)));
    world.change_table(RED, |red| vpn(red).import.clear());
    assert_eq!(world.site_routes(RED), with_networks(&[1], &[]));
    world.change_table(RED, |red| vpn(red).import = list("65000:1"));
    assert_eq!(world.site_routes(RED), with_networks(&[1, 2], &[]));
    assert_eq!(world.sessions_of_peers(), [1, 1, 1]);
    world.change(|plan| drop(plan.tables.remove(&RED)));
    world.run_ms(1000);
    assert!(
        routes(&world.far, RED, "vpn").is_empty()
            && world.nodes[1].forwarding().table(RED).is_none()
    );
    assert_eq!(
        (world.sessions_of_peers(), updates(&world), paths(&world.far, BLUE)),
        (vec![1, 0, 1], before, blue)
    );
}

#[test]
fn a_shared_target_joins_two_tables_of_one_edge_until_it_is_removed() {
    let mut world = World::new(1);
    world.offer(RED, prefixes(0..2));
    world.run_ms(500);
    world.change_table(BLUE, |blue| vpn(blue).import = list("65000:1,65000:2"));
    assert_eq!(way(&world.nodes[1], BLUE, "20.0.1.1"), Some(Way::Table(RED)));
    assert_eq!(way(&world.nodes[1], BLUE, "10.1.0.9"), Some(Way::Own));
    // The VPN gets a route only from its own table.
    assert_eq!(way(&world.far, BLUE, "20.0.1.1"), None);
    world.offer(RED, prefixes(1..3));
    world.change_table(BLUE, |blue| blue.peers[0].overrides_as = true);
    assert_eq!(world.site_routes(BLUE), with_networks(&[1, 2], &prefixes(1..3)));
    world.change_table(RED, |red| vpn(red).export = list("65000:9"));
    assert_eq!(world.site_routes(BLUE), with_networks(&[1, 2], &[]));
}

#[test]
fn new_filters_of_a_peer_take_effect_in_its_session() {
    let mut world = World::new(1);
    world.offer(RED, prefixes(0..3));
    world.change_table(RED, |red| red.peers[0].accept = list("20.0.1.0/24"));
    assert_eq!(routes(&world.far, RED, "vpn"), with_networks(&[1], &prefixes(1..2)));
    world.change_table(RED, |red| red.peers[0].accept = list("all"));
    assert_eq!(routes(&world.far, RED, "vpn"), with_networks(&[1], &prefixes(0..3)));
    world.change_table(RED, |red| {
        (red.peers[0].announce, red.peers[0].announces_default) = (vec![], true)
    });
    assert_eq!(world.site_routes(RED), ["0.0.0.0/0".to_owned(), "::/0".to_owned()].into());
    world.change_table(RED, |red| {
        (red.peers[0].announce, red.peers[0].announces_default) = (list("all"), false)
    });
    assert_eq!(world.site_routes(RED), with_networks(&[1, 2], &[]));
    world.change_table(TableId::OWN, |own| own.peers[0].announce = list("20.0.0.0/24"));
    assert_eq!(routes(&world.far, RED, "vpn"), with_networks(&[], &prefixes(0..1)));
    assert_eq!(world.sessions_of_peers(), [1, 1, 1]);
}

#[test]
fn too_many_prefixes_end_that_session_and_never_reach_the_core() {
    let mut world = World::new(1);
    world.change_table(RED, |red| red.peers[0].prefixes_max = 10);
    world.offer(RED, prefixes(0..10));
    world.run_ms(500);
    assert_eq!(world.sessions_of_peers(), [1, 1, 1]);
    world.offer(RED, prefixes(0..500));
    for _ in 0..100 {
        world.run_ms(5);
        assert!(routes(&world.far, RED, "vpn").len() <= 12);
    }
    assert_eq!(
        (world.sessions_of_peers(), routes(&world.far, RED, "vpn").len()),
        (vec![1, 0, 1], 2)
    );
    let peer = world.speaker().sessions(world.now).remove(1).peer;
    assert!(
        peer.counts["too-many-prefixes"] == 1 && peer.last_error.unwrap().contains("more than 10")
    );
}

#[test]
fn a_static_transport_wins_and_a_route_without_one_is_neither_used_nor_announced() {
    let mut world = World::new(1);
    let first = |world: &World| {
        paths(&world.nodes[1], RED).into_iter().find(|it| it.kind == "vpn").unwrap()
    };
    let transport = Transport::new(
        "10.255.0.2/32".parse().unwrap(),
        ip("192.0.2.9"),
        Some(Label::from_bits(300)),
    );
    world.change(|plan| plan.core.as_mut().unwrap().transports.push(transport));
    world.run_ms(200);
    assert_eq!(first(&world).labels, [300, 2010]);
    world.change(|plan| plan.core.as_mut().unwrap().transports.clear());
    world.change_table(TableId::OWN, |own| own.peers[0].accept = list("deny 10.255.0.2/32,all"));
    assert!(first(&world).is_unreachable && !first(&world).is_best);
    let way_and_routes = |it: &World| (way(&it.nodes[1], RED, "10.2.0.1"), it.site_routes(RED));
    assert_eq!(way_and_routes(&world), (None, with_networks(&[1], &[])));
    world.change_table(TableId::OWN, |own| own.peers[0].accept = list("all"));
    assert_eq!(way_and_routes(&world), (remote(2, 2010), with_networks(&[1, 2], &[])));
}

#[test]
fn a_route_that_two_tables_import_counts_once_and_survives_checkpoints() {
    let mut world = World::new(1);
    world.change_table(BLUE, |blue| vpn(blue).import = list("65000:1"));
    world.change_table(TableId::OWN, |own| own.peers[0].prefixes_max = 3010);
    for round in 0..6 {
        world.offer_far(RED, prefixes(round * 3000..round * 3000 + 2000));
        world.run_ms(500);
        world.offer_far(RED, prefixes(0..1000));
        world.run_ms(500);
    }
    world.kill(2);
    world.run_ms(500);
    assert!(world.log.keys().next() > Some(&FIRST_ENTRY));
    assert_eq!(routes(&world.nodes[2], BLUE, "vpn"), with_networks(&[2], &prefixes(0..1000)));
    let accepted = |world: &World| world.speaker().sessions(world.now)[0].peer.accepted;
    // The far edge also announces its two networks, and its address as a transport.
    assert_eq!((accepted(&world), world.sessions_of_peers()), (1003, vec![1, 1, 1]));
    world.change_table(RED, |red| vpn(red).import.clear());
    assert_eq!(accepted(&world), 1003);
    world.change_table(BLUE, |blue| vpn(blue).import.clear());
    assert_eq!(accepted(&world), 1);
}

#[test]
fn a_customer_that_leaves_its_vpn_and_hides_its_networks_at_once_withdraws_them() {
    let mut world = World::new(1);
    world.change_table(RED, |red| {
        red.vpn = None;
        red.routes.iter_mut().for_each(|route| route.is_exported = false);
    });
    assert_eq!(routes(&world.far, RED, "vpn"), BTreeSet::new());
}

#[test]
fn the_log_of_a_removed_edge_forgets_its_routes() {
    let mut world = World::new(1);
    world.nodes.iter_mut().for_each(|node| node.set_log_bytes_min(1 << 20));
    world.offer(RED, prefixes(0..5000));
    world.run_ms(1000);
    world.change(|plan| *plan = Plan::default());
    world.run_ms(8000);
    let (bytes, end) = (world.log.values().map(Vec::len).sum::<usize>(), world.end());
    world.run_ms(8000);
    assert!(bytes < 200 && world.end() == end, "{bytes} {end} {}", world.end());
}

#[test]
fn rules_and_options_of_a_peer_hold_through_a_takeover() {
    let mut world = World::new(1);
    world.offer(RED, prefixes(0..3));
    world.offer_far(RED, prefixes(8..9));
    world.change_table(RED, |red| {
        let peer = &mut red.peers[0];
        peer.accept = list("deny 20.0.0.0/24 path 65101,20.0.1.0/24 set blackhole");
        peer.accept.extend(list("all set community graceful-shutdown"));
        peer.announce = list("deny 10.2.0.0/24 path ^$,20.0.8.0/24 set prepend 1,all");
        peer.options.returning = list("10.1.0.0/24");
        peer.options.link = list("10.1.0.0/24");
    });
    assert_eq!(world.speaker().refused(RED, &RouteQuery::new(9)).len(), 1);
    world.kill(0);
    world.speakers.insert(1);
    world.run_ms(2000);
    assert_eq!((world.nodes[0].plan(), world.sessions_of_peers()), (&world.plan, vec![1; 3]));
    assert_eq!(
        ["20.0.0.1", "20.0.1.1"].map(|to| way(&world.nodes[0], RED, to)),
        [None, Some(Way::Neighbour(crate::BLACKHOLE))]
    );
    let drained = paths(&world.far, RED).into_iter().find(|it| it.prefix == "20.0.2.0/24");
    assert_eq!(drained.unwrap().local_preference, 0);
    let got = world.sites[&RED].routes(&RouteQuery::new(9));
    assert!(
        got.iter().map(|it| (&*it.prefix, &*it.as_path)).eq([("20.0.8.0/24", "65000 65000")]),
        "{got:?}"
    );

    world.nodes[1].set_shut([Neighbour { link: LinkId(RED.0), address: ip("10.1.0.2") }].into());
    assert!(world.nodes[1].clear(world.now, BLUE, ip("10.1.0.2")));
    world.run_ms(3000);
    assert_eq!(world.sessions_of_peers(), [1, 0, 2]);
}

#[test]
fn learned_routes_are_withdrawn_while_their_next_hop_is_dead() {
    let mut world = World::new(1);
    world.offer(RED, prefixes(0..700));
    world.change_table(BLUE, |blue| {
        vpn(blue).import = list("65000:1,65000:2");
        blue.peers[0].overrides_as = true;
    });
    for (dead, count) in [(list("10.1.0.2"), 0), (vec![], 700)] {
        world.change_table(RED, |red| red.dead_hops = dead);
        if count == 0 {
            world.kill(0);
            world.speakers.insert(1);
        }
        world.run_ms(2000);
        assert_eq!(routes(&world.far, RED, "vpn"), with_networks(&[1], &prefixes(0..count)));
        assert_eq!(world.site_routes(BLUE), with_networks(&[1, 2], &prefixes(0..count)));
        assert_eq!(way(&world.nodes[0], RED, "20.0.0.1"), Some(Way::Neighbour(ip("10.1.0.2"))));
    }
    assert_eq!(world.sessions_of_peers(), [1; 3]);
}

#[test]
fn a_vpn_path_stands_in_for_a_dead_next_hop_and_never_returns_to_the_vpn() {
    let mut world = World::new(1);
    // The far edge's route has the shorter AS path.
    world.change_table(RED, |red| red.peers[0].local_preference = Some(200));
    world.offer(RED, prefixes(0..1));
    world.offer_far(RED, prefixes(0..1));
    for (dead, of_vpn) in [(vec![], 0), (list("10.1.0.2"), 1), (vec![], 0)] {
        world.change_table(RED, |red| red.dead_hops = dead);
        world.run_ms(1000);
        assert_eq!(world.site_routes(RED), with_networks(&[1, 2], &prefixes(0..of_vpn)));
        assert_eq!(routes(&world.far, RED, "vpn"), with_networks(&[1], &prefixes(of_vpn..1)));
    }
}
