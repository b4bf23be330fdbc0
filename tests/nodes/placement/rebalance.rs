//! Rebalances uneven traffic, and gives work to a new node.

use super::traffic::Traffic;
use super::{printed, shards_with};
use crate::process::Node;
use nearstate_store::Epoch;
use rustix::process::Signal;
use serde_json::Value;
use std::path::Path;

/// No packet may be lost here. On a busy host an owner may lack the default lease for seconds.
fn start_with(directory: &Path, nodes: &[Node], name: &str, shards: u16, keys: &str) -> Node {
    super::start_with(directory, nodes, name, shards, &format!("{keys}\ntiming.lease-ms = 400"))
}

/// Starts three nodes, and waits until each shard has an owner of its own.
fn cluster(directory: &Path, shards: u16, keys: &str) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(start_with(directory, &nodes, &format!("n{number}"), shards, keys));
    }
    nodes[0].whole_status_with(|status| {
        let owns = |node: &&Node| shards_with(status, &node.name, &["owner"]).last() > Some(&0);
        nodes.iter().filter(owns).count() == usize::from(shards)
    });
    nodes
}

/// Returns traffic in which the first node has three times the packets of each other one.
fn uneven_traffic(nodes: &[Node]) -> Traffic {
    let Traffic(flows) = Traffic::open(&nodes[0]);
    let map = nodes[0].map_with(Epoch(0), |map| {
        let owns = |node: &Node| map.shards[1..].iter().any(|it| it.owner.unwrap().0 == node.id);
        nodes.iter().all(owns)
    });
    let of_node = |node: &Node| {
        let own: Vec<_> = flows.iter().filter(|it| it.owner_in(&map) == node.id).copied().collect();
        own.into_iter().cycle()
    };
    let mut own: Vec<_> = nodes.iter().map(of_node).collect();
    // The nodes take turns, so that any part of a round has the same shares.
    let turns = [0, 1, 0, 2, 0].into_iter().cycle().take(500);
    Traffic(turns.map(|node| own[node].next().unwrap()).collect())
}

/// Returns the first dry run that has seen enough packets, and the seconds that it has measured.
fn dry_run(traffic: &Traffic, node: &Node) -> (Value, u64) {
    let measure = |seconds: u64| {
        let (_, plan) = node.json(&format!("rebalance --dry-run --measure {seconds}"));
        let rate = |node: &Value| node["now"]["packets_per_s"].as_u64().unwrap();
        let rate: u64 = plan["nodes"].as_array().unwrap().iter().map(rate).sum();
        // A plan ignores fewer than 100 packets per second and node.
        let is_enough = rate >= 400 && rate * seconds >= 4 * traffic.0.len() as u64;
        is_enough.then_some((plan, seconds))
    };
    [1, 2, 4, 8, 16].into_iter().find_map(measure).expect("the sender is too slow")
}

/// Sends a round, and returns the packets of the busiest node, divided by the mean.
fn busiest(traffic: &Traffic, nodes: &[Node]) -> f64 {
    let counts = traffic.send_round(nodes);
    (counts.values().max().unwrap() * nodes.len()) as f64 / traffic.0.len() as f64
}

#[test]
fn a_node_with_three_times_the_load_is_evened_out_without_a_lost_packet() {
    let scratch = tempfile::tempdir().unwrap();
    let nodes = cluster(scratch.path(), 3, "");
    let traffic = uneven_traffic(&nodes);
    let slots = || nodes[0].map_with(Epoch(0), |_| true).slot_to_shard;
    let before = slots();
    traffic.during(&nodes, || {
        let (plan, seconds) = dry_run(&traffic, &nodes[1]);
        assert!(!plan["moves"].as_array().unwrap().is_empty(), "{plan:#}");
        assert_eq!(slots(), before, "a dry run changes nothing");
        let rebalance = format!("rebalance --measure {}", seconds.max(2));
        assert!(printed(&nodes[1], &rebalance).ends_with("done\n"));
    });
    let after = busiest(&traffic, &nodes);
    println!("the busiest node has {after:.2} times the mean");
    assert!(after <= 1.2, "{after}");
    assert_eq!(nodes[0].replicas_agree(3), 200, "each flow has its port");
}

#[test]
#[ignore = "long: .ci/long seeds"]
fn a_cluster_rebalances_by_itself() {
    let scratch = tempfile::tempdir().unwrap();
    let nodes = cluster(scratch.path(), 3, "");
    let traffic = uneven_traffic(&nodes);
    let before = nodes[0].map_with(Epoch(0), |_| true).slot_to_shard;
    traffic.during(&nodes, || {
        printed(&nodes[1], "rebalance --auto on --every 2");
        nodes[0].map_with(Epoch(0), |map| map.slot_to_shard != before && map.moves.is_empty());
    });
    let after = busiest(&traffic, &nodes);
    assert!(after <= 1.2, "{after}");
    printed(&nodes[1], "rebalance --auto off");
    assert!(nodes[1].json("status").1["rebalance_interval_s"].is_null());
}

/// Rebalances three nodes with two shards.
fn add_third_shard(traffic: &Traffic, nodes: &[Node]) {
    let done = traffic.during(nodes, || printed(&nodes[0], "rebalance --measure 1"));
    assert!(done.contains("shard-3: is added on "), "{done}");
    assert_eq!(traffic.send_round(nodes).len(), 3, "each node gets packets");
}

#[test]
fn a_node_without_a_shard_gets_a_new_one_without_a_restart() {
    let scratch = tempfile::tempdir().unwrap();
    let mut nodes = cluster(scratch.path(), 2, "tables = 3");
    let traffic = Traffic::open(&nodes[0]);
    add_third_shard(&traffic, &nodes);
    // A node that joins now begins with the state with which the cluster was formed.
    nodes.push(start_with(scratch.path(), &nodes, "n4", 0, ""));
    nodes[0]
        .map_with(Epoch(0), |map| map.shards.iter().any(|it| it.replicas.contains(&nodes[3].id)));
    assert_eq!(nodes[0].replicas_agree(3), 200, "each flow has its port");
}

#[test]
#[ignore = "long: .ci/long seeds"]
fn durable_nodes_with_spare_tables_return_before_and_after_a_shard_is_added() {
    const KEYS: &str = "tables = 4\ndurability = \"disk\"";
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let restart = |nodes: &mut Vec<Node>| {
        let mut old = nodes.remove(0);
        old.end_by(Signal::TERM);
        nodes.push(start_with(directory, nodes, &old.name, 0, KEYS));
        nodes[0].whole_status_with(|_| true);
    };
    let mut nodes = cluster(directory, 2, KEYS);
    let traffic = Traffic::open(&nodes[0]);
    restart(&mut nodes);
    nodes[0].replicas_agree(3);
    add_third_shard(&traffic, &nodes);
    restart(&mut nodes);
    assert_eq!(nodes[0].replicas_agree(3), 200, "each flow has its port");
}
