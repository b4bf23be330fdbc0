//! Tests of the balancer: tables of packets, changes of backends, and a model on random packets.

use super::*;
use crate::chain::Chain;
use crate::config::chain::{
    BackendConfig, ChainConfig, LoadBalancerConfig, ServiceConfig, ServiceProtocol,
};
use crate::nf::test_store::{ACK, FIN, RST, SYN, SYN_ACK, TestStore, echo, end, error, tcp, udp};
use crate::packet::parsed::Parsed;
use nearstate_placement::FlowTuple;
use nearstate_store::{Condition, TenantId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const VIRTUAL: &str = "203.0.113.80:80";
const CLIENT: &str = "192.0.2.1:5000";

/// Returns the configuration of one TCP service with this epoch. Its backends are 10.0.1.N:8080
/// with these weights.
fn config(backends: &[(u8, u16)], epoch: u64) -> ChainConfig {
    let backends = backends
        .iter()
        .map(|(last, weight)| BackendConfig::new(([10, 0, 1, *last], 8080).into(), *weight));
    let service =
        ServiceConfig::new(ServiceProtocol::Tcp, VIRTUAL.parse().unwrap(), backends.collect());
    let mut config = ChainConfig::named(&["load-balancer"]).unwrap();
    config.load_balancer =
        Some(LoadBalancerConfig { seed: 11, epoch, table_size: 1009, service: vec![service] });
    config
}

fn chain(backends: &[(u8, u16)], epoch: u64) -> Chain {
    Chain::new(&config(backends, epoch), 16).unwrap()
}

fn send(store: &mut TestStore, chain: &Chain, packet: &Parsed) -> Result<Endpoint, DropReason> {
    store.send(chain, Side::Outside, packet).0.map(|tuple| tuple.destination)
}

#[test]
fn the_first_packet_chooses_and_both_directions_follow() {
    let chain = chain(&[(1, 1), (2, 1), (3, 1)], 4);
    let mut store = TestStore::new(&chain);
    let (sent, changes) = store.send(&chain, Side::Outside, &tcp(SYN, CLIENT, VIRTUAL));
    let backend = sent.unwrap().destination;
    assert_eq!(sent.unwrap().source, end(CLIENT), "the client's address is kept");
    let there = state_key::balance(TenantId(0), 6, end(CLIENT), end(VIRTUAL));
    let back = state_key::balance_reply(TenantId(0), 6, end(CLIENT), backend);
    assert_eq!(changes.conditions[..], [Condition::Absent(there)]);
    let put = |key, to| Write::Put {
        key,
        value: Choice { to, phase: Phase::Opening, epoch: 4 }.encode(),
        fill: Fill::default(),
        ttl_s: 240,
    };
    assert_eq!(changes.writes[..], [put(there, backend), put(back, end(VIRTUAL))]);

    let later = store.send(&chain, Side::Outside, &tcp(ACK, CLIENT, VIRTUAL));
    assert_eq!(later, (sent, Changes::default()));
    let answer = tcp(SYN_ACK, &backend.to_string(), CLIENT);
    let (sent, changes) = store.send(&chain, Side::Inside, &answer);
    assert_eq!(sent.unwrap(), tcp(SYN, VIRTUAL, CLIENT).tuple);
    assert_eq!(changes.writes.len(), 2, "both entries note the answer");
}

/// The firewall tells the balancer that the flow is of newer settings.
#[test]
fn a_node_with_older_settings_translates_the_answers_of_a_new_backend() {
    let with_firewall = |backends: &[(u8, u16)], epoch| {
        let balancer = config(backends, epoch).load_balancer;
        let mut all = ChainConfig::named(&["firewall", "load-balancer"]).unwrap();
        all.load_balancer = balancer;
        all.firewall.as_mut().unwrap().rule_epoch = epoch;
        Chain::new(&all, 16).unwrap()
    };
    let old = with_firewall(&[(1, 1)], 1);
    let new = with_firewall(&[(2, 1)], 2);
    let mut store = TestStore::new(&new);
    let sent = store.send(&new, Side::Outside, &tcp(SYN, CLIENT, VIRTUAL)).0;
    let answer = tcp(SYN_ACK, &sent.unwrap().destination.to_string(), CLIENT);
    let sent = store.send(&old, Side::Inside, &answer).0;
    assert_eq!(sent.map(|tuple| tuple.source), Ok(end(VIRTUAL)));
}

#[test]
fn packets_are_translated_by_service_and_backend_or_pass_unchanged() {
    use DropReason::{IcmpUnrelated, TcpMidstream};
    let inside = Side::Inside;
    let outside = Side::Outside;
    // B is the flow's backend.
    type Row = (&'static str, Side, Parsed, Result<(&'static str, &'static str), DropReason>);
    let chain = chain(&[(1, 1)], 0);
    let backend = "10.0.1.1:8080";
    let other = "192.0.2.9:1";
    let plain = "203.0.113.80:81";
    let rows: [Row; 12] = [
        ("a segment of the flow", outside, tcp(ACK, CLIENT, VIRTUAL), Ok((CLIENT, backend))),
        ("a reset of no flow", outside, tcp(RST, other, VIRTUAL), Err(TcpMidstream)),
        ("an error about an answer", outside, error(6, CLIENT, VIRTUAL), Ok((CLIENT, backend))),
        ("an error about nothing", outside, error(6, other, VIRTUAL), Err(IcmpUnrelated)),
        ("another port is no service", outside, tcp(SYN, CLIENT, plain), Ok((CLIENT, plain))),
        ("another protocol is no service", outside, udp(CLIENT, VIRTUAL), Ok((CLIENT, VIRTUAL))),
        (
            "an echo to the virtual address",
            outside,
            echo(true, "192.0.2.1:3", "203.0.113.80:3"),
            Ok(("192.0.2.1:3", "203.0.113.80:3")),
        ),
        ("an answer", inside, tcp(ACK, backend, CLIENT), Ok((VIRTUAL, CLIENT))),
        ("an error from the backend", inside, error(6, backend, CLIENT), Ok((VIRTUAL, CLIENT))),
        ("the backend to others", inside, tcp(SYN, backend, other), Ok((backend, other))),
        ("no backend", inside, tcp(SYN, "10.0.9.9:1", CLIENT), Ok(("10.0.9.9:1", CLIENT))),
        ("UDP of a backend", inside, udp(backend, CLIENT), Ok((backend, CLIENT))),
    ];
    for (what, side, packet, expected) in rows {
        let mut store = TestStore::new(&chain);
        assert!(send(&mut store, &chain, &tcp(SYN, CLIENT, VIRTUAL)).is_ok());
        let _established = store.send(&chain, inside, &tcp(ACK, backend, CLIENT));
        let before = store.entries.clone();
        let (sent, changes) = store.send(&chain, side, &packet);
        let expected = expected.map(|(source, destination)| FlowTuple {
            protocol: packet.tuple.protocol,
            source: end(source),
            destination: end(destination),
        });
        assert_eq!(sent, expected, "{what}");
        assert!(changes.is_empty() && before == store.entries, "{what}: changed the store");
    }
}

/// Checks RFC 5382 REQ-5, and that forged clients do not fill the table for hours.
#[test]
fn a_connection_has_the_long_lifetime_while_its_backend_uses_it() {
    let all = chain(&[(1, 1)], 1);
    let drained = chain(&[(1, 0), (2, 1)], 2);
    let first = "10.0.1.1:8080";
    let second = "10.0.1.2:8080";
    let client = Side::Outside;
    let backend = Side::Inside;
    let there = |flags| (client, tcp(flags, CLIENT, VIRTUAL));
    let back = |flags| (backend, tcp(flags, first, CLIENT));
    let mut store = TestStore::new(&all);
    let stray = (client, Parsed { is_stray: true, ..tcp(RST, CLIENT, VIRTUAL) });
    // A packet, and the lifetimes of the client's and the backend's entries after it.
    let steps = [
        ("the client opens", there(SYN), [240, 240]),
        ("the backend answers", back(SYN_ACK), [240, 240]),
        ("the client ends the handshake", there(ACK), [240, 7440]),
        ("the backend sends data", back(ACK), [240, 7440]),
        ("the client closes", there(FIN), [240, 7440]),
        ("the backend still sends data", back(ACK), [240, 7440]),
        ("the backend closes", back(FIN), [240, 240]),
        ("the client acknowledges", there(ACK), [240, 240]),
        ("the client opens another connection", there(SYN), [240, 240]),
        ("the backend sends data again", back(ACK), [240, 7440]),
        ("a forged reset with a guessed number", stray, [240, 7440]),
        ("the client resets", there(RST), [240, 240]),
        ("the backend has ignored that", back(ACK), [240, 7440]),
        ("a reset of the backend", back(RST), [240, 240]),
        ("the backend sends on, so it was not its own", back(ACK), [240, 7440]),
        ("the client resets again", there(RST), [240, 240]),
        ("the client opens a third connection", there(SYN), [240, 240]),
        ("an acknowledgement of nothing", there(ACK), [240, 240]),
        ("the backend refuses", back(RST), [240, 240]),
        ("the client tries again", there(SYN), [240, 240]),
        ("the backend answers this time", back(SYN_ACK), [240, 240]),
        ("the backend sends data at last", back(ACK), [240, 7440]),
        ("the client closes without data", there(FIN), [240, 7440]),
    ];
    let lives = |store: &TestStore, backend: &str| {
        let reply = state_key::balance_reply(TenantId(0), 6, end(CLIENT), end(backend));
        let keys = [state_key::balance(TenantId(0), 6, end(CLIENT), end(VIRTUAL)), reply];
        keys.map(|key| store.lifetimes[&key])
    };
    for (what, (side, packet), expected) in steps {
        store.send(&all, side, &packet).0.unwrap();
        assert_eq!(lives(&store, first), expected, "{what}");
    }
    // A new connection from the same port goes to another backend, because this one is drained.
    let syn = tcp(SYN, CLIENT, VIRTUAL);
    assert_eq!(send(&mut store, &drained, &syn), Ok(end(second)));
    assert_eq!((store.entries.len(), lives(&store, second)), (2, [240, 240]));
}

#[test]
fn a_segment_from_the_middle_selects_the_same_backend_as_a_syn() {
    let chain = chain(&[(1, 1), (2, 1), (3, 1), (4, 1)], 0);
    for port in 1..50 {
        let client = format!("192.0.2.1:{port}");
        let mut one = TestStore::new(&chain);
        let mut other = TestStore::new(&chain);
        assert_eq!(
            send(&mut one, &chain, &tcp(SYN, &client, VIRTUAL)),
            send(&mut other, &chain, &tcp(ACK, &client, VIRTUAL)),
        );
    }
}

#[test]
fn without_backends_only_flows_with_an_entry_pass() {
    let all = chain(&[(1, 1)], 0);
    let drained = chain(&[(1, 0)], 1);
    let none = chain(&[], 2);
    let mut store = TestStore::new(&all);
    let packet = tcp(SYN, CLIENT, VIRTUAL);
    assert_eq!(send(&mut store, &none, &packet), Err(DropReason::NoBackend));
    assert_eq!(send(&mut store, &drained, &packet), Err(DropReason::NoBackend));
    assert!(store.entries.is_empty());
    let backend = send(&mut store, &all, &packet).unwrap();
    assert_eq!(send(&mut store, &drained, &packet), Ok(backend), "drained keeps its flows");
    assert_eq!(send(&mut store, &none, &packet), Err(DropReason::NoBackend));
}

#[test]
fn only_flows_of_a_removed_backend_move_and_an_older_node_accepts_the_new_choice() {
    let old = chain(&[(1, 1), (2, 1)], 1);
    let new = chain(&[(3, 1), (2, 1)], 2);
    let mut store = TestStore::new(&old);
    let mut moved = 0;
    for port in 1..200 {
        let packet = tcp(SYN, &format!("192.0.2.1:{port}"), VIRTUAL);
        let before = send(&mut store, &old, &packet).unwrap();
        let [later, reset] = [ACK, RST].map(|it| tcp(it, &format!("192.0.2.1:{port}"), VIRTUAL));
        let is_removed = before == end("10.0.1.1:8080");
        if is_removed {
            assert_eq!(send(&mut store, &new, &later), Err(DropReason::NoBackend));
            assert_eq!(send(&mut store, &new, &reset), Ok(before), "the backend learns of the end");
        }
        let after = send(&mut store, &new, &packet).unwrap();
        assert_ne!(after, end("10.0.1.1:8080"));
        assert_eq!(before != after, is_removed, "L2: only its own flows move");
        assert_eq!(send(&mut store, &old, &packet), Ok(after), "L3: the newer choice stands");
        assert_eq!(store.entries.len(), 2 * port, "the old answer's entry is gone");
        moved += usize::from(is_removed);
    }
    assert!((50..150).contains(&moved), "{moved} of 199 flows were at the removed backend");
}

#[test]
fn a_new_choice_requires_the_version_of_the_old_one() {
    let old = chain(&[(1, 1)], 1);
    let new = chain(&[(2, 1)], 2);
    let mut store = TestStore::new(&old);
    let packet = tcp(SYN, CLIENT, VIRTUAL);
    send(&mut store, &old, &packet).unwrap();
    let key = state_key::balance(TenantId(0), 6, end(CLIENT), end(VIRTUAL));
    let version = store.entries[&key].version;
    let (_, changes) = store.send(&new, Side::Outside, &packet);
    assert_eq!(changes.conditions[..], [Condition::Version(key, version)]);
    let reply = state_key::balance_reply(TenantId(0), 6, end(CLIENT), end("10.0.1.1:8080"));
    assert_eq!(changes.writes[0], Write::Delete(reply));
}

#[test]
fn both_entries_of_a_query_have_the_lifetime_of_dns() {
    for (service, backend, expected) in
        [(53, 53, 30), (53, 5353, 30), (5353, 53, 30), (99, 99, 300)]
    {
        let mut config = config(&[(1, 1)], 1);
        let only = &mut config.load_balancer.as_mut().unwrap().service[0];
        only.protocol = ServiceProtocol::Udp;
        only.address.set_port(service);
        only.backends[0].endpoint.set_port(backend);
        let query = udp("192.0.2.1:53", &only.address.to_string());
        let chain = Chain::new(&config, 16).unwrap();
        let (_, changes) = TestStore::new(&chain).send(&chain, Side::Outside, &query);
        let has_it = |it: &&Write| matches!(it, Write::Put { ttl_s, .. } if *ttl_s == expected);
        assert_eq!(changes.writes.iter().filter(has_it).count(), 2, "{service} {backend}");
    }
}

#[test]
fn invalid_services_are_refused() {
    let share = |endpoint: &str| Share { endpoint: end(endpoint), weight: 1 };
    let service = |address: &str, backends: &[&str]| Service {
        protocol: 6,
        address: end(address),
        backends: backends.iter().map(|backend| share(backend)).collect(),
    };
    let new = |services, table_size| {
        let balancing = Balancing { table_size, ..Balancing::default() };
        LoadBalancer::new(services, balancing).map(|_| ()).map_err(|error| error.to_string())
    };
    let v1 = VIRTUAL;
    let v2 = "203.0.113.81:80";
    let b1 = "10.0.1.1:8080";
    let b2 = "10.0.1.2:8080";
    let rows = [
        (vec![service(v1, &[b1]), service(v2, &[b2])], 1009, Ok(())),
        (vec![service(v1, &[b1])], 1010, Err("`table_size` is 1010")),
        (vec![service(v1, &[b1]), service(v1, &[b2])], 1009, Err("two services have the address")),
        (
            vec![service(v1, &[b1]), service(v2, &[b1])],
            1009,
            Err("backend 10.0.1.1:8080 is listed twice"),
        ),
        (vec![service(v1, &[b1, b1])], 1009, Err("backend 10.0.1.1:8080 is listed twice")),
        (vec![service(v1, &["[2001:db8::1]:1"])], 1009, Err("have different IP versions")),
        (vec![service(v1, &[v2]), service(v2, &[b1])], 1009, Err("is a service's address")),
    ];
    for (services, size, expected) in rows {
        match (new(services, size), expected) {
            (Ok(()), Ok(())) => {}
            (Err(error), Err(part)) => assert!(error.contains(part), "{error}"),
            (found, expected) => panic!("{found:?}, expected {expected:?}"),
        }
    }
    let many = (0..=SERVICES_MAX as u16)
        .map(|port| service(&format!("203.0.113.1:{}", port + 1), &[]))
        .collect();
    assert!(new(many, 1009).unwrap_err().contains("at most 256 services"));
    let mut crowded = service(v1, &[]);
    crowded.backends = (0..=BACKENDS_MAX as u16)
        .map(|port| Share { endpoint: Endpoint::v4([10, 0, 0, 1], port), weight: 1 })
        .collect();
    assert!(new(vec![crowded], 1009).unwrap_err().contains("has 1025 backends"));
}

#[test]
fn a_choice_is_decoded_and_described() {
    let choice = Choice { to: end("10.0.1.1:8080"), phase: Phase::Closed, epoch: 0x0102_0304 };
    assert_eq!(Choice::decode(&choice.encode()), choice);
    let bytes = choice.encode().to_bytes();
    assert_eq!(bytes[10..18], [0xff, 0xff, 10, 0, 1, 1, 0x1f, 0x90]);
    assert_eq!((bytes[18], &bytes[24..30]), (2, &[4, 3, 2, 1, 0, 0][..]));
    let version = nearstate_store::Version(1);
    let entry = Entry { value: choice.encode(), version, slot: nearstate_store::SlotId(0) };
    let key = state_key::balance(TenantId(0), 6, end(CLIENT), end(VIRTUAL));
    let said = describe(&key, Some(&entry.value));
    assert!(said.starts_with("client 192.0.2.1:5000 of 203.0.113.80:80 goes to backend 10.0.1.1"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Checks L1 and L2 while the set of backends changes: a flow leaves its backend only after the
    /// configuration no longer contains it.
    #[test]
    fn a_flow_keeps_its_backend_until_it_is_removed(
        events in proptest::collection::vec((any::<bool>(), 0..40u16, 1..=6u8, 0..3u16), 1..80)
    ) {
        let mut weights: BTreeMap<u8, u16> = BTreeMap::from([(1, 1), (2, 1)]);
        let mut epoch = 0;
        let listed = |weights: &BTreeMap<u8, u16>| -> Vec<(u8, u16)> {
            weights.iter().map(|(last, weight)| (*last, *weight)).collect()
        };
        let mut chain = chain(&listed(&weights), epoch);
        let mut store = TestStore::new(&chain);
        let mut flows: BTreeMap<u16, Endpoint> = BTreeMap::new();
        for (is_packet, port, backend, weight) in events {
            if !is_packet {
                // In this test, weight 2 removes the backend.
                if weight == 2 {
                    weights.remove(&backend);
                } else {
                    weights.insert(backend, weight);
                }
                epoch += 1;
                chain = self::chain(&listed(&weights), epoch);
                continue;
            }
            let packet = tcp(SYN, &format!("192.0.2.1:{}", port + 1), VIRTUAL);
            let sent = send(&mut store, &chain, &packet);
            let known: BTreeSet<Endpoint> =
                weights.keys().map(|last| Endpoint::v4([10, 0, 1, *last], 8080)).collect();
            match (flows.get(&port).filter(|backend| known.contains(backend)), sent) {
                (Some(kept), sent) => prop_assert_eq!(sent, Ok(*kept), "L1"),
                (None, Ok(chosen)) => {
                    let [.., last] = chosen.ipv4().unwrap().octets();
                    prop_assert!(weights[&last] > 0, "L2: no new flow goes to a drained backend");
                    flows.insert(port, chosen);
                }
                (None, Err(reason)) => {
                    prop_assert_eq!(reason, DropReason::NoBackend);
                    prop_assert!(weights.values().all(|weight| *weight == 0));
                }
            }
        }
    }
}
