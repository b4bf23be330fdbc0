//! Tests of protocols without ports: tables of packets, and a model on random packets.

use super::*;
use crate::functions::nat::nat44::by_address::ADDRESSES_TRIED;
use crate::nf::test_store::tuple;
use std::collections::BTreeMap;

const ESP: u8 = 50;
const PEER: &str = "192.0.2.1:0";

/// Returns a chain with a NAT of four addresses.
fn small() -> Chain {
    let text = "functions = [\"firewall\", \"nat\"]\n[nat]\naddresses = [\"198.19.0.0/30\"]\n\
                filtering = \"address-dependent\"\n[[nat.static]]\n\
                external = \"203.0.113.9\"\ninside = \"10.0.0.9\"";
    Chain::new(&toml::from_str(text).unwrap(), SLOTS).unwrap()
}

fn other(protocol: u8, source: &str, destination: &str) -> Parsed {
    parsed(Transport::Other, tuple(protocol, source, destination))
}

fn host(last: u8) -> String {
    format!("10.0.0.{last}:0")
}

#[test]
fn one_inside_host_uses_a_protocol_with_a_remote_host_behind_one_address() {
    let chain = small();
    let mut store = TestStore::new(&chain);
    let mut out = |last, protocol, remote: &str| {
        let sent = store.send(&chain, OUT, &other(protocol, &host(last), remote)).0;
        sent.map(|tuple| tuple.source)
    };
    let mut external: Vec<Endpoint> = (1..=4).map(|last| out(last, ESP, PEER).unwrap()).collect();
    assert_eq!(out(1, ESP, PEER), Ok(external[0]), "the same again");
    // Another protocol or another remote host needs another mapping.
    assert!(out(5, 47, PEER).is_ok() && out(5, ESP, "192.0.2.2:0").is_ok());
    assert_eq!(out(5, ESP, PEER), Err(DropReason::AddressTaken));
    for (last, external) in (1..).zip(&external) {
        let to = external.to_string();
        let back = store.send(&chain, IN, &other(ESP, PEER, &to)).0.unwrap();
        assert_eq!(back.destination, end(&host(last)));
        let told = store.send(&chain, IN, &error(ESP, PEER, &to)).0.unwrap();
        assert_eq!(told.destination, end(&host(last)), "R5508-4");
        let told = store.send(&chain, OUT, &error(ESP, &host(last), PEER)).0.unwrap();
        assert_eq!(told.source, *external, "R5508-5");
    }
    external.sort_unstable();
    external.dedup();
    assert_eq!(external.len(), ADDRESSES_TRIED, "each has its own");
}

#[test]
fn inbound_and_untranslatable_packets_create_no_mapping() {
    use DropReason::{IcmpUnrelated, NoMapping, NoTranslation, NotRouted};
    let chain = small();
    let nat = "198.19.0.1:0";
    let mut store = TestStore::new(&chain);
    let rows = [
        (IN, other(ESP, PEER, nat), NoMapping),
        (IN, error(ESP, PEER, nat), IcmpUnrelated),
        (OUT, error(ESP, &host(1), PEER), IcmpUnrelated),
        // The checksums of DCCP and UDP-Lite and the signature of AH cover the addresses.
        (OUT, other(33, &host(1), PEER), NoTranslation),
        (OUT, other(51, &host(1), PEER), NoTranslation),
        (OUT, other(136, &host(1), PEER), NoTranslation),
        (IN, other(51, PEER, nat), NoTranslation),
        (IN, other(51, PEER, "203.0.113.9:0"), NoTranslation),
        (OUT, other(89, &host(1), "224.0.0.5:0"), NotRouted),
    ];
    for (side, packet, reason) in rows {
        assert_eq!(store.send(&chain, side, &packet).0, Err(reason), "{side:?} {packet:?}");
    }
    assert!(store.entries.is_empty());
}

#[test]
fn a_host_with_a_static_address_uses_that_address() {
    let text = "functions = [\"nat\"]\n[nat]\naddresses = [\"198.19.0.0/30\"]\n[[nat.static]]\n\
                external = \"203.0.113.9\"\ninside = \"10.0.0.9\"";
    let chain = Chain::new(&toml::from_str(text).unwrap(), SLOTS).unwrap();
    let mut store = TestStore::new(&chain);
    let inwards = store.send(&chain, IN, &other(ESP, PEER, "203.0.113.9:0")).0.unwrap();
    assert_eq!(inwards.destination, end("10.0.0.9:0"));
    let outwards = store.send(&chain, OUT, &other(ESP, "10.0.0.9:0", PEER)).0.unwrap();
    assert_eq!(outwards.source, end("203.0.113.9:0"));
    assert!(store.entries.is_empty(), "they are configuration, not state");
    // Another host inside reaches it at its external address, and gets an answer.
    let mut send_round = |packet: Parsed| {
        let sent = store.send(&chain, OUT, &packet).0.unwrap();
        assert!(chain.turns_round(OUT, &sent));
        store.send(&chain, IN, &parsed(Transport::Other, sent)).0.unwrap()
    };
    let there = send_round(other(ESP, "10.0.0.1:0", "203.0.113.9:0"));
    assert_eq!(there.destination, end("10.0.0.9:0"));
    let back = send_round(other(ESP, "10.0.0.9:0", &there.source.to_string()));
    assert_eq!((back.source, back.destination), (end("203.0.113.9:0"), end("10.0.0.1:0")));
}

#[test]
fn entries_without_ports_are_described() {
    let chain = chain();
    let mut store = TestStore::new(&chain);
    let sent = store.send(&chain, OUT, &other(ESP, &host(1), PEER)).0.unwrap();
    let external = sent.source.address;
    let said = |(key, entry): (&Key, &Entry)| {
        let value = Some(&entry.value);
        (state_key::words(key), crate::functions::entry_words::entry_words(key, value))
    };
    let said: Vec<(String, String)> = store.entries.iter().map(said).collect();
    let expected = [
        (
            format!("the holder of external address {external} for esp with 192.0.2.1"),
            format!("esp from 192.0.2.1 to {external} goes to 10.0.0.1"),
        ),
        (
            "the mapping of inside host 10.0.0.1 for esp with 192.0.2.1".to_owned(),
            format!("10.0.0.1 has esp with 192.0.2.1 as {external}"),
        ),
    ];
    assert_eq!(said, expected);
}

/// Protocol, inside host and remote host. There are few of each, so that mappings conflict.
type Talk = (u8, u8, u8);

fn any_talk() -> impl Strategy<Value = Talk> {
    (prop_oneof![Just(47u8), Just(ESP)], 1..7u8, 1..4u8)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn mappings_by_address_agree_with_the_model(
        events in proptest::collection::vec((any_talk(), any::<bool>()), 1..100)
    ) {
        let text = "functions = [\"nat\"]\n[nat]\naddresses = [\"198.19.0.0/30\"]";
        let chain = Chain::new(&toml::from_str(text).unwrap(), SLOTS).unwrap();
        let mut store = TestStore::new(&chain);
        let mut model = BTreeMap::<Talk, Endpoint>::new();
        for (talk @ (protocol, last, remote), is_outbound) in events {
            let peer = format!("192.0.2.{remote}:0");
            let rivals = |model: &BTreeMap<Talk, Endpoint>| -> Vec<Endpoint> {
                let same = model.iter().filter(|((p, _, r), _)| (*p, *r) == (protocol, remote));
                same.map(|(_, external)| *external).collect()
            };
            if is_outbound {
                let sent = store.send(&chain, OUT, &other(protocol, &host(last), &peer)).0;
                match (model.get(&talk), sent) {
                    (Some(external), sent) => prop_assert_eq!(sent.unwrap().source, *external),
                    (None, Err(reason)) => {
                        prop_assert_eq!(reason, DropReason::AddressTaken);
                        prop_assert_eq!(rivals(&model).len(), 4);
                    }
                    (None, Ok(sent)) => {
                        prop_assert!(!rivals(&model).contains(&sent.source), "P5");
                        model.insert(talk, sent.source);
                    }
                }
            } else if let Some(external) = model.get(&talk) {
                let inwards = other(protocol, &peer, &external.to_string());
                let (sent, changes) = store.send(&chain, IN, &inwards);
                prop_assert_eq!(sent.unwrap().destination, end(&host(last)));
                prop_assert!(changes.is_empty());
            }
            prop_assert_eq!(store.entries.len(), 2 * model.len());
        }
        store.idle_out();
        prop_assert!(store.entries.is_empty(), "left over: {:?}", store.entries);
    }
}
