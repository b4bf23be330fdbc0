//! Tests of clients inside that use the services of a balancer.

use super::*;
use crate::chain::Chain;
use crate::config::chain::ChainConfig;
use crate::nf::test_store::{
    ACK, FIN, RST, SYN, SYN_ACK, TestStore, echo, end, error, parsed, tcp, udp,
};
use crate::packet::parsed::Parsed;
use nearstate_store::TenantId;

const SERVICE: &str = "203.0.113.80:80";
const CLIENT: &str = "10.0.0.1:5000";
const IN: Side = Side::Outside;
const OUT: Side = Side::Inside;
const ORDERS: [&[&str]; 3] =
    [&["load-balancer"], &["firewall", "load-balancer"], &["load-balancer", "firewall"]];

fn chain(functions: &[&str]) -> Chain {
    Chain::new(&ChainConfig::named(functions).unwrap(), 64).unwrap()
}

/// Sends a packet through both passes, which every packet here needs.
fn send_round(
    store: &mut TestStore,
    chain: &Chain,
    packet: &Parsed,
) -> Result<FlowTuple, DropReason> {
    let sent = store.send(chain, OUT, packet).0?;
    assert!(chain.turns_round(OUT, &sent), "{sent} would leave to the outside");
    let sent = store.send(chain, IN, &parsed(packet.transport, sent)).0?;
    assert!(!chain.turns_round(IN, &sent), "{sent} goes round once");
    Ok(sent)
}

/// Two of the clients are backends of the service.
#[test]
fn clients_inside_reach_a_service_and_are_answered_by_it() {
    for order in ORDERS {
        let chain = chain(order);
        let mut store = TestStore::new(&chain);
        for client in [CLIENT, "10.0.0.2:5000", "10.0.1.1:5000", "10.0.1.1:8080"] {
            let asked = send_round(&mut store, &chain, &tcp(SYN, client, SERVICE)).unwrap();
            let source = asked.source;
            let backend = asked.destination;
            assert_eq!(source.address, end(SERVICE).address, "{order:?}");
            assert!(source.port >= PORT_MIN && backend.port == 8080, "{asked}");
            let source = source.to_string();
            let backend = backend.to_string();
            for answer in [tcp(SYN_ACK, &backend, &source), error(6, &backend, &source)] {
                let answered = send_round(&mut store, &chain, &answer).unwrap();
                assert_eq!(answered, tcp(ACK, SERVICE, client).tuple, "{order:?}");
            }
            // A later segment of the client, and its ICMP error about an answer.
            for more in [tcp(ACK, client, SERVICE), error(6, client, SERVICE)] {
                assert_eq!(send_round(&mut store, &chain, &more), Ok(asked), "{order:?}");
            }
        }
        store.idle_out();
        assert!(store.entries.is_empty(), "{order:?}: {:?}", store.entries);
    }
}

#[test]
fn other_packets_pass_or_are_refused() {
    let chain = chain(&["load-balancer"]);
    let mut store = TestStore::new(&chain);
    let other = "203.0.113.80:81";
    for packet in [
        tcp(SYN, CLIENT, other),
        udp(CLIENT, SERVICE),
        tcp(SYN, CLIENT, "192.0.2.1:80"),
        echo(true, "10.0.0.1:7", "203.0.113.80:7"),
    ] {
        let (sent, changes) = store.send(&chain, OUT, &packet);
        assert!(sent == Ok(packet.tuple) && changes.is_empty(), "{packet:?}");
        assert!(!chain.turns_round(OUT, &packet.tuple), "{packet:?}");
    }
    for (side, packet, reason) in [
        (OUT, tcp(RST, CLIENT, SERVICE), DropReason::TcpMidstream),
        (OUT, error(6, CLIENT, SERVICE), DropReason::IcmpUnrelated),
        (OUT, tcp(SYN, other, SERVICE), DropReason::NatSource),
        (OUT, tcp(ACK, SERVICE, other), DropReason::NatSource),
        // In the second pass, answers to a port that no client has.
        (IN, tcp(ACK, SERVICE, other), DropReason::NoState),
        (IN, error(6, SERVICE, other), DropReason::IcmpUnrelated),
    ] {
        assert_eq!(store.send(&chain, side, &packet).0, Err(reason), "{packet:?}");
    }
    assert!(store.entries.is_empty());
    // No packet from outside may have a service's address as its source, at any port.
    let forged = tcp(SYN, other, SERVICE);
    assert_eq!(chain.refuses_source(IN, &[], &forged), Some(DropReason::NatSource));
}

/// RFC 5382 REQ-5. Closed connections give their ports back soon, or a service would run out.
#[test]
fn a_source_is_held_as_long_as_its_connection() {
    let chain = chain(&["load-balancer"]);
    let mut store = TestStore::new(&chain);
    let asked = send_round(&mut store, &chain, &tcp(SYN, CLIENT, SERVICE)).unwrap();
    let source = asked.source.to_string();
    let backend = asked.destination.to_string();
    let keys = [
        state_key::hairpin_out(TenantId(0), 6, end(CLIENT), end(SERVICE)),
        state_key::hairpin_in(TenantId(0), 6, asked.source, end(SERVICE)),
    ];
    let there = |flags| tcp(flags, CLIENT, SERVICE);
    let back = |flags| tcp(flags, &backend, &source);
    for (packet, expected) in [
        (there(SYN), [240, 240]),
        (back(SYN_ACK), [240, 240]),
        (there(ACK), [240, 7440]),
        (back(ACK), [240, 7440]),
        (there(FIN), [240, 7440]),
        (back(FIN), [240, 240]),
        (there(SYN), [240, 240]),
        (back(ACK), [240, 7440]),
        (there(RST), [240, 240]),
    ] {
        send_round(&mut store, &chain, &packet).unwrap();
        assert_eq!(keys.map(|key| store.lifetimes[&key]), expected, "{packet:?}");
    }
}

#[test]
fn ports_are_drawn_anew_each_time_and_never_one_of_a_service() {
    let service = end(SERVICE);
    let taken = (PORT_MIN..u16::MAX).filter(|port| port % 256 != 0);
    let taken = taken.map(|port| (17, Endpoint { port, ..service })).collect();
    let hairpin = Hairpin::new(taken, HashKey(1, 2), Timeouts::default());
    let draw = |ns| hairpin.draw(Time(ns), 17, &end(CLIENT), &service).map(|it| it.port);
    let drawn: std::collections::BTreeSet<u16> = (0..500).filter_map(draw).collect();
    assert!(drawn.iter().all(|port| port % 256 == 0 || *port == u16::MAX), "{drawn:?}");
    assert!(drawn.len() > 150, "only {} of 253", drawn.len());
}

#[test]
fn entries_are_explained() {
    let client = end(CLIENT);
    let service = end(SERVICE);
    let source = end("203.0.113.80:2000");
    let value = |to| Choice { to, phase: Phase::Plain, epoch: 0 }.encode();
    let out = state_key::hairpin_out(TenantId(0), 6, client, service);
    let said = describe(&out, Some(&value(source)));
    assert_eq!(
        said,
        "inside client 10.0.0.1:5000 reaches service 203.0.113.80:80 as 203.0.113.80:2000"
    );
    let back = state_key::hairpin_in(TenantId(0), 6, source, service);
    let said = describe(&back, Some(&value(client)));
    assert!(said.ends_with("answers inside client 10.0.0.1:5000 at 203.0.113.80:2000"), "{said}");
}
