//! Fuzz targets of the router: frames of neighbours, PCP requests, and frames whose segmentation or
//! checksums were left to a network card.

use crate::engine::Target;
use crate::seal;
use nearstate_nf_node::frame::{Frame, FramePool};
use nearstate_nf_node::packet::checksum::Sum;
use nearstate_nf_node::packet::headers::arp::{self, ArpMessage};
use nearstate_nf_node::packet::headers::ethernet::{self, EthernetFrame, MacAddress};
use nearstate_nf_node::packet::headers::ipv4::Ipv4Packet;
use nearstate_nf_node::packet::headers::neighbour::{
    MESSAGE_BYTES, NeighbourMessage, SOLICITATION,
};
use nearstate_nf_node::packet::headers::pcp::{self, Map, Reply, Request};
use nearstate_nf_node::packet::offload::{Segments, complete_partial_checksum};
use nearstate_nf_node::packet::{PacketBuilder, parse};
use nearstate_nf_node::router::{Arrival, Output, Router, RouterSettings};
use nearstate_placement::Side;
use nearstate_routing::{edge, fuzzing};
use nearstate_store::{Address, Endpoint, Time};
use std::sync::Mutex;

/// A frame that arrives at a gateway.
pub(crate) const ROUTERS: Target =
    Target { name: "routers", samples, is_fresh: false, read: read_frame, seal: seal::ip_headers };

/// A PCP request of a host.
pub(crate) const QUESTIONS: Target = Target {
    name: "questions",
    samples: questions,
    is_fresh: false,
    read: read_question,
    seal: seal::nothing,
};

/// The bytes that a BGP peer sends over its connection.
pub(crate) const BGP_STREAMS: Target = Target {
    name: "bgp_streams",
    samples: fuzzing::streams,
    is_fresh: false,
    read: fuzzing::stream,
    seal: seal::nothing,
};

/// A packet of that connection.
pub(crate) const BGP_SEGMENTS: Target = Target {
    name: "bgp_segments",
    samples: fuzzing::packets,
    is_fresh: false,
    read: fuzzing::packet,
    seal: seal::nothing,
};

/// The bytes that a peer with VPN routes sends to an edge.
pub(crate) const EDGE_STREAMS: Target = Target {
    name: "edge_streams",
    samples: edge::fuzzing::streams,
    is_fresh: false,
    read: edge::fuzzing::stream,
    seal: seal::nothing,
};

/// An entry of an edge's routing log.
pub(crate) const ROUTING_LOG: Target = Target {
    name: "routing_log",
    samples: edge::fuzzing::entries,
    is_fresh: false,
    read: edge::fuzzing::entry,
    seal: seal::nothing,
};

const CONFIG: &str = r#"
    [inside]
    addresses = ["10.0.0.1/24", "2001:db8:1::1/64"]
    mac = "02:00:00:00:00:02"
    [outside]
    addresses = ["192.0.2.2/24", "2001:db8:2::2/64"]
    routes = ["default via 192.0.2.1", "default via 2001:db8:2::1"]
    mtu = 1280
"#;

/// The router, its frame pool and its time. All inputs use the same router, so it remembers the
/// neighbours of earlier inputs.
static ROUTER: Mutex<Option<(Router, FramePool, Time)>> = Mutex::new(None);

fn router() -> (Router, FramePool, Time) {
    let settings = RouterSettings { cluster: "fuzz", node: "n1", mtu: [1500; 2], seed: 9 };
    let external = vec![Address::v4([198, 19, 0, 1])];
    let config = toml::from_str(CONFIG).expect("a good configuration");
    let router = Router::new(&config, external, settings).expect("a good router");
    (router, FramePool::new(64), Time::from_ms(1_000_000))
}

fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let host = Endpoint::v4([10, 0, 0, 7], 4000);
    let far = Endpoint::v4([192, 0, 2, 9], 53);
    let six = |text: &str| Endpoint::new(text.parse().unwrap(), 4000);
    let host_6 = six("2001:db8:1::7");
    let far_6 = six("2001:db8:9::9");
    let gateway = Endpoint::v4([10, 0, 0, 1], 0);
    let inner = PacketBuilder::tcp(far, host).payload(&[1; 300]).build();
    let vxlan = [&[8, 0, 0, 0, 0, 0, 7, 0][..], &inner].concat();
    let mut question = vec![0; ethernet::HEADER_BYTES + arp::MESSAGE_BYTES];
    let mac = MacAddress([2, 0, 0, 0, 0, 1]);
    let mut header = EthernetFrame::new_unchecked(&mut question);
    header.set_destination(MacAddress::BROADCAST);
    header.set_source(mac);
    header.set_ether_type(ethernet::TYPE_ARP);
    ArpMessage::new_unchecked(&mut question[ethernet::HEADER_BYTES..]).fill(
        arp::REQUEST,
        ([10, 0, 0, 7].into(), mac),
        ([10, 0, 0, 1].into(), MacAddress([0; 6])),
    );
    let target = "2001:db8:1::1".parse().unwrap();
    let asks = NeighbourMessage { asks: true, target, mac: Some(mac), flags: 0 };
    let mut message = [0; MESSAGE_BYTES];
    asks.write(&mut message);
    let question_6 = PacketBuilder::icmp(host_6, six("2001:db8:1::1"), (SOLICITATION, 0, 0));
    vec![
        ("arp", question),
        ("neighbour", question_6.payload(&message[8..]).ttl(255).build()),
        ("on", PacketBuilder::udp(host, far).build()),
        ("on-6", PacketBuilder::tcp(host_6, far_6).payload(&[1; 40]).build()),
        ("last-hop", PacketBuilder::udp(host, far).ttl(1).build()),
        ("last-hop-6", PacketBuilder::udp(host_6, far_6).ttl(1).build()),
        ("ping", PacketBuilder::echo_request(host, gateway).payload(&[1; 8]).build()),
        ("ping-6", PacketBuilder::echo_request(host_6, six("2001:db8:1::1")).build()),
        ("port", PacketBuilder::udp(host, Endpoint { port: 9, ..gateway }).build()),
        ("tunnel", PacketBuilder::udp(host, far).payload(&vxlan).build()),
    ]
}

/// Passes a frame through the router. Returns whether the router used the frame.
fn read_frame(bytes: &[u8]) -> bool {
    cut_segments(bytes);
    let mut frame = Frame::new();
    if frame.copy_from(bytes).is_err() {
        return false;
    }
    let mut held = ROUTER.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let (router, pool, now) = held.get_or_insert_with(router);
    *now = now.plus_ms(500);
    let now = *now;
    router.on_deadline(now, pool);
    let arrival = router.on_arrival(now, &mut frame);
    match arrival {
        Arrival::ForPipe if parse(frame.as_slice()).is_ok() => {
            frame.side = Side::Outside;
            if let Err((frame, _)) = router.on_leaving(now, (frame, now), pool) {
                pool.give(frame);
            }
        }
        // Packets that the router itself sends are well-formed.
        Arrival::Answered | Arrival::Refused(_) => {
            let (ether_type, ip) = ethernet::network_header(frame.as_slice()).expect("a frame");
            if ether_type == ethernet::TYPE_IPV4 {
                let packet = Ipv4Packet::new_checked(&frame.as_slice()[ip..]).expect("a packet");
                assert!(packet.verify_checksum() && Sum::of(packet.payload()).is_valid());
            }
        }
        _ => {}
    }
    while let Some(output) = router.poll_output() {
        let (Output::Send(frame, _)
        | Output::ForPipe(frame)
        | Output::Question(frame)
        | Output::Dropped(frame, _)) = output;
        pool.give(frame);
    }
    !matches!(arrival, Arrival::Dropped(_))
}

/// Address of the requesting host.
const HOST: Address = Address::v4([10, 0, 0, 7]);

fn questions() -> Vec<(&'static str, Vec<u8>)> {
    let map = Map {
        lifetime_s: 7200,
        nonce: *b"twelve bytes",
        protocol: 17,
        inside_port: 5000,
        external: Endpoint::v4([0; 4], 0),
        prefers_failure: false,
    };
    let external = Endpoint::v4([198, 19, 0, 1], 40_000);
    let precise = Map { external, prefers_failure: true, ..map };
    let mut optional = pcp::build_request(&HOST, &Request::Map(map));
    optional.extend([200, 0, 0, 3, 1, 2, 3, 0]);
    vec![
        ("announce", pcp::build_request(&HOST, &Request::Announce)),
        ("map", pcp::build_request(&HOST, &Request::Map(map))),
        ("map-precise", pcp::build_request(&HOST, &Request::Map(precise))),
        ("map-optional", optional),
    ]
}

/// Answers a PCP request. The answer is within the length limit, and is not read as a request.
fn read_question(bytes: &[u8]) -> bool {
    let Some(request) = pcp::read(bytes, &HOST) else { return false };
    let reply = match request {
        Ok(Request::Map(map)) => Reply::Done(map.lifetime_s, Some(map.external)),
        Ok(Request::Announce) => Reply::Done(0, None),
        Err(error) => error.into(),
    };
    let mut message = bytes.to_vec();
    message.resize(bytes.len().max(pcp::MESSAGE_BYTES_MAX), 0xee);
    let length = pcp::write_response(&mut message, bytes.len(), (7, reply));
    assert!(length <= pcp::MESSAGE_BYTES_MAX && length.is_multiple_of(4));
    assert!(pcp::read(&message[..length], &HOST).is_none(), "a response gets a response");
    request.is_ok()
}

/// Splits a long frame into frames that fit the link, if it can be split.
fn cut_segments(bytes: &[u8]) {
    complete_partial_checksum(&mut bytes.to_vec());
    let all = (20..bytes.len().min(120))
        .step_by(2)
        .map(|start| Segments::starting_at(bytes, Some(start), 100));
    all.chain([Segments::of(bytes, 100)]).flatten().for_each(|segments| cut_all(bytes, segments));
}

fn cut_all(bytes: &[u8], mut segments: Segments) {
    let mut frame = Frame::new();
    let mut count = 0;
    while !segments.is_over() {
        segments.cut(bytes, &mut frame);
        count += 1;
    }
    assert!(count <= bytes.len() / 100 + 1);
}
