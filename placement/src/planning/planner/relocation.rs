//! The steps `hand-over` and `relocate`: make the map follow the preferences of operators.
//!
//! A replica moves for one of three reasons, in this order: the chosen owner needs one, a drained
//! node has one, or two replicas share a domain. Each move improves the first of these that it
//! changes, and no other step makes one worse. So the moves end.
//!
//! **Invariant:** No preference costs a shard a replica. Test:
//! `a_cluster_of_64_nodes_keeps_its_rules_and_settles_after_each_event`.

use super::Planner;
use crate::limits::REPLICAS_MAX;
use crate::map::{MemberState, ShardPlacement};
use core::cmp::Reverse;
use nearstate_store::NodeId;

/// What the move of a replica improves. Earlier fields count more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Gain {
    reaches_chosen_owner: bool,
    leaves_drained_node: bool,
    /// How many fewer pairs of replicas share a domain.
    spread: isize,
}

impl Planner<'_> {
    /// Gives each shard to a fitter replica, if one has caught up.
    pub(super) fn plan_hand_over(&mut self) {
        for at in 0..self.map.shards.len() {
            let placement = &self.map.shards[at];
            let ShardPlacement { shard, preferred: from, .. } = *placement;
            let fitness = |node| self.preferences.fitness(shard, node);
            let is_fitter = |node: &NodeId| fitness(*node) > fitness(from);
            if !self.is_alive(from) || !placement.replicas.iter().any(is_fitter) {
                continue;
            }
            let text = match self.best_owner(placement).filter(is_fitter) {
                Some(to) => {
                    self.map.shards[at].preferred = to;
                    format!("{shard} owner moves from {from} to {to}")
                }
                None => format!("{shard} waits for a caught-up replica to take it from {from}"),
            };
            self.report("hand-over", text);
        }
    }

    /// Moves one replica, if no other change is under way: each move copies a table. Returns
    /// whether it did. Unlike `level`, it does not wait for shards with silent replicas.
    pub(super) fn plan_relocate(&mut self) -> bool {
        let shards = self.map.shards.iter();
        let mut whole = shards.filter(|it| self.is_complete(it) && self.fact(it.shard).is_some());
        let wanted = usize::from(self.map.replicas_wanted);
        if whole.any(|shard| !self.is_settled(shard) || shard.replicas.len() > wanted) {
            return false;
        }
        let targets = self.targets();
        let shards = self.map.shards.iter().enumerate();
        let found = shards
            .filter(|(_, it)| it.replicas.len() == wanted && self.is_settled(it))
            .find_map(|(at, shard)| {
                self.best_relocation(shard, &targets).map(|(from, to)| (at, from, to))
            });
        let Some((at, from, to)) = found else { return false };
        self.move_replica(at, from, to, "relocate");
        true
    }

    /// The source and the target of the move that improves a shard most, if any improves it.
    fn best_relocation(
        &self,
        shard: &ShardPlacement,
        targets: &[(NodeId, usize)],
    ) -> Option<(NodeId, NodeId)> {
        let chosen = self.preferences.chosen(shard.shard);
        let lacks_chosen = chosen.is_some_and(|node| !shard.replicas.contains(&node));
        let is_misplaced = |node: NodeId| {
            self.preferences.is_drained(node)
                || self.preferences.neighbours(node, &shard.replicas) > 0
        };
        // A group of the largest size has no room for a replica beside that of its owner.
        let has_room = |node| shard.replicas.len() < REPLICAS_MAX || !self.owns(shard, node);
        // A drained node may be suspected, if the others are a majority without it.
        let is_spared = |node| {
            self.map.state_of(node) == MemberState::Suspected
                && self.preferences.is_drained(node)
                && shard.replicas.len() > 2
                && !self.owns(shard, node)
        };
        let can_go = |node| {
            let is_ready = |id: &NodeId| self.is_alive(*id) || *id == node && is_spared(node);
            has_room(node) && shard.replicas.iter().all(is_ready)
        };
        let sources = shard.replicas.iter().copied();
        sources
            .filter(|from| (lacks_chosen || is_misplaced(*from)) && Some(*from) != chosen)
            .filter(|from| can_go(*from))
            .flat_map(|from| {
                let source = (!self.owns(shard, from), self.replicas_on(from), Reverse(from));
                let free = targets.iter().filter(|(to, _)| !shard.replicas.contains(to));
                free.map(move |&(to, kept)| {
                    let gain = Gain {
                        reaches_chosen_owner: Some(to) == chosen,
                        leaves_drained_node: self.preferences.is_drained(from),
                        spread: self.gain_of_spread(shard, from, to),
                    };
                    (gain, source, Reverse((kept, to)))
                })
            })
            .max()
            .filter(|(gain, ..)| *gain > Gain::default())
            .map(|(_, (.., Reverse(from)), Reverse((_, to)))| (from, to))
    }

    /// How many fewer pairs of a shard's replicas share a domain after a move.
    pub(super) fn gain_of_spread(&self, shard: &ShardPlacement, from: NodeId, to: NodeId) -> isize {
        let neighbours = |node, among| self.preferences.neighbours(node, among).cast_signed();
        let source = [from];
        neighbours(from, &shard.replicas) + neighbours(to, &source)
            - neighbours(to, &shard.replicas)
    }
}
