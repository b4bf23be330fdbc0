//! Tries the rules that test a packet, its flow, or the stream around it.
//!
//! A rule for streams sees the new bytes with [`CONTEXT_BYTES`] on each side. It matches unless the
//! older bytes match alone. `offset` and `depth` count from the start of these bytes, of the new
//! ones, or of the sender's turn.

use super::candidates::Source;
use super::flow::{Turn, mix};
use super::index::Stage;
use super::matcher::{Text, Window};
use super::report::Place;
use super::{CONTEXT_BYTES, Inspection};
use crate::alert::Action;
use crate::input::{Arrival, Direction, STREAM_READ_BYTES_MAX, Stream};
use crate::rules::rule::{Rule, Scope, Section, application_bit, traits};
use core::ops::Range;

/// Most new bytes in one window.
const FRESH_BYTES_MAX: usize = STREAM_READ_BYTES_MAX - 2 * CONTEXT_BYTES;

/// Which rules a round tries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round {
    All,
    /// All but the rules for the streams of an application.
    First,
    /// Only those.
    Late,
}

impl Round {
    fn has(self, rule: &Rule) -> bool {
        let is_late = rule.scope.is_of_streams() && rule.gate.needs_application();
        self == Self::All || is_late == (self == Self::Late)
    }
}

/// Reads the bytes `fresh` with their context, as far as `run` has them.
fn window<'a>(
    stream: &'a mut dyn Stream,
    fresh: &Range<u64>,
    run: Range<u64>,
) -> Option<Window<'a>> {
    let fresh_end = fresh.end.min(fresh.start.saturating_add(FRESH_BYTES_MAX as u64)).min(run.end);
    if fresh.start < run.start || fresh_end <= fresh.start {
        return None;
    }
    let offset = fresh.start.saturating_sub(CONTEXT_BYTES as u64).max(run.start);
    let bytes = stream.bytes(offset..fresh_end.saturating_add(CONTEXT_BYTES as u64).min(run.end));
    let fresh = (fresh.start - offset) as usize..(fresh_end - offset) as usize;
    (fresh.end <= bytes.len()).then_some(Window { bytes, offset, fresh })
}

impl Inspection<'_> {
    /// Tries the rules on a packet that adds nothing to a stream.
    pub(super) fn try_packet(&mut self) {
        self.try_round(Round::All, None);
    }

    /// Tries the rules on a segment and on the stream around it.
    pub(super) fn try_segment(&mut self, arrival: &Arrival, stream: &mut dyn Stream) {
        let is_to_client = self.view.packet.direction == Direction::ToClient;
        let is_turn = is_to_client != self.marks.turn.is_to_client && !arrival.ordered.is_empty();
        if is_turn && self.engine.index.needs_turns {
            self.marks.turn = Turn { is_to_client, offset: arrival.ordered.start };
        }
        let late = self.late_bytes(self.view.application != application_bit(None), arrival);
        let round = if late.is_some() { Round::First } else { Round::All };
        self.try_round(round, window(stream, &arrival.fresh, arrival.run.clone()).as_ref());
        let late = late.unwrap_or_default();
        for start in late.clone().step_by(FRESH_BYTES_MAX) {
            let end = late.end.min(start.saturating_add(FRESH_BYTES_MAX as u64));
            if let Some(window) = window(stream, &(start..end), arrival.run.start..end) {
                self.try_round(Round::Late, Some(&window));
            }
        }
    }

    /// Returns the bytes that are new to the rules of the application, unless they are `fresh`.
    fn late_bytes(&mut self, is_detected: bool, arrival: &Arrival) -> Option<Range<u64>> {
        if !self.engine.index.needs_application || arrival.fresh.is_empty() {
            return None;
        }
        let side = &mut self.marks.sides[self.view.packet.direction as usize];
        let mut late = arrival.ordered.clone();
        side.is_behind |= !is_detected;
        side.is_unordered |= side.is_behind && late.is_empty();
        if !is_detected || !(side.is_behind || side.is_unordered) {
            return None;
        }
        if side.is_behind && !late.is_empty() {
            side.is_behind = false;
            late.start = late.start.saturating_sub(CONTEXT_BYTES as u64).max(arrival.run.start);
        }
        (late != arrival.fresh).then_some(late)
    }

    fn try_round(&mut self, round: Round, window: Option<&Window<'_>>) {
        let engine = self.engine;
        let view = &self.view;
        let candidates = &mut self.work.candidates;
        let stage = if view.traits & traits::TCP != 0 { Stage::Tcp } else { Stage::OtherPacket };
        let shelf = engine.index.shelf(stage, view);
        candidates.begin(&shelf.groups, view, &engine.set.rules);
        if let Some(table) = shelf.tables.first() {
            let mut payload = if round == Round::Late { &[] } else { view.packet.payload };
            if let Some((window, arrival)) = window.zip(view.arrival) {
                let direction = view.packet.direction as u8;
                let source = Source { cache_id: arrival.cache_id, direction, message: None };
                candidates.search_window(table, source, window, view);
                if payload == &window.bytes[window.fresh.clone()] {
                    payload = &[];
                }
            }
            candidates.search(table, [payload], view);
        }
        let indices = candidates.take();
        let rules = indices.iter().map(|&it| (it, engine.rule(it))).filter(|it| round.has(it.1));
        let is_news = self.note_flow_rules(rules.clone().map(|it| it.1));
        let of_ends = rules.clone().filter(|it| it.1.is_of_ends());
        for (index, rule) in of_ends.chain(rules.filter(|it| !it.1.is_of_ends())) {
            if self.is_due(rule, is_news[usize::from(rule.gate.needs_application())])
                && self.marks.has_flowbits_of(rule)
                && self.view.has_fields_of(rule)
                && let Some(place) = self.place_of(rule, window)
                && self.has_conditions_of(rule)
            {
                self.report(index, place);
            }
        }
        self.work.candidates.give_back(indices);
    }

    /// Whether to try a rule that may have seen this flow or these bytes before.
    fn is_due(&self, rule: &Rule, is_news: bool) -> bool {
        let later = &self.marks.later;
        match (rule.scope, rule.info.action) {
            (Scope::Flow, Action::Alert) => is_news,
            (Scope::Flow, Action::Pass) => is_news || !rule.is_tried_once,
            (Scope::Flow, _) => {
                is_news
                    || later.has_hidden_drop
                    || !rule.is_tried_once && !rule.conditions.is_empty()
            }
            (Scope::PacketOrStream, Action::Alert) => {
                later.drops == 0 || self.view.arrival.is_some()
            }
            _ => true,
        }
    }

    /// Returns whether other rules for whole flows match than before: without and with application.
    fn note_flow_rules<'r>(&mut self, rules: impl Iterator<Item = &'r Rule>) -> [bool; 2] {
        let mut hashes = [0_u32; 2];
        for rule in rules.filter(|rule| rule.scope == Scope::Flow) {
            let numbers = [rule.info.gid, rule.info.sid, rule.info.action as u32].map(u64::from);
            let hash = &mut hashes[usize::from(rule.gate.needs_application())];
            *hash = hash.wrapping_add(mix(numbers) as u32).max(1);
        }
        let reported = &mut self.marks.sides[self.view.packet.direction as usize].reported;
        [0, 1].map(|kind| {
            hashes[kind] != 0
                && core::mem::replace(&mut reported[kind], hashes[kind]) != hashes[kind]
        })
    }

    fn place_of(&mut self, rule: &Rule, window: Option<&Window<'_>>) -> Option<Place> {
        let place = |offset, is_of_flow| Some(Place { offset, is_of_flow, message: None });
        let payload = self.view.packet.payload;
        match (rule.scope, rule.payload(), window) {
            (Scope::Flow, ..) => return place(0, true),
            (Scope::PacketOrStream | Scope::Stream, Some(section), Some(window)) => {
                return place(window.offset + self.end_in_stream(section, window)? as u64, true);
            }
            (Scope::Stream, ..) => return None,
            (_, Some(_), _) if payload.is_empty() => return None,
            (_, Some(section), _) => {
                self.work.matcher.find(
                    &self.engine.set.expressions,
                    section,
                    Text::whole(payload),
                )?;
            }
            (_, None, _) => {}
        }
        let is_of_stream = rule.scope.is_of_streams() && self.view.traits & traits::TCP != 0;
        place(self.view.stamp(), is_of_stream && rule.info.action != Action::Pass)
    }

    /// Returns the end of a new match in the window.
    fn end_in_stream(&mut self, section: &Section, window: &Window<'_>) -> Option<usize> {
        let Window { bytes, fresh, offset } = window;
        let matcher = &mut self.work.matcher;
        let expressions = &self.engine.set.expressions;
        let mut find = |part: Range<usize>| {
            let before = &bytes[part.start..fresh.start.max(part.start)];
            let texts = [before, &bytes[part.clone()]].map(Text::whole);
            let end = matcher.find_new(expressions, section, texts, fresh.end - part.start)?;
            Some(part.start + end)
        };
        let mut end = find(0..bytes.len());
        if end.is_none() && (section.is_anchored || section.needs_end) && fresh.len() < bytes.len()
        {
            end = find(fresh.clone());
        }
        let turn = self.marks.turn;
        let is_own_turn = turn.is_to_client == (self.view.packet.direction == Direction::ToClient);
        let start = turn.offset.saturating_sub(*offset).min(fresh.end as u64) as usize;
        let is_other_start = ![0, fresh.start, fresh.end].contains(&start);
        if end.is_none() && section.is_anchored && is_own_turn && is_other_start {
            end = find(start..bytes.len());
        }
        end
    }
}
