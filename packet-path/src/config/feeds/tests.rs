//! Feeds in pages, and what chains take from them.

use super::download::Download;
use super::names::{ADDRESSES_MAX, Addresses, problem};
use super::timed::TimedChange;
use super::*;
use crate::chain::Chain;
use crate::config::cluster_document::ClusterDocument;
use crate::config::settings_change::{effects, keeps_decisions};
use core::net::{IpAddr, Ipv4Addr};
use std::collections::BTreeSet;

const OWN: TenantId = Mark::CLUSTER;

fn chain(tables: &str) -> ChainConfig {
    let text = format!("[chain]\nfunctions = ['firewall', 'load-balancer']\n{tables}");
    ClusterDocument::parse(&text).unwrap().chain
}

fn set() -> SetConfig {
    let keys = "name = 'a', url = 'http://a/', timeout_s = 9, except = ['10.9.9.9']";
    chain(&format!("set = [{{ {keys} }}]")).sets.remove(0)
}

fn content(pages: &Pages) -> Vec<String> {
    let mut set = set();
    set.feed(pages, OWN);
    set.content().unwrap().elements().map(|it| it.to_string()).collect()
}

fn apply(pages: &mut Pages, change: &PageChange) {
    pages.apply(&PageChange::decode(&change.encode()).unwrap()).unwrap();
}

fn store(pages: &mut Pages, list: &Download) -> bool {
    let next = list.next_change(&FeedId::of_download(OWN, &set()), pages, 1).unwrap();
    next.inspect(|change| apply(pages, change)).is_some()
}

fn hosts(first: u32, count: u32) -> impl Iterator<Item = IpAddr> {
    (first..first + count).map(|at| Ipv4Addr::from_bits(0x0a64_0000 + 2 * at).into())
}

#[test]
fn a_download_takes_effect_as_a_whole() {
    let [old, unfinished, new] = [1, 20_000, 30_000].map(|count| {
        let text: String = hosts(0, count).map(|it| format!("{it}\n")).collect();
        Download::read(text.as_bytes(), &[]).unwrap()
    });
    let mut pages = Pages::default();
    while store(&mut pages, &old) {}
    store(&mut pages, &unfinished);
    let mut seen = BTreeSet::new();
    while store(&mut pages, &new) {
        seen.insert((revision_of(&pages, OWN), content(&pages).len()));
    }
    assert_eq!(Vec::from_iter(seen), [(2, 1), (pages.revision(), 30_000)]);
    assert_eq!(pages.under(FEEDS).count(), 4);
    let of_tenant = new.next_change(&FeedId::of_download(TenantId(1), &set()), &pages, 1);
    assert!(of_tenant.unwrap_err().contains("256 KiB"));
}

#[test]
fn lists_are_read_as_text_or_by_a_path() {
    let json = r#"{"v4": ["10.0.0.1", null], "a b": {"x": "10.0.0.3"}, "all": [
        {"net": "10.0.0.5", "in": "eu", "on": true}, {"net": "10.0.0.7", "in": "eu"}, 7]}"#;
    for (body, path, expected) in [
        ("\u{feff}; list\r\n10.0.0.0/31 ; id\r10.9.9.9\n::1", "", "::1 10.0.0.0/31"),
        (json, "$.v4", "10.0.0.1"),
        (json, "$['a b'].*", "10.0.0.3"),
        (json, "$.all[*].net", "10.0.0.5 10.0.0.7"),
        (json, "$.all[?(@.in == 'eu' && @.on==true)].net", "10.0.0.5"),
        ("{\"n\":\"10.0.0.1\"}\n{\"n\":\"10.0.0.3\"}\n{}", "$.n", "10.0.0.1 10.0.0.3"),
        (json, "$.all", "`json_path` selects a value that is no text"),
        (json, "$.none", "`json_path` selects no element"),
        (json, "", "the answer is JSON: set `json_path`"),
        ("\x1f\0", "", "the answer is compressed or binary: use the URL of plain text"),
        ("# nothing\n", "", "the answer has no element"),
        ("<html>10.0.0.1", "", "the answer is a web page, and no list"),
        ("10.0.0.1\n80", "", "line 2: the set has addresses, so '80' needs a set of ports"),
    ] {
        let found = Download::read(body.as_bytes(), JsonPath::parse(path).as_slice()).map(|list| {
            let mut pages = Pages::default();
            while store(&mut pages, &list) {}
            content(&pages).join(" ")
        });
        assert_eq!(found.unwrap_or_else(|why| why), expected);
    }
    let renamed = ["$.v4", "$.v6"].map(|it| JsonPath::parse(it).unwrap());
    assert!(Download::read(json.as_bytes(), &renamed).unwrap_err().contains("path 2"));
    for wrong in ["v4", "$..a", "$[0]", "$.a[", "$[?@.a != 1]", "$['a]", "$.a.a.a.a.a.a.a.a.a"] {
        assert_eq!(JsonPath::parse(wrong), None, "{wrong}");
    }
}

#[test]
fn a_redirection_is_relative_to_its_url_and_keeps_tls() {
    let base = Url::try_from("https://a:8/b/c?key".to_owned()).unwrap();
    let next = ["https://d", "//d/e", "/e?u=x:y", "e#f", "?g"]
        .map(|it| String::from(base.join(it).unwrap()));
    assert_eq!(next.join(" ").replace("https://", ""), "d/ d/e a:8/e?u=x:y a:8/b/e a:8/b/c?g");
    for wrong in ["http://d/", "file:///a", "//u@d/", "//d:99999/"] {
        assert!(base.join(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn timed_elements_expire_are_renewed_and_lose_parts() {
    let id = FeedId::of_timed(OWN, &set());
    let mut pages = Pages::default();
    for (now_ms, remove, add, expected, next_s) in [
        (500, "", "10.0.0.0/30, 10.0.1.1 10.9.9.9", "10.0.0.0/30 10.0.1.1", Some(11)),
        (5000, "10.0.0.1", "10.0.1.1/32", "10.0.0.0 10.0.0.2/31 10.0.1.1", Some(11)),
        (10_999, "", "", "10.0.0.0 10.0.0.2/31 10.0.1.1", Some(11)),
        (11_000, "", "", "10.0.1.1", Some(15)),
        (11_000, "0.0.0.0/0", "", "", None),
    ] {
        let change =
            TimedChange { remove: vec![remove.into()], add: vec![add.into()], timeout_s: 10 };
        change.changes(&id, &pages, now_ms).unwrap().iter().for_each(|it| apply(&mut pages, it));
        assert_eq!(
            (&*content(&pages).join(" "), timed::next_end_s(&id, &pages)),
            (expected, next_s)
        );
    }
}

#[test]
fn a_feed_empties_the_flow_caches_only_if_known_flows_depend_on_it() {
    let mut pages = Pages::default();
    while store(&mut pages, &Download::read(b"10.0.0.1", &[]).unwrap()) {}
    for (selector, keeps) in [("any from @crawlers-2", true), ("any from @a,@Crawlers", false)] {
        let mut old = chain(&format!(
            "firewall.limit = [{{ name = 'l', match = 'in {selector}', per = 'source', rate = 9 }}]"
        ));
        old.sets.push(set());
        let mut new = old.clone();
        new.feed(&pages, OWN);
        [&mut old, &mut new].into_iter().for_each(|it| it.sets[0].name = "crawlers".into());
        assert_eq!(keeps_decisions(&old, &new), keeps);
    }
}

#[test]
fn an_address_joins_before_it_serves_and_drains_after_that() {
    let [one, two] = [1, 2].map(|first| Vec::from_iter(hosts(first, 1)));
    let answer = two.iter().copied().collect();
    let old = Addresses { serving: one.clone(), ..Addresses::default() };
    let joined = old.towards(&answer);
    assert_eq!(joined, Addresses { joining: two.clone(), ..old });
    let moved = joined.towards(&answer);
    assert_eq!(moved, Addresses { serving: two.clone(), joining: vec![], draining: one });
    assert_eq!(moved.towards(&answer), moved);
    let many = hosts(0, 1000).collect();
    let full = moved.towards(&many).towards(&many);
    assert_eq!((full.serving.len(), full.serving[0]), (ADDRESSES_MAX, two[0]));
    assert_eq!(full.towards(&many), full);
}

#[test]
fn unusable_addresses_are_left_out() {
    let written = chain(
        "[chain.load_balancer]\ntable_size = 1009\n[[chain.load_balancer.service]]\n\
         protocol = 'tcp'\naddress = '192.0.2.1:80'\nsource_nat = '10.0.0.1'\ncheck = {}\n\
         backends = [{ endpoint = 'a:80' }, { endpoint = '10.0.0.2:80' }, { endpoint = 'A:81' }]",
    );
    let unusable = ["192.0.2.1", "10.0.0.1", "10.0.0.2", "0.0.0.0", "224.0.0.1", "::1"];
    let serving = unusable.iter().map(|it| it.parse().unwrap()).chain(hosts(0, 1000)).collect();
    let answer = Addresses { serving, ..Addresses::default() };
    for (tenant, room, of_first) in [(OWN, 1024, 511), (TenantId(1), 128, 63)] {
        let (service, name) = written.names().next().unwrap();
        let mut pages = Pages::default();
        let change = answer.writing(&FeedId::of_name(tenant, service, name), &pages);
        apply(&mut pages, &change);
        let mut fed = written.clone();
        fed.feed(&pages, tenant);
        Chain::new(&fed, 64).unwrap();
        let service = &fed.services()[0];
        assert_eq!((service.backends.len(), service.backends[of_first].of_name), (room, None));
        assert!(problem(&pages, tenant, service, name).unwrap().contains("of its 1006 addresses"));
        assert_eq!(ClusterDocument::text_of(&fed), ClusterDocument::text_of(&written));
    }
}

#[test]
fn an_offset_is_no_port_of_a_name() {
    let read = |text: &str| text.parse::<crate::config::chain::BackendEnd>().is_ok();
    assert_eq!(["a:1", "a:+1", "a:-1"].map(read), [true, false, false]);
}

#[test]
fn a_change_warns_of_what_feeds_and_limits_lose() {
    let with = |keys: &str, ports: &str| {
        chain(&format!(
            "set = [{{ name = 'a'{keys} }}]\n[[chain.load_balancer.service]]\nprotocol = 'tcp'\n\
         address = '192.0.2.1:{ports}'\nbackends = []"
        ))
    };
    let old = with(", url = 'http://a/', timeout_s = 9", "80-89");
    let said = effects(&old, &with("", "81-89")).unwrap().join("\n");
    for words in ["loses its timed", "loses its download", "start anew", "keep their backends"] {
        assert!(said.contains(words), "{said}");
    }
}
