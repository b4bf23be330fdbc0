//! The placement of a cluster: what each node and each shard has, and what puts shards at risk.

use super::name_of;
use crate::client::{ClusterClient, RequestError};
use crate::cluster::status::ClusterStatus;
use nearstate_placement::ShardPlacement;
use nearstate_store::ShardId;
use serde::Serialize;
use std::collections::BTreeSet;
use utoipa::ToSchema;

/// The placement of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct PlacementReport {
    /// The live members and the drained nodes, by name.
    pub nodes: Vec<NodePlacement>,
    /// The flow shards.
    pub shards: Vec<ShardLoad>,
    /// What puts shards at risk, in whole sentences.
    pub warnings: Vec<String>,
    /// Whether the cluster rebalances by itself.
    pub rebalances_automatically: bool,
    /// Number of slots that are ordered to move.
    pub slots_moving: usize,
}

/// What a node has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct NodePlacement {
    /// The node's name.
    pub name: String,
    /// Its failure domain, if it names one.
    pub domain: Option<String>,
    /// Whether it is drained.
    pub is_drained: bool,
    /// Whether it is a live member. A drained node stays drained after it has ended.
    pub is_member: bool,
    /// The flow shards that it owns.
    pub owns: Vec<u16>,
    /// The flow shards of which it has a replica.
    pub replicas: Vec<u16>,
    /// Slots of the shards that it owns.
    pub slots: usize,
    /// Entries of the shards that it owns.
    pub entries: u64,
}

/// What a flow shard has, and where it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ShardLoad {
    /// The shard.
    pub shard: u16,
    /// Name of its owner, if one answers.
    pub owner: Option<String>,
    /// Names of its voters.
    pub replicas: Vec<String>,
    /// Number of its slots.
    pub slots: usize,
    /// Number of its entries.
    pub entries: u64,
    /// The most entries that it may have.
    pub capacity: u64,
}

impl ClusterClient {
    /// Returns domains, drains, owners and replicas. It reads no table.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn placement(&self) -> Result<PlacementReport, RequestError> {
        Ok(PlacementReport::from(&self.status().await?))
    }
}

impl From<&ClusterStatus> for PlacementReport {
    fn from(status: &ClusterStatus) -> Self {
        let ClusterStatus { map, preferences, .. } = status;
        let counts = map.slot_counts();
        let of_shard = |&ShardPlacement { shard, .. }: &ShardPlacement| {
            let owned = status.owned(shard);
            ShardLoad {
                shard: shard.0,
                owner: owned.map(|(node, _)| name_of(map, node)),
                replicas: status.voters(shard).into_iter().map(|id| name_of(map, id)).collect(),
                slots: counts[usize::from(shard.0)] as usize,
                entries: owned.map_or(0, |(_, owned)| owned.entries),
                capacity: owned.map_or(0, |(_, owned)| owned.capacity),
            }
        };
        let flow = map.shards.iter().filter(|placement| placement.shard != ShardId::SYSTEM);
        let shards: Vec<ShardLoad> = flow.map(of_shard).collect();
        let of_node = |name: &String| {
            let owned = || shards.iter().filter(|shard| shard.owner.as_ref() == Some(name));
            let kept = shards.iter().filter(|shard| shard.replicas.contains(name));
            NodePlacement {
                name: name.clone(),
                domain: preferences.domains.get(name).cloned(),
                is_drained: preferences.drained.contains(name),
                is_member: map.live_member_named(name).is_some(),
                owns: owned().map(|shard| shard.shard).collect(),
                replicas: kept.map(|shard| shard.shard).collect(),
                slots: owned().map(|shard| shard.slots).sum(),
                entries: owned().map(|shard| shard.entries).sum(),
            }
        };
        let live = map.members.iter().filter(|member| member.state.is_live());
        let names: BTreeSet<_> = live.map(|it| &it.name).chain(&preferences.drained).collect();
        Self {
            nodes: names.into_iter().map(of_node).collect(),
            warnings: status.placement_warnings(),
            rebalances_automatically: preferences.rebalance_interval_s.is_some(),
            slots_moving: map.moves.len(),
            shards,
        }
    }
}
