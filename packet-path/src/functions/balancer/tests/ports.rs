//! Services with several ports.

use super::*;
use crate::functions::branches::hosts::{self, Hosts, TCP, Traffic, UDP, settings};
use crate::functions::feedback::Feedback;

const PORTS: &str = "203.0.113.80:443,80,30000-32767";
const HOSTS: [&str; 2] = ["10.0.1.5", "10.0.1.6"];

fn call(protocol: u8, from: &str, port: u16) -> Traffic {
    Traffic::new(protocol, from, &format!("203.0.113.80:{port}"))
}

#[test]
fn flows_keep_their_port_and_count_for_one_backend_in_all_chains() {
    for functions in ["load-balancer", "firewall nat load-balancer"] {
        for keys in ["", "source_nat = '10.0.0.1'\nmethod = 'round-robin'"] {
            let text = settings(functions, &hosts::service(PORTS, &HOSTS, keys));
            let mut hosts = Hosts::new(&text);
            for port in [80, 443, 30000, 31000, 32767] {
                for (protocol, from) in
                    [(TCP, "192.0.2.1:7"), (UDP, "192.0.2.1:7"), (TCP, "10.0.0.9:7")]
                {
                    let way = call(protocol, from, port);
                    let seen = hosts.open(way).unwrap();
                    let reached = seen.tuple.destination;
                    assert!(HOSTS.contains(&&*reached.ip().to_string()) && reached.port == port);
                    if way.side == Outside {
                        hosts.assert_cached(way, seen);
                    }
                }
            }
            for way in [81, 29999, 32768].map(|port| call(TCP, "192.0.2.1:7", port)) {
                assert!(hosts.send(way, SYN).ok().is_none_or(|seen| seen.tuple == way.tuple));
            }
            let mut all = Connections::default();
            for (key, entry) in hosts.cluster.entries(KeyKind::BalanceReply as u8) {
                all.count(&key, &entry.value, hosts.cluster.chain().chain());
            }
            let chain = ClusterDocument::parse(&text).unwrap().chain;
            let tcp = &chain.services()[0];
            assert_eq!(
                tcp.backends.iter().map(|it| all.of(BackendId::new(tcp, it))).sum::<u32>(),
                10
            );
        }
    }
}

#[test]
fn affinity_and_limits_hold_for_all_ports_together() {
    let service = hosts::service(PORTS, &HOSTS, "affinity_s = 60");
    let mut hosts = Hosts::new(&settings(
        "load-balancer",
        &service.replace("' }", "', max_connections = 20 }"),
    ));
    let mut open = |port| hosts.open(call(TCP, "192.0.2.1:7", port));
    let reached = (30000..30020).map(|port| open(port).unwrap().tuple.destination.address);
    assert_eq!(BTreeSet::from_iter(reached).len(), 1);
    assert_eq!(open(80), Err("backends-full"));
}

#[test]
fn one_port_of_a_client_reaches_one_port_of_a_backend_by_two_ports_only_with_source_nat() {
    for (keys, second) in [("", Err("backend-taken")), ("source_nat = '10.0.0.1'", Ok(99))] {
        let service = hosts::service(PORTS, &["10.0.1.5:99"], keys);
        let mut hosts = Hosts::new(&settings("load-balancer", &service));
        let [way, other] = [80, 443].map(|port| call(TCP, "192.0.2.1:7000", port));
        let seen = hosts.open(way).unwrap();
        assert_eq!(hosts.open(other).map(|it| it.tuple.destination.port), second);
        hosts.talk(way, seen);
    }
}

#[test]
fn a_service_with_all_ports_has_none_for_clients_inside() {
    let service = hosts::service("203.0.113.80:1-65535", &HOSTS, "");
    let mut hosts = Hosts::new(&settings("load-balancer", &service));
    assert_eq!(hosts.open(call(TCP, "10.0.0.9:7", 80)), Err("ports-exhausted"));
    hosts.open(call(TCP, "192.0.2.1:7", 65535)).unwrap();
}

#[test]
fn a_service_is_written_as_it_was_read_and_wrong_ports_have_a_message() {
    let text = |address, backends: &[&str]| {
        let other = hosts::service("203.0.113.80:85", &["10.0.1.9:1"], "");
        settings("nat load-balancer", &(other + &hosts::service(address, backends, "")))
    };
    let ends = ["a.example", "[fd00::1]", "b.example"];
    let chain = ClusterDocument::parse(&text("[2001:db8::1]:9, 1-5", &ends)).unwrap().chain;
    assert_eq!(ClusterDocument::parse(&ClusterDocument::text_of(&chain)).unwrap().chain, chain);
    let written = chain.services()[2].written_backends();
    assert_eq!(Vec::from_iter(written.iter().map(|it| it.endpoint.to_string())), ends);
    for (address, backends, words) in [
        ("203.0.113.80:80-89", &HOSTS[..], "stands twice"),
        ("203.0.113.80:1,1", &HOSTS, "stands twice"),
        ("10.0.1.9:2,1", &HOSTS, "stands twice"),
        ("198.19.0.1:4000-5000", &HOSTS, "a static mapping has"),
        ("203.0.113.80:9-8", &HOSTS, "is no port"),
        ("203.0.113.80:9,", &HOSTS, "is no port"),
        (PORTS, &["10.0.1.5", "10.0.1.6:80"], "has no port"),
        (PORTS, &["10.0.1.256"], "is no backend"),
        (PORTS, &["fd00::1:80"], "is no backend"),
    ] {
        let error = TestCluster::new(&text(address, backends)).err().unwrap();
        assert!(error.contains(words), "{address}: {error}");
    }
}

#[test]
fn feedback_measures_all_ports_and_keeps_its_round_in_the_chain_of_a_feed() {
    let text = settings("load-balancer", &hosts::service(PORTS, &HOSTS[..1], ""))
        .replace("\"]", "\", 'feedback']");
    let mut hosts = Hosts::new(&text);
    for port in 30000..30005 {
        hosts.open(call(TCP, "192.0.2.1:7", port)).unwrap();
        let old = hosts.cluster.chain().clone();
        hosts.cluster.apply_as(&text, 1).unwrap();
        let [new, old] = [hosts.cluster.chain(), &old].map(|it| Feedback::of(it.chain()).unwrap());
        new.inherit(old);
    }
    let signals = Feedback::of(hosts.cluster.chain().chain()).unwrap().take_signals();
    let accepted = Vec::from_iter(signals.backends.values().map(|it| it.accepted));
    assert_eq!(accepted, [5]);
}
