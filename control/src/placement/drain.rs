//! Drains a node: other nodes take over its shards and its replicas, while packets flow.
//!
//! The cluster does the work itself. A client only marks the node, and predicts the rest with the
//! cluster's own planner.

use super::{PlacementError, name_of};
use crate::client::{ClusterClient, Wait};
use crate::cluster::domains::{domain_warnings, shard_list};
use crate::cluster::status::ClusterStatus;
use crate::schemas;
use nearstate_placement::planning::forecast::settled_map;
use nearstate_placement::planning::preferences::Preferences;
use nearstate_placement::planning::rebalance::Handover;
use nearstate_placement::system::records::RecordChange;
use nearstate_placement::{Map, ShardPlacement};
use nearstate_store::{NodeId, ShardId};
use serde::Serialize;
use utoipa::ToSchema;

/// What is left to do until a node is drained.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct DrainReport {
    /// The node's name.
    pub node: String,
    /// Whether the cluster has the order. Otherwise this is a preview.
    pub is_drained: bool,
    /// Whether the node is drained, owns nothing, and has no replica that another node can take.
    pub is_done: bool,
    /// Shards that the node still owns, with their next owners.
    #[schema(value_type = Vec<schemas::Handover>)]
    pub handovers: Vec<Handover>,
    /// Replicas that the node still has, with their next nodes.
    #[schema(value_type = Vec<schemas::Handover>)]
    pub replica_moves: Vec<Handover>,
    /// Shards of which the node keeps a replica, because no other node can take it.
    pub kept_replicas: Vec<u16>,
    /// What the operator should know before the node stops, in whole sentences.
    pub warnings: Vec<String>,
}

impl DrainReport {
    fn new(status: &ClusterStatus, node: &str) -> Result<Self, PlacementError> {
        let map = &status.map;
        let is_drained = status.preferences.drained.contains(node);
        let mut preferences = status.preferences.clone();
        preferences.drained.insert(node.to_owned());
        if !is_drained && map.members.iter().all(|member| member.name != node) {
            return Err(PlacementError::UnknownNode(node.to_owned()));
        }
        if !is_drained && preferences.workers(map).next().is_none() {
            return Err(PlacementError::LastNode(node.to_owned()));
        }
        let mut report = Self {
            node: node.to_owned(),
            is_drained,
            is_done: is_drained,
            handovers: Vec::new(),
            replica_moves: Vec::new(),
            kept_replicas: Vec::new(),
            warnings: Vec::new(),
        };
        let Some(member) = map.live_member_named(node) else { return Ok(report) };
        let last = settled_map(map, &preferences);
        let blocked = last.shards.iter().filter(|placement| {
            !report.add_shard(
                status,
                member.id,
                placement,
                has_target(map, &preferences, placement),
            )
        });
        let blocked: Vec<ShardId> = blocked.map(|placement| placement.shard).collect();
        if !blocked.is_empty() {
            report.warnings.push(format!(
                "The drain cannot end while replicas of {} are missing: `nearstate status` shows \
                 them.",
                shard_list(&blocked)
            ));
        }
        if !report.kept_replicas.is_empty() {
            let kept: Vec<ShardId> = report.kept_replicas.iter().copied().map(ShardId).collect();
            report.warnings.push(format!(
                "{node} keeps its replicas of {}, because no other node can take them. While it is \
                 stopped, these shards have one replica less.",
                shard_list(&kept)
            ));
        }
        let replicas = |placement: &ShardPlacement| placement.replicas.clone();
        report.warnings.extend(domain_warnings(&last, &preferences, replicas));
        Ok(report)
    }

    /// Adds what is left to do in a shard that ends up as `last`. Returns false if the planner
    /// cannot do all of it now.
    fn add_shard(
        &mut self,
        status: &ClusterStatus,
        node: NodeId,
        last: &ShardPlacement,
        has_target: bool,
    ) -> bool {
        let shard = last.shard;
        let now = &status.map.shards[usize::from(shard.0)];
        let handover = |to| Handover::new(shard, &self.node, &name_of(&status.map, to));
        // Steerers follow the owner in the map.
        let owners = [status.owned(shard).map(|it| it.0), now.owner.map(|it| it.0)];
        let owns = owners.contains(&Some(node)) || now.preferred == node;
        if owns && last.preferred != node {
            self.handovers.push(handover(last.preferred));
        }
        let voters = status.voters(shard);
        let stays = last.replicas.contains(&node);
        let is_kept = stays && !has_target;
        if is_kept {
            self.kept_replicas.push(shard.0);
        } else if !stays && voters.contains(&node) {
            let newcomer = last.replicas.iter().find(|id| !voters.contains(id));
            self.replica_moves.extend(newcomer.copied().map(handover));
        }
        let has_replica = voters.contains(&node) || now.replicas.contains(&node);
        self.is_done &= !owns && (is_kept || !has_replica);
        last.preferred != node && (is_kept || !stays)
    }
}

/// Whether a node that takes work has no replica of a shard.
fn has_target(map: &Map, preferences: &Preferences, placement: &ShardPlacement) -> bool {
    preferences.workers(map).any(|member| !placement.replicas.contains(&member.id))
}

impl ClusterClient {
    /// Returns what a drain of a node would do. After the order it returns what is left.
    ///
    /// # Errors
    /// If the node is unknown or the last one, or no node answers.
    pub async fn plan_drain(&self, node: &str) -> Result<DrainReport, PlacementError> {
        DrainReport::new(&self.status().await?, node)
    }

    /// Drains a node, and returns without waiting. The name stays drained until [`Self::undrain`].
    ///
    /// # Errors
    /// If the node is unknown or the last one, or the cluster does not take the order.
    pub async fn drain(&self, node: &str) -> Result<DrainReport, PlacementError> {
        self.order_drain(node, &Preferences::set_drained(node, true)).await
    }

    /// Does the same, and lets the node withdraw its routes and leave the shared addresses.
    ///
    /// # Errors
    /// As [`Self::drain`].
    pub async fn drain_and_withdraw(&self, node: &str) -> Result<DrainReport, PlacementError> {
        self.order_drain(node, &Preferences::set_withdrawn(node)).await
    }

    async fn order_drain(
        &self,
        node: &str,
        order: &RecordChange,
    ) -> Result<DrainReport, PlacementError> {
        let mut status = self.status().await?;
        DrainReport::new(&status, node)?;
        self.change_records(order).await?;
        status.preferences.drained.insert(node.to_owned());
        DrainReport::new(&status, node)
    }

    /// Waits until a drain is done. Calls `on_progress` for each change until then.
    ///
    /// # Errors
    /// If the node is not drained any more, a majority is lost, or no node answers.
    pub async fn wait_for_drain(
        &self,
        node: &str,
        mut on_progress: impl FnMut(&DrainReport) + Send,
    ) -> Result<DrainReport, PlacementError> {
        let mut waiting = self.begin_waiting();
        let mut reported = None;
        loop {
            let status = self.status().await?;
            let report = DrainReport::new(&status, node)?;
            if report.is_done {
                return Ok(report);
            }
            if !report.is_drained {
                let why = format!("{node} is not drained: another operator may have undrained it");
                return Err(PlacementError::Interrupted(why));
            }
            for Handover { shard, to, .. } in &report.handovers {
                waiting.still_for(Wait::Takeover { node: to.clone(), shard: ShardId(*shard) });
            }
            if reported.as_ref() != Some(&report) {
                on_progress(reported.insert(report));
            }
            if !status.without_majority().is_empty() {
                self.check_majority(&waiting, |_| true).await?;
            }
            // Groups also change without a new map, so the loop goes on in any case.
            self.map_after(status.map.epoch).await?;
        }
    }

    /// Lets a node take work again. Returns whether it was drained. It need not be a member.
    ///
    /// # Errors
    /// If the node is unknown, or the cluster does not take the order.
    pub async fn undrain(&self, node: &str) -> Result<bool, PlacementError> {
        let was_drained = self.preferences().await?.drained.contains(node);
        if !was_drained && self.map().await?.members.iter().all(|member| member.name != node) {
            return Err(PlacementError::UnknownNode(node.to_owned()));
        }
        // The asked node may not know of a drain yet.
        self.change_records(&Preferences::set_drained(node, false)).await?;
        Ok(was_drained)
    }
}
