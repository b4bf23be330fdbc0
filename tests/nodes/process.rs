//! Starts node processes for tests, with their configurations, and sends them requests.

use nearstate_nf_node::config::node::cluster_id;
use nearstate_placement::Map;
use nearstate_placement::messages::api::{Request, Response, StatusReport};
use nearstate_store::server::client::{Client, Wanted};
use nearstate_store::{ClusterKey, Epoch, NodeId};
use nearstate_test_rig::command::output_of;
use nearstate_test_rig::guards::KillOnDrop;
use nearstate_test_rig::node_file::{self, NodeFile};
use nearstate_test_rig::wait::WAIT;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The program under test. The gate names the optimized one, which keeps its leases on a busy host.
pub(crate) const PROGRAM: &str = match option_env!("NEARSTATE_PROGRAM") {
    Some(named) => named,
    None => env!("CARGO_BIN_EXE_nearstate"),
};
/// Name of every cluster here. The clusters of two tests never meet, because they share no seeds.
pub(crate) const CLUSTER: &str = "test";
/// Timeout of every wait. Even on a busy machine only a hang reaches it.
pub(crate) const TIMEOUT: Duration = nearstate_test_rig::TIMEOUT;

/// A loopback address that no other test uses, so no other process takes the port of a node while
/// the node restarts.
pub(crate) fn own_address() -> String {
    static TESTS: AtomicU8 = AtomicU8::new(1);
    let [low, high, ..] = std::process::id().to_le_bytes();
    format!("127.{}.{}.{}", 64 + high % 64, low, TESTS.fetch_add(1, Ordering::Relaxed))
}

/// An address of this test at which no process listens.
pub(crate) fn closed_address() -> String {
    format!("{}:7001", own_address())
}

fn config(directory: &Path, name: &str, start: &str) -> String {
    let rest = r#"
        [chain]
        functions = ["firewall", "nat"]
        [chain.nat]
        addresses = ["198.19.0.0/28"]
        [chain.firewall]
        rules = ["allow out any"]
        "#;
    NodeFile { rest, ..NodeFile::new(CLUSTER, name, directory, start) }.to_string()
}

/// The configuration of n1, which forms a cluster of two flow shards.
pub(crate) fn form(directory: &Path) -> String {
    config(directory, "n1", &node_file::form(2))
}

/// The configuration of a node that joins.
pub(crate) fn join(directory: &Path, name: &str, seed: &str) -> String {
    config(directory, name, &node_file::join(seed))
}

/// The command that runs a node with this configuration.
pub(crate) fn command(directory: &Path, file: &str, config: &str) -> Command {
    command_of(Path::new(PROGRAM), directory, file, config)
}

/// The command that runs a node of another build with this configuration.
pub(crate) fn command_of(program: &Path, directory: &Path, file: &str, config: &str) -> Command {
    let path = directory.join(file);
    std::fs::write(&path, config).unwrap();
    let mut command = Command::new(program);
    command.args(["node", "--config"]).arg(path).stdin(Stdio::null()).stdout(Stdio::piped());
    command
}

/// Starts a node, for example `n1` from `n1.toml`, and waits for its ready line.
pub(crate) fn start(directory: &Path, file: &str, config: &str) -> Node {
    ready(directory, file, command(directory, file, config).spawn().unwrap())
}

/// Waits for the ready line of a node that was started from this file.
pub(crate) fn ready(directory: &Path, file: &str, child: impl Into<KillOnDrop>) -> Node {
    let mut child = child.into();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert!(line.starts_with("ready "), "{line:?}");
    let word = |key| line.split_whitespace().find_map(|word| word.strip_prefix(key));
    let said = |key| word(key).unwrap_or_else(|| panic!("{line:?} has no {key}")).to_owned();
    let id = NodeId(said("node=").parse().unwrap());
    let listen = said("listen=");
    let name = file.strip_suffix(".toml").unwrap().to_owned();
    Node { name, directory: directory.to_owned(), child, id, listen, key_file: None }
}

/// A starting node, and its log.
pub(crate) struct Starting {
    directory: PathBuf,
    file: String,
    child: KillOnDrop,
    log: mpsc::Receiver<String>,
}

impl Starting {
    /// Runs the command of a node with this configuration file.
    pub(crate) fn new(directory: &Path, file: &str, mut command: Command) -> Self {
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let (lines, log) = mpsc::channel();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        std::thread::spawn(move || {
            // Reads to the end, even if the test needs no more lines: a full pipe would block the
            // node.
            stderr.lines().map_while(Result::ok).for_each(|line| drop(lines.send(line)));
        });
        let directory = directory.to_owned();
        let file = file.to_owned();
        Self { directory, file, child: KillOnDrop(child), log }
    }

    /// Waits for a line of the log with these words, and returns it.
    pub(crate) fn says(&self, words: &str) -> String {
        let line = self.log.iter().find(|line| line.contains(words));
        line.unwrap_or_else(|| panic!("the node ended and never logged {words:?}"))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub(crate) fn ready(self) -> Node {
        ready(&self.directory, &self.file, self.child)
    }

    /// Waits until the node fails by itself, and returns its log.
    pub(crate) fn refused(mut self) -> String {
        assert_eq!(self.child.wait().unwrap().code(), Some(1));
        self.log.iter().collect::<Vec<_>>().join("\n")
    }
}

/// A ready node. Its process ends with the test.
pub(crate) struct Node {
    pub(crate) name: String,
    directory: PathBuf,
    pub(crate) child: KillOnDrop,
    pub(crate) id: NodeId,
    pub(crate) listen: String,
    /// The key file of commands and requests to this node.
    pub(crate) key_file: Option<PathBuf>,
}

impl Node {
    pub(crate) fn ring(&self) -> PathBuf {
        self.directory.join(format!("{}.ring", self.name))
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Sends a signal, and returns the exit code.
    pub(crate) fn end_by(&mut self, signal: Signal) -> Option<i32> {
        self.signal(signal);
        self.child.wait().unwrap().code()
    }

    /// Runs a command against this node.
    pub(crate) fn run(&self, words: &str) -> Output {
        self.command(words).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub(crate) fn output(&self, words: &str) -> String {
        output_of(&mut self.command(words))
    }

    /// Runs a command, and returns its standard output whatever its exit code.
    pub(crate) fn printed(&self, words: &str) -> String {
        String::from_utf8(self.run(words).stdout).unwrap()
    }

    /// A command against this node.
    pub(crate) fn command(&self, words: &str) -> Command {
        self.command_of(Path::new(PROGRAM), words)
    }

    /// A command of another build against this node.
    pub(crate) fn command_of(&self, program: &Path, words: &str) -> Command {
        let mut command = Command::new(program);
        command.args(words.split_whitespace()).args(["--node", &self.listen]);
        command.envs(self.key_file.iter().map(|file| ("NEARSTATE_KEY_FILE", file)));
        command.args(["--cluster", CLUSTER]);
        command
    }

    /// Runs a command with `--json`. Returns whether it succeeded, and its output.
    pub(crate) fn json(&self, words: &str) -> (bool, Value) {
        let output = self.run(&format!("{words} --json"));
        let told = String::from_utf8_lossy(&output.stderr);
        let said = serde_json::from_slice(&output.stdout);
        (output.status.success(), said.unwrap_or_else(|error| panic!("{error}: {told}")))
    }

    /// Repeats a command with `--json` until its output meets a condition, whatever its exit code.
    #[track_caller]
    pub(crate) fn json_with(
        &self,
        words: &str,
        mut is_wanted: impl FnMut(&Value) -> bool,
    ) -> Value {
        WAIT.until_ok(|| {
            let (_, said) = self.json(words);
            if is_wanted(&said) { Ok(said) } else { Err(format!("{words}: {said:#}")) }
        })
    }

    /// Waits for a healthy status in which all shards have their replicas and a condition holds.
    #[track_caller]
    pub(crate) fn whole_status_with(&self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        WAIT.until_ok(|| {
            let (is_healthy, status) = self.json("status");
            let is_whole = status["shards_short_of_replicas"].as_array().is_some_and(Vec::is_empty);
            if is_healthy && is_whole && is_wanted(&status) {
                Ok(status)
            } else {
                Err(format!("{status:#}"))
            }
        })
    }

    /// Sends a request. Returns `None` if the node does not answer.
    pub(crate) fn try_ask(&self, request: &Request) -> Option<Response> {
        Some(Response::decode(&self.try_call(request.encode())?).unwrap())
    }

    /// Does the same with the bytes of any control message.
    pub(crate) fn try_call(&self, message: Vec<u8>) -> Option<Vec<u8>> {
        let address: SocketAddr = self.listen.parse().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let patience = Duration::from_secs(60);
        let key = self.key_file.as_ref().map(|file| ClusterKey::read(file).unwrap());
        let wanted = Wanted { cluster: cluster_id(CLUSTER), lineage: 0, key };
        runtime.block_on(async {
            let client = Client::connect_to(wanted, address, patience).await.ok()?;
            client.call(message, patience).await.ok()
        })
    }

    pub(crate) fn status(&self) -> Option<StatusReport> {
        match self.try_ask(&Request::Status)? {
            Response::Status(report) => Some(*report),
            other => panic!("{other:?}"),
        }
    }

    /// Waits for a map that meets a condition.
    pub(crate) fn map_with(&self, newer_than: Epoch, is_wanted: impl Fn(&Map) -> bool) -> Map {
        let mut newer_than = newer_than;
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let asked = self.try_ask(&Request::GetMap { newer_than, wait_ms: 500 });
            if let Response::Map(map) = asked.expect("it answers") {
                if is_wanted(&map) {
                    return map;
                }
                newer_than = map.epoch;
            }
        }
        panic!("no such map comes");
    }

    /// Waits until this many replicas of every shard are equal, and checks that no port has leaked.
    /// Returns the number of ports in use.
    pub(crate) fn replicas_agree(&self, replicas: u64) -> u64 {
        let all = self.map_with(Epoch(0), |_| true).shards.len();
        let said = self.json_with("store hash", |said| {
            let shards = said["shards"].as_array().unwrap();
            for replica in shards.iter().flat_map(|shard| shard["replicas"].as_array().unwrap()) {
                assert_ne!(replica["ports"]["leaks"], true, "{said:#}");
            }
            let agree = |shard: &Value| {
                assert_ne!(shard["verdict"], "differ", "{said:#}");
                shard["agreeing"].as_u64() == Some(replicas)
            };
            shards.len() == all && shards.iter().all(agree)
        });
        let ports = |shard: &Value| shard["replicas"][0]["ports"]["live"].as_u64();
        said["shards"].as_array().unwrap().iter().filter_map(ports).sum()
    }
}
