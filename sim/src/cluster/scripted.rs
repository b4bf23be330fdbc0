//! Carries the packets of a function's scenario ([`crate::functions`]).

use super::steering::HOST_DELAY_NS;
use super::{Cluster, Order, Phase, shards};
use crate::Options;
use crate::dice::Dice;
use crate::functions::{Coverage, Play, Sending};
use crate::processes::packet_half::Ended;
use crate::world::fault_targets::Aim;
use crate::world::faults::Scenario;
use nearstate_placement::system::records::RecordChange;
use nearstate_store::{Entry, Key, Time};

/// Changes options so that the seed's cluster has the present release, and keeps its state.
pub(crate) fn options_for_functions(seed: u64, options: &Options) -> Options {
    let options = options.clone();
    match Scenario::draw(&mut Dice::new(seed), options.durable, options.aim).aim {
        Aim::Upgrades => Options { aim: Some(Aim::Anything), ..options },
        // These operators restart all nodes at once.
        Aim::Operators => Options { durable: Some(true), ..options },
        _ => options,
    }
}

impl Cluster {
    /// Schedules the packets that the script has sent at this time.
    pub(super) fn schedule_scripted(&mut self, at: Time) {
        for Sending { packet, delay_ms } in self.play.iter_mut().flat_map(Play::take_unscheduled) {
            let there = at.plus_ms(delay_ms).plus_ns(self.dice.below(HOST_DELAY_NS));
            self.simulation.order(there, Order::SendScripted(packet));
        }
    }

    /// Sends a copy of a packet, and schedules the next one.
    pub(super) fn send_scripted(&mut self, packet: usize) {
        let now = self.simulation.now;
        let questions = self.play.as_ref().map(|play| play.questions_before(packet));
        if !self.ask_in_order(packet, questions.unwrap_or_default()) {
            return self.order_repetition(Order::SendScripted(packet));
        }
        if let Some(sent) = self.play.as_mut().and_then(|play| play.copy_of(now, packet)) {
            self.steer(sent);
            self.order_repetition(Order::SendScripted(packet));
        }
    }

    pub(super) fn judge_scripted(&mut self, (at, tag, version, outcome): Ended) {
        let document = self.document_of(version);
        let Some(play) = &mut self.play else { return };
        play.on_outcome(at, tag, document, outcome);
        self.schedule_scripted(at);
    }

    /// Returns the number of the script's document in a version of the cluster's own settings.
    pub(super) fn document_of(&self, version: u64) -> usize {
        let common = &self.simulation.common;
        let documents = common.settings_log.documents(common.maps.cluster());
        let text = documents.get(&version);
        // The founder writes the first version in its own words.
        text.and_then(|text| common.packets.as_ref()?.number_of(text)).unwrap_or(0)
    }

    /// Gives the script's changes of records and feeds to the first node that runs.
    pub(super) fn change_scripted_records(&mut self) {
        let mut processes = self.simulation.processes().map(|(_, process)| process);
        let Some(play) = &mut self.play else { return };
        let Some(process) = processes.find(|process| process.has_started()) else { return };
        if let Some(key) = play.required_flag()
            && process.records().is_some_and(|known| known.get(key) != Some(true))
        {
            process.send(RecordChange::new().put(key, &true).encode());
        }
        if self.phase == Phase::Faults {
            if let Some(change) = process.records().and_then(|known| play.change_records(&known)) {
                process.send(change.encode());
            }
            if let Some(change) = process.feeds().and_then(|known| play.change_feeds(&known)) {
                process.run_task(|half| Box::pin(async move { half.change_feeds(&change).await }));
            }
        }
    }

    /// Runs the last checks of the script. Returns the number of its checked packets, and
    /// what they have covered.
    pub(super) fn finish_script(&mut self) -> (u64, Coverage) {
        let Some(mut play) = self.play.take() else { return Default::default() };
        let decided = play.decided() as u64;
        let entries = self.owned_entries().filter(|_| self.phase == Phase::Done);
        let alerts = self.simulation.common.packets.as_ref().map(|packets| packets.alerts.take());
        let reports = self.tenants.reports();
        self.broken.extend(play.finish(entries.as_deref(), alerts.unwrap_or_default(), reports));
        (decided, play.coverage(&self.tenants.running(), self.tenants.changes()))
    }

    /// Returns the entries of all shards, or `None` while one has no leader.
    pub(super) fn owned_entries(&self) -> Option<Vec<(Key, Entry)>> {
        let of_shard = |shard| Some(self.process_of(self.leader(shard)?.leader?)?.entries(shard));
        Some(shards().map(of_shard).collect::<Option<Vec<_>>>()?.concat())
    }
}
