//! Connections with a given external port, with each packet at a random node.

use super::connections::{HOST, KEY, SERVER, back, host, out};
use crate::functions::expected::test_network::{Network, end};
use crate::functions::nat::nat44::adopted::AdoptionError;
use crate::nf::Changes;
use crate::packet::cutter::cut;
use crate::packet::headers::tcp::flags::{ACK, FIN, SYN};
use crate::packet::{PacketBuilder, parse_fragment};
use crate::test_cluster::Fate;
use nearstate_placement::FlowTuple;
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::Endpoint;

const TIMES: &str = "timeouts = { udp_s = 20, tcp_established_s = 60, tcp_transitory_s = 5 }";
const FIREWALL: &str = "firewall = { adopts_open_flows = true, check_handshake = false }";

fn external(port: u16) -> Endpoint {
    Endpoint::v4([198, 51, 100, 1], port)
}

fn adoption(
    network: &Network,
    flow: &FlowTuple,
    external: Endpoint,
) -> Result<Vec<Changes>, AdoptionError> {
    let steered = network.cluster.chain();
    steered.chain().adoption(steered.steering(), flow, external)
}

fn steps(network: &Network, protocol: u8, source: Endpoint, port: u16) -> Vec<Changes> {
    let flow = FlowTuple { protocol, source, destination: SERVER };
    adoption(network, &flow, external(port)).unwrap()
}

fn adopt(network: &mut Network, protocol: u8, source: Endpoint, port: u16) -> bool {
    steps(network, protocol, source, port).iter().all(|it| network.cluster.commit(it))
}

fn entries(network: &Network) -> [usize; 2] {
    [1, 2].map(|kind| network.cluster.entries(kind).len())
}

#[test]
fn a_connection_keeps_any_port_through_kills_and_leaves_the_table_after_its_end() {
    for functions in ["firewall nat", "firewall meter nat ftp"] {
        for port in [1, 443, 4000, 4002, 40_001, 65_535] {
            let mut network = Network::new(functions, &format!("{KEY}\n{TIMES}\n{FIREWALL}"));
            assert!(adopt(&mut network, 6, HOST, port));
            let exchange = |network: &mut Network, sent, answered| {
                let left = network.flow(Inside, &PacketBuilder::tcp(HOST, SERVER).flags(sent));
                assert_eq!(left.map(|it| it.source), Ok(external(port)));
                let answer = PacketBuilder::tcp(SERVER, external(port)).flags(answered);
                assert_eq!(network.flow(Outside, &answer).map(|it| it.destination), Ok(HOST));
            };
            for _ in 0..6 {
                exchange(&mut network, ACK, ACK);
                network.kill_one();
                network.cluster.advance_ms(40_000);
            }
            let close = (FIN | ACK, FIN | ACK);
            for (sent, answered) in [close, (SYN, SYN | ACK), (ACK, ACK), close] {
                exchange(&mut network, sent, answered);
            }
            network.cluster.advance_ms(15_000);
            assert_eq!(entries(&network), [0, usize::from(port != 4000 && port % 32 != 1)]);
            network.cluster.advance_ms(70_000);
            assert_eq!(entries(&network), [0, 0]);
        }
    }
}

#[test]
fn new_flows_and_adopted_ones_never_share_a_port() {
    let mut network = Network::new("nat", KEY);
    let wanted = Vec::from_iter((0..300).map(|at| out(&mut network, host(at), SERVER).unwrap()));
    assert!(!adopt(&mut network, 17, HOST, wanted[0].port), "the port is in use");
    assert!(!adopt(&mut network, 17, host(0), 80), "the flow has a mapping");
    let mut network = Network::new("nat", KEY);
    let old = |at: u16| Endpoint { port: 5000 + at, ..HOST };
    for (at, end) in (0..).zip(&wanted) {
        assert!(adopt(&mut network, 17, old(at), end.port));
    }
    for (at, end) in (0..).zip(&wanted) {
        assert!(!wanted.contains(&out(&mut network, host(at), SERVER).unwrap()));
        assert_eq!(back(&mut network, SERVER, *end), Ok(old(at)));
        assert_eq!(out(&mut network, old(at), SERVER), Ok(*end));
    }
}

#[test]
fn half_an_adoption_passes_no_packet_to_the_wrong_host() {
    let mut network = Network::new("nat", &format!("{KEY}\n{TIMES}"));
    let [port, mapping] = &steps(&network, 17, HOST, 4002)[..] else { panic!("two slots") };
    assert!(network.cluster.commit(port));
    assert_eq!(back(&mut network, SERVER, external(4002)), Err("no-mapping"));
    assert_ne!(out(&mut network, HOST, SERVER).unwrap(), external(4002));
    assert_eq!(back(&mut network, SERVER, external(4002)), Err("no-mapping"));
    network.cluster.advance_ms(40_000);
    assert_eq!(entries(&network), [0, 0]);

    assert!(network.cluster.commit(mapping) && adopt(&mut network, 17, host(1), 4002));
    assert_ne!(out(&mut network, HOST, SERVER).unwrap(), external(4002));
    assert_eq!(back(&mut network, SERVER, external(4002)), Ok(host(1)));
    network.cluster.advance_ms(40_000);

    assert!(network.cluster.commit(mapping));
    assert_eq!(out(&mut network, HOST, SERVER), Ok(external(4002)), "a free port is taken again");
    assert_eq!(back(&mut network, SERVER, external(4002)), Ok(HOST));
}

#[test]
fn only_the_host_keeps_an_adopted_flow_alive() {
    let mut network = Network::new("nat", &format!("{KEY}\n{TIMES}"));
    assert!(adopt(&mut network, 17, HOST, 4002));
    let answers = [(); 4].map(|()| {
        network.cluster.advance_ms(14_000);
        back(&mut network, SERVER, external(4002)).is_ok()
    });
    assert_eq!((answers, entries(&network)), ([true, false, false, false], [0, 0]));
}

#[test]
fn errors_and_fragments_reach_an_adopted_flow() {
    let mut network = Network::new("firewall nat", KEY);
    assert!(adopt(&mut network, 17, HOST, 4002));
    let left = network.send(Inside, &PacketBuilder::udp(HOST, SERVER)).unwrap();
    let error = PacketBuilder::icmp_error(end("203.0.113.9:0"), (3, 4), &left);
    assert_eq!(network.flow(Outside, &error).unwrap().destination, HOST);
    let answer = PacketBuilder::udp(SERVER, external(4002)).payload(&[7; 64]).build();
    for (node, fragment) in cut(&answer, 9, &[5]).iter().enumerate() {
        let Fate::Left(_, frame) = network.cluster.send(node + 1, Outside, fragment) else {
            panic!("fragment {node} is dropped");
        };
        assert_eq!(parse_fragment(&frame).unwrap().parsed.tuple.destination.address, HOST.address);
    }
}

#[test]
fn an_expected_flow_never_takes_the_port_of_an_adopted_one() {
    let tftp = Endpoint { port: 69, ..SERVER };
    let request = PacketBuilder::udp(HOST, tftp).payload(b"\0\x01boot\0octet\0");
    for (destination, answered) in [(tftp, Err("no-mapping")), (SERVER, Ok(HOST))] {
        let mut network = Network::new("nat tftp", KEY);
        let flow = FlowTuple { protocol: 17, source: HOST, destination };
        let steps = adoption(&network, &flow, external(4002)).unwrap();
        assert!(steps.iter().all(|it| network.cluster.commit(it)));
        let asked = network.flow(Inside, &request).unwrap().source;
        let block = PacketBuilder::udp(SERVER, asked).payload(b"\0\x03\0\x01text");
        assert_eq!(network.flow(Outside, &block).map(|it| it.destination), answered);
        assert_eq!(back(&mut network, SERVER, external(4002)), Err("no-mapping"));
    }
}

#[test]
fn an_adoption_is_refused_with_its_reason() {
    let forward = "nat.static = [{ protocol = 'udp', external = '198.51.100.1:53', \
                   inside = '10.0.0.9:53' }]";
    let refusal = |key: &str, protocol, external| {
        let network = Network::new("nat", &format!("{key}\n{forward}"));
        let flow = FlowTuple { protocol, source: HOST, destination: SERVER };
        adoption(&network, &flow, external).unwrap_err()
    };
    assert_eq!(refusal("", 17, external(80)), AdoptionError::Mapping);
    for (protocol, port) in [(50, 0), (58, 80), (17, 0)] {
        assert_eq!(refusal(KEY, protocol, external(port)), AdoptionError::Protocol);
    }
    let untranslated = format!("{KEY}\nnat.untranslated = ['{}']", SERVER.address);
    assert_eq!(refusal(&untranslated, 17, external(80)), AdoptionError::Untranslated);
    assert_eq!(refusal(KEY, 17, SERVER), AdoptionError::Address);
    assert_eq!(refusal(KEY, 17, external(53)), AdoptionError::Reserved);
}
