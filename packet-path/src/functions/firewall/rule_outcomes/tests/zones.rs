//! Zones and uplinks in a whole chain: rules, defaults, NAT, hairpins, changes and errors.

use crate::chain::Chain;
use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::config::dead_rules::warnings;
use crate::config::settings_change::{effects, keeps_decisions};
use crate::extension::TestCluster;
use crate::functions::branches::hosts::{Hosts, TCP, Traffic, UDP, service};
use crate::nf::rules::Action;
use crate::nf::test_store::{ACK, SYN, end, tuple};
use nearstate_placement::Side;
use nearstate_store::splitmix::splitmix64;

const ZONES: &str = "inside = ['10.0.0.0/8', '203.0.113.0/24', 'fd00::/16']
    zone = [
        { name = 'inside', networks = ['10.0.0.0/8', 'fd00::/32'] },
        { name = 'dmz', networks = ['203.0.113.0/24'], nat = false },
        { name = 'guests', networks = ['10.2.0.0/16', 'fd00:2::/32'] },
        { name = 'partner', side = 'outside', networks = ['198.51.100.0/24'] },
    ]\n";
/// The name of each zone, its side, and the start of its hosts' addresses.
const SITES: [(&str, Side, &str); 5] = [
    ("inside", Side::Inside, "10.0.0"),
    ("dmz", Side::Inside, "203.0.113"),
    ("guests", Side::Inside, "10.2.0"),
    ("partner", Side::Outside, "198.51.100"),
    ("outside", Side::Outside, "192.0.2"),
];
const NAT: &str = "[chain.nat]
    addresses = ['198.19.0.1']
    static = [{ external = '198.19.0.1:443', inside = '10.0.0.5:8443', protocol = 'tcp' }]\n";

fn settings<T: AsRef<str>>(functions: &str, rules: &[T]) -> String {
    let names: Vec<&str> = functions.split(' ').collect();
    let rules: Vec<&str> = rules.iter().map(|rule| rule.as_ref()).collect();
    let mut text = format!("[chain]\nfunctions = {names:?}\n{ZONES}");
    text += &format!("[chain.firewall]\nrules = {rules:?}\n");
    if names.contains(&"nat") {
        text += NAT;
    }
    if names.contains(&"nat64") {
        text += "[chain.nat64]\naddresses = ['198.19.1.1']\nprefix = 'fd00:0:64::/96'\n";
    }
    if names.contains(&"load-balancer") {
        // The service has an address within a zone.
        text += "[chain.load_balancer]\ntable_size = 1009\n";
        text += &service("203.0.113.80:80", &["203.0.113.2:8000", "10.0.0.2:8000"], "");
    }
    text
}

fn config(text: &str) -> ChainConfig {
    ClusterDocument::parse(text).unwrap().chain
}

/// Returns packets with the side that the router gives them.
fn way(protocol: u8, from: &str, to: &str) -> Traffic {
    let zones = config(&settings("firewall", &[""; 0])).built_zones().unwrap().unwrap();
    let tuple = tuple(protocol, from, to);
    let (from, to) = (&tuple.source.address, &tuple.destination.address);
    Traffic { side: zones.lateral_side(from, to).unwrap_or(zones.get(zones.of(from)).side), tuple }
}

/// Returns packets from inside to an address of the chain.
fn hairpin(from: &str, to: &str) -> Traffic {
    Traffic { side: Side::Inside, tuple: tuple(TCP, from, to) }
}

/// A rule, and the pairs of sites that it matches.
struct ModelRule {
    text: String,
    allows: bool,
    pairs: Vec<[usize; 2]>,
}

fn pairs() -> impl Iterator<Item = [usize; 2]> {
    let all = (0..SITES.len()).flat_map(|from| (0..SITES.len()).map(move |to| [from, to]));
    all.filter(|pair| *pair != [SITES.len() - 1; 2])
}

/// Draws a list of zones. Returns its words and its sites.
fn draw_zones(seed: &mut u64) -> (String, Vec<usize>) {
    let [one, other] = [(); 2].map(|()| splitmix64(seed) as usize % SITES.len());
    let (first, second) = (SITES[one].0, SITES[other].0);
    match splitmix64(seed) % 6 {
        0 => ("any".to_owned(), (0..SITES.len()).collect()),
        1 => (format!("not {first}"), (0..SITES.len()).filter(|at| *at != one).collect()),
        2 => (format!("{first},{second}"), vec![one, other]),
        _ => (first.to_owned(), vec![one]),
    }
}

fn draw_rule(seed: &mut u64) -> ModelRule {
    let allows = splitmix64(seed) % 3 < 2;
    let across = |side: Side| -> Vec<[usize; 2]> {
        pairs().filter(|[from, to]| SITES[*from].1 == side && SITES[*to].1 != side).collect()
    };
    let (direction, pairs) = match splitmix64(seed) % 8 {
        0 => ("in".to_owned(), across(Side::Outside)),
        1 => ("out".to_owned(), across(Side::Inside)),
        _ => {
            let (from, to) = (draw_zones(seed), draw_zones(seed));
            let named = pairs().filter(|pair| from.1.contains(&pair[0]) && to.1.contains(&pair[1]));
            (format!("from zone {} to zone {}", from.0, to.0), named.collect())
        }
    };
    let action = if allows { "allow" } else { "deny" };
    ModelRule { text: format!("{action} {direction} any"), allows, pairs }
}

/// Checks the flows between two sites, from the lower and from the higher address.
fn check_pair(hosts: &mut Hosts, has_nat: bool, rule: Option<&ModelRule>, pair: [usize; 2]) {
    let [(from, from_side, clients), (to, to_side, servers)] = pair.map(|at| SITES[at]);
    let goes_out = from_side == Side::Inside && to_side == Side::Outside;
    let expected = match rule {
        Some(rule) if !rule.allows => Err("rule-denied"),
        None if !goes_out && from != to => Err("no-state"),
        _ => Ok(has_nat && goes_out && from != "dmz"),
    };
    for (protocol, client) in [(TCP, 1), (UDP, 3)] {
        // The server's endpoint is also a backend of the service.
        let way = way(protocol, &format!("{clients}.{client}:5000"), &format!("{servers}.2:8000"));
        let seen = hosts.open(way);
        assert_eq!(seen.map(|seen| seen.tuple != way.tuple), expected, "{from} to {to}");
        if let (Ok(seen), UDP) = (seen, protocol) {
            assert_eq!(hosts.send_error(seen.reversed()), Ok(way.reversed()));
            assert_eq!(hosts.send_fragments(way), Ok(seen));
            assert_eq!(hosts.send_fragments(seen.reversed()), Ok(way.reversed()));
        }
    }
}

/// The test cluster also fails if the two directions of a flow use a key in two slots.
#[test]
fn flows_between_all_zones_follow_the_model() {
    let mut seed = 1;
    for functions in
        ["firewall", "firewall nat", "firewall load-balancer", "firewall nat load-balancer"]
    {
        for count in [0, 1, 3, 6, 12] {
            let rules: Vec<ModelRule> = (0..count).map(|_| draw_rule(&mut seed)).collect();
            let texts: Vec<&str> = rules.iter().map(|rule| rule.text.as_str()).collect();
            let text = settings(functions, &texts);
            let dead = warnings(&config(&text)).concat();
            let mut hosts = Hosts::new(&text);
            for pair in pairs() {
                let at = rules.iter().position(|rule| rule.pairs.contains(&pair));
                check_pair(&mut hosts, functions.contains("nat"), at.map(|at| &rules[at]), pair);
                let is_reported = |at: usize| dead.contains(&format!("firewall rule {} ", at + 1));
                assert!(!at.is_some_and(is_reported), "{texts:?}: {dead}");
            }
        }
    }
}

#[test]
fn neither_ipsec_nor_adoption_opens_a_lateral_flow() {
    let text = settings("firewall", &["allow in any", "allow out any"]);
    let mut hosts = Hosts::new(&(text + "adopts_open_flows = true\n"));
    for (one, other) in [("[fd00::1]:500", "[fd00:2::1]:500"), ("10.0.0.1:500", "10.2.0.1:500")] {
        assert_eq!(hosts.send(way(UDP, one, other), ACK), Err("no-state"));
        assert_eq!(hosts.send(way(UDP, other, one), ACK), Err("no-state"));
        assert_eq!(hosts.send(way(TCP, one, other), ACK), Err("no-state"));
        assert_eq!(hosts.send(way(TCP, other, one), ACK), Err("tcp-midstream"));
    }
}

#[test]
fn a_hairpin_has_the_rights_of_a_host_outside() {
    let all = "firewall nat load-balancer";
    let public = ["198.19.0.1:443", "203.0.113.80:80"];
    let mut closed = Hosts::new(&settings(all, &["allow from zone guests to zone any any"]));
    let mut open = Hosts::new(&settings(all, &["allow from zone outside to zone any tcp"]));
    for to in public {
        for from in ["10.2.0.1:5000", "203.0.113.9:5000"] {
            assert_eq!(closed.send(hairpin(from, to), SYN), Err("no-state"), "{from} to {to}");
            let seen = open.send(hairpin(from, to), SYN).unwrap();
            assert_eq!(seen.tuple.source.address, end(to).address);
        }
    }
    assert_eq!(open.send(way(TCP, "10.2.0.1:5001", "10.0.0.5:8443"), SYN), Err("no-state"));
}

#[test]
fn nat64_leads_only_outside_and_leaves_lateral_flows_alone() {
    let rules = ["allow from zone guests to zone inside udp"];
    let mut hosts = Hosts::new(&settings("firewall nat64", &rules));
    let outside = hosts.send(hairpin("[fd00:2::1]:5000", "[fd00:0:64::192.0.2.1]:80"), SYN);
    assert_eq!(outside.unwrap().tuple.destination, end("192.0.2.1:80"));
    let inside = hosts.send(hairpin("[fd00:2::1]:5001", "[fd00:0:64::10.0.0.1]:80"), SYN);
    assert_eq!(inside, Err("no-translation"));
    let lateral = way(UDP, "[fd00:2::1]:5002", "[fd00::1]:53");
    assert_eq!(hosts.open(lateral).unwrap().tuple, lateral.tuple);
}

#[test]
fn sources_on_the_wrong_side_are_still_refused() {
    let mut hosts = Hosts::new(&settings("firewall", &["allow from zone any to zone any any"]));
    for (from, to) in [("10.0.0.1:5000", "192.0.2.1:53"), ("10.0.0.1:5000", "10.2.0.1:53")] {
        let forged = Traffic { side: Side::Outside, tuple: tuple(UDP, from, to) };
        assert_eq!(hosts.send(forged, SYN), Err("spoofed-source"));
    }
}

#[test]
fn rules_with_zones_get_warnings_only_if_they_are_dead() {
    for (rules, is_dead) in [
        (["allow out any", "deny from zone guests to zone outside tcp"], true),
        (["deny from zone any to zone dmz any", "allow from zone guests to zone dmz tcp"], true),
        (["deny from zone any to zone any any", "allow in tcp"], true),
        (["deny in any", "allow from zone guests to zone inside tcp"], false),
        (["deny out any", "allow from zone inside to zone guests tcp"], false),
        (
            ["deny from zone inside to zone dmz any", "allow from zone guests to zone dmz any"],
            false,
        ),
    ] {
        let found = warnings(&config(&settings("firewall", &rules)));
        assert_eq!(found.len(), usize::from(is_dead), "{rules:?}: {found:?}");
    }
}

#[test]
fn a_change_of_zones_applies_to_new_flows() {
    let old = settings("firewall nat", &["deny from zone guests to zone outside any"]);
    let new = old.replace("'10.2.0.0/16'", "'10.2.0.0/16', '10.3.0.0/16'");
    let lines = effects(&config(&old), &config(&new)).unwrap();
    assert!(lines.len() == 1 && lines[0].starts_with("zones: 1 new, 1 gone"), "{lines:?}");
    assert!(!keeps_decisions(&config(&old), &config(&new)));
    let mut hosts = Hosts::new(&old);
    let first = way(TCP, "10.3.0.1:5000", "192.0.2.1:80");
    let seen = hosts.open(first).unwrap();
    hosts.cluster.apply(&new).unwrap();
    hosts.talk(first, seen);
    assert_eq!(hosts.open(way(TCP, "10.3.0.1:5001", "192.0.2.1:80")), Err("rule-denied"));
    let rules = config(&new).rule_set().unwrap();
    assert_eq!(rules.decide(Side::Inside, &first.tuple), Some(Action::Deny));
}

#[test]
fn hundreds_of_zones_have_their_own_rules() {
    let zone = |at: usize| {
        let name = if at == 0 { "inside".to_owned() } else { format!("z{at}") };
        format!("[[chain.zone]]\nname = '{name}'\nnetworks = ['2001:db8:{at}::/48']\n")
    };
    let rule = |at: usize| format!("allow from zone z{at} to zone z{} udp", at + 1);
    let (zones, rules): (String, Vec<String>) =
        ((0..500).map(zone).collect(), (1..499).map(rule).collect());
    let text = format!("[chain]\nfunctions = ['firewall']\nfirewall.rules = {rules:?}\n{zones}");
    let rules = config(&text).rule_set().unwrap();
    for at in 1..499 {
        let [from, to] = [at, at + 1].map(|at| format!("[2001:db8:{at}::1]:53"));
        assert_eq!(rules.decide(Side::Inside, &tuple(UDP, &from, &to)), Some(Action::Allow));
        assert_eq!(rules.decide(Side::Outside, &tuple(UDP, &to, &from)), None);
    }
}

const UPLINKS: &str = "[[chain.uplink]]\nattachment = 'outside'\naddresses = ['198.19.0.0/24']
    [[chain.uplink]]\nattachment = 'second'\naddresses = ['203.0.113.0/24']\n";

#[test]
fn wrong_zones_rules_and_uplinks_are_named() {
    let good = settings("firewall", &["allow from zone guests to zone dmz tcp"]) + UPLINKS;
    for (from, to, said) in [
        ("name = 'inside'", "name = 'office'", "[router.inside] needs its zone"),
        ("name = 'partner'", "name = 'outside'", "is reserved"),
        ("name = 'partner'", "name = 'dmz'", "two zones have the name 'dmz'"),
        ("name = 'partner'", "name = 'a b'", "is no name"),
        ("['198.51.100.0/24']", "[]", "needs at least one network"),
        ("198.51.100.0/24", "10.2.0.0/16", "zone 'guests' has 10.2.0.0/16 already"),
        ("zone dmz", "zone dnz", "there is no zone 'dnz'"),
        ("to zone dmz", "to dmz", "before the names of zones comes 'zone'"),
        (" to zone dmz", "", "after the first zones comes 'to zone'"),
        ("'second'", "'outside'", "two uplinks name 'outside'"),
        ("198.19.0.0/24", "203.0.113.7", "overlaps uplink 'outside'"),
    ] {
        let error = TestCluster::new(&good.replace(from, to)).unwrap_err();
        assert!(error.contains(said), "{to}: {error}");
    }
    let without_firewall = format!("[chain]\nfunctions = ['nat']\n{ZONES}{NAT}");
    assert!(TestCluster::new(&without_firewall).unwrap_err().contains("zones need a firewall"));
}

#[test]
fn all_copies_of_a_chain_share_its_topology_which_needs_level_2() {
    let zoned = config(&(settings("firewall", &[""; 0]) + UPLINKS));
    assert_eq!(zoned.needs_level_2(), Some("zone"));
    assert_eq!(toml::from_str::<ChainConfig>(&toml::to_string(&zoned).unwrap()).unwrap(), zoned);
    let chain = Chain::new(&zoned, 64).unwrap();
    let copy = chain.clone();
    chain.topology().uplinks[1].set_down(true);
    assert!(!copy.topology().uplinks[0].is_down() && copy.topology().uplinks[1].is_down());
    assert_eq!(copy.topology().side_of("partner"), Some(Side::Outside));
    let plain = ChainConfig { zones: Vec::new(), uplinks: Vec::new(), ..zoned };
    assert_eq!(plain.needs_level_2(), None);
    let text = toml::to_string(&plain).unwrap();
    assert!(!text.contains("zone") && !text.contains("uplink"), "{text}");
}
