//! Changes the settings of a cluster while packets pass through it, as `nearstate config apply`
//! does.
//!
//! An operator applies one of a few prepared documents: with a rule that denies some flows, with
//! other backends, with other external addresses, with other timeouts, or without these. Each
//! process gives its pipe a new version at its own time, so old and new settings decide side by
//! side.

use crate::cluster::{Cluster, Phase};
use crate::log;
use crate::processes::process::Process;
use nearstate_placement::messages::questions::{Question, SettingsChange};
use nearstate_store::NodeId;
use std::collections::BTreeMap;

/// One of this many administrator steps changes the settings.
const CHANGES_ONE_OF: u64 = 20;
/// One of this many steps after the faults applies settings that deny nothing, until a node does
/// so.
const REPEATS_ONE_OF: u64 = 5;

impl Cluster {
    /// Occasionally changes the settings during the faults. Afterwards restores settings that deny
    /// nothing, so that all flows can end.
    pub(crate) fn change_settings(&mut self) {
        let Some(settings) = self.simulation.common.packets.clone() else { return };
        let is_denying = self.rule_versions().last_key_value().is_some_and(|(_, denies)| *denies);
        let (is_time, choices) = match self.phase {
            Phase::Faults => (self.dice.below(CHANGES_ONE_OF) == 0, settings.document_count()),
            Phase::Recovering(_) | Phase::Healthy(_) if is_denying => {
                (self.dice.below(REPEATS_ONE_OF) == 0, 1)
            }
            _ => return,
        };
        if !is_time {
            return;
        }
        let number = self.dice.below(choices as u64) as usize;
        let document = settings.document(number, self.streams.next_backend());
        let Some(process) = self.draw_process() else { return };
        let text = format!("{} is told to apply document {number}", process.node());
        log::note_for(NodeId(0), text);
        process.question(&Question::ApplySettings(SettingsChange {
            document,
            ..SettingsChange::default()
        }));
    }

    /// Returns a random process of a member.
    pub(crate) fn draw_process(&mut self) -> Option<&Process> {
        let number = self.dice.word();
        let processes = self.simulation.processes().map(|(_, process)| process);
        let processes: Vec<&Process> = processes.filter(|process| process.has_started()).collect();
        processes.get(number as usize % processes.len().max(1)).copied()
    }

    /// Returns the versions of the newest cluster's settings, and whether each one denies some
    /// flows.
    pub(crate) fn rule_versions(&self) -> BTreeMap<u64, bool> {
        let common = &self.simulation.common;
        let documents = common.settings_log.documents(common.maps.cluster());
        let denies = |document: &str| {
            common.packets.as_ref().is_some_and(|settings| settings.denies(document))
        };
        documents.iter().map(|(number, document)| (*number, denies(document))).collect()
    }

    /// Describes how the settings in force differ from the wanted ones; `None` if they do not.
    pub(crate) fn missing_in_settings(&self) -> Option<String> {
        let versions = self.rule_versions();
        let (newest, denies) = versions.last_key_value()?;
        if *denies {
            return Some(format!("version {newest} of the settings denies flows"));
        }
        if self.simulation.processes().any(|(_, process)| process.keeps_ports()) {
            return Some("the ports of earlier forwards are still reserved".to_owned());
        }
        let is_old = |process: &&Process| process.settings_versions().any(|it| it != *newest);
        let old = self.simulation.processes().map(|(_, process)| process).find(is_old)?;
        Some(format!("{} has not loaded version {newest} of the settings", old.node()))
    }
}
