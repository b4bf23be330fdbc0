//! Faults that begin or end at a critical moment; see [`crate::world::fault_targets`].

use crate::cluster::{Cluster, MS, Order, Phase, shards};
use crate::evidence::SHARDS;
use crate::log;
use crate::words;
use crate::world::fault_targets::Aim;
use crate::world::faults::Kind;
use crate::world::network::{HostId, Link};
use nearstate_store::{NodeId, ShardId, SlotId};

/// One of this many administrator steps pauses an owner.
const OWNER_PAUSES_ONE_OF: u64 = 7;

/// Faults that wait for their moment.
#[derive(Debug, Default)]
pub(crate) struct PendingFaults {
    /// Whether the power fails again after the next election.
    repeat_power_loss: bool,
}

impl Cluster {
    /// After a power loss of all hosts, decides whether another one follows the next election.
    pub(crate) fn prepare_second_power_loss(&mut self) {
        self.pending_faults.repeat_power_loss =
            self.scenario.aim == Aim::Votes && self.dice.below(4) > 0;
    }

    /// Schedules another power loss right after an election, when disks may not have stored the
    /// votes yet.
    pub(crate) fn repeat_power_loss(&mut self) {
        if !self.pending_faults.repeat_power_loss
            || shards().all(|shard| self.leader(shard).is_none())
        {
            return;
        }
        self.pending_faults.repeat_power_loss = false;
        let soon = self.dice.below(self.scenario.background_delay_ns / 2 + 1);
        self.simulation.order(self.simulation.now.plus_ns(soon), Order::ExtraFault(Kind::Storm));
    }

    /// Occasionally pauses an owner until its lease has expired.
    pub(crate) fn pause_an_owner(&mut self) {
        let is_time = self.phase == Phase::Faults && self.scenario.pauses_owners;
        if !is_time || self.dice.below(OWNER_PAUSES_ONE_OF) > 0 {
            return;
        }
        let shard = ShardId(1 + self.dice.below(SHARDS.into()) as u16);
        let owner = self.leader(shard).and_then(|status| self.host_of(status.leader?));
        let Some(owner) = owner else { return };
        let lease_ns = self.scenario.timing.lease_ms * MS;
        self.pause(owner, lease_ns..=8 * lease_ns);
        self.faults.add(Kind::Pause);
    }

    /// Swaps the addresses of hosts for a while, as when other nodes learn late about new
    /// addresses. Existing connections break.
    pub(crate) fn swap_addresses(&mut self, hosts: &[HostId]) -> bool {
        let mut others = hosts.to_vec();
        self.dice.shuffle(&mut others);
        log::note_for(
            NodeId(0),
            format!(
                "connections to {hosts} reach {others}",
                hosts = words::list(hosts),
                others = words::list(&others)
            ),
        );
        let redirected = hosts.iter().copied().zip(others).collect();
        self.simulation.common.network.redirect(redirected);
        hosts.iter().for_each(|host| self.break_connections(*host));
        let until = self.soon(100 * MS..=2_000 * MS);
        self.simulation.order(until, Order::RestoreAddresses);
        true
    }

    /// Adds a delay to the links to the last host.
    pub(crate) fn delay_last_host(&self) {
        let network = &self.simulation.common.network;
        if let Some((last, others)) = self.simulation.hosts.split_last()
            && self.scenario.extra_delay_ns > 0
        {
            others
                .iter()
                .for_each(|other| network.slow((other.id, last.id), self.scenario.extra_delay_ns));
        }
    }

    /// Isolates a client that waits for an answer about a moving slot. It must send its request
    /// again after the move.
    pub(crate) fn isolate_waiting_client(&mut self, slot: SlotId) {
        if self.scenario.aim != Aim::Moves || !matches!(self.phase, Phase::Faults) {
            return;
        }
        let owners: Vec<NodeId> =
            shards().filter_map(|shard: ShardId| self.leader(shard)?.leader).collect();
        let waiting = self.simulation.processes().find(|(_, process)| {
            process.awaits() == Some(slot) && !owners.contains(&process.node())
        });
        let Some((host, _)) = waiting else { return };
        let others = self.simulation.hosts.iter().filter(|host_state| host_state.id != host);
        let links: Vec<Link> = others.map(|other| (other.id, host)).collect();
        self.cut(&links);
        let until = self.soon(300 * MS..=1_500 * MS);
        self.simulation.order(until, Order::BreakConnections(host));
        self.simulation.order(until, Order::Heal(links));
    }
}
