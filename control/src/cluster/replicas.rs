//! Changes how many replicas each shard of a running cluster has.
//!
//! The cluster adds and removes the replicas itself, while packets flow. A client only gives the
//! order, and may then follow the progress.

use super::status::ClusterStatus;
use crate::client::{ClusterClient, RequestError, To, Wait};
use nearstate_placement::Map;
use nearstate_placement::messages::questions::Question;
use nearstate_store::{Epoch, ShardId};
use serde::Serialize;
use thiserror::Error;

/// An order for a number of replicas that the cluster has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicasOrder {
    /// Wanted number of replicas of each shard.
    pub wanted: u16,
    /// Number of nodes that have to join before each shard can have the wanted replicas.
    pub missing_nodes: usize,
    /// Whether the client has seen that each shard has the wanted replicas.
    pub done: bool,
    /// Number of shards, with the system shard.
    #[serde(skip)]
    pub shards: usize,
    #[serde(skip)]
    epoch: Epoch,
}

impl ReplicasOrder {
    fn in_map(wanted: u16, map: &Map) -> Self {
        let missing_nodes = usize::from(wanted).saturating_sub(map.hosts().count());
        Self { wanted, missing_nodes, done: false, shards: map.shards.len(), epoch: map.epoch }
    }

    /// Number of replicas that each shard can have on the present nodes.
    #[must_use]
    pub const fn possible(&self) -> usize {
        self.wanted as usize - self.missing_nodes
    }
}

/// How far an order for replicas is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicasProgress {
    /// Number of shards that have their replicas.
    pub ready: usize,
    /// Number of all shards.
    pub shards: usize,
    /// Number of replicas that each shard gets.
    pub replicas: usize,
}

/// Why an order for replicas was not carried out.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplicasError {
    /// No node answers.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// An operator has given another order meanwhile.
    #[error("another operator has meanwhile ordered {0} replicas")]
    Changed(u16),
}

impl ClusterClient {
    /// Orders a number of replicas for each shard, and returns without waiting for them.
    ///
    /// # Errors
    /// If the cluster refuses the number, or no node answers.
    pub async fn set_replicas(&self, wanted: u16) -> Result<ReplicasOrder, RequestError> {
        let epoch = self.send(To::Any, &Question::SetReplicas { wanted }).await?.expected()?;
        Ok(ReplicasOrder::in_map(wanted, &self.map_since(epoch).await?))
    }

    /// Waits until each shard has the ordered replicas, or one on every node, and no others.
    /// Calls `on_progress` for each change until then.
    ///
    /// # Errors
    /// If another order replaces this one, a majority is lost, or no node answers.
    pub async fn wait_for_replicas(
        &self,
        order: &ReplicasOrder,
        mut on_progress: impl FnMut(ReplicasProgress) + Send,
    ) -> Result<ReplicasOrder, ReplicasError> {
        let mut waiting = self.begin_waiting();
        let mut reported = None;
        loop {
            let status = self.status().await?;
            let map = &status.map;
            // The asked node may have an older map than the one that accepted the order.
            if map.epoch >= order.epoch {
                if map.replicas_wanted != order.wanted {
                    return Err(ReplicasError::Changed(map.replicas_wanted));
                }
                let now = ReplicasOrder::in_map(order.wanted, map);
                let ready = map.shards.iter().filter(|it| is_ready(&status, it.shard, &now));
                let ready = ready.count();
                if ready == now.shards {
                    return Ok(ReplicasOrder { done: now.missing_nodes == 0, ..now });
                }
                let progress =
                    ReplicasProgress { ready, shards: now.shards, replicas: now.possible() };
                if reported.replace(progress) != Some(progress) {
                    on_progress(progress);
                }
                missing(&status).into_iter().for_each(|wait| waiting.still_for(wait));
            }
            if !status.without_majority().is_empty() {
                self.check_majority(&waiting, |_| true).await?;
            }
            // Groups also change without a new map, so the loop goes on in any case.
            self.map_after(map.epoch).await?;
        }
    }
}

/// Whether a shard has a live replica on as many nodes as possible, and no surplus one.
fn is_ready(status: &ClusterStatus, shard: ShardId, order: &ReplicasOrder) -> bool {
    status.owned(shard).is_some()
        && status.live_voters(shard) >= order.possible()
        && status.voters(shard).len() <= usize::from(order.wanted)
}

/// The shards without an owner, and the nodes that the map gives a replica which does not vote yet.
fn missing(status: &ClusterStatus) -> Vec<Wait> {
    let mut missing = Vec::new();
    for placement in &status.map.shards {
        if status.owned(placement.shard).is_none() {
            missing.push(Wait::Owner(placement.shard));
        }
        let voters = status.voters(placement.shard);
        let learners = placement.replicas.iter().filter(|node| !voters.contains(node));
        missing.extend(learners.map(|node| Wait::Replicas { node: status.map.label(*node) }));
    }
    missing
}
