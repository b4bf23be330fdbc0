//! The tables of the nodes.

use crate::at_size::answers::{assert_same, column, list, number, texts};
use crate::at_size::items::{self, BUSY_HOST, SERVER};
use crate::at_size::site::{NODES, Site};
use crate::at_size::size::{BUSY_FLOWS, SHARDS};
use serde_json::Value;
use std::collections::BTreeSet;

/// Returns the number of entries in a report of `store stat`.
pub(super) fn entries_in(report: &Value) -> u64 {
    list(&report["shards"]).iter().filter_map(|it| it["table"]["entries"].as_u64()).sum()
}

/// Returns the number of entries at the owners. A follower may be a heartbeat behind.
pub(super) fn entries(site: &Site) -> u64 {
    let status = site.json("status");
    let replicas = list(&status["nodes"]).iter().filter_map(|node| node["shards"].as_array());
    let owned = replicas.flatten().filter(|it| it["role"] == "owner" && it["shard"] != 0);
    owned.map(|it| number(&it["entries"])).sum()
}

/// Returns the number of flows through the NATs of all tenants and of the cluster's own chain.
fn all_flows(site: &Site) -> u64 {
    site.tenant_flows.values().chain([&site.flows]).map(|flows| flows.len() as u64).sum()
}

pub(super) fn tables(site: &mut Site) {
    // The meter has one for each host, and the balancer has a few.
    // Only the large tenant has `ips` too.
    let inspected = u64::from(site.size.flows() + BUSY_FLOWS);
    let others = entries_in(&site.json("store stat")) - 3 * all_flows(site) - inspected;
    let hosts = u64::from(site.size.hosts);
    assert!((hosts..hosts + 4_000).contains(&others), "{others} other entries");
    let inside = items::flows_of(items::host(site.size.hosts - 1), 1).next().unwrap();
    let found = site.json(&format!("store get udp {inside} {SERVER}"));
    assert_eq!(BTreeSet::from_iter(column(list(&found["entries"]), "/node")).len(), NODES.len());
    let external = site.flows[&inside].to_string();
    assert!(column(list(&found["entries"]), "/says").iter().any(|it| it.contains(&external)));
}

pub(super) fn scan(site: &mut Site) {
    let mut mapped = Vec::new();
    for shard in 1..=SHARDS {
        let report =
            site.json(&format!("store scan --shard {shard} --host {BUSY_HOST} --limit 99999"));
        assert_eq!(report["is_all"], true);
        let is_mapping = |it: &&Value| it["kind"] == "nat-out" && it["tenant"] == 0;
        mapped.extend(list(&report["entries"]).iter().filter(is_mapping).cloned());
    }
    assert_same(column(&mapped, "/endpoints/0"), texts(items::flows_of(BUSY_HOST, BUSY_FLOWS)));
    let first = site.json("store scan --shard 1 --limit 3000");
    assert!(first["is_all"] == false && list(&first["entries"]).len() == 3000);
}

pub(super) fn replicas(site: &mut Site) {
    let agree = |it: &Value| it["agreeing"] == NODES.len();
    let hashes = site.until("store hash", |report| list(&report["shards"]).iter().all(agree));
    let ports = list(&hashes["shards"]).iter().map(|it| &it["replicas"][0]["ports"]);
    let ports = ports.filter(|it| it.is_object()).map(|it| number(&it["live"]));
    let unpooled = site.tenant_flows.iter().filter(|it| items::maps_connections(&site.size, *it.0));
    let unpooled: u64 = unpooled.map(|(_, flows)| flows.len() as u64).sum();
    assert_eq!(ports.sum::<u64>() + unpooled, all_flows(site));
    let verified = site.json("store verify");
    assert_eq!(list(&verified["shards"]).len(), list(&hashes["shards"]).len());
    assert!(list(&verified["shards"]).iter().all(|it| number(&it["agreeing"]) > 1));
}
