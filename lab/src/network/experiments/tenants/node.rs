//! The process of a node, with the other end of its port.

use super::failed;
use super::tenant::Tenant;
use crate::network::error::LabError;
use nearstate_control::DEFAULT_CLUSTER;
use nearstate_nf_node::port::shm::ShmPeer;
use nearstate_orchestrator::inventory::ReadyNode;
use nearstate_orchestrator::launcher::ready_line::ReadyScanner;
use nearstate_store::host::own_files::{self, PRIVATE};
use rustix::process::{Pid, Signal, kill_process};
use std::io::Read;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Frames in a ring. The windows of all streams together fit into it.
const RING: u32 = 4096;
/// Leases that outlast the pauses of a host on which the generator keeps all processors busy.
const TIMING: &str =
    "{ heartbeat-ms = 30, election-min-ms = 500, election-max-ms = 700, lease-ms = 400 }";

/// What the nodes of a cluster have in common.
#[derive(Clone, Debug)]
pub(super) struct Setup {
    /// Also the number of shards.
    pub(super) nodes: u16,
    /// The entries of all tenants together.
    pub(super) entries: u32,
    /// The directory for NAT records, if the nodes keep them.
    pub(super) records: Option<PathBuf>,
    /// Router and chain of nodes with packet sockets. Each uses the interface with its own name.
    pub(super) trunk: Option<String>,
}

impl Setup {
    pub(super) fn new(nodes: u16, tenants: &[Tenant]) -> Self {
        let entries = tenants.iter().map(|it| it.entries).sum();
        Self { nodes, entries, records: None, trunk: None }
    }

    fn configuration(&self, name: &str, directory: &Path, seed: Option<SocketAddr>) -> String {
        let quoted = |path: &Path| toml::Value::from(path.to_string_lossy().as_ref());
        let port = if self.trunk.is_some() {
            format!("kind = 'af-packet', inside = '{name}', outside = '{name}'")
        } else {
            let path = quoted(&directory.join(format!("{name}.ring")));
            format!("kind = 'shm', path = {path}, ring = {RING}")
        };
        let directory = quoted(directory);
        // A chain on a trunk has one external address, with too few ports for more slots.
        let slots = if self.trunk.is_some() { 256 } else { 1024 };
        let start = match seed {
            Some(seed) => format!("join = {{ seeds = ['{seed}'] }}"),
            None => format!("form = {{ slots = {slots}, shards = {} }}", self.nodes),
        };
        // Tenants may reserve nine tenths of a shard, and do not divide evenly.
        let capacity = self.entries / u32::from(self.nodes) / 8 * 9 + 32_768;
        let records = self.records.as_deref().map_or_else(String::new, |path| {
            format!("nat-records = {{ directory = {}, retention-days = 1 }}", quoted(path))
        });
        format!(
            "cluster = '{DEFAULT_CLUSTER}'\nname = '{name}'\nlisten = '127.0.0.1:0'\n\
             directory = {directory}\nstate-directory = {directory}\nend-with-stdin = true\n\
             table-capacity = {capacity}\nstore-threads = 1\ntiming = {TIMING}\n{records}\n\
             start = {{ {start} }}\nport = {{ {port} }}\n{}",
            self.trunk.clone().unwrap_or_else(|| Tenant::small(0).tables())
        )
    }
}

/// Dropping this kills the process. It also ends by itself when this process is gone.
#[derive(Debug)]
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has ended before.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A running node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) ready: ReadyNode,
    /// A node on a trunk has none.
    pub(super) port: Option<ShmPeer>,
    process: Process,
}

impl Node {
    /// Starts a node and waits until it is ready. Without a seed it forms a cluster.
    pub(super) fn start(
        setup: &Setup,
        name: String,
        directory: &Path,
        seed: Option<SocketAddr>,
    ) -> Result<Self, LabError> {
        let [file, log, ring] =
            ["toml", "log", "ring"].map(|ending| directory.join(format!("{name}.{ending}")));
        let text = setup.configuration(&name, directory, seed);
        own_files::write(&file, PRIVATE, text.as_bytes()).map_err(LabError::file(&file))?;
        let errors = own_files::open_log(&log).map_err(LabError::file(&log))?;
        let mut command = own_program()?;
        command.args(["node", "--config"]).arg(&file);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(errors);
        let mut process = Process(command.spawn().map_err(failed)?);
        let output = process.0.stdout.as_mut().expect("standard output is a pipe");
        let mut scanner = ReadyScanner::new(name.clone());
        let mut bytes = [0; 256];
        let ready = loop {
            let count = output.read(&mut bytes).map_err(failed)?;
            if count == 0 {
                let said = std::fs::read_to_string(&log).unwrap_or_default();
                return Err(failed(format!("the node {name} did not start:\n{said}")));
            }
            if let Some(ready) = scanner.feed(&bytes[..count]) {
                break ready;
            }
        };
        let port = setup.trunk.is_none().then(|| ShmPeer::open(&ring));
        Ok(Self { name, ready, port: port.transpose().map_err(failed)?, process })
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.0.id()
    }

    /// Must not be called after [`Node::has_ended`] has returned `true`.
    pub(super) fn signal(&self, signal: Signal) -> Result<(), LabError> {
        kill_process(Pid::from_child(&self.process.0), signal).map_err(failed)
    }

    pub(super) fn has_ended(&mut self) -> bool {
        !matches!(self.process.0.try_wait(), Ok(None))
    }
}

/// Returns a command that runs this program.
pub(super) fn own_program() -> Result<Command, LabError> {
    std::env::current_exe().map(Command::new).map_err(failed)
}
