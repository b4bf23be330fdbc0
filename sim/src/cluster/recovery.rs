//! Checks that replicas only advance, and finds what a cluster still lacks after its faults.

use super::{Cluster, MS, Phase, all_shards};
use crate::evidence::Violation;
use crate::processes::maps;
use crate::words;
use nearstate_placement::ShardPlacement;
use nearstate_store::consensus::ShardStatus;
use nearstate_store::{LogIndex, NodeId};

/// How long the check waits for a step at which all voters are level with their leaders.
const LEVEL_WITHIN_NS: u64 = 10_000 * MS;

impl Cluster {
    /// R3: a shard's term and applied index never fall in a running process.
    pub(super) fn check_progress(&mut self) {
        for (_, process) in self.simulation.processes() {
            for status in all_shards().filter_map(|shard| process.status(shard)) {
                let key = (process.number, status.shard);
                let now = (status.term, status.applied);
                let (term, applied) = self.progress.insert(key, now).unwrap_or_default();
                if term > now.0 || applied > now.1 {
                    let text = format!(
                        "{} was at {term}, {applied}: {status}",
                        process.node(),
                        applied = words::optional(applied),
                        status = words::status(&status)
                    );
                    self.broken.push(Violation { property: "R3", text });
                }
            }
        }
    }

    /// Describes what the cluster lacks compared to the wanted state; `None` if it is complete.
    pub(super) fn missing(&self) -> Option<String> {
        let map = self.map();
        let processes =
            self.simulation.processes().filter(|(host, _)| !self.is_visitor(*host)).count();
        let alive = map.alive().count();
        if [alive, processes] != [usize::from(self.wanted_nodes); 2] {
            let wanted_nodes = self.wanted_nodes;
            return Some(format!(
                "{alive} members in {processes} processes, {wanted_nodes} are wanted"
            ));
        }
        if self.phase != Phase::Forms
            && let Some(missing) = self.missing_in_upgrade().or_else(|| self.missing_in_settings())
        {
            return Some(missing);
        }
        let missed =
            maps::flaw(&map, self.wanted_replicas.into()).or_else(|| self.missing_in_placement());
        let missed = missed.or_else(|| self.missing_address()).or_else(|| self.missing_in_edge());
        missed.or_else(|| map.shards.iter().find_map(|placement| self.missing_in_shard(placement)))
    }

    /// Describes how a shard's group differs from the map.
    fn missing_in_shard(&self, placement: &ShardPlacement) -> Option<String> {
        let shard = placement.shard;
        let Some(status) = self.leader(shard) else {
            return Some(format!("{shard} has no leader"));
        };
        let due = self.due_at_voters(&status);
        let has_all = |voter: &&NodeId| {
            let process = self.process_of(**voter);
            let applied = process.and_then(|process| process.status(shard)).and_then(|s| s.applied);
            applied.is_some() && applied >= due
        };
        let mut voters = status.voters.clone();
        voters.sort_unstable();
        let is_settled = voters == placement.replicas
            && status.learners.is_empty()
            && !status.changing
            && placement.owner == status.leader.map(|leader| (leader, status.term));
        if !is_settled {
            return Some(format!(
                "the group differs from the map: {status}; the map has {}",
                words::list(&placement.replicas),
                status = words::status(&status)
            ));
        }
        let behind = voters.iter().find(|voter| !has_all(voter));
        behind.map(|voter| format!("{voter} is behind in {shard}"))
    }

    /// Returns the index that all voters of a recovered shard have applied.
    ///
    /// Under a steady load the leader can be ahead at every step. In the end a voter may therefore
    /// lag by one step.
    fn due_at_voters(&self, status: &ShardStatus) -> Option<LogIndex> {
        let (Phase::Recovering(since) | Phase::Healthy(since)) = self.phase else {
            return status.applied;
        };
        let is_late = self.simulation.now >= since.plus_ns(LEVEL_WITHIN_NS);
        let leader = status.leader.filter(|_| is_late).and_then(|node| self.process_of(node));
        let before = leader.and_then(|process| self.progress.get(&(process.number, status.shard)));
        before.map_or(status.applied, |(_, applied)| *applied)
    }
}
