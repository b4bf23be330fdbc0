//! The choice among connected, static and learned routes.

use super::attachments::{address, layout};
use super::*;
use crate::nf::topology::Uplink;
use crate::router::peers::Exchange;
use crate::router::vrf::choice::{Origin, Scope};
use nearstate_routing::{FibWriter, LinkId, Neighbour};
use nearstate_store::Doorbell;

const STATIC: &str = r#"
    [inside]
    addresses = ["10.0.0.1/24", "2001:db8:1::1/64"]
    routes = ["10.1.0.0/16 via 10.0.0.2"]
    [outside]
    addresses = ["192.0.2.2/28", "2001:db8:2::2/64"]
    routes = ["default via 192.0.2.1", "default via 2001:db8:2::1", "10.1.9.0/24 via 192.0.2.3"]
"#;
const TWO_UPLINKS: &str = r#"
    inside.addresses = ["10.0.0.1/24"]
    [outside]
    addresses = ["192.0.2.2/24"]
    node-addresses = ["192.0.2.11"]
    routes = ["default via 192.0.2.1", "203.0.113.0/24 via 192.0.2.1"]
    [[attachment]]
    name = "second"
    zone = "outside"
    interface = "eth3"
    addresses = ["198.51.100.2/24"]
    node-addresses = ["198.51.100.11"]
    [bgp]
    as = 65001
    peer = [{ address = "198.51.100.1", as = 65000, accept = ["all"] }]
"#;
const SECOND: AttachmentId = AttachmentId(2);

fn hop(router: &Router, side: Side, from: &str, to: &str) -> Option<Address> {
    router.own.choose(side, &address(from), &address(to)).map(|choice| choice.hop.address)
}

#[test]
fn the_longest_prefix_wins() {
    let router = configured(STATIC, "n1").router;
    for (to, side, inside, outside) in [
        ("10.0.0.7", Side::Inside, Some("10.0.0.7"), "192.0.2.1"),
        ("10.1.8.1", Side::Inside, Some("10.0.0.2"), "192.0.2.1"),
        ("10.1.9.1", Side::Outside, Some("10.0.0.2"), "192.0.2.3"),
        ("8.8.8.8", Side::Outside, None, "192.0.2.1"),
        ("2001:db8:1::7", Side::Inside, Some("2001:db8:1::7"), "2001:db8:2::1"),
        ("2001:db8:9::7", Side::Outside, None, "2001:db8:2::1"),
    ] {
        assert!(leads_back(&router, side, to), "{to}");
        assert!(!leads_back(&router, side.opposite(), to), "{to}");
        assert_eq!(hop(&router, Side::Inside, to, to), inside.map(address), "{to}");
        assert_eq!(hop(&router, Side::Outside, to, to), Some(address(outside)), "{to}");
    }
}

#[test]
fn a_destination_with_a_default_route_on_both_sides_has_no_side() {
    let config = "inside = { addresses = ['10.0.0.1/24'], routes = ['default via 10.0.0.2'] }\n\
                  outside = { addresses = ['192.0.2.2/31'], routes = ['default via 192.0.2.3'] }";
    let router = configured(config, "n1").router;
    for side in [Side::Inside, Side::Outside] {
        assert!(!leads_back(&router, side, "8.8.8.8"));
    }
    let gateway = Station::new(Side::Outside, address("192.0.2.3"));
    assert!(router.own.layout.routes.is_on_link(gateway), "a /31 has two hosts");
}

#[test]
fn network_and_broadcast_addresses_are_not_on_link() {
    let router = configured(STATIC, "n1").router;
    let is_on_link =
        |side, to| router.own.layout.routes.is_on_link(Station::new(side, address(to)));
    for (to, expected) in [
        ("10.0.0.0", false),
        ("10.0.0.1", true),
        ("10.0.0.255", false),
        ("10.1.0.9", false),
        ("2001:db8:1::", true),
    ] {
        assert_eq!(is_on_link(Side::Inside, to), expected, "{to}");
    }
    assert!(!is_on_link(Side::Outside, "10.0.0.9"));
}

/// Returns a router with two uplinks, and the table with routes of the second one.
fn learning(prefixes: &[&str]) -> (Router, FibWriter) {
    let mut fib = FibWriter::new();
    let via = Neighbour::from(Station::new(SECOND, address("198.51.100.1")));
    prefixes.iter().for_each(|prefix| fib.insert(prefix.parse().unwrap(), &[via], 1).unwrap());
    let exchange = Arc::new(Exchange::new(fib.reader(), Arc::new(Doorbell::new().unwrap())));
    let mut router = world().router;
    router.own.adopt(layout(TWO_UPLINKS, None, Some(&exchange)));
    (router, fib)
}

#[test]
fn a_learned_route_wins_if_it_is_longer_or_the_static_gateway_is_dead() {
    let (mut router, _fib) = learning(&["0.0.0.0/0", "8.8.8.0/24", "203.0.0.0/16", "192.0.2.8/29"]);
    let origin = |router: &Router, to| {
        router.own.choose(Side::Outside, &address("10.0.0.7"), &address(to)).unwrap().origin
    };
    for (to, expected) in [
        ("8.8.8.8", Origin::Learned),
        ("9.9.9.9", Origin::Static),
        ("203.0.113.1", Origin::Static),
        ("192.0.2.9", Origin::Connected),
    ] {
        assert_eq!(origin(&router, to), expected, "{to}");
    }
    assert_eq!(hop(&router, Side::Inside, "9.9.9.9", "8.8.8.8"), None);
    router.set_link(Side::Outside.into(), LinkStatus { mtu: None, is_down: true });
    router.own.follow(Time(0));
    assert_eq!(origin(&router, "9.9.9.9"), Origin::Learned);
}

#[test]
fn the_addresses_of_an_uplink_leave_only_by_it() {
    let (mut router, mut fib) = learning(&["0.0.0.0/0", "8.8.8.0/24"]);
    let uplink = |name: &str, pool: &str| Uplink::new(name.to_owned(), vec![pool.parse().unwrap()]);
    let uplinks: Arc<[Uplink]> =
        [uplink("outside", "198.19.0.0/24"), uplink("second", "198.19.1.0/24")].into();
    router.set_topology(Topology { uplinks: uplinks.clone(), ..Topology::default() });
    for to in ["8.8.8.8", "9.9.9.9", "203.0.113.1"] {
        assert_eq!(hop(&router, Side::Outside, "198.19.0.1", to), Some(address("192.0.2.1")));
        assert_eq!(hop(&router, Side::Outside, "198.19.1.1", to), Some(address("198.51.100.1")));
    }
    assert!(uplinks.iter().all(|uplink| !uplink.is_down()));
    let before = router.own.route_changes();
    fib.remove("0.0.0.0/0".parse().unwrap());
    router.own.follow(Time(0));
    assert!(uplinks.iter().map(Uplink::is_down).eq([false, true]));
    assert!(router.own.route_changes() > before, "the kernel path must forget its lines");
}

#[test]
fn a_dead_or_foreign_next_hop_leaves_its_packets_to_a_shorter_prefix() {
    let (router, mut fib) = learning(&["8.0.0.0/8"]);
    let mut world = World { router, ..world() };
    let silent = Station::new(Side::Outside, address("192.0.2.77"));
    fib.insert("8.8.8.0/24".parse().unwrap(), &[silent.into()], 1).unwrap();
    let length =
        |world: &World, scope| world.router.own.best(scope, &address("8.8.8.8")).unwrap().length;
    assert_eq!(
        [Scope::Side(Side::Outside), Scope::Attachment(SECOND)].map(|it| length(&world, it)),
        [24, 8]
    );
    for _ in 0..50 {
        world.now = world.now.plus_ms(100);
        world.router.follow(world.now);
        world.router.on_deadline(world.now, &mut FramePool::new(16));
        world.router.own.learn(
            world.now,
            Station::new(SECOND, address("198.51.100.1")),
            HOST,
            true,
        );
    }
    assert_eq!(length(&world, Scope::Side(Side::Outside)), 8);
    world.router.own.learn(world.now, silent, HOST, false);
    assert_eq!(length(&world, Scope::Side(Side::Outside)), 24);
}

#[test]
fn a_recursive_next_hop_never_resolves_through_itself() {
    let (router, mut fib) = learning(&["9.0.0.0/8"]);
    let far = Neighbour { link: LinkId(1).far(), address: [9, 9, 9, 9].into() };
    ["9.9.9.9/32", "7.0.0.0/8"]
        .iter()
        .for_each(|it| fib.insert(it.parse().unwrap(), &[far], 1).unwrap());
    for wanted in ["198.51.100.1", "192.0.2.1"] {
        for to in ["7.0.0.1", "9.9.9.9"] {
            assert_eq!(hop(&router, Side::Outside, "10.0.0.7", to), Some(address(wanted)));
        }
        fib.remove("9.0.0.0/8".parse().unwrap());
    }
}

#[test]
fn static_routes_share_flows_by_weight_and_the_kernel_path_agrees() {
    let config = "inside.addresses = ['10.0.0.1/24']\n[outside]\naddresses = ['192.0.2.9/24']
        routes = ['default via 192.0.2.1 weight 3', 'default via 192.0.2.2 weight 1',
            'default via 192.0.2.3', 'blackhole 9.0.0.0/8']";
    let mut world = configured(config, "n1");
    for it in 1..=3 {
        world.router.own.learn(
            world.now,
            Station::new(Side::Outside, Address::v4([192, 0, 2, it])),
            MacAddress([2, 0, 0, 0, 0, it]),
            true,
        );
    }
    let ends = Ends { source: address("10.0.0.7"), destination: address("8.8.8.8") };
    let mut shares = [0_u32; 4];
    for port in 1000..1400 {
        let packet =
            PacketBuilder::udp(Endpoint { port, ..end("10.0.0.7") }, end("8.8.8.8")).build();
        let frame = world.leaves(Side::Outside, &packet).unwrap().unwrap();
        let ports = packet[34..38].try_into().unwrap();
        let passage = Passage {
            tenant: Mark::CLUSTER,
            wire: Side::Inside.into(),
            side: Side::Inside,
            arrives: ends,
            leaves: ends,
            ports,
        };
        assert_eq!(world.router.hop_towards(passage).unwrap().mac.0, frame.bytes[..6]);
        shares[usize::from(frame.bytes[5])] += 1;
    }
    assert!(shares[1].abs_diff(300) < 30 && shares[3] == 0, "{shares:?}");
    assert_eq!(world.router.own.choose_for_all_flows(Side::Outside, &ends.destination), None);
    assert_eq!(
        world.leaves(Side::Outside, &udp("10.0.0.7", "9.0.0.1").build()).err(),
        Some(DropReason::NotRouted)
    );
}

#[test]
fn errors_of_an_attachment_without_a_routable_address_borrow_one() {
    for (more, wanted) in [("", "192.0.2.80"), ("icmp-sources = ['9.9.9.9']", "9.9.9.9")] {
        let config =
            "inside.addresses = ['10.0.0.1/24']\n[outside]\naddresses = ['169.254.0.1/31']";
        let mut world = configured(&format!("{config}\n{more}"), "n1");
        let (_, error) = world.arrives(Side::Outside, &udp("8.8.8.8", "10.0.0.7").ttl(1));
        assert_eq!(source(&error), address(wanted));
    }
}

fn leads_back(router: &Router, side: Side, to: &str) -> bool {
    router.own.leads_back(router.own.layout.routes.place_of(&address(to)), side, &address(to))
}
