//! Nodes form no second cluster, whatever fails while they start.

use crate::life::settled;
use crate::process::{Node, PROGRAM, Starting, TIMEOUT, command, form, join, own_address};
use crate::sender::Sender;
use nearstate_placement::Map;
use nearstate_placement::messages::api::Request;
use nearstate_store::{Endpoint, Epoch, NodeId};
use rustix::process::Signal;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

/// Three nodes with separate directories and ports, as on three hosts.
struct Hosts {
    scratch: tempfile::TempDir,
    address: String,
}

impl Hosts {
    fn new() -> Self {
        Self { scratch: tempfile::tempdir().unwrap(), address: own_address() }
    }

    fn directory(&self, node: u16) -> PathBuf {
        let directory = self.scratch.path().join(node.to_string());
        std::fs::create_dir_all(&directory).unwrap();
        directory
    }

    fn listen(&self, node: u16) -> String {
        format!("{}:{}", self.address, 7000 + node)
    }

    /// The configuration of a node. n1 forms the cluster, and every node has the others as seeds.
    fn config(&self, node: u16) -> String {
        let directory = self.directory(node);
        let others = (1..=3).filter(|other| *other != node).map(|other| self.listen(other));
        let others = others.map(|other| format!("\"{other}\"")).collect::<Vec<_>>().join(", ");
        let config = if node == 1 {
            form(&directory).replace("shards = 2", &format!("shards = 2, seeds = [{others}]"))
        } else {
            join(&directory, &format!("n{node}"), "?").replace("\"?\"", &others)
        };
        // With long timeouts, owners keep their shards on a busy machine.
        let timing = "[timing]\nheartbeat-ms = 100\nelection-min-ms = 1000\n\
                      election-max-ms = 1500\nlease-ms = 1000\n[chain]\n";
        config.replace("127.0.0.1:0", &self.listen(node)).replacen("[chain]\n", timing, 1)
    }

    fn start(&self, node: u16) -> Starting {
        self.start_with(node, &self.config(node))
    }

    fn start_with(&self, node: u16, config: &str) -> Starting {
        let directory = self.directory(node);
        let file = format!("n{node}.toml");
        Starting::new(&directory, &file, command(&directory, &file, config))
    }

    /// Starts a cluster of three nodes, which survives the loss of one.
    fn three(&self) -> [Node; 3] {
        let nodes = [1, 2, 3].map(|node| self.start(node).ready());
        settled(&nodes[0], 3);
        nodes
    }

    /// Removes all files of a node, as an operator does for a fresh start.
    fn wipe(&self, node: u16) {
        std::fs::remove_dir_all(self.directory(node)).unwrap();
    }
}

fn lineage(node: &Node) -> u64 {
    node.map_with(Epoch(0), Map::is_formed).lineage
}

#[test]
fn a_founder_without_marker_files_waits_for_silent_members() {
    let hosts = Hosts::new();
    let [mut first, second, third] = hosts.three();
    let before = lineage(&second);
    assert_eq!(first.end_by(Signal::KILL), None);
    hosts.wipe(1);
    // Stopped processes stand for a network link that is not up yet.
    for node in [&second, &third] {
        node.signal(Signal::STOP);
    }
    let again = hosts.start(1);
    again.says("forms no cluster, because one may exist");
    for node in [&second, &third] {
        node.signal(Signal::CONT);
    }
    let again = again.ready();
    assert_eq!((again.id > NodeId(3), lineage(&again)), (true, before));
}

#[test]
fn a_founder_forms_no_cluster_beside_nodes_with_another_key() {
    let hosts = Hosts::new();
    let key = |name: &str| {
        let path = hosts.scratch.path().join(name);
        assert!(Command::new(PROGRAM).arg("key").arg(&path).output().unwrap().status.success());
        format!("key-file = \"{}\"\nlisten =", path.display())
    };
    let old = key("old.key");
    let new = key("new.key");
    // A cluster with another key runs at the address of n2.
    let [own, other] = [1, 2].map(|node| hosts.directory(node).display().to_string());
    let member = hosts.config(1).replace(&hosts.listen(1), &hosts.listen(2)).replace(&own, &other);
    let member = member.replace("listen =", &new);
    let _member = hosts.start_with(2, &member).ready();
    let founder = hosts.config(1);
    let other_key = hosts.start_with(1, &founder.replace("listen =", &old));
    let said = other_key.refused();
    assert!(said.contains("it has another key"), "{said}");
    assert!(said.contains("forms no cluster, because one may exist"), "{said}");
}

#[test]
fn a_cluster_in_memory_forms_again_when_all_its_nodes_restart() {
    let hosts = Hosts::new();
    let nodes = hosts.three();
    let before = lineage(&nodes[0]);
    nodes.iter().for_each(|node| node.signal(Signal::KILL));
    drop(nodes);
    // n3 is missing, and may still have the state.
    let first = hosts.start(1);
    let second = hosts.start(2);
    first.says(&format!("n3 at {} was a member and has not come back", hosts.listen(3)));
    let third = hosts.start(3);
    let nodes = [first, second, third].map(Starting::ready);
    let after = lineage(&nodes[0]);
    assert_ne!(after, before);
    assert!(nodes.iter().all(|node| lineage(node) == after), "they are one cluster");
}

#[test]
fn a_lone_node_in_memory_forms_again_after_a_crash() {
    let hosts = Hosts::new();
    let mut node = hosts.start(1).ready();
    let before = lineage(&node);
    assert_eq!(node.end_by(Signal::KILL), None);
    let again = hosts.start(1);
    again.says("its flows are lost");
    assert_ne!(lineage(&again.ready()), before);
}

#[test]
fn a_founder_with_wait_for_majority_waits_for_most_of_the_named_nodes() {
    let hosts = Hosts::new();
    let careful = hosts.config(1).replace("seeds =", "wait-for-majority = true, seeds =");
    let first = hosts.start_with(1, &careful);
    first.says("1 of the 3 nodes that `start.form` names, and 2 are needed");
    let second = hosts.start(2);
    let first = first.ready();
    let second = second.ready();
    assert_eq!((first.id, lineage(&first)), (NodeId(1), lineage(&second)));
}

/// Waits until a node reports another cluster with the same name. Returns whether the other one
/// serves.
fn other_serves(node: &Node) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let (is_well, status) = node.json("status");
        if let Some(serves) = status["other_cluster"]["serves"].as_bool() {
            assert!(!is_well, "{status}");
            return serves;
        }
        assert!(Instant::now() < deadline, "it never meets the other one: {status}");
        // Waits for a newer map, up to the timeout.
        node.try_ask(&Request::GetMap { newer_than: Epoch(u64::MAX - 1), wait_ms: 500 });
    }
}

#[test]
fn when_two_clusters_meet_the_larger_one_serves_and_both_report_it() {
    let hosts = Hosts::new();
    let [mut first, second, third] = hosts.three();
    assert_eq!(first.end_by(Signal::KILL), None);
    // The operator sets n1 up again, and forgets the seeds.
    hosts.wipe(1);
    let config = hosts.config(1);
    let (before, rest) = config.split_once(", seeds = [").unwrap();
    let (_, after) = rest.split_once(']').unwrap();
    let alone = hosts.start_with(1, &format!("{before}{after}")).ready();
    assert_ne!(lineage(&alone), lineage(&second));
    assert!(other_serves(&alone), "it is alone");
    assert!(!other_serves(&second) && !other_serves(&third), "they are two");

    let web = Endpoint::v4([192, 0, 2, 1], 53);
    let host = Endpoint::v4([10, 0, 0, 1], 2000);
    let mut sender = Sender::new(&alone);
    let deadline = Instant::now() + TIMEOUT;
    let is_refused = |(name, _): &(String, u64)| name == "drop:other-cluster";
    while !alone.status().unwrap().counters.iter().any(is_refused) {
        assert!(Instant::now() < deadline, "it goes on serving");
        sender.be_refused(web, host);
    }
    Sender::new(&second).external_of(host);
    // With the right configuration n1 joins.
    drop(alone);
    let again = hosts.start(1).ready();
    assert_eq!(lineage(&again), lineage(&second));
}
