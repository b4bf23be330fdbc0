//! Adds shards to a running cluster, with a restart of one node after the other.

use crate::process::{Node, form, join, start};
use crate::sender::Sender;
use crate::settings::{host, refusal, wait_for_replicas};
use nearstate_placement::Map;
use nearstate_store::Epoch;
use rustix::process::Signal;
use std::path::Path;

/// Flows that are open before the cluster grows, and as many that begin afterwards.
const FLOWS: u8 = 40;

/// Ends a node and starts it again. With its state in memory it joins, otherwise it returns.
fn restart(directory: &Path, nodes: &mut Vec<Node>, durability: &str) {
    let mut old = nodes.remove(0);
    old.end_by(Signal::TERM);
    let name = old.name.clone();
    let file = format!("{}.toml", old.name);
    let config = durable(&join(directory, &name, &nodes[0].listen), durability);
    nodes.push(start(directory, &file, &config));
    wait_for_replicas(&nodes[0]);
}

fn durable(config: &str, durability: &str) -> String {
    config.replacen("[chain]", &format!("durability = \"{durability}\"\n[chain]"), 1)
}

fn is_level(map: &Map) -> bool {
    let counts = map.slot_counts();
    map.moves.is_empty() && counts[1..].iter().all(|count| *count == 16)
}

fn grows(durability: &str) {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let mut nodes = vec![start(directory, "n1.toml", &durable(&form(directory), durability))];
    for name in ["n2", "n3"] {
        let config = durable(&join(directory, name, &nodes[0].listen), durability);
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    wait_for_replicas(&nodes[0]);
    let mut sender = Sender::new(&nodes[0]);
    let open: Vec<_> = (1..=FLOWS).map(|number| sender.external_of(host(number))).collect();

    let (_, ordered) = nodes[0].json("shards 4");
    assert_eq!((&ordered["shards"], &ordered["wanted"]), (&2.into(), &4.into()), "{ordered:#}");
    assert_eq!(ordered["to_restart"].as_array().unwrap().len(), 3, "{ordered:#}");
    for _ in 0..3 {
        let (_, waits) = nodes[2].json("shards");
        assert_eq!(waits["shards"], 2, "{waits:#}");
        restart(directory, &mut nodes, durability);
    }
    let map = nodes[0].map_with(Epoch(0), is_level);
    assert_eq!(map.flow_shards(), 4);

    // A node that starts now begins with the state with which the cluster was formed.
    restart(directory, &mut nodes, durability);
    for node in &nodes {
        let mut sender = Sender::new(node);
        for (number, external) in (1..=FLOWS).zip(&open) {
            assert_eq!(sender.external_of(host(number)), *external, "{}", node.name);
        }
    }
    let mut sender = Sender::new(&nodes[2]);
    for number in FLOWS + 1..=2 * FLOWS {
        assert!(sender.external_of(host(number)).port > 0);
    }
    wait_for_replicas(&nodes[0]);
    nodes[0].replicas_agree(3);
    let fewer = refusal(&nodes[0], "shards 3");
    assert!(fewer.contains("only gets more"), "{fewer}");
}

#[test]
fn a_running_cluster_gets_more_shards() {
    grows("memory");
}

#[test]
fn a_running_cluster_with_disks_gets_more_shards() {
    grows("disk");
}
