//! Opens the files of a stopped node with durability `disk`.

use super::StoreError;
use nearstate_nf_node::service::stopped::{StoppedError, StoppedNode};
use std::io;
use std::path::{Path, PathBuf};

/// Extension of the directory with the logs of a durable node.
const NODE_EXTENSION: &str = "disk";

/// The store in the files of a stopped node. It gives the same reports as a running one.
///
/// Its methods replay logs and block the thread meanwhile. They change no file.
#[derive(Debug)]
pub struct StoppedStore {
    pub(crate) node: StoppedNode,
}

impl StoppedStore {
    /// Opens a node's directory `CLUSTER.NAME.disk`, or a directory that contains only one of them.
    ///
    /// # Errors
    /// If the directory is not that of exactly one durable node.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        let failed = |source| StoppedError::File { path: directory.to_owned(), source };
        let found = node_directories(directory).map_err(failed)?;
        match &found[..] {
            [one] => Ok(Self { node: StoppedNode::open(one)? }),
            _ => Err(StoreError::SeveralNodes(found)),
        }
    }
}

/// The node directories in a directory, or the directory itself if it contains none.
pub(super) fn node_directories(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() && path.extension().is_some_and(|ending| ending == NODE_EXTENSION) {
            found.push(path);
        }
    }
    found.sort();
    Ok(if found.is_empty() { vec![directory.to_owned()] } else { found })
}
