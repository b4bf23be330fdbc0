//! Evens out the packets and entries of the nodes, while packets flow.
//!
//! A node measures and plans, and the cluster carries the plan out. A client only passes the plan
//! on, and may then follow the map.

use super::PlacementError;
use crate::client::{ClusterClient, RequestError, To, Wait};
use crate::schemas;
use nearstate_nf_node::service::placement::{PlacementQuestion, WINDOW_MS_MAX};
use nearstate_placement::Map;
use nearstate_placement::planning::preferences::Preferences;
use nearstate_placement::planning::rebalance::{RebalancePlan, SlotMoves};
use nearstate_store::{Epoch, ShardId, SlotId};
use serde::Serialize;
use std::borrow::Cow;
use std::time::Duration;
use tokio::time::sleep;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// How long a measurement counts packets, unless the caller chooses.
const WINDOW: Duration = Duration::from_secs(2);
/// Seconds between two measurements of automatic rebalancing, unless the caller chooses.
const INTERVAL_S: u32 = 30;
/// How long a plan waits for owners and slots to come to rest.
const REST_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two attempts until then.
const REST_PAUSE: Duration = Duration::from_millis(200);

/// A rebalance that the cluster has accepted. It serializes to its plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
#[non_exhaustive]
pub struct RebalanceOrder {
    /// The plan.
    pub plan: RebalancePlan,
    /// Maps of this epoch and later show the order.
    #[serde(skip)]
    pub epoch: Epoch,
}

impl PartialSchema for RebalanceOrder {
    fn schema() -> RefOr<Schema> {
        schemas::RebalancePlan::schema()
    }
}

impl ToSchema for RebalanceOrder {
    fn name() -> Cow<'static, str> {
        schemas::RebalancePlan::name()
    }

    fn schemas(all: &mut Vec<(String, RefOr<Schema>)>) {
        schemas::RebalancePlan::schemas(all);
    }
}

/// How far a rebalance is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RebalanceProgress {
    /// Slots that are in their new shard.
    pub slots_moved: usize,
    /// The other slots of the plan.
    pub slots_left: usize,
    /// Shards that do not have their new owner yet.
    pub handovers_left: usize,
}

impl RebalanceProgress {
    fn new(plan: &RebalancePlan, map: &Map) -> Self {
        let arrived = |SlotMoves { to, slots, .. }: &SlotMoves| {
            slots.iter().filter(|slot| map.shard_of(SlotId(**slot)) == Some(ShardId(*to))).count()
        };
        let slots_moved = plan.moves.iter().map(arrived).sum();
        let handovers_left = late_owners(plan, map).count();
        Self { slots_moved, slots_left: plan.slots_to_move() - slots_moved, handovers_left }
    }
}

/// The shards that their planned owners do not own, with the names of these.
fn late_owners<'a>(
    plan: &'a RebalancePlan,
    map: &'a Map,
) -> impl Iterator<Item = (ShardId, &'a String)> {
    let shards = map.shards.iter().skip(1).zip(&plan.owners).filter(|_| !plan.is_empty());
    let late = shards.filter(|(placement, name)| {
        let owner = placement.owner.and_then(|(owner, _)| map.member(owner));
        owner.is_none_or(|owner| owner.name != **name)
    });
    late.map(|(placement, name)| (placement.shard, name))
}

/// Whether a node has refused a request only for the moment.
fn may_pass(error: &RequestError) -> bool {
    match error {
        RequestError::AllFailed(errors) => errors.iter().any(may_pass),
        error => matches!(error, RequestError::Refused { retry: true, .. }),
    }
}

impl ClusterClient {
    /// Measures for 2 s, and returns the plan of a rebalance. It changes nothing.
    ///
    /// # Errors
    /// As [`Self::plan_rebalance_over`].
    pub async fn plan_rebalance(&self) -> Result<RebalancePlan, PlacementError> {
        self.plan_rebalance_over(WINDOW).await
    }

    /// Measures for up to 30 s, and returns the plan of a rebalance. Owners read all their tables.
    ///
    /// # Errors
    /// If owners or slots do not come to rest within some seconds, or no node answers.
    pub async fn plan_rebalance_over(
        &self,
        window: Duration,
    ) -> Result<RebalancePlan, PlacementError> {
        let window_ms = window.as_millis().min(WINDOW_MS_MAX.into()) as u32;
        let question = PlacementQuestion::PlanRebalance { window_ms };
        let waiting = self.begin_waiting();
        loop {
            match self.send(To::Any, &question).await {
                Ok(reply) => return Ok(reply.expected()?),
                Err(error) if may_pass(&error) && waiting.elapsed() < REST_TIMEOUT + window => {}
                Err(error) => return Err(error.into()),
            }
            self.check_majority(&waiting, |_| true).await?;
            sleep(REST_PAUSE).await;
        }
    }

    /// Orders a rebalance, and returns without waiting for its moves.
    ///
    /// # Errors
    /// If the plan is outdated, other slots are moving, or no node answers.
    pub async fn rebalance(&self, plan: &RebalancePlan) -> Result<RebalanceOrder, PlacementError> {
        let reply = self.send(To::Any, &PlacementQuestion::Rebalance(plan.clone())).await?;
        Ok(RebalanceOrder { plan: plan.clone(), epoch: reply.expected()? })
    }

    /// Waits until a rebalance is done. Calls `on_progress` for each change until then.
    ///
    /// # Errors
    /// If moves were cancelled, the nodes have changed, a majority is lost, or no node answers.
    pub async fn wait_for_rebalance(
        &self,
        order: &RebalanceOrder,
        mut on_progress: impl FnMut(RebalanceProgress) + Send,
    ) -> Result<RebalanceProgress, PlacementError> {
        let plan = &order.plan;
        let mut map = self.map_since(order.epoch).await?;
        let mut waiting = self.begin_waiting();
        let mut reported = None;
        loop {
            let progress = RebalanceProgress::new(plan, &map);
            let is_planned = |slot: SlotId| plan.moves.iter().any(|it| it.slots.contains(&slot.0));
            if !map.moves.iter().any(|pending| is_planned(pending.slot)) {
                self.check_rebalance(plan, &map, progress).await?;
                if progress.handovers_left == 0 {
                    return Ok(progress);
                }
            }
            if reported.replace(progress) != Some(progress) {
                waiting = self.begin_waiting();
                on_progress(progress);
            }
            for (shard, node) in late_owners(plan, &map) {
                waiting.still_for(Wait::Takeover { node: node.clone(), shard });
            }
            self.check_majority(&waiting, |_| true).await?;
            map = self.map_after(map.epoch).await?.unwrap_or(map);
        }
    }

    /// Checks that a rebalance without pending moves has ended, or can still end.
    async fn check_rebalance(
        &self,
        plan: &RebalancePlan,
        map: &Map,
        progress: RebalanceProgress,
    ) -> Result<(), PlacementError> {
        if progress.slots_left > 0 {
            return Err(PlacementError::Interrupted(format!(
                "{} of {} slots did not move: the moves were cancelled, or a shard has no room for \
                 them; the logs of the nodes say which",
                progress.slots_left,
                plan.slots_to_move()
            )));
        }
        if progress.handovers_left == 0 {
            return Ok(());
        }
        let chosen = self.preferences().await?.chosen_owners(map);
        let is_chosen =
            |shard, name: &String| chosen.get(&shard).is_some_and(|it| it.name == *name);
        match late_owners(plan, map).find(|(shard, name)| !is_chosen(*shard, name)) {
            Some((shard, name)) => Err(PlacementError::Interrupted(format!(
                "{shard} does not go to {name}, because the nodes have changed: rebalance again"
            ))),
            None => Ok(()),
        }
    }

    /// Lets the cluster rebalance by itself, with a measurement every 30 s, or ends that.
    ///
    /// # Errors
    /// If the cluster does not take the order.
    pub async fn set_automatic_rebalance(&self, is_on: bool) -> Result<(), PlacementError> {
        self.set_rebalance_interval(is_on.then_some(INTERVAL_S)).await
    }

    /// Does the same with a measurement every so many seconds. `None` ends it.
    ///
    /// # Errors
    /// If the cluster does not take the order.
    pub async fn set_rebalance_interval(&self, seconds: Option<u32>) -> Result<(), PlacementError> {
        self.change_records(&Preferences::set_rebalance_interval(seconds)).await?;
        Ok(())
    }
}
