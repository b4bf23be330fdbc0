//! The launchers of nodes that outlive their orchestrator: one for each host.
//!
//! **Invariant:** The host itself records which nodes are the orchestrator's, so a launcher finds
//! them again, and signals nothing else. Tests: `a_process_that_is_not_the_node_gets_no_signal`,
//! and `the_nodes_of_an_engine_that_stops_are_replaced_on_another`.

use super::detached::ProcessHost;
pub(crate) use super::detached::ProcessLaunch;
use super::docker::{DockerHost, DockerLaunch};
use crate::inventory::Exit;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Why a host did not list, start or end a node.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum HostError {
    /// A file cannot be read or written.
    #[error("{} cannot be used: {source}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The program cannot be started.
    #[error("{} cannot be started: {source}; check `command` of the host", program.display())]
    Spawn {
        /// Path of the program.
        program: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// Another process holds the lock of the node.
    #[error("a process still holds {}; end it", .0.display())]
    Locked(PathBuf),
    /// The node's process cannot be signalled.
    #[error("the node gets no signal: {0}; run the orchestrator as the user that started it")]
    Signal(std::io::Error),
    /// The Docker Engine does not answer.
    #[error(
        "the Docker Engine at {engine} does not answer: {why}; check that it runs, and that this \
         user may connect to it"
    )]
    NoEngine {
        /// The engine's address.
        engine: String,
        /// What happened instead.
        why: String,
    },
    /// The Docker Engine refuses a request.
    #[error("the Docker Engine refuses: {0}")]
    Refused(String),
    /// The Docker Engine lacks the image.
    #[error("the Docker Engine has no image {0}; pull or load it there")]
    NoImage(String),
    /// Another container has the name of the node's container.
    #[error("another container is called {0}; rename or remove it")]
    NameTaken(String),
}

impl HostError {
    pub(super) fn file(path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::File { path, source }
    }
}

/// Processors and memory, of a host or for a node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Resources {
    pub(crate) cores: f64,
    pub(crate) memory_mib: u64,
}

/// The last process or container of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    /// Name of the node.
    pub(crate) name: String,
    /// Distinguishes the instance from all others of this name.
    pub(crate) id: String,
    /// `None` while the instance runs.
    pub(crate) ending: Option<Ending>,
}

/// How an instance has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ending {
    /// Only the parent of a process learns this.
    pub(crate) exit: Option<Exit>,
    /// The end of the node's log.
    pub(crate) log_tail: String,
}

/// What a host has.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Listing {
    pub(crate) resources: Resources,
    pub(crate) instances: Vec<Instance>,
}

/// Where a node finds its files.
#[derive(Clone, Debug)]
pub(crate) struct NodePaths {
    /// A directory that is empty at each start.
    pub(crate) directory: PathBuf,
    /// A directory that stays, for the logs of a durable node.
    pub(crate) lasting_directory: PathBuf,
    pub(crate) key_file: Option<PathBuf>,
}

/// An order for one node of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Order {
    pub(crate) name: String,
    pub(crate) action: Action,
}

/// What a launcher does with a node. All actions but the start name an instance by its id, and do
/// nothing if it is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Starts the node with this configuration, in place of its ended instance.
    Start(String),
    /// Asks the node to end (SIGTERM).
    Stop(String),
    /// Kills the node (SIGKILL).
    Kill(String),
    /// Removes an ended instance. The logs of a durable node stay.
    Remove(String),
}

/// How the nodes of a host are launched.
#[derive(Clone, Debug)]
pub(crate) enum Launch {
    Process(ProcessLaunch),
    Docker(Box<DockerLaunch>),
}

impl Launch {
    /// Returns the paths that a node has on this host. `key_file` is the orchestrator's.
    pub(crate) fn paths(&self, name: &str, key_file: Option<&Path>) -> NodePaths {
        match self {
            Self::Process(launch) => launch.paths(name, key_file),
            Self::Docker(launch) => launch.paths(),
        }
    }
}

/// The launcher of one host.
pub(crate) enum HostLauncher {
    Process(ProcessHost),
    Docker(Box<DockerHost>),
}

impl HostLauncher {
    pub(crate) fn new(launch: Launch) -> Self {
        match launch {
            Launch::Process(launch) => Self::Process(ProcessHost::new(launch)),
            Launch::Docker(launch) => Self::Docker(Box::new(DockerHost::new(*launch))),
        }
    }

    /// Lists the instances that belong to the policy.
    pub(crate) async fn list(&mut self) -> Result<Listing, HostError> {
        match self {
            Self::Process(host) => host.list(),
            Self::Docker(host) => host.list().await,
        }
    }

    pub(crate) async fn execute(&mut self, order: &Order) -> Result<(), HostError> {
        match self {
            Self::Process(host) => host.execute(order).await,
            Self::Docker(host) => host.execute(order).await,
        }
    }
}
