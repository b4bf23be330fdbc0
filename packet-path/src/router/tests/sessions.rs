//! BFD between two routers, and the way of BGP's segments.

use super::attachments::{address, layout};
use super::*;
use crate::router::layout::BfdStanding;
use crate::router::peers::Exchange;
use nearstate_routing::FibWriter;
use nearstate_store::Doorbell;

/// Returns a router with its own address, and a default route by each of the others.
fn node(name: &str, network: &str, length: u8, own: u8, others: &[u8]) -> World {
    let route = |host| format!("'default via {network}{host} bfd',");
    let config = format!(
        "inside.addresses = ['10.0.0.1/24']\n[outside]\naddresses = ['{network}1{own}/{length}']\n\
         node-addresses = ['{network}{own}']\nroutes = [{}]\nmac = '02:00:00:00:00:0{own}'",
        String::from_iter(others.iter().map(route)),
    );
    configured(&config, name)
}

/// Lets time pass while the routers hear each other's frames on the outside.
fn run(worlds: &mut [&mut World], ms: u64) {
    for _ in 0..ms / 10 {
        let mut flying = VecDeque::new();
        for world in worlds.iter_mut() {
            world.now = world.now.plus_ms(10);
            world.router.on_deadline(world.now, &mut world.pool);
            while let Some(Output::Send(frame, _)) = world.router.poll_output() {
                flying.extend((frame.side == Side::Outside).then(|| frame.as_slice().to_vec()));
                world.pool.give(frame);
            }
        }
        while let Some(bytes) = flying.pop_front() {
            for world in worlds.iter_mut() {
                let mut frame = world.frame(Side::Outside, &bytes);
                if world.router.on_arrival(world.now, &mut frame) == Arrival::Answered {
                    flying.push_back(frame.as_slice().to_vec());
                }
            }
        }
    }
}

#[test]
fn a_route_fails_over_within_the_detection_time_of_bfd() {
    for (network, length, far) in
        [("192.0.2.", 24, "8.8.8.8"), ("2001:db8:2::", 64, "2001:db8:9::1")]
    {
        let mut node1 = node("n1", network, length, 1, &[2, 3]);
        let mut first = node("first", network, length, 2, &[1]);
        let mut second = node("second", network, length, 3, &[1]);
        let state = |world: &World| {
            let used = world.router.own.choose(Side::Outside, &address(far), &address(far));
            let status = &world.router.own.layout.gateways[0].status;
            (used.unwrap().hop.address.octets()[15], status.bfd(), status.bfd_failures())
        };
        run(&mut [&mut node1, &mut first, &mut second], 5000);
        assert_eq!(state(&node1), (2, BfdStanding::Up, 0));
        let same = node1.router.own.layout.clone();
        node1.router.own.adopt(same);
        run(&mut [&mut node1, &mut second], 500);
        assert_eq!(state(&node1), (2, BfdStanding::Up, 0));
        run(&mut [&mut node1, &mut second], 420);
        assert_eq!(state(&node1), (3, BfdStanding::Down, 1));
        first.now = node1.now;
        run(&mut [&mut node1, &mut first, &mut second], 5000);
        assert_eq!(state(&node1), (2, BfdStanding::Up, 1));
        // A reload without BFD is no failure for the peer.
        first.router.own.adopt(node("first", network, length, 2, &[]).router.own.layout);
        run(&mut [&mut node1, &mut first, &mut second], 400);
        assert_eq!(state(&node1), (2, BfdStanding::Off, 1));
        second.router.own.end_sessions();
        run(&mut [&mut node1, &mut first, &mut second], 400);
        assert_eq!(node1.router.own.layout.gateways[1].status.bfd(), BfdStanding::Off);
    }
}

#[test]
fn a_peer_leaves_a_dead_node_as_soon_as_another_node_tells_it() {
    for (network, length) in [("192.0.2.", 24), ("2001:db8:2::", 64)] {
        let mut peer = node("peer", network, length, 1, &[2, 3]);
        let mut dead = node("n1", network, length, 2, &[1]);
        let mut witness = node("n2", network, length, 3, &[1]);
        run(&mut [&mut peer, &mut dead, &mut witness], 5000);
        // A node never reports its own address.
        for ends in [&dead, &witness].map(|it| it.router.own.layout.bfd_ends()).concat() {
            witness.router.own.report_dead(witness.now, &ends, &mut witness.pool);
        }
        run(&mut [&mut peer, &mut witness], 10);
        let standings = peer.router.own.layout.gateways.iter().map(|it| it.status.bfd());
        assert!(standings.eq([BfdStanding::Down, BfdStanding::Up]));
    }
}

#[test]
fn a_second_node_with_the_same_own_address_is_reported() {
    let [mut one, mut other] = ["n1", "n2"].map(|name| node(name, "192.0.2.", 24, 1, &[]));
    run(&mut [&mut one, &mut other], 10);
    let conflict = one.router.own.layout.board.conflicts.pop().unwrap();
    assert_eq!(
        (conflict.address, conflict.by),
        (address("192.0.2.1"), other.router.station(Side::Outside))
    );
}

#[test]
fn only_segments_of_peers_reach_the_speaker_also_while_the_node_is_hidden() {
    let config = "inside.addresses = ['10.0.0.1/24']\n\
                  outside = { addresses = ['192.0.2.2/24'], node-addresses = ['192.0.2.11'] }\n\
                  bgp = { as = 1, peer = [{ address = '192.0.2.1', as = 2 }] }";
    let bell = Arc::new(Doorbell::new().unwrap());
    let exchange = Arc::new(Exchange::new(FibWriter::new().reader(), bell));
    let mut world = world();
    world.router.own.adopt(layout(config, None, Some(&exchange)));
    world.router.own.presence = Presence::Hidden;
    let segment = |from, to, port| PacketBuilder::tcp(end(from), Endpoint { port, ..end(to) });
    for (side, packet, is_taken) in [
        (Side::Outside, segment("192.0.2.1", "192.0.2.11", 179), true),
        (Side::Outside, segment("192.0.2.1", "192.0.2.11", 22), false),
        (Side::Outside, segment("192.0.2.1", "192.0.2.2", 179), false),
        (Side::Outside, segment("192.0.2.3", "192.0.2.11", 179), false),
        (Side::Inside, segment("192.0.2.1", "192.0.2.11", 179), false),
    ] {
        assert_eq!(world.arrives(side, &packet).0 == Arrival::Taken, is_taken);
        assert_eq!(
            exchange.lanes.receive(|it| assert_eq!(it.packet, packet.build()[IP_AT..])),
            is_taken
        );
    }
    let packet = segment("192.0.2.1", "192.0.2.11", 179);
    world.router = world.router.fresh();
    world.arrives(Side::Outside, &packet);
    assert!(!exchange.lanes.receive(|_| ()), "a trace gives the speaker nothing");
}
