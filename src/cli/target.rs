//! The flags that name a running cluster, and their defaults. All commands share them.
//!
//! A flag wins over its environment variable. If neither names a node, the configuration of the
//! local node provides what is missing.

use super::configuration::{Configuration, ConfigurationError};
use clap::{Args, ValueHint};
use nearstate_control::{
    ClusterClient, DEFAULT_CLUSTER, NodeAddress, NodeAddressError, Target, TenantLookupError, Wait,
};
use nearstate_nf_node::config::tenant::DEFAULT_TENANT;
use std::env;
use std::error::Error;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use thiserror::Error;

/// The configuration that the service unit gives its node.
pub(super) const LOCAL_CONFIG: &str = "/etc/nearstate/node.toml";

/// The flags that name a running cluster.
#[derive(Clone, Debug, Args)]
pub(super) struct TargetOptions {
    /// Address of a running node, or several with commas; the first that answers is used. Default:
    /// $NEARSTATE_NODE, or the local node of /etc/nearstate/node.toml or $NEARSTATE_CONFIG
    #[arg(long, visible_alias = "nodes", value_name = "IP:PORT|HOST:PORT", value_delimiter = ',')]
    #[arg(help_heading = HEADING)]
    node: Vec<NodeAddress>,
    /// Name of the cluster, as in `cluster` of its nodes. Default: $NEARSTATE_CLUSTER, or that of
    /// the local node if no node is named, or "nearstate"
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    cluster: Option<String>,
    /// File with the cluster key, if the nodes have a `key-file`. Default: $NEARSTATE_KEY_FILE, or
    /// that of the local node if no node is named
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = HEADING)]
    key_file: Option<PathBuf>,
}

/// The flag that names the tenant of a list.
#[derive(Clone, Debug, Args)]
pub(super) struct TenantOption {
    /// The tenant that the command is about. Default: the cluster's own chain
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
}

impl TenantOption {
    /// Returns the name, unless it is that of the cluster's own chain.
    pub(super) fn other_than_default(&self) -> Option<&str> {
        self.tenant.as_deref().filter(|name| *name != DEFAULT_TENANT)
    }

    /// Returns a client of that tenant.
    pub(super) async fn of(&self, all: ClusterClient) -> Result<ClusterClient, TenantLookupError> {
        all.within_named(self.tenant.as_deref()).await
    }
}

/// The heading of the flags in help texts.
const HEADING: &str = "Cluster";

/// Why a command does not know its cluster.
#[derive(Debug, Error)]
pub(super) enum TargetError {
    /// Nothing names a node.
    #[error(
        "no node is named, and this host has no {LOCAL_CONFIG}: give --node IP:PORT, or set \
         NEARSTATE_NODE to that address or NEARSTATE_CONFIG to a node's configuration"
    )]
    NoNode,
    /// The variable with the nodes has a wrong address.
    #[error("NEARSTATE_NODE has the invalid address \"{text}\": {source}")]
    Variable { text: String, source: NodeAddressError },
    /// The local node's configuration cannot be read.
    #[error(
        "no node is named, and the local node's configuration {} cannot be read: {source}; {}, or \
         give --node, --cluster and --key-file",
        path.display(),
        match source.kind() {
            io::ErrorKind::PermissionDenied => "run the command as a user that may read it (sudo)",
            _ => "set NEARSTATE_CONFIG to a node's configuration",
        }
    )]
    Unreadable { path: PathBuf, source: io::Error },
    /// The local node's configuration is invalid.
    #[error(
        "no node is named, and the local node's configuration {} is invalid{}: correct it, or give \
         --node, --cluster and --key-file",
        path.display(),
        line.map(|line| format!(" in line {line}")).unwrap_or_default()
    )]
    Invalid { path: PathBuf, line: Option<usize>, source: Box<dyn Error + Send + Sync> },
    /// The local node chooses its port when it starts.
    #[error(
        "no node is named, and `listen` in {} has port 0: give --node with the address in the \
         node's ready line",
        .0.display()
    )]
    NoPort(PathBuf),
}

impl TargetError {
    /// Whether the error is one of usage, like a missing flag.
    pub(super) const fn is_usage(&self) -> bool {
        matches!(self, Self::NoNode | Self::Variable { .. })
    }
}

impl TargetOptions {
    /// Whether the command line has `--node`.
    pub(super) const fn has_node_flag(&self) -> bool {
        !self.node.is_empty()
    }

    /// Whether `--node` or its variable names a node. The local configuration does not count.
    pub(super) fn names_node(&self) -> bool {
        !self.node.is_empty() || !nodes_in_variable().is_empty()
    }

    /// Returns a client of the cluster. It reports long waits on standard error.
    pub(super) fn client(&self) -> Result<ClusterClient, TargetError> {
        let mut target = if self.names_node() {
            Target::new(DEFAULT_CLUSTER, self.named_nodes()?)
        } else {
            local_target()?
        };
        let in_variable = || Some(variable("NEARSTATE_CLUSTER")?.to_string_lossy().into_owned());
        target.cluster = self.cluster.clone().or_else(in_variable).unwrap_or(target.cluster);
        let in_variable = || variable("NEARSTATE_KEY_FILE").map(PathBuf::from);
        target.key_file = self.key_file.clone().or_else(in_variable).or(target.key_file);
        Ok(ClusterClient::new(target).patient().on_wait(print_once()))
    }

    fn named_nodes(&self) -> Result<Vec<NodeAddress>, TargetError> {
        if !self.node.is_empty() {
            return Ok(self.node.clone());
        }
        let parse =
            |text: String| text.parse().map_err(|source| TargetError::Variable { text, source });
        nodes_in_variable().into_iter().map(parse).collect()
    }
}

/// The items of `NEARSTATE_NODE`, without empty ones.
fn nodes_in_variable() -> Vec<String> {
    let list = variable("NEARSTATE_NODE").unwrap_or_default();
    let list = list.to_string_lossy();
    list.split(',').filter(|item| !item.trim().is_empty()).map(str::to_owned).collect()
}

/// Returns a function that prints each wait on standard error, unless it has done so before.
fn print_once() -> impl Fn(&Wait) + Send + Sync {
    let printed = Mutex::new(Vec::new());
    move |wait| {
        let mut printed = printed.lock().unwrap_or_else(PoisonError::into_inner);
        if !printed.contains(wait) {
            eprintln!("{wait}");
            printed.push(wait.clone());
        }
    }
}

/// The value of an environment variable. An empty one counts as unset.
fn variable(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}

/// The path of the configuration of the node on this host.
pub(super) fn local_config() -> PathBuf {
    variable("NEARSTATE_CONFIG").map_or_else(|| LOCAL_CONFIG.into(), PathBuf::from)
}

/// The cluster of the node on this host, through that node.
pub(super) fn local_target() -> Result<Target, TargetError> {
    let named = variable("NEARSTATE_CONFIG");
    let path = &local_config();
    let config = Configuration::read(path).map_err(|error| match error {
        ConfigurationError::Unreadable { source, .. }
            if named.is_none() && source.kind() == io::ErrorKind::NotFound =>
        {
            TargetError::NoNode
        }
        ConfigurationError::Unreadable { path, source } => TargetError::Unreadable { path, source },
        ConfigurationError::Unusable { path, line, source } => {
            TargetError::Invalid { path, line, source }
        }
    })?;
    if config.node.listen.port() == 0 {
        return Err(TargetError::NoPort(path.to_owned()));
    }
    if config.node.listen_network.is_some() {
        let invalid =
            |error| TargetError::Invalid { path: path.clone(), line: None, source: error };
        config.node.on_this_host().map_err(|error| invalid(error.into()))?;
    }
    let key_file = config.node.key_file.as_deref().map(|file| find_key_file(file, path));
    Ok(Target::of_node(&config.node).with_key_file(key_file))
}

/// Finds the key file of a configuration. A node resolves a relative path in its own working
/// directory, which is mostly that of its configuration, or `/` for a service.
pub(super) fn find_key_file(file: &Path, config: &Path) -> PathBuf {
    let beside = config.with_file_name("").join(file);
    let elsewhere = [Path::new("/").join(file), file.to_owned()];
    let found = std::iter::once(&beside).chain(&elsewhere).find(|path| path.exists());
    found.unwrap_or(&beside).clone()
}
