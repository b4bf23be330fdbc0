//! A policy in a temporary directory, its orchestrators, and its nodes.

use crate::process::{CLUSTER, PROGRAM, own_address};
use crate::sender::Sender;
use nearstate_control::{ClusterClient, ClusterStatus};
use nearstate_orchestrator::FleetPolicy;
use nearstate_test_rig::wait::WAIT;
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

pub(super) const NAT: &str = r#"
    chain.functions = ["firewall", "nat"]
    chain.nat.addresses = ["198.19.0.0/28"]
    chain.firewall.rules = ["allow out any"]
    "#;

/// Repeats a look at something that announces no changes, until it finds a value.
#[track_caller]
pub(super) fn until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    WAIT.every_ms(100).until_some(what, look)
}

/// The hosts a, b and c on one address. Their nodes end with the test.
pub(super) struct Site {
    directory: tempfile::TempDir,
    pub(super) runtime: tokio::runtime::Runtime,
    pub(super) client: ClusterClient,
}

impl Site {
    /// Writes a policy. `tables` stand at its beginning, `host_a` are further keys of the first
    /// host, and `node` those of the nodes.
    pub(super) fn new(tables: &str, host_a: &str, node: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = own_address();
        let host = |name: &str, port: u16| {
            format!("[[host]]\nname = '{name}'\naddress = '{address}'\nfirst-port = {port}\n")
        };
        let hosts = [host("a", 7001), format!("{host_a}\n"), host("b", 7002), host("c", 7003)];
        let text = format!(
            "{tables}\nform.slots = 64\nprocess.directory = 'nodes'\n{}[node]\n\
             cluster = '{CLUSTER}'\nkey-file = 'cluster.key'\ntable-capacity = 1024\n\
             port = {{ kind = 'shm', path = '{{directory}}/ring', ring = 64 }}\n{node}",
            hosts.concat()
        );
        nearstate_store::ClusterKey::create(&directory.path().join("cluster.key")).unwrap();
        std::fs::write(directory.path().join("policy.toml"), &text).unwrap();
        let policy = FleetPolicy::parse(&text, directory.path()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { directory, runtime, client: ClusterClient::new(policy.target()) }
    }

    pub(super) fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    /// Writes a copy of the policy in which one text is replaced.
    pub(super) fn edit(&self, file: &str, from: &str, to: &str) {
        let text = std::fs::read_to_string(self.path("policy.toml")).unwrap();
        assert!(text.contains(from));
        std::fs::write(self.path(file), text.replace(from, to)).unwrap();
    }

    fn node_file(&self, name: &str, file: &str) -> PathBuf {
        self.path(&format!("nodes/{CLUSTER}/{name}/{name}/{file}"))
    }

    pub(super) fn orchestrate(&self) -> Orchestrator {
        self.orchestrate_by("policy.toml")
    }

    pub(super) fn orchestrate_by(&self, policy: &str) -> Orchestrator {
        let log = tempfile::NamedTempFile::new_in(&self.directory).unwrap();
        let mut command = command(&self.path(policy));
        Orchestrator { child: command.stderr(log.reopen().unwrap()).spawn().unwrap(), log }
    }

    pub(super) fn stop(&self) -> Output {
        command(&self.path("policy.toml")).arg("--stop").output().unwrap()
    }

    /// The process id of a node. `None` if the node was never started, or was removed.
    pub(super) fn pid(&self, name: &str) -> Option<Pid> {
        let lock = std::fs::read_to_string(self.node_file(name, "lock")).ok()?;
        Pid::from_raw(lock.split(' ').next()?.parse().ok()?)
    }

    pub(super) fn signal(&self, name: &str, signal: Signal) {
        kill_process(self.pid(name).unwrap(), signal).unwrap();
    }

    pub(super) fn sender(&self, name: &str) -> Sender {
        Sender::at(&self.node_file(name, "files/ring"))
    }

    pub(super) fn status(&self) -> Option<ClusterStatus> {
        self.runtime.block_on(self.client.status()).ok()
    }

    /// Waits until exactly these nodes are members, and each shard has a replica on each of them.
    pub(super) fn has_nodes(&self, names: &[&str]) -> ClusterStatus {
        until(&format!("a cluster of {names:?}"), || {
            self.status().filter(|status| {
                let live = status.map.members.iter().filter(|member| member.state.is_live());
                let mut found: Vec<&str> = live.map(|member| &*member.name).collect();
                found.sort_unstable();
                found == names && status.is_healthy() && status.replicas_present() == names.len()
            })
        })
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.stop();
    }
}

pub(super) fn command(policy: &Path) -> Command {
    let mut command = Command::new(PROGRAM);
    command.arg("orchestrate").arg(policy).stdin(Stdio::null());
    command
}

/// A running orchestrator. Dropping it kills it.
pub(super) struct Orchestrator {
    child: Child,
    log: tempfile::NamedTempFile,
}

impl Orchestrator {
    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Waits for a line of the log with these words, and returns it.
    pub(super) fn says(&self, words: &str) -> String {
        until(words, || self.log().lines().find(|line| line.contains(words)).map(str::to_owned))
    }

    /// Sends SIGTERM, and returns the exit code.
    pub(super) fn end(mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        self.child.wait().unwrap().code()
    }
}

impl Drop for Orchestrator {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // The test runner shows this only after a failure.
        eprintln!("--- an orchestrator\n{}", self.log());
    }
}
