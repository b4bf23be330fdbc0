//! An operator ends entries that are in use, as `nearstate end` does.

use crate::client::{WINDOW_KEYS, key_at};
use crate::cluster::{Cluster, Phase};
use crate::log;
use nearstate_store::{NodeId, ShardId};

/// One of this many administrator steps ends an entry.
const LOOKS: u64 = 8;

impl Cluster {
    /// Occasionally asks the owner of an entry to end it, while clients use the cluster.
    pub(crate) fn end_entries(&mut self) {
        let is_used =
            matches!(self.phase, Phase::Faults | Phase::Healthy(_)) && !self.carries_packets();
        if !is_used || self.dice.below(LOOKS) > 0 {
            return;
        }
        let common = &self.simulation.common;
        let window = self.simulation.now.0 / common.habits.window_ns;
        let key = key_at(window * WINDOW_KEYS + self.dice.below(WINDOW_KEYS));
        let shard = ShardId(common.maps.newest().slot_to_shard[usize::from(key.slot().0)]);
        let owner = self.leader(shard).and_then(|status| status.leader);
        let Some(process) = owner.and_then(|owner| self.process_of(owner)) else { return };
        log::note_for(NodeId(0), format!("{} is told to end {key}", process.node()));
        process.with_store(|store| {
            tokio::spawn(async move { store.end_entries(shard, vec![key.key()]).await })
        });
    }
}
