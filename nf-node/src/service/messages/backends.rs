//! What nodes tell each other and operators about the backends of the load balancer.

pub use crate::functions::balancer::connections::Connections;
pub use crate::functions::balancer::findings::{Finding, ProbeFailure};
pub use crate::functions::balancer::verdicts::{BackendId, Outage, Verdicts};
use nearstate_placement::Map;
use nearstate_store::ShardId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The findings of one node. A node that does not probe has none.
pub type Findings = BTreeMap<BackendId, Finding>;

/// The open connections in the shards of one node, or of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Census {
    /// The counts.
    pub connections: Connections,
    /// The counts of the further tenants that a member has asked for, by their ids.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) further: BTreeMap<u16, Connections>,
    pub(crate) shards: BTreeSet<u16>,
    /// The packet threads of the nodes.
    pub(crate) pipes: u16,
    /// How long a node repeats this answer before it counts again.
    pub(crate) lifetime_ms: u64,
}

impl Census {
    /// Adds the census of another node, unless both have counted a shard that has just moved.
    pub fn merge(&mut self, other: &Self) {
        if self.shards.is_disjoint(&other.shards) {
            self.connections.merge(&other.connections);
            for (tenant, connections) in &other.further {
                self.further.entry(*tenant).or_default().merge(connections);
            }
            self.shards.extend(&other.shards);
        }
        self.pipes = self.pipes.saturating_add(other.pipes);
        self.lifetime_ms = self.lifetime_ms.max(other.lifetime_ms);
    }

    /// Returns the flow shards that no node has counted.
    #[must_use]
    pub fn missing(&self, map: &Map) -> Vec<ShardId> {
        let shards = map.shards.iter().skip(1).map(|placement| placement.shard);
        shards.filter(|shard| !self.shards.contains(&shard.0)).collect()
    }
}
