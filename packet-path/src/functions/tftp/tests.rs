//! Tests of the TFTP helper, and through it of expected connections.

use crate::extension::{Fate, TestCluster};
use crate::functions::expected::test_network::{FILTERINGS, Network, end, settings};
use crate::functions::expected::{EXPECTATION, HOST_COUNT};
use crate::packet::PacketBuilder;
use nearstate_placement::Side::{self, Inside, Outside};
use nearstate_store::Endpoint;
use std::collections::BTreeSet;

const CLIENT: Endpoint = Endpoint::v4([10, 0, 0, 1], 2070);
const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 69);
const REQUEST: &[u8] = b"\0\x01boot\0OcTeT\0blksize\x001428\0";

fn request(client: Endpoint, server: Endpoint) -> PacketBuilder {
    PacketBuilder::udp(client, server).payload(REQUEST)
}

fn data(server: Endpoint, port: u16, client: Endpoint) -> PacketBuilder {
    PacketBuilder::udp(Endpoint { port, ..server }, client).payload(b"\0\x03\0\x01text")
}

/// Runs three transfers from one port of a client on this side.
fn transfer(network: &mut Network, side: Side, client: Endpoint, server: Endpoint) {
    for port in 5000..5003 {
        let asked = network.flow(side, &request(client, server)).unwrap();
        network.kill_one();
        let block = data(asked.destination, port, asked.source);
        let answered = network.flow(side.opposite(), &block).unwrap();
        assert_eq!((answered.source.address, answered.destination), (server.address, client));
        assert_eq!(network.flow(side.opposite(), &block), Ok(answered));
        let ack = PacketBuilder::udp(client, answered.source).payload(b"\0\x04\0\x01");
        assert!(network.caches(side, &ack) && network.caches(side.opposite(), &block));
    }
}

#[test]
fn answers_pass_the_firewall_and_each_filter() {
    for functions in ["nat tftp", "firewall tftp nat"] {
        for filtering in FILTERINGS {
            let mut network = Network::new(functions, filtering);
            transfer(&mut network, Inside, CLIENT, SERVER);
        }
    }
    let client = end("[2001:db8:1::1]:2070");
    transfer(&mut Network::new("firewall tftp", ""), Inside, client, end("[2001:db8:2::1]:69"));
    let nat64 = "[chain.nat64]\naddresses = ['198.51.100.1']\nprefix = '2001:db8:64::/96'\n\
                 filtering = 'address-and-port-dependent'";
    let server = end("[2001:db8:64::192.0.2.1]:69");
    transfer(&mut Network::new("firewall nat64 tftp", nat64), Inside, client, server);
}

#[test]
fn a_server_inside_answers_although_it_may_open_nothing() {
    let more = "firewall.rules = ['allow in udp port 69', 'deny out any']\n\
                tftp.before_rules = true\n\
                nat.static = [{ protocol = 'udp', external = '198.51.100.1:69', \
                inside = '10.0.0.9:69' }]";
    let mut network = Network::new("firewall nat tftp", more);
    transfer(&mut network, Outside, end("192.0.2.7:2070"), end("198.51.100.1:69"));
}

/// R4787-10, R4787-10a.
#[test]
fn the_tftp_helper_is_off_until_the_chain_lists_it() {
    let mut network = Network::new("firewall", "");
    for (port, functions) in (5000..).zip(["firewall ftp", "firewall tftp", "firewall"]) {
        network.cluster.apply(&settings(functions, "")).unwrap();
        network.caches(Inside, &request(CLIENT, SERVER));
        let answer = network.send(Outside, &data(SERVER, port, CLIENT));
        assert_eq!(answer.is_ok(), functions.contains("tftp"));
    }
    assert!(network.send(Outside, &data(SERVER, 5001, CLIENT)).is_ok());
}

#[test]
fn bad_and_denied_requests_open_nothing() {
    let mut network =
        Network::new("firewall tftp", "firewall.rules = ['deny out udp from 10.0.0.2']");
    let long = [b"\0\x01", &[b'a'; 504][..], b"\0octet\0"].concat();
    let bad: [&[u8]; 7] = [
        b"",
        b"\0\x03a\0octet\0",
        b"\0\x01",
        b"\0\x01\0octet\0",
        b"\0\x02a\0octet",
        b"\0\x01a\0b\0",
        &long,
    ];
    for payload in bad {
        network.send(Inside, &PacketBuilder::udp(CLIENT, SERVER).payload(payload)).unwrap();
    }
    network.send(Inside, &request(Endpoint { port: 161, ..CLIENT }, SERVER)).unwrap();
    assert_eq!(network.send(Inside, &request(end("10.0.0.2:2070"), SERVER)), Err("rule-denied"));
    assert_eq!(["malformed", "low-port"].map(|it| network.cluster.count("ignored", it)), [5, 1]);
    assert!(network.cluster.entries(EXPECTATION.kind).is_empty());
}

#[test]
fn of_competing_connections_only_one_is_admitted() {
    let mut network = Network::new("firewall tftp", "");
    network.send(Inside, &request(CLIENT, SERVER)).unwrap();
    let answers: Vec<_> = (5000..5012)
        .map(|port| (port.into(), Outside, data(SERVER, port, CLIENT).build()))
        .collect();
    let fates = network.cluster.send_all(&answers);
    assert_eq!(fates.iter().filter(|fate| matches!(fate, Fate::Left(..))).count(), 1);
    assert_eq!(network.cluster.count("admitted", ""), 1);
}

#[test]
fn random_requests_and_answers_get_the_verdicts_of_the_model() {
    let mut network = Network::new("firewall tftp", "");
    for round in 0..12 {
        let limit = 1 + network.below(4);
        let more = format!("tftp = {{ timeout_s = 5, expected_per_host = {limit} }}");
        network.cluster.apply(&settings("firewall tftp", &more)).unwrap();
        let mut expected = BTreeSet::<(Endpoint, Endpoint)>::new();
        let mut flows = BTreeSet::new();
        for _ in 0..120 {
            let [host, port, server, answer] = [2, 3, 2, 4].map(|end| network.below(end) as u8);
            let client = Endpoint::v4([10, 0, 0, 1 + host], 2000 + u16::from(port));
            let server = Endpoint::v4([192, 0, 2, 1 + server], 69);
            if network.below(2) == 0 {
                network.send(Inside, &request(client, server)).unwrap();
                if expected.iter().filter(|(it, _)| it.address == client.address).count() < limit {
                    expected.insert((client, server));
                }
                continue;
            }
            let port = 5000 + 10 * round + u16::from(answer);
            let flow = (client, server, port);
            let passes =
                flows.contains(&flow) || (expected.remove(&(client, server)) && flows.insert(flow));
            assert_eq!(network.send(Outside, &data(server, port, client)).is_ok(), passes);
        }
        network.cluster.advance_ms(10_000);
    }
    assert!(network.cluster.count("ignored", "host-limit") > 0);
    network.cluster.advance_ms(500_000);
    assert_eq!([EXPECTATION, HOST_COUNT].map(|it| network.cluster.entries(it.kind).len()), [0, 0]);
}

#[test]
fn errors_in_the_settings_name_key_and_remedy() {
    let service = "[[chain.load_balancer.service]]\nprotocol = 'udp'\n\
                   address = '198.51.100.1:69'\nbackends = [{ endpoint = '10.0.0.1:69' }]";
    for (functions, more, words) in [
        ("firewall tftp", "tftp.ports = []", "their number is 0; it must be 1 to 16"),
        ("firewall tftp", "tftp.ports = [69, 0]", "0 is no port"),
        ("firewall tftp", "tftp.port = 69", "did you mean `ports`?"),
        ("firewall ftp", "ftp.timeout_s = '5m'", "it is 300; it must be 1 to 240"),
        ("firewall ftp", "ftp.expected-per-host = 0", "it must be 1 to 65536"),
        ("nat64 ftp", "nat64.addresses = ['198.51.100.1']", "no commands for a NAT64"),
        ("load-balancer tftp", service, "not for the services of a load balancer"),
    ] {
        let error = TestCluster::new(&settings(functions, more)).unwrap_err();
        assert!(error.contains(words), "{error}");
    }
}
