//! Errors of reading the directory of a stopped durable node.

use crate::config::chain::ChainConfigError;
use nearstate_store::server::StoppedError as ReplicaError;
use nearstate_store::{RegionError, ShardId, TableError};
use std::path::PathBuf;
use thiserror::Error;

/// Why the state of a stopped node cannot be read.
#[derive(Debug, Error)]
pub enum StoppedError {
    /// A file is missing, or cannot be read.
    #[error(
        "{} cannot be read: give the directory CLUSTER.NAME.disk that a node of this version with \
         durability \"disk\" has left",
        path.display()
    )]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
    /// A file is damaged, or of another version.
    #[error("{} is damaged, or another version has written it", .0.display())]
    Unusable(PathBuf),
    /// The chain of the node's configuration cannot be built.
    #[error("the chain: {0}")]
    Chain(#[from] ChainConfigError),
    /// There is not enough memory for a table.
    #[error(transparent)]
    Region(#[from] RegionError),
    /// A table cannot be made.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The system gives no random numbers.
    #[error("the system gives no random numbers: {0}")]
    Random(std::io::Error),
    /// The cluster has no such shard.
    #[error("this node has no {0}: its cluster has the flow shards 1 to {1}")]
    NoSuchShard(ShardId, u16),
    /// The files of a shard cannot be used.
    #[error("{shard}: {source}")]
    Replica {
        /// The shard.
        shard: ShardId,
        /// What is wrong with them.
        source: ReplicaError,
    },
}
