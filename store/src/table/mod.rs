//! A shard's table, as its only writer sees it. Readers may read the region at the same time.
//!
//! A table for `capacity` entries accepts exactly that many, whatever the hash key, so that all
//! replicas are full at the same entry. [`layout`] describes the region, `writer` finds places for
//! entries, `lookup` finds entries for readers, and [`cell`] defines how a cell is written.
//!
//! **Invariant:** A table has one writer, the thread that applies the shard's log. It only holds
//! committed and applied values. Test:
//! `invalid_proposals_are_refused_and_a_minority_commits_nothing`.

pub mod cell;
mod changing;
pub(crate) mod copy;
pub mod export;
pub(crate) mod following;
pub mod layout;
pub mod lifetimes;
pub mod location_cache;
pub(crate) mod lookup;
pub mod place;
pub mod reader;
pub mod scan;
pub(crate) mod shared_words;
pub mod spot;
pub mod stats;
mod tenant_entries;
pub mod timer_wheel;
pub(crate) mod writer;

use crate::Entry;
use crate::host::region::MAGIC;
use crate::host::region::Region;
use crate::key::{Key, Value};
use crate::slot_set::SlotSet;
use crate::tally::Tally;
use crate::types::{ShardId, SlotId, Time, Version};
use cell::Content;
use core::sync::atomic::Ordering;
use export::TableExport;
use following::{FollowerState, Following};
use layout::{LAYOUT_VERSION, Layout, SlotState, header};
use lifetimes::{EXTRA_BYTES_PER_CELL, Life, Lifetimes, Marks};
use reader::{RegionIdentity, TableError, TableReader};
use stats::TableStats;
use std::sync::Arc;
use tenant_entries::TenantEntries;
use thiserror::Error;
use timer_wheel::Turned;
use writer::{Scan, Writer};

/// The table holds as many entries as its capacity allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the table holds all the {0} entries that it was made for")]
pub struct TableFull(pub u32);

/// Writes a table. A table has one writer.
#[derive(Debug)]
pub struct Table {
    reader: TableReader,
    writer: Writer<Region>,
    export: Option<TableExport>,
}

/// The generation in a table's header. It identifies the owner that wrote the content.
#[derive(Clone, Debug)]
pub struct GenerationCell(TableReader);

impl GenerationCell {
    /// Sets the generation; see [`TableReader::generation`].
    pub fn set(&self, generation: u64) {
        self.0.word(header::GENERATION).store(generation, Ordering::Release);
        for at in header::HELD..header::WORDS {
            // The writer may set a slot of the same word at this time.
            let change = |word| Some(word & u64::from(u32::MAX) | generation << 32);
            let _ = self.0.word(at).try_update(Ordering::Release, Ordering::Relaxed, change);
        }
    }
}

/// Makes the data beside a table's cells. With an export, its memory holds the marks.
fn new_lifetimes(cells: u32, export: Option<&TableExport>) -> Result<Lifetimes, TableError> {
    let bytes = |cells: usize| (cells * TableExport::CELL_BYTES) as u64;
    let lives = match export.map(TableExport::marks) {
        None => Lifetimes::new(cells),
        Some(marks) if marks.all().len() < cells as usize => {
            let needed = bytes(cells as usize);
            let found = bytes(marks.all().len());
            return Err(TableError::TooSmall { needed, found });
        }
        Some(marks) => Lifetimes::with_marks(cells, marks.clone()),
    };
    let wanted = u64::from(cells) * EXTRA_BYTES_PER_CELL as u64;
    lives.map_err(|_| TableError::NoMemory { wanted })
}

impl Table {
    /// Makes an empty table in a new region. `hash_key` must be a new random number for each
    /// region.
    ///
    /// # Errors
    /// If the capacity is invalid, or the region is too small, read-only or already used.
    pub fn format(
        region: Arc<Region>,
        identity: RegionIdentity,
        capacity: u32,
        hash_key: u64,
    ) -> Result<Self, TableError> {
        Self::format_exported(region, identity, capacity, hash_key, None)
    }

    /// Does [`Table::format`] for a table that the kernel may read through `export`.
    ///
    /// # Errors
    /// As [`Table::format`], and if the export has too few marks.
    pub fn format_exported(
        region: Arc<Region>,
        identity: RegionIdentity,
        capacity: u32,
        hash_key: u64,
        export: Option<TableExport>,
    ) -> Result<Self, TableError> {
        let layout = Layout::new(capacity).ok_or(TableError::Capacity(capacity))?;
        let words = region.words();
        if layout.words > words.len() {
            let needed = layout.words as u64 * 8;
            let found = region.len_bytes() as u64;
            return Err(TableError::TooSmall { needed, found });
        }
        if !region.is_writable() {
            return Err(TableError::ReadOnly);
        }
        if words[..header::WORDS].iter().any(|word| word.load(Ordering::Relaxed) != 0) {
            return Err(TableError::NotFresh);
        }
        for (at, value) in [
            (header::LAYOUT, LAYOUT_VERSION),
            (header::CLUSTER, identity.cluster),
            (header::SHARD, u64::from(identity.shard.0)),
            (header::CAPACITY, u64::from(capacity)),
            (header::HASH_KEY, hash_key),
        ] {
            words[at].store(value, Ordering::Relaxed);
        }
        words[header::MAGIC].store(MAGIC, Ordering::Release);
        let lives = new_lifetimes(layout.cells(), export.as_ref())?;
        let mut reader = TableReader::open(region, identity)?.with_marks(lives.marks().cloned());
        reader.following = Arc::new(Following::new(export.clone()));
        let mut writer = Writer::new(reader.view().clone());
        writer.lives = lives;
        Ok(Self { reader, writer, export })
    }

    /// Size of a region for a table of this capacity, in bytes.
    ///
    /// # Errors
    /// If the capacity is invalid.
    pub fn bytes_for(capacity: u32) -> Result<usize, TableError> {
        Layout::new(capacity).map(|layout| layout.words * 8).ok_or(TableError::Capacity(capacity))
    }

    /// Total memory for a table of this capacity, in bytes: its region and the data beside it.
    ///
    /// # Errors
    /// If the capacity is invalid.
    pub fn memory_for(capacity: u32) -> Result<u64, TableError> {
        let layout = Layout::new(capacity).ok_or(TableError::Capacity(capacity))?;
        Ok(layout.words as u64 * 8 + u64::from(layout.cells()) * EXTRA_BYTES_PER_CELL as u64)
    }

    /// Makes a reader, for any thread of this process.
    #[must_use]
    pub fn reader(&self) -> TableReader {
        self.reader.clone()
    }

    pub(crate) const fn following(&self) -> &Arc<Following> {
        self.reader.following()
    }

    /// Lends the changing keys to the writer, or takes them back.
    pub(crate) const fn swap_changing(&mut self, state: &mut FollowerState) {
        core::mem::swap(&mut self.writer.changing, &mut state.changing);
    }

    pub(crate) fn marks(&self) -> Option<&Marks> {
        self.writer.lives.marks()
    }

    /// Number of entries.
    #[must_use]
    pub const fn len(&self) -> u32 {
        self.writer.entries
    }

    /// Whether the table has no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.writer.entries == 0
    }

    /// Number of entries that the table can hold.
    #[must_use]
    pub const fn capacity(&self) -> u32 {
        self.reader.capacity()
    }

    /// Sets the generation; see [`TableReader::generation`].
    pub fn set_generation(&self, generation: u64) {
        self.generation_cell().set(generation);
    }

    /// Sets whether the shard holds a slot; see [`TableReader::holds`].
    pub fn set_held(&self, slot: SlotId, holds: bool) {
        let word = self.reader.word(SlotState::word(slot));
        let bit = 1 << (slot.0 % header::SLOTS_PER_WORD);
        // The generation in the same word may change at this time.
        if holds {
            word.fetch_or(bit, Ordering::Release);
            self.export.iter().for_each(|export| export.set_held(slot, true));
        } else {
            self.export.iter().for_each(|export| export.set_held(slot, false));
            word.fetch_and(!bit, Ordering::Release);
        }
    }

    /// Sets the slots that the shard holds.
    pub(crate) fn set_held_slots(&self, slots: &SlotSet) {
        for slot in (0..slots.slot_count()).map(|slot| SlotId(slot as u16)) {
            self.set_held(slot, slots.contains(slot));
        }
    }

    /// Sets the slot that is moving away, and its target shard; see [`TableReader::moving_to`].
    pub(crate) fn set_leaving(&self, leaving: Option<(SlotId, ShardId)>) {
        let word = leaving.map_or(0, |(slot, to)| {
            header::LEAVING_MARK | u64::from(to.0) << 16 | u64::from(slot.0)
        });
        self.reader.word(header::LEAVING).store(word, Ordering::Release);
    }

    /// Starts a scan over the entries of a slot. Only one scan can run at a time.
    pub(crate) fn begin_scan(&mut self, slot: SlotId) {
        self.writer.scan = Some(Scan { slot, next: 0, displaced: Vec::new() });
    }

    /// Ends the scan.
    pub(crate) fn end_scan(&mut self) {
        self.writer.scan = None;
    }

    /// Starts a copy of all entries in their present state. Only one copy can run at a time.
    pub(crate) fn begin_copy(&mut self) {
        self.writer.begin_copy();
    }

    /// Continues the copy by `cells` cells. Returns whether the copy is complete.
    pub(crate) fn continue_copy(&mut self, cells: u32, give: impl FnMut(Key, Entry, Life)) -> bool {
        self.writer.continue_copy(cells, give)
    }

    /// Cancels the copy.
    pub(crate) fn end_copy(&mut self) {
        self.writer.copy = None;
    }

    /// Number of entries in a slot.
    #[must_use]
    pub fn entries_of(&self, slot: SlotId) -> u32 {
        self.writer.entries_by_slot.get(usize::from(slot.0)).copied().unwrap_or(0)
    }

    pub(crate) const fn tenant_entries(&self) -> &TenantEntries {
        &self.writer.tenant_entries
    }

    pub(crate) const fn tenant_entries_mut(&mut self) -> &mut TenantEntries {
        &mut self.writer.tenant_entries
    }

    /// The entry in a cell.
    pub(crate) fn entry_in(&self, cell: u32) -> Option<(Key, Entry)> {
        self.writer.content(cell).map(|content| (content.key, content.entry))
    }

    /// Continues the scan by up to `cells` cells and `entries` entries. Adds to `displaced` the
    /// keys of entries that were moved from the unscanned to the scanned cells. Returns whether the
    /// scan is complete.
    pub(crate) fn continue_scan(
        &mut self,
        cells: u32,
        entries: usize,
        displaced: &mut Vec<Key>,
        mut give: impl FnMut(Key, Entry, Life),
    ) -> bool {
        let Some(mut scan) = self.writer.scan.take() else { return true };
        displaced.append(&mut scan.displaced);
        let all = self.cells();
        let end = scan.next.saturating_add(cells).min(all);
        let mut given = 0;
        while scan.next < end && given < entries {
            if let Some(content) = self.writer.content(scan.next)
                && content.entry.slot == scan.slot
            {
                give(content.key, content.entry, self.writer.lives.life(scan.next));
                given += 1;
            }
            scan.next += 1;
        }
        let is_through = scan.next == all;
        self.writer.scan = Some(scan);
        is_through
    }

    /// A handle for setting the generation while the machine owns the table.
    #[must_use]
    pub fn generation_cell(&self) -> GenerationCell {
        GenerationCell(self.reader.clone())
    }

    /// Prefetches the words that locate the entry of a hash. First step before a change of the
    /// entry.
    #[inline]
    pub(crate) fn prefetch_location(&self, hash: u64) {
        self.writer.prefetch_location(hash);
    }

    /// Prefetches the memory that a change of the entry touches. Second step, a little later.
    #[inline]
    pub(crate) fn prefetch_entry(&self, hash: u64) {
        self.writer.prefetch_entry(hash);
    }

    /// The entry of a key.
    #[must_use]
    pub fn get(&self, key: &Key) -> Option<Entry> {
        self.writer.find(key).map(|(_, entry)| entry)
    }

    /// Whether a key has an entry.
    #[inline(always)]
    pub(crate) fn contains(&self, key: &Key) -> bool {
        let view = &self.writer.view;
        let hash = self.hash(key);
        let home = view.layout.home(hash);
        !view.lacks(hash, home, view.window(home)) && self.find(key, hash).is_some()
    }

    /// Inserts an entry if that needs neither a search nor a move. Returns whether it has.
    #[inline(always)]
    pub(crate) fn insert_at_once(&mut self, content: &Content, life: Life) -> bool {
        let cell = self.writer.insert_at_once(content);
        cell.map(|cell| self.writer.lives.begin(cell, life)).is_some()
    }

    /// Sets the entry of a key. A new entry has no lifetime: it stays until it is removed.
    ///
    /// # Errors
    /// If the key is new and the table is full.
    ///
    /// # Panics
    /// If the key's kind is 0 or the version does not fit into 48 bits. The caller checks both.
    pub fn put(
        &mut self,
        key: &Key,
        value: &Value,
        version: Version,
        slot: SlotId,
    ) -> Result<(), TableFull> {
        let entry = Entry { value: *value, version, slot };
        self.writer.put(&Content { key: *key, entry }).map(|_| ())
    }

    /// Sets the entry of a key and its last-seen time `seen_ms`. `ttl_s` is the new lifetime;
    /// `None` keeps the old one.
    ///
    /// # Errors
    /// If the key is new and the table is full.
    pub(crate) fn put_living(
        &mut self,
        key: &Key,
        entry: Entry,
        ttl_s: Option<u32>,
        seen_ms: u64,
    ) -> Result<(), TableFull> {
        let hash = self.hash(key);
        let found = self.find(key, hash).map(|(cell, before)| (cell, before.slot));
        self.put_at(hash, found, &Content { key: *key, entry }, ttl_s, seen_ms)
    }

    /// The hash of a key in this table.
    #[inline]
    pub(crate) fn hash(&self, key: &Key) -> u64 {
        self.writer.view.hash(key)
    }

    /// Finds the cell and the entry of a key.
    #[inline]
    pub(crate) fn find(&self, key: &Key, hash: u64) -> Option<(u32, Entry)> {
        self.writer.find_hashed(key, hash)
    }

    /// Sets the entry of a key after a search, like [`Table::put_living`]. `found` is the cell and
    /// slot of the existing entry.
    ///
    /// # Errors
    /// If the key is new and the table is full.
    pub(crate) fn put_at(
        &mut self,
        hash: u64,
        found: Option<(u32, SlotId)>,
        content: &Content,
        ttl_s: Option<u32>,
        seen_ms: u64,
    ) -> Result<(), TableFull> {
        let cell = self.writer.put_at(hash, found, content)?;
        let ttl_s = ttl_s.unwrap_or_else(|| self.writer.lives.life(cell).ttl_s());
        self.writer.lives.set(cell, Life::new(ttl_s, seen_ms));
        Ok(())
    }

    /// The entry of a key, and its lifetime.
    #[must_use]
    pub fn get_living(&self, key: &Key) -> Option<(Entry, Life)> {
        let (cell, entry) = self.writer.find(key)?;
        Some((entry, self.writer.lives.life(cell)))
    }

    /// Notes that an entry was seen at `seen_ms`, and adds `tally` to two words of its value from
    /// word `at` on. Does nothing if there is no such entry. An entry without a lifetime only gets
    /// the counts.
    pub(crate) fn note_seen(&mut self, key: &Key, seen_ms: u64, tally: Tally, at: usize) {
        let Some((cell, mut entry)) = self.writer.find(key) else { return };
        let life = self.writer.lives.life(cell);
        if life != Life::ENDLESS {
            self.writer.save_for_copy(cell);
            self.writer.lives.set(cell, life.seen_at(seen_ms));
        }
        if tally.is_zero() {
            return;
        }
        if let Some([packets, bytes]) =
            entry.value.0.get_mut(at..).and_then(<[u64]>::first_chunk_mut)
        {
            *packets = packets.saturating_add(tally.packets());
            *bytes = bytes.saturating_add(tally.bytes());
            self.writer.write(cell, &Content { key: *key, entry });
        }
    }

    /// The entry of a key, its lifetime and its last mark.
    pub(crate) fn last_seen(&self, key: &Key) -> Option<(Entry, Life, Option<Time>)> {
        let (cell, entry) = self.writer.find(key)?;
        let lives = &self.writer.lives;
        Some((entry, lives.life(cell), lives.marks().and_then(|marks| marks.get(cell))))
    }

    /// Arms the timer of a key's entry for `at_ms`.
    pub(crate) fn arm_timer(&mut self, key: &Key, at_ms: u64, now_ms: u64) {
        if let Some((cell, _)) = self.writer.find(key) {
            self.writer.lives.arm(cell, at_ms, now_ms);
        }
    }

    /// Advances the timers to `now_ms`, and checks at most `steps_max` of them. `due_ms` returns
    /// the current deadline of an entry with this lifetime and mark. Entries past their deadline
    /// are passed to `due`, and their timers are armed again for a little later.
    pub(crate) fn turn_timers(
        &mut self,
        now_ms: u64,
        steps_max: u32,
        due_ms: impl Fn(Life, Option<Time>) -> u64,
        mut due: impl FnMut(Key, Entry),
    ) -> Turned {
        let mut lives = core::mem::take(&mut self.writer.lives);
        let turned = lives.turn(now_ms, steps_max, due_ms, |cell| {
            let content = self.writer.content(cell).expect("only a cell with an entry is armed");
            due(content.key, content.entry);
        });
        self.writer.lives = lives;
        turned
    }

    /// Number of armed timers.
    #[must_use]
    pub fn timers(&self) -> u32 {
        self.writer.lives.armed()
    }

    /// Number of cells, empty ones included.
    pub(crate) fn cells(&self) -> u32 {
        self.writer.view.layout.cells()
    }

    /// The first cell with a mark from `first` on and before `end`, or `end` if there is none.
    pub(crate) fn first_marked(&self, first: u32, end: u32) -> u32 {
        self.writer.lives.marks().map_or(end, |marks| marks.first_marked(first, end))
    }

    /// Takes the mark and the packet counts of a cell, if they are to be reported. This is so if
    /// `wanted` accepts the entry's lifetime and mark, if the counts are large, or if `tells_tally`
    /// is set and there are counts.
    pub(crate) fn take_marked(
        &self,
        cell: u32,
        wanted: impl FnOnce(Life, Time) -> bool,
        tells_tally: bool,
    ) -> Option<(Key, Time, Tally)> {
        let lives = &self.writer.lives;
        let marks = self.writer.lives.marks()?;
        let mark = marks.get(cell)?;
        let life = lives.life(cell);
        let tally = marks.tally(cell);
        let is_due = tally.is_large() || tells_tally && !tally.is_zero();
        if !is_due && (life == Life::ENDLESS || !wanted(life, mark)) {
            return None;
        }
        let content = self.writer.content(cell)?;
        Some((content.key, mark, marks.take_tally(cell)))
    }

    /// Removes the entry of a key and returns it.
    pub fn remove(&mut self, key: &Key) -> Option<Entry> {
        self.writer.remove(key)
    }

    /// Removes all entries. Readers see them disappear one by one.
    pub fn clear(&mut self) {
        self.writer.clear();
    }

    /// All entries, in the order of their cells.
    pub fn iter(&self) -> impl Iterator<Item = (Key, Entry)> + '_ {
        let contents =
            (0..self.writer.view.layout.cells()).filter_map(|cell| self.writer.content(cell));
        contents.map(|content| (content.key, content.entry))
    }

    /// All entries with their lifetimes, in the order of their cells.
    pub fn iter_living(&self) -> impl Iterator<Item = (Key, Entry, Life)> + '_ {
        (0..self.cells()).filter_map(|cell| {
            let content = self.writer.content(cell)?;
            Some((content.key, content.entry, self.writer.lives.life(cell)))
        })
    }

    /// Fill statistics. Scans all tags.
    #[must_use]
    pub fn stats(&self) -> TableStats {
        TableStats::of_writer(&self.writer)
    }
}

#[cfg(test)]
mod tests;
