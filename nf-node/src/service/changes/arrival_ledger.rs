//! Finds slots with most of their packets at another node than their owner.

use nearstate_placement::Map;
use nearstate_store::{NodeId, ShardId, SlotId};
use std::collections::BTreeMap;

/// Fewest packets of a slot in a round that count. Slots with fewer packets stay where they are.
pub(crate) const PACKETS_MIN: u32 = 100;
/// One node must get more than this share of a slot's packets, in percent.
const SHARE_PERCENT: u64 = 75;
/// Rounds in a row in which the same node must get them.
const ROUNDS: u8 = 5;
/// Slots that are ordered to move after one round.
const MOVES_MAX: usize = 8;
/// A shard gets no further slots once it has so many times the average.
const SLOTS_FACTOR_MAX: usize = 2;

/// What the owner of slots knows about their packets.
#[derive(Debug, Default)]
pub(crate) struct ArrivalLedger {
    /// Packets of this round.
    packets: BTreeMap<SlotId, BTreeMap<NodeId, u64>>,
    /// The nodes that got most packets of a slot, and in how many rounds in a row.
    leanings: BTreeMap<SlotId, (NodeId, u8)>,
}

impl ArrivalLedger {
    /// Adds packets that have arrived at a node.
    pub(crate) fn add(&mut self, node: NodeId, packets: impl IntoIterator<Item = (SlotId, u32)>) {
        for (slot, count) in packets {
            *self.packets.entry(slot).or_default().entry(node).or_default() += u64::from(count);
        }
    }

    /// Ends a round. Returns the slots of this node that another node should own, until they are
    /// forgotten. A slot without packets in this round, perhaps because a report is late, stays as
    /// it was.
    pub(crate) fn end_round(
        &mut self,
        me: NodeId,
        is_own: impl Fn(SlotId) -> bool,
    ) -> Vec<(SlotId, NodeId)> {
        for (slot, by_node) in core::mem::take(&mut self.packets) {
            let before = self.leanings.remove(&slot);
            let all: u64 = by_node.values().sum();
            let most = by_node.into_iter().max_by_key(|(_, packets)| *packets);
            let Some((node, packets)) = most else { continue };
            if node != me && all >= u64::from(PACKETS_MIN) && packets * 100 > all * SHARE_PERCENT {
                let earlier = before.filter(|(earlier, _)| *earlier == node);
                let rounds = earlier.map_or(0, |(_, rounds)| rounds).saturating_add(1);
                self.leanings.insert(slot, (node, rounds));
            }
        }
        self.leanings.retain(|slot, _| is_own(*slot));
        let due = self.leanings.iter().filter(|(_, (_, rounds))| *rounds >= ROUNDS);
        due.map(|(slot, (node, _))| (*slot, *node)).collect()
    }

    /// Counts the packets of these slots anew.
    pub(crate) fn forget(&mut self, slots: &[u16]) {
        self.leanings.retain(|slot, _| !slots.contains(&slot.0));
    }
}

/// Returns the moves that bring slots to shards of these nodes.
pub(crate) fn moves(map: &Map, wanted: &[(SlotId, NodeId)]) -> BTreeMap<ShardId, Vec<u16>> {
    if wanted.is_empty() {
        return BTreeMap::new();
    }
    let mut held: BTreeMap<ShardId, usize> = BTreeMap::new();
    for slot in (0..map.slots).map(|slot| SlotId(slot as u16)) {
        let to = map.moves.iter().find(|order| order.slot == slot).map(|order| order.to);
        if let Some(shard) = to.or_else(|| map.shard_of(slot)) {
            *held.entry(shard).or_default() += 1;
        }
    }
    let most = map.slots as usize / usize::from(map.flow_shards()).max(1) * SLOTS_FACTOR_MAX;
    let mut moves: BTreeMap<ShardId, Vec<u16>> = BTreeMap::new();
    for (slot, node) in wanted {
        if moves.values().map(Vec::len).sum::<usize>() == MOVES_MAX {
            break;
        }
        let owned = map.shards.iter().filter(|shard| {
            shard.shard != ShardId::SYSTEM && shard.owner.is_some_and(|(owner, _)| owner == *node)
        });
        let count = |shard: ShardId| held.get(&shard).copied().unwrap_or(0);
        let target = owned.map(|shard| shard.shard).min_by_key(|shard| count(*shard));
        let is_moving = map.moves.iter().any(|order| order.slot == *slot);
        if let Some(target) = target.filter(|shard| count(*shard) < most && !is_moving) {
            *held.entry(target).or_default() += 1;
            moves.entry(target).or_default().push(slot.0);
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::ShardPlacement;
    use nearstate_store::{Epoch, Term};

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn round(ledger: &mut ArrivalLedger, [mine, others]: [u32; 2]) -> Vec<(SlotId, NodeId)> {
        ledger.add(ME, [(SlotId(3), mine)]);
        ledger.add(OTHER, [(SlotId(3), others)]);
        ledger.end_round(ME, |_| true)
    }

    #[test]
    fn a_slot_follows_its_packets_after_some_rounds() {
        let mut ledger = ArrivalLedger::default();
        for _ in 1..ROUNDS {
            assert_eq!(round(&mut ledger, [10, 1_000]), []);
        }
        assert_eq!(round(&mut ledger, [10, 1_000]), [(SlotId(3), OTHER)]);
        assert_eq!(ledger.end_round(ME, |_| true), [(SlotId(3), OTHER)], "it has not moved yet");
        ledger.forget(&[3]);
        assert_eq!(round(&mut ledger, [10, 1_000]), [], "it is counted anew");
        (1..ROUNDS).for_each(|_| drop(round(&mut ledger, [10, 1_000])));
        assert_eq!(ledger.end_round(ME, |_| false), [], "it has another owner");
    }

    #[test]
    fn a_slot_stays_if_its_packets_are_few_or_arrive_everywhere_or_only_for_a_moment() {
        for packets in [[0, PACKETS_MIN - 1], [500, 600], [1_000, 0]] {
            let mut ledger = ArrivalLedger::default();
            (0..2 * ROUNDS).for_each(|_| assert_eq!(round(&mut ledger, packets), []));
        }
        let mut ledger = ArrivalLedger::default();
        for at in 0..3 * ROUNDS {
            let packets = if at % ROUNDS == 0 { [1_000, 0] } else { [0, 1_000] };
            assert_eq!(round(&mut ledger, packets), [], "round {at}");
        }
    }

    #[test]
    fn slots_go_to_shards_with_room_of_the_node_that_gets_the_packets() {
        let shard = |number: u16, owner| ShardPlacement {
            shard: ShardId(number),
            replicas: vec![ME, OTHER],
            preferred: owner,
            owner: Some((owner, Term(1))),
        };
        let mut map = Map {
            epoch: Epoch(1),
            lineage: 1,
            slots: 12,
            replicas_wanted: 2,
            slot_to_shard: vec![1, 1, 1, 1, 1, 1, 2, 2, 2, 2, 3, 3],
            shards: vec![shard(0, ME), shard(1, ME), shard(2, OTHER), shard(3, OTHER)],
            members: vec![],
            moves: vec![],
        };
        let wanted = |slots: &[u16], node| -> Vec<_> {
            slots.iter().map(|slot| (SlotId(*slot), node)).collect()
        };
        let found = moves(&map, &wanted(&[0, 1, 2], OTHER));
        assert_eq!(found, [(ShardId(2), vec![2]), (ShardId(3), vec![0, 1])].into());
        assert_eq!(moves(&map, &wanted(&[0], NodeId(9))), BTreeMap::new(), "it owns no shard");
        map.slot_to_shard = vec![1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 3, 3];
        assert_eq!(moves(&map, &wanted(&[9], ME)), BTreeMap::new(), "the shard is full");
    }
}
