//! Copies the cluster into a file, and compares a new cluster that starts with it.

use super::{feeds, flows, functions, load, nat, placement, routing, store, tenants};
use crate::at_size::answers::{list, sum};
use crate::at_size::items::LARGE;
use crate::at_size::site::{DURABLE, NODES, SPARE_ENTRIES, Site};
use crate::at_size::size::SHARDS;
use serde_json::Value;
use std::fs;
use std::time::Instant;

/// Commands with the same output before a backup and after its restore.
const UNCHANGED: [&str; 5] = [
    "config show",
    "sets show blocked",
    "edge show --file",
    "tenant history t1 --json",
    "token list --json",
];

fn entries_in(report: &Value) -> u64 {
    sum(list(&report["shards"]), "entries")
}

pub(super) fn by_api(site: &mut Site) {
    let began = Instant::now();
    let file = site.api().call("POST /v1/backups").bytes(200);
    site.note("POST /v1/backups", began, &format!("{} bytes", file.len()));
    fs::write(site.directory().join("api.backup"), file).unwrap();
    assert_eq!(entries_in(&site.json("backup api.backup --show")), store::entries(site));
    fs::remove_file(site.directory().join("api.backup")).unwrap();
}

/// Replaces the cluster as the manual says. The new one has a shard less.
fn start_with(site: &mut Site, backup: &str) {
    NODES.into_iter().for_each(|node| site.kill(node));
    for entry in fs::read_dir(site.directory()).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if name.starts_with(&format!("test.n{DURABLE}.")) {
            fs::remove_dir_all(entry.path()).or_else(|_| fs::remove_file(entry.path())).unwrap();
        }
    }
    // An earlier step has raised the capacity, and the backup has it.
    let capacity = site.size.table_capacity + SPARE_ENTRIES;
    let config = site.forming(capacity) + "[chain]\nfunctions = ['firewall']\n";
    site.write("n1.toml", &config);
    site.run("start-anew --config n1.toml");
    site.start(1, &config, &["--restore", backup]);
    for node in &NODES[1..] {
        site.start(*node, &site.joining(*node), &[]);
    }
    placement::wait_for_own_shards(site);
    site.api().wait_until_served();
}

pub(super) fn restore(site: &mut Site) {
    let before = UNCHANGED.map(|command| site.run(command));
    let entries = store::entries(site);
    assert_eq!(entries_in(&site.json("backup flows.backup")), entries);
    assert!(site.run("backup flows.backup --settings").contains("name r0"));
    start_with(site, "flows.backup");
    assert_eq!(site.json("shards")["shards"], SHARDS);
    assert_eq!(store::entries(site), entries);
    for (command, before) in UNCHANGED.iter().zip(before) {
        assert!(site.run(command) == before, "`{command}` differs");
    }
    feeds::in_force(site);
    nat::mappings(site);
    tenants::lists(site);
    let large = site.json(&format!("usage --from yesterday --tenant {LARGE}"));
    assert_eq!(large["lines"][0]["packets_out"], site.tenant_flows[&1].len());

    functions::signatures(site);
    functions::decisions(site);
    store::replicas(site);
    flows::answers(site);
    load::routes(site);
    routing::edge_routes(site);
}
