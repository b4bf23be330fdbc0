//! Kills all nodes of a cluster at once. With durability `disk` the cluster keeps everything that
//! it acknowledged. With `memory` the state is lost, and the nodes report that.

use crate::process::{CLUSTER, Node, Starting, TIMEOUT, command, form, join, own_address, ready};
use crate::sender::Sender;
use nearstate_placement::messages::api::{Request, ShardRole};
use nearstate_store::{Endpoint, Epoch, NodeId};
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

const FLOWS: u16 = 40;

/// Directory, address and durability of the nodes of a test.
struct Place {
    directory: tempfile::TempDir,
    address: String,
    durability: &'static str,
}

impl Place {
    fn new(durability: &'static str) -> Self {
        Self { directory: tempfile::tempdir().unwrap(), address: own_address(), durability }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    /// The command that runs a node with this configuration.
    fn command(&self, name: &str, config: &str) -> Command {
        let more = format!(
            "durability = \"{}\"\n[timing]\nheartbeat-ms = 100\nelection-min-ms = 1000\n\
             election-max-ms = 1500\nlease-ms = 1000\n[chain]\n",
            self.durability
        );
        let config = config.replace("127.0.0.1:0", &format!("{}:0", self.address));
        command(self.path(), &format!("{name}.toml"), &config.replacen("[chain]\n", &more, 1))
    }

    fn form(&self) -> Command {
        self.command("n1", &form(self.path()))
    }

    fn join(&self, name: &str, seed: &str) -> Command {
        self.command(name, &join(self.path(), name, seed))
    }

    fn ready(&self, name: &str, child: Child) -> Node {
        ready(self.path(), &format!("{name}.toml"), child)
    }
}

/// Waits until every shard has an owner and this many voters without lag. Returns the number of
/// entries in all flow shards.
fn settle(nodes: &[Node], voters: usize) -> u64 {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut owned = BTreeMap::new();
        let mut seen = Vec::new();
        for node in nodes {
            let Some(report) = node.status() else { continue };
            for shard in report.shards {
                let settled =
                    shard.voters.len() == voters && shard.lag.iter().all(|(_, lag)| *lag == 0);
                if shard.role == ShardRole::Owner && settled {
                    owned.insert(shard.shard, shard.entries);
                }
                seen.push((node.id, shard.shard, shard.role, shard.voters, shard.lag));
            }
        }
        if owned.len() == 3 {
            return owned.values().sum();
        }
        assert!(Instant::now() < deadline, "never settled: {seen:?}");
        // Waits for a newer map, up to the timeout.
        nodes[0].try_ask(&Request::GetMap { newer_than: Epoch(u64::MAX - 1), wait_ms: 200 });
    }
}

/// Sends a packet of each flow through a node. Returns the external endpoints.
fn send(node: &Node, flows: impl Iterator<Item = u16>) -> BTreeMap<u16, Endpoint> {
    let mut sender = Sender::new(node);
    let inside = |flow| Endpoint::v4([10, 0, 0, 1], 2000 + flow);
    flows.map(|flow| (flow, sender.external_of(inside(flow)))).collect()
}

/// Starts three nodes, and opens some flows.
fn three(place: &Place) -> (Vec<Node>, BTreeMap<u16, Endpoint>) {
    let mut nodes = vec![place.ready("n1", place.form().spawn().unwrap())];
    for name in ["n2", "n3"] {
        let child = place.join(name, &nodes[0].listen).spawn().unwrap();
        nodes.push(place.ready(name, child));
    }
    settle(&nodes, 3);
    let sources = send(&nodes[0], 0..FLOWS);
    assert_eq!(sources.len(), usize::from(FLOWS));
    (nodes, sources)
}

/// Sends SIGKILL to all nodes before one of them can react.
fn kill_all(nodes: Vec<Node>) -> Vec<(NodeId, String)> {
    let known = nodes.iter().map(|node| (node.id, node.listen.clone())).collect();
    for node in &nodes {
        node.signal(Signal::KILL);
    }
    drop(nodes);
    known
}

/// Starts all nodes at once, because none becomes ready without the others.
fn start_again(place: &Place, seed: &str) -> Vec<Node> {
    let commands =
        [("n1", place.form()), ("n2", place.join("n2", seed)), ("n3", place.join("n3", seed))];
    let children = commands.map(|(name, mut command)| (name, command.spawn().unwrap()));
    children.into_iter().map(|(name, child)| place.ready(name, child)).collect()
}

#[test]
fn a_durable_cluster_keeps_all_acknowledged_state_when_all_nodes_are_killed() {
    let place = Place::new("disk");
    let (nodes, sources) = three(&place);
    let entries = settle(&nodes, 3);
    assert!(entries >= u64::from(FLOWS), "{entries}");
    let known = kill_all(nodes);

    // A node with another seed is refused: it would steer packets to other slots than its log has.
    let config = join(place.path(), "n2", &known[0].1);
    let other = format!("steer-seed = 9\n{config}");
    let refused = place.command("n2", &other).output().unwrap();
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(said.contains("`steer-seed` had other values"), "{said}");

    let nodes = start_again(&place, &known[0].1);
    let again: Vec<_> = nodes.iter().map(|node| (node.id, node.listen.clone())).collect();
    assert_eq!(again, known, "the nodes keep their ids and addresses");
    assert_eq!(settle(&nodes, 3), entries);
    // Flows keep their translation, through another node and in another order.
    assert_eq!(send(&nodes[1], (0..FLOWS).rev()), sources);
    let more = send(&nodes[2], FLOWS..FLOWS + 5);
    assert!(more.values().all(|source| !sources.values().any(|old| old == source)), "{more:?}");

    // A node with damaged files comes back under a new id.
    let known = kill_all(nodes);
    let home = place.path().join(format!("{CLUSTER}.n3.disk"));
    for entry in std::fs::read_dir(home.join("shard-1")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "segment") {
            let mut bytes = std::fs::read(&path).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            std::fs::write(&path, bytes).unwrap();
        }
    }
    let nodes = start_again(&place, &known[0].1);
    assert_eq!((nodes[0].id, nodes[1].id), (known[0].0, known[1].0));
    assert!(nodes[2].id > NodeId(3), "a damaged memory came back under its old id");
    assert!(home.with_extension("disk.damaged").join("shard-1").exists());
    settle(&nodes, 3);
    assert_eq!(send(&nodes[2], 0..FLOWS), sources);
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.as_ref().unwrap().path();
        let name = entry.unwrap().file_name();
        if path.is_dir() {
            copy(&path, &to.join(name));
        } else {
            std::fs::copy(&path, to.join(name)).unwrap();
        }
    }
}

/// One node gets an old backup, and another one has missed the newest flows. Together they would be
/// a majority without these flows.
#[test]
fn a_node_with_an_older_copy_of_its_files_does_not_vote_and_joins_anew() {
    let place = Place::new("disk");
    let (mut nodes, mut sources) = three(&place);
    let seed = nodes[0].listen.clone();
    let home = place.path().join(format!("{CLUSTER}.n3.disk"));
    let backup = place.path().join("backup");
    assert_eq!(nodes[2].end_by(Signal::TERM), Some(0));
    copy(&home, &backup);
    nodes[2] = place.ready("n3", place.join("n3", &seed).spawn().unwrap());
    settle(&nodes, 3);
    assert_eq!(nodes.remove(1).end_by(Signal::TERM), Some(0));
    sources.extend(send(&nodes[0], FLOWS..2 * FLOWS));
    kill_all(nodes);
    std::fs::remove_dir_all(&home).unwrap();
    std::fs::rename(&backup, &home).unwrap();

    // The witness starts first, because a returning node waits only a second for its answer.
    let second = place.ready("n2", place.join("n2", &seed).spawn().unwrap());
    // The node ends with this test, even if it never becomes ready.
    let config = join(place.path(), "n3", &seed);
    let config = config.replacen("name =", "end-with-stdin = true\nname =", 1);
    let third = place.command("n3", &config).stdin(Stdio::piped()).spawn().unwrap();
    let is_outdated = |node: &serde_json::Value| node["counters"]["files_outdated"] == 1;
    let (well, said) = WAIT.until_answer(
        || second.json("status"),
        |(_, said)| said["nodes"].as_array().unwrap().iter().any(is_outdated),
    );
    assert!(!well && said["shards_without_majority"] != serde_json::json!([]), "{said:#}");
    let first = place.ready("n1", place.form().spawn().unwrap());
    let nodes = [first, second, place.ready("n3", third)];
    assert!(nodes[2].id > NodeId(3), "it came back under its old id");
    assert!(home.with_extension("disk.damaged").join("identity").exists());
    settle(&nodes, 3);
    assert_eq!(send(&nodes[1], 0..2 * FLOWS), sources);
}

#[test]
fn a_cluster_in_memory_reports_the_loss_when_all_nodes_are_killed() {
    let place = Place::new("memory");
    let (nodes, _) = three(&place);
    let known = kill_all(nodes);
    // n1 waits, because the other members may still have the state.
    let waiting = Starting::new(place.path(), "n1.toml", place.form());
    let said = waiting.says("forms no cluster, because one may exist");
    for (_, address) in &known[1..] {
        assert!(said.contains(&format!("{address} was a member and has not come back")), "{said}");
    }
    drop(waiting);
    let refused = place.join("n2", &known[0].1).output().unwrap();
    let said = String::from_utf8(refused.stderr).unwrap();
    assert!(said.contains("form it anew"), "{said}");
    // The remedy in the message works.
    std::fs::remove_file(place.path().join(format!("{CLUSTER}.n1.formed"))).unwrap();
    let anew = place.ready("n1", place.form().spawn().unwrap());
    assert_eq!(settle(std::slice::from_ref(&anew), 1), 0, "state came from nowhere");
}
