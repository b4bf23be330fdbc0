//! The writer's half of a table: hopscotch hashing that keeps entries near their homes at 80 %
//! fill, after any number of insertions and removals.
//!
//! A new key takes a free cell of its neighbourhood. If there is none, the writer moves entries to
//! free one: forward into an empty cell behind the neighbourhood, or backward into an empty cell
//! before it. If neither works, the key goes to the overflow area, and its home gets a flag. When a
//! cell becomes free, the writer brings back an entry from the overflow area that has its home
//! nearby. Without the backward moves and this repair, 6 % of the entries would end up in the
//! overflow area. With them it is about 0.8 %.
//!
//! Only one thread writes. Every move follows the protocol that [`super::lookup`] relies on: make
//! the home's counter odd, write the copy, remove the original, make the counter even.

use super::cell::{self, Content};
use super::changing::ChangingKeys;
use super::copy::TableCopy;
use super::layout::{Layout, NEIGHBOURHOOD, bytes_equal, header, tag};
use super::lifetimes::Lifetimes;
use super::lookup::View;
use super::shared_words::{Word, Words};
use super::tenant_entries::TenantEntries;
use crate::Entry;
use crate::host::region::prefetch_bytes;
use crate::key::Key;
use crate::mutant::AnyMutant;
use crate::table::TableFull;
use crate::types::SlotId;
use arrayvec::ArrayVec;
use core::ops::RangeInclusive;
use core::sync::atomic::Ordering;
use std::collections::BTreeMap;

/// Largest distance from a neighbourhood at which an empty cell is searched.
const HOLE_DISTANCE_MAX: u32 = 128;
/// Largest distance between a freed cell and a home that gets an overflow entry back.
const REPAIR_DISTANCE: u32 = 64;
/// Number of homes to try for one freed cell.
const REPAIR_ATTEMPTS: usize = 4;

/// Moves (from, to) that bring an empty cell into a neighbourhood. Each move brings it at least one
/// cell closer.
type Moves = ArrayVec<(u32, u32), { HOLE_DISTANCE_MAX as usize + NEIGHBOURHOOD as usize }>;

/// A scan over the entries of a slot. Entries may be inserted, removed and moved during the scan.
#[derive(Debug)]
pub(crate) struct Scan {
    pub(crate) slot: SlotId,
    /// All cells before this one have been scanned.
    pub(crate) next: u32,
    /// Keys of the slot that were moved from the unscanned to the scanned cells.
    pub(crate) displaced: Vec<Key>,
}

/// Writes a table in shared memory. A table has one writer.
#[derive(Debug)]
pub(crate) struct Writer<M> {
    pub(crate) view: View<M>,
    /// The distance of each cell's entry from its home, except for overflow cells.
    pub(crate) distances: Box<[u8]>,
    /// Homes with keys in the overflow area, and the number of those keys.
    overflowed: BTreeMap<u32, u32>,
    pub(crate) entries: u32,
    pub(crate) overflow: u32,
    pub(crate) displacements: u64,
    /// Lives, marks and timers. They follow moved and removed entries.
    pub(crate) lives: Lifetimes,
    pub(crate) scan: Option<Scan>,
    pub(crate) copy: Option<TableCopy>,
    /// Number of entries in each slot, up to the highest slot that ever had one.
    pub(crate) entries_by_slot: Vec<u32>,
    pub(crate) tenant_entries: TenantEntries,
    /// Keys that get no stamp. The writer has them only while it applies a log entry.
    pub(super) changing: ChangingKeys,
}

impl<M: Words> Writer<M> {
    /// Makes the writer of an empty table.
    pub(crate) fn new(view: View<M>) -> Self {
        let distances = vec![0; view.layout.overflow_first as usize].into_boxed_slice();
        let overflowed = BTreeMap::new();
        let lives = Lifetimes::default();
        Self {
            view,
            distances,
            overflowed,
            entries: 0,
            overflow: 0,
            displacements: 0,
            lives,
            scan: None,
            copy: None,
            entries_by_slot: Vec::new(),
            tenant_entries: TenantEntries::default(),
            changing: ChangingKeys::default(),
        }
    }

    pub(crate) fn find(&self, key: &Key) -> Option<(u32, Entry)> {
        self.find_hashed(key, self.view.hash(key))
    }

    pub(crate) fn find_hashed(&self, key: &Key, hash: u64) -> Option<(u32, Entry)> {
        // No other thread writes, so the first attempt is stable.
        self.view.find_once(key, hash, false).expect("only this thread writes")
    }

    /// Prefetches the words that locate the entry of a hash.
    #[inline]
    pub(crate) fn prefetch_location(&self, hash: u64) {
        self.view.prefetch_tags(hash);
        self.view.prefetch_flag(self.view.layout.home(hash));
    }

    /// Prefetches the memory that a change of the entry touches. Reads the words of the first step.
    #[inline(always)]
    pub(crate) fn prefetch_entry(&self, hash: u64) {
        let home = self.view.layout.home(hash);
        let window = self.view.window(home);
        let fitting = match bytes_equal(window, tag(hash)) {
            0 => bytes_equal(window, 0),
            fitting => fitting,
        };
        if fitting == 0 {
            return;
        }
        let cell = home + fitting.trailing_zeros() / 8;
        self.view.prefetch_lines(cell);
        self.lives.prefetch(cell);
        self.distances.get(cell as usize..).into_iter().for_each(prefetch_bytes);
    }

    /// Sets the entry of a key and returns its cell.
    pub(crate) fn put(&mut self, content: &Content) -> Result<u32, TableFull> {
        let hash = self.view.hash(&content.key);
        let found = self.find_hashed(&content.key, hash).map(|(cell, before)| (cell, before.slot));
        self.put_at(hash, found, content)
    }

    /// Sets the entry of a key after a search, and returns its cell. `found` is the cell and slot
    /// of the existing entry.
    pub(crate) fn put_at(
        &mut self,
        hash: u64,
        found: Option<(u32, SlotId)>,
        content: &Content,
    ) -> Result<u32, TableFull> {
        assert!(content.fits(), "kind 0 marks an empty cell, and versions have 48 bits");
        let slot = content.entry.slot;
        if let Some((cell, before)) = found {
            self.write(cell, content);
            self.change_slot(&content.key, before, slot);
            return Ok(cell);
        }
        debug_assert!(self.find_hashed(&content.key, hash).is_none(), "it was looked for");
        let capacity = self.view.layout.capacity;
        if self.entries >= capacity {
            return Err(TableFull(capacity));
        }
        let home = self.view.layout.home(hash);
        let cell = match self.make_room(home) {
            Some(cell) => {
                self.occupy(cell, home, tag(hash), content);
                cell
            }
            None => self.put_in_overflow(home, tag(hash), content)?,
        };
        self.count_new(content);
        Ok(cell)
    }

    /// Inserts an entry and returns its cell, if that needs neither a search nor a move. This holds
    /// for most new keys. Otherwise changes nothing. The content must fit a cell.
    #[inline(always)]
    pub(crate) fn insert_at_once(&mut self, content: &Content) -> Option<u32> {
        debug_assert!(content.fits());
        let hash = self.view.hash(&content.key);
        let home = self.view.layout.home(hash);
        let window = self.view.window(home);
        let empty = bytes_equal(window, 0);
        let has_room = empty != 0 && self.entries < self.view.layout.capacity;
        if !(has_room && self.view.lacks(hash, home, window)) {
            return None;
        }
        let cell = home + empty.trailing_zeros() / 8;
        self.occupy(cell, home, tag(hash), content);
        self.count_new(content);
        Some(cell)
    }

    #[inline(always)]
    fn count_new(&mut self, Content { key, entry }: &Content) {
        self.count_entries(self.entries + 1);
        *self.slot_count(entry.slot) += 1;
        self.tenant_entries.add(key, entry.slot);
    }

    /// Updates the counts of an entry that changes its slot.
    fn change_slot(&mut self, key: &Key, before: SlotId, now: SlotId) {
        if before != now {
            *self.slot_count(before) -= 1;
            *self.slot_count(now) += 1;
            self.tenant_entries.remove(key, before);
            self.tenant_entries.add(key, now);
        }
    }

    #[inline(always)]
    fn slot_count(&mut self, slot: SlotId) -> &mut u32 {
        let at = usize::from(slot.0);
        if at >= self.entries_by_slot.len() {
            self.entries_by_slot.resize(at + 1, 0);
        }
        &mut self.entries_by_slot[at]
    }

    /// Removes the entry of a key and returns it.
    pub(crate) fn remove(&mut self, key: &Key) -> Option<Entry> {
        let hash = self.view.hash(key);
        let (cell, entry) = self.find_hashed(key, hash)?;
        self.vacate(cell);
        self.lives.clear(cell);
        self.count_entries(self.entries - 1);
        *self.slot_count(entry.slot) -= 1;
        self.tenant_entries.remove(key, entry.slot);
        if cell >= self.view.layout.overflow_first {
            self.leave_overflow(self.view.layout.home(hash));
        } else if self.overflow != 0 {
            self.repair(cell);
        }
        Some(entry)
    }

    /// Removes all entries. Readers see them disappear one by one.
    pub(crate) fn clear(&mut self) {
        self.copy = None;
        let layout = self.view.layout;
        for cell in (0..layout.cells()).filter(|cell| self.tag(*cell) != 0).collect::<Vec<_>>() {
            self.vacate(cell);
            self.lives.clear(cell);
        }
        for home in core::mem::take(&mut self.overflowed).into_keys() {
            cell::set_overflow(self.view.cell(home), false);
        }
        for word in &self.view.memory.words()[layout.flags_at..layout.cells_at] {
            word.store(0, Ordering::Release);
        }
        self.count_overflow(0);
        self.count_entries(0);
        self.entries_by_slot.clear();
        self.tenant_entries = TenantEntries::default();
    }

    /// The content of a cell; `None` if it is empty.
    pub(crate) fn content(&self, cell: u32) -> Option<Content> {
        if self.tag(cell) == 0 {
            return None;
        }
        Some(cell::read(self.view.cell(cell)).expect("only this thread writes"))
    }

    /// Finds a free cell in the neighbourhood of `home`, and moves entries to free one if
    /// necessary.
    fn make_room(&mut self, home: u32) -> Option<u32> {
        if let Some(empty) = self.first_hole(home, home + NEIGHBOURHOOD - 1) {
            return Some(empty);
        }
        let (moves, room) = self.moves_forward(home).or_else(|| self.moves_backward(home))?;
        for (from, to) in moves {
            self.displace(from, to);
        }
        Some(room)
    }

    /// Plans moves that bring the next empty cell behind a full neighbourhood into it.
    fn moves_forward(&self, home: u32) -> Option<(Moves, u32)> {
        let last = self.view.layout.homes + NEIGHBOURHOOD - 2;
        let first = home + NEIGHBOURHOOD;
        let mut hole = self.first_hole(first, last.min(home + HOLE_DISTANCE_MAX))?;
        let mut moves = Moves::new();
        while hole - home >= NEIGHBOURHOOD {
            // All cells from `home` to the hole are occupied. The farthest entry that can move to
            // the hole and stay in its own neighbourhood brings the hole closest.
            let mover = (hole + 1 - NEIGHBOURHOOD..hole).find(|cell| {
                u32::from(self.distances[*cell as usize]) + (hole - cell) < NEIGHBOURHOOD
            })?;
            moves.push((mover, hole));
            hole = mover;
        }
        Some((moves, hole))
    }

    /// Plans moves that bring the last empty cell before a full neighbourhood into it.
    fn moves_backward(&self, home: u32) -> Option<(Moves, u32)> {
        let mut hole = self.last_hole_before(home)?;
        let mut moves = Moves::new();
        while hole < home {
            let mover = (hole + 1..hole + NEIGHBOURHOOD).rev().find(|cell| {
                self.tag(*cell) != 0 && u32::from(self.distances[*cell as usize]) >= cell - hole
            })?;
            moves.push((mover, hole));
            hole = mover;
        }
        Some((moves, hole))
    }

    /// The first empty cell from `first` to `last`.
    fn first_hole(&self, first: u32, last: u32) -> Option<u32> {
        let mut cell = first;
        while cell <= last {
            let tags = self.view.word(Layout::tag_word(cell)).load(Ordering::Relaxed);
            // Ignores cells of this word before `cell`.
            let empty = bytes_equal(tags, 0) & u64::MAX << (cell % 8 * 8);
            if empty != 0 {
                return Some(cell - cell % 8 + empty.trailing_zeros() / 8).filter(|e| *e <= last);
            }
            cell = cell - cell % 8 + 8;
        }
        None
    }

    /// The last empty cell before `home`.
    fn last_hole_before(&self, home: u32) -> Option<u32> {
        let mut end = home;
        let first = home.saturating_sub(HOLE_DISTANCE_MAX);
        while end > first {
            let tags = self.view.word(Layout::tag_word(end - 1)).load(Ordering::Relaxed);
            let start = (end - 1) / 8 * 8;
            // Ignores cells of this word from `end` on.
            let empty = bytes_equal(tags, 0) & u64::MAX >> ((8 - (end - start)) * 8);
            if empty != 0 {
                let hole = start + 7 - empty.leading_zeros() / 8;
                return Some(hole).filter(|hole| *hole >= first);
            }
            end = start;
        }
        None
    }

    /// Moves an entry within its neighbourhood.
    fn displace(&mut self, from: u32, to: u32) {
        debug_assert!(from != to && self.tag(to) == 0);
        let distance = u32::from(self.distances[from as usize]);
        self.relocate(from, to, from - distance);
    }

    /// Moves an entry of `home`: writes the copy, publishes it, and then removes the original.
    fn relocate(&mut self, from: u32, to: u32, home: u32) {
        let content = cell::read(self.view.cell(from)).expect("only this thread writes");
        let counter = Layout::moves_word(home);
        let moves = self.view.word(counter).load(Ordering::Relaxed);
        self.view.word(counter).store(moves | 1, Ordering::Relaxed);
        // A reader that sees a part of this move sees an odd or a higher count when it checks
        // again.
        M::Word::fence(Ordering::Release);
        self.occupy(to, home, self.tag(from), &content);
        self.vacate(from);
        self.lives.move_entry(from, to);
        if from >= self.view.layout.overflow_first {
            self.leave_overflow(home);
        }
        self.view.word(counter).store((moves | 1).wrapping_add(1), Ordering::Release);
        if let Some(scan) = self.scan.as_mut().filter(|scan| to < scan.next && scan.next <= from)
            && content.entry.slot == scan.slot
        {
            scan.displaced.push(content.key);
        }
        self.displacements += 1;
        self.view.word(header::DISPLACEMENTS).store(self.displacements, Ordering::Relaxed);
    }

    /// Moves an entry back from the overflow area after the cell `hole` became free. Tries homes
    /// with `hole` in their neighbourhood first, and then other homes nearby.
    #[cold]
    fn repair(&mut self, hole: u32) {
        let direct = (hole + 1).saturating_sub(NEIGHBOURHOOD)..=hole;
        let around = hole.saturating_sub(REPAIR_DISTANCE)..=hole + REPAIR_DISTANCE;
        let far = self.homes_with_overflow(around).filter(|home| !direct.contains(home));
        let found: ArrayVec<u32, REPAIR_ATTEMPTS> =
            self.homes_with_overflow(direct.clone()).chain(far).take(REPAIR_ATTEMPTS).collect();
        for home in found {
            if let Some(room) = self.make_room(home) {
                let from = self.overflow_cell_of(home).expect("a flagged home has a key there");
                self.relocate(from, room, home);
                return;
            }
        }
    }

    /// The homes in a range that have keys in the overflow area.
    fn homes_with_overflow(&self, homes: RangeInclusive<u32>) -> impl Iterator<Item = u32> + '_ {
        let last = (*homes.end()).min(self.view.layout.homes - 1);
        (homes.start() / 64..=last / 64).flat_map(move |word| {
            let at = self.view.layout.flags_at + word as usize;
            let mut bits = self.view.word(at).load(Ordering::Relaxed);
            let homes = homes.clone();
            core::iter::from_fn(move || {
                let bit = bits.trailing_zeros();
                bits &= bits.checked_sub(1)?;
                Some(word * 64 + bit)
            })
            .filter(move |home| homes.contains(home))
        })
    }

    /// A cell of the overflow area that holds a key of this home.
    fn overflow_cell_of(&self, home: u32) -> Option<u32> {
        let layout = &self.view.layout;
        layout.buckets_of(home).flat_map(|bucket| bucket..bucket + 8).find(|cell| {
            let content = self.content(*cell);
            content.is_some_and(|content| layout.home(self.view.hash(&content.key)) == home)
        })
    }

    #[cold]
    fn put_in_overflow(&mut self, home: u32, tag: u8, content: &Content) -> Result<u32, TableFull> {
        let layout = self.view.layout;
        let mut place = None;
        for bucket in layout.buckets_of(home) {
            let tags = self.view.word(Layout::tag_word(bucket)).load(Ordering::Relaxed);
            let empty = bytes_equal(tags, 0);
            if empty != 0 {
                place = Some(bucket + empty.trailing_zeros() / 8);
                break;
            }
            self.set_bit(layout.spills_at, layout.bucket_number(bucket), true);
        }
        let cell = place.ok_or(TableFull(layout.capacity))?;
        self.write(cell, content);
        self.set_tag(cell, tag);
        *self.overflowed.entry(home).or_default() += 1;
        self.set_bit(layout.flags_at, home, true);
        cell::set_overflow(self.view.cell(home), true);
        self.count_overflow(self.overflow + 1);
        Ok(cell)
    }

    /// Counts a key that left the overflow area.
    fn leave_overflow(&mut self, home: u32) {
        self.count_overflow(self.overflow - 1);
        let left = self.overflowed.get_mut(&home).expect("the home was counted");
        *left -= 1;
        if *left == 0 {
            self.overflowed.remove(&home);
            self.set_bit(self.view.layout.flags_at, home, false);
            cell::set_overflow(self.view.cell(home), false);
        }
    }

    /// Fills a free cell of a neighbourhood.
    #[inline(always)]
    fn occupy(&mut self, cell: u32, home: u32, tag: u8, content: &Content) {
        self.distances[cell as usize] = (cell - home) as u8;
        self.write(cell, content);
        self.set_tag(cell, tag);
    }

    fn vacate(&mut self, cell: u32) {
        // Must happen before the tag is cleared: the copy reads only cells with a tag.
        self.save_for_copy(cell);
        self.lives.stamp(cell, 0);
        self.set_tag(cell, 0);
        self.write(cell, &Content::EMPTY);
    }

    #[inline(always)]
    pub(crate) fn write(&mut self, cell: u32, content: &Content) {
        self.save_for_copy(cell);
        let is_changing =
            self.changing.contains(&content.key) && !AnyMutant::WriteIgnoresMarks.is_present();
        self.lives.stamp(cell, if is_changing { 0 } else { content.entry.stamp() });
        cell::write(self.view.cell(cell), content);
    }

    pub(crate) fn tag(&self, cell: u32) -> u8 {
        let word = self.view.word(Layout::tag_word(cell)).load(Ordering::Relaxed);
        (word >> (cell % 8 * 8)) as u8
    }

    #[inline]
    fn set_tag(&self, cell: u32, tag: u8) {
        let word = self.view.word(Layout::tag_word(cell));
        let shift = cell % 8 * 8;
        let others = word.load(Ordering::Relaxed) & !(0xff << shift);
        word.store(others | u64::from(tag) << shift, Ordering::Release);
    }

    fn set_bit(&self, at: usize, index: u32, value: bool) {
        let word = self.view.word(at + (index / 64) as usize);
        let others = word.load(Ordering::Relaxed) & !(1 << (index % 64));
        word.store(others | u64::from(value) << (index % 64), Ordering::Release);
    }

    #[inline(always)]
    fn count_entries(&mut self, entries: u32) {
        self.entries = entries;
        self.view.word(header::ENTRIES).store(u64::from(entries), Ordering::Relaxed);
    }

    fn count_overflow(&mut self, overflow: u32) {
        self.overflow = overflow;
        self.view.word(header::OVERFLOW).store(u64::from(overflow), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod model;
