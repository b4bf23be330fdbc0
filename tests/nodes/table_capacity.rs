//! Raises the number of entries of a running cluster's shards, with a restart of one node after the
//! other.

use crate::process::{Node, Starting, command, form, join, start};
use crate::sender::Sender;
use crate::settings::{host, refusal, wait_for_replicas};
use rustix::process::Signal;
use std::path::Path;

/// Entries of a shard when the cluster is formed.
const FORMED: &str = "table-capacity = 64";
/// Flows that need more entries.
const FLOWS: u8 = 100;

fn sized(config: &str, capacity: &str) -> String {
    config.replace("table-capacity = 1024", capacity)
}

/// Replaces a node by one with other tables.
fn restart(directory: &Path, nodes: &mut Vec<Node>, capacity: &str) {
    let mut old = nodes.remove(0);
    old.end_by(Signal::TERM);
    let name = old.name.clone();
    let file = format!("{}.toml", old.name);
    let config = sized(&join(directory, &name, &nodes[0].listen), capacity);
    nodes.push(start(directory, &file, &config));
    wait_for_replicas(&nodes[0]);
}

fn capacities(node: &Node) -> Vec<u64> {
    let status = node.status().unwrap();
    status.shards.iter().map(|shard| shard.capacity).filter(|capacity| *capacity > 0).collect()
}

#[test]
fn tables_of_a_running_cluster_grow() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let mut nodes = vec![start(directory, "n1.toml", &sized(&form(directory), FORMED))];
    for name in ["n2", "n3"] {
        let config = sized(&join(directory, name, &nodes[0].listen), FORMED);
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    wait_for_replicas(&nodes[0]);
    let open = Sender::new(&nodes[0]).external_of(host(1));

    let larger = "table-capacity = 4096";
    restart(directory, &mut nodes, larger);
    let small = refusal(&nodes[0], "capacity 2000");
    assert!(small.contains("n2") && small.contains("`table-capacity` to 2000"), "{small}");
    restart(directory, &mut nodes, larger);
    restart(directory, &mut nodes, larger);
    assert_eq!(capacities(&nodes[0]), [64, 64], "room alone changes nothing");

    let (is_done, said) = nodes[1].json("capacity 2000");
    assert!(is_done && said["capacity"] == 2000, "{said:#}");
    // The command waits only for the owners.
    nodes[0].replicas_agree(3);
    for node in &nodes {
        assert_eq!(capacities(node), [2000, 2000]);
        assert_eq!(Sender::new(node).external_of(host(1)), open, "an open flow goes on");
    }
    let mut sender = Sender::new(&nodes[2]);
    for number in 2..FLOWS {
        assert!(sender.external_of(host(number)).port > 0);
    }
    let entries: u64 = nodes[0].status().unwrap().shards.iter().map(|shard| shard.entries).sum();
    assert!(entries > 128, "{entries} entries did not fit before");
    nodes[0].replicas_agree(3);

    let lower = refusal(&nodes[0], "capacity 1000");
    assert!(lower.contains("only grow"), "{lower}");
    let config = sized(&join(directory, "n4", &nodes[0].listen), FORMED);
    let told =
        Starting::new(directory, "n4.toml", command(directory, "n4.toml", &config)).refused();
    assert!(told.contains("2000") && told.contains("table-capacity"), "{told}");
}
