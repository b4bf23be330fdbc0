//! Uses the pages of tenants without a browser, as a tenant and as an operator.

use super::demo::{NOTE, PAGES, Visitor};
use crate::api::output;
use crate::api::tenants::{Site, file};
use crate::tenants::rig::{HOST, SERVER};
use nearstate_nf_node::DropReason;
use nearstate_placement::Side::Inside;

/// Each page of t1, and something that it shows.
pub(super) const TENANT_PAGES: [(&str, &str); 14] = [
    ("/tenants/t1", "203.0.113.1"),
    ("/tenants/t1/flows", "203.0.113.1:"),
    ("/tenants/t1/flows?view=hosts", "10.0.0.5"),
    ("/tenants/t1/drops", "192.0.2.1:1001"),
    ("/tenants/t1/why?protocol=udp&source=10.0.0.5:4000&destination=192.0.2.1:1001", "of-t1"),
    ("/tenants/t1/backends", "The chain has no services"),
    ("/tenants/t1/ports", "10.0.0.5"),
    ("/tenants/t1/alerts", "src=x"),
    ("/tenants/t1/functions", "of-t1"),
    ("/tenants/t1/decisions", "There are no decisions"),
    ("/tenants/t1/edge", "no VPN and no BGP peers"),
    ("/tenants/t1/rules", "of-t1"),
    ("/tenants/t1/usage", "Bytes out"),
    ("/tenants/t1/settings", "by the operator"),
];

/// Returns the address of a site's pages, and a login link with these further flags.
pub(super) fn link(site: &Site, flags: &str) -> [String; 2] {
    let url = format!("http://{}", site.admin.address);
    let link = output(&site.node, &format!("login --url {url} {flags}"));
    [url, link]
}

fn log_in(site: &Site, flags: &str) -> Visitor {
    let [url, link] = link(site, flags);
    Visitor::at(&url).log_in(&link)
}

#[test]
fn a_session_of_a_tenant_opens_only_its_pages_and_their_links_stay_there() {
    let site = Site::start();
    let (own, operator) = (log_in(&site, "--tenant t1"), log_in(&site, "--role operator"));
    assert_eq!(own.get("/").says(303, "").header("location"), "/tenants/t1");
    for path in PAGES[1..].iter().chain(&["/meter", "/map/rebalance", "/decisions?tenant=t1"]) {
        own.get(path).says(403, "belongs to a tenant");
    }
    for path in [
        "/decisions",
        "/decisions/remove",
        "/settings",
        "/settings/confirm",
        "/settings/roll-back",
        "/map/rebalance",
        "/map/drain",
        "/map/undrain",
        "/demo/kill",
    ] {
        own.post(path, &[("tenant", "t1")]).says(403, "belongs to a tenant");
    }
    for (path, words) in TENANT_PAGES {
        let html = own.sees(path, words).html;
        for hidden in
            [">n1<", "node-1", "-t2", " t2", "203.0.113.2", ":1002", "<img src=x", "In a terminal"]
        {
            assert!(!html.contains(hidden), "{path} has {hidden}: {html}");
        }
        let targets = ["href=\"", "action=\""].iter().flat_map(|key| html.split(key).skip(1));
        for target in targets {
            let allowed = ["/tenants/t1", "/v1/tenants/t1/", "/assets/", "/logout", "#"];
            assert!(allowed.iter().any(|it| target.starts_with(it)), "{path}: {target}");
        }
        let [other, none] =
            ["t2", "t9"].map(|it| own.get(&path.replace("t1", it)).says(404, "").html);
        assert_eq!(other, none);
        operator.sees(path, words).says(200, "All tenants");
    }
    operator.get("/tenants").says(200, "href=\"/tenants/t2\"");
    assert!(!operator.get("/tenants?filter=203.0.113.1").html.contains("/tenants/t2"));

    let block = [("tenant", "t2"), ("subject", "192.0.2.9"), ("lifetime", "1h")];
    own.post("/tenants/t1/decisions", &block).says(303, "");
    own.sees("/tenants/t1/decisions", "192.0.2.9");
    operator.get("/tenants/t2/decisions").says(200, "There are no decisions");
    the_file_is_checked_and_applied(&site, &own);
    own.post("/logout", &[]).says(303, "");
    assert_eq!(own.get("/tenants/t1").says(303, "").header("location"), "/login");
}

#[test]
fn the_forms_end_denied_flows_on_request() {
    let mut site = Site::start();
    let operator = log_in(&site, "--role operator");
    let denying = file(1).replace("port 1001", &format!("port {}", SERVER.port));
    let settings = site.admin.get("/v1/settings");
    let own = settings["document"].as_str().unwrap();
    let mut own: toml::Table = own.parse().unwrap();
    let firewall = toml::toml! { rules = ["deny out udp"] };
    own["chain"].as_table_mut().unwrap().insert("firewall".into(), firewall.into());
    let version = settings["version"].to_string();
    for (tenant, path, document, reviewed) in [
        (1, "/tenants/t1/settings", denying, ("is_reviewed", "true")),
        (0, "/settings", own.to_string(), ("reviewed", &*version)),
    ] {
        let fields =
            [("document", &*document), ("after", "1"), reviewed, ("end_denied_flows", "true")];
        operator.post(path, &fields[..2]).says(200, "name=\"end_denied_flows\" value=\"true\"");
        assert!(operator.post(path, &fields).response.status < 400);
        assert_eq!(site.wire.pass(Inside, tenant, HOST, SERVER), Err(DropReason::RuleDenied));
    }
    site.wire.exchange(2);
}

fn the_file_is_checked_and_applied(site: &Site, own: &Visitor) {
    let path = "/tenants/t1/settings";
    let greedy = file(1).replace("entries = 800", "entries = 900");
    let refused = own.post(path, &[("document", &greedy), ("after", "1")]).says(422, "must stay");
    assert_eq!(refused.between("as TOML\">\n", "</textarea>"), greedy);
    assert!(!refused.html.contains(&site.node.listen));

    let new = file(1).replace("port 1001", "port 80").replace('\n', "\r\n");
    own.post(path, &[("document", &new), ("after", "1")]).says(200, "Difference from version 1");
    let fields = [("document", &*new), ("after", "1"), ("is_reviewed", "true"), ("note", NOTE)];
    let reader = log_in(site, "--tenant t1 --role reader");
    reader.post(path, &fields).says(403, "role");
    assert!(!reader.get(path).says(200, "Version 1").html.contains("<textarea"));
    assert!(own.post(path, &fields).response.status < 400);
    assert!(!own.get(path).says(200, "by the tenant").html.contains(NOTE));
    own.post(path, &fields).says(412, "port 80");
    own.get(&format!("{path}?version=1")).says(200, "port 1001");

    let timed = [
        ("document", &*file(1)),
        ("after", "2"),
        ("is_reviewed", "true"),
        ("confirm_within_s", "300"),
    ];
    assert!(own.post(path, &timed).response.status < 400);
    let page = own.get("/tenants/t1/flows").says(200, "The settings return to version 2");
    let deadline = [("deadline_ms", &*page.between("name=\"deadline_ms\" value=\"", "\""))];
    own.post(&format!("{path}/roll-back"), &deadline).says(303, "");
    own.post(&format!("{path}/roll-back"), &deadline).says(409, "rolled back");
    own.get(path).says(200, "restores version 2");
}
