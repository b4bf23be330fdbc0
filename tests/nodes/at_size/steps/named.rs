//! The commands and routes for one named item.

use super::settings::{applied, assert_denied};
use crate::at_size::answers::{item, list};
use crate::at_size::site::Site;
use nearstate_placement::system::settings::HISTORY_BYTES_MAX;
use serde_json::json;

/// The kind, the name, the first keys, and a key with its later value.
const ITEMS: [[&str; 5]; 6] = [
    ["set", "new", "elements=41.0.0.1", "elements", "41.0.0.2"],
    ["rule", "new", "deny out udp to @new", "position", "1"],
    ["forward", "web", "external=198.19.8.1:9 inside=10.99.0.1", "inside", "10.99.0.2:9"],
    ["service", "shop", "address=198.19.7.1:80 backends=10.99.0.3:80", "protocol", "udp"],
    ["backend", "b@shop", "endpoint=10.99.0.4:80", "weight", "2"],
    ["pool", "new", "addresses=198.19.6.1 match=out␣tcp", "addresses", "198.19.6.2"],
];

pub(super) fn items(site: &mut Site) {
    let rules = site.json("rule list")["items"].clone();
    assert!(list(&rules).len() > site.size.rules as usize);
    for [kind, name, keys, key, value] in ITEMS {
        applied(site, &site.json(&format!("{kind} add {name} {keys}")));
        applied(site, &site.json(&format!("{kind} change {name} {key}={value}")));
        assert!(site.run(&format!("{kind} show {name}")).contains(&format!("{key}={value}")));
        let one = site.get(&format!("/v1/items/{kind}s/{name}"));
        for all in [site.json(&format!("{kind} list")), site.get(&format!("/v1/items/{kind}s"))] {
            assert_eq!(item(&all["items"], "name", name), &one);
        }
        assert_eq!(site.send(&format!("PUT /v1/items/{kind}s/{name}"), &one)["applied"], false);
    }
    assert_denied(site, "41.0.0.2:9".parse().unwrap());
    drain_with_a_deadline(site);
    for [kind, name, ..] in ITEMS.into_iter().rev() {
        applied(site, &site.json(&format!("{kind} remove {name}")));
    }
    assert_eq!(site.json("rule list")["items"], rules);
}

fn drain_with_a_deadline(site: &Site) {
    // The manual promises no timed rollback for larger settings.
    if site.json("config show")["document"].as_str().unwrap().len() > HISTORY_BYTES_MAX {
        let refused = site.attempt("backend drain b@shop --confirm-within 10m").errors;
        assert!(refused.contains("the history cannot keep"), "{refused}");
        for decision in ["rollback", "confirm"] {
            assert!(
                site.attempt(&format!("config {decision}")).errors.contains("error: no change")
            );
        }
        assert_eq!(site.json("backend show b@shop")["keys"]["weight"], 2);
        applied(site, &site.json("backend drain b@shop"));
        return;
    }
    for (decision, weight) in [("rollback", 2), ("confirm", 0)] {
        applied(site, &site.json("backend drain b@shop --confirm-within 10m"));
        site.json(&format!("config {decision}"));
        assert_eq!(site.json("backend show b@shop")["keys"]["weight"], weight);
    }
}

pub(super) fn of_tenant(site: &mut Site) {
    site.json("tenant add new --vlan 99 --gateway 10.0.0.1/24 --address 100.66.0.1");
    let path = "/v1/tenants/new/items";
    let web = json!({ "keys": { "external": "443", "inside": "10.0.0.5" } });
    assert_eq!(site.send(&format!("PUT {path}/forwards/web"), &web)["applied"], true);
    let forward = site.json("forward show web --tenant new");
    assert_eq!(forward["keys"]["external"], "100.66.0.1:443");
    assert_eq!(site.get(&format!("{path}/forwards/web")), forward);
    item(&site.get(&format!("{path}/rules"))["items"], "name", "web");
}

pub(super) fn doctor(site: &mut Site) {
    let report = site.attempt("doctor --config n2.toml --json").output;
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    let checks = list(&report["checks"]);
    assert!(checks.iter().all(|it| (it["result"] == "ok") == it["remedy"].is_null()));
    assert!(checks.iter().any(|it| it["found"].to_string().contains("n3")), "{report}");
}
