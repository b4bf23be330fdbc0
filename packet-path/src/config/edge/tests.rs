//! Tests of the files of an edge and its customers, and of their plan.

use super::*;
use crate::config::router::RouterSide;
use crate::config::tenant::{EDGE_PAGE, Roster, TenantFile};
use nearstate_placement::system::pages::{PageChange, Pages};
use nearstate_routing::edge::{TableId, TablePlan};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const EDGE_FILE: &str = include_str!("../../../../examples/edge.toml");
const CUSTOMER: &str = include_str!("../../../../examples/customer.toml");
const NAT: &str = "[chain]\nfunctions = ['nat']\nnat.addresses = ['198.51.100.8/31']\n";

/// Takes the comment signs from the keys of an example.
fn with_all_keys(example: &str) -> String {
    let is_key = |line: &&str| line.starts_with('[') || line.split(' ').nth(1) == Some("=");
    let lines = example.lines().map(|it| it.strip_prefix("# ").filter(is_key).unwrap_or(it));
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn own_side() -> OwnSide {
    let mut own = OwnSide::new(vec!["198.19.0.0/28".parse().unwrap()], [[198, 19, 1, 80].into()]);
    for (text, is_outside) in [
        ("addresses = ['10.0.0.1/24']", false),
        ("addresses = ['192.0.2.2/24']\nnode-addresses = ['192.0.2.11']\nmtu = 1400", true),
    ] {
        own.attach(&toml::from_str::<RouterSide>(text).unwrap(), is_outside);
    }
    own
}

fn roster(edge: &str, tenants: &[Value]) -> Roster {
    let mut change = PageChange::default().put(EDGE_PAGE, json!({ "document": edge }).to_string());
    for (at, record) in tenants.iter().enumerate() {
        change = change.put(format!("tenants/t{at}"), record.to_string());
    }
    let mut pages = Pages::default();
    pages.apply(&change).unwrap();
    Roster::default().updated(&pages)
}

fn record(id: u16, document: &str) -> Value {
    json!({ "id": id, "slots": 4, "labels": [16, 17], "version": { "document": document } })
}

fn texts<T: ToString>(all: &[T]) -> String {
    all.iter().map(T::to_string).collect::<Vec<_>>().join(", ")
}

fn exported(table: &TablePlan) -> String {
    let routes = table.routes.iter().filter(|it| it.is_exported);
    texts(&routes.map(|it| it.prefix).collect::<Vec<_>>())
}

#[test]
fn the_examples_have_every_key() {
    let [edge, customer] = [EDGE_FILE, CUSTOMER].map(with_all_keys);
    EdgeFile::parse(&edge).unwrap().check_beside(&own_side()).unwrap();
    assert!(TenantFile::parse(&customer).unwrap().has_chain());
    assert!(!TenantFile::parse(CUSTOMER).unwrap().has_chain());
    let both = edge + &customer;
    for key in TABLES.iter().chain([&VPN_TABLE]).flat_map(|(_, keys)| *keys) {
        assert!(
            both.contains(&format!("\n{key} = ")) || both.contains(&format!("[[{key}]]")),
            "{key}"
        );
    }
}

#[test]
fn an_error_in_the_file_of_the_edge_says_what_to_do() {
    let file = with_all_keys(EDGE_FILE);
    for (from, to, said) in [
        ("as = 65000\naddress", "as = 0\naddress", "line 4: `as` must be the number of an auto"),
        ("as = 65000\naddress", "address", "as = 65000"),
        ("address = \"10.255.0.1\"", "address = '127.0.0.1'", "that the core can route"),
        ("address = \"10.255.0.1\"", "address = '198.19.0.3'", "or the chain has"),
        ("[100000, 199999]", "[3, 99]", "at least two labels, from 16"),
        ("[100000, 199999]", "[16, 2000000]", "write a number up to 1048575"),
        ("restart-time-s = 120", "restart_time_s = '2h'", "at most 4095"),
        ("label = 300", "label = 7", "`transport.0.label` is reserved"),
        ("via = \"192.0.2.1\"", "via = '203.0.113.1'", "no neighbour in a network"),
        ("via = \"192.0.2.1\"", "via = '10.0.0.5'", "of the nodes' outside"),
        ("10.255.0.2/32", "2001:db8::/32", "edges have IPv4 addresses"),
        ("\"10.255.0.9\"", "'fe80::1'", "no link-local addresses"),
        ("\"10.255.0.9\"", "'192.0.2.2'", "an address of this cluster"),
        ("as = 65000\nfamilies", "as = 1\nfamilies", "vpnv4, which only a peer within the own AS"),
        ("local = \"10.255.0.1\"", "local = '192.0.2.11'", "must be the edge's `address`, or one"),
        ("check-ttl = false", "check-ttl = true", "needs a peer on the link"),
        ("/etc/nearstate/", "", "must be an absolute path"),
        ("hold-time-s = 90", "hold-time-s = 2", "0 or at least 3"),
        ("bfd-multiplier = 3", "bfd-multiplier = 0", "at least 1"),
        ("med = 0", "[[peer]]\naddress = '10.255.0.9'\nas = 1", "keep one of the two"),
    ] {
        assert!(file.contains(from), "{from}");
        let checked = EdgeFile::parse(&file.replace(from, to));
        let error = checked.and_then(|it| it.check_beside(&own_side())).unwrap_err().to_string();
        assert!(error.contains(said), "{to}: {error}");
    }
}

#[test]
fn an_error_in_the_file_of_a_customer_says_what_to_do() {
    let many = format!("import = {:?}", vec!["1:1"; 65]);
    let outside = "[router.outside]\nvlan = 7\naddresses = ['10.7.0.1/24']\n[vpn]";
    for (from, to, said) in [
        ("\"10.1.0.2\"", "'10.2.0.2'", "line 27: `peer.0.address` is 10.2.0.2, which is in no net"),
        ("\"10.1.0.2\"", "'10.1.0.1'", "give that of the peer"),
        ("\"10.1.0.2\"", "'169.254.0.2'", "no link-local addresses"),
        ("as = 65101", "as = 65000\nfamilies = ['vpnv4']", "only peers in the edge's file"),
        ("as = 65101", "as = 1\nlocal = '10.1.0.7'", "one of an attachment's `addresses`"),
        ("targets = [\"65000:1\"]", "", "write targets = [\"65000:1\"]"),
        ("targets = [\"65000:1\"]", &many, "has 65 entries of 64"),
        ("= \"65000:1\"", "= 'red'", "write AS:NUMBER"),
        ("[vpn]", outside, "remove [router.outside]"),
        (
            "# [chain]",
            "[chain]\nfunctions = []\ninside = ['10.0.0.0/8']",
            "leave out all of [chain]",
        ),
    ] {
        let error = TenantFile::parse(&CUSTOMER.replacen(from, to, 1)).unwrap_err().to_string();
        assert!(error.contains(said), "{to}: {error}");
    }
}

#[test]
fn labels_go_round_and_have_one_holder() {
    let (range, mut held, mut last) = (LabelRange { first: 16, last: 22 }, BTreeSet::new(), 0);
    let mut take = |held: &mut BTreeSet<Label>| {
        let labels = next_labels(range, last, held)?;
        assert!(labels.iter().all(|label| range.holds(*label) && held.insert(*label)));
        last = labels[1].get();
        Some(labels.map(Label::get))
    };
    assert_eq!([take(&mut held), take(&mut held)], [Some([16, 17]), Some([18, 19])]);
    held.retain(|label| label.get() >= 18);
    let later = [(); 3].map(|()| take(&mut held));
    assert_eq!(later, [Some([20, 21]), Some([22, 16]), None]);
}

#[test]
fn a_plan_has_the_defaults_of_each_kind_of_peer() {
    let upstream = "[[peer]]\naddress = '192.0.2.1'\nas = 1\n\
                    announce = ['pools', 'services', 'default']";
    let mut shared = record(
        8,
        &format!(
            "name = 'a'\nrouter.inside.vlan = 8\n\
        router.inside.addresses = ['10.1.0.1/24']\n{NAT}"
        ),
    );
    shared["grant"] = json!({ "addresses": ["198.51.100.8/31"] });
    let roster = roster(&format!("{EDGE_FILE}{upstream}"), &[record(7, CUSTOMER), shared]);
    let plan = plan_of(&roster, &own_side());
    assert!(plan.tables.keys().eq(&[TableId::OWN, TableId(7)]));
    let (own, red) = (&plan.tables[&TableId::OWN], &plan.tables[&TableId(7)]);
    assert_eq!(exported(own), "192.0.2.0/24, 198.19.0.0/28, 198.19.1.80/32, 198.51.100.8/31");
    let [reflector, upstream] = &own.peers[..] else { panic!("{own:?}") };
    assert_eq!(texts(&[reflector.local, upstream.local]), "10.255.0.1, 192.0.2.2");
    assert_eq!([texts(&reflector.accept), texts(&upstream.accept)], ["all", ""]);
    let offered = "198.19.0.0/28, 198.51.100.8/31, 198.19.1.80/32, default";
    assert_eq!((texts(&upstream.announce), upstream.announces_default), (offered.into(), true));
    assert_eq!((reflector.mtu, reflector.announces_default, upstream.mtu), (1280, false, 1400));
    assert_eq!(exported(red), "10.1.0.0/24, 10.1.9.0/24, 2001:db8:1::/64");
    assert_eq!(texts(&red.vpn.as_ref().unwrap().announce), "all");
    assert_eq!((red.peers[0].local, red.peers[0].prefixes_max), ([10, 1, 0, 1].into(), 10_000));
}

#[test]
fn a_provider_gets_no_foreign_pool_no_route_back_and_none_with_a_dead_gateway() {
    let mut own = OwnSide::new(vec!["198.19.0.0/27".parse().unwrap()], []);
    for (network, pool) in [("192.0.2", "198.19.0.0/28"), ("192.0.3", "198.19.0.16/28")] {
        let text = format!("addresses = ['{network}.2/24']\nroutes = ['default via {network}.1']");
        own.attach(&toml::from_str::<RouterSide>(&text).unwrap(), true);
        own.set_uplink(&[pool.parse().unwrap()]);
    }
    own.dead_hops.insert(7, [[10, 1, 0, 9].into()].into());
    let upstream = "[[peer]]\naddress = '192.0.3.1'\nas = 1\nannounce = ['pools']";
    let plan = plan_of(&roster(&format!("{EDGE_FILE}{upstream}"), &[record(7, CUSTOMER)]), &own);
    let provider = &plan.tables[&TableId::OWN].peers[1];
    assert_eq!(texts(&provider.announce), "198.19.0.16/28");
    assert_eq!(texts(&provider.options.foreign), "198.19.0.0/28");
    assert_eq!(texts(&provider.options.returning), "0.0.0.0/0");
    assert_eq!(exported(&plan.tables[&TableId(7)]), "10.1.0.0/24, 2001:db8:1::/64");
}

#[test]
fn a_nat_hides_the_networks_of_its_ip_version_from_the_vpn() {
    let mut red = record(7, &format!("{CUSTOMER}{NAT}"));
    red["rows"] = json!([{ "row": 0, "nat": 0, "address": "198.51.100.8", "is-closing": false }]);
    let plan = plan_of(&roster(EDGE_FILE, &[red]), &OwnSide::default());
    let announce = &plan.tables[&TableId(7)].vpn.as_ref().unwrap().announce;
    assert_eq!(texts(announce), "198.51.100.8/32, deny 0.0.0.0/0 le 32, all");
}

#[test]
fn tables_with_unreadable_settings_are_named() {
    let unreadable = |roster: Roster| [0, 7, 8, 9].map(|id| is_unreadable(&roster, TableId(id)));
    let later = record(8, "key-of-a-later-release = 1");
    assert_eq!(
        unreadable(roster(EDGE_FILE, &[record(7, CUSTOMER), later])),
        [false, false, true, false]
    );
    assert_eq!(
        unreadable(roster(EDGE_FILE, &[record(7, CUSTOMER), json!([])])),
        [false, false, true, true]
    );
    assert_eq!(unreadable(roster("later = 1", &[])), [true; 4]);
}

#[test]
fn only_a_peer_with_a_unicast_family_may_name_next_hops_beyond_the_link() {
    for (families, wanted) in [
        ("'vpnv4', 'vpnv6'", ""),
        ("'ipv4-labelled'", ""),
        ("'ipv4'", "0.0.0.0/0, ::/0"),
        ("'vpnv4', 'ipv4'", "0.0.0.0/0, ::/0"),
    ] {
        let peer =
            format!("[[peer]]\naddress = '10.255.0.10'\nas = 65000\nfamilies = [{families}]");
        let plan = plan_of(&roster(&format!("{EDGE_FILE}{peer}"), &[]), &own_side());
        let options = &plan.tables[&TableId::OWN].peers[1].options;
        assert_eq!(texts(&options.beyond_link), wanted, "{families}");
    }
}
