//! What a running node reports after it has read its configuration and key file again.

use serde::{Deserialize, Serialize};

/// The result of reading a node's files again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ReloadReport {
    /// Name of the node.
    pub name: String,
    /// Why a file cannot be used. The node then goes on with its old settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Changed keys of the configuration that the node now uses. The contents of the key file
    /// belong to the key `key-file`.
    pub applied: Vec<String>,
    /// Changed keys that the node uses only after a restart.
    pub needs_restart: Vec<String>,
    /// Changed keys that have no effect, because all nodes share them.
    pub of_cluster: Vec<String>,
    /// Names of the cluster's valid keys. The first opens connections.
    pub cluster_keys: Vec<String>,
    /// Nodes with a connection that ends, because it was opened with a removed key.
    pub disconnected: Vec<String>,
}
