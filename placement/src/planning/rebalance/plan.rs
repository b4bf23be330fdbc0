//! The plan of a rebalance, as operators see it and as the cluster carries it out.

use super::{Obstacle, PACKETS_PER_S_MIN};
use crate::limits::{MOVES_MAX, SHARDS_MAX};
use crate::map::Map;
use crate::planning::preferences::{ChosenOwners, Preferences};
use nearstate_store::{ShardId, SlotId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What a rebalance changes, and the load that it expects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RebalancePlan {
    /// The nodes that take work.
    pub nodes: Vec<NodeForecast>,
    /// The owner of each flow shard afterwards, from shard 1 on.
    pub owners: Vec<String>,
    /// Shards that are added for nodes that own none.
    pub new_shards: Vec<u16>,
    /// Shards that get another owner.
    pub handovers: Vec<Handover>,
    /// Slots that go to another shard, in the order in which they move.
    pub moves: Vec<SlotMoves>,
    /// What keeps the load from being more even, in whole sentences.
    pub notes: Vec<String>,
}

/// The load of a node before and after a rebalance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeForecast {
    /// The node's name.
    pub name: String,
    /// What it owns now.
    pub now: Share,
    /// What it owns afterwards, if the traffic stays the same.
    pub expected: Share,
}

/// What a node owns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Share {
    /// Packets of its slots.
    pub packets_per_s: u64,
    /// Entries of its slots.
    pub entries: u64,
    /// Number of slots.
    pub slots: u32,
    /// Number of flow shards.
    pub shards: u16,
}

/// The ownership or a replica of a shard that goes to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Handover {
    /// The shard.
    pub shard: u16,
    /// Name of the node that has it now.
    pub from: String,
    /// Name of the node that gets it.
    pub to: String,
}

impl Handover {
    /// Describes a handover between two nodes.
    #[must_use]
    pub fn new(shard: ShardId, from: &str, to: &str) -> Self {
        Self { shard: shard.0, from: from.to_owned(), to: to.to_owned() }
    }
}

/// Slots that go from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SlotMoves {
    /// The source shard.
    pub from: u16,
    /// The target shard.
    pub to: u16,
    /// The slots.
    pub slots: Vec<u16>,
}

impl RebalancePlan {
    /// Whether the plan changes nothing.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.new_shards.is_empty() && self.handovers.is_empty() && self.moves.is_empty()
    }

    /// Number of slots that move.
    #[must_use]
    pub fn slots_to_move(&self) -> usize {
        self.moves.iter().map(|moves| moves.slots.len()).sum()
    }

    /// Packets of the busiest node now, divided by the mean. `None` with hardly any traffic.
    #[must_use]
    pub fn busiest_now(&self) -> Option<f64> {
        self.busiest(|node| node.now)
    }

    /// Packets of the busiest node afterwards, divided by the mean. `None` with hardly any traffic.
    #[must_use]
    pub fn busiest_expected(&self) -> Option<f64> {
        self.busiest(|node| node.expected)
    }

    fn busiest(&self, share: impl Fn(&NodeForecast) -> Share) -> Option<f64> {
        let packets = || self.nodes.iter().map(|node| share(node).packets_per_s as f64);
        let mean = packets().sum::<f64>() / self.nodes.len() as f64;
        (mean >= PACKETS_PER_S_MIN).then(|| packets().fold(0.0, f64::max) / mean)
    }

    /// The owners that the planner has to keep.
    #[must_use]
    pub fn chosen_owners(&self) -> ChosenOwners {
        let nodes = self.nodes.iter().map(|node| node.name.clone()).collect();
        ChosenOwners { nodes, owners: self.owners.clone() }
    }

    /// Checks that the plan fits a cluster. It still does when it was carried out in part.
    ///
    /// # Errors
    /// If it names other nodes, shards or slots than the cluster has, or other slots are moving.
    pub fn check(&self, map: &Map, preferences: &Preferences) -> Result<(), Obstacle> {
        let ChosenOwners { nodes, owners } = self.chosen_owners();
        let workers: BTreeSet<String> =
            preferences.workers(map).map(|it| it.name.clone()).collect();
        let missing = owners.len().checked_sub(map.flow_shards().into());
        let has_shards = missing.is_some_and(|count| count == 0 || count == self.new_shards.len());
        let mut planned = BTreeSet::new();
        let mut fits = |&SlotMoves { from, to, ref slots }: &SlotMoves| {
            let is_there = |slot| map.shard_of(slot).is_some_and(|it| [from, to].contains(&it.0));
            (1..=owners.len()).contains(&to.into())
                && slots.iter().all(|slot| is_there(SlotId(*slot)) && planned.insert(*slot))
        };
        let is_valid = workers == nodes
            && owners.iter().all(|owner| nodes.contains(owner))
            && has_shards
            && owners.len() < SHARDS_MAX
            && self.slots_to_move() <= MOVES_MAX
            && self.moves.iter().all(&mut fits);
        if !is_valid {
            return Err(Obstacle::Outdated);
        }
        let is_alone = map.moves.iter().all(|order| planned.contains(&order.slot.0));
        if is_alone { Ok(()) } else { Err(Obstacle::SlotsMove) }
    }

    /// Returns the next map, with the new shards on their owners.
    ///
    /// # Errors
    /// If one of these owners is no member any more.
    pub fn with_new_shards(&self, map: &Map) -> Result<Map, Obstacle> {
        let mut next = map.clone();
        for owner in self.owners.iter().skip(map.flow_shards().into()) {
            next.add_shard(map.live_member_named(owner).ok_or(Obstacle::Outdated)?.id);
        }
        next.epoch.0 += 1;
        Ok(next)
    }
}
