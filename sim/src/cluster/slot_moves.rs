//! Requests moves of slots between shards during load and faults. The nodes execute them.

use crate::cluster::{Cluster, Phase};
use crate::evidence::{SHARDS, SLOTS};
use crate::log;
use crate::processes::process::Process;
use nearstate_placement::messages::api::Request;
use nearstate_store::{NodeId, ShardId, SlotId};

impl Cluster {
    /// Occasionally requests a move while the cluster is under load, if no other move is in
    /// progress.
    pub(crate) fn move_slots(&mut self) {
        let is_loaded = match self.phase {
            Phase::Faults => true,
            // After its time this phase waits for a moment without a move.
            Phase::Healthy(until) => self.simulation.now < until,
            _ => false,
        };
        let orders = is_loaded && self.scenario.moves;
        let map = self.simulation.common.maps.newest();
        if !orders || !map.moves.is_empty() || self.dice.below(4) > 0 {
            return;
        }
        let any = SlotId(self.dice.below(SLOTS.into()) as u16);
        // Prefers slots with a waiting client, since its retry must not take effect twice.
        let awaited: Vec<SlotId> =
            self.simulation.processes().filter_map(|(_, process)| process.awaits()).collect();
        let at = self.dice.below(2 * awaited.len() as u64 + 1) as usize;
        let slot = awaited.get(at).copied().unwrap_or(any);
        let to = ShardId(map.slot_to_shard[usize::from(slot.0)] % SHARDS + 1);
        let processes =
            self.simulation.processes().map(|(_, process)| process).filter(|l| l.has_started());
        let processes: Vec<&Process> = processes.collect();
        if let Some(process) =
            processes.get(self.dice.below(processes.len().max(1) as u64) as usize)
        {
            log::note_for(NodeId(0), format!("{} is told to move {slot} to {to}", process.node()));
            process.ask(&Request::MoveSlots { slots: vec![slot.0], to });
        }
        self.isolate_waiting_client(slot);
    }
}
