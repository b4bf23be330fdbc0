//! Moves slots, owners and replicas with all their entries.

use super::{flows, store};
use crate::at_size::answers::{item, list, number, sum};
use crate::at_size::site::{SPARE_ENTRIES, Site};
use crate::at_size::size::SHARDS;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Waits until the planner has given each flow shard to another node, and so moves no more owners.
pub(super) fn wait_for_own_shards(site: &Site) {
    site.settle();
    site.until("slots", |report| {
        let shards = list(&report["shards"]);
        BTreeSet::from_iter(shards.iter().map(|it| it["owner"].as_u64())).len() == shards.len()
    });
    site.settle();
}

/// Waits until all nodes answer, and decide by the newest settings.
fn wait_for_settings(site: &Site) {
    site.until("upgrade status", |report| {
        let versions = list(&report["members"]).iter().map(|it| it["settings"].as_u64());
        matches!(Vec::from_iter(BTreeSet::from_iter(versions))[..], [Some(1..)])
    });
    site.settle();
}

fn slot_counts(site: &Site) -> Vec<u64> {
    list(&site.json("slots")["shards"]).iter().map(|it| number(&it["count"])).collect()
}

/// Makes a change, and checks that it loses no entry and no flow.
fn keeping_flows(site: &Site, change: impl FnOnce()) {
    // The first answer of a flow may add an entry of the meter.
    flows::assert_answered(site, 2, flows::SAMPLE);
    let entries = store::entries(site);
    change();
    site.settle();
    flows::assert_answered(site, 2, flows::SAMPLE);
    site.until("store stat", |report| store::entries_in(report) == entries);
}

pub(super) fn move_slots(site: &mut Site) {
    keeping_flows(site, || {
        let report = site.json("slots move --from 1 --count 4 --to 2");
        assert_eq!(report, json!({ "moved": 4, "not_moved": 0, "to": 2 }));
        assert_eq!(slot_counts(site), [28, 36]);
        site.run("slots move --from 2 --count 4 --to 1 --no-wait");
        assert!(number(&site.json("slots cancel")["still_moving"]) <= 1);
    });
    assert_eq!(slot_counts(site).iter().sum::<u64>(), 64);
}

pub(super) fn drain(site: &mut Site) {
    let placement = site.get("/v1/placement");
    let owner =
        list(&placement["shards"]).iter().find(|it| it["shard"] == 1).unwrap()["owner"].clone();
    let name = owner.as_str().unwrap();
    let plan = site.get(&format!("/v1/plans/drain/{name}"));
    assert!(list(&plan["handovers"]).iter().any(|it| it["shard"] == 1 && it["from"] == name));
    keeping_flows(site, || {
        assert_eq!(site.json(&format!("drain {name}"))["is_done"], true);
        assert_eq!(item(&site.get("/v1/placement")["nodes"], "name", name)["owns"], json!([]));
        assert_eq!(site.json(&format!("undrain {name}"))["was_drained"], true);
    });
    wait_for_own_shards(site);
}

/// All nodes have joined by now, with tables that are larger than the founder's were.
pub(super) fn capacity(site: &mut Site) {
    let wanted = site.size.table_capacity + SPARE_ENTRIES;
    assert_eq!(site.json(&format!("capacity {wanted}"))["capacity"], wanted);
    site.until("store stat", |report| report["shards"][1]["table"]["capacity"] == wanted);
    wait_for_settings(site);
}

pub(super) fn add_shard(site: &mut Site) {
    keeping_flows(site, || {
        assert_eq!(site.json(&format!("shards {}", SHARDS + 1))["wanted"], SHARDS + 1);
        site.until("slots", |report| report["shards"][2]["count"].as_u64() >= Some(21));
        // The end of the change is a version of the settings, and a rebalance needs that.
        site.until("rebalance --dry-run --measure 1", |plan| plan["nodes"].is_array());
        wait_for_settings(site);
    });
    wait_for_own_shards(site);
}

pub(super) fn rebalance(site: &mut Site) {
    keeping_flows(site, || {
        site.run("slots move --from 1 --count 14 --to 2");
        let most_entries = || {
            let placement = site.get("/v1/placement");
            list(&placement["nodes"]).iter().map(|it| number(&it["entries"])).max()
        };
        site.settle();
        let uneven = most_entries();
        let plan = site.get("/v1/plans/rebalance");
        let shares = |key: &str| -> Vec<Value> {
            list(&plan["nodes"]).iter().map(|it| it[key].clone()).collect()
        };
        assert_eq!(sum(&shares("now"), "entries"), store::entries(site));
        assert_eq!(sum(&shares("expected"), "slots"), 64);
        assert!(!list(&plan["moves"]).is_empty());
        site.run("rebalance --measure 1");
        site.settle();
        assert!(most_entries() < uneven);
    });
}

pub(super) fn replicas(site: &mut Site) {
    for wanted in [2, 3] {
        assert_eq!(site.json(&format!("replicas {wanted}"))["done"], true);
        let placement = site.get("/v1/placement");
        assert!(list(&placement["shards"]).iter().all(|it| list(&it["replicas"]).len() == wanted));
    }
    site.settle();
    store::replicas(site);
}
