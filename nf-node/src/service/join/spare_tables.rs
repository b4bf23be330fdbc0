//! Reserves tables for shards that the cluster does not have yet (`tables`).
//!
//! Replicas begin with the slots that the cluster was formed with. As long as no shard was added,
//! a durable node takes the number of shards from its identity, which counts spare tables too. So
//! a node with spare tables keeps the real number in a file.

use super::durable_files::{NodeDirectory, read, without_checksum};
use super::previous_process::PreviousLife;
use crate::config::node::NodeConfig;
use crate::service::state::cluster_shape::ClusterShape;
use crate::service::state::error::NodeError;
use std::io::{self, ErrorKind};

/// Name of the file in the directory of a durable node.
const FILE: &str = "shards";
/// Maximum size of that file.
const FILE_BYTES_MAX: u64 = 64;

/// The shape of a node's cluster, and the larger one that the node has tables for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shapes {
    pub(crate) used: ClusterShape,
    pub(crate) reserved: ClusterShape,
}

/// Adds the spare tables to the shape that a starting node has found.
///
/// # Errors
/// If the file of a durable node cannot be used.
pub(crate) fn reserve(
    config: &NodeConfig,
    previous: &PreviousLife,
    found: ClusterShape,
) -> Result<Shapes, NodeError> {
    let reserved = ClusterShape { shards: found.shards.max(config.tables.unwrap_or(0)), ..found };
    let Some(disk) = &previous.disk else { return Ok(Shapes { used: found, reserved }) };
    let used = disk.without_spare_tables(found);
    let used = used.map_err(|source| NodeError::File { path: disk.path.join(FILE), source })?;
    if reserved != found {
        disk.save_file(FILE, used.shards.to_string().into_bytes())?;
    }
    Ok(Shapes { used, reserved })
}

impl NodeDirectory {
    /// Returns the shape that the cluster had when this node first reserved spare tables.
    pub(crate) fn without_spare_tables(&self, shape: ClusterShape) -> io::Result<ClusterShape> {
        let bytes = match read(&self.path, FILE, FILE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(shape),
            bytes => bytes?,
        };
        let text = without_checksum(&bytes).and_then(|text| str::from_utf8(text).ok());
        let shards = text.and_then(|text| text.parse().ok()).ok_or(ErrorKind::InvalidData)?;
        Ok(ClusterShape { shards, ..shape })
    }
}
