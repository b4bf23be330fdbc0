//! Steering table: a map compiled for steerers, so that the node of a slot is one array read.
//!
//! **Invariant:** A wrong target costs speed but never correctness: any node serves any packet
//! (P4). Test: `enterprise_mix_is_the_same_at_one_node_at_three_and_with_a_kill`.
//!
//! If the reported owner of a shard looks gone, its packets therefore go to the preferred owner
//! before that node has answered.

use crate::map::{Map, MemberState, ShardPlacement};
use nearstate_store::{Epoch, NodeId, SlotId};
use std::collections::BTreeSet;

/// Stands for a slot without a node. No node has the id 0.
const NO_NODE: NodeId = NodeId(0);

/// Maps each slot to the node that its packets are sent to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteeringTable {
    epoch: Epoch,
    nodes: Box<[NodeId]>,
}

impl SteeringTable {
    /// Compiles the table of a map.
    #[must_use]
    pub fn compile(map: &Map) -> Self {
        Self::avoiding(map, &BTreeSet::new())
    }

    /// Compiles a table in which the nodes with these names stand in for no other owner.
    #[must_use]
    pub fn avoiding(map: &Map, drained: &BTreeSet<String>) -> Self {
        let by_shard: Vec<NodeId> = map.shards.iter().map(|it| target(map, it, drained)).collect();
        let node = |shard: &u16| by_shard.get(usize::from(*shard)).copied().unwrap_or(NO_NODE);
        Self { epoch: map.epoch, nodes: map.slot_to_shard.iter().map(node).collect() }
    }

    /// Epoch of the map that the table was compiled from.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The best node for a slot's packets. Constant time, no allocation.
    #[must_use]
    pub fn owner_of(&self, slot: SlotId) -> Option<NodeId> {
        self.nodes.get(usize::from(slot.0)).copied().filter(|node| *node != NO_NODE)
    }
}

fn target(map: &Map, shard: &ShardPlacement, drained: &BTreeSet<String>) -> NodeId {
    let reported = shard.owner.map(|(node, _)| node);
    let candidates = [reported, Some(shard.preferred)];
    let with = |state| candidates.into_iter().flatten().find(|id| map.state_of(*id) == state);
    let any_alive = || {
        let replicas = shard.replicas.iter().filter_map(|id| map.member(*id));
        let alive = replicas.filter(|member| member.state == MemberState::Alive);
        alive.min_by_key(|member| drained.contains(&member.name)).map(|member| member.id)
    };
    with(MemberState::Alive)
        .or_else(any_alive)
        .or_else(|| with(MemberState::Suspected))
        .unwrap_or(NO_NODE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::sample;

    #[test]
    fn packets_go_to_the_reported_owner_while_it_is_alive() {
        let mut map = sample();
        map.shards[1].preferred = NodeId(3);
        let owner_of = |map: &Map| SteeringTable::compile(map).owner_of(SlotId(0));
        assert_eq!(
            owner_of(&map),
            Some(NodeId(2)),
            "the reported owner, though another one is preferred"
        );
        map.members[1].state = MemberState::Suspected;
        assert_eq!(
            owner_of(&map),
            Some(NodeId(3)),
            "the reported owner is suspected: the preferred one"
        );
        map.members[2].state = MemberState::Dead;
        assert_eq!(owner_of(&map), Some(NodeId(1)), "any replica that is alive");
        map.members[0].state = MemberState::Dead;
        assert_eq!(owner_of(&map), Some(NodeId(2)), "a suspected replica is better than none");
        map.members[1].state = MemberState::Dead;
        assert_eq!(owner_of(&map), None);
        assert_eq!(SteeringTable::compile(&map).owner_of(SlotId(8)), None);
    }

    #[test]
    fn a_drained_node_stands_in_for_a_silent_owner_only_if_no_other_replica_can() {
        let mut map = sample();
        let drained = ["n1".to_owned()].into();
        map.members[1].state = MemberState::Suspected;
        assert_eq!(SteeringTable::avoiding(&map, &drained).owner_of(SlotId(0)), Some(NodeId(3)));
        map.members[2].state = MemberState::Suspected;
        assert_eq!(SteeringTable::avoiding(&map, &drained).owner_of(SlotId(0)), Some(NodeId(1)));
    }
}
