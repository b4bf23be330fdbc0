//! Tests of ARP and neighbour discovery: the answers and the requests of a router.

use super::*;

#[test]
fn all_nodes_give_the_same_answer_for_a_shared_address() {
    let mut one = named("n1");
    let mut other = named("n2");
    for (side, target, is_shared) in [
        (Side::Inside, "10.0.0.1", true),
        (Side::Outside, "192.0.2.2", true),
        (Side::Outside, "198.19.0.1", true),
        (Side::Outside, "192.0.2.80", true),
        (Side::Outside, "192.0.2.81", false),
        (Side::Inside, "2001:db8:1::1", true),
        (Side::Inside, "2001:db8:1::2", false),
    ] {
        let mut answers = Vec::new();
        for world in [&mut one, &mut other] {
            let mut frame = world.frame(side, &[]);
            messages::write_request(&mut frame, HOST, HOST, end(target).address, None);
            let arrival = world.router.on_arrival(world.now, &mut frame);
            assert_eq!(arrival == Arrival::Answered, is_shared, "{target}: {arrival:?}");
            answers.push(frame.as_slice().to_vec());
        }
        assert_eq!(answers[0], answers[1]);
    }
    assert_ne!(one.router.station(Side::Inside), other.router.station(Side::Inside));
}

#[test]
fn a_unicast_neighbour_solicitation_is_answered() {
    let mut world = world();
    let target = end("2001:db8:1::1").address.octets().into();
    let asks = NeighbourMessage { asks: true, target, mac: Some(HOST), flags: 0 };
    let mut message = [0; neighbour::MESSAGE_BYTES];
    asks.write(&mut message);
    let host = end("2001:db8:1::7");
    let router = end("2001:db8:1::1");
    let question = PacketBuilder::icmp(host, router, (neighbour::SOLICITATION, 0, 0)).ttl(255);
    let question = question.payload(&message[8..]);
    let (arrival, answer) = world.arrives(Side::Inside, &question);
    assert_eq!(arrival, Arrival::Answered);
    let (_, said) = read_neighbour_message(&answer).unwrap();
    assert_eq!((said.asks, said.mac), (false, Some(world.router.mac(Side::Inside))));
    // A lower hop limit shows that the message is from another link, and so forged.
    let (arrival, _) = world.arrives(Side::Inside, &question.ttl(254));
    assert_eq!(arrival, Arrival::Dropped(DropReason::IcmpType));
}

#[test]
fn address_requests_come_from_the_nodes_own_ethernet_address() {
    let mut world = world();
    for (side, to, hop) in [
        (Side::Inside, "10.0.0.7", "10.0.0.7"),
        (Side::Outside, "8.8.8.8", "192.0.2.1"),
        (Side::Inside, "2001:db8:1::7", "2001:db8:1::7"),
        (Side::Outside, "2001:db8:9::9", "2001:db8:2::1"),
    ] {
        let from = if to.contains(':') { "2001:db8:5::5" } else { "198.19.0.1" };
        let packet = udp(from, to).build();
        assert!(world.leaves(side, &packet).unwrap().is_none(), "the packet waits");
        let asked = world.sent();
        assert_eq!((macs(&asked).0, asked.side), (world.router.station(side), side));
        let body = &asked.as_slice()[IP_AT..];
        if ether_type(&asked) == ethernet::TYPE_ARP {
            let message = ArpMessage::new_checked(body).unwrap();
            assert!(message.sender().is_unspecified(), "hosts must not store it");
            assert_eq!(Address::v4(message.target().octets()), end(hop).address);
        } else {
            let (_, message) = read_neighbour_message(&asked).unwrap();
            assert!(message.asks && message.mac == Some(world.router.station(side)));
            assert_eq!(Address::from_octets(message.target.octets()), end(hop).address);
        }
        world.answers_request(side, hop);
        let waited = world.sent();
        assert_eq!(macs(&waited), (world.router.mac(side), HOST));
        assert_eq!(waited.as_slice()[IP_AT..], packet[IP_AT..]);
        let next = world.leaves(side, &packet).unwrap().expect("the next hop is known");
        assert_eq!(macs(&next), (world.router.mac(side), HOST));
        assert!(world.router.poll_output().is_none());
    }
}

#[test]
fn a_node_learns_the_address_of_a_host_that_requests_the_gateway() {
    let mut world = world();
    let mut frame = world.frame(Side::Inside, &[]);
    messages::write_request(&mut frame, HOST, HOST, Address::v4([10, 0, 0, 1]), None);
    let mut message = ArpMessage::new_unchecked(&mut frame.as_mut_slice()[IP_AT..]);
    let asker = (core::net::Ipv4Addr::new(10, 0, 0, 7), HOST);
    message.fill(arp::REQUEST, asker, ([10, 0, 0, 1].into(), MacAddress([0; 6])));
    assert_eq!(world.router.on_arrival(world.now, &mut frame), Arrival::Answered);
    let packet = udp("8.8.8.8", "10.0.0.7").build();
    assert!(world.leaves(Side::Inside, &packet).unwrap().is_some());
    // The router ignores hosts that claim its own address, a broadcast address, or an address of
    // another network.
    for address in ["10.0.0.1", "10.0.0.255", "10.0.1.7", "192.0.2.2"] {
        world.answers_request(Side::Inside, address);
        assert_eq!(
            world
                .router
                .own
                .neighbours
                .look_up(world.now, Station::new(Side::Inside, end(address).address)),
            Lookup::Unknown
        );
    }
}

#[test]
fn a_next_hop_that_never_answers_is_unreachable() {
    let mut world = world();
    let packet = udp("8.8.8.8", "10.0.0.9").build();
    assert!(world.leaves(Side::Inside, &packet).unwrap().is_none());
    let start = world.now;
    // The first request follows in its other form, and each of two retries has both forms.
    for (requests, ms) in [(1, requests::OTHER_FORM_MS), (1, 1000), (2, 2000), (2, 3000)] {
        assert_eq!(core::iter::from_fn(|| world.router.poll_leaving()).count(), requests);
        world.now = world.router.next_deadline().unwrap();
        assert_eq!(world.now, start.plus_ms(ms));
        world.router.on_deadline(world.now, &mut world.pool);
    }
    let Some(Output::ForPipe(error)) = world.router.poll_output() else { panic!("no error") };
    assert_eq!(parsed(&error).tuple.destination, end("8.8.8.8"));
    let Some(Output::Dropped(_, reason)) = world.router.poll_output() else { panic!("no drop") };
    assert_eq!((reason, world.router.next_deadline()), (DropReason::NeighbourSilent, None));
    let all = udp("8.8.8.8", "10.0.0.255").build();
    assert_eq!(world.leaves(Side::Inside, &all).unwrap_err(), DropReason::NotRouted);
}

/// RFC 5227 section 2.1.1: the host would take the request for a conflict, and give up the address.
#[test]
fn an_address_that_a_host_probes_for_is_not_probed_for() {
    let mut world = world();
    let side = Side::Inside;
    let wanted = Address::v4([10, 0, 0, 7]);
    let packet = udp("8.8.8.8", "10.0.0.7").build();
    // A request of another node is no probe.
    let mut question = world.frame(side, &[]);
    messages::write_request(&mut question, HOST, world.router.mac(side), wanted, None);
    assert_eq!(world.router.on_arrival(world.now, &mut question), Arrival::Taken);
    assert!(world.leaves(side, &packet).unwrap().is_none());
    let asked = world.sent();
    assert_eq!(ether_type(&asked), ethernet::TYPE_ARP);
    // A host probes for the address.
    let mut probe = world.frame(side, &[]);
    messages::write_request(&mut probe, HOST, MacAddress([0; 6]), wanted, None);
    assert_eq!(world.router.on_arrival(world.now, &mut probe), Arrival::Taken);
    let until = world.now.plus_ms(neighbours::PROBED_MS);
    while let Some(due) = world.router.next_deadline() {
        world.now = due.max(world.now);
        world.router.on_deadline(world.now, &mut world.pool);
        while let Some(output) = world.router.poll_output() {
            let Output::Send(request, _) = output else { continue };
            let message = ArpMessage::new_checked(&request.as_slice()[IP_AT..]).unwrap();
            assert!(!message.sender().is_unspecified());
        }
    }
    assert!(world.now < until && world.leaves(side, &packet).unwrap().is_none());
    assert!(world.router.poll_output().is_none());
    // The host has taken the address, and announces it.
    let mut says = world.frame(side, &[]);
    messages::write_request(&mut says, HOST, HOST, wanted, None);
    let mut message = ArpMessage::new_unchecked(&mut says.as_mut_slice()[IP_AT..]);
    let own = core::net::Ipv4Addr::new(10, 0, 0, 7);
    message.fill(arp::REQUEST, (own, HOST), (own, MacAddress([0; 6])));
    assert_eq!(world.router.on_arrival(world.now, &mut says), Arrival::Taken);
    assert_eq!(macs(&world.sent()), (world.router.mac(side), HOST), "the waiting packet leaves");
}

/// A starting node may get many packets at once.
#[test]
fn a_starting_router_requests_its_gateways() {
    let mut world = named("n1");
    assert!(world.router.next_deadline().unwrap() <= world.now);
    world.router.on_deadline(world.now, &mut world.pool);
    let _reports = [world.sent(), world.sent()];
    let first = world.sent();
    let second = world.sent();
    let asked = ArpMessage::new_checked(&first.as_slice()[IP_AT..]).unwrap();
    assert_eq!((first.side, asked.target().to_string()), (Side::Outside, "192.0.2.1".to_owned()));
    let (_, asked) = read_neighbour_message(&second).unwrap();
    assert_eq!(
        (second.side, asked.target.to_string()),
        (Side::Outside, "2001:db8:2::1".to_owned())
    );
    assert!(world.router.poll_output().is_none());
    world.answers_request(Side::Outside, "192.0.2.1");
    let packet = udp("10.0.0.7", "8.8.8.8").build();
    assert!(world.leaves(Side::Outside, &packet).unwrap().is_some(), "the gateway is known");
}
