//! The keys of a policy file, and their defaults. `examples/policy.toml` describes them.

use core::time::Duration;
use nearstate_nf_node::config::text::Table;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use std::net::IpAddr;
use std::path::PathBuf;

/// The tables and their keys, for other spellings and for misplaced keys. Of `[node]` these are the
/// keys that the orchestrator reads or sets.
pub(super) const TABLES: &[&[Table]] = &[&[
    ("", &["size", "scaling", "form", "process", "docker", "host", "node"]),
    ("size", &["min", "max", "node-cores", "node-memory-mib"]),
    ("scaling", &["busy-target", "out-after", "in-after"]),
    ("form", &["shards", "replicas", "slots"]),
    ("process", &["directory"]),
    ("docker", &["image", "capabilities", "volumes"]),
    (
        "host",
        &[
            "name",
            "address",
            "first-port",
            "domain",
            "nodes-max",
            "cores",
            "memory-mib",
            "engine",
            "certificates",
            "command",
        ],
    ),
    (
        "node",
        &[
            "cluster",
            "key-file",
            "durability",
            "log-directory",
            "state-directory",
            "end-with-stdin",
            "shared-memory-reads",
        ],
    ),
]];

/// What a node with packet sockets needs. Docker 20.10 refuses the names BPF and PERFMON.
const CAPABILITIES: [&str; 3] = ["NET_RAW", "NET_ADMIN", "IPC_LOCK"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PolicyFile {
    #[serde(default)]
    pub(super) size: SizeTable,
    #[serde(default)]
    pub(super) scaling: Scaling,
    #[serde(default)]
    pub(super) form: FormTable,
    pub(super) process: Option<ProcessTable>,
    pub(super) docker: Option<DockerTable>,
    #[serde(default)]
    pub(super) host: Vec<HostTable>,
    pub(super) node: toml::Table,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub(super) struct SizeTable {
    pub(super) min: u16,
    pub(super) max: Option<u16>,
    pub(super) node_cores: f64,
    pub(super) node_memory_mib: u64,
}

impl Default for SizeTable {
    fn default() -> Self {
        Self { min: 3, max: None, node_cores: 1.0, node_memory_mib: 256 }
    }
}

/// When the number of nodes changes.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub(super) struct Scaling {
    /// The wanted mean of the nodes' busy shares.
    pub(super) busy_target: f64,
    /// How long the load must be too high before a node is added.
    #[serde(deserialize_with = "duration")]
    pub(super) out_after: Duration,
    /// How long the load must be low enough before a node is removed.
    #[serde(deserialize_with = "duration")]
    pub(super) in_after: Duration,
}

impl Default for Scaling {
    fn default() -> Self {
        let out_after = Duration::from_secs(10);
        Self { busy_target: 0.6, out_after, in_after: Duration::from_mins(5) }
    }
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let time = String::deserialize(from).ok().and_then(|it| humantime::parse_duration(&it).ok());
    time.ok_or_else(|| D::Error::custom("write a time with its unit, as \"10s\" or \"5m\""))
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct FormTable {
    pub(super) shards: Option<u16>,
    pub(super) replicas: u16,
    pub(super) slots: Option<u32>,
}

impl Default for FormTable {
    fn default() -> Self {
        Self { shards: None, replicas: 3, slots: None }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ProcessTable {
    pub(super) directory: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DockerTable {
    pub(super) image: String,
    #[serde(default = "capabilities")]
    pub(super) capabilities: Vec<String>,
    #[serde(default)]
    pub(super) volumes: Vec<String>,
}

fn capabilities() -> Vec<String> {
    CAPABILITIES.map(str::to_owned).to_vec()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct HostTable {
    pub(super) name: String,
    /// Required. The parser's own message would suggest the address of a service.
    pub(super) address: Option<IpAddr>,
    #[serde(default = "first_port")]
    pub(super) first_port: u16,
    pub(super) domain: Option<String>,
    #[serde(default = "one")]
    pub(super) nodes_max: u16,
    pub(super) cores: Option<f64>,
    pub(super) memory_mib: Option<u64>,
    pub(super) engine: Option<String>,
    pub(super) certificates: Option<PathBuf>,
    pub(super) command: Option<Vec<String>>,
    #[serde(default)]
    pub(super) node: toml::Table,
}

const fn first_port() -> u16 {
    7001
}

const fn one() -> u16 {
    1
}
