//! Counts, log lines, answers and types of ICMP, on three nodes.

mod zones;

use crate::extension::{Fate, TestCluster};
use crate::packet::PacketBuilder;
use crate::packet::headers::tcp::flags::{ACK, RST, SYN};
use nearstate_placement::Side::{Inside, Outside};
use nearstate_store::Endpoint;

const HOST: Endpoint = Endpoint::v4([10, 0, 0, 1], 4000);
const WEB: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);

fn settings(rules: &[&str]) -> String {
    format!("[chain]\nfunctions = ['firewall']\nfirewall.rules = {rules:?}\n")
}

#[test]
fn a_flow_counts_once_however_many_nodes_open_it() {
    let alone = settings(&["allow out tcp log name web"]);
    let with_nat = alone.replace("']", "', 'nat']") + "nat.addresses = ['198.19.0.0/24']";
    for settings in [alone, with_nat] {
        let mut cluster = TestCluster::new(&settings).unwrap();
        let segment = |flags| PacketBuilder::tcp(HOST, WEB).flags(flags).build();
        for connections in 1..=2 {
            cluster.send_all(&[0, 1, 2].map(|node| (node, Inside, segment(SYN))));
            cluster.send(1, Inside, &segment(RST | ACK));
            assert_eq!(cluster.count("allowed", "web"), connections);
            assert_eq!(cluster.take_log().len(), 1);
        }
    }
}

#[test]
fn a_rejecting_rule_answers_and_keeps_its_count_when_it_moves() {
    const REJECT: &str = "reject in tcp log";
    let mut cluster = TestCluster::new(&settings(&[REJECT])).unwrap();
    let syn = PacketBuilder::tcp(WEB, HOST).flags(SYN).build();
    assert!(matches!(cluster.send(0, Outside, &syn), Fate::Rejected("denied", Some(_))));
    cluster.apply(&settings(&["deny in udp", REJECT])).unwrap();
    cluster.send(2, Outside, &syn);
    let datagram = PacketBuilder::udp(WEB, HOST).build();
    assert_eq!(cluster.send(1, Outside, &datagram), Fate::Dropped("denied"));
    assert_eq!([REJECT, "deny in udp"].map(|label| cluster.count("denied", label)), [2, 1]);
    assert_eq!(cluster.take_log().len(), 2);
}

#[test]
fn only_a_rule_with_its_type_stops_an_error_about_an_open_flow() {
    let rules = ["deny in any", "deny in icmp type destination-unreachable"];
    let mut cluster = TestCluster::new(&settings(&rules)).unwrap();
    let sent = PacketBuilder::udp(HOST, WEB).build();
    cluster.send(0, Inside, &sent);
    for (kind, passes) in [((3, 3), false), ((3, 4), true), ((11, 0), true)] {
        let fate = cluster.send(2, Outside, &PacketBuilder::icmp_error(WEB, kind, &sent).build());
        assert_eq!(matches!(fate, Fate::Left(..)), passes, "{kind:?}");
    }
}

/// Sends packets of each kind that a rule decides. Returns their fates, the counts and the log.
fn outcomes(functions: &str) -> Vec<String> {
    let rules = [
        "reject in tcp port 22 log name ssh",
        "deny out udp port 19 name chargen",
        "allow in icmp type time-exceeded log name hops",
        "deny in icmp type destination-unreachable log name errors",
        "allow out any log name out",
    ];
    let nat = "nat.addresses = ['198.19.0.0/30']\nnat.untranslated = ['192.0.2.0/24']\n\
               nat.static = [{ protocol = 'tcp', external = '198.19.0.1:22', \
               inside = '10.0.0.9:22' }]";
    let settings = settings(&rules).replace("'firewall'", functions) + nat;
    let mut cluster = TestCluster::new(&settings).unwrap();
    let syn = |from, to| PacketBuilder::tcp(from, to).flags(SYN).build();
    let datagram = PacketBuilder::udp(HOST, WEB).build();
    let forward = Endpoint::v4([198, 19, 0, 1], 22);
    let packets = [
        (Inside, syn(HOST, WEB)),
        (Inside, syn(HOST, WEB)),
        (Inside, datagram.clone()),
        (Inside, PacketBuilder::udp(HOST, Endpoint { port: 19, ..WEB }).build()),
        (Outside, PacketBuilder::icmp_error(WEB, (11, 0), &datagram).build()),
        (Outside, PacketBuilder::icmp_error(WEB, (3, 3), &datagram).build()),
        (Outside, syn(WEB, forward)),
        // A hairpin, which the rules reject on its way in.
        (Inside, syn(HOST, forward)),
    ];
    let mut seen = Vec::new();
    for (node, (side, packet)) in (0..3).cycle().zip(packets) {
        seen.push(match cluster.send(node, side, &packet) {
            Fate::Left(side, _) => format!("leaves {side:?}"),
            other => format!("{other:?}"),
        });
    }
    let counts =
        [("allowed", "out"), ("allowed", "hops"), ("denied", "chargen"), ("denied", "ssh")];
    assert_eq!(counts.map(|(name, label)| cluster.count(name, label)), [3, 1, 1, 2], "{seen:#?}");
    seen.push(cluster.count("denied", "errors").to_string());
    seen.extend(cluster.take_log());
    seen
}

#[test]
fn rules_have_the_same_outcomes_with_and_without_other_stages() {
    assert_eq!(outcomes("'firewall', 'nat'"), outcomes("'firewall', 'nat', 'tftp'"));
}
