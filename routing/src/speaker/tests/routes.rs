//! What speakers announce, accept and choose.

use super::*;

#[test]
fn announcements_need_a_policy_and_a_node_that_forwards() {
    let mut network = Network::pair(|_, peer| peer.announce = list("default,198.51.100.0/24"));
    assert_eq!(network.prefixes(1), "");
    network.offer(0, list("10.0.0.0/24,2001:db8::/32"));
    network.run(1);
    assert_eq!(network.prefixes(1), "0.0.0.0/0,198.51.100.0/24");
    network.change(0, |peer| peer.announce.clear());
    assert_eq!(network.prefixes(1), "");
    network.change(0, |peer| peer.announce = list("pools,services"));
    assert_eq!(network.prefixes(1), "10.0.0.0/24,203.0.113.9/32");
    assert_eq!(network.peer(0).announced.join(","), network.prefixes(1));
    network.nodes[0].speaker.set_offer(network.now, Offer::default());
    assert!(!network.nodes[0].speaker.is_flushed());
    network.run(1);
    assert!(network.nodes[0].speaker.is_flushed() && network.routes(1).is_empty());
}

#[test]
fn new_policies_reset_no_session() {
    let mut network = Network::pair(|_, _| {});
    network.offer(1, many_prefixes(2500));
    network.run(1);
    let changes = network.nodes[0].fib.changes();
    network.change(1, |peer| {
        (peer.prepend, peer.med, peer.communities) = (1, Some(5), list("1:2,no-export,1:2:3"));
        peer.hold_time = Duration::from_secs(3);
    });
    network.change(0, |peer| peer.local_preference = Some(200));
    let route = network.routes(0).pop().unwrap();
    assert_eq!(route.as_path, "4200000002 4200000002");
    assert_eq!((route.med, route.local_preference), (Some(5), 200));
    assert_eq!(route.communities, ["1:2", "no-export", "1:2:3"]);
    assert_eq!(network.nodes[0].fib.changes(), changes);
    for (rules, accepted) in [("10.1.0.0/16 le 24", 256), ("", 0), ("deny 10.0.0.0/24,all", 2499)] {
        network.change(0, |peer| peer.accept = list(rules));
        assert_eq!(network.peer(0).accepted, accepted);
    }
    assert_eq!(network.count(0, "sessions-established"), 1);
}

#[test]
fn next_hops_must_be_on_the_link_and_not_the_own() {
    let mut network = Network::pair(|node, peer| {
        peer.next_hop_v4 = (node == 1).then_some([192, 0, 2, 9].into());
    });
    network.offer(1, list("10.0.0.0/8"));
    network.run(1);
    assert_eq!((network.routes(0), network.count(0, "routes-unusable")), (vec![], 1));
    network.change(0, |peer| peer.on_link = list("192.0.2.0/24"));
    assert_eq!(network.routes(0)[0].via, address(8));
    network.change(0, |peer| peer.own_addresses = vec![address(8)]);
    assert_eq!((network.routes(0), network.count(0, "routes-unusable")), (vec![], 2));
}

#[test]
fn link_local_sessions_carry_both_families() {
    let addresses: Vec<IpAddr> = list("fe80::1,fe80::2");
    let mut network = Network::pair(|node, peer| {
        (peer.local, peer.neighbour.address) = (addresses[node], addresses[1 - node]);
        (peer.families, peer.key) = (Family::ALL.to_vec(), Md5Key::new(b"k").ok());
    });
    network.offer(1, list("10.0.0.0/8,2001:db8::/32"));
    network.run(1);
    for destination in list("10.1.1.1,2001:db8::1") {
        let found = network.nodes[0].fib.look_up(destination, |_| true).unwrap();
        assert_eq!(found.via, Neighbour { link: LINK, address: addresses[1] });
    }
    network.offer(1, vec![]);
    network.run(1);
    assert_eq!(network.prefixes(0), "");
}

#[test]
fn a_family_without_a_next_hop_is_reported() {
    let mut network = Network::pair(|_, peer| peer.families = Family::ALL.to_vec());
    network.offer(1, list("2001:db8::/32"));
    network.run(1);
    assert_eq!((network.told(1, "ipv6 routes have no next hop"), network.routes(0)), (1, vec![]));
}

#[test]
fn the_best_paths_share_the_traffic_and_the_others_stand_by() {
    let mut network = Network::new(star(&[1, 2, 2, 3, 1]), 1);
    (1..5).for_each(|node| network.offer(node, list("10.0.0.0/8")));
    network.run(1);
    let check = |network: &Network, best: &[usize], backups: &[usize]| {
        let wanted = best.iter().map(|n| (*n, true)).chain(backups.iter().map(|n| (*n, false)));
        let found: Vec<_> = network.routes(0).iter().map(|it| (it.via, it.is_best)).collect();
        assert_eq!(found, wanted.map(|(n, is_best)| (address(n), is_best)).collect::<Vec<_>>());
        let is_backup = |hop| !best.iter().any(|node| neighbour(*node) == hop);
        let found = network.nodes[0].fib.look_up([10, 0, 0, 1].into(), is_backup);
        assert_eq!(found.unwrap().via, neighbour(backups[0]));
    };
    check(&network, &[4], &[1, 2, 3]);
    network.change(4, |peer| peer.local_preference = Some(50));
    check(&network, &[1, 2, 3], &[4]);
    network.change(1, |peer| peer.med = Some(9));
    network.change(3, |peer| peer.med = Some(99));
    check(&network, &[2, 3], &[1, 4]);
    network.change(3, |peer| peer.prepend = 1);
    check(&network, &[2], &[1, 3, 4]);
    network.change(0, |peer| peer.local_preference = Some(101));
    check(&network, &[1], &[2, 3, 4]);
    network.change(1, |peer| peer.communities = list("graceful-shutdown"));
    check(&network, &[2], &[3, 4, 1]);
    assert!((1..5).all(|node| network.routes(node).is_empty()));
}

#[test]
fn queries_choose_by_address_and_by_prefix() {
    let mut network = Network::pair(|_, peer| peer.families = Family::ALL.to_vec());
    network.change(1, |peer| peer.next_hop_link_local = "fe80::2".parse().ok());
    network.offer(1, list("0.0.0.0/0,10.0.0.0/8,10.1.0.0/16,10.1.1.0/24,11.0.0.0/8,::/0,2000::/3"));
    network.run(1);
    for (limit, to, within, wanted) in [
        (2, "", "", "0.0.0.0/0,10.0.0.0/8"),
        (9, "10.1.2.3", "", "10.1.0.0/16"),
        (9, "", "10.0.0.0/8", "10.0.0.0/8,10.1.0.0/16,10.1.1.0/24"),
        (9, "", "10.0.0.0/15", "10.1.0.0/16,10.1.1.0/24"),
        (9, "", "::/0", "::/0,2000::/3"),
        (9, "", "12.0.0.0/8", ""),
    ] {
        let mut query = RouteQuery::new(limit);
        query.to = to.parse().ok();
        query.within = within.parse().ok();
        let routes = network.nodes[0].speaker.routes(&query);
        assert_eq!(routes.into_iter().map(|it| it.prefix).collect::<Vec<_>>().join(","), wanted);
        if query.within.is_some() {
            query.is_exact = true;
            let exact = network.nodes[0].speaker.routes(&query).into_iter().map(|it| it.prefix);
            assert!(exact.eq(wanted.split(',').filter(|it| *it == within)));
        }
    }
}

#[test]
fn a_sweep_works_in_steps_and_spares_the_next_session() {
    let mut network = Network::new(star(&[1, 2, 3]), 1);
    (1..3).for_each(|node| network.offer(node, many_prefixes(3000)));
    network.run(1);
    let (now, node) = (network.now, &mut network.nodes[0]);
    let last_via = |fib: &Fib| fib.look_up([10, 11, 0, 1].into(), |_| true).map(|it| it.via);
    for peer in 1..3 {
        node.speaker.on_bfd(now, neighbour(peer), true);
        node.speaker.on_bfd(now, neighbour(peer), false);
        node.speaker.poll(now);
        assert!(last_via(&node.fib).is_some() && node.speaker.next_deadline() < Some(now));
    }
    network.loss_percent = 100;
    network.run(1);
    assert!(network.nodes[0].speaker.peers.shared.routes.rib.is_empty());
    network.loss_percent = 0;
    network.run(10);
    assert_eq!(network.nodes[0].speaker.route_count(), 6000);
}

#[test]
fn a_route_takes_its_link_local_next_hop_when_the_network_of_the_other_one_goes() {
    let mut network = Network::pair(|node, peer| {
        (peer.families, peer.on_link) = (Family::ALL.to_vec(), list("2001:db8::/64"));
        peer.next_hop_v6 = format!("2001:db8::{}", node + 1).parse().ok();
        peer.next_hop_link_local = format!("fe80::{}", node + 1).parse().ok();
    });
    network.offer(1, list("2000::/3"));
    network.run(1);
    assert_eq!(network.routes(0)[0].via.to_string(), "2001:db8::2");
    network.change(0, |peer| peer.on_link.clear());
    assert_eq!(network.routes(0)[0].via.to_string(), "fe80::2");
    assert_eq!(network.count(0, "sessions-established"), 1);
}

#[test]
fn a_withdrawal_that_finds_the_table_full_is_reported() {
    let mut network = Network::new(star(&[1, 2, 3]), 1);
    let node = &mut network.nodes[0];
    node.speaker = Speaker::new(node.config.clone(), FibWriter::with_groups(2), 1, network.now);
    for (node, pools) in [
        (1, "10.0.0.0/8,11.0.0.0/8"),
        (2, "10.0.0.0/8,11.0.0.0/8,12.0.0.0/8"),
        (2, "11.0.0.0/8,12.0.0.0/8"),
    ] {
        assert_eq!(network.told(0, "table is full"), 0);
        network.offer(node, list(pools));
        network.run(11);
    }
    assert_eq!((network.told(0, "table is full"), network.count(0, "table-full")), (1, 1));
}
