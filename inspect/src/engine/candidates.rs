//! Collects the rules that are worth a full test: their literal occurs and their gate fits.
//!
//! A cache remembers the literals in the last window of a stream or body. So a small segment costs
//! a search of its own bytes only. It also remembers the literals in the head of a body. The cache
//! never changes which rules match.

use super::flow::mix;
use super::groups::Groups;
use super::index::Table;
use super::matcher::Window;
use super::patterns::PATTERN_BYTES_MAX;
use super::view::View;
use crate::buffer::Buffer;
use crate::rules::rule::Rule;
use arrayvec::ArrayVec;
use core::ops::Range;

/// How many windows the cache has.
const WINDOWS: usize = 1 << 10;
/// Most literals that the cache keeps for a window. A window with more is searched again.
const HITS_MAX: usize = 40;

/// A literal, and the ends of its first and last occurrence, counted from the window's start.
#[derive(Clone, Copy)]
struct Hit {
    literal: u32,
    first_end: i32,
    last_end: i32,
}

/// Names a stream or a body in the cache.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) cache_id: u64,
    pub(super) direction: u8,
    /// The offset of the body's message.
    pub(super) message: Option<u64>,
}

#[derive(Clone, Default)]
struct Searched {
    source: Source,
    /// The buffer of the message's head, if the hits are not those of a window.
    head_buffer: Option<Buffer>,
    range: Range<u64>,
    hits: ArrayVec<Hit, HITS_MAX>,
}

/// The literals that a search has found, each once.
struct Hits {
    list: Vec<Hit>,
    /// The place of each literal in the list. A stale place points to another literal, or behind.
    places: Vec<u32>,
}

impl Hits {
    fn add(&mut self, hit: Hit) {
        let place = &mut self.places[hit.literal as usize];
        match self.list.get_mut(*place as usize) {
            Some(known) if known.literal == hit.literal => {
                known.first_end = known.first_end.min(hit.first_end);
                known.last_end = known.last_end.max(hit.last_end);
            }
            _ => {
                *place = self.list.len() as u32;
                self.list.push(hit);
            }
        }
    }

    fn search(&mut self, table: &Table, bytes: &[u8], start: usize) {
        table.literals.find(bytes, |literal, end| {
            let end = (start + end) as i32;
            self.add(Hit { literal, first_end: end, last_end: end });
        });
    }
}

pub(super) struct Candidates {
    /// The indices of rules.
    rules: Vec<u32>,
    hits: Hits,
    cache: Vec<Searched>,
}

impl Candidates {
    pub(super) fn new(rule_count: usize) -> Self {
        Self {
            // A rule comes at most twice: by both ends, or from the stream and the payload.
            rules: Vec::with_capacity(2 * rule_count),
            hits: Hits { list: Vec::with_capacity(rule_count), places: vec![0; rule_count] },
            cache: vec![Searched::default(); WINDOWS],
        }
    }

    /// Starts anew with the rules that have no literal.
    pub(super) fn begin(&mut self, groups: &Groups, view: &View<'_>, rules: &[Rule]) {
        self.rules.clear();
        groups.for_each(view, |member| {
            if view.has_state_of(&member.gate)
                && view.has_fields_of(&rules[member.rule as usize])
                && view.has_ends_of(&member.gate)
            {
                self.rules.push(member.rule);
            }
        });
    }

    /// Adds the rules that have their literal in one of the texts.
    pub(super) fn search<'a>(
        &mut self,
        table: &Table,
        texts: impl IntoIterator<Item = &'a [u8]>,
        view: &View<'_>,
    ) {
        self.hits.list.clear();
        for text in texts.into_iter().filter(|text| !text.is_empty()) {
            self.hits.search(table, text, 0);
        }
        self.add_members(table, view);
    }

    /// Repeats a remembered search in the head of a body. Returns whether there is one.
    pub(super) fn recall_head(&mut self, table: &Table, source: Source, view: &View<'_>) -> bool {
        let searched = &self.cache[head_slot(table, source)];
        let is_known = searched.source == source && searched.head_buffer == table.buffer;
        if is_known {
            self.hits.list.clear();
            self.hits.list.extend(&searched.hits);
            self.add_members(table, view);
        }
        is_known
    }

    /// Remembers the last search, which was in the head of a body.
    pub(super) fn remember_head(&mut self, table: &Table, source: Source) {
        if let Ok(hits) = self.hits.list.as_slice().try_into() {
            let searched = Searched { source, head_buffer: table.buffer, range: 0..0, hits };
            self.cache[head_slot(table, source)] = searched;
        }
    }

    fn add_members(&mut self, table: &Table, view: &View<'_>) {
        for hit in &self.hits.list {
            let members = table.members(hit.literal).iter();
            self.rules.extend(members.filter(|it| view.passes(&it.gate)).map(|it| it.rule));
        }
    }

    /// Adds the rules that may match anew in the window.
    pub(super) fn search_window(
        &mut self,
        table: &Table,
        source: Source,
        window: &Window<'_>,
        view: &View<'_>,
    ) {
        let slot = mix([source.cache_id, source.direction.into(), source.message.is_some().into()]);
        let searched = &mut self.cache[slot as usize % WINDOWS];
        self.hits.list.clear();
        let missing = searched.recall(source, window, &mut self.hits);
        self.hits.search(table, &window.bytes[missing.clone()], missing.start);
        (searched.source, searched.head_buffer) = (source, None);
        searched.range = window.offset..window.offset + window.bytes.len() as u64;
        searched.hits.clear();
        for hit in &self.hits.list {
            let mut is_needed = false;
            for member in table.members(hit.literal).iter().filter(|it| view.has_ends_of(&it.gate))
            {
                is_needed |= member.looks_back;
                if view.has_state_of(&member.gate) {
                    self.rules.push(member.rule);
                }
            }
            if is_needed && searched.hits.try_push(*hit).is_err() {
                searched.range = 0..0;
            }
        }
    }

    /// Takes out the rules, in their order. The caller gives the list back.
    pub(super) fn take(&mut self) -> Vec<u32> {
        self.rules.sort_unstable();
        self.rules.dedup();
        core::mem::take(&mut self.rules)
    }

    pub(super) fn give_back(&mut self, rules: Vec<u32>) {
        self.rules = rules;
    }
}

fn head_slot(table: &Table, source: Source) -> usize {
    let buffer = table.buffer.map_or(0, |buffer| buffer as u64);
    mix([source.cache_id, source.direction.into(), 2 + buffer]) as usize % WINDOWS
}

impl Searched {
    /// Adds the known hits that may lie in the window, and returns the part that needs a search.
    fn recall(&self, source: Source, window: &Window<'_>, hits: &mut Hits) -> Range<usize> {
        let length = window.bytes.len();
        let end = window.offset + length as u64;
        if self.source != source || self.range.end <= window.offset || end <= self.range.start {
            return 0..length;
        }
        let shift = self.range.start.wrapping_sub(window.offset) as i32;
        for hit in &self.hits {
            let first_end = hit.first_end + shift;
            let last_end = hit.last_end + shift;
            if last_end > 0 && first_end <= length as i32 {
                let first_end = first_end.max(0);
                let last_end = last_end.min(length as i32);
                hits.add(Hit { literal: hit.literal, first_end, last_end });
            }
        }
        let mut missing = window.fresh.clone();
        if window.offset < self.range.start {
            missing = 0..missing.end.max(shift as usize);
        }
        if self.range.end < end {
            missing = missing.start.min((self.range.end - window.offset) as usize)..length;
        }
        missing.start.saturating_sub(PATTERN_BYTES_MAX)..length.min(missing.end + PATTERN_BYTES_MAX)
    }
}
