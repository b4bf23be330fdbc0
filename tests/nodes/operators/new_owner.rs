//! Commands outlast the death of an owner.

use crate::process::Node;
use crate::tenants::rig::{Wire, apply, cluster, tenant};
use nearstate_store::Epoch;
use rustix::process::Signal;
use std::process::Stdio;

pub(super) const SERVICE: &str = "[chain]\nfunctions = ['firewall', 'nat', 'load-balancer']\n\
    nat.addresses = ['198.19.0.0/28']\n[[chain.load_balancer.service]]\nprotocol = 'udp'\n\
    address = '198.19.9.9:53'\nbackends = [{ endpoint = '10.0.0.9:53' }]\n";

/// Starts all commands at once. Each must succeed without a gap in its report.
fn all_succeed(node: &Node, commands: &[&str]) {
    let spawn = |words| node.command(words).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let running = Vec::from_iter(commands.iter().map(|words| spawn(words).unwrap()));
    for (words, running) in commands.iter().zip(running) {
        let output = running.wait_with_output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success() && !said.contains("no owner answers"), "{words}: {said}");
    }
}

#[test]
fn lists_and_changes_wait_for_the_next_owner() {
    for shard in [0, 1] {
        let directory = tempfile::tempdir().unwrap();
        let mut nodes = cluster(directory.path(), 3, "");
        let file = directory.path().join("file");
        std::fs::write(&file, SERVICE).unwrap();
        all_succeed(&nodes[0], &[&format!("config apply {}", file.display())]);
        apply(&nodes[0], &tenant(1));
        Wire::new(&nodes[0]).exchange(0);
        std::fs::write(&file, tenant(2)).unwrap();

        let map = nodes[0].map_with(Epoch(0), |map| map.shards[shard].owner.is_some());
        nodes.retain(|node| Some(node.id) != map.shards[shard].owner.map(|(id, _)| id));
        let commands = [
            "nat mappings",
            "nat subscribers",
            "nat pools",
            "backends",
            "tenant list",
            "watch flows --once",
            &format!("tenant apply {}", file.display()),
        ];
        all_succeed(&nodes[0], &commands);
    }
}

#[test]
fn a_file_without_a_version_is_applied_once_beside_a_frozen_owner() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = cluster(directory.path(), 3, "");
    let file = directory.path().join("file");
    std::fs::write(&file, SERVICE).unwrap();
    let map = nodes[0].map_with(Epoch(0), |map| map.shards[0].owner.is_some());
    nodes.sort_by_key(|node| Some(node.id) == map.shards[0].owner.map(|(id, _)| id));
    nodes[2].signal(Signal::STOP);
    all_succeed(&nodes[0], &[&format!("config apply {}", file.display())]);
    assert_eq!(nodes[0].json("config history").1["versions"].as_array().unwrap().len(), 2);
}
