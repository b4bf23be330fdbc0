//! Plans how measured packets and entries are divided evenly among the nodes.
//!
//! A plan chooses the owner of each shard and moves slots between shards. The planner keeps these
//! owners ([`super::preferences`]), and nothing else moves the slots back. `search` finds the
//! division, and [`Automatic`] decides when a cluster rebalances by itself. All functions are pure.

mod automatic;
mod plan;
mod search;
#[cfg(test)]
mod tests;

pub use automatic::Automatic;
pub use plan::{Handover, NodeForecast, RebalancePlan, Share, SlotMoves};

use super::preferences::Preferences;
use crate::map::{Map, Member, MemberState};
use nearstate_store::ShardId;
use search::Division;
use thiserror::Error;

/// Packets per second of the average node below which traffic is too thin to be divided.
const PACKETS_PER_S_MIN: f64 = 100.0;

/// The load of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct SlotLoad {
    /// Packets of the slot's flows, at whichever node they arrive.
    pub packets_per_s: f64,
    /// Entries of the slot.
    pub entries: u64,
}

/// The load of a cluster, and its room.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Measurement {
    /// The load of each slot.
    pub slots: Vec<SlotLoad>,
    /// The most entries of one shard.
    pub capacity: u64,
    /// The most flow shards for which all members have tables.
    pub tables: u16,
}

impl Measurement {
    /// Begins the measurement of a map, without any load.
    #[must_use]
    pub fn new(map: &Map, capacity: u64, tables: u16) -> Self {
        Self { slots: vec![SlotLoad::default(); map.slots as usize], capacity, tables }
    }
}

/// Why a cluster cannot be rebalanced.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Obstacle {
    /// A node that takes work is silent, or its pipes stall.
    #[error("{0} is suspected: wait until it is alive again, or drain it")]
    Suspected(String),
    /// A shard has no owner that keeps it.
    #[error("{0} is changing its owner: try again")]
    OwnerChanges(ShardId),
    /// An earlier order is not done.
    #[error("slots are still moving: wait for them; `nearstate slots` shows how many")]
    SlotsMove,
    /// The plan was made for other nodes, shards or slots.
    #[error("the cluster has changed since this plan was made: make a new plan")]
    Outdated,
}

/// Returns the nodes among which the load is divided, if the cluster is at rest.
///
/// # Errors
/// If slots or owners are changing, or may be about to.
pub fn nodes_at_rest<'a>(
    map: &'a Map,
    preferences: &Preferences,
) -> Result<Vec<&'a Member>, Obstacle> {
    let nodes: Vec<&Member> = preferences.workers(map).collect();
    if let Some(member) = nodes.iter().find(|member| member.state != MemberState::Alive) {
        return Err(Obstacle::Suspected(member.name.clone()));
    }
    for placement in map.shards.iter().skip(1) {
        let is_kept = placement.owner.is_some_and(|(owner, _)| owner == placement.preferred);
        if !is_kept || nodes.iter().all(|member| member.id != placement.preferred) {
            return Err(Obstacle::OwnerChanges(placement.shard));
        }
    }
    if map.moves.is_empty() { Ok(nodes) } else { Err(Obstacle::SlotsMove) }
}

/// Plans a rebalance. The plan is empty if no change would be worth its moves.
///
/// # Errors
/// If the cluster is not at rest, or the measurement is of another map.
pub fn plan_rebalance(
    map: &Map,
    preferences: &Preferences,
    measured: &Measurement,
) -> Result<RebalancePlan, Obstacle> {
    let nodes = nodes_at_rest(map, preferences)?;
    if nodes.is_empty() || measured.slots.len() != map.slot_to_shard.len() {
        return Err(Obstacle::Outdated);
    }
    let now = Division::new(map, &nodes, measured);
    let mut best = now.clone();
    best.improve();
    let notes = best.notes();
    let expected = if best.is_clearly_better_than(&now) { &best } else { &now };
    Ok(RebalancePlan { notes, ..expected.plan_from(&now) })
}
