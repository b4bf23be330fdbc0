//! Tests of a router with its neighbours, frame by frame.

mod edges;
mod siblings;

use super::arp::read_neighbour_message;
use super::neighbours::Lookup;
use super::*;
use crate::packet::arp::{self, ArpMessage};
use crate::packet::neighbour::NeighbourMessage;
use crate::packet::parsed::{Parsed, Transport};
use crate::packet::{PacketBuilder, pcp};
use nearstate_store::Endpoint;

const CONFIG: &str = r#"
    [inside]
    addresses = ["10.0.0.1/24", "2001:db8:1::1/64"]
    [outside]
    addresses = ["192.0.2.2/24", "2001:db8:2::2/64"]
    routes = ["default via 192.0.2.1", "default via 2001:db8:2::1"]
    mtu = 1400
"#;
/// Ethernet address of the host that sends all arriving frames.
const HOST: MacAddress = MacAddress([2, 0, 0, 0, 0, 0x77]);
const LONG: Time = Time(u64::MAX);

struct World {
    router: Router,
    pool: FramePool,
    now: Time,
}

/// Returns a router without neighbours and without pending requests.
fn world() -> World {
    let mut world = named("n1");
    (world.router.neighbours, world.router.groups) = (Neighbours::new(9), Groups::default());
    world
}

fn named(node: &str) -> World {
    let config: RouterConfig = toml::from_str(CONFIG).unwrap();
    config.check().unwrap();
    let external = vec![Address::v4([198, 19, 0, 1]), Address::v4([192, 0, 2, 80])];
    let settings = RouterSettings { cluster: "test", node, mtu: [1500, 1500], seed: 9 };
    let router = Router::new(&config, external, settings).unwrap();
    World { router, pool: FramePool::new(64), now: Time(0).plus_ms(1_000_000) }
}

fn end(text: &str) -> Endpoint {
    Endpoint::new(text.parse().unwrap(), 4000)
}

fn udp(from: &str, to: &str) -> PacketBuilder {
    PacketBuilder::udp(end(from), Endpoint { port: 53, ..end(to) }).payload(b"0123")
}

impl World {
    fn frame(&self, side: Side, bytes: &[u8]) -> Frame {
        let mut frame = Frame::new();
        frame.copy_from(bytes).unwrap();
        frame.side = side;
        frame
    }

    /// A host sends a packet to the router.
    fn arrives(&mut self, side: Side, packet: &PacketBuilder) -> (Arrival, Frame) {
        let mut frame = self.frame(side, &packet.build());
        let ether_type = ether_type(&frame);
        messages::write_ethernet_header(&mut frame, (HOST, self.router.mac(side)), ether_type);
        (self.router.on_arrival(self.now, &mut frame), frame)
    }

    fn leaves(&mut self, side: Side, bytes: &[u8]) -> Result<Option<Frame>, DropReason> {
        let frame = self.frame(side, bytes);
        let left = self.router.on_leaving(self.now, (frame, LONG), &mut self.pool);
        left.map_err(|(_, reason)| reason)
    }

    /// Returns the next frame that the router sends.
    fn sent(&mut self) -> Frame {
        match self.router.poll_output() {
            Some(Output::Send(frame, _)) => frame,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the answer of a host to the node's request for its address.
    fn answer_to_request(&self, side: Side, address: &str) -> Frame {
        let mut frame = Frame::new();
        frame.side = side;
        let asker = (self.router.station(side), self.router.mac(side));
        match address.parse().unwrap() {
            core::net::IpAddr::V4(address) => {
                messages::write_request(&mut frame, asker, Address::v4(address.octets()), None);
                messages::answer_arp(&mut frame, HOST);
            }
            core::net::IpAddr::V6(address) => {
                let target = Address::from_octets(address.octets());
                messages::write_request(&mut frame, asker, target, None);
                messages::answer_neighbour(&mut frame, HOST, address);
            }
        }
        frame
    }

    /// A host answers the node's request for its address.
    fn answers_request(&mut self, side: Side, address: &str) {
        let mut frame = self.answer_to_request(side, address);
        assert_eq!(self.router.on_arrival(self.now, &mut frame), Arrival::Taken);
    }
}

impl World {
    fn add_neighbour(&mut self, side: Side, address: &str) {
        let station = (side, end(address).address);
        self.router.neighbours.learn(self.now, station, HOST, true);
    }
}

fn ether_type(frame: &Frame) -> u16 {
    EthernetFrame::new_unchecked(frame.as_slice()).ether_type()
}

fn macs(frame: &Frame) -> (MacAddress, MacAddress) {
    let header = EthernetFrame::new_unchecked(frame.as_slice());
    (header.source(), header.destination())
}

fn parsed(frame: &Frame) -> Parsed {
    packet::parse(frame.as_slice()).unwrap()
}

#[test]
fn a_forwarded_packet_has_one_hop_less() {
    let mut world = world();
    for (side, from, to) in [
        (Side::Inside, "10.0.0.7", "8.8.8.8"),
        (Side::Inside, "2001:db8:1::7", "2001:db8:9::1"),
        (Side::Outside, "8.8.8.8", "198.19.0.1"),
        (Side::Outside, "8.8.8.8", "192.0.2.80"),
        (Side::Outside, "2001:db8:9::1", "2001:db8:1::7"),
        // To another inside host, through an external address of the NAT.
        (Side::Inside, "10.0.0.7", "198.19.0.1"),
    ] {
        let (arrival, frame) = world.arrives(side, &udp(from, to).ttl(9));
        assert_eq!(arrival, Arrival::ForPipe, "{from} > {to}");
        let expected = udp(from, to).ttl(8).build();
        assert_eq!(frame.as_slice()[IP_AT..], expected[IP_AT..], "{from} > {to}");
        packet::parse(frame.as_slice()).unwrap();
    }
}

#[test]
fn local_multicast_and_misaddressed_packets_are_not_forwarded() {
    let mut world = world();
    let (own, node) = (world.router.mac(Side::Inside), world.router.station(Side::Inside));
    for (from, to, addressed, expected) in [
        ("10.0.0.7", "10.0.0.8", None, DropReason::SameSide),
        ("2001:db8:1::7", "2001:db8:1::8", None, DropReason::SameSide),
        ("10.0.0.7", "224.0.0.251", None, DropReason::NotRouted),
        ("10.0.0.7", "255.255.255.255", None, DropReason::NotRouted),
        ("10.0.0.7", "169.254.1.1", None, DropReason::NotRouted),
        ("fe80::7", "2001:db8:9::1", None, DropReason::NotRouted),
        ("2001:db8:1::7", "ff02::fb", None, DropReason::NotRouted),
        ("10.0.0.7", "8.8.8.8", Some((HOST, MacAddress::BROADCAST)), DropReason::NotRouted),
        ("10.0.0.7", "8.8.8.8", Some((HOST, HOST)), DropReason::OtherStation),
        ("10.0.0.7", "8.8.8.8", Some((own, own)), DropReason::OwnFrame),
        ("10.0.0.7", "8.8.8.8", Some((node, own)), DropReason::OwnFrame),
    ] {
        let mut frame = world.frame(Side::Inside, &udp(from, to).build());
        let ether_type = ether_type(&frame);
        messages::write_ethernet_header(&mut frame, addressed.unwrap_or((HOST, own)), ether_type);
        let arrival = world.router.on_arrival(world.now, &mut frame);
        assert_eq!(arrival, Arrival::Dropped(expected), "{from} > {to}");
    }
    let (arrival, _) = world.arrives(Side::Inside, &udp("10.0.0.7", "8.8.8.8").vlan(5));
    assert_eq!(arrival, Arrival::Dropped(DropReason::OtherVlan));
}

#[test]
fn a_packet_without_hops_left_returns_time_exceeded_on_both_sides() {
    let mut world = world();
    for (side, from, to, router) in [
        (Side::Inside, "10.0.0.7", "8.8.8.8", "10.0.0.1"),
        (Side::Outside, "8.8.8.8", "198.19.0.1", "192.0.2.2"),
        (Side::Inside, "2001:db8:1::7", "2001:db8:9::1", "2001:db8:1::1"),
    ] {
        let (arrival, frame) = world.arrives(side, &udp(from, to).ttl(1));
        assert_eq!(arrival, Arrival::Refused(DropReason::TtlExpired));
        assert_eq!(macs(&frame), (world.router.mac(side), HOST));
        let found = parsed(&frame);
        assert!(matches!(found.transport, Transport::IcmpError { .. }));
        assert_eq!(found.tuple.destination, end(from));
        let header = &frame.as_slice()[IP_AT..];
        let outer = match end(router).ipv4() {
            Some(_) => Address::v4(Ipv4Packet::new_unchecked(header).source().octets()),
            None => Address::from_octets(Ipv6Packet::new_unchecked(header).source().octets()),
        };
        assert_eq!(outer, end(router).address);
    }
    let mut broken = udp("10.0.0.7", "8.8.8.8").ttl(1).build();
    broken[IP_AT + 10] ^= 1;
    let mut frame = world.frame(Side::Inside, &broken);
    messages::write_ethernet_header(
        &mut frame,
        (HOST, world.router.mac(Side::Inside)),
        ethernet::TYPE_IPV4,
    );
    assert_eq!(
        world.router.on_arrival(world.now, &mut frame),
        Arrival::ForPipe,
        "the pipe names the reason"
    );
}

#[test]
fn the_router_answers_pings_and_rejects_udp() {
    let mut world = world();
    for (side, host, router) in [
        (Side::Inside, "10.0.0.7", "10.0.0.1"),
        (Side::Inside, "10.0.0.7", "192.0.2.2"),
        (Side::Outside, "192.0.2.9", "192.0.2.2"),
        (Side::Inside, "2001:db8:1::7", "2001:db8:1::1"),
    ] {
        let ping = PacketBuilder::echo_request(end(host), end(router)).payload(b"ping").ttl(1);
        let (arrival, frame) = world.arrives(side, &ping);
        assert_eq!(arrival, Arrival::Answered, "{host} > {router}");
        let pong = PacketBuilder::echo_reply(end(router), end(host)).payload(b"ping").build();
        let (answer, pong) = (parsed(&frame), packet::parse(&pong).unwrap());
        assert_eq!((answer.tuple, answer.transport), (pong.tuple, pong.transport));
        assert_eq!(macs(&frame), (world.router.mac(side), HOST));
        let (arrival, frame) = world.arrives(side, &udp(host, router));
        assert_eq!(arrival, Arrival::Refused(DropReason::ToRouter));
        assert_eq!(parsed(&frame).tuple.source, Endpoint { port: 53, ..end(router) });
    }
}

/// RFC 6887 section 18.1. The settings also say for which IP versions there are mappings.
#[test]
fn the_pipe_gets_pcp_requests_only_from_inside() {
    let mut world = world();
    let asks = |from, to| PacketBuilder::udp(end(from), Endpoint { port: pcp::PORT, ..end(to) });
    let (four, six) = (("10.0.0.7", "10.0.0.1"), ("2001:db8:1::7", "2001:db8:1::1"));
    for (answers_pcp, side, (from, to), is_question) in [
        ([false; 2], Side::Inside, four, false),
        ([true, false], Side::Inside, four, true),
        ([true, false], Side::Inside, six, false),
        ([false, true], Side::Inside, six, true),
        ([true; 2], Side::Outside, ("192.0.2.9", "192.0.2.2"), false),
    ] {
        world.router.answers_pcp = answers_pcp;
        let (arrival, frame) = world.arrives(side, &asks(from, to));
        let refused = Arrival::Refused(DropReason::ToRouter);
        assert_eq!(arrival, if is_question { Arrival::Question } else { refused }, "{from}");
        if is_question {
            assert!(world.router.keep_question(frame).is_none());
            assert!(matches!(world.router.poll_output(), Some(Output::Question(_))));
        }
    }
}

#[test]
fn all_nodes_give_the_same_answer_for_a_shared_address() {
    let (mut one, mut other) = (named("n1"), named("n2"));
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
            messages::write_request(&mut frame, (HOST, HOST), end(target).address, None);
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
    let (host, router) = (end("2001:db8:1::7"), end("2001:db8:1::1"));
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
    messages::write_request(&mut frame, (HOST, HOST), Address::v4([10, 0, 0, 1]), None);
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
            world.router.neighbours.look_up(world.now, (Side::Inside, end(address).address)),
            Lookup::Unknown
        );
    }
}

#[test]
fn errors_about_translated_packets_go_through_the_pipe() {
    let mut world = world();
    // There is no route to this address on the inside.
    let left = world.leaves(Side::Inside, &udp("198.19.0.1", "8.8.8.8").build());
    assert_eq!(left.unwrap_err(), DropReason::NoRoute);
    // The MTU outside is 1400.
    for (from, to) in [("198.19.0.1", "8.8.8.8"), ("2001:db8:1::7", "2001:db8:9::9")] {
        let long = udp(from, to).payload(&[7; 1400]).build();
        assert_eq!(world.leaves(Side::Outside, &long).unwrap_err(), DropReason::TooBig);
    }
    for (side, host) in [
        (Side::Inside, "198.19.0.1"),
        (Side::Outside, "198.19.0.1"),
        (Side::Outside, "2001:db8:1::7"),
    ] {
        let Some(Output::ForPipe(error)) = world.router.poll_output() else { panic!("no error") };
        let found = parsed(&error);
        assert!(matches!(found.transport, Transport::IcmpError { .. }));
        assert_eq!((error.side, found.tuple.destination), (side, end(host)));
        // The error may have an external address of the chain as its source.
        assert!(error.is_own);
    }
}

#[test]
fn each_port_block_of_an_external_address_has_its_own_error_limit() {
    let mut world = world();
    let mut gets_error = |port| {
        let from = Endpoint { port, ..end("198.19.0.1") };
        let long = PacketBuilder::udp(from, end("8.8.8.8")).payload(&[7; 1400]).build();
        assert_eq!(world.leaves(Side::Outside, &long).unwrap_err(), DropReason::TooBig);
        world.router.poll_output().is_some()
    };
    let errors = (0..40).filter(|_| gets_error(5000)).count();
    assert!(errors < 20, "{errors}");
    assert!(gets_error(5000 + BLOCK_PORTS), "another port block has its own limit");
}

#[test]
fn an_oversized_packet_is_fragmented_if_it_allows_that() {
    let mut world = world();
    world.add_neighbour(Side::Outside, "192.0.2.1");
    let mut long = udp("198.19.0.1", "8.8.8.8").payload(&[7; 1400]).build();
    let mut packet = Ipv4Packet::new_unchecked(&mut long[IP_AT..]);
    packet.set_flags_offset(0);
    packet.fill_checksum();
    assert!(world.leaves(Side::Outside, &long).unwrap().is_none());
    let fragments = [world.sent(), world.sent()];
    assert_eq!(
        fragments.map(|fragment| fragment.len),
        [IP_AT as u16 + 1396, IP_AT as u16 + 20 + 32]
    );
    assert!(world.router.poll_output().is_none());
}

#[test]
fn a_next_hop_that_never_answers_is_unreachable() {
    let mut world = world();
    let packet = udp("8.8.8.8", "10.0.0.9").build();
    assert!(world.leaves(Side::Inside, &packet).unwrap().is_none());
    for _ in 0..3 {
        world.sent();
        let due = world.router.next_deadline().unwrap();
        assert_eq!(due, world.now.plus_ms(neighbours::RETRY_MS));
        world.now = due;
        world.router.on_deadline(world.now, &mut world.pool);
    }
    let Some(Output::ForPipe(error)) = world.router.poll_output() else { panic!("no error") };
    assert_eq!(parsed(&error).tuple.destination, end("8.8.8.8"));
    let Some(Output::Dropped(_, reason)) = world.router.poll_output() else { panic!("no drop") };
    assert_eq!((reason, world.router.next_deadline()), (DropReason::NeighbourSilent, None));
    let all = udp("8.8.8.8", "10.0.0.255").build();
    assert_eq!(world.leaves(Side::Inside, &all).unwrap_err(), DropReason::NotRouted);
}

#[test]
fn a_router_shares_an_address_with_the_chain_only_outside() {
    let config: RouterConfig = toml::from_str(CONFIG).unwrap();
    let settings = RouterSettings { cluster: "test", node: "n1", mtu: [1500, 1500], seed: 9 };
    let refused = Router::new(&config, vec![Address::v4([10, 0, 0, 1])], settings);
    assert!(refused.unwrap_err().to_string().contains("10.0.0.1 inside is an external address"));
    let router = Router::new(&config, vec![Address::v4([192, 0, 2, 2])], settings).unwrap();
    let mut world = World { router, ..world() };
    let [far, own] = ["8.8.8.8", "192.0.2.2"].map(end);
    // The chain gets answers to hosts behind the NAT. The router gets pings to the address.
    for (packet, expected) in [
        (PacketBuilder::udp(far, own), Arrival::ForPipe),
        (PacketBuilder::echo_reply(far, own), Arrival::ForPipe),
        (PacketBuilder::echo_request(far, own), Arrival::Answered),
    ] {
        assert_eq!(world.arrives(Side::Outside, &packet).0, expected, "{packet:?}");
    }
}

/// RFC 5227 section 2.1.1: the host would take the request for a conflict, and give up the address.
#[test]
fn an_address_that_a_host_probes_for_is_not_requested() {
    let mut world = world();
    let (side, wanted) = (Side::Inside, Address::v4([10, 0, 0, 7]));
    let packet = udp("8.8.8.8", "10.0.0.7").build();
    // A request of another node is no probe.
    let mut question = world.frame(side, &[]);
    messages::write_request(&mut question, (HOST, world.router.mac(side)), wanted, None);
    assert_eq!(world.router.on_arrival(world.now, &mut question), Arrival::Taken);
    assert!(world.leaves(side, &packet).unwrap().is_none());
    let asked = world.sent();
    assert_eq!(ether_type(&asked), ethernet::TYPE_ARP);
    // A host probes for the address.
    let mut probe = world.frame(side, &[]);
    messages::write_request(&mut probe, (HOST, MacAddress([0; 6])), wanted, None);
    assert_eq!(world.router.on_arrival(world.now, &mut probe), Arrival::Taken);
    let until = world.now.plus_ms(neighbours::PROBED_MS);
    while let Some(due) = world.router.next_deadline() {
        world.now = due.max(world.now);
        world.router.on_deadline(world.now, &mut world.pool);
        while let Some(output) = world.router.poll_output() {
            assert!(!matches!(output, Output::Send(..)), "{output:?}");
        }
    }
    assert!(world.now < until && world.leaves(side, &packet).unwrap().is_none());
    assert!(world.router.poll_output().is_none());
    // The host has taken the address, and announces it.
    let mut says = world.frame(side, &[]);
    messages::write_request(&mut says, (HOST, HOST), wanted, None);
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
    let (first, second) = (world.sent(), world.sent());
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

/// A switch sends frames to the node that sent from the shared address last.
#[test]
fn a_node_that_cannot_forward_hides_if_another_node_answers() {
    let mut world = world();
    let side = Side::Inside;
    let (own, station) = (world.router.mac(side), world.router.station(side));
    let request_gateway = |world: &mut World| {
        let mut question = world.frame(side, &[]);
        messages::write_request(&mut question, (HOST, HOST), Address::v4([10, 0, 0, 1]), None);
        world.router.on_arrival(world.now, &mut question)
    };
    let ping = PacketBuilder::echo_request(end("10.0.0.7"), end("10.0.0.1"));
    world.router.set_passable(true, &mut world.pool);
    assert!(world.router.poll_output().is_none());
    world.router.set_passable(false, &mut world.pool);
    let question = world.sent();
    assert_eq!((question.side, macs(&question)), (side, (station, MacAddress::BROADCAST)));
    let asked = ArpMessage::new_checked(&question.as_slice()[IP_AT..]).unwrap().target();
    assert_eq!((asked.to_string(), world.sent().side), ("10.0.0.1".to_owned(), Side::Outside));
    // While no other node answers, this node stays visible.
    assert_eq!(request_gateway(&mut world), Arrival::Answered);
    assert_eq!(world.arrives(side, &ping).0, Arrival::Answered);
    let mut answer = world.frame(side, question.as_slice());
    messages::answer_arp(&mut answer, own);
    assert_eq!(
        world.router.on_arrival(world.now, &mut answer),
        Arrival::Dropped(DropReason::OwnFrame)
    );
    assert_eq!(request_gateway(&mut world), Arrival::Taken);
    assert_eq!(world.arrives(side, &ping).0, Arrival::Dropped(DropReason::ToRouter));
    world.router.announce(&mut world.pool);
    assert!(world.router.poll_output().is_none());
    // The node checks the other node again. Without an answer it becomes visible after a while.
    for (expected, frames) in [(Arrival::Taken, 2), (Arrival::Answered, 7)] {
        world.router.set_passable(false, &mut world.pool);
        // Two requests. The second time, five announcements of the node's addresses precede them.
        assert_eq!(core::iter::from_fn(|| world.router.poll_output()).count(), frames);
        assert_eq!(request_gateway(&mut world), expected);
    }
    world.router.set_passable(true, &mut world.pool);
    assert_eq!(macs(&world.sent()), (own, MacAddress::BROADCAST));
    assert_eq!(request_gateway(&mut world), Arrival::Answered);
}

/// A switch with multicast snooping forwards solicitations only to group members (RFC 4541).
#[test]
fn multicast_groups_are_reported_at_the_start_and_after_a_query() {
    let mut world = named("n1");
    let reports = |world: &mut World| {
        world.router.on_deadline(world.now, &mut world.pool);
        let sent = core::iter::from_fn(|| world.router.poll_output());
        let is_report = |frame: &Frame| frame.as_slice().get(IP_AT + 48) == Some(&143);
        let frames = sent.filter_map(|output| match output {
            Output::Send(frame, _) => Some(frame).filter(is_report),
            _ => None,
        });
        frames.collect::<Vec<_>>()
    };
    let first = reports(&mut world);
    assert_eq!([first[0].side, first[1].side], [Side::Inside, Side::Outside]);
    let to = MacAddress([0x33, 0x33, 0, 0, 0, 0x16]);
    assert_eq!(macs(&first[0]), (world.router.station(Side::Inside), to));
    // One of the three records is for the group of 2001:db8:1::1.
    let groups = &first[0].as_slice()[IP_AT + 56..];
    assert_eq!(groups.len(), 3 * 20);
    let group = neighbour::solicited_node("2001:db8:1::1".parse().unwrap()).octets();
    assert!(groups.chunks(20).any(|record| record[0] == 4 && record[4..] == group));
    assert!(reports(&mut world).is_empty());
    world.now = world.now.plus_ms(groups::REPORT_MS);
    assert_eq!(reports(&mut world).len(), 2, "one may be lost");
    world.now = world.now.plus_ms(groups::REPORT_MS);
    assert!(reports(&mut world).is_empty());
    // A query arrives on one side.
    let mut query = world.frame(Side::Outside, first[1].as_slice());
    query.bytes[IP_AT + 48] = 130;
    let from = (HOST, neighbour::group_mac(neighbour::ALL_NODES));
    messages::write_ethernet_header(&mut query, from, ethernet::TYPE_IPV6);
    assert_eq!(world.router.on_arrival(world.now, &mut query), Arrival::Taken);
    let told = reports(&mut world);
    assert_eq!((told.len(), told[0].side, told[0].bytes[IP_AT + 56]), (1, Side::Outside, 2));
}
