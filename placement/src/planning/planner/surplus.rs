//! The step `shrink`: takes replicas from shards that have more than wanted.
//!
//! Each plan takes at most one voter from a group. A lost voter goes first, because it only makes
//! majorities harder to reach. A living one goes only if all others are alive and have caught up.

use super::{Planner, ShardFact};
use crate::map::ShardPlacement;
use core::cmp::Reverse;
use nearstate_store::NodeId;

impl Planner<'_> {
    pub(super) fn plan_shrink(&mut self) {
        const STEP: &str = "shrink";
        // At level 0 the rules do not allow a map that takes one of two living replicas.
        let least = if self.policy.level == 0 { 2 } else { 1 };
        let wanted = usize::from(self.map.replicas_wanted).max(least);
        for at in 0..self.map.shards.len() {
            let placement = &self.map.shards[at];
            let shard = placement.shard;
            let count = placement.replicas.len();
            let Some(fact) = self.fact(shard).filter(|fact| fact.voters.len() > wanted) else {
                continue;
            };
            if count <= wanted {
                continue;
            }
            match self.surplus_voter(placement, fact) {
                Some(node) => {
                    self.map.shards[at].replicas.retain(|id| *id != node);
                    self.report(STEP, format!("{shard} gives up its replica on {node}"));
                }
                None => self.report(
                    STEP,
                    format!("{shard} has {count} replicas instead of {wanted}, its group changes"),
                ),
            }
        }
    }

    /// Whether a shard has as many live replicas as wanted, so that lost ones need no replacement.
    pub(super) fn has_enough(&self, shard: &ShardPlacement) -> bool {
        let live = shard.replicas.iter().filter(|node| !self.is_lost(shard.shard, **node));
        live.count() >= usize::from(self.map.replicas_wanted)
    }

    /// The voter that a group can do without: a lost one, or else one on a drained node, in the
    /// fullest domain, on the node with the most replicas. `None` while the group changes or a
    /// replica is behind.
    fn surplus_voter(&self, placement: &ShardPlacement, fact: &ShardFact) -> Option<NodeId> {
        // Only the leader knows which replicas have caught up.
        let leader = fact.leader.filter(|_| fact.said_by_leader)?;
        // A lost replica without a vote has to leave the map first. The group would keep a surplus
        // voter in its place.
        let has_lost = self.lost_non_voters(placement) > 0;
        if has_lost || !self.is_settled(placement) || !self.is_alive(placement.preferred) {
            return None;
        }
        let shard = placement.shard;
        let voters = &fact.voters;
        let is_ready = |node: &NodeId| self.is_alive(*node) && self.has_caught_up(shard, *node);
        if let Some(lost) = voters.iter().filter(|node| self.is_lost(shard, **node)).min() {
            let ready = voters.iter().filter(|node| is_ready(node)).count();
            // Without a majority the group could not agree to the change.
            return (ready * 2 > voters.len()).then_some(*lost);
        }
        let fitness = |node: &NodeId| self.preferences.fitness(shard, *node);
        let owners = fitness(&leader).min(fitness(&placement.preferred));
        if voters.iter().any(|node| self.is_alive(*node) && fitness(node) > owners) {
            // The shard is about to get another owner. The present one may be the voter to go.
            return None;
        }
        let can_go = |node: &&NodeId| {
            let mut others = voters.iter().filter(|other| other != node);
            self.is_alive(**node)
                && ![placement.preferred, leader].contains(node)
                && others.all(is_ready)
        };
        let spare = voters.iter().filter(can_go);
        spare.copied().max_by_key(|node| {
            let neighbours = self.preferences.neighbours(*node, voters);
            (
                self.preferences.is_drained(*node),
                neighbours,
                self.replicas_on(*node),
                Reverse(*node),
            )
        })
    }
}
