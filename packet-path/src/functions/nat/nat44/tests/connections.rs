//! The NAT with a mapping for each connection, with each packet at a random node.

use crate::chain::Chain;
use crate::config::cluster_document::ClusterDocument;
use crate::functions::expected::test_network::{Network, end, settings};
use crate::packet::{PacketBuilder, parse};
use crate::test_cluster::Fate;
use nearstate_placement::FlowTuple;
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::{Endpoint, TenantId};
use std::collections::BTreeSet;

pub(super) const KEY: &str = "nat.mapping = 'address-and-port-dependent'";
pub(super) const HOST: Endpoint = Endpoint::v4([10, 0, 0, 5], 4000);
pub(super) const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 443);

pub(super) fn out(
    network: &mut Network,
    from: Endpoint,
    to: Endpoint,
) -> Result<Endpoint, &'static str> {
    network.flow(Inside, &PacketBuilder::udp(from, to)).map(|flow| flow.source)
}

pub(super) fn back(
    network: &mut Network,
    from: Endpoint,
    to: Endpoint,
) -> Result<Endpoint, &'static str> {
    network.flow(Outside, &PacketBuilder::udp(from, to)).map(|flow| flow.destination)
}

/// Returns hosts with one port, which all need the external ports of one slot.
pub(super) fn host(number: u16) -> Endpoint {
    let [high, low] = number.to_be_bytes();
    Endpoint::v4([10, 1, high, low], 123)
}

#[test]
fn only_the_remote_end_reaches_a_mapping_and_both_directions_are_cached() {
    for functions in ["nat", "firewall nat", "firewall meter nat"] {
        let mut network = Network::new(functions, KEY);
        let external = out(&mut network, HOST, SERVER).unwrap();
        network.kill_one();
        assert_eq!(out(&mut network, HOST, SERVER), Ok(external));
        assert_eq!(back(&mut network, SERVER, external), Ok(HOST));
        for stranger in ["192.0.2.1:444", "192.0.2.2:443"] {
            assert_eq!(back(&mut network, end(stranger), external), Err("no-mapping"));
        }
        assert!(network.caches(Inside, &PacketBuilder::udp(HOST, SERVER)));
        assert!(network.caches(Outside, &PacketBuilder::udp(SERVER, external)));
    }
}

#[test]
fn each_port_has_one_holder_for_each_server() {
    const PORTS_OF_SLOT: usize = 64_512 / 16;
    let mut network = Network::new("nat", &format!("{KEY}\ntimeouts.udp_s = 20"));
    network.cluster.give_far_node_a_replica(true);
    let mut taken = BTreeSet::new();
    let mut first_refusal = None;
    for first in (0..4200).step_by(30) {
        let packet = |at: u16| (at.into(), Inside, PacketBuilder::udp(host(at), SERVER).build());
        let fates = network.cluster.send_all(&Vec::from_iter((first..first + 30).map(packet)));
        for (number, fate) in (first..).zip(fates) {
            let Fate::Left(_, frame) = fate else {
                assert_eq!(fate, Fate::Dropped("ports-exhausted"));
                first_refusal.get_or_insert(taken.len());
                continue;
            };
            let external = parse(&frame).unwrap().tuple.source;
            assert!(external.port >= 1024 && taken.insert(external));
            assert_eq!(back(&mut network, SERVER, external), Ok(host(number)));
        }
    }
    assert!(first_refusal.unwrap() > PORTS_OF_SLOT * 9 / 10, "{first_refusal:?}");
    assert!(taken.len() > PORTS_OF_SLOT * 98 / 100, "{}", taken.len());
    let other = Endpoint { port: 80, ..SERVER };
    let shared = (0..50).filter(|at| taken.contains(&out(&mut network, host(*at), other).unwrap()));
    assert!(shared.count() > 40, "another server has the same ports");
    network.cluster.advance_ms(30_000);
    assert!(network.cluster.entries(1).is_empty() && network.cluster.entries(2).is_empty());
    assert!((5000..5050).all(|at| out(&mut network, host(at), SERVER).is_ok()), "no hold-down");
}

#[test]
fn echoes_errors_and_protocols_without_ports_pass() {
    let mut network = Network::new("firewall nat", KEY);
    let ping = network.flow(Inside, &PacketBuilder::echo_request(HOST, SERVER)).unwrap();
    let reply = PacketBuilder::echo_reply(ping.destination, ping.source);
    assert_eq!(network.flow(Outside, &reply).unwrap().destination, HOST);
    let left = network.send(Inside, &PacketBuilder::udp(HOST, SERVER)).unwrap();
    let error = PacketBuilder::icmp_error(end("203.0.113.9:0"), (3, 4), &left);
    assert_eq!(network.flow(Outside, &error).unwrap().destination, HOST);
    let esp = network.flow(Inside, &PacketBuilder::other(HOST, SERVER, 50)).unwrap();
    let answer = PacketBuilder::other(SERVER, esp.source, 50);
    assert_eq!(network.flow(Outside, &answer).unwrap().destination.address, HOST.address);
}

#[test]
fn a_forward_serves_both_sides_and_keeps_its_ports() {
    let forward = "nat.static = [{ protocol = 'udp', external = '198.51.100.1:2000-9000', \
                   inside = '10.0.0.9:3006' }]\nfirewall.rules = ['allow in udp']";
    let mut network = Network::new("firewall nat", &format!("{KEY}\n{forward}"));
    let [external, inside] = ["198.51.100.1:2001", "10.0.0.9:3007"].map(end);
    assert_eq!(back(&mut network, SERVER, external), Ok(inside));
    assert_eq!(out(&mut network, inside, SERVER), Ok(external));
    let hairpin = network.flow(Inside, &PacketBuilder::udp(HOST, external)).unwrap();
    assert_eq!((hairpin.source.address, hairpin.destination), (external.address, inside));
    let answer = network.flow(Inside, &PacketBuilder::udp(inside, hairpin.source)).unwrap();
    assert_eq!((answer.source, answer.destination), (external, HOST));
    for number in 0..200 {
        assert!(!(2000..=9000).contains(&out(&mut network, host(number), SERVER).unwrap().port));
    }
}

#[test]
fn one_address_serves_any_number_of_slots_and_one_host_uses_many() {
    let config = ClusterDocument::parse(&settings("nat", KEY)).unwrap().chain;
    assert_eq!(config.suitable_slots(3), 1024);
    for slots in [1, 2, 64, 1024, 65_536] {
        let chain = Chain::new(&config, slots).unwrap();
        let steering = chain.steering(7);
        let slot_of = |port| {
            let flow =
                FlowTuple { protocol: 6, source: Endpoint { port, ..HOST }, destination: SERVER };
            let source = chain.candidate(&steering, &flow, 3).unwrap().rival().ends().0;
            let slot = steering.slot(TenantId(0), Inside, &flow);
            assert_eq!(
                steering.slot(TenantId(0), Outside, &FlowTuple { source, ..flow }.reversed()),
                slot
            );
            slot
        };
        let used = BTreeSet::from_iter((32_768..33_000).step_by(2).map(slot_of));
        assert_eq!(used.len() as u32, slots.min(64));
    }
}

#[test]
fn below_level_3_hosts_keep_their_addresses_and_avoid_an_uplink_that_is_down() {
    let chain_with = |uplinks: &str| {
        let pool = "nat.addresses = ['198.51.100.1', '198.51.100.2']";
        let text = format!("[chain]\nfunctions = ['nat']\n{pool}\n{KEY}\n{uplinks}");
        Chain::new(&ClusterDocument::parse(&text).unwrap().chain, 16).unwrap()
    };
    let addresses = |chain: &Chain| {
        let steering = chain.steering(7);
        Vec::from_iter((0..64).map(|number| {
            let flow = FlowTuple { protocol: 6, source: host(number), destination: SERVER };
            chain.candidate(&steering, &flow, 0).unwrap().rival().ends().0.address
        }))
    };
    let chain = chain_with(
        "uplink = [{ attachment = 'outside', addresses = ['198.51.100.1/32'] },
            { attachment = 'other', addresses = ['198.51.100.2/32'] }]",
    );
    let by_hash = addresses(&chain_with(""));
    chain.set_level(3);
    assert_ne!(addresses(&chain), by_hash);
    chain.set_level(2);
    assert_eq!(addresses(&chain), by_hash);
    chain.topology().uplinks[0].set_down(true);
    assert_eq!(addresses(&chain), [end("198.51.100.2:0").address; 64]);
    // If all probes fail, the uplink with a gateway is the better one.
    chain.topology().uplinks[1].set_down(true);
    chain.topology().uplinks[1].set_no_route(true);
    for level in [2, 3] {
        chain.set_level(level);
        assert_eq!(addresses(&chain), [end("198.51.100.1:0").address; 64]);
    }
}
