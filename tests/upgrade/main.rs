//! Upgrades a cluster of each release to the present build, one node at a time and under
//! traffic, and confirms the upgrade. At every stage the owner of a shard is killed. Every flow
//! keeps its external endpoint.
//!
//! The released program is built from the git history. `NEARSTATE_UPGRADE=N` upgrades N clusters
//! one after the other, with more flows.

mod cluster;
#[path = "../nodes/process.rs"]
#[allow(dead_code, reason = "these tests need only a part of it")]
mod process;
mod release;
mod traffic;

use cluster::Cluster;
use nearstate_placement::system::settings::LEVEL;
use nearstate_store::ShardId;
use std::path::Path;

/// New flows at each stage, in the short and in the long form.
const FLOWS: [u16; 2] = [4, 8];

/// The releases, each with the highest level that it knows.
const RELEASES: [(&str, u32); 2] = [("cc20270", 0), ("53fb18f", 1)];

fn upgrade_each_release(durability: &'static str) {
    for (commit, level) in RELEASES {
        let Some(released) = release::program(commit) else { return };
        upgrade(&released, level < LEVEL, durability);
    }
}

fn upgrade(released: &Path, raises_level: bool, durability: &'static str) {
    let rounds = std::env::var("NEARSTATE_UPGRADE").ok().map(|rounds| rounds.parse::<u16>());
    let rounds = rounds.transpose().expect("NEARSTATE_UPGRADE is a number of upgrades");
    let flows = FLOWS[usize::from(rounds.is_some())];
    for round in 0..rounds.unwrap_or(1) {
        let mut cluster = Cluster::start(released, durability);
        cluster.check("the released program", flows);
        for stage in 0..=4 {
            match stage {
                0 => {}
                1..=3 => {
                    assert!(!raises_level || !cluster.confirm(), "a node still runs the release");
                    cluster.upgrade(stage - 1);
                    cluster.check(&format!("{durability}: n{stage} is upgraded"), flows);
                }
                _ => confirm(&cluster, raises_level),
            }
            let shard = ShardId((round + stage as u16) % 3);
            let victim = cluster.kill_owner(shard);
            cluster
                .check(&format!("{durability}: {victim}, the owner of {shard}, is killed"), flows);
        }
        cluster.end();
    }
}

/// Confirms the upgrade. Only then does the cluster use what its nodes could not read before.
fn confirm(cluster: &Cluster, raises_level: bool) {
    if raises_level {
        assert!(cluster.remove_addresses().is_err());
        assert!(cluster.refusal_of_an_edge().contains("nearstate upgrade confirm"));
    }
    assert!(cluster.confirm(), "all nodes are upgraded");
    cluster.remove_addresses().unwrap();
}

#[test]
#[ignore = "long: .ci/long upgrades"]
fn a_cluster_in_memory_keeps_all_flows_during_an_upgrade() {
    upgrade_each_release("memory");
}

#[test]
#[ignore = "long: .ci/long upgrades"]
fn a_durable_cluster_keeps_all_flows_during_an_upgrade() {
    upgrade_each_release("disk");
}

/// The short form needs no other build: this program replaces itself.
#[test]
fn a_cluster_keeps_all_flows_during_a_rolling_restart() {
    upgrade(Path::new(process::PROGRAM), false, "memory");
}
