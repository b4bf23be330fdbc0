//! The document of the settings with its rules and its set, and changes of them.

use crate::at_size::answers::{assert_same, column, item, list, number, text, texts};
use crate::at_size::items::{self, FIRST_RULES, SERVER};
use crate::at_size::site::{NODES, Site};
use crate::at_size::switch::Datagram;
use nearstate_control::LIST_MAX;
use nearstate_nf_node::DropReason;
use serde_json::{Value, json};
use std::net::SocketAddr;

fn assert_has_rules(site: &Site, document: &Value) {
    let parsed: toml::Table = text(document).parse().unwrap();
    let rules = parsed["chain"]["firewall"]["rules"].as_array().unwrap();
    assert!(rules.iter().map(|it| it.as_str().unwrap()).eq(items::rules(&site.size)));
}

/// Checks that every node denies new flows to this endpoint.
pub(super) fn assert_denied(site: &Site, to: SocketAddr) {
    let datagram = Datagram::outbound(SocketAddr::new(items::host(0), 999), to);
    for node in NODES {
        let outcome = site.switch.send(node, &[datagram], site.size.timeout);
        assert_eq!(outcome, [Err(DropReason::RuleDenied)], "n{node}");
    }
}

/// Checks that a change comes into force at all nodes, and returns its version.
#[track_caller]
pub(super) fn applied(site: &Site, report: &Value) -> u64 {
    assert_eq!(report["applied"], true);
    let version = number(&report["version"]);
    // A command does not wait for a node that is too busy to answer. The number rises by itself
    // when an external address closes.
    site.until("upgrade status", |it| {
        list(&it["members"]).iter().all(|it| it["settings"].as_u64() >= Some(version))
    });
    site.settle();
    version
}

pub(super) fn document(site: &mut Site) {
    let shown = site.json("config show");
    assert_has_rules(site, &shown["document"]);
    assert!(site.run("config show").ends_with(text(&shown["document"])));
    assert!(site.get("/v1/settings")["document"] == shown["document"]);
    assert!(site.get("/v1/settings/versions/1")["document"] == shown["document"]);
}

pub(super) fn rules(site: &mut Site) {
    for report in [site.json("rules"), site.get("/v1/rules")] {
        let rules = list(&report["rules"]);
        assert!(column(rules, "/rule").into_iter().eq(items::rules(&site.size)));
        let (last, others) = rules.split_last().unwrap();
        site.assert_count(&last["count"], site.size.flows());
        assert_eq!(others[FIRST_RULES.len()..].iter().find(|it| it["count"] != 1), None);
    }
    assert_eq!(site.run("rules").lines().count(), 1 + items::rules(&site.size).count());
}

fn assert_set(site: &Site, wanted: impl Iterator<Item = u32>) {
    assert_same(texts(site.run("sets show blocked").lines()), wanted.map(items::prefix).collect());
}

pub(super) fn sets(site: &mut Site) {
    let count = site.size.prefixes;
    for report in [site.json("sets list"), site.get("/v1/sets")] {
        assert_eq!(item(&report["sets"], "name", "blocked")["size"], count);
    }
    assert_set(site, 0..count);
    let mut paged = Vec::new();
    for offset in (0..count).step_by(LIST_MAX) {
        let page = site.get(&format!("/v1/sets/blocked?limit={LIST_MAX}&offset={offset}"));
        paged.extend(list(&page["elements"]).iter().map(|it| text(it).to_owned()));
    }
    assert_same(paged, (0..count).map(items::prefix).collect());
    assert_eq!(
        site.json(&format!("sets test blocked {}", items::blocked(count - 1)))["contains"],
        true
    );
    let absent = site.run_with_code(&format!("sets test blocked {}", items::blocked(count)), 1);
    assert!(absent.contains("is not in"));
}

pub(super) fn change_set(site: &mut Site) {
    let count = site.size.prefixes;
    site.write("next.txt", &items::set_file(0..count + 1));
    applied(site, &site.json("sets load blocked next.txt"));
    applied(site, &site.json(&format!("sets add blocked {}", items::prefix(count + 1))));
    applied(site, &site.json(&format!("sets remove blocked {}", items::prefix(0))));
    assert_set(site, 1..count + 2);
    assert_denied(site, SocketAddr::new(items::blocked(count), 80));
    assert_denied(site, SocketAddr::new(items::blocked(count + 1), 80));
}

pub(super) fn change_document(site: &mut Site) {
    let host = items::host(site.size.hosts / 2);
    let rule = format!("deny out any from {host} name banned");
    let edited = site.run("config show").replacen(
        &format!("\"{}\"", FIRST_RULES[0]),
        &format!("\"{rule}\", \"{}\"", FIRST_RULES[0]),
        1,
    );
    site.write("settings.toml", &edited);
    assert!(site.run("config diff settings.toml").contains(&rule));
    let report = site.json("config apply settings.toml --and-open-flows");
    let version = applied(site, &report);
    assert_eq!(report["flows_ended"], site.size.flows_of_host);
    let first_rule = || site.json("rules")["rules"][0]["rule"].clone();
    assert_eq!(first_rule(), rule);
    assert_eq!(applied(site, &site.json("config undo")), version + 1);
    assert_eq!(first_rule(), FIRST_RULES[0]);
    // The mappings have stayed, so the host gets the same ports again.
    let flows = Vec::from_iter(items::flows_of(host, site.size.flows_of_host));
    let datagrams = Vec::from_iter(flows.iter().map(|from| Datagram::outbound(*from, SERVER)));
    for (inside, left) in flows.iter().zip(site.deliver(1, &datagrams)) {
        assert_eq!(left.from, site.flows[inside]);
    }
    assert_eq!(applied(site, &site.json("config revert 1")), version + 2);
    assert_set(site, 0..site.size.prefixes);
    for history in [site.json("config history"), site.get("/v1/settings/versions")] {
        let versions = list(&history["versions"]);
        let numbers = Vec::from_iter(versions.iter().map(|it| number(&it["version"])));
        assert!([1, version + 1, version + 2].iter().all(|it| numbers.contains(it)), "{numbers:?}");
        assert_has_rules(site, &versions.last().unwrap()["document"]);
    }
}

pub(super) fn change_by_api(site: &mut Site) {
    let next = site.size.rules;
    applied(
        site,
        &site.send("POST /v1/rules", &json!({ "rule": items::rule(next), "position": 1 })),
    );
    assert_denied(site, items::denied(next));
    let first = json!({ "document": site.get("/v1/settings/versions/1")["document"] });
    assert!(
        text(&site.send("POST /v1/settings/diff", &first)["unified"]).contains(&items::rule(next))
    );
    applied(site, &site.send("PUT /v1/settings", &first));
    assert_has_rules(site, &site.get("/v1/settings")["document"]);
}
