//! Rolling upgrades of a cluster that release 0.1.0 has formed, during faults
//! ([`crate::world::fault_targets::Aim::Upgrades`]).
//!
//! Release 0.1.0 knows no level. It refuses questions in text form, and cannot read log entries in
//! that form. Hosts with this release run the present code, which behaves alike in both respects.
//! An operator restarts the nodes one by one, most of them with the present release, and confirms
//! the upgrade again and again, until the level has risen.
//!
//! U1: the level never rises while a node of release 0.1.0 may still take part, and no such node
//! gets a log entry that it cannot read.

use crate::cluster::{Cluster, Phase};
use crate::evidence::Violation;
use crate::log::{self, Member};
use crate::processes::old_release;
use crate::processes::process::Process;
use crate::processes::simulation::HostState;
use crate::world::fault_targets::Aim;
use crate::world::faults::Scenario;
use crate::world::network::HostId;
use core::ops::RangeInclusive;
use nearstate_placement::messages::questions::Question;
use nearstate_store::consensus::Role;
use nearstate_store::{NodeId, ShardId};
use std::collections::BTreeMap;

/// One of this many administrator steps restarts a node.
const RESTARTS_ONE_OF: u64 = 20;
/// One of this many restarts of a node without disks installs the old release, or keeps it.
const OLD_ONE_OF: u64 = 3;
/// One of this many confirmations meets a silent node, if only one has the old release.
const SILENCES_ONE_OF: u64 = 4;
/// How long that node is silent.
const SILENCE_NS: RangeInclusive<u64> = 600_000_000..=900_000_000;
/// One of this many steps confirms the upgrade.
const RAISES_ONE_OF: u64 = 8;
/// The same while a node of release 0.1.0 joins. The others may all have the present release.
const JOIN_RAISES_ONE_OF: u64 = 2;

/// The releases of all nodes.
#[derive(Default)]
pub(crate) struct Releases {
    /// Whether the last process of a node was of release 0.1.0.
    old: BTreeMap<Member, bool>,
    /// Number of upgraded hosts.
    pub(crate) upgraded: u64,
}

/// Installs release 0.1.0 on all hosts, if the scenario begins with it.
pub(crate) fn install_old_release(hosts: &mut [HostState], scenario: &Scenario) {
    old_release::take_refusals();
    let is_old = scenario.aim == Aim::Upgrades;
    hosts.iter_mut().for_each(|host| host.hardware.is_old = is_old);
}

impl Cluster {
    /// Does what operators do during an upgrade, and checks U1.
    pub(crate) fn go_on_with_upgrade(&mut self) {
        if self.scenario.aim != Aim::Upgrades {
            return;
        }
        if let Some(text) = self.misled_old_node() {
            self.broken.push(Violation { property: "U1", text });
            self.phase = Phase::Failed;
            return;
        }
        let is_recovering = matches!(self.phase, Phase::Recovering(_));
        if !is_recovering && self.phase != Phase::Faults {
            return;
        }
        if self.dice.below(RESTARTS_ONE_OF) == 0 || is_recovering {
            self.restart_node(is_recovering);
        }
        // Without an answer an operator repeats the command, until the cluster has settings.
        let is_risen = !self.rule_versions().is_empty();
        if !is_risen
            && let Some(one_of) = self.raises_one_of()
            && self.dice.below(one_of) == 0
            && let Some(process) = self.draw_process()
        {
            log::note_for(NodeId(0), format!("{} is told to raise the level", process.node()));
            process.question(&Question::RaiseLevel {});
            if !is_recovering {
                self.silence_last_old_node();
            }
        }
    }

    /// Sometimes pauses the only node that still has the old release, for longer than the others
    /// wait for its answer.
    fn silence_last_old_node(&mut self) {
        let mut old = self.simulation.hosts.iter().filter(|host| host.hardware.is_old);
        let last = old.next().filter(|_| old.next().is_none()).map(|host| host.id);
        if let Some(host) = last.filter(|_| self.dice.below(SILENCES_ONE_OF) == 0) {
            self.pause(host, SILENCE_NS);
        }
    }

    /// Returns one of how many steps confirms the upgrade. None does while a node of release 0.1.0
    /// is about to start, so that the level does not rise before it joins.
    fn raises_one_of(&self) -> Option<u64> {
        let is_there = |process: &Process| process.is_old && process.has_started();
        let mut hosts = self.simulation.hosts.iter().filter(|host| host.hardware.is_old);
        match hosts.find(|host| !host.process.as_ref().is_some_and(is_there)) {
            None => Some(RAISES_ONE_OF),
            Some(host) => {
                let joining = host.process.as_ref().filter(|process| process.is_old);
                joining.map(|_| JOIN_RAISES_ONE_OF)
            }
        }
    }

    fn level(&self) -> u32 {
        let common = &self.simulation.common;
        common.settings_log.level(common.maps.cluster())
    }

    /// Describes what the upgrade lacks; `None` if it is complete.
    pub(crate) fn missing_in_upgrade(&self) -> Option<String> {
        if self.scenario.aim != Aim::Upgrades {
            return None;
        }
        let old = self.simulation.hosts.iter().find(|host| host.hardware.is_old);
        let old = old.map(|host| format!("{} has the old release", host.id));
        let has_settings = !self.rule_versions().is_empty();
        old.or_else(|| (!has_settings).then(|| "the level has not risen".to_owned()))
    }

    /// Restarts a node, if the cluster survives that: one with the old release, or any other if
    /// there is none during the faults.
    fn restart_node(&mut self, is_recovering: bool) {
        let hosts = self.simulation.hosts.iter();
        let has_old = hosts.clone().any(|host| host.hardware.is_old);
        let hosts = hosts.filter(|host| host.hardware.is_old || !has_old && !is_recovering);
        let hosts: Vec<HostId> = hosts.map(|host| host.id).collect();
        let any = self.dice.below(hosts.len().max(1) as u64) as usize;
        let Some(host) = hosts.get(any).copied() else { return };
        let process = self.simulation.host_state(host).process.as_ref();
        let is_member = process.is_some_and(|process| process.has_started());
        if is_member && !self.can_lose_one() {
            return;
        }
        self.install_release(host, is_recovering);
        if is_recovering {
            // Each restart may take as long as a recovery.
            self.phase = Phase::Recovering(self.simulation.now);
        }
        match &self.simulation.host_state(host).process {
            Some(process) if is_member && !self.scenario.is_durable => process.leave(),
            _ => drop(self.end(host, true, true)),
        }
    }

    /// Installs a release for the next process of a host. The log of a durable node may not be
    /// readable by the old release, so such a node does not go back.
    fn install_release(&mut self, host: HostId, is_recovering: bool) {
        let may_be_old = !is_recovering && !self.scenario.is_durable;
        let is_old = may_be_old && self.dice.below(OLD_ONE_OF) == 0;
        let was_old = &mut self.simulation.host_state(host).hardware.is_old;
        if *was_old != is_old {
            *was_old = is_old;
            self.releases.upgraded += u64::from(!is_old);
            let release = if is_old { "old" } else { "new" };
            log::note_for(NodeId(0), format!("{host} gets the {release} release"));
        }
    }

    /// Describes a node of release 0.1.0 that the cluster has left behind, if there is one.
    fn misled_old_node(&mut self) -> Option<String> {
        // A process that starts with the id of another node is no member.
        let is_member = |(host, it): &(HostId, &Process)| {
            it.node() != NodeId(0) && !self.impostors.contains(host)
        };
        for (_, process) in self.simulation.processes().filter(is_member) {
            self.releases.old.insert(process.member(), process.is_old);
        }
        let is_leader = |member: &Member| {
            let process = self.process_of(member.node);
            let status = process.and_then(|process| process.status(ShardId::SYSTEM));
            status.is_some_and(|status| status.role == Role::Leader)
        };
        // A leader may refuse an entry: then no log contains it.
        if let Some(member) =
            old_release::take_refusals().into_iter().find(|member| !is_leader(member))
        {
            return Some(format!("{member} of release 0.1.0 got an entry that it cannot read"));
        }
        if self.level() == 0 {
            return None;
        }
        let cluster = self.simulation.common.maps.cluster();
        let map = self.map();
        let live = map.members.iter().filter(|member| member.state.is_live());
        let mut live = live.map(|member| Member { cluster, node: member.id });
        let old = live.find(|member| self.releases.old.get(member) == Some(&true))?;
        Some(format!("the level is {}, and {old} of release 0.1.0 is a member", self.level()))
    }
}
