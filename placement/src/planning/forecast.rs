//! Predicts the map at which the planner arrives, for previews.

use super::planner::{PlanPolicy, ShardFact, plan_with};
use super::preferences::Preferences;
use crate::limits::{REPLICAS_MAX, SHARDS_MAX};
use crate::map::{Map, ShardPlacement};
use crate::system::settings::LEVEL;

/// Enough plans to move every replica, with a plan each to add it, to hand over and to shrink.
const PLANS_MAX: usize = 3 * SHARDS_MAX * REPLICAS_MAX;

/// Returns the last map if every group follows each plan at once and no member changes its state.
#[must_use]
pub fn settled_map(map: &Map, preferences: &Preferences) -> Map {
    let policy = PlanPolicy { level: LEVEL, ..PlanPolicy::default() };
    let mut map = map.clone();
    for _ in 0..PLANS_MAX {
        let facts: Vec<ShardFact> = map.shards.iter().map(as_planned).collect();
        let Some(next) = plan_with(&map, &facts, &policy, preferences).next else { break };
        map = next;
    }
    map
}

fn as_planned(placement: &ShardPlacement) -> ShardFact {
    ShardFact {
        shard: placement.shard,
        leader: Some(placement.preferred),
        said_by_leader: true,
        voters: placement.replicas.clone(),
        lag: Vec::new(),
        missed: Vec::new(),
    }
}
