//! Finds the holders of a port in the lines that one node has written.
//!
//! A *run* is a sequence of a shard's lines without a gap. It counts from the moment of its first
//! mark to the time of its last one. Runs that cover only a part of the period count together.

use super::CLOCK_ERROR_MS;
use super::line::{Cause, FORMAT, Holding, Line, Mark, Record, Utc};
use super::messages::{PARTS_MAX, PartialAccount, PortQuery, Tenure, Testimony};
use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};

/// No line of a node is longer.
const LINE_BYTES_MAX: u64 = 4_096;
/// Most notes in the answer of a node.
const NOTES_MAX: usize = 8;

/// Reads the next line with its end. Longer lines than a node writes come in pieces.
pub(super) fn next_line(from: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    Ok(from.take(LINE_BYTES_MAX).read_until(b'\n', line)? > 0)
}

/// When a change has happened.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    earliest: Utc,
    latest: Utc,
}

#[derive(Debug, Default)]
struct Run {
    /// When the first mark was written.
    from: Option<Utc>,
    /// The time up to which the last mark has all changes.
    until: Utc,
    /// The number of shards in the marks up to the first one behind the period.
    shard_count: u16,
    /// The present holdings, and when each was given.
    held: BTreeMap<Holding, Option<Bounds>>,
    ended: Vec<(Holding, Option<Bounds>, Bounds)>,
}

/// A search through the files of one node, in the order of their days.
#[derive(Debug)]
pub(super) struct Search<'a> {
    query: &'a PortQuery,
    /// What each line about the address contains. Other records need not be decoded.
    wanted: String,
    check: u32,
    runs: BTreeMap<u16, Run>,
    over: Vec<(u16, Run)>,
    jump_ms: u64,
    notes: Vec<String>,
}

impl<'a> Search<'a> {
    pub(super) fn new(query: &'a PortQuery) -> Self {
        let wanted = format!("\"address\":\"{}\"", query.address);
        let (check, runs, over, jump_ms, notes) = Default::default();
        Self { query, wanted, check, runs, over, jump_ms, notes }
    }

    pub(super) fn read(&mut self, mut file: impl BufRead) -> io::Result<()> {
        let mut text = Vec::new();
        while next_line(&mut file, &mut text)? {
            let is_of_other = |it: &str| it.contains("\"address\":") && !it.contains(&self.wanted);
            let is_skipped = str::from_utf8(&text).is_ok_and(is_of_other);
            let check = self.check;
            self.check = crc32c::crc32c_append(check, &text);
            if !is_skipped && let Some(line) = Line::decode(&text) {
                self.step(line, check);
            }
        }
        Ok(())
    }

    /// Takes a line. `check` is the checksum of those before it.
    fn step(&mut self, line: Line, check: u32) {
        match line {
            Line::Begin { at, format, follows } => {
                if follows != Some(check) || format != FORMAT {
                    self.end_all();
                }
                if format != FORMAT {
                    self.note(format!("the records from {at} on have the unknown format {format}"));
                }
                // No mark of an unknown format fits the checksum.
                self.check = u32::from(format != FORMAT);
            }
            Line::Gap { at, shard, cause } => {
                let run = self.runs.remove(&shard);
                let last = self.over.iter().rev().find(|(of, _)| *of == shard).map(|(_, run)| run);
                let since = run.as_ref().or(last).map_or(Utc(0), |run| run.until);
                let (first_ms, last_ms) = self.period(CLOCK_ERROR_MS);
                if since.0 <= last_ms && first_ms <= at.0.saturating_add(CLOCK_ERROR_MS) {
                    self.note(format!("{} at {}", cause_words(cause), Utc(at.0 / 1_000 * 1_000)));
                }
                self.over.extend(run.map(|run| (shard, run)));
            }
            Line::List { shard, .. } => drop(self.runs.entry(shard).or_default()),
            Line::Held(record) => self.change(record, |run, holding, _| {
                run.held.entry(holding).or_insert(None);
            }),
            Line::Given(record) => self.change(record, |run, holding, bounds| {
                run.held.entry(holding).or_insert(Some(bounds));
            }),
            Line::Freed(record) => self.change(record, |run, holding, bounds| {
                run.ended.extend(run.held.remove(&holding).map(|given| (holding, given, bounds)));
            }),
            Line::Mark(mark) if mark.check == check => self.mark(&mark),
            Line::Mark(mark) => {
                if !self.runs.is_empty() {
                    self.note(format!("the file is damaged or was edited before {}", mark.at));
                }
                self.end_all();
            }
            Line::Jump { at, by_ms } => {
                self.jump_ms = self.jump_ms.max(by_ms.unsigned_abs());
                self.note(format!("the clock has jumped by {by_ms} ms to {at}"));
            }
        }
    }

    fn change(&mut self, record: Record, change: impl FnOnce(&mut Run, Holding, Bounds)) {
        let run = self.runs.get_mut(&record.shard).filter(|_| self.query.matches(&record.holding));
        if let Some(run) = run {
            let bounds = Bounds { earliest: run.until, latest: record.at };
            change(run, record.holding, bounds);
        }
    }

    fn mark(&mut self, mark: &Mark) {
        let (_, last_ms) = self.period(CLOCK_ERROR_MS);
        for shard in &mark.shards {
            if let Some(run) = self.runs.get_mut(shard) {
                if run.until.0 <= last_ms {
                    run.shard_count = run.shard_count.max(mark.of);
                }
                run.from.get_or_insert(mark.at);
                run.until = mark.complete;
            }
        }
    }

    fn end_all(&mut self) {
        self.over.extend(core::mem::take(&mut self.runs));
    }

    fn note(&mut self, note: String) {
        if self.notes.len() < NOTES_MAX && !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    const fn period(&self, margin_ms: u64) -> (u64, u64) {
        (
            self.query.first_ms.saturating_sub(margin_ms),
            self.query.last_ms.saturating_add(margin_ms),
        )
    }

    /// Adds what the lines say to a testimony.
    pub(super) fn finish(mut self, testimony: &mut Testimony) {
        self.end_all();
        // The lines do not tell on which side of a jump the clock was right.
        let margin_ms = CLOCK_ERROR_MS.saturating_add(self.jump_ms);
        let (first_ms, last_ms) = self.period(margin_ms);
        let last_mark = self.over.iter().map(|(_, run)| run.until).max();
        if let Some(until) = last_mark.filter(|until| (1..=last_ms).contains(&until.0)) {
            self.note(format!("the records are complete only up to {until}"));
        }
        let is_whole =
            |run: &Run| run.from.is_some_and(|from| from.0 <= first_ms) && last_ms < run.until.0;
        // Whole accounts get the room for tenures first.
        self.over.sort_by_key(|(_, run)| !is_whole(run));
        for (shard, run) in self.over {
            let Some(from) = run.from else { continue };
            let covered_ms =
                from.0.saturating_add(margin_ms)..run.until.0.saturating_sub(margin_ms);
            let is_whole = is_whole(&run);
            let is_part = self.query.first_ms < covered_ms.end
                && covered_ms.start <= self.query.last_ms
                && !covered_ms.is_empty()
                && testimony.parts.len() < PARTS_MAX;
            if !is_whole && !is_part {
                continue;
            }
            testimony.shard_count = testimony.shard_count.max(run.shard_count);
            let last = Utc(last_ms.min(run.until.0 - 1));
            let account =
                testimony.fitting(shard, margin_ms, run.tenures(from.max(Utc(first_ms)), last));
            match is_whole {
                true => testimony.accounts.push(account),
                false => testimony.parts.push(PartialAccount { covered_ms, account }),
            }
        }
        testimony.notes.extend(self.notes);
    }
}

impl Run {
    fn tenures(self, first: Utc, last: Utc) -> Vec<Tenure> {
        let ended =
            self.ended.into_iter().map(|(holding, given, freed)| (holding, given, Some(freed)));
        let all = ended.chain(self.held.into_iter().map(|(holding, given)| (holding, given, None)));
        let tenure = |(holding, given, freed): (Holding, Option<Bounds>, Option<Bounds>)| {
            let may_have_begun = given.is_none_or(|given| given.earliest <= last);
            let has_begun = given.is_none_or(|given| given.latest <= first);
            let has_lasted = freed.is_none_or(|freed| freed.earliest > last);
            let may_have_lasted = has_lasted || freed.is_some_and(|freed| freed.latest >= first);
            (may_have_begun && may_have_lasted).then(|| Tenure {
                is_throughout: has_begun && has_lasted && !holding.is_moving,
                holding,
                given_ms: given.map(|given| given.latest.0),
                freed_ms: freed.map(|freed| freed.latest.0),
            })
        };
        all.filter_map(tenure).collect()
    }
}

pub(super) const fn cause_words(cause: Cause) -> &'static str {
    match cause {
        Cause::Day => "a new file began",
        Cause::Start => "the records of a replica began",
        Cause::Snapshot => "a replica skipped changes and installed a snapshot",
        Cause::Overflow => "changes came faster than the node could write them",
        Cause::Disk => "the node began again after its file had failed",
        Cause::ClockJump => "the records began again after a jump of the clock",
        Cause::ClocksDiffer => "the clock began or ceased to differ from those of the other nodes",
        Cause::NoReplica => "the node gave up a replica",
    }
}
