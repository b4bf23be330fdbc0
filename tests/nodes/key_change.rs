//! An operator changes the key of a running cluster. No packet is lost, and no owner changes.

use crate::life::settled;
use crate::process::{Node, PROGRAM, TIMEOUT, form, join, start};
use crate::sender::Sender;
use nearstate_placement::Map;
use nearstate_store::{Endpoint, NodeId, ShardId, Term};
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;

/// Flows that are open at the same time.
const FLOWS_MAX: usize = 3000;
/// Rounds of packets after each step.
const ROUNDS: usize = 30;

/// Sends packets through all nodes until it is told to stop.
struct Traffic {
    stop: Arc<AtomicBool>,
    /// One message for each round in which every packet has left.
    rounds: Receiver<()>,
    thread: JoinHandle<()>,
}

impl Traffic {
    /// In each round, every node gets the first packet of a new flow, and a packet of an older one
    /// that another node has opened.
    fn start(nodes: &[Node]) -> Self {
        let mut senders: Vec<Sender> = nodes.iter().map(Sender::new).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let (done, rounds) = channel();
        let is_over = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut flows: Vec<(Endpoint, Endpoint)> = Vec::new();
            for round in 0_usize.. {
                if is_over.load(Ordering::Relaxed) {
                    return;
                }
                for (at, sender) in senders.iter_mut().enumerate() {
                    if flows.len() < FLOWS_MAX {
                        let [high, low] = (flows.len() as u16).to_be_bytes();
                        let inside = Endpoint::v4([10, 0, high, low], 2000);
                        flows.push((inside, sender.send(inside).expect("a new flow is refused")));
                    }
                    let (inside, external) = flows[(round * 7 + at) % flows.len()];
                    assert_eq!(sender.send(inside), Ok(external), "round {round}");
                }
                let _ = done.send(());
            }
        });
        Self { stop, rounds, thread }
    }

    fn goes_on(&self) {
        // Rounds before this moment do not count.
        self.rounds.try_iter().for_each(drop);
        for _ in 0..ROUNDS {
            self.rounds.recv_timeout(TIMEOUT).expect("the traffic has stopped");
        }
    }

    fn end(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
    }
}

fn try_key(words: &str, file: &Path) -> Output {
    Command::new(PROGRAM).arg("key").args(words.split_whitespace()).arg(file).output().unwrap()
}

/// Runs `nearstate key` and returns its output.
fn key(words: &str, file: &Path) -> String {
    let output = try_key(words, file);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn owners(map: &Map) -> Vec<(ShardId, Option<(NodeId, Term)>)> {
    map.shards.iter().map(|shard| (shard.shard, shard.owner)).collect()
}

/// Three hosts, and the operator's copy of the key file.
struct Operator {
    scratch: tempfile::TempDir,
    file: PathBuf,
}

impl Operator {
    fn new() -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let file = scratch.path().join("operator.key");
        key("", &file);
        Self { scratch, file }
    }

    fn copy_to(&self, names: &[&str]) {
        for name in names {
            std::fs::copy(&self.file, self.scratch.path().join(format!("{name}.key"))).unwrap();
        }
    }

    fn start(&self, name: &str, config: &str) -> Node {
        let directory = self.scratch.path();
        // With long timeouts, owners keep their shards on a busy machine.
        let timing = "[timing]\nheartbeat-ms = 100\nelection-min-ms = 2000\n\
                      election-max-ms = 3000\nlease-ms = 2000\n[chain]\n";
        let key_file = format!("key-file = \"{}/{name}.key\"\nlisten =", directory.display());
        let config = config.replace("table-capacity = 1024", "table-capacity = 16384");
        let config = config.replace("listen =", &key_file).replacen("[chain]\n", timing, 1);
        let mut node = start(directory, &format!("{name}.toml"), &config);
        node.key_file = Some(self.file.clone());
        node
    }

    /// Makes all nodes read their files again. Returns whether all have the same keys.
    fn reload(&self, node: &Node, nodes: usize) -> bool {
        let (is_done, said) = node.json("reload --all");
        let answers = said["nodes"].as_array().unwrap();
        assert_eq!(answers.len(), nodes, "{said:#}");
        for answer in answers {
            assert!(answer["error"].is_null() && answer["needs_restart"] == serde_json::json!([]));
            assert_eq!(answer["disconnected"], serde_json::json!([]), "{said:#}");
        }
        assert_eq!(said["cluster_keys_differ"], !is_done, "{said:#}");
        is_done
    }
}

#[test]
fn the_key_of_a_running_cluster_changes_without_a_lost_packet() {
    let operator = Operator::new();
    let directory = operator.scratch.path();
    operator.copy_to(&["n1", "n2", "n3"]);
    let [old, stranger] = ["old.key", "stranger.key"].map(|name| directory.join(name));
    std::fs::copy(&operator.file, &old).unwrap();
    key("", &stranger);
    let first = operator.start("n1", &form(directory));
    let others =
        ["n2", "n3"].map(|name| operator.start(name, &join(directory, name, &first.listen)));
    let nodes: Vec<Node> = [first].into_iter().chain(others).collect();
    let before = owners(&settled(&nodes[0], 3));
    let refuses = |file: &Path| {
        for node in &nodes {
            let mut asked = Command::new(PROGRAM);
            asked.args(["status", "--cluster", "test", "--node", &node.listen, "--key-file"]);
            let output = asked.arg(file).output().unwrap();
            let said = String::from_utf8(output.stderr).unwrap();
            assert!(output.status.code() == Some(1) && said.contains("another key"), "{said}");
        }
    };
    refuses(&stranger);
    let traffic = Traffic::start(&nodes);
    traffic.goes_on();

    // For a while n3 knows only the old key, like a node of the first release.
    let reload = format!("`nearstate reload --all --key-file {}`", operator.file.display());
    assert!(key("add", &operator.file).contains(&reload));
    operator.copy_to(&["n1", "n2"]);
    assert!(!operator.reload(&nodes[0], 3), "n3 has another file");
    traffic.goes_on();
    operator.copy_to(&["n3"]);
    for action in ["swap", "remove"] {
        assert!(operator.reload(&nodes[1], 3), "before {action}");
        refuses(&stranger);
        assert!(nodes[2].run(&format!("status --key-file {}", old.display())).status.success());
        traffic.goes_on();
        key(action, &operator.file);
        operator.copy_to(&["n1", "n2", "n3"]);
    }
    assert!(operator.reload(&nodes[2], 3));
    refuses(&old);
    refuses(&stranger);
    traffic.goes_on();
    traffic.end();
    assert_eq!(owners(&settled(&nodes[0], 3)), before, "an owner was replaced");
}

#[test]
fn steps_out_of_order_and_files_that_were_not_copied_are_failures() {
    let operator = Operator::new();
    operator.copy_to(&["n1"]);
    let node = operator.start("n1", &form(operator.scratch.path()));
    let is_unfinished = || String::from_utf8_lossy(&node.run("status").stdout).contains("old key");
    for (step, refused) in [("add", "remove"), ("swap", "swap"), ("remove", "undo")] {
        key(step, &operator.file);
        assert_eq!(try_key(refused, &operator.file).status.code(), Some(1), "after {step}");
        let (is_done, said) = node.json("reload --all");
        assert!(!is_done && said["own_keys_differ"] == true, "{step}: {said:#}");
        operator.copy_to(&["n1"]);
        assert!(operator.reload(&node, 1));
        assert_eq!(is_unfinished(), step != "remove");
    }
    let before = key("show", &operator.file);
    for step in ["add", "swap", "undo", "undo"] {
        key(step, &operator.file);
    }
    assert_eq!(key("show", &operator.file), before);
    assert_eq!(try_key("", Path::new("add")).status.code(), Some(2), "a step needs its file");
}

#[test]
fn nodes_that_miss_the_last_step_refuse_the_old_key_too() {
    let operator = Operator::new();
    let directory = operator.scratch.path();
    let old = directory.join("old.key");
    std::fs::copy(&operator.file, &old).unwrap();
    for step in ["add", "swap"] {
        key(step, &operator.file);
    }
    operator.copy_to(&["n1", "n2", "n3"]);
    let first = operator.start("n1", &form(directory));
    let start = |name| operator.start(name, &join(directory, name, &first.listen));
    let [second, mut third] = ["n2", "n3"].map(start);
    let accepts_old =
        |node: &Node| node.run(&format!("slots --key-file {}", old.display())).status.success();
    assert!(accepts_old(&second) && accepts_old(&third));

    // n2 is not reloaded, and n3 is down.
    assert_eq!(third.end_by(Signal::TERM), Some(0));
    key("remove", &operator.file);
    operator.copy_to(&["n1"]);
    assert!(first.run("reload").status.success());
    let third = start("n3");
    WAIT.until("the old key stays valid", || !accepts_old(&second) && !accepts_old(&third));
    let (is_done, said) = second.json("reload");
    let error = said["nodes"][0]["error"].as_str().unwrap_or_default();
    assert!(!is_done && error.contains("still has the old key"), "{said:#}");
    assert!(!accepts_old(&second));
}
