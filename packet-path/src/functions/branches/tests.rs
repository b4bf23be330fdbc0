//! A NAT and a balancer in one chain, and ranges of forwarded ports.

use super::hosts::{Arrival, Hosts, TCP, Traffic, UDP, service, settings};
use crate::config::address_plan::AddressPlan;
use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::config::settings_change::effects;
use crate::extension::TestCluster;
use crate::nf::test_store::{ACK, FIN, RST, SYN, end};
use nearstate_store::splitmix::splitmix64;

const ALL: &str = "firewall nat load-balancer";
const WEB: &str = "203.0.113.80:80";
/// A service on the address of the NAT.
const SHARED: &str = "198.19.0.1:8443";
const BACKENDS: [&str; 2] = ["10.0.1.1:8080", "10.0.1.2:8080"];

fn services() -> String {
    service(WEB, &BACKENDS, "") + &service(SHARED, &["10.0.1.3:443"], "")
}

fn config(text: &str) -> ChainConfig {
    ClusterDocument::parse(text).unwrap().chain
}

/// Opens a flow, and sends random packets. Returns their fates, with the drawn port as 0.
fn converse(hosts: &mut Hosts, way: Traffic, mut seed: u64) -> Vec<Arrival> {
    let Ok(seen) = hosts.open(way) else { return Vec::new() };
    let step = |_| {
        let dice = splitmix64(&mut seed) as usize;
        let sent = [way, seen.reversed()][dice % 2];
        let mut left = match dice / 2 % 12 {
            0 | 1 => hosts.send_error(sent),
            2 | 3 => hosts.send_fragments(sent),
            kind => hosts.send(sent, *[SYN, FIN | ACK, RST].get(kind - 4).unwrap_or(&ACK)),
        }?;
        if left == seen {
            left.tuple.source.port = 0;
        }
        Ok(left)
    };
    (0..24).map(step).collect()
}

#[test]
fn each_branch_works_like_a_chain_of_its_own() {
    let of_nat = [
        ("10.0.0.7:4000", "192.0.2.1:80"),
        ("10.0.1.1:4000", "192.0.2.1:80"),
        // A backend's endpoint as a client, behind a forward, and behind one from inside.
        (BACKENDS[0], "192.0.2.2:123"),
        ("192.0.2.3:4000", "198.19.0.1:5080"),
        ("10.0.0.7:4001", "198.19.0.1:5080"),
    ];
    let of_balancer = [
        ("192.0.2.1:4000", WEB),
        ("192.0.2.4:4000", WEB),
        ("192.0.2.1:4000", SHARED),
        ("192.0.2.66:4000", WEB),
        ("10.0.0.7:4000", SHARED),
        ("10.0.1.3:4000", SHARED),
    ];
    let mut seed = 0;
    for functions in
        [ALL, "load-balancer firewall nat", "firewall load-balancer nat", "nat load-balancer"]
    {
        let mut both = Hosts::new(&settings(functions, &services()));
        for (other, flows) in [("load-balancer", &of_nat[..]), ("nat", &of_balancer)] {
            let own = Vec::from_iter(functions.split(' ').filter(|name| *name != other));
            let mut alone = Hosts::new(&settings(&own.join(" "), &services()));
            for way in
                flows.iter().flat_map(|(from, to)| [TCP, UDP].map(|it| Traffic::new(it, from, to)))
            {
                seed += 1;
                let expected = converse(&mut alone, way, seed);
                assert!(!expected.is_empty() || way.tuple.source == end("192.0.2.66:4000"));
                assert_eq!(converse(&mut both, way, seed), expected, "{functions}: {way:?}");
            }
        }
    }
}

#[test]
fn hosts_behind_both_nats_reach_a_service() {
    let mut hosts = Hosts::new(&settings("firewall nat nat64 load-balancer", &services()));
    for (from, to, source) in [
        ("[fd00::7]:4000", "[2001:db8:64::203.0.113.80]:80", "198.19.1.0"),
        ("10.0.0.7:4000", WEB, "203.0.113.80"),
    ] {
        let seen = hosts.open(Traffic::new(TCP, from, to)).unwrap().tuple;
        assert_eq!((seen.source.ip().to_string(), seen.destination.port), (source.into(), 8080));
    }
}

#[test]
fn flows_of_a_nat_go_on_while_a_balancer_comes_and_goes() {
    let [without, with] = ["firewall nat", ALL].map(|functions| settings(functions, &services()));
    assert!(effects(&config(&without), &config(&with)).unwrap()[0].contains("added"));
    assert!(
        effects(&config(&settings("firewall load-balancer", &services())), &config(&with)).is_err()
    );
    let mut hosts = Hosts::new(&without);
    let ways = [("10.0.1.1:4000", "192.0.2.1:80"), ("192.0.2.1:4001", BACKENDS[0])];
    let open =
        ways.map(|(from, to)| Traffic::new(TCP, from, to)).map(|it| (it, hosts.open(it).unwrap()));
    hosts.cluster.apply(&with).unwrap();
    let client = Traffic::new(TCP, "192.0.2.1:4000", WEB);
    let balanced = hosts.open(client).unwrap();
    hosts.assert_cached(client, balanced);
    hosts.assert_cached(open[0].0, open[0].1);
    for settings in [with, without] {
        hosts.cluster.apply(&settings).unwrap();
        open.into_iter().for_each(|(way, seen)| hosts.talk(way, seen));
    }
}

#[test]
fn the_ftp_helper_takes_no_port_of_the_nat_for_an_inside_client_of_a_service() {
    let text = settings(ALL, &service("198.19.0.1:21", &["10.0.1.1:21"], ""));
    let mut hosts = Hosts::new(&text.replacen("[\"firewall\"", "['ftp', 'firewall'", 1));
    let way = Traffic::new(TCP, "10.0.0.7:4000", "198.19.0.1:21");
    hosts.open(way).unwrap();
    let command = way.packet(ACK).seq(1).payload(b"PORT 10,0,0,7,200,1\r\n");
    hosts.cluster.send(0, way.side, &command.build());
    assert_eq!(hosts.cluster.count("ignored", "untranslatable"), 1);
}

#[test]
fn a_range_forwards_exactly_its_ports_and_the_pool_gives_out_none_of_them() {
    let mut hosts = Hosts::new(&settings(ALL, &services()));
    for (port, inside) in [(4999, None), (5000, Some(8000)), (5199, Some(8199)), (5200, None)] {
        let seen = hosts.open(Traffic::new(UDP, "192.0.2.1:9", &format!("198.19.0.1:{port}")));
        assert_eq!(seen.ok().map(|seen| seen.tuple.destination.port), inside);
    }
    let pool = &hosts.cluster.chain().chain().pools()[0];
    let kept = (1024..=u16::MAX).filter(|port| !pool.gives_port([198, 19, 0, 1].into(), *port));
    assert!(kept.eq((4992..5248).chain(8384..8448)));
}

#[test]
fn new_ranges_and_services_wait_for_their_ports_of_the_pool() {
    let text = settings(ALL, &services());
    let old = config(&text);
    for (from, to, waiting) in [
        ("-5199', inside = '10.0.1.2:8000'", "-5100', inside = '10.0.1.2:8000'", 0),
        ("-5199', inside = '10.0.1.2:8000'", "-5200', inside = '10.0.1.2:8000'", 1),
        (SHARED, "198.19.0.1:443", 0),
        (SHARED, "198.19.0.1:9443", 2),
    ] {
        let new = config(&text.replace(from, to));
        let plan = AddressPlan::default().next(&old, (&old, &new), 2).unwrap();
        assert_eq!((plan.waiting.len(), plan.version), (waiting, 2), "{to}");
        let left = AddressPlan::from_text(&plan.to_text()).unwrap().without_waiting(&new);
        assert_eq!(left.services().len() + left.nat.unwrap().static_mappings.len(), 6 - waiting);
    }
}

#[test]
fn what_cannot_work_is_refused_with_the_reason() {
    let text = settings("nat nat64 load-balancer", &services());
    for (from, to, reason) in [
        (WEB, "198.19.0.1:5100", "a static mapping has this external port too"),
        (WEB, "10.0.1.2:8100", "a static mapping leads to it"),
        (WEB, "198.19.1.0:80", "belongs to nat64"),
        (BACKENDS[0], "198.19.0.1:81", "name its inside address"),
        ("8000-8199", "8000-8198", "different numbers of ports"),
        ("8000-8199", "8199-8000", "put the lower port first"),
        ("8000-8199", "8000-", "no address with a range of ports"),
        (":8000-8199", "-9", "no address with a range of ports"),
        ("8000-8199", "65400", "would end above 65535"),
        ("8199', protocol = 'udp'", "8199', protocol = 'tcp'", "overlap"),
        ("198.19.0.1:5000-5199", "198.19.1.0:900-1099", "the pool of the other NAT"),
        ("-5199', inside = '10.0.1.2:8000'", "-20000', inside = '10.0.1.2:8000'", "no port"),
    ] {
        let error = TestCluster::new(&text.replace(from, to)).map(drop).unwrap_err();
        assert!(error.contains(reason), "{to}: {error}");
    }
    assert_eq!(config(&text.replace("8000-8199", "8000 - 8199")), config(&text));
}
