//! The routes that the nodes, the edge and the large tenant have learned from BIRD.

use super::cluster::names;
use super::load;
use super::tenants::of_large;
use crate::at_size::answers::{assert_part, assert_same, column, item, list, number, texts};
use crate::at_size::items::{self, LARGE};
use crate::at_size::site::Site;
use crate::at_size::size::NEIGHBOURS;
use nearstate_control::ROWS_MAX;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ops::Range;

/// The prefix around all generated routes.
const ALL: &str = "20.0.0.0/7";

fn prefixes(numbers: Range<u32>) -> Vec<String> {
    numbers.map(items::route).collect()
}

/// Returns the names of all tables: one for each tenant, and the cluster's own.
fn tables(site: &Site) -> Vec<String> {
    let tenants = site.tenant_flows.keys().copied().map(items::tenant);
    tenants.chain(["default".to_owned()]).collect()
}

pub(super) fn sessions(site: &mut Site) {
    for report in [site.json("bgp"), site.get("/v1/bgp")] {
        assert_same(column(list(&report["speakers"]), "/node"), names());
        for speaker in list(&report["speakers"]) {
            let peer = &speaker["bgp"]["peers"][0];
            assert!(
                peer["state"] == "established" && peer["accepted"] == site.size.routes,
                "{peer}"
            );
            // The node announces the addresses of the tenants too.
            assert!(number(&peer["announced"]) > 2, "{peer}");
        }
    }
}

pub(super) fn routes(site: &mut Site) {
    let count = site.size.routes;
    // The node's own session and that of the cluster may each bring a route for a prefix.
    let different = |report: &Value| {
        Vec::from_iter(BTreeSet::from_iter(column(list(&report["routes"]), "/route/prefix")))
    };
    let both = |to: &str| {
        let command = format!("routes {to} --limit {ROWS_MAX}");
        [site.json(&command), site.get(&format!("/v1/routes?to={to}&limit={ROWS_MAX}"))]
    };
    for report in both(ALL) {
        assert_eq!(report["nodes"]["cut"], json!(names()));
        assert_eq!(list(&report["routes"]).len(), ROWS_MAX);
        assert_part(&different(&report), different(&report).len(), &prefixes(0..count));
    }
    for first in [0, count / 2, count - 1].map(|number| number / 256 * 256) {
        for report in both(&format!("{}/16", items::routed(first))) {
            assert_same(different(&report), prefixes(first..count.min(first + 256)));
            assert!(list(&report["routes"]).iter().all(|it| it["nodes"] == json!(names())));
        }
    }
    for report in both(&items::routed(count - 1).to_string()) {
        let route = &report["routes"][0]["route"];
        assert!(route["prefix"] == items::route(count - 1) && route["via"] == "192.0.2.1");
    }
}

pub(super) fn routes_of_tenant(site: &mut Site) {
    let last = site.size.tenant_routes - 1;
    let report = site.json(&format!("routes --tenant {LARGE} {}", items::routed(last)));
    assert_eq!(report["routes"][0]["route"]["via"], "10.0.0.2", "the learned route");
}

pub(super) fn neighbours(site: &mut Site) {
    let others = ["10.0.0.5", "192.0.2.1", "192.0.2.254"];
    let known = [texts((0..NEIGHBOURS).map(items::neighbour)), texts(others)].concat();
    let command = format!("neighbours --only n2 --limit {ROWS_MAX}");
    for report in
        [site.json(&command), site.get(&format!("/v1/neighbours?node=n2&limit={ROWS_MAX}"))]
    {
        assert_eq!(report["nodes"]["cut"], json!(["n2"]));
        assert_part(&column(list(&report["neighbours"]), "/neighbour/address"), ROWS_MAX, &known);
    }
}

pub(super) fn edge(site: &mut Site) {
    for report in [site.json("edge show"), site.get("/v1/edge")] {
        assert_eq!(report["document"], items::EDGE);
        assert_eq!(report["customers"], site.tenant_flows.len());
    }
    // The exit code tells of the sessions without a router.
    let listed = serde_json::from_str(&site.run_with_code("edge sessions --json", 1)).unwrap();
    for report in [listed, site.get("/v1/edge/sessions")] {
        let peers = |table: &str| if table == "default" { 1 } else { site.size.peers as usize };
        let wanted = tables(site).into_iter().flat_map(|it| vec![it.clone(); peers(&it)]);
        assert_same(column(list(&report["sessions"]), "/table"), wanted.collect());
        let is_up = |it: &&Value| it["peer"]["state"] == "established";
        let up = Vec::from_iter(list(&report["sessions"]).iter().filter(is_up).cloned());
        assert_same(column(&up, "/table"), texts(["default", LARGE]));
    }
    let own = site.get(&of_large("/sessions"));
    assert_eq!(list(&own["sessions"]).len(), site.size.peers as usize);
    assert_eq!(own["sessions"][0]["peer"]["accepted"], site.size.tenant_routes);
}

pub(super) fn edge_tables(site: &mut Site) {
    for report in [site.json("edge tables"), site.get("/v1/edge/tables")] {
        assert_same(column(list(&report["nodes"]), "/node"), names());
        for node in list(&report["nodes"]) {
            assert_same(column(list(&node["tables"]), "/name"), tables(site));
            assert!(node["tables"] == report["nodes"][0]["tables"], "the nodes differ");
            let own = item(&node["tables"], "name", "default");
            assert!(number(&own["prefixes"]) >= site.size.routes.into(), "{own}");
        }
    }
}

pub(super) fn edge_routes(site: &mut Site) {
    let size = site.size;
    for (tenant, path, count) in [
        ("default", "/v1/edge/routes".to_owned(), size.routes),
        (LARGE, of_large("/routes"), size.tenant_routes),
    ] {
        let all = site.json(&format!("edge routes {ALL} --tenant {tenant} --limit 9999999"));
        assert_eq!(all["is_cut"], false);
        assert_same(column(list(&all["paths"]), "/prefix"), prefixes(0..count));
        let page = site.get(&format!("{path}?to={ALL}&limit={ROWS_MAX}"));
        assert_eq!(page["is_cut"], true);
        assert_same(column(list(&page["paths"]), "/prefix"), prefixes(0..ROWS_MAX as u32));
    }
}

pub(super) fn change_edge(site: &mut Site) {
    let speaker = site.json("edge show")["speaker"].clone();
    let next = if speaker == "n1" { "n2" } else { "n1" };
    assert_eq!(
        site.json(&format!("edge move {next}")),
        json!({ "speaker": next, "is_done": true })
    );
    site.settle();
    load::routes(site);
    let own = site.get(&of_large("/sessions"));
    assert!(own["speaker"] == next && number(&own["sessions"][0]["takeovers"]) > 0);
    site.run("edge move --anywhere");
    site.write("edge.toml", &format!("restart-time-s = 60\n{}", items::EDGE));
    assert_eq!(site.json("edge apply edge.toml")["version"], 2);
    let refusal = site.attempt("edge remove");
    assert_eq!(refusal.code, Some(1));
    assert!(refusal.errors.contains(&format!("and {} more", site.tenant_flows.len() - 1)));
}

/// Shuts the sessions of a node and of a tenant, and lets them learn all routes again.
pub(super) fn shut_sessions(site: &mut Site) {
    let orders = ["192.0.2.1 --only n2".to_owned(), format!("10.0.0.2 --tenant {LARGE}")];
    orders.iter().for_each(|it| drop(site.run(&format!("bgp shut {it}"))));
    let report = site.until("bgp", |it| item(&it["speakers"], "node", "n2")["bgp"]["routes"] == 0);
    assert_eq!(item(&report["speakers"], "node", "n1")["bgp"]["routes"], site.size.routes);
    site.until(&format!("edge routes {ALL} --tenant {LARGE}"), |it| list(&it["paths"]).is_empty());
    orders.iter().for_each(|it| drop(site.run(&format!("bgp unshut {it}"))));
    load::routes(site);
}
