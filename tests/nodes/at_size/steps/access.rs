//! Tokens, the cluster's key, and the records of what callers have done.

use super::cluster::names;
use super::tenants::of_large;
use crate::at_size::answers::{assert_part, assert_same, column, list, number, text, texts};
use crate::at_size::items::{self, LARGE};
use crate::at_size::site::{KEY_FILE, Site};
use nearstate_test_rig::wait::eventually;
use serde_json::json;
use std::time::Instant;

/// Number of entries that the audit log keeps.
const AUDIT_ENTRIES: u32 = 400;

pub(super) fn audit(site: &mut Site) {
    let entries = site.pages("/v1/audit?limit=100", "entries");
    let actions = column(&entries, "/action");
    let subject = |action: &String| {
        let mut words = action.split([' ', ':', ',']);
        words.find(|word| word.starts_with("50.")).map(str::to_owned)
    };
    let count = site.size.decisions;
    let kept = count.min(AUDIT_ENTRIES);
    let newest = texts((count - kept..count).map(items::offender));
    assert_part(&Vec::from_iter(actions.iter().filter_map(subject)), kept as usize, &newest);
}

pub(super) fn tokens(site: &mut Site) {
    let issued = site.json(&format!("token create ci --tenant {LARGE}"));
    let tenant = site.api().with_token(text(&issued["secret"]));
    let own = format!("GET {}", of_large(""));
    assert_eq!(tenant.call(&own).json(200)["name"], LARGE);
    assert_eq!(tenant.call("GET /v1/tenants/t3").status, 404);
    assert_eq!(column(list(&site.get(&of_large("/tokens"))["tokens"]), "/name"), ["t1/ci"]);
    for report in [site.json("token list"), site.get("/v1/tokens")] {
        assert_same(column(list(&report["tokens"]), "/name"), texts(["admin", "t1/ci"]));
    }
    assert_eq!(site.get("/v1/tokens/admin")["role"], "administrator");
    assert_eq!(site.get(&of_large("/tokens/ci"))["name"], "t1/ci");
    site.run("token revoke t1/ci");
    // The node of this API follows the system shard, so it learns of that a moment later.
    eventually(|| (tenant.call(&own).status == 401).then_some(()).ok_or("the token is valid"));
    let login = site.json("login");
    assert!(text(&login["link"]).ends_with(&format!("/login?code={}", text(&login["secret"]))));
    // Otherwise the link would expire during a later step.
    site.run(&format!("token revoke {}", text(&login["name"])));
}

pub(super) fn key_change(site: &mut Site) {
    for (step, keys) in [("add", 2), ("swap", 2), ("remove", 1)] {
        site.run(&format!("key {step} {KEY_FILE}"));
        let report = site.json("reload --all");
        assert_eq!(list(&report["nodes"]).len(), names().len());
        assert_eq!(report["cluster_keys_differ"], json!(false));
        assert!(list(&report["nodes"]).iter().all(|it| list(&it["cluster_keys"]).len() == keys));
    }
    site.settle();
}

pub(super) fn events(site: &mut Site) {
    let version = format!("ersion {}", number(&site.get("/v1/settings")["version"]));
    let began = Instant::now();
    let event = site.api().with("Last-Event-ID: 0").call("GET /v1/events").event_with(&version);
    site.note("GET /v1/events", began, &event.to_string());
    assert!(list(&site.get("/v1/timeline")["events"]).contains(&event));
}
