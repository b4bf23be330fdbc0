//! Changes the wanted number of replicas during load and faults. The nodes add and remove them.

use crate::cluster::{Cluster, Phase};
use crate::dice::Dice;
use crate::log;
use crate::processes::process::Process;
use crate::world::fault_targets::Aim;
use crate::world::faults::Scenario;
use crate::world::network::HostId;
use nearstate_placement::messages::questions::Question;
use nearstate_store::NodeId;

/// Number of hosts of a scenario with such changes.
const HOSTS: u8 = 5;
/// Smallest number of hosts.
const HOSTS_MIN: u64 = 3;
/// One of this many administrator steps changes the number.
const CHANGES_ONE_OF: u64 = 60;
/// One of this many steps repeats the order while the cluster has another number.
const REPEATS_ONE_OF: u64 = 10;
/// Smallest number of replicas of nodes without disks: two do not survive the loss of one.
const LEAST_IN_MEMORY: u16 = 3;

/// Draws the hosts of the nodes, unless their number is given.
pub(crate) fn draw_hosts(dice: &mut Dice, scenario: &Scenario, given: Option<u8>) -> Vec<HostId> {
    // Scenarios with a target get a fourth host, on which clients only read.
    let hosts = HOSTS_MIN + dice.below(2).max(u64::from(scenario.aim != Aim::Anything));
    let hosts = if scenario.changes_replicas { HOSTS } else { hosts as u8 };
    (1..=given.unwrap_or(hosts)).map(HostId).collect()
}

impl Cluster {
    /// Occasionally wants another number of replicas, and orders it until the map has it.
    pub(crate) fn change_replicas(&mut self) {
        if !self.scenario.changes_replicas || self.phase == Phase::Forms {
            return;
        }
        if self.phase == Phase::Faults && self.dice.below(CHANGES_ONE_OF) == 0 {
            let least = if self.scenario.is_durable { 2 } else { LEAST_IN_MEMORY };
            // More replicas than hosts are allowed: each host gets one. But orchestrators may end a
            // node for good, and its replicas would wait for another one.
            let hosts = u16::from(HOSTS);
            let most = if self.scenario.has_orchestrators { hosts - 1 } else { hosts + 1 };
            let choices = u64::from(most + 1 - least);
            self.wanted_replicas = least + self.dice.below(choices) as u16;
            self.faults.replica_orders += 1;
        }
        let has = self.simulation.common.maps.newest().replicas_wanted;
        if has == self.wanted_replicas || self.dice.below(REPEATS_ONE_OF) > 0 {
            return;
        }
        let processes = self.simulation.processes().map(|(_, process)| process);
        let processes: Vec<&Process> = processes.filter(|process| process.has_started()).collect();
        let any = self.dice.below(processes.len().max(1) as u64) as usize;
        if let Some(process) = processes.get(any) {
            let wanted = self.wanted_replicas;
            let text = format!("{} is told that {wanted} replicas are wanted", process.node());
            log::note_for(NodeId(0), text);
            process.question(&Question::SetReplicas { wanted });
        }
    }
}
