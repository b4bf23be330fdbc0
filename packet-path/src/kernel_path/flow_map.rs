//! The flow map: sets of lines that all pipes write and the program reads, without system calls.
//!
//! One word for each set holds a *tag* for each line: 16 bits of its key's hash. Readers look only
//! at the first line with their tag. The *version* of a line is odd while a pipe writes it. A pipe
//! makes it odd by compare-and-swap, and gives up if another pipe was faster.
//!
//! A new flow takes an empty line, or one that is out of use. If there is none, the flow stays in
//! the pipe.

use super::flow::Flow;
use super::gate::Gate;
use super::line::{Line, NO_EPOCH};
use super::memory::{Memory, pair};
use core::sync::atomic::{AtomicU64, Ordering, fence};
use nearstate_store::Time;
use nearstate_store::table::lifetimes::MARK_NS;

/// Lines in a set.
pub(super) const WAYS: usize = 4;
pub(super) const LINE_WORDS: usize = 16;
/// The version is the lower half of this word.
const VERSION: usize = 0;
const GATE: usize = 1;
/// The sender's next sequence number, and the mark of the last packet in the kernel.
const RECENT: usize = 2;
const TAG_BITS: usize = 16;
/// Time without a packet in the kernel after which another flow may take a line.
pub(super) const IDLE_NS: u64 = 2_000_000_000;

/// Returns the lower half of the mark of a time.
const fn mark_of(now: Time) -> u32 {
    (now.0 / MARK_NS + 1) as u32
}

/// The set of a flow, and its tag.
#[derive(Clone, Copy, Debug)]
pub(super) struct Home {
    pub(super) set: usize,
    pub(super) tag: u16,
}

/// The place of a line.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place<'a> {
    pub(super) number: usize,
    words: &'a [AtomicU64; LINE_WORDS],
}

impl Place<'_> {
    /// Returns the line, unless a pipe is writing it.
    pub(super) fn read(self) -> Option<Line> {
        let words = self.words.each_ref().map(|word| word.load(Ordering::Acquire));
        let is_whole = words[VERSION] == self.words[VERSION].load(Ordering::Acquire);
        (is_whole && words[VERSION] % 2 == 0).then(|| Line::decode(&words))
    }

    /// Replaces the line `old`, unless another pipe has changed it. A new flow begins with a closed
    /// gate.
    pub(super) fn write(self, now: Time, old: &Line, new: &Line) -> bool {
        let head = self.words[VERSION].load(Ordering::Acquire);
        let begin = || {
            self.words[VERSION].compare_exchange(
                head,
                head + 1,
                Ordering::SeqCst,
                Ordering::Relaxed,
            )
        };
        if head % 2 == 1 || self.read().as_ref() != Some(old) || begin().is_err() {
            return false;
        }
        fence(Ordering::Release);
        if old.flow != new.flow {
            // Before the key: the program stores fingerprints as soon as it sees the key.
            self.set_gate(Gate::Closed);
            self.set_recent(0, Some(now));
        }
        let words = new.encode();
        for (word, value) in self.words.iter().zip(words).skip(RECENT + 1) {
            word.store(value, Ordering::Release);
        }
        let version = (head as u32).wrapping_add(2);
        self.words[VERSION].store(words[VERSION] | u64::from(version), Ordering::Release);
        true
    }

    pub(super) fn version(self) -> u32 {
        self.words[VERSION].load(Ordering::SeqCst) as u32
    }

    /// Ends the line, and frees its place, unless it has another version by now.
    pub(super) fn end(self, version: u32) {
        let ended = pair(version.wrapping_add(2), NO_EPOCH);
        let end = |head: u64| (head as u32 == version).then_some(ended);
        let _ = self.words[VERSION].try_update(Ordering::SeqCst, Ordering::SeqCst, end);
    }

    pub(super) fn gate(self) -> Gate {
        Gate::from_word(self.words[GATE].load(Ordering::Acquire))
    }

    pub(super) fn set_gate(self, gate: Gate) {
        self.words[GATE].store(gate.to_word(), Ordering::Release);
    }

    /// Opens the gate if its present state allows that. Returns whether it did.
    pub(super) fn open_if(self, mut allows: impl FnMut(Gate) -> bool) -> bool {
        let open = |word| allows(Gate::from_word(word)).then_some(Gate::Open.to_word());
        self.words[GATE].try_update(Ordering::SeqCst, Ordering::Acquire, open).is_ok()
    }

    /// Returns the sequence number after the last plain segment that the program has seen.
    pub(super) fn next_number(self) -> u32 {
        self.words[RECENT].load(Ordering::Relaxed) as u32
    }

    fn mark(self) -> u32 {
        (self.words[RECENT].load(Ordering::Relaxed) >> 32) as u32
    }

    /// Notes a packet, with its time if it has left in the kernel.
    pub(super) fn set_recent(self, next_number: u32, left: Option<Time>) {
        let mark = left.map_or_else(|| self.mark(), mark_of);
        self.words[RECENT].store(pair(next_number, mark), Ordering::Relaxed);
    }

    /// Returns the time since the last packet in the kernel, or since the line was made.
    pub(super) fn idle_ns(self, now: Time) -> u64 {
        // The program may have read its clock after the caller.
        let marks = mark_of(now).wrapping_sub(self.mark()).cast_signed().max(0);
        u64::from(marks.cast_unsigned()) * MARK_NS
    }
}

/// The flow map in the shared memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct FlowMap<'a>(pub(super) &'a Memory);

/// A line in its place.
#[derive(Clone, Debug)]
pub(super) struct Found<'a> {
    pub(super) place: Place<'a>,
    pub(super) line: Line,
}

impl<'a> FlowMap<'a> {
    #[inline]
    pub(super) fn home_of(self, flow: &Flow) -> Home {
        let hash = flow.hash(self.0.seed);
        let set = (hash >> 32) as usize & (self.0.tags.words().len() - 1);
        Home { set, tag: (hash >> TAG_BITS) as u16 | 1 }
    }

    fn place(self, set: usize, way: usize) -> Place<'a> {
        self.place_at(set * WAYS + way)
    }

    pub(super) fn place_at(self, number: usize) -> Place<'a> {
        Place { number, words: &self.0.lines.words().as_chunks().0[number] }
    }

    /// Returns the first way of a set that has this tag. Empty lines have tag 0.
    #[inline]
    fn way_with(self, set: usize, tag: u16) -> Option<usize> {
        let tags = self.0.tags.words()[set].load(Ordering::Acquire);
        (0..WAYS).find(|way| (tags >> (TAG_BITS * way)) as u16 == tag)
    }

    /// Returns the line of a flow.
    #[inline]
    pub(super) fn find(self, home: Home, flow: &Flow) -> Option<Found<'a>> {
        let place = self.place(home.set, self.way_with(home.set, home.tag)?);
        place.read().filter(|line| line.flow == *flow).map(|line| Found { place, line })
    }

    /// Adds the line of a flow that has none. Returns its place, if there was room.
    pub(super) fn add(self, now: Time, home: Home, line: &Line) -> Option<Place<'a>> {
        let out_of_use = |way: usize| {
            let place = self.place(home.set, way);
            let is_free = |old: &Line| !self.0.is_current(old) || place.idle_ns(now) > IDLE_NS;
            let old = place.read().filter(is_free)?;
            Some((way, old))
        };
        let free = match self.way_with(home.set, home.tag).or_else(|| self.way_with(home.set, 0)) {
            Some(way) => out_of_use(way),
            None => (0..WAYS).find_map(out_of_use),
        };
        let (way, old) = free?;
        let place = self.place(home.set, way);
        if !place.write(now, &old, line) {
            return None;
        }
        let shift = TAG_BITS * way;
        let with_tag = |tags| Some(tags & !(0xffff << shift) | u64::from(home.tag) << shift);
        let tags = &self.0.tags.words()[home.set];
        tags.try_update(Ordering::Release, Ordering::Relaxed, with_tag).ok().map(|_| place)
    }
}
