//! Plans and starts a rebalance, for an operator or by itself.
//!
//! Any node can do both. A start records the owners, adds shards, and orders the moves of slots.
//! Each step can be repeated. The planner and the owners of the shards do the rest.

#![expect(clippy::disallowed_methods, reason = "the edge: waits between two measurements")]

use super::cluster_level::ask_levels;
use super::{shard_count, slot_loads};
use crate::config::address_plan::AddressPlan;
use crate::service::messages::placement::{
    GROWTH_TIMEOUT, PlacementAnswer, PlacementQuestion, SCAN_TIMEOUT, ShardCounts, WINDOW_MS_MAX,
};
use crate::service::messages::refusal::Refusal;
use crate::service::state::cluster::Cluster;
use crate::service::state::control::Control;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use futures::future::try_join_all;
use nearstate_placement::planning::preferences::Preferences;
use nearstate_placement::planning::rebalance::{
    Automatic, Measurement, Obstacle, RebalancePlan, SlotMoves, nodes_at_rest, plan_rebalance,
};
use nearstate_placement::planning::reconcile::GroupStatus;
use nearstate_placement::planning::service::ClusterControl;
use nearstate_placement::system::SystemCommand;
use nearstate_placement::system::records::{RECORDS_LEVEL, RecordRefusal};
use nearstate_placement::{Map, Member};
use nearstate_store::{Epoch, ShardId};
use std::sync::Arc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

/// Pause before the next look at new shards.
const GROWTH_PAUSE: Duration = Duration::from_millis(50);
/// The longest measurement of automatic rebalancing. That of an operator may have to wait for it.
const AUTOMATIC_WINDOW_MAX: Duration = Duration::from_secs(5);

/// Answers a question about the placement.
pub(crate) async fn answer(
    state: &NodeState,
    question: PlacementQuestion,
) -> Result<PlacementAnswer, Refusal> {
    Ok(match question {
        PlacementQuestion::Preferences {} => {
            PlacementAnswer::Preferences(state.cluster.preferences())
        }
        PlacementQuestion::SlotLoads { window_ms } => {
            PlacementAnswer::SlotLoads(slot_loads::measure(state, window_ms).await?)
        }
        PlacementQuestion::PlanRebalance { window_ms } => {
            let Observed { map, preferences, measured } = observe(state, window_ms).await?;
            let planned = spawn_blocking(move || plan_rebalance(&map, &preferences, &measured));
            PlacementAnswer::Plan(planned.await.map_err(Refusal::for_now)?.map_err(refusal)?)
        }
        PlacementQuestion::Rebalance(plan) => {
            PlacementAnswer::Rebalancing { epoch: start(state, &plan).await?.0 }
        }
    })
}

fn refusal(obstacle: Obstacle) -> Refusal {
    match obstacle {
        Obstacle::Outdated => Refusal::for_good(obstacle),
        _ => Refusal::for_now(obstacle),
    }
}

/// The load of a cluster that was at rest while it was measured.
struct Observed {
    map: Arc<Map>,
    preferences: Preferences,
    measured: Measurement,
}

async fn observe(state: &NodeState, window_ms: u32) -> Result<Observed, Refusal> {
    let cluster = &state.cluster;
    check_settings(cluster)?;
    let before = cluster.view.map();
    let preferences = cluster.preferences();
    let nodes = nodes_at_rest(&before, &preferences).map_err(refusal)?;
    let window_ms = window_ms.min(WINDOW_MS_MAX);
    let counts = try_join_all(nodes.iter().map(|node| ask_counts(state, node, window_ms))).await?;
    let counts: Vec<ShardCounts> = counts.into_iter().flatten().collect();
    let tables = ask_levels(state, &before).await.iter().map(|member| member.tables).min();
    let map = cluster.view.map();
    let owners = |map: &Map| map.shards.iter().skip(1).map(|it| it.owner).collect::<Vec<_>>();
    let is_same = owners(&map) == owners(&before) && map.slot_to_shard == before.slot_to_shard;
    if !is_same || counts.len() != usize::from(map.flow_shards()) {
        return Err(Refusal::for_now("owners have changed during the measurement: try again"));
    }
    let capacity = counts.iter().map(|shard| shard.capacity).min().unwrap_or(0);
    let mut measured = Measurement::new(&map, capacity.into(), tables.unwrap_or(0));
    for ShardCounts { window_ms, slots, .. } in counts {
        for counted in slots {
            let Some(load) = measured.slots.get_mut(usize::from(counted.slot)) else { continue };
            load.packets_per_s += counted.packets as f64 * 1000.0 / window_ms.max(1) as f64;
            load.entries += u64::from(counted.entries);
        }
    }
    Ok(Observed { map, preferences: cluster.preferences(), measured })
}

async fn ask_counts(
    state: &NodeState,
    node: &Member,
    window_ms: u32,
) -> Result<Vec<ShardCounts>, Refusal> {
    if node.id == state.cluster.me {
        return slot_loads::measure(state, window_ms).await;
    }
    let question = PlacementQuestion::SlotLoads { window_ms }.encode();
    let timeout = Duration::from_millis(window_ms.into()) + SCAN_TIMEOUT;
    let answer = state.cluster.call(node.id, question, timeout).await;
    match answer.as_deref().and_then(PlacementAnswer::decode) {
        Some(PlacementAnswer::SlotLoads(counts)) => Ok(counts),
        _ => Err(Refusal::for_now(format!("{} has not told its load: try again", node.label()))),
    }
}

/// Refuses a rebalance that the cluster cannot record, or that new shards would undo.
fn check_settings(cluster: &Cluster) -> Result<(), Refusal> {
    let settings = cluster.view.settings();
    if settings.level < RECORDS_LEVEL {
        return Err(Refusal::for_good(RecordRefusal::LevelTooLow));
    }
    match AddressPlan::from_text(&settings.address_plan).map_err(Refusal::for_good)?.wanted_shards {
        0 => Ok(()),
        _ => Err(Refusal::for_now(
            "the cluster is getting more shards: `nearstate shards` shows what is left to do",
        )),
    }
}

/// Starts a rebalance. Returns the epoch of the first map with all its moves.
async fn start(state: &NodeState, plan: &RebalancePlan) -> Result<Epoch, Refusal> {
    let cluster = &state.cluster;
    check_settings(cluster)?;
    let map = cluster.view.map();
    plan.check(&map, &cluster.preferences()).map_err(refusal)?;
    if plan.is_empty() {
        return Ok(map.epoch);
    }
    let owners = Preferences::set_chosen(&plan.chosen_owners());
    cluster.change_records(&owners).await?.map_err(Refusal::for_good)?;
    let give_up = Instant::now() + GROWTH_TIMEOUT;
    while let Err(refusal) = add_shards(state, plan).await {
        if !refusal.may_pass() || Instant::now() > give_up {
            return Err(refusal);
        }
        sleep(GROWTH_PAUSE).await;
    }
    let mut epoch = cluster.view.map().epoch;
    for SlotMoves { to, slots, .. } in &plan.moves {
        let order = SystemCommand::MoveSlots { slots: slots.clone(), to: ShardId(*to) };
        epoch = cluster.order(&order).await?;
    }
    let slots = plan.slots_to_move();
    let handovers = plan.handovers.len();
    tracing::info!(slots, handovers, new_shards = plan.new_shards.len(), "a rebalance begins");
    Ok(epoch)
}

/// Does the next step towards the new shards of a plan. The error says what it waits for.
async fn add_shards(state: &NodeState, plan: &RebalancePlan) -> Result<(), Refusal> {
    let cluster = &state.cluster;
    let map = cluster.view.map();
    if usize::from(map.flow_shards()) < plan.owners.len() {
        shard_count::add_empty_shards(state, &map, plan.with_new_shards(&map).map_err(refusal)?)
            .await?;
    }
    let control =
        Control { me: cluster.me, store: cluster.running_store()?, view: cluster.view.clone() };
    let wanted = usize::from(map.replicas_wanted).min(map.hosts().count());
    // Entries that move to a shard must not lose replicas.
    for shard in plan.new_shards.iter().copied().map(ShardId) {
        let status = match control.status(shard).filter(GroupStatus::is_leader) {
            None => control.ask_status(shard).await,
            own => own,
        };
        if !status.is_some_and(|it| it.is_owner && !it.is_changing && it.voters.len() >= wanted) {
            return Err(Refusal::for_now(format!("{shard} lacks replicas: try again")));
        }
    }
    Ok(())
}

/// Rebalances while the operator wants that and this node owns the system shard. Never ends.
pub(crate) async fn run(state: &NodeState) {
    let mut records = state.cluster.view.follow_records();
    loop {
        let interval_s = Preferences::read(&records.borrow_and_update()).rebalance_interval_s;
        let rounds = async {
            match interval_s {
                Some(seconds) => {
                    run_rounds(state, Duration::from_secs(seconds.max(1).into())).await
                }
                None => core::future::pending().await,
            }
        };
        let changed =
            records.wait_for(|it| Preferences::read(it).rebalance_interval_s != interval_s);
        tokio::select! {
            () = rounds => {}
            _ = changed => {}
        }
    }
}

async fn run_rounds(state: &NodeState, interval: Duration) {
    let window_ms = (interval / 2).min(AUTOMATIC_WINDOW_MAX).as_millis() as u32;
    let mut automatic = Automatic::default();
    let mut next = Instant::now();
    loop {
        sleep_until(next).await;
        next = Instant::now() + interval;
        if !automatic.begin_round() {
            continue;
        }
        let observed = match state.cluster.owns_system_shard() {
            true => observe(state, window_ms).await.ok(),
            false => None,
        };
        let Some(Observed { map, preferences, measured }) = observed else {
            automatic.interrupt();
            continue;
        };
        let decide = move || (automatic.observe(&map, &preferences, measured), automatic);
        let plan;
        (plan, automatic) = spawn_blocking(decide).await.unwrap_or_default();
        let Some(plan) = plan else { continue };
        let now = plan.busiest_now();
        let expected = plan.busiest_expected();
        tracing::info!(now, expected, "the load is uneven: the cluster rebalances by itself");
        if let Err(reason) = start(state, &plan).await {
            tracing::warn!(%reason, "the automatic rebalance was not started");
        }
    }
}
