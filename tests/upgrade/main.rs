//! Upgrades a cluster of each release to the present build, one node at a time and under
//! traffic, and confirms the upgrade. At every stage the owner of a shard is killed. Every flow
//! keeps its external endpoint. `edge` does the same with tenants and a provider edge.
//!
//! The released program is built from the git history. `NEARSTATE_UPGRADE=N` upgrades N clusters
//! one after the other, with more flows.

mod cluster;
mod edge;
#[path = "../nodes/process.rs"]
#[allow(dead_code, reason = "these tests need only a part of it")]
mod process;
mod release;
#[path = "../network/rig.rs"]
#[allow(dead_code, reason = "these tests need only a part of it")]
mod rig;
mod traffic;
#[path = "../network/routing/trunk.rs"]
mod trunk;

use cluster::Cluster;
use nearstate_placement::system::settings::LEVEL;
use nearstate_store::ShardId;
use std::path::Path;

/// New flows at each stage, in the short and in the long form.
const FLOWS: [u16; 2] = [4, 8];

/// The level from which a cluster may remove any external address, and have an edge.
const EDGE_LEVEL: u32 = 2;

/// Defines the tests of each release, which comes with the highest level that it knows.
macro_rules! releases {
    ($($module:ident: $commit:literal, $level:literal;)*) => {$(
        mod $module {
            #[test]
            #[ignore = "long: .ci/long upgrades"]
            fn a_cluster_keeps_all_flows_during_an_upgrade_in_memory_and_on_disk() {
                let Some(released) = super::release::program($commit) else { return };
                super::upgrade(&released, $level, "memory");
                super::upgrade(&released, $level, "disk");
            }
        }
    )*};
}

releases! {
    from_cc20270: "cc20270", 0;
    from_53fb18f: "53fb18f", 1;
    from_dd67f521: "dd67f521", 2;
}

fn upgrade(released: &Path, level: u32, durability: &'static str) {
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
                    assert!(level == LEVEL || !cluster.confirm(), "a node still runs the release");
                    cluster.upgrade(stage - 1);
                    cluster.check(&format!("{durability}: n{stage} is upgraded"), flows);
                }
                _ => confirm(&cluster, level),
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
fn confirm(cluster: &Cluster, level: u32) {
    if level < EDGE_LEVEL {
        assert!(cluster.remove_addresses().is_err());
        assert!(cluster.refusal_of_an_edge().contains("nearstate upgrade confirm"));
    }
    assert!(cluster.confirm(), "all nodes are upgraded");
    cluster.remove_addresses().unwrap();
}

#[test]
#[ignore = "long: .ci/long upgrades"]
fn a_restart_of_all_nodes_confirms_no_upgrade_from_dd67f521_and_keeps_the_settings() {
    let Some(released) = release::program("dd67f521") else { return };
    let old = released.as_path();
    let new = Path::new(process::PROGRAM);
    let mut cluster = Cluster::start(old, "memory");
    cluster.check("the released program", FLOWS[0]);
    cluster.upgrade(0);
    for (number, programs) in [[new, old, old], [old; 3]].into_iter().enumerate() {
        let set = format!("name = 'set{number}'");
        cluster.add_settings(&format!("[[chain.set]]\n{set}\nelements = ['192.0.2.1']"));
        cluster = cluster.restart_all(programs);
        cluster.check("all nodes have restarted", FLOWS[0]);
        assert_eq!(cluster.founder().json("upgrade status").1["level"], 2);
        let shown = cluster.founder().command_of(new, "config show").output().unwrap();
        assert!(String::from_utf8(shown.stdout).unwrap().contains(&set), "{set}");
    }
    cluster.end();
}

/// The short form needs no other build: this program replaces itself.
#[test]
fn a_cluster_keeps_all_flows_during_a_rolling_restart() {
    upgrade(Path::new(process::PROGRAM), LEVEL, "memory");
}
