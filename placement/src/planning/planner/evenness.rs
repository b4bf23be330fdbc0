//! The steps `spread` and `level`: give all nodes as many shards, and as many replicas.
//!
//! Both steps only count. They never act against a preference, so they cannot undo a drain, the
//! spread over domains, or a rebalance.

use super::Planner;
use crate::map::ShardPlacement;
use nearstate_store::{NodeId, ShardId};

impl Planner<'_> {
    /// Moves one replica of a flow shard, if no other change is under way: each move copies a
    /// table.
    pub(super) fn plan_level(&mut self) {
        if !self.map.shards.iter().all(|shard| self.is_settled(shard) && self.is_complete(shard)) {
            return;
        }
        let Some((at, from, to)) = self.best_replica_move() else { return };
        self.move_replica(at, from, to, "level");
    }

    /// Moves a replica of a group in which all other replicas are alive.
    pub(super) fn move_replica(&mut self, at: usize, from: NodeId, to: NodeId, step: &'static str) {
        // A group cannot lose its owner, nor one of two live voters. It gets one more first, and
        // `shrink` then takes one.
        let stays = self.owns(&self.map.shards[at], from);
        let placement = &mut self.map.shards[at];
        if placement.replicas.len() > 2 && !stays {
            placement.replicas.retain(|node| *node != from);
        }
        placement.replicas.push(to);
        placement.replicas.sort_unstable();
        let text = format!("{} replica moves from {from} to {to}", placement.shard);
        self.report(step, text);
    }

    /// Whether a node leads a shard, or should.
    pub(super) fn owns(&self, shard: &ShardPlacement, node: NodeId) -> bool {
        node == shard.preferred || self.fact(shard.shard).is_some_and(|it| it.leader == Some(node))
    }

    /// The nodes that may get further replicas, with the number that they have.
    pub(super) fn targets(&self) -> Vec<(NodeId, usize)> {
        let hosts = self.map.hosts().filter(|host| !self.preferences.is_drained(host.id));
        hosts.map(|host| (host.id, self.replicas_on(host.id))).collect()
    }

    /// Whether a shard has all wanted replicas and all of them are alive.
    pub(super) fn is_complete(&self, shard: &ShardPlacement) -> bool {
        shard.replicas.len() >= usize::from(self.map.replicas_wanted)
            && shard.replicas.iter().all(|node| self.is_alive(*node))
    }

    /// The best move of a replica: from a node that has at least two more replicas of flow shards
    /// than the target. The owner, the preferred owner and the chosen one keep their replicas.
    fn best_replica_move(&self) -> Option<(usize, NodeId, NodeId)> {
        let targets = &self.targets();
        let shards = self.map.shards.iter().enumerate();
        let flow = shards.filter(|(_, shard)| shard.shard != ShardId::SYSTEM);
        flow.flat_map(|(at, shard)| shard.replicas.iter().map(move |from| (at, shard, *from)))
            .filter(|(_, shard, from)| {
                !self.owns(shard, *from) && self.preferences.chosen(shard.shard) != Some(*from)
            })
            .flat_map(|(at, shard, from)| {
                let has = self.replicas_on(from);
                let fewer = targets.iter().filter(move |(_, kept)| kept + 2 <= has);
                fewer
                    .filter(|(to, _)| !shard.replicas.contains(to))
                    .filter(move |(to, _)| self.gain_of_spread(shard, from, *to) >= 0)
                    .map(move |(to, kept)| (has - kept, shard.shard, from, *to, at))
            })
            .max_by_key(|(gain, shard, from, to, _)| {
                (*gain, core::cmp::Reverse((*shard, *from, *to)))
            })
            .map(|(_, _, from, to, at)| (at, from, to))
    }

    /// Number of replicas of flow shards on a node.
    pub(super) fn replicas_on(&self, node: NodeId) -> usize {
        let flow = self.map.shards.iter().filter(|shard| shard.shard != ShardId::SYSTEM);
        flow.filter(|shard| shard.replicas.contains(&node)).count()
    }

    /// Moves the ownership of one flow shard to a node that owns fewer. Returns false if ownership
    /// is as even as possible.
    pub(super) fn plan_spread(&mut self) -> bool {
        let Some((at, to)) = self.best_move() else { return false };
        let placement = &mut self.map.shards[at];
        let text = format!("{} owner moves from {} to {to}", placement.shard, placement.preferred);
        placement.preferred = to;
        self.report("spread", text);
        true
    }

    /// The change of ownership that evens the load most: from a node that owns at least two shards
    /// more than the target, to a target that has caught up. A target that leads the shard already
    /// comes first.
    fn best_move(&self) -> Option<(usize, NodeId)> {
        let shards = self.map.shards.iter().enumerate();
        let flow = shards.filter(|(_, shard)| shard.shard != ShardId::SYSTEM);
        flow.filter(|(_, shard)| self.is_alive(shard.preferred))
            .filter(|(_, shard)| self.preferences.chosen(shard.shard).is_none())
            .flat_map(|(at, shard)| shard.replicas.iter().map(move |to| (at, shard, *to)))
            .filter(|(_, shard, to)| self.is_alive(*to) && self.has_caught_up(shard.shard, *to))
            .filter(|(_, _, to)| !self.preferences.is_drained(*to))
            .filter_map(|(at, shard, to)| {
                let gain = self.load(shard.preferred).0.checked_sub(self.load(to).0)?;
                let leader = self.fact(shard.shard).and_then(|fact| fact.leader);
                (gain >= 2).then_some((gain, leader == Some(to), shard.shard, at, to))
            })
            .max_by_key(|(gain, leads, shard, _, to)| {
                (*gain, *leads, core::cmp::Reverse((*shard, *to)))
            })
            .map(|(_, _, _, at, to)| (at, to))
    }
}
