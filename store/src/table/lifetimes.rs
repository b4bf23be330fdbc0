//! Lifetimes and last-seen times of a table's entries, stored beside the table, by cell.
//!
//! - A *life* (a lifetime and the replicated time at which the entry was last seen) is hard state.
//!   Only the log changes lives. Snapshots and state hashes contain them.
//! - A *mark* is soft state. A reader that reads an entry for a packet that keeps the entry alive
//!   stores the time there. Within one tick of [`MARK_NS`] it stores only once.
//! - A *tally* is soft state too: the packets counted at an entry since the owner last reported to
//!   the other replicas.
//! - The *timer wheel* has a timer for each entry with a lifetime. Lives arm the timers. Marks are
//!   read only when a timer expires ([`super::timer_wheel`]).
//!
//! The data that a packet touches lies together, half a cache line for each cell. The *stamp*
//! identifies the entry in the cell, for readers that have read it before ([`super::spot`]):
//!
//! ```text
//! word  0       1       2      3
//!       stamp   tally   mark   the last mark that a follower has reported
//! ```
//!
//! When an entry is moved, this data moves along. A mark that a reader stores during the move is
//! not lost. The reader stores the mark and then checks whether an entry of that home has moved
//! since its lookup. If so, it starts again. The writer first counts the move and then moves the
//! mark. A full fence separates the two steps on both sides, so at least one side sees the other.
//! (A packet that is counted during the move may be lost, or counted at the cell's next entry.)
//!
//! This module reads no clock and does not decide about expiry (`flow::expiry` does).

use super::timer_wheel::{TimerWheel, Turned};
use crate::host::memory_room::try_allocation;
use crate::host::region::{Region, RegionError};
use crate::tally::Tally;
use crate::types::Time;
use core::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::Arc;

/// Resolution of marks and timers: 2^26 ns, about 67 ms.
pub const MARK_NS: u64 = 1 << MARK_BITS;
const MARK_BITS: u32 = 26;
/// The longest lifetime: a little over twelve days.
pub const TTL_MAX_S: u32 = (1 << TTL_BITS) - 1;
const TTL_BITS: u32 = 20;
const SEEN_MS_MAX: u64 = (1 << (u64::BITS - TTL_BITS)) - 1;
/// Duration of one tick of the timer wheel.
const TICK_MS: u64 = 64;
/// Delay until a timer expires again if its entry still exists. An expiry was proposed by then, and
/// its result is unknown.
const RETRY_TICKS: u64 = 2_000 / TICK_MS;

/// An entry's lifetime, and its last-seen time as known to all replicas, in the shard's time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Life(u64);

impl Life {
    /// No lifetime: the entry stays until it is deleted.
    pub const ENDLESS: Self = Self(0);

    /// Makes a life of `ttl_s` seconds after the entry was last seen. 0 means no end.
    ///
    /// # Panics
    /// If the lifetime is longer than [`TTL_MAX_S`]. The caller checks it.
    #[must_use]
    #[inline]
    pub fn new(ttl_s: u32, seen_ms: u64) -> Self {
        assert!(ttl_s <= TTL_MAX_S, "a lifetime of {ttl_s} s");
        if ttl_s == 0 {
            return Self::ENDLESS;
        }
        Self(seen_ms.min(SEEN_MS_MAX) << TTL_BITS | u64::from(ttl_s))
    }

    /// Lifetime in seconds after the entry was last seen. 0 means no end.
    #[must_use]
    pub const fn ttl_s(self) -> u32 {
        (self.0 & TTL_MAX_S as u64) as u32
    }

    /// Lifetime in milliseconds after the entry was last seen. 0 means no end.
    #[must_use]
    pub const fn ttl_ms(self) -> u64 {
        self.ttl_s() as u64 * 1000
    }

    /// Time at which the entry was last seen.
    #[must_use]
    pub const fn seen_ms(self) -> u64 {
        self.0 >> TTL_BITS
    }

    /// Whether the lifetime is over, as far as all replicas know.
    #[must_use]
    pub const fn is_over(self, now_ms: u64) -> bool {
        self.0 != 0 && now_ms >= self.seen_ms() + self.ttl_ms()
    }

    /// Arms a timer for the end of this life.
    #[inline(always)]
    fn arm(self, wheel: &mut TimerWheel, cell: u32) {
        let end = self.seen_ms() + self.ttl_ms();
        wheel.arm(cell, end.div_ceil(TICK_MS), self.seen_ms() / TICK_MS);
    }

    /// Notes a sighting of the entry. Earlier times than the known one change nothing.
    #[must_use]
    pub fn seen_at(self, seen_ms: u64) -> Self {
        Self::new(self.ttl_s(), self.seen_ms().max(seen_ms))
    }

    /// The life as stored in snapshots.
    #[must_use]
    pub const fn to_word(self) -> u64 {
        self.0
    }

    /// Reads the result of [`Life::to_word`] back. `None` if the word is invalid.
    #[must_use]
    pub const fn from_word(word: u64) -> Option<Self> {
        if word != 0 && word & TTL_MAX_S as u64 == 0 { None } else { Some(Self(word)) }
    }
}

/// Words beside each cell.
const WORDS: usize = 4;
const STAMP: usize = 0;
const TALLY: usize = 1;
const MARK: usize = 2;
const REPORTED: usize = 3;

/// The soft state beside a cell.
pub(crate) type CellMarks = [AtomicU64; WORDS];

/// The stamp of the cell's entry; 0 if the cell is empty.
#[inline]
pub(crate) fn stamp(beside: &CellMarks) -> u64 {
    beside[STAMP].load(Ordering::Acquire)
}

/// Adds packets to the counts of a cell.
#[inline]
fn count(beside: &CellMarks, tally: Tally) {
    if !tally.is_zero() {
        beside[TALLY].fetch_add(tally.to_word(), Ordering::Relaxed);
    }
}

/// Marks the entry as seen.
#[inline]
fn set_mark(beside: &CellMarks, now: Time) {
    if store_mark(beside, now) {
        // Orders the caller's check for a move after this store.
        fence(Ordering::SeqCst);
    }
}

/// Marks the entry as seen, and counts packets. Returns whether this is the first mark of the tick.
///
/// The addition replaces the fence of [`set_mark`]. The writer clears the stamp of a moved entry,
/// collects its tally, and then moves its mark. If the addition comes first, the writer sees the
/// mark. Otherwise the caller sees the cleared stamp.
#[inline(always)]
pub(crate) fn mark_and_count(beside: &CellMarks, now: Time, tally: Tally) -> bool {
    let is_new = store_mark(beside, now);
    beside[TALLY].fetch_add(tally.to_word(), Ordering::AcqRel);
    is_new
}

#[inline(always)]
fn store_mark(beside: &CellMarks, now: Time) -> bool {
    let mark = mark_of(now);
    let is_new = beside[MARK].load(Ordering::Acquire) < mark;
    if is_new {
        beside[MARK].store(mark, Ordering::Relaxed);
    }
    is_new
}

/// The soft state of all cells: stamps, packet counts, and last-seen times on this node.
#[derive(Clone, Debug)]
pub(crate) struct Marks(Arc<Region>);

/// The end of the tick that contains `now`, so that no mark is older than its packet.
const fn mark_of(now: Time) -> u64 {
    (now.0 >> MARK_BITS) + 1
}

impl Marks {
    fn new(cells: u32) -> Result<Self, RegionError> {
        Region::anonymous(cells as usize * size_of::<CellMarks>()).map(Self::in_region)
    }

    pub(super) fn in_region(region: Region) -> Self {
        Self(Arc::new(region))
    }

    /// The soft state of all cells, in their order.
    #[inline]
    pub(crate) fn all(&self) -> &[CellMarks] {
        self.0.words().as_chunks().0
    }

    #[inline]
    fn words(&self, cell: u32) -> &CellMarks {
        &self.all()[cell as usize]
    }

    /// Adds packets to the counts of a cell.
    #[inline(always)]
    pub(crate) fn count(&self, cell: u32, tally: Tally) {
        count(self.words(cell), tally);
    }

    /// Packets counted at a cell since the last collection.
    pub(crate) fn tally(&self, cell: u32) -> Tally {
        Tally::from_word(self.words(cell)[TALLY].load(Ordering::Relaxed))
    }

    /// Collects the packet counts of a cell and resets them.
    pub(crate) fn take_tally(&self, cell: u32) -> Tally {
        Tally::from_word(self.words(cell)[TALLY].swap(0, Ordering::AcqRel))
    }

    /// Marks the entry of a cell as seen.
    #[inline]
    pub(crate) fn set_mark(&self, cell: u32, now: Time) {
        set_mark(self.words(cell), now);
    }

    /// Prefetches the soft state of a cell.
    #[inline]
    pub(crate) fn prefetch(&self, cell: u32) {
        self.0.prefetch(cell as usize * WORDS);
    }

    /// Time at which the entry of a cell was last seen on this node, if ever.
    pub(crate) fn get(&self, cell: u32) -> Option<Time> {
        match self.words(cell)[MARK].load(Ordering::Relaxed) {
            0 => None,
            mark => Some(Time(mark << MARK_BITS)),
        }
    }

    /// The last mark of a cell that this follower has reported; 0 if there is none.
    pub(crate) fn reported(&self, cell: u32) -> Time {
        Time(self.words(cell)[REPORTED].load(Ordering::Relaxed))
    }

    pub(crate) fn set_reported(&self, cell: u32, mark: Time) {
        self.words(cell)[REPORTED].store(mark.0, Ordering::Relaxed);
    }

    /// Sets a stamp beside the writer, and before all that this thread does next.
    pub(super) fn set_stamp(&self, cell: u32, stamp: u64) {
        self.words(cell)[STAMP].store(stamp, Ordering::SeqCst);
    }

    /// The first cell with a mark from `first` on and before `end`, or `end` if there is none.
    pub(crate) fn first_marked(&self, first: u32, end: u32) -> u32 {
        let cells = &self.all()[first as usize..end as usize];
        let marked = cells.iter().position(|words| words[MARK].load(Ordering::Relaxed) != 0);
        marked.map_or(end, |at| first + at as u32)
    }

    fn clear(&self, cell: u32) {
        self.words(cell)[MARK].store(0, Ordering::Relaxed);
        self.set_reported(cell, Time(0));
        if !self.tally(cell).is_zero() {
            self.take_tally(cell);
        }
    }

    fn move_entry(&self, from: u32, to: u32) {
        // The caller has counted the move before; see the module's description.
        fence(Ordering::SeqCst);
        self.count(to, self.take_tally(from));
        let mark = self.words(from)[MARK].load(Ordering::Relaxed);
        let place = &self.words(to)[MARK];
        place.store(place.load(Ordering::Relaxed).max(mark), Ordering::Relaxed);
        self.clear(from);
    }
}

/// Bytes stored beside each cell: the soft state, the life, and the two links of the timer.
pub(crate) const EXTRA_BYTES_PER_CELL: usize = WORDS * size_of::<u64>() + 16;
/// Room for timers that are due together. Callers take no more steps at once.
pub(crate) const DUE_AT_ONCE: usize = 256;

#[derive(Debug)]
struct Tracked {
    marks: Marks,
    /// The timers, with the life of each entry.
    wheel: TimerWheel,
    /// Buffer for the cells of expired timers.
    due: Vec<u32>,
}

/// Lives, marks and timers of a table's entries. Only the table's writer changes them.
#[derive(Debug, Default)]
pub(crate) struct Lifetimes(Option<Tracked>);

impl Lifetimes {
    /// Makes the data for a table with this number of cells. The default value stores nothing and
    /// is for tables that are only read.
    pub(crate) fn new(cells: u32) -> Result<Self, RegionError> {
        try_allocation(cells as usize * EXTRA_BYTES_PER_CELL)?;
        Self::with_marks(cells, Marks::new(cells)?)
    }

    /// Does [`Lifetimes::new`] with marks that exist already.
    pub(super) fn with_marks(cells: u32, marks: Marks) -> Result<Self, RegionError> {
        try_allocation(cells as usize * (EXTRA_BYTES_PER_CELL - size_of::<CellMarks>()))?;
        let wheel = TimerWheel::new(cells as usize);
        Ok(Self(Some(Tracked { marks, wheel, due: Vec::with_capacity(DUE_AT_ONCE) })))
    }

    pub(crate) fn marks(&self) -> Option<&Marks> {
        self.0.as_ref().map(|tracked| &tracked.marks)
    }

    /// The life of the entry in a cell.
    pub(crate) fn life(&self, cell: u32) -> Life {
        self.0.as_ref().map_or(Life::ENDLESS, |tracked| Life(tracked.wheel.word(cell)))
    }

    /// Sets the stamp of the entry that a cell is about to hold; 0 for none. Must precede all
    /// changes that readers can see.
    #[inline]
    pub(crate) fn stamp(&self, cell: u32, stamp: u64) {
        if let Some(tracked) = &self.0 {
            tracked.marks.words(cell)[STAMP].store(stamp, Ordering::Release);
        }
    }

    /// Prefetches the data of a cell.
    #[inline]
    pub(crate) fn prefetch(&self, cell: u32) {
        if let Some(tracked) = &self.0 {
            tracked.marks.prefetch(cell);
            tracked.wheel.prefetch(cell);
        }
    }

    /// Sets the life of a new entry. Its cell must have neither life nor timer.
    #[inline(always)]
    pub(crate) fn begin(&mut self, cell: u32, life: Life) {
        debug_assert_eq!(self.life(cell), Life::ENDLESS);
        if let Some(Tracked { wheel, .. }) = self.0.as_mut().filter(|_| life != Life::ENDLESS) {
            wheel.set_word(cell, life.0);
            life.arm(wheel, cell);
        }
    }

    /// Sets the life of the entry in a cell.
    pub(crate) fn set(&mut self, cell: u32, life: Life) {
        let Some(Tracked { wheel, .. }) = &mut self.0 else { return };
        let old = Life(wheel.word(cell));
        if old == life && life == Life::ENDLESS {
            return;
        }
        wheel.set_word(cell, life.0);
        if life.ttl_s() == 0 {
            wheel.disarm(cell);
        } else if old.ttl_s() != life.ttl_s() || !wheel.is_armed(cell) {
            // With an unchanged lifetime the old timer expires early enough, and is armed again
            // then.
            life.arm(wheel, cell);
        }
    }

    /// Moves the data of an entry to another cell.
    pub(crate) fn move_entry(&mut self, from: u32, to: u32) {
        let Some(Tracked { marks, wheel, .. }) = &mut self.0 else { return };
        wheel.set_word(to, wheel.word(from));
        wheel.set_word(from, 0);
        wheel.renumber(from, to);
        marks.move_entry(from, to);
    }

    /// Clears the data of a removed entry.
    pub(crate) fn clear(&mut self, cell: u32) {
        let Some(Tracked { marks, wheel, .. }) = &mut self.0 else { return };
        wheel.set_word(cell, 0);
        wheel.disarm(cell);
        marks.clear(cell);
    }

    /// Number of armed timers.
    pub(crate) fn armed(&self) -> u32 {
        self.0.as_ref().map_or(0, |tracked| tracked.wheel.len())
    }

    /// Arms the timer of a cell for `at_ms`.
    pub(crate) fn arm(&mut self, cell: u32, at_ms: u64, now_ms: u64) {
        if let Some(tracked) = &mut self.0 {
            tracked.wheel.arm(cell, at_ms.div_ceil(TICK_MS), now_ms / TICK_MS);
        }
    }

    /// Advances the timers to `now_ms`. `due_ms` returns the current deadline of an entry with this
    /// life and mark. Cells past their deadline are passed to `due`, and their timers are armed
    /// again for a little later.
    pub(crate) fn turn(
        &mut self,
        now_ms: u64,
        steps_max: u32,
        due_ms: impl Fn(Life, Option<Time>) -> u64,
        due: impl FnMut(u32),
    ) -> Turned {
        let Some(Tracked { marks, wheel, due: cells }) = &mut self.0 else {
            return Turned::default();
        };
        let now = now_ms / TICK_MS;
        cells.clear();
        let due_at = |cell: u32, life: u64| due_ms(Life(life), marks.get(cell)).div_ceil(TICK_MS);
        let turned = wheel.turn(now, steps_max, due_at, |cell| cells.push(cell));
        for cell in cells.iter() {
            wheel.arm(*cell, now + RETRY_TICKS, now);
        }
        cells.iter().copied().for_each(due);
        turned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_ends_its_seconds_after_it_was_last_seen() {
        let life = Life::new(300, 5_000);
        assert_eq!((life.ttl_s(), life.seen_ms()), (300, 5_000));
        assert!(!life.is_over(304_999) && life.is_over(305_000));
        assert_eq!(life.seen_at(4_000), life, "an older sighting changes nothing");
        assert!(!life.seen_at(6_000).is_over(305_999));
        assert!(!Life::ENDLESS.is_over(u64::MAX));
        assert_eq!(Life::new(0, 77), Life::ENDLESS, "all lives without end are equal");
        let longest = Life::new(TTL_MAX_S, u64::MAX);
        assert_eq!((longest.ttl_s(), longest.seen_ms()), (TTL_MAX_S, SEEN_MS_MAX));
        for life in [life, longest, Life::ENDLESS] {
            assert_eq!(Life::from_word(life.to_word()), Some(life));
        }
        assert_eq!(Life::from_word(1 << TTL_BITS), None, "seen, but without a lifetime");
    }

    #[test]
    fn a_mark_is_at_most_one_tick_later_than_its_packet() {
        let lifetimes = Lifetimes::new(4).unwrap();
        let marks = lifetimes.marks().unwrap();
        assert_eq!(marks.get(1), None);
        for now in [Time(0), Time(MARK_NS - 1), Time(MARK_NS), Time(123 * MARK_NS + 77)] {
            marks.set_mark(1, now);
            let seen = marks.get(1).unwrap();
            assert!(seen > now && seen.since_ns(now) <= MARK_NS, "{now:?}: {seen:?}");
        }
        marks.set_mark(1, Time(5));
        assert!(marks.get(1).unwrap() > Time(123 * MARK_NS), "an older mark changes nothing");
        assert_eq!((marks.get(0), marks.get(2)), (None, None), "neighbours are left alone");
    }

    #[test]
    fn life_mark_and_timer_follow_a_moved_entry_and_are_cleared_with_it() {
        let mut lifetimes = Lifetimes::new(8).unwrap();
        lifetimes.set(1, Life::new(10, 1_000));
        lifetimes.marks().unwrap().set_mark(1, Time::from_ms(900));
        lifetimes.marks().unwrap().set_mark(6, Time::from_ms(100));
        lifetimes.marks().unwrap().count(1, Tally::packet(70));
        lifetimes.marks().unwrap().count(6, Tally::packet(30));
        lifetimes.move_entry(1, 6);
        assert_eq!(lifetimes.marks().unwrap().tally(1), Tally::ZERO);
        assert_eq!(lifetimes.marks().unwrap().tally(6), Tally::new(2, 100));
        assert_eq!((lifetimes.life(1), lifetimes.life(6).ttl_s()), (Life::ENDLESS, 10));
        let marks = lifetimes.marks().unwrap();
        assert!(marks.get(1).is_none() && marks.get(6).unwrap() > Time::from_ms(900));
        let mut due = vec![];
        let end = |life: Life, _| life.seen_ms() + life.ttl_ms();
        lifetimes.turn(10_900, 9, end, |cell| due.push(cell));
        assert!(due.is_empty());
        lifetimes.turn(11_064, 9, end, |cell| due.push(cell));
        lifetimes.turn(12_000, 9, end, |cell| due.push(cell));
        assert_eq!(due, [6], "due once, and not again at once");
        lifetimes.turn(14_000, 9, end, |cell| due.push(cell));
        assert_eq!(due, [6, 6], "due again if the entry still exists");
        lifetimes.clear(6);
        assert_eq!((lifetimes.armed(), lifetimes.life(6)), (0, Life::ENDLESS));
        assert_eq!(lifetimes.marks().unwrap().get(6), None);
        assert_eq!(lifetimes.marks().unwrap().tally(6), Tally::ZERO);
    }

    #[test]
    fn a_shorter_lifetime_arms_the_timer_again_and_a_longer_one_keeps_it() {
        let mut lifetimes = Lifetimes::new(2).unwrap();
        let end = |life: Life, _| life.seen_ms() + life.ttl_ms();
        let mut due = vec![];
        lifetimes.set(0, Life::new(100, 0));
        lifetimes.set(0, Life::new(1, 0));
        lifetimes.set(1, Life::new(1, 0));
        lifetimes.set(1, Life::new(1, 50_000));
        lifetimes.turn(2_000, 9, end, |cell| due.push(cell));
        assert_eq!(due, [0]);
        lifetimes.set(0, Life::ENDLESS);
        lifetimes.turn(51_100, 9, end, |cell| due.push(cell));
        assert_eq!(due, [0, 1]);
    }
}
