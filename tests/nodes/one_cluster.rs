//! Nodes find their cluster and form no second one, whatever fails while they start and wherever
//! they return.

use crate::life::settled;
use crate::process::{Node, PROGRAM, Starting, TIMEOUT, command, form, join, own_address};
use crate::sender::Sender;
use crate::settings::{edit, refusal};
use nearstate_placement::Map;
use nearstate_placement::messages::api::Request;
use nearstate_store::{Endpoint, Epoch, NodeId};
use rustix::process::Signal;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Instant;

/// Three nodes with separate directories and ports, as on three hosts.
struct Hosts {
    scratch: tempfile::TempDir,
    address: String,
    /// The port of each node.
    ports: [u16; 3],
    /// Further keys for all nodes.
    keys: &'static str,
    /// Holds each node's `directory`, if that is in memory. Its `state-directory` is not.
    memory: Option<tempfile::TempDir>,
}

impl Hosts {
    fn new() -> Self {
        let scratch = tempfile::tempdir().unwrap();
        Self { scratch, address: own_address(), ports: [7001, 7002, 7003], keys: "", memory: None }
    }

    fn durable() -> Self {
        Self { keys: "durability = \"disk\"\n", ..Self::new() }
    }

    fn containers() -> Self {
        Self { memory: Some(tempfile::tempdir_in("/dev/shm").unwrap()), ..Self::new() }
    }

    fn memory(&self, node: u16) -> Option<PathBuf> {
        self.memory.as_ref().map(|memory| memory.path().join(node.to_string()))
    }

    /// Gives a node that has ended a new container with its old volume.
    fn empty_memory(&self, node: u16) {
        std::fs::remove_dir_all(self.memory(node).unwrap()).unwrap();
    }

    /// Runs `nearstate start-anew` with the configuration of a node's last start.
    fn start_anew(&self, node: u16) -> Output {
        let config = self.directory(node).join(format!("n{node}.toml"));
        Command::new(PROGRAM).args(["start-anew", "--config"]).arg(config).output().unwrap()
    }

    fn directory(&self, node: u16) -> PathBuf {
        let directory = self.scratch.path().join(node.to_string());
        std::fs::create_dir_all(&directory).unwrap();
        directory
    }

    fn listen(&self, node: u16) -> String {
        format!("{}:{}", self.address, self.ports[usize::from(node) - 1])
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
        let line = |directory: &PathBuf| format!(" directory = \"{}\"", directory.display());
        config
            .replace("127.0.0.1:0", &self.listen(node))
            .replace(&line(&directory), &line(self.memory(node).as_ref().unwrap_or(&directory)))
            .replacen("[chain]\n", &format!("{}{timing}", self.keys), 1)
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

/// When all nodes restart, the last one may end only after founders have decided to join it.
#[test]
fn founders_give_up_a_join_if_the_last_member_ends_meanwhile() {
    let hosts = Hosts::new();
    let [first, second, third] = hosts.three();
    let before = lineage(&third);
    kill_all([first, second]);
    let second_founder = hosts.config(2).replace("join = { ", "form = { shards = 2, ");
    assert_ne!(second_founder, hosts.config(2));
    let start_founders = || [hosts.start(1), hosts.start_with(2, &second_founder)];
    // Without a majority n3 admits neither of them.
    let founders = start_founders();
    for founder in &founders {
        founder.says("not let in yet");
    }
    kill_all([third]);
    let third = hosts.start(3);
    for founder in founders {
        let said = founder.refused();
        assert!(said.contains("none of its `seeds` has let this node into the cluster"), "{said}");
    }
    // A service manager starts them again.
    let [first, second] = start_founders();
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

    // The node at the address of n1 has its name and id, but is not that member.
    let (_, status) = second.json("status");
    assert!(status["nodes"][0]["shards"].as_array().is_none_or(Vec::is_empty), "{status:#}");
    let hashes = second.printed("store hash --shard 1");
    assert!(!hashes.lines().any(|it| it.starts_with("shard-1  n1")), "{hashes}");
    let [file, backup] = ["settings", "backup"].map(|name| hosts.scratch.path().join(name));
    edit(&alone, &file, "out any", "out udp");
    for words in
        [format!("config apply {}", file.display()), format!("backup {}", backup.display())]
    {
        assert!(refusal(&alone, &words).contains("its cluster has stopped"), "{words}");
    }

    // With the right configuration n1 joins.
    drop(alone);
    let again = hosts.start(1).ready();
    assert_eq!(lineage(&again), lineage(&second));
    second.map_with(Epoch(0), |map| map.alive().any(|member| member.id == again.id));
    for node in [&again, &second] {
        // The node asks all members for this report, so it has heard from n1 afterwards.
        assert!(node.run("upgrade status").status.success());
        let (_, status) = node.json("status");
        assert!(status["other_cluster"].is_null(), "{status:#}");
    }
}

fn kill_all<const N: usize>(nodes: [Node; N]) {
    nodes.iter().for_each(|node| node.signal(Signal::KILL));
}

/// Waits until the map has these nodes at their present addresses.
fn wait_for_addresses(nodes: &[&Node]) {
    let has = |map: &Map, node: &Node| {
        map.member(node.id).is_some_and(|member| member.address.to_string() == node.listen)
    };
    nodes[0].map_with(Epoch(0), |map| nodes.iter().all(|node| has(map, node)));
}

#[test]
fn a_durable_cluster_returns_at_other_addresses_with_its_flows() {
    let mut hosts = Hosts::durable();
    let nodes = hosts.three();
    let ids = nodes.each_ref().map(|node| node.id);
    let host = Endpoint::v4([10, 0, 0, 1], 2000);
    let external = Sender::new(&nodes[0]).external_of(host);
    kill_all(nodes);

    // One node returns alone, so no majority records its address before it moves again.
    hosts.ports = [7011, 7012, 7013];
    kill_all([hosts.start(3).ready()]);

    // A majority returns: n3 at the old address of n2, and n2 at that of n1. The old address of n3
    // is silent.
    let _silent = std::net::TcpListener::bind((&*hosts.address, 7003)).unwrap();
    hosts.ports = [7021, 7001, 7002];
    let [third, second] = [3, 2].map(|node| hosts.start(node)).map(Starting::ready);
    wait_for_addresses(&[&second, &third]);
    assert_eq!(Sender::new(&third).external_of(host), external);

    let first = hosts.start(1).ready();
    assert_eq!([first.id, second.id, third.id], ids, "they are the same members");
    wait_for_addresses(&[&first, &second, &third]);
    assert_eq!(Sender::new(&first).external_of(host), external);
}

/// n1 has no seeds, and the others know only n1. It returns last.
fn start_with_one_seed(hosts: &Hosts) -> [Node; 3] {
    let start = |node| {
        let others = [2, 3].map(|other| format!("\"{}\"", hosts.listen(other)));
        let config = hosts.config(node).replace(&format!(", seeds = [{}]", others.join(", ")), "");
        let config =
            others.iter().fold(config, |all, other| all.replace(&format!(", {other}"), ""));
        hosts.start_with(node, &config)
    };
    [3, 2, 1].map(start).map(Starting::ready)
}

#[test]
fn durable_nodes_find_each_other_through_one_seed() {
    let mut hosts = Hosts::durable();
    kill_all(hosts.three());
    hosts.ports = [7011, 7012, 7013];
    let [third, second, first] = start_with_one_seed(&hosts);
    wait_for_addresses(&[&third, &second, &first]);
}

#[test]
fn a_copy_of_a_running_node_does_not_start_at_another_address() {
    let mut hosts = Hosts::durable();
    let nodes = hosts.three();
    // The original stands still, so that the copy is whole.
    nodes[2].signal(Signal::STOP);
    let [original, copy] = [hosts.directory(3), hosts.scratch.path().join("copy")];
    assert!(Command::new("cp").arg("-a").args([&original, &copy]).status().unwrap().success());
    nodes[2].signal(Signal::CONT);
    hosts.ports[2] = 7013;
    let config = hosts.config(3).replace(original.to_str().unwrap(), copy.to_str().unwrap());
    let twin = Starting::new(&copy, "n3.toml", command(&copy, "n3.toml", &config));
    twin.says(&format!("still answers at {}", nodes[2].listen));
}

#[test]
fn a_cluster_in_memory_forms_again_in_new_containers_at_other_addresses() {
    let mut hosts = Hosts::containers();
    let nodes = hosts.three();
    let before = lineage(&nodes[0]);
    kill_all(nodes);
    (1..=3).for_each(|node| hosts.empty_memory(node));
    // Another cluster has the old address of n1, and n3 gets that of n2.
    let elsewhere = tempfile::tempdir().unwrap();
    let other = form(elsewhere.path()).replace("\"test\"", "\"other\"");
    let other = other.replace("127.0.0.1:0", &hosts.listen(1));
    let _other = crate::process::start(elsewhere.path(), "n1.toml", &other);
    hosts.ports = [7011, 7012, 7002];
    let nodes = start_with_one_seed(&hosts);
    let after = lineage(&nodes[0]);
    assert_ne!(after, before);
    assert!(nodes.iter().all(|node| lineage(node) == after), "they are one cluster");
}

#[test]
fn a_founder_in_a_new_container_starts_anew_only_if_an_operator_says_so() {
    let hosts = Hosts::containers();
    let nodes = hosts.three();
    let refused = hosts.start_anew(1);
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(!refused.status.success() && said.contains("as a member of a cluster"), "{said}");
    let before = lineage(&nodes[0]);
    kill_all(nodes);
    let waits = || {
        hosts.empty_memory(1);
        let first = hosts.start(1);
        let said = first.says("was a member and has not come back");
        assert!(said.contains("`nearstate start-anew`"), "{said}");
        first
    };

    // The ports of the others refuse connections, as they would behind a firewall.
    let first = waits();
    assert!(hosts.start_anew(1).status.success());
    let first = first.ready();
    assert_ne!(lineage(&first), before);
    let second = hosts.start(2).ready();
    assert_eq!(lineage(&second), lineage(&first));
    settled(&first, 2);
    kill_all([first, second]);

    // The permission has ended. An operator may also remove the mark.
    drop(waits());
    std::fs::remove_file(hosts.memory(1).unwrap().join("test.n1.joined")).unwrap();
    assert_eq!(hosts.start(1).ready().id, NodeId(1));
}

#[test]
fn a_node_with_its_state_on_a_disk_does_not_start_anew() {
    let hosts = Hosts::durable();
    kill_all([hosts.start(1).ready()]);
    let refused = hosts.start_anew(1);
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(!refused.status.success() && said.contains("test.n1.disk"), "{said}");
}
