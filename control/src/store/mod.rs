//! Operations that inspect the stores of running nodes, and the files of stopped ones.
//!
//! None of them changes anything. The operations on flows and on the NAT build on [`requests`].

pub(crate) mod entry;
pub(crate) mod files;
pub(crate) mod hash;
pub(crate) mod requests;
pub(crate) mod scan;
pub(crate) mod stat;
pub(crate) mod stopped;

use crate::client::{Peer, RequestError};
use nearstate_nf_node::service::stopped::StoppedError;
use nearstate_store::ShardId;
use nearstate_store::disk::DiskError;
use std::path::PathBuf;
use thiserror::Error;

/// Why a store cannot be inspected.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A node does not answer as expected.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// The node has no replica of the shard.
    #[error(
        "{node} has no replica of {}; `nearstate status` shows which nodes have one",
        shard.map_or("any shard".to_owned(), |shard| shard.to_string())
    )]
    NoReplica {
        /// The node.
        node: Peer,
        /// The shard, or `None` if the request was for all shards.
        shard: Option<ShardId>,
    },
    /// The cluster has no shard with the number of the request.
    #[error("the cluster has no such shard; `nearstate status` lists them")]
    NoSuchShard,
    /// The state of a stopped node cannot be read.
    #[error(transparent)]
    Stopped(#[from] StoppedError),
    /// The directory contains the directories of several nodes.
    #[error(
        "the directory contains several nodes; give one of {}",
        .0.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
    )]
    SeveralNodes(Vec<PathBuf>),
    /// The directory cannot be listed.
    #[error("{} cannot be checked: {source}", directory.display())]
    Directory {
        /// The directory.
        directory: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// The logs cannot be read, or a running node uses them.
    #[error("{} cannot be checked: {source}", directory.display())]
    Logs {
        /// The directory.
        directory: PathBuf,
        /// What is in the way.
        source: DiskError,
    },
    /// The directory has no logs.
    #[error(
        "{} holds no node's logs; give the directory CLUSTER.NAME.disk of a node whose durability \
         is \"disk\"",
        .0.display()
    )]
    NoLogs(PathBuf),
}
