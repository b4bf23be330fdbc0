//! Several forwards to one server, with a random node for each packet.

use super::{ANSWER, CALL};
use crate::chain::{Chain, Function};
use crate::config::address_plan::AddressPlan;
use crate::config::cluster_document::ClusterDocument;
use crate::extension::TestCluster;
use crate::functions::branches::hosts::{Hosts, TCP, Traffic, UDP, service};
use crate::functions::nat::nat44::Way;
use crate::nf::test_store::{ACK, FIN, RST, SYN, end};
use crate::verdict::DropReason;
use nearstate_placement::Side;

const SERVER: &str = "10.0.0.5:80";
const FORWARDS: [&str; 3] = ["198.19.0.1:8080", "198.19.0.1:80", "203.0.113.9:80"];

fn settings(functions: &str, forwards: &[&str]) -> String {
    let forward = |external, protocol| {
        format!("{{ external = '{external}', inside = '{SERVER}', protocol = '{protocol}' }},")
    };
    let forwards: String =
        forwards.iter().map(|it| forward(it, "tcp") + &forward(it, "udp")).collect();
    let has =
        |name, text: &str| if functions.contains(name) { text.to_owned() } else { String::new() };
    format!(
        "[chain]\nfunctions = {:?}\nnat.addresses = ['198.19.0.1']\n\
         nat.static = [{forwards}]\n{}{}",
        Vec::from_iter(functions.split(' ')),
        has("firewall", "firewall.rules = ['allow in any']\n"),
        has("load-balancer", &service("203.0.113.80:80", &["10.0.1.1:80"], "")),
    )
}

#[test]
fn each_client_gets_its_answers_from_the_forward_that_it_has_called() {
    for functions in ["nat", "firewall nat", "firewall nat load-balancer"] {
        let mut hosts = Hosts::new(&settings(functions, &FORWARDS));
        for (protocol, (port, forward)) in
            [TCP, UDP].into_iter().flat_map(|it| [it; 3]).zip((4000..).zip(FORWARDS.repeat(2)))
        {
            let neighbour = Traffic::new(protocol, &format!("10.0.0.7:{port}"), forward);
            assert_eq!(hosts.open(neighbour).unwrap().tuple.destination, end(SERVER));
            let way = Traffic::new(protocol, &format!("192.0.2.1:{port}"), forward);
            let seen = hosts.open(way).unwrap();
            assert_eq!(
                (seen.tuple.source, seen.tuple.destination),
                (way.tuple.source, end(SERVER))
            );
            hosts.cluster.kill(port % TestCluster::NODES);
            for (sent, expected) in [(way, seen), (seen.reversed(), way.reversed())] {
                assert_eq!(hosts.send_error(sent), Ok(expected), "{functions}");
                assert_eq!(hosts.send_fragments(sent), Ok(expected), "{functions}");
            }
            hosts.assert_cached(way, seen);
        }
        let own = hosts.open(Traffic::new(UDP, SERVER, "192.0.2.9:53")).unwrap();
        assert_eq!(own.tuple.source, end(FORWARDS[0]), "the server's own flows take the first");
    }
}

#[test]
fn an_open_connection_keeps_its_forward_and_a_closed_one_gives_it_up() {
    let mut hosts = Hosts::new(&settings("firewall nat", &FORWARDS));
    let [first, second, _] = FORWARDS.map(|it| Traffic::new(TCP, "192.0.2.1:4000", it));
    let seen = hosts.open(first).unwrap();
    for flags in [SYN, ACK, RST] {
        assert_eq!(hosts.send(second, flags), Err("forward-taken"));
    }
    hosts.talk(first, seen);
    for (way, flags) in [(first, FIN | ACK), (seen.reversed(), FIN | ACK), (first, ACK)] {
        hosts.send(way, flags).unwrap();
    }
    assert_eq!(hosts.open(second), Ok(seen));
    for forward in FORWARDS {
        hosts.open(Traffic::new(UDP, "192.0.2.1:4000", forward)).unwrap();
    }
    assert_eq!([CALL, ANSWER].map(|kind| hosts.cluster.entries(kind).len()), [2, 2]);
}

#[test]
fn a_further_forward_leaves_open_connections_alone() {
    let mut hosts = Hosts::new(&settings("firewall nat", &FORWARDS[..1]));
    let way = Traffic::new(TCP, "192.0.2.1:4000", FORWARDS[0]);
    let seen = hosts.open(way).unwrap();
    assert!(hosts.cluster.entries(CALL).is_empty());
    hosts.cluster.apply(&settings("firewall nat", &[FORWARDS[0], FORWARDS[2]])).unwrap();
    assert_eq!(hosts.send(seen.reversed(), ACK), Ok(way.reversed()));
    hosts.talk(way, seen);
}

#[test]
fn a_forward_may_lie_inside_a_wider_mapping_but_not_across_its_end() {
    let with = |wider: &str| {
        settings("nat", &FORWARDS[..1]).replace("static = [", &format!("static = [{wider},"))
    };
    let mut hosts = Hosts::new(&with("{ external = '203.0.113.5', inside = '10.0.0.5' }"));
    for (port, forward) in [(4000, FORWARDS[0]), (4001, "203.0.113.5:80"), (4002, "203.0.113.5:22")]
    {
        hosts.open(Traffic::new(TCP, &format!("192.0.2.1:{port}"), forward)).unwrap();
    }
    assert_eq!(hosts.cluster.entries(CALL).len(), 2);
    let range = |from, to| {
        format!(
            "{{ external = '203.0.113.5:{from}-{to}', inside = '10.0.0.6:{}', protocol = 'tcp' }}",
            from % 100
        )
    };
    assert!(TestCluster::new(&with(&[range(110, 130), range(215, 220)].join(","))).is_ok());
    assert!(TestCluster::new(&with(&[range(110, 130), range(215, 240)].join(","))).is_err());
}

#[test]
fn only_the_outside_loses_its_direct_way_to_a_forwarded_endpoint() {
    let zones = "zone = [{ name = 'inside', networks = ['10.0.0.0/24'] }, \
        { name = 'guests', networks = ['10.1.0.0/24'] }]\nnat.untranslated = ['172.16.0.0/12']\n";
    let open = settings("firewall nat", &FORWARDS[..1])
        .replace("allow in any", "allow from zone any to zone any any")
        + zones;
    for (key, direct) in [("", Ok(())), ("nat.refuses_direct_calls = true", Err("filtered"))] {
        let mut hosts = Hosts::new(&(open.clone() + key));
        let mut call = |from, to| hosts.open(Traffic::new(TCP, from, to)).map(drop);
        assert_eq!(call("192.0.2.1:4000", SERVER), direct);
        assert_eq!(call("192.0.2.1:4001", FORWARDS[0]), Ok(()));
        assert_eq!(call("192.0.2.1:4002", "10.0.0.5:81"), Ok(()));
        assert_eq!(call("172.16.0.1:4003", SERVER), Ok(()));
        assert_eq!(call("10.1.0.1:4004", FORWARDS[0]), Ok(()));
        // Within one side, the later zone counts as outside.
        let guest = Traffic { side: Side::Outside, ..Traffic::new(TCP, "10.1.0.1:4005", SERVER) };
        assert_eq!(hosts.send(guest, SYN).map(|it| it.tuple), Ok(guest.tuple));
    }
}

/// Returns settings in which the LAN may call the DMZ. Each forward is a whole address.
fn with_dmz(forwards: &[[&str; 2]], keys: &str) -> String {
    let forward = |[external, inside]: &[&str; 2]| {
        format!("{{ external = '{external}', inside = '{inside}' }},")
    };
    format!(
        "[chain]\nfunctions = ['firewall', 'nat']\nnat.addresses = ['198.19.0.1']\n\
         zone = [{{ name = 'inside', networks = ['10.0.0.0/24'] }}, \
         {{ name = 'dmz', networks = ['10.1.0.0/24'] }}, \
         {{ name = 'guests', networks = ['10.2.0.0/24'] }}]\nnat.static = [{}]\n\
         firewall.rules = ['allow from zone inside to zone dmz any', \
         'deny from zone dmz to zone inside any', 'allow in any']\n{keys}",
        String::from_iter(forwards.iter().map(forward))
    )
}

const JUDGES: &str = "firewall.judges_hairpins = true\n";

#[test]
fn the_rules_between_zones_judge_a_hairpin_like_a_direct_call() {
    let forwards = [["203.0.113.1", "10.0.0.5"], ["203.0.113.2", "10.1.0.5"]];
    let calls = [
        ("10.0.0.7", "203.0.113.2", Ok(())),
        ("10.1.0.7", "203.0.113.1", Err("rule-denied")),
        ("10.2.0.7", "203.0.113.2", Err("no-state")),
        ("10.1.0.7", "203.0.113.2", Ok(())),
        ("192.0.2.1", "203.0.113.1", Ok(())),
        // The answers go to a forward too, and are no call.
        ("10.0.0.5", "203.0.113.2", Ok(())),
        ("10.1.0.5", "203.0.113.1", Err("rule-denied")),
    ];
    let mapping = "nat.mapping = 'address-and-port-dependent'\nfirewall.check_handshake = false\n";
    for keys in [String::new(), JUDGES.to_owned(), format!("{JUDGES}{mapping}")] {
        let mut hosts = Hosts::new(&with_dmz(&forwards, &keys));
        for (port, (from, to, end)) in (4000..).zip(calls) {
            for protocol in [TCP, UDP] {
                let way = Traffic::new(protocol, &format!("{from}:{port}"), &format!("{to}:80"));
                let expected = if keys.is_empty() { Ok(()) } else { end };
                assert_eq!(hosts.open(way).map(drop), expected, "{way:?} {keys}");
            }
        }
    }
}

#[test]
fn an_open_hairpin_does_not_follow_a_forward_into_a_denied_zone() {
    // The first server is a backend too, which must not exempt its other flows.
    let settings = |client, server| {
        with_dmz(&[["203.0.113.1", client], ["203.0.113.2", server]], JUDGES)
            .replace("'nat']", "'nat', 'load-balancer']")
            + &service("203.0.113.80:80", &["10.1.0.5:80"], "")
    };
    for client in ["10.1.0.7:4000", "10.1.0.6:4000"] {
        let mut hosts = Hosts::new(&settings("10.1.0.6", "10.1.0.5"));
        let way = Traffic::new(UDP, client, "203.0.113.2:80");
        let seen = hosts.open(way).unwrap();
        hosts.cluster.apply(&settings("10.1.0.6", "10.0.0.5")).unwrap();
        hosts.cluster.kill(1);
        assert_eq!(hosts.send(way, 0), Err("rule-denied"));
        assert_eq!(hosts.send_fragments(way), Err("rule-denied"));
        assert_eq!(hosts.send_error(way), Err("icmp-unrelated"));
        let mut answer = seen.reversed();
        answer.tuple.source = end("10.0.0.5:80");
        assert_eq!(hosts.send(answer, 0), Err("rule-denied"));
        hosts.cluster.apply(&settings("10.1.0.6", "10.1.0.5")).unwrap();
        assert_eq!(hosts.send(way, 0), Ok(seen));
    }
    // The server's answers do not follow the client's forward either, also without its own.
    for (protocol, server) in [(UDP, "10.1.0.5"), (UDP, "10.1.0.9"), (TCP, "10.1.0.9")] {
        let mut hosts = Hosts::new(&settings("10.1.0.6", "10.1.0.5"));
        let seen = hosts.open(Traffic::new(protocol, "10.1.0.6:4000", "203.0.113.2:80")).unwrap();
        hosts.cluster.apply(&settings("10.0.0.6", server)).unwrap();
        assert_eq!(hosts.send(seen.reversed(), SYN), Err("rule-denied"));
    }
}

#[test]
fn a_host_with_a_forward_gets_the_answers_of_a_backend_in_a_later_zone() {
    let text = with_dmz(&[["203.0.113.1", "10.0.0.5"]], JUDGES)
        .replace("'nat']", "'nat', 'load-balancer']")
        + &service("203.0.113.80:80", &["10.1.0.8:80"], "");
    Hosts::new(&text).open(Traffic::new(TCP, "10.0.0.5:4000", "203.0.113.80:80")).unwrap();
}

#[test]
fn an_inside_client_of_a_service_does_not_count_as_the_host_of_a_forward_on_that_address() {
    let range =
        "{ protocol = 'tcp', external = '203.0.113.80:2000-62000', inside = '10.1.0.5:2000' }";
    let text = with_dmz(&[["203.0.113.1", "10.0.0.5"]], JUDGES)
        .replace("'nat']", "'nat', 'load-balancer']")
        .replace("nat.static = [", &format!("nat.static = [{range}, "))
        + &service("203.0.113.80:80", &["10.0.0.5:80"], "");
    let mut hosts = Hosts::new(&text);
    for port in 4000..4010 {
        hosts.open(Traffic::new(TCP, &format!("10.0.0.7:{port}"), "203.0.113.80:80")).unwrap();
    }
}

#[test]
fn a_forward_that_waits_for_its_port_gets_no_direct_call_either() {
    let text = settings("firewall nat", &FORWARDS[..1]) + "nat.refuses_direct_calls = true";
    let config = ClusterDocument::parse(&text).unwrap().chain;
    let waiting = config.nat.as_ref().unwrap().static_mappings.clone();
    let config = AddressPlan { waiting, ..AddressPlan::default() }.without_waiting(&config);
    let chain = Chain::new(&config, 16).unwrap();
    let Function::Nat44(nat) = &chain.built_in()[1] else { panic!("{chain:?}") };
    assert!(nat.static_map().is_empty());
    let call = Traffic::new(TCP, "192.0.2.1:4000", SERVER).tuple;
    assert_eq!(nat.way_past_pool(&call), Way::Refused(DropReason::Filtered));
}
