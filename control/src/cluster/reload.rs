//! Lets running nodes read their configuration and key files again.

use crate::client::{ClusterClient, NodeAddress, RequestError};
use nearstate_placement::messages::questions::Question;
use nearstate_placement::messages::reload::ReloadReport;
use nearstate_placement::{Map, Member};
use serde::Serialize;

/// The nodes that are to read their files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReloadScope {
    /// Each node of the client's target.
    Target,
    /// All live members of the cluster.
    Cluster,
}

/// The answers of all nodes that were asked to read their files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReloadSummary {
    /// The nodes.
    pub nodes: Vec<NodeReload>,
    /// Whether two nodes have different cluster keys, or the same ones in another order.
    pub cluster_keys_differ: bool,
    /// Names of the keys in the client's own key file.
    pub own_keys: Vec<String>,
    /// Whether a node has other keys than the client's own key file, or another order.
    pub own_keys_differ: bool,
}

/// The answer of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodeReload {
    /// The node's name and id, or its address if it is not a known member.
    pub node: String,
    /// Why the node did not answer, or why it goes on with its old settings.
    pub error: Option<String>,
    /// What the node found in its files. `None` if it did not answer.
    #[serde(flatten)]
    pub changes: Option<FileChanges>,
}

/// The changes that a node found in its files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FileChanges {
    /// Changed keys of the configuration that the node now uses.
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

impl ReloadSummary {
    fn of(nodes: Vec<NodeReload>, own_keys: Vec<String>) -> Self {
        let reloaded = nodes.iter().filter(|node| node.error.is_none());
        let mut keys = reloaded.filter_map(|node| Some(&node.changes.as_ref()?.cluster_keys));
        let own_keys_differ = keys.clone().any(|keys| *keys != own_keys);
        let cluster_keys_differ = keys.next().is_some_and(|first| keys.any(|keys| keys != first));
        Self { nodes, cluster_keys_differ, own_keys, own_keys_differ }
    }

    /// Whether every node uses its files, and all have the keys of the client's own key file.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        !self.own_keys_differ && self.nodes.iter().all(|node| node.error.is_none())
    }
}

impl NodeReload {
    fn of(map: &Map, address: &NodeAddress, answer: Result<ReloadReport, RequestError>) -> Self {
        let member = match &answer {
            Ok(report) => map.live_member_named(&report.name),
            Err(_) => map.members.iter().rfind(|it| NodeAddress::from(it.address) == *address),
        };
        let node = member.map_or_else(|| address.to_string(), Member::label);
        match answer {
            Err(error) => {
                let error = if member.is_some() { error.without_name() } else { error };
                Self { node, error: Some(error.to_string()), changes: None }
            }
            Ok(report) => {
                let changes = FileChanges {
                    applied: report.applied,
                    needs_restart: report.needs_restart,
                    of_cluster: report.of_cluster,
                    cluster_keys: report.cluster_keys,
                    disconnected: report.disconnected,
                };
                Self { node, error: report.error, changes: Some(changes) }
            }
        }
    }
}

impl ClusterClient {
    /// Lets nodes read their configuration and key files again, one node after the other.
    ///
    /// # Errors
    /// If no node answers. The failures of single nodes are in the summary.
    pub async fn reload(&self, scope: ReloadScope) -> Result<ReloadSummary, RequestError> {
        let map = self.map().await?;
        let addresses = match scope {
            ReloadScope::Target => self.target().nodes.clone(),
            ReloadScope::Cluster => {
                let live = map.members.iter().filter(|member| member.state.is_live());
                live.map(|member| member.address.into()).collect()
            }
        };
        let mut nodes = Vec::new();
        for address in &addresses {
            nodes.push(NodeReload::of(&map, address, self.reload_node(address).await));
        }
        let own_keys = self.read_key().await?.map(|key| key.names()).unwrap_or_default();
        Ok(ReloadSummary::of(nodes, own_keys))
    }

    async fn reload_node(&self, node: &NodeAddress) -> Result<ReloadReport, RequestError> {
        self.connect_named(node).await?.send(&Question::Reload {}).await?.expected()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_keys_are_noticed_among_the_nodes_that_answer() {
        let report = |keys: &[&str]| {
            let cluster_keys = keys.iter().map(|key| (*key).to_owned()).collect();
            ReloadReport { cluster_keys, ..ReloadReport::default() }
        };
        let summary = |all: &[&[&str]]| {
            let broken = ReloadReport { error: Some("line 3".into()), ..report(&["x"]) };
            let answers = all.iter().map(|keys| Ok(report(keys)));
            let answers = answers.chain([Ok(broken), Err(RequestError::NoNodes)]);
            let address = "n1:7001".parse().unwrap();
            let nodes = answers.map(|answer| NodeReload::of(&Map::unformed(), &address, answer));
            ReloadSummary::of(nodes.collect(), vec!["a".into(), "b".into()])
        };
        let differ = |all: &[&[&str]]| summary(all).cluster_keys_differ;
        assert!(!summary(&[&["a", "b"]]).own_keys_differ);
        assert!(summary(&[&["a"]]).own_keys_differ && summary(&[&["b", "a"]]).own_keys_differ);
        assert!(!differ(&[]) && !differ(&[&["a", "b"], &["a", "b"]]));
        assert!(differ(&[&["a", "b"], &["b", "a"]]));
        assert!(differ(&[&["a"], &["a"], &["a", "b"]]));
    }
}
