//! The counters and events of one peer. A fault that repeats is reported once.

use super::refused::{Heard, Refused};
use crate::neighbour::Neighbour;
use crate::report::{Count, Event, PEER_COUNTS};
use ipnet::IpNet;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

/// The most events that wait for the caller.
const EVENTS_MAX: usize = 4096;
/// The most different faults of a peer that are reported until something changes.
const FAULTS_MAX: usize = 32;

pub(crate) struct Journal {
    peer: Neighbour,
    counts: [u64; PEER_COUNTS.len()],
    reported: Vec<String>,
    pub(crate) last_error: Option<String>,
    pub(crate) refused: Refused,
}

impl Journal {
    pub(crate) fn new(peer: Neighbour) -> Self {
        Self {
            peer,
            counts: [0; PEER_COUNTS.len()],
            reported: Vec::new(),
            last_error: None,
            refused: Refused::default(),
        }
    }

    pub(crate) fn add(&mut self, count: Count, amount: u64) {
        self.counts[count as usize] += amount;
    }

    /// Notes why the peer's route to a prefix was refused, or that it was accepted.
    pub(crate) fn note_route(&mut self, prefix: IpNet, refusal: Option<Count>, route: Heard<'_>) {
        let Some(why) = refusal else { return self.refused.remove(prefix) };
        if !self.refused.add(prefix, why, route) {
            self.add(Count::RefusalsUnlisted, 1);
        }
    }

    pub(crate) fn counts(&self) -> BTreeMap<String, u64> {
        PEER_COUNTS.iter().map(|name| name.to_string()).zip(self.counts).collect()
    }

    /// Reports an event, unless it is a repetition.
    pub(crate) fn report(&mut self, events: &mut VecDeque<Event>, is_fault: bool, text: String) {
        self.report_kind(events, is_fault, text.clone(), text);
    }

    /// Reports a fault of routes with an example. Another example makes no new event.
    pub(crate) fn report_routes(
        &mut self,
        events: &mut VecDeque<Event>,
        kind: String,
        example: Option<impl Display>,
    ) {
        let text = example.map_or_else(|| kind.clone(), |it| format!("{kind} (such as {it})"));
        self.report_kind(events, true, kind, text);
    }

    fn report_kind(
        &mut self,
        events: &mut VecDeque<Event>,
        is_fault: bool,
        kind: String,
        text: String,
    ) {
        if is_fault {
            self.last_error = Some(text.clone());
        }
        if self.reported.contains(&kind) {
            return;
        }
        if events.len() >= EVENTS_MAX || self.reported.len() >= FAULTS_MAX {
            return self.add(Count::EventsLost, 1);
        }
        self.reported.push(kind);
        events.push_back(Event { peer: self.peer, is_fault, text });
    }

    /// Notes that the session or its settings have changed, so that all events are news again.
    pub(crate) fn forget(&mut self) {
        self.reported.clear();
    }
}
