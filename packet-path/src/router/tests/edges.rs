//! Tests of frames and errors that depend on the links and networks around a router.

use super::*;

/// Some providers' modems send frames with a priority tag, which names VLAN 0.
#[test]
fn a_frame_with_a_priority_tag_belongs_to_the_untagged_network() {
    let mut world = world();
    let packet = udp("10.0.0.7", "8.8.8.8").ttl(9);
    let (arrival, tagged) = world.arrives(Side::Inside, &packet.clone().vlan(0));
    assert_eq!(arrival, Arrival::ForPipe);
    let (_, plain) = world.arrives(Side::Inside, &packet);
    assert_eq!(tagged.as_slice(), plain.as_slice());
    let ping = PacketBuilder::echo_request(end("10.0.0.7"), end("10.0.0.1")).vlan(0);
    assert_eq!(world.arrives(Side::Inside, &ping).0, Arrival::Answered);
    let (arrival, _) = world.arrives(Side::Inside, &packet.clone().vlan(0).vlan(0));
    assert_eq!(arrival, Arrival::Dropped(DropReason::OtherVlan));
    let mut short = world.frame(Side::Inside, &packet.vlan(0).build()[..IP_AT + 1]);
    messages::write_ethernet_header(
        &mut short,
        Ends { source: HOST, destination: world.router.mac(Side::Inside) },
        0x8100,
    );
    assert_eq!(world.router.on_arrival(world.now, &mut short), Arrival::ForPipe);
}

/// RFC 1812 section 4.3.2.4. Without a NAT, the chain passes the error unchanged.
#[test]
fn an_error_has_the_routers_address_on_the_side_where_it_leaves() {
    let mut world = world();
    for (far, host, next, router) in [
        ("8.8.8.8", "10.0.0.99", "192.0.2.1", "192.0.2.2"),
        ("2001:db8:9::1", "2001:db8:1::99", "2001:db8:2::1", "2001:db8:2::2"),
    ] {
        world.add_neighbour(Side::Outside, next);
        let long = udp(far, host).payload(&[0; 1600]).build();
        assert_eq!(world.leaves(Side::Inside, &long).err(), Some(DropReason::TooBig));
        let Some(Output::ForPipe(mut error)) = world.router.poll_output() else {
            panic!("no error");
        };
        // A chain without a NAT only changes the side.
        error.side = Side::Outside;
        let left = world.router.on_leaving(world.now, (error, LONG), &mut world.pool);
        let left = left.unwrap().unwrap();
        assert!(matches!(parsed(&left).transport, Transport::IcmpError { .. }));
        let header = &left.as_slice()[IP_AT..];
        let source = match end(router).ipv4() {
            Some(_) => Address::v4(Ipv4Packet::new_unchecked(header).source().octets()),
            None => Address::from_octets(Ipv6Packet::new_unchecked(header).source().octets()),
        };
        assert_eq!(source, end(router).address);
    }
}

/// The MTU outside is 1400, and ICMP errors about longer packets may get lost.
#[test]
fn the_mss_is_clamped_to_the_smaller_mtu() {
    let mut world = world();
    let syn = PacketBuilder::tcp(end("8.8.8.8"), end("10.0.0.9"))
        .flags(crate::packet::headers::tcp::flags::SYN)
        .tcp_options(&[2, 4, 0x05, 0xb4]);
    world.add_neighbour(Side::Inside, "10.0.0.9");
    let left = world.leaves(Side::Inside, &syn.build()).unwrap().unwrap();
    assert_eq!(left.as_slice()[left.as_slice().len() - 2..], 1360_u16.to_be_bytes());
    packet::parse(left.as_slice()).unwrap();

    world.router.own.interfaces.iter_mut().for_each(|it| it.clamp_mss_to = None);
    let left = world.leaves(Side::Inside, &syn.build()).unwrap().unwrap();
    assert_eq!(left.as_slice()[IP_AT..], syn.build()[IP_AT..]);
}

/// The provider would send such a packet back, in a loop.
#[test]
fn a_packet_to_an_unserved_external_address_is_rejected() {
    let mut world = world();
    world.add_neighbour(Side::Outside, "192.0.2.1");
    world.add_neighbour(Side::Inside, "10.0.0.7");
    for (side, host) in [(Side::Outside, "10.0.0.7"), (Side::Inside, "8.8.8.8")] {
        let packet = udp(host, "198.19.0.1").build();
        assert_eq!(world.leaves(side, &packet).err(), Some(DropReason::NotServed));
        let Some(Output::ForPipe(error)) = world.router.poll_output() else {
            panic!("no error for {host}")
        };
        let found = parsed(&error);
        assert_eq!((error.side, found.tuple.destination), (side, end(host)));
        let message = &error.as_slice()[usize::from(found.transport_at)..];
        assert_eq!(message[..2], [3, 3], "port unreachable");
        let ping = PacketBuilder::echo_request(end(host), end("198.19.0.1")).build();
        assert_eq!(world.leaves(side, &ping).err(), Some(DropReason::NotServed));
        assert!(world.router.poll_output().is_none(), "a ping has no port");
    }
}

/// A service may share one of the router's own addresses, which answer pings from both sides too.
#[test]
fn a_service_address_answers_pings_from_both_sides() {
    let mut world = world();
    let services = ["198.19.0.1", "2001:db8:9::80"];
    let addresses = services.map(|service| end(service).address);
    world.router.own.external.push(addresses[1]);
    world.router.own.external.sort_unstable();
    world.router = world.router.with_services(addresses.to_vec());
    for (side, host, service) in [
        (Side::Outside, "8.8.8.8", services[0]),
        (Side::Inside, "10.0.0.7", services[0]),
        (Side::Outside, "2001:db8:8::8", services[1]),
        (Side::Inside, "2001:db8:1::7", services[1]),
    ] {
        for hops in [1, 64] {
            let ping = PacketBuilder::echo_request(end(host), end(service)).payload(b"ping");
            let (arrival, answer) = world.arrives(side, &ping.ttl(hops));
            assert_eq!(arrival, Arrival::Answered, "{host} > {service}");
            let found = parsed(&answer);
            assert_eq!(found.transport, Transport::Echo { request: false });
            assert_eq!((found.tuple.source, found.tuple.destination), (end(service), end(host)));
        }
        let (arrival, _) = world.arrives(side, &udp(host, service));
        assert_eq!(arrival, Arrival::ForPipe, "the chain gets other packets");
    }
    // Many hosts share an address of a NAT, so the chain gets the ping.
    let ping = PacketBuilder::echo_request(end("8.8.8.8"), end("192.0.2.80"));
    assert_eq!(world.arrives(Side::Outside, &ping).0, Arrival::ForPipe);
}

/// Without the error, the host would retry forever.
#[test]
fn a_host_gets_an_error_if_its_tunnel_has_no_external_address() {
    let mut world = world();
    let packet = PacketBuilder::other(end("10.0.0.7"), end("8.8.8.8"), 50).payload(&[7; 40]);
    for (reason, gets_error) in [(DropReason::NoMapping, false), (DropReason::AddressTaken, true)] {
        let (_, mut frame) = world.arrives(Side::Inside, &packet);
        assert_eq!(world.router.on_dropped(world.now, &mut frame, reason), gets_error, "{reason}");
        if gets_error {
            let error = parsed(&frame);
            assert!(matches!(error.transport, Transport::IcmpError { inner_protocol: 50, .. }));
            assert_eq!(error.tuple.destination.address, end("10.0.0.7").address);
            assert_eq!(frame.as_slice()[usize::from(error.transport_at)..][..2], [3, 13]);
            assert_eq!(macs(&frame), (world.router.mac(Side::Inside), HOST));
        }
    }
}

/// RFC 5227 section 2.3, RFC 4861 section 7.2.6. Neighbours remember each address separately, also
/// external addresses of the chain in their network.
#[test]
fn each_shared_address_is_announced_on_its_side() {
    let mut world = world();
    world.router.announce(&mut world.pool);
    for (side, own) in [
        (Side::Inside, "10.0.0.1"),
        (Side::Inside, "2001:db8:1::1"),
        (Side::Outside, "192.0.2.2"),
        (Side::Outside, "2001:db8:2::2"),
        (Side::Outside, "192.0.2.80"),
    ] {
        let frame = world.sent();
        let header = EthernetFrame::new_unchecked(frame.as_slice());
        let mac = world.router.mac(side);
        assert_eq!((frame.side, header.source()), (side, mac));
        if end(own).ipv4().is_none() {
            let (_, said) = read_neighbour_message(&frame).unwrap();
            assert_eq!(
                (said.target.to_string(), said.mac, said.asks),
                (own.into(), Some(mac), false)
            );
            continue;
        }
        assert_eq!(header.destination(), MacAddress::BROADCAST);
        let message = ArpMessage::new_checked(&frame.as_slice()[IP_AT..]).unwrap();
        assert_eq!(message.sender().to_string(), own);
        assert_eq!((message.target(), message.sender_mac()), (message.sender(), mac));
    }
    assert!(world.router.poll_output().is_none());
}

#[test]
fn derived_ethernet_addresses_are_those_of_earlier_releases() {
    let router = named("n1").router;
    let addresses = [Side::Inside, Side::Outside]
        .map(|side| [router.mac(side).to_string(), router.station(side).to_string()]);
    let inside = ["02:0a:32:f6:a7:2b", "06:36:b3:12:4a:bf"];
    let outside = ["02:d1:3e:71:f9:67", "06:f7:10:5b:cb:1d"];
    assert_eq!(addresses, [inside, outside]);
}
