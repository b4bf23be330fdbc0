//! Tests of a router with its neighbours, frame by frame.

mod advertising;
mod attachments;
mod edges;
mod election;
mod ended;
mod link_changes;
mod next_hops;
mod resolution;
mod routes;
mod sessions;
mod siblings;
mod tenants;

use super::neighbours::{Lookup, Station};
use super::vrf::groups::{self, Groups};
use super::vrf::presence::Presence;
use super::vrf::requests;
use super::*;
use crate::frame::AttachmentId;
use crate::nf::topology::Topology;
use crate::packet;
use crate::packet::PacketBuilder;
use crate::packet::ends::Ends;
use crate::packet::headers::arp::{self, ArpMessage};
use crate::packet::headers::neighbour::NeighbourMessage;
use crate::packet::headers::pcp;
use crate::packet::parsed::{Parsed, Transport};
use crate::router::vrf::arp::read_neighbour_message;
use nearstate_store::Endpoint;
use nearstate_store::pools::spec::BLOCK_PORTS;
use std::collections::VecDeque;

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
    (world.router.own.gateways, world.router.own.groups) = Default::default();
    world
}

fn named(node: &str) -> World {
    configured(CONFIG, node)
}

fn configured(config: &str, node: &str) -> World {
    let config: RouterConfig = toml::from_str(config).unwrap();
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
        messages::write_ethernet_header(
            &mut frame,
            Ends { source: HOST, destination: self.router.mac(side) },
            ether_type,
        );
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
        let node = self.router.station(side);
        let shared = self.router.mac(side);
        match address.parse().unwrap() {
            core::net::IpAddr::V4(address) => {
                messages::write_request(
                    &mut frame,
                    node,
                    shared,
                    Address::v4(address.octets()),
                    None,
                );
                messages::answer_arp(&mut frame, HOST);
            }
            core::net::IpAddr::V6(address) => {
                let target = Address::from_octets(address.octets());
                messages::write_request(&mut frame, node, shared, target, None);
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
        let station = Station::new(side, end(address).address);
        self.router.own.neighbours.learn(self.now, station, HOST, true);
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
    let own = world.router.mac(Side::Inside);
    let node = world.router.station(Side::Inside);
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
        let (source, destination) = addressed.unwrap_or((HOST, own));
        messages::write_ethernet_header(&mut frame, Ends { source, destination }, ether_type);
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
        Ends { source: HOST, destination: world.router.mac(Side::Inside) },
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
        let answer = parsed(&frame);
        let pong = packet::parse(&pong).unwrap();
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
    let four = ("10.0.0.7", "10.0.0.1");
    let six = ("2001:db8:1::7", "2001:db8:1::1");
    for (answers_pcp, side, (from, to), is_question) in [
        ([false; 2], Side::Inside, four, false),
        ([true, false], Side::Inside, four, true),
        ([true, false], Side::Inside, six, false),
        ([false, true], Side::Inside, six, true),
        ([true; 2], Side::Outside, ("192.0.2.9", "192.0.2.2"), false),
    ] {
        world.router.own.answers_pcp = answers_pcp;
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

/// A switch sends frames to the node that sent from the shared address last.
#[test]
fn a_node_that_cannot_forward_hides_if_another_node_answers() {
    let mut world = world();
    let side = Side::Inside;
    let own = world.router.mac(side);
    let station = world.router.station(side);
    let request_gateway = |world: &mut World| {
        let mut question = world.frame(side, &[]);
        messages::write_request(&mut question, HOST, HOST, Address::v4([10, 0, 0, 1]), None);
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
    let ends = Ends { source: HOST, destination: neighbour::group_mac(neighbour::ALL_NODES) };
    messages::write_ethernet_header(&mut query, ends, ethernet::TYPE_IPV6);
    assert_eq!(world.router.on_arrival(world.now, &mut query), Arrival::Taken);
    let told = reports(&mut world);
    assert_eq!((told.len(), told[0].side, told[0].bytes[IP_AT + 56]), (1, Side::Outside, 2));
}
