//! Adds shards to a running cluster.
//!
//! A new shard begins with one replica and without slots. The planner adds further replicas, as for
//! any shard. Once the shard has an owner, slots of other shards move to it. All functions are
//! pure.

use crate::limits::MOVES_MAX;
use crate::map::{Map, ShardPlacement};
use nearstate_store::{NodeId, ShardId};

impl Map {
    /// Returns the number of flow shards.
    #[must_use]
    pub const fn flow_shards(&self) -> u16 {
        (self.shards.len() as u16).saturating_sub(1)
    }

    /// Returns the node that should begin a new shard: the host that should own the fewest.
    #[must_use]
    pub(crate) fn host_for_new_shard(&self) -> Option<NodeId> {
        self.hosts().map(|host| host.id).min_by_key(|id| (self.owned_by(*id), *id))
    }

    /// Returns the next map, with this number of flow shards. `None` if no node can hold them.
    #[must_use]
    pub fn with_flow_shards(&self, wanted: u16) -> Option<Self> {
        let mut next = self.clone();
        while next.flow_shards() < wanted {
            next.add_shard(next.host_for_new_shard()?);
        }
        next.epoch.0 += 1;
        Some(next)
    }

    /// Adds a flow shard that begins on a node.
    pub(super) fn add_shard(&mut self, host: NodeId) {
        let shard = ShardId(self.shards.len() as u16);
        let replicas = vec![host];
        self.shards.push(ShardPlacement { shard, replicas, preferred: host, owner: None });
    }

    /// Returns the slots that have to move so that each shard has its share, by target. Takes them
    /// from the shards with the most slots, and no more than may move at a time.
    #[must_use]
    pub fn moves_to_level(&self) -> Vec<(ShardId, Vec<u16>)> {
        let mut slots: Vec<Vec<u16>> = vec![Vec::new(); self.shards.len()];
        for (slot, shard) in self.slot_to_shard.iter().enumerate() {
            slots[usize::from(*shard)].push(slot as u16);
        }
        let share = self.slot_to_shard.len() / usize::from(self.flow_shards()).max(1);
        let mut room = MOVES_MAX.saturating_sub(self.moves.len());
        let mut moves = Vec::new();
        for target in 1..slots.len() {
            let missing = share.saturating_sub(slots[target].len()).min(room);
            let taken: Vec<u16> =
                (0..missing).filter_map(|_| take_from_largest(&mut slots)).collect();
            room -= taken.len();
            if !taken.is_empty() {
                moves.push((ShardId(target as u16), taken));
            }
        }
        moves
    }
}

/// Removes a slot from the shard that has the most.
fn take_from_largest(slots: &mut [Vec<u16>]) -> Option<u16> {
    slots.iter_mut().max_by_key(|slots| slots.len())?.pop()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::sample;
    use crate::system::check::check_step;

    #[test]
    fn new_shards_begin_on_hosts_with_few_and_get_their_share_of_slots() {
        let old = sample();
        let shards = old.flow_shards();
        let mut map = old.with_flow_shards(shards + 2).unwrap();
        assert_eq!((map.flow_shards(), check_step(&old, &map)), (shards + 2, vec![]));
        let owned: Vec<_> = map.hosts().map(|host| map.owned_by(host.id)).collect();
        assert!(owned.iter().max().unwrap() - owned.iter().min().unwrap() <= 1, "{owned:?}");

        for (to, taken) in map.moves_to_level() {
            assert!(to.0 > shards, "only new shards lack slots");
            for slot in taken {
                map.slot_to_shard[usize::from(slot)] = to.0;
            }
        }
        let counts = &map.slot_counts()[1..];
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
        assert!(map.moves_to_level().is_empty());
    }

    #[test]
    fn no_more_slots_are_ordered_than_may_move_at_a_time() {
        let mut map = sample();
        map.slots = 65_536;
        map.slot_to_shard = vec![1; 65_536];
        let ordered: usize = map.moves_to_level().iter().map(|(_, slots)| slots.len()).sum();
        assert_eq!(ordered, MOVES_MAX);
    }
}
