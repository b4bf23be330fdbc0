//! The step `recall`: brings back voters that the map has given up, but that their group needs.

use super::Planner;
use crate::map::ShardPlacement;
use nearstate_store::NodeId;

impl Planner<'_> {
    /// Brings back replicas that were to make room for a replacement, if that replacement is lost:
    /// they have all entries and still vote. Returns false if there is no such replica.
    pub(super) fn plan_recall(&mut self) -> bool {
        let mut any = false;
        for at in 0..self.map.shards.len() {
            let placement = &self.map.shards[at];
            let Some(lost) = self.lost_newcomer(placement) else { continue };
            let is_lost = |id: &&NodeId| self.is_lost(placement.shard, **id);
            if placement.replicas.iter().filter(is_lost).count() > 1 {
                // Only one replica at a time is replaced.
                continue;
            }
            let voters = self.fact(placement.shard).map_or(&[][..], |fact| &fact.voters);
            let leaves = |id: &&NodeId| self.is_alive(**id) && !placement.replicas.contains(*id);
            if let Some(stays) = voters.iter().filter(leaves).min().copied() {
                any |= self.swap_replica(at, lost, stays, "recall");
            }
        }
        any
    }

    /// Brings back a voter that the map has given up, if half of the remaining replicas are lost.
    /// The group can never match such a map.
    pub(super) fn recall_for_majority(&mut self, at: usize) {
        let ShardPlacement { shard, replicas, .. } = &self.map.shards[at];
        let lost = replicas.iter().filter(|node| self.is_lost(*shard, **node)).count();
        let voters = self.fact(*shard).map_or(&[][..], |fact| &fact.voters);
        let leaves = |id: &&NodeId| self.is_alive(**id) && !replicas.contains(*id);
        let stays = voters.iter().filter(leaves).min().filter(|_| lost * 2 == replicas.len());
        let Some(&stays) = stays else { return };
        self.report("recall", format!("{shard} needs its replica on {stays} for a majority"));
        let replicas = &mut self.map.shards[at].replicas;
        replicas.push(stays);
        replicas.sort_unstable();
    }
}
