//! Limits of connections and rates.

use super::*;
use crate::config::cluster_document::ClusterDocument;
use crate::config::settings_change::{effects, keeps_decisions};
use crate::counters::Event;
use crate::functions::entry_words::entry_words;
use crate::functions::firewall::guards::LimitUnit;
use crate::functions::firewall::guards::ledger::{COUNT, RATE, UNIT};
use nearstate_store::Bucket;
use std::collections::BTreeMap;

const FULL: &str = "connection-limit";
const FAST: &str = "connection-rate";

fn limit(site: &Site, name: &str, per: &str, rest: &str) -> String {
    let way = if site.opened_from == Side::Inside { "out" } else { "in" };
    format!(
        "[[chain.firewall.limit]]\nname = '{name}'\nmatch = '{way} any'\nper = '{per}'\n{rest}\n"
    )
}

/// Returns the number of units, and checks it against the counts.
fn units(network: &Network) -> usize {
    let counts = network.cluster.entries(COUNT.kind);
    let sum: u64 = counts.iter().map(|(_, entry)| Bucket::decode(&entry.value).level).sum();
    assert_eq!(sum as usize, network.entries([UNIT.kind]));
    sum as usize
}

#[test]
fn limits_agree_with_a_model() {
    for site in SITES {
        let limits = limit(&site, "server", "destination", "connections = 7")
            + &limit(&site, "host", "source", "connections = 3");
        let mut network = site.start(&limits);
        let mut open = BTreeMap::<[u32; 2], Connection>::new();
        for step in 0..400 {
            let name @ [host, port] = [1 + network.below(4), 1000 + network.below(5)];
            let from = network.below(2) as usize;
            if let Some(mut it) = open.get(&name).copied() {
                let (segments, closes) = match network.below(4) {
                    0 => ([(from, FIN | ACK), (1 - from, FIN | ACK)], true),
                    1 => ([(from, RST), (from, RST)], true),
                    2 => ([(OPENER, SYN), (from, ACK)], false),
                    _ => ([(from, ACK), (1 - from, ACK)], false),
                };
                assert_eq!(network.talk(&mut it, &segments), PASSES, "{site:?} {step}");
                open.retain(|other, _| !closes || *other != name);
            } else {
                let fits = open.len() < 7 && open.keys().filter(|it| it[0] == host).count() < 3;
                let mut it = site.connection(host, port);
                assert_eq!(
                    network.open(&mut it),
                    if fits { PASSES } else { FULL },
                    "{site:?} {step}"
                );
                open.extend(fits.then_some((name, it)));
            }
            if step % 100 == 0 {
                network.cluster.kill(from);
                network.cluster.advance_ms(300_000);
            }
            assert_eq!(units(&network), 2 * open.len(), "{site:?} {step}");
        }
        network.cluster.advance_ms(7_500_000);
        assert_eq!(network.entries([COUNT.kind, UNIT.kind]), 0, "{site:?}");
    }
}

#[test]
fn nodes_that_race_admit_exactly_the_limit() {
    for (site, bound, reason, units_of_flow) in
        [(NAT, "connections = 10", FULL, 2), (BALANCER, "rate = 10\nperiod_s = '1h'", FAST, 1)]
    {
        let limits =
            limit(&site, "host", "source", "connections = 99") + &limit(&site, "all", "all", bound);
        let mut network = site.start(&limits);
        let syn = |at: u32| site.connection(1 + at % 4, 1000 + at).segment(OPENER, SYN).build();
        let syns: Vec<_> = (0..90).map(|at| (at as usize, site.opened_from, syn(at))).collect();
        let fates = network.cluster.send_all(&syns);
        let count = |wanted| fates.iter().filter(|fate| verdict(fate) == wanted).count();
        assert_eq!([count(PASSES), count(reason)], [10, 80]);
        assert_eq!(network.cluster.count("limit-admitted", "host"), 10);
        assert_eq!(network.cluster.count(reason, "all"), 80);
        assert_eq!(units(&network), 10 * units_of_flow);
    }
}

#[test]
fn two_copies_of_a_syn_share_the_last_unit_in_any_order_of_their_reads() {
    for site in SITES {
        for answers in 0..12 {
            let mut network = site.start(&limit(&site, "one", "all", "connections = 1"));
            let syn = site.connection(1, 1000).segment(OPENER, SYN).build();
            let fates = network.cluster.send_overtaken(site.opened_from, &syn, answers);
            assert!(fates.iter().all(|fate| verdict(fate) == PASSES), "{answers}: {fates:?}");
            assert_eq!(units(&network), 1);
        }
    }
}

#[test]
fn a_unit_lives_as_long_as_its_flow() {
    for (site, per) in [(FIREWALL, "all"), (NAT, "source")] {
        let mut network = site.start(&limit(&site, "one", per, "connections = 1"));
        let [source, destination] = site.connection(1, 1000).ends[OPENER];
        let datagram = PacketBuilder::udp(source, destination).build();
        for pause_s in [1, 1, 1, 299, 1, 299, 299] {
            assert_eq!(verdict(&network.cluster.send(0, site.opened_from, &datagram)), PASSES);
            network.cluster.advance_ms(pause_s * 1000);
            assert_eq!(network.open(&mut site.connection(1, 1001)), FULL);
        }
        network.cluster.advance_ms(6_000);
        assert_eq!(network.open(&mut site.connection(1, 1001)), PASSES);
    }
}

#[test]
fn a_unit_without_a_flow_expires() {
    let site = SITES[3];
    let settings = site.settings(&limit(&site, "one", "all", "connections = 1"));
    let mut network = site.start("");
    network.cluster.apply(&settings.replace(":80' }", ":80', weight = 0 }")).unwrap();
    assert_eq!(network.open(&mut site.connection(1, 1000)), "no-backend");
    assert_eq!(units(&network), 1);
    network.cluster.advance_ms(245_000);
    assert_eq!(units(&network), 0);
}

#[test]
fn a_repeated_syn_uses_the_last_units_that_a_lost_one_has_taken() {
    let site = SITES[3];
    let limits = ["a", "b", "c", "d"].map(|name| limit(&site, name, "all", "connections = 1"));
    let settings = site.settings(&format!("half_open.budget = 1\n{}", limits.concat()));
    let mut network = site.start("");
    network.cluster.apply(&settings.replace(":80' }", ":80', weight = 0 }")).unwrap();
    assert_eq!(network.open(&mut site.connection(1, 1000)), "no-backend");
    network.cluster.apply(&settings).unwrap();
    assert_eq!(network.open(&mut site.connection(1, 1000)), PASSES);
    assert_eq!(units(&network), 4);
}

#[test]
fn four_limits_and_all_guards_fit_into_each_chain() {
    for site in SITES {
        let bounds = "connections = 1\nrate = 99";
        let limits = ["a", "b", "c", "d"].map(|name| limit(&site, name, "all", bounds)).concat();
        let mut network = site.start(&format!("half_open.budget = 1\ntcp_window = {{}}\n{limits}"));
        let mut it = site.connection(1, 1000);
        let attempt = [(OPENER, SYN), (RESPONDER, SYN | ACK), (OPENER, RST)];
        for (from, flags) in [&attempt[..], &attempt[..2], &[(OPENER, ACK)]].concat() {
            let segment = it.segment(from, flags).seq(u32::from(flags & SYN == 0)).ack(1);
            assert_eq!(network.deliver(&mut it, from, &segment), PASSES, "{site:?}");
        }
        assert_eq!(units(&network), 4, "{site:?}");
    }
}

#[test]
fn a_reset_that_the_ends_ignore_gains_no_connection() {
    let mut network = FIREWALL.start(&limit(&FIREWALL, "one", "source", "connections = 1"));
    let [mut first, mut second] = [1000, 1001].map(|port| FIREWALL.connection(1, port));
    network.open(&mut first);
    assert_eq!(network.talk(&mut first, &[(OPENER, RST), (RESPONDER, ACK)]), PASSES);
    assert_eq!(network.open(&mut second), FULL);
    network.talk(&mut first, &[(OPENER, RST)]);
    assert_eq!(network.open(&mut second), PASSES);
    assert_eq!(network.talk(&mut first, &[(RESPONDER, ACK)]), FULL);
}

#[test]
fn no_handshake_ends_without_a_unit() {
    let mut network = FIREWALL.start("");
    let mut both = [1000, 1001].map(|port| FIREWALL.connection(1, port));
    assert_eq!(both.each_mut().map(|it| network.talk(it, &[(OPENER, SYN)])), [PASSES; 2]);
    let limit = limit(&FIREWALL, "one", "all", "connections = 1");
    network.cluster.apply(&FIREWALL.settings(&limit)).unwrap();
    assert_eq!(both.each_mut().map(|it| network.open(it)), [PASSES, FULL]);
    network.cluster.advance_ms(600_000);
    assert_eq!(units(&network), 1);
}

#[test]
fn rates_agree_with_a_token_bucket() {
    let bounds = "rate = 120\nperiod_s = 60\nburst = 3\nconnections = 999";
    let mut network = NAT.start(&limit(&NAT, "new", "source", bounds));
    let mut credit_ms = 1500;
    for port in 1000..1300 {
        let pause_ms = if port % 50 == 0 { 9000 } else { 100 + network.below(400) };
        network.cluster.advance_ms(pause_ms.into());
        credit_ms = (credit_ms + pause_ms).min(1500);
        let fits = credit_ms >= 500;
        credit_ms -= if fits { 500 } else { 0 };
        let verdict = network.talk(&mut NAT.connection(1, port), &[(OPENER, SYN), (OPENER, SYN)]);
        assert_eq!(verdict, if fits { PASSES } else { FAST }, "{port}");
    }
    network.cluster.advance_ms(5_000);
    assert_eq!(network.entries([RATE.kind]), 0);
}

#[test]
fn a_source_above_its_limit_causes_no_commits_and_uses_no_shared_rate() {
    for (bound, reason) in [("rate = 1", FAST), ("connections = 1", FULL)] {
        let limits =
            limit(&FIREWALL, "all", "all", "rate = 2") + &limit(&FIREWALL, "host", "source", bound);
        let mut network = FIREWALL.start(&limits);
        network.open(&mut FIREWALL.connection(1, 999));
        let commits = network.cluster.pipe_counts().event(Event::Commits);
        for port in 1000..1050 {
            assert_eq!(network.open(&mut FIREWALL.connection(1, port)), reason);
        }
        assert_eq!(network.cluster.pipe_counts().event(Event::Commits), commits);
        assert_eq!(network.open(&mut FIREWALL.connection(2, 999)), PASSES);
    }
}

#[test]
fn addresses_of_a_prefix_count_together_and_only_selected_flows_count() {
    let limit =
        limit(&FIREWALL, "web", " Source", "connections = 1\nipv4-prefix = 24\naction = 'REJECT'");
    let mut network = FIREWALL.start(&limit.replace("in any", "IN tcp port 80,443"));
    for (client, server, passes) in [
        ("192.0.2.1:1", "10.0.0.1:80", true),
        ("192.0.2.2:1", "10.0.0.2:443", false),
        ("192.0.2.2:1", "10.0.0.1:81", true),
        ("192.0.3.1:1", "10.0.0.1:80", true),
        ("[2001:db8::1]:1", "[2001:db8:9::1]:80", true),
        ("[2001:db8::8000:0:0:2]:1", "[2001:db8:9::1]:80", false),
        ("[2001:db8:0:1::1]:1", "[2001:db8:9::1]:80", true),
    ] {
        let syn = Connection::new(Side::Outside, client, server).segment(OPENER, SYN).build();
        match network.cluster.send(0, Side::Outside, &syn) {
            Fate::Left(..) if passes => {}
            Fate::Rejected(FULL, Some(_)) if !passes => {}
            other => panic!("{client}: {other:?}"),
        }
    }
}

#[test]
fn four_limits_and_the_budget_fit_into_one_packet_after_a_change_of_settings() {
    let bounds = "connections = 99\nrate = 99";
    let limits = ["a", "b", "c", "d", "e"].map(|name| limit(&NAT, name, "all", bounds)).concat();
    let mut network = NAT.start("");
    network.cluster.apply(&NAT.settings(&format!("half_open.budget = 9\n{limits}"))).unwrap();
    for host in 1..=9 {
        assert_eq!(network.open(&mut NAT.connection(host, 1000)), PASSES);
    }
    assert_eq!(units(&network), 4 * 9);
    assert_eq!(network.cluster.count("limits-skipped", ""), 9);
}

#[test]
fn a_changed_limit_keeps_its_count_and_older_flows_do_not_count() {
    let with =
        |most| NAT.settings(&limit(&NAT, "host", "source", &format!("connections = {most}")));
    let mut network = NAT.start("");
    let mut all = [1, 2, 3, 4].map(|port| NAT.connection(1, port));
    network.open(&mut all[0]);
    network.cluster.apply(&with(1)).unwrap();
    assert_eq!([1, 2].map(|at| network.open(&mut all[at])), [PASSES, FULL]);
    network.cluster.apply(&with(2)).unwrap();
    assert_eq!(network.talk(&mut all[0], &[(OPENER, ACK), (OPENER, RST)]), PASSES);
    assert_eq!([2, 3].map(|at| network.open(&mut all[at])), [PASSES, FULL]);

    let [old, new] = [1, 2].map(|most| ClusterDocument::parse(&with(most)).unwrap().chain);
    assert!(effects(&old, &new).unwrap()[0].ends_with("keep their places"));
    assert!(!keeps_decisions(&old, &new));
    let (key, entry) = network.cluster.entries(COUNT.kind)[0];
    assert_eq!(
        entry_words(&key, Some(&entry.value)),
        "the count of limit host for 10.0.0.1/32 is 2"
    );
    let (key, entry) = network.cluster.entries(UNIT.kind)[0];
    let flow = LimitUnit::decode(&key, &entry.value).unwrap().flow_key();
    assert!(LimitUnit::possible_keys(&new.firewall.unwrap(), &flow).contains(&key));
}

#[test]
fn wrong_settings_are_refused_with_their_cause() {
    let with = |rest| limit(&FIREWALL, "a", "all", rest);
    let good = with("rate = 1");
    for (guards, said) in [
        (with(""), "add `connections` or `rate`"),
        (with("connections = 0"), "connections is 0; it must be 1 to"),
        (with("connections = 1\nburst = 2"), "add `rate`"),
        (with("rate = 1\nperiod_s = '2d'"), "period_s is 172800"),
        (with("rate = 1\nburst = 4000000000"), "in a day"),
        (with("rate = 1\nipv6_prefix = 129"), "it must be 1 to 128"),
        (with("rate = 1\nipv6_prefix = 48"), "remove the lengths"),
        (with("rate = 1\naction = 'pass'"), "\"drop\" or \"reject\""),
        (with("conections = 1"), "did you mean `connections`"),
        (good.replace("'all'", "'host'"), "write \"source\""),
        (good.replace("'a'", "'a b'"), "1 to 24 letters"),
        (good.replace("in any", "in tpc"), "tpc"),
        (good.repeat(2), "is in use"),
        (good.repeat(65), "65 limits"),
        ("half_open = {}".to_owned(), "budget = 10000"),
        ("half_open = { budget = 9, timeout_s = 1 }".to_owned(), "it must be 3 to 240"),
        ("tcp_window.slack_bytes = 300000000".to_owned(), "it must be 0 to 268435456"),
    ] {
        let error = TestCluster::new(&FIREWALL.settings(&guards)).map(drop).unwrap_err();
        assert!(error.contains(said), "{guards}: {error}");
    }
}
