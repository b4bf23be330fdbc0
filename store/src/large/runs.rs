//! The bytes of one large value, as runs of adjacent bytes.
//!
//! Each run is a ring, so a stream appends to it and trims its front without moving it. Two runs
//! merge by a copy of the shorter one.
//!
//! **Invariant:** No run is empty, and no two runs touch. So equal bytes have equal runs on all
//! replicas. Test: `large_values_agree_with_the_model_through_edits_and_snapshots`.

use crate::large_edit::{EditView, LargeQuota};
use core::ops::Range;
use std::collections::{BTreeMap, VecDeque};

pub(crate) type Ring = VecDeque<u8>;

/// After an edit a ring has at most this many times the room that it needs, and [`SLACK_BYTES`].
const ROOM_FACTOR: usize = 4;
const SLACK_BYTES: usize = 2048;

/// The runs of a value, by their first offsets.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    rings: BTreeMap<u64, Ring>,
    bytes: u64,
}

/// Adjacent stored bytes. They may lie in two parts of a ring.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored<'a> {
    pub(crate) offset: u64,
    pub(crate) parts: [&'a [u8]; 2],
}

impl Stored<'_> {
    pub(crate) const fn len(&self) -> usize {
        self.parts[0].len() + self.parts[1].len()
    }

    /// The offset behind the last byte.
    pub(crate) const fn end(&self) -> u64 {
        self.offset + self.len() as u64
    }

    /// Returns the first bytes, up to this number.
    pub(crate) fn cut(self, bytes_max: usize) -> Self {
        let [front, back] = self.parts;
        let front = &front[..front.len().min(bytes_max)];
        Self { parts: [front, &back[..back.len().min(bytes_max - front.len())]], ..self }
    }

    /// Appends the offset in 8 bytes, the length in 4, and the bytes.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(&(self.len() as u32).to_le_bytes());
        self.parts.iter().for_each(|part| out.extend_from_slice(part));
    }
}

/// Bytes that [`Stored::encode`] writes before the content.
pub(crate) const STORED_HEAD_BYTES: usize = 12;

fn end_of(start: u64, ring: &Ring) -> u64 {
    start + ring.len() as u64
}

/// The bytes that a value with these runs and bytes counts for in quotas.
const fn cost_of(runs: u64, bytes: u64) -> u64 {
    if runs == 0 { 0 } else { LargeQuota::VALUE_BYTES + runs * LargeQuota::RUN_BYTES + bytes }
}

impl Runs {
    /// The number of runs.
    pub(crate) fn count(&self) -> u64 {
        self.rings.len() as u64
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes that the value counts for in quotas.
    pub(crate) fn cost(&self) -> u64 {
        cost_of(self.count(), self.bytes)
    }

    /// Returns the stored bytes in a range, in their order.
    pub(crate) fn within(&self, range: Range<u64>) -> impl Iterator<Item = Stored<'_>> {
        let Range { start, end } = range;
        self.touching(start..end.max(start)).filter_map(move |(first, ring)| {
            let from = start.max(first);
            let to = end.min(end_of(first, ring));
            let length = to.checked_sub(from).filter(|length| *length > 0)?;
            let skipped = (from - first) as usize;
            let (front, back) = ring.as_slices();
            let parts = match skipped.checked_sub(front.len()) {
                Some(in_back) => [&back[in_back..], &[]],
                None => [&front[skipped..], back],
            };
            Some(Stored { offset: from, parts }.cut(length as usize))
        })
    }

    /// Returns the runs that overlap a range or are adjacent to it.
    fn touching(&self, range: Range<u64>) -> impl Iterator<Item = (u64, &Ring)> {
        let before = self.rings.range(..range.start).next_back();
        let before = before.filter(|(start, ring)| end_of(**start, ring) >= range.start);
        let all = before.into_iter().chain(self.rings.range(range.start..=range.end));
        all.map(|(start, ring)| (*start, ring))
    }

    /// Returns what [`Self::cost`] would be after an edit. `spans` is a buffer.
    pub(crate) fn cost_after(&self, edit: &EditView<'_>, spans: &mut Vec<Range<u64>>) -> u64 {
        let bytes_of = |spans: &[Range<u64>]| spans.iter().map(|it| it.end - it.start).sum::<u64>();
        // Only the runs between the steps that touch them can change.
        spans.clear();
        let mut ranges =
            arrayvec::ArrayVec::<_, { crate::large_edit::LargeEdit::STEPS_MAX }>::new();
        ranges.extend(edit.steps().map(|step| step.range));
        ranges.sort_unstable_by_key(|range| range.start);
        for range in ranges {
            let from = spans.last().map_or(0, |last| last.end.saturating_add(1)).max(range.start);
            if from <= range.end {
                let touched = self.touching(from..range.end);
                spans.extend(touched.map(|(start, ring)| start..end_of(start, ring)));
            }
        }
        spans.dedup();
        let other_runs = self.count() - spans.len() as u64;
        let other_bytes = self.bytes - bytes_of(spans);
        edit.steps().for_each(|step| change_spans(spans, step.range, step.bytes.is_some()));
        cost_of(other_runs + spans.len() as u64, other_bytes + bytes_of(spans))
    }

    /// Applies an edit. `spare` passes the memory of a removed run to the next new one.
    pub(crate) fn apply(&mut self, edit: &EditView<'_>, spare: &mut Ring) {
        for step in edit.steps() {
            match step.bytes {
                Some(bytes) => self.write(step.range.start, bytes, spare),
                None => self.clear(step.range, spare),
            }
        }
        for step in edit.steps() {
            self.shrink(step.range.start);
            self.shrink(step.range.end);
        }
    }

    /// Frees the unused room of the last run that starts at or before this offset.
    fn shrink(&mut self, offset: u64) {
        if let Some((_, ring)) = self.rings.range_mut(..=offset).next_back()
            && ring.capacity() > ROOM_FACTOR * ring.len() + SLACK_BYTES
        {
            ring.shrink_to(2 * ring.len());
        }
    }

    /// Writes bytes, of which there is at least one.
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8], spare: &mut Ring) {
        let end = offset + bytes.len() as u64;
        let before = self.rings.range_mut(..=offset).next_back();
        let start = match before.filter(|(start, ring)| end_of(**start, ring) >= offset) {
            Some((start, ring)) => {
                let at = (offset - start) as usize;
                let (known, new) = bytes.split_at(bytes.len().min(ring.len() - at));
                overwrite(ring, at, known);
                ring.extend(new);
                self.bytes += new.len() as u64;
                *start
            }
            None => {
                let mut ring = core::mem::take(spare);
                ring.extend(bytes);
                self.bytes += bytes.len() as u64;
                self.rings.insert(offset, ring);
                offset
            }
        };
        // Later runs lose the bytes that were written, and the rest of the last one joins this run.
        while let Some((&next, _)) = self.rings.range(start + 1..=end).next() {
            let mut later = self.rings.remove(&next).unwrap_or_default();
            let covered = later.len().min((end - next) as usize);
            later.drain(..covered);
            self.bytes -= covered as u64;
            self.rings.entry(start).and_modify(|ring| join(ring, later));
        }
    }

    /// Removes the bytes of a range that is not empty, and passes them to `give` with their
    /// offsets. Only the shorter side of a divided run is copied.
    pub(super) fn take(&mut self, range: Range<u64>, mut give: impl FnMut(u64, Ring)) {
        for offset in [range.start, range.end] {
            if let Some((&start, ring)) = self.rings.range_mut(..offset).next_back()
                && end_of(start, ring) > offset
            {
                let at = (offset - start) as usize;
                let back = split(ring, at..at);
                self.rings.insert(offset, back);
            }
        }
        while let Some((&start, _)) = self.rings.range(range.clone()).next() {
            let ring = self.rings.remove(&start).unwrap_or_default();
            self.bytes -= ring.len() as u64;
            give(start, ring);
        }
    }

    fn clear(&mut self, range: Range<u64>, spare: &mut Ring) {
        if let Some((&start, ring)) = self.rings.range_mut(..range.start).next_back() {
            let end = end_of(start, ring);
            let kept = range.start - start;
            self.bytes -= end.min(range.end).saturating_sub(range.start);
            if end > range.end {
                let back = split(ring, kept as usize..(range.end - start) as usize);
                self.rings.insert(range.end, back);
                return;
            }
            ring.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        }
        while let Some((&start, _)) = self.rings.range(range.clone()).next() {
            let mut ring = self.rings.remove(&start).unwrap_or_default();
            let removed = end_of(start, &ring).min(range.end) - start;
            ring.drain(..removed as usize);
            self.bytes -= removed;
            if ring.is_empty() {
                *spare = ring;
            } else {
                self.rings.insert(range.end, ring);
            }
        }
    }
}

/// Adds a range to sorted spans that do not touch, or removes it.
pub(super) fn change_spans(spans: &mut Vec<Range<u64>>, range: Range<u64>, is_added: bool) {
    let first = spans.partition_point(|span| span.end < range.start);
    let last = spans.partition_point(|span| span.start <= range.end);
    let touched = &spans[first..last];
    let start = touched.first().map_or(range.start, |span| span.start.min(range.start));
    let end = touched.last().map_or(range.end, |span| span.end.max(range.end));
    let new = if is_added { [start..end, 0..0] } else { [start..range.start, range.end..end] };
    spans.drain(first..last);
    for span in new.into_iter().rev().filter(|span| !span.is_empty()) {
        spans.insert(first, span);
    }
}

fn overwrite(ring: &mut Ring, at: usize, bytes: &[u8]) {
    let (front, back) = ring.as_mut_slices();
    let in_front = at.min(front.len());
    let (first, second) = bytes.split_at(bytes.len().min(front.len() - in_front));
    front[in_front..][..first.len()].copy_from_slice(first);
    back[at - in_front..][..second.len()].copy_from_slice(second);
}

/// Appends `later` to `ring`, and copies only the shorter one.
fn join(ring: &mut Ring, mut later: Ring) {
    if ring.len() >= later.len() {
        return ring.append(&mut later);
    }
    let length = ring.len();
    later.append(ring);
    later.rotate_right(length);
    *ring = later;
}

/// Leaves the bytes before a gap in `ring`, and returns those after it. Copies the shorter side.
fn split(ring: &mut Ring, gap: Range<usize>) -> Ring {
    if ring.len() - gap.end <= gap.start {
        let back = ring.split_off(gap.end);
        ring.truncate(gap.start);
        return back;
    }
    let front = ring.drain(..gap.end).take(gap.start).collect();
    core::mem::replace(ring, front)
}
