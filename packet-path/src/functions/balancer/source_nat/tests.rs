//! Source NAT on three nodes, beside a model of its ports.

use crate::counters::Event;
use crate::extension::TestCluster;
use crate::functions::branches::hosts::{Hosts, TCP, Traffic, UDP, arrival, service, settings};
use crate::nf::state_key::{ALIAS_PORT, SOURCE_OF_CLIENT, SOURCE_PORT};
use crate::nf::test_store::{ACK, FIN, RST, SYN, end};
use std::collections::{BTreeMap, BTreeSet};

const WEB: &str = "203.0.113.80:80";
const BACKEND: &str = "10.0.1.1:8080";
const CHAINS: [&str; 3] = ["load-balancer", "load-balancer firewall", "firewall nat load-balancer"];

fn with_sources(functions: &str, sources: &str) -> String {
    let v6 = service("[2001:db8::80]:80", &["[fd00::2]:80"], "source_nat = 'FD00::1'");
    settings(functions, &(service(WEB, &[BACKEND], &format!("source_nat = {sources}")) + &v6))
}

fn entries(hosts: &Hosts) -> [usize; 2] {
    [SOURCE_OF_CLIENT, SOURCE_PORT].map(|kind| hosts.cluster.entries(kind).len())
}

#[test]
fn backends_see_the_cluster_in_packets_errors_and_fragments_and_rules_see_the_client() {
    for (functions, protocol) in CHAINS.into_iter().flat_map(|it| [(it, TCP), (it, UDP)]) {
        let mut hosts = Hosts::new(&with_sources(functions, "'10.0.0.1'"));
        for client in ["192.0.2.1:4000", "10.0.1.1:4000"] {
            let way = Traffic::new(protocol, client, WEB);
            let seen = hosts.open(way).unwrap();
            assert_eq!(seen.tuple.source.ip().to_string(), "10.0.0.1");
            for (sent, expected) in [(way, seen), (seen.reversed(), way.reversed())] {
                assert_eq!(hosts.send_error(sent), Ok(expected));
                assert_eq!(hosts.send_fragments(sent), Ok(expected));
            }
            let stranger = Traffic::new(protocol, "10.0.1.9:8080", &seen.tuple.source.to_string());
            assert_eq!(hosts.send(stranger, ACK), Err("no-state"));
        }
        for (client, to) in [("192.0.2.2:4000", WEB), ("[2001:db8:7::1]:4000", "[2001:db8::80]:80")]
        {
            let way = Traffic::new(protocol, client, to);
            let seen = hosts.open(way).unwrap();
            assert_ne!(seen.tuple.source, way.tuple.source);
            hosts.assert_cached(way, seen);
        }
        let denied = hosts.send(Traffic::new(protocol, "192.0.2.66:4000", WEB), SYN);
        assert_eq!(denied.is_err(), functions.contains("firewall"));
        assert_eq!(entries(&hosts), [4 + usize::from(denied.is_ok()); 2]);
    }
}

/// All clients have one slot, so they use up its 4,032 ports. Three nodes get them at once.
#[test]
fn each_source_has_one_holder_as_in_the_model() {
    let mut hosts = Hosts::new(&with_sources(CHAINS[0], "['10.0.0.1']"));
    let chain = hosts.cluster.chain().clone();
    let slot = |way: &Traffic| chain.steering().slot(chain.chain().tenant(), way.side, &way.tuple);
    let clients = (1..=u16::MAX).map(|port| Traffic::new(UDP, &format!("192.0.2.1:{port}"), WEB));
    let clients: Vec<_> = clients.filter(|way| slot(way).0 == 7).take(3900).collect();
    let mut holders = BTreeMap::new();
    let mut refused = 0;
    for some in clients.chunks(20) {
        // Four of the packets come twice.
        let sent = || some.iter().cycle().take(24);
        let frames = sent().map(|way| (hosts.roll(3), way.side, way.packet(0).build()));
        let frames: Vec<_> = frames.collect();
        for (way, fate) in sent().zip(hosts.cluster.send_all(&frames)) {
            match arrival(&fate) {
                Ok(seen) => assert_eq!(holders.entry(seen.tuple).or_insert((*way, seen)).0, *way),
                Err(reason) => {
                    assert!(reason == "no-source-port" && holders.len() > 2400, "{reason}");
                    refused += 1;
                }
            }
        }
    }
    let counts = ["source-ports-given", "no-source-port"];
    let counts = counts.map(|name| hosts.cluster.count(name, "udp 203.0.113.80:80") as usize);
    assert!(refused > 0 && counts == [holders.len(), refused], "{counts:?}");
    assert_eq!(entries(&hosts), [holders.len(); 2]);
    assert!(holders.keys().all(|it| it.source.port >= 1024 && it.source.port != 5351));
    hosts.cluster.kill(0);
    holders.into_values().step_by(9).for_each(|(way, seen)| hosts.talk(way, seen));
}

#[test]
fn a_port_costs_no_transaction_of_its_own_and_lives_as_long_as_its_connection() {
    let way = Traffic::new(TCP, "192.0.2.1:4000", WEB);
    let commits = [("[]", 0), ("'10.0.0.1'", 1)].map(|(sources, held)| {
        let mut hosts = Hosts::new(&with_sources(CHAINS[2], sources));
        let seen = hosts.open(way).unwrap();
        hosts.cluster.advance_ms(400_000);
        assert_eq!(hosts.send(way, FIN | ACK), Ok(seen));
        assert_eq!(hosts.send(seen.reversed(), FIN | ACK), Ok(way.reversed()));
        assert_eq!(entries(&hosts), [held; 2]);
        hosts.cluster.advance_ms(300_000);
        assert_eq!(entries(&hosts), [0; 2]);
        hosts.cluster.pipe_counts().event(Event::Commits)
    });
    assert_eq!(commits[0], commits[1]);
}

#[test]
fn open_flows_follow_changes_of_sources_and_backends() {
    let with = |sources| with_sources(CHAINS[2], sources);
    let mut hosts = Hosts::new(&with("[]"));
    let [early, late] = [TCP, UDP].map(|protocol| Traffic::new(protocol, "192.0.2.1:4000", WEB));
    let unchanged = hosts.open(early).unwrap();
    hosts.cluster.apply(&with("'10.0.0.1'")).unwrap();
    let seen = hosts.open(late).unwrap();
    hosts.cluster.apply(&with("'10.0.0.2, 10.0.0.1, 10.0.0.2,'")).unwrap();
    assert_eq!(hosts.send(early, SYN), Ok(unchanged), "a late copy of the SYN");
    hosts.talk(early, unchanged);
    hosts.send(early, FIN | ACK).unwrap();
    hosts.send(unchanged.reversed(), FIN | ACK).unwrap();
    assert_ne!(hosts.open(early).unwrap(), unchanged);
    hosts.talk(late, seen);
    hosts.cluster.apply(&with("'10.0.0.2'")).unwrap();
    let seen = hosts.open(late).unwrap();
    assert_eq!((seen.tuple.source.ip().to_string(), entries(&hosts)), ("10.0.0.2".into(), [2; 2]));
    hosts.cluster.apply(&with("'10.0.0.2'").replace(BACKEND, "10.0.1.5:80")).unwrap();
    assert_eq!(hosts.open(late).unwrap().tuple.destination, end("10.0.1.5:80"));
    assert_eq!(hosts.send(seen.reversed(), ACK), Err("no-state"));
}

#[test]
fn a_connection_of_a_removed_address_is_refused_and_its_reset_reaches_the_backend() {
    for functions in CHAINS {
        let mut hosts = Hosts::new(&with_sources(functions, "'10.0.0.1'"));
        let [way, again] =
            [1, 2].map(|host| Traffic::new(TCP, &format!("192.0.2.{host}:4000"), WEB));
        let [seen, _] = [way, again].map(|way| hosts.open(way).unwrap());
        hosts.cluster.apply(&with_sources(functions, "'10.0.0.2'")).unwrap();
        for way in [way, way, again] {
            assert_eq!(hosts.send(way, ACK), Err("no-state"));
        }
        assert_eq!(hosts.send(way, RST), Ok(seen));
        hosts.cluster.advance_ms(400_000);
        assert_eq!(entries(&hosts), [0; 2]);
        assert_eq!(hosts.open(again).unwrap().tuple.source.ip().to_string(), "10.0.0.2");
    }
}

#[test]
fn a_node_with_older_settings_keeps_a_connection_of_an_added_address() {
    for functions in CHAINS {
        let version = |epoch: u64, sources| {
            let head = format!("epoch = {epoch}\ntable_size");
            with_sources(functions, sources).replace("table_size", &head)
        };
        let mut hosts = Hosts::new(&version(10_001, "'10.0.0.2'"));
        let way = Traffic::new(TCP, "192.0.2.1:4000", WEB);
        let seen = hosts.open(way).unwrap();
        hosts.cluster.apply(&version(10_000, "'10.0.0.1'")).unwrap();
        assert_eq!(hosts.send(way, ACK), Ok(seen));
        hosts.cluster.apply(&version(10_001, "'10.0.0.2'")).unwrap();
        hosts.talk(way, seen);
    }
}

/// The balancer's further condition leaves no room in the first transaction.
#[test]
fn services_with_and_without_source_nat_share_a_backend() {
    let other = "203.0.113.81:80";
    let hiding = service(WEB, &[BACKEND], "source_nat = '10.0.0.1'\nmethod = 'least-connections'");
    let mut hosts = Hosts::new(&settings(CHAINS[2], &(hiding + &service(other, &[BACKEND], ""))));
    for (client, to) in [("192.0.2.1:4000", WEB), ("192.0.2.1:4001", other)] {
        let way = Traffic::new(TCP, client, to);
        let seen = hosts.open(way).unwrap();
        assert_eq!(seen.tuple.source == way.tuple.source, to == other);
        hosts.assert_cached(way, seen);
    }
}

#[test]
fn one_port_of_a_client_reaches_a_backend_through_two_services() {
    let others = ["203.0.113.81:80", "203.0.113.82:80"];
    let hiding = |address| service(address, &[BACKEND], "source_nat = '10.0.0.1'");
    let services = hiding(WEB) + &hiding(others[0]) + &hiding(others[1]);
    for (functions, protocol) in CHAINS.into_iter().flat_map(|it| [(it, TCP), (it, UDP)]) {
        let mut hosts = Hosts::new(&settings(functions, &services));
        let ways =
            [WEB, others[0], others[1]].map(|to| Traffic::new(protocol, "192.0.2.1:4000", to));
        let mut open = Vec::from(ways.map(|way| (way, hosts.open(way).unwrap())));
        hosts.assert_cached(open[0].0, open[0].1);
        // The client's kernel knows nothing of the aliases, and may use their ports.
        for (key, _) in hosts.cluster.entries(ALIAS_PORT) {
            for to in [key.ends().1.to_string(), WEB.to_owned()] {
                let way = Traffic::new(protocol, &key.ends().0.to_string(), &to);
                open.push((way, hosts.open(way).unwrap()));
            }
        }
        let sources = BTreeSet::from_iter(open.iter().map(|(_, seen)| seen.tuple.source));
        assert_eq!(sources.len(), 7);
        hosts.cluster.kill(0);
        hosts.cluster.advance_ms(if protocol == TCP { 400_000 } else { 1_000 });
        for (way, seen) in open {
            hosts.talk(way, seen);
            assert_eq!(hosts.send_error(seen.reversed()), Ok(way.reversed()));
            hosts.send(way, FIN | ACK).unwrap();
            hosts.send(seen.reversed(), FIN | ACK).unwrap();
        }
        hosts.cluster.advance_ms(400_000);
        assert!(entries(&hosts) == [0; 2] && hosts.cluster.entries(ALIAS_PORT).is_empty());
    }
}

#[test]
fn a_connection_keeps_its_alias_when_the_other_service_goes() {
    let other = "203.0.113.81:80";
    let hiding = |address| service(address, &[BACKEND], "source_nat = '10.0.0.1'");
    for functions in CHAINS {
        let mut hosts = Hosts::new(&settings(functions, &(hiding(WEB) + &hiding(other))));
        hosts.open(Traffic::new(TCP, "192.0.2.1:4000", other)).unwrap();
        let way = Traffic::new(TCP, "192.0.2.1:4000", WEB);
        let seen = hosts.open(way).unwrap();
        hosts.cluster.apply(&settings(functions, &hiding(WEB))).unwrap();
        hosts.talk(way, seen);
    }
}

#[test]
fn a_cluster_below_level_3_gives_no_alias() {
    let other = "203.0.113.81:80";
    let hiding = |address| service(address, &[BACKEND], "source_nat = '10.0.0.1'");
    let mut hosts = Hosts::new(&settings(CHAINS[0], &(hiding(WEB) + &hiding(other))));
    hosts.cluster.chain().chain().set_level(2);
    hosts.open(Traffic::new(TCP, "192.0.2.1:4000", WEB)).unwrap();
    assert_eq!(hosts.send(Traffic::new(TCP, "192.0.2.1:4000", other), SYN), Err("backend-taken"));
}

#[test]
fn limits_count_the_connections_of_each_client() {
    let guards = "[chain.firewall.half_open]\nbudget = 100\n[[chain.firewall.limit]]\n\
                  name = 'web'\nmatch = 'in tcp'\nper = 'source'\nconnections = 1";
    let mut hosts = Hosts::new(&(with_sources(CHAINS[2], "'10.0.0.1'") + guards));
    let ways =
        ["192.0.2.1:1", "192.0.2.2:1", "10.0.0.7:1"].map(|client| Traffic::new(TCP, client, WEB));
    let open = ways.map(|way| (way, hosts.open(way).unwrap()));
    assert!(hosts.open(Traffic::new(TCP, "192.0.2.1:2", WEB)).is_err());
    hosts.cluster.advance_ms(300_000);
    open.into_iter().for_each(|(way, seen)| hosts.talk(way, seen));
    assert_eq!(entries(&hosts), [3; 2]);
}

#[test]
fn addresses_that_cannot_work_are_refused() {
    let many = format!("{:?}", Vec::from_iter((1..=65).map(|host| format!("10.0.9.{host}"))));
    for (sources, reason) in [
        ("true", "give one address or a list"),
        ("'10.0.0.0/30'", "is no single address"),
        ("'fd00::9'", "another IP version"),
        ("'127.0.0.1'", "no answers"),
        ("'::ffff:127.0.0.1'", "no answers"),
        ("'0.1.2.3'", "no answers"),
        ("'10.0.0.0'", "the first or the broadcast"),
        ("'10.255.255.255'", "the first or the broadcast"),
        ("'10.0.1.1'", "belongs to"),
        ("'198.19.0.1'", "belongs to"),
        (&many, "at most 64"),
    ] {
        let settings = with_sources(CHAINS[2], sources).replacen(
            "[chain]\n",
            "[chain]\ninside = ['10.0.0.0/8']\n",
            1,
        );
        let error = TestCluster::new(&settings).map(drop).unwrap_err();
        assert!(error.contains(reason), "{sources}: {error}");
    }
}

#[test]
fn a_copy_of_a_syn_that_finds_only_the_young_entries_of_the_balancer_gets_a_source() {
    let one_wait = |sources| {
        with_sources(CHAINS[1], sources).replace("rules =", "check_handshake = false\nrules =")
    };
    let mut hosts = Hosts::new(&one_wait("[]"));
    let way = Traffic::new(TCP, "192.0.2.1:4000", WEB);
    hosts.send(way, SYN).unwrap();
    hosts.cluster.apply(&one_wait("'10.0.0.1'")).unwrap();
    assert_eq!(hosts.open(way).unwrap().tuple.source.ip().to_string(), "10.0.0.1");
}
