//! Finds a key's cell while the writer may be moving entries: the reader's half of the protocol.
//!
//! A lookup reads the eight tags of the key's neighbourhood (two adjacent words), and then only
//! cells with a matching tag. This costs one cache miss for the tags and one for the cell.
//!
//! **Invariant:** A reader finds a key only in a stable cell that holds it. It reports a key as
//! absent only if no entry of the key's home was moved during the search. Test:
//! `a_reader_never_misses_a_key_that_is_moved`.
//!
//! The writer moves an entry (within its neighbourhood, or out of the overflow area) by writing the
//! copy first and removing the original last. It increments the home's move counter before and
//! after. A reader that found nothing checks that the counter was even before the search and is
//! unchanged after it.
//!
//! A lookup never stores, never waits, and never reads outside the table, whatever the words hold.

use super::cell::{self, CELL_WORDS, Cell, Torn};
use super::layout::{Hasher, Layout, bytes_equal, header, home_of, tag};
use super::shared_words::{Word, Words};
use crate::Entry;
use crate::key::Key;
use core::sync::atomic::Ordering;
use std::sync::Arc;

/// A cell number that no table has.
pub(crate) const NO_CELL: u32 = u32::MAX;

/// A table in shared memory, with the parameters for lookups.
#[derive(Debug)]
pub(crate) struct View<M> {
    pub(crate) memory: Arc<M>,
    pub(crate) layout: Layout,
    pub(crate) hasher: Hasher,
}

impl<M> Clone for View<M> {
    fn clone(&self) -> Self {
        Self { memory: Arc::clone(&self.memory), layout: self.layout, hasher: self.hasher }
    }
}

impl<M: Words> View<M> {
    #[inline]
    pub(crate) fn hash(&self, key: &Key) -> u64 {
        self.hasher.hash(key)
    }

    #[inline]
    pub(crate) fn word(&self, at: usize) -> &M::Word {
        &self.memory.words()[at]
    }

    #[inline]
    pub(crate) fn cell(&self, cell: u32) -> &Cell<M::Word> {
        &self.memory.words()[self.layout.cells_at..].as_chunks().0[cell as usize]
    }

    /// The words of a cell, or `None` if the number is out of range.
    #[inline]
    pub(crate) fn cell_words(&self, cell: u32) -> Option<&Cell<M::Word>> {
        self.memory.words().get(self.layout.cells_at..)?.as_chunks().0.get(cell as usize)
    }

    /// Prefetches the tags of a hash.
    #[inline]
    pub(crate) fn prefetch_tags(&self, hash: u64) {
        self.memory.prefetch(Layout::tag_word(self.layout.home(hash)));
    }

    /// Prefetches and returns the cell that probably holds the key of a hash. Reads the tags.
    #[inline(always)]
    pub(crate) fn prefetch_cell(&self, hash: u64) -> u32 {
        let home = self.layout.home(hash);
        let fitting = bytes_equal(self.window(home), tag(hash));
        if fitting == 0 {
            self.prefetch_flag(home);
            return NO_CELL;
        }
        let cell = home + fitting.trailing_zeros() / 8;
        self.prefetch_lines(cell);
        cell
    }

    /// Prefetches the flag that tells whether keys of a home lie in the overflow area. A search for
    /// an absent key reads this flag.
    #[inline]
    pub(crate) fn prefetch_flag(&self, home: u32) {
        self.memory.prefetch(self.layout.flags_at + (home / 64) as usize);
    }

    /// Prefetches both cache lines of a cell.
    #[inline]
    pub(crate) fn prefetch_lines(&self, cell: u32) {
        let at = self.layout.cells_at + cell as usize * CELL_WORDS;
        self.memory.prefetch(at);
        self.memory.prefetch(at + CELL_WORDS / 2);
    }

    /// The word of tags that contains the tag of this cell.
    #[inline]
    pub(crate) fn tags(&self, cell: u32) -> u64 {
        self.word(Layout::tag_word(cell)).load(Ordering::Acquire)
    }

    /// The tags of the eight cells in a neighbourhood. The lowest byte is the tag of `home`.
    #[inline]
    pub(crate) fn window(&self, home: u32) -> u64 {
        let at = Layout::tag_word(home);
        let words = &self.memory.words()[..at + 2];
        let low = words[at].load(Ordering::Acquire);
        let high = words[at + 1].load(Ordering::Acquire);
        join_tags(low, high, home)
    }

    /// Whether the tags of its neighbourhood and the flag of its home show no entry with this hash.
    /// A reader must also check that no entry has moved meanwhile.
    #[inline(always)]
    pub(crate) fn lacks(&self, hash: u64, home: u32, window: u64) -> bool {
        bytes_equal(window, tag(hash)) == 0 && !self.bit(self.layout.flags_at, home)
    }

    /// Tries once to find a key's cell and entry, with or without verifying the checksums.
    #[inline]
    pub(crate) fn find_once(
        &self,
        key: &Key,
        hash: u64,
        verified: bool,
    ) -> Result<Option<(u32, Entry)>, Torn> {
        let home = self.layout.home(hash);
        let tag = tag(hash);
        let counter = self.word(Layout::moves_word(home));
        let moves = counter.load(Ordering::Acquire);
        let fitting = bytes_equal(self.window(home), tag);
        if let Some(found) = self.find_in_cells(home, fitting, key, verified)? {
            return Ok(Some(found));
        }
        if self.bit(self.layout.flags_at, home)
            && let Some(found) = self.find_in_overflow(home, tag, key, verified)?
        {
            return Ok(Some(found));
        }
        M::Word::fence(Ordering::Acquire);
        if moves & 1 != 0 || counter.load(Ordering::Relaxed) != moves {
            return Err(Torn::BeingWritten);
        }
        Ok(None)
    }

    #[cold]
    fn find_in_overflow(
        &self,
        home: u32,
        tag: u8,
        key: &Key,
        verified: bool,
    ) -> Result<Option<(u32, Entry)>, Torn> {
        for bucket in self.layout.buckets_of(home) {
            let tags = self.word(Layout::tag_word(bucket)).load(Ordering::Acquire);
            if let Some(found) =
                self.find_in_cells(bucket, bytes_equal(tags, tag), key, verified)?
            {
                return Ok(Some(found));
            }
            if !self.bit(self.layout.spills_at, self.layout.bucket_number(bucket)) {
                break;
            }
        }
        Ok(None)
    }

    /// Searches the matching cells from `first` on for the key.
    #[inline(always)]
    fn find_in_cells(
        &self,
        first: u32,
        mut fitting: u64,
        key: &Key,
        verified: bool,
    ) -> Result<Option<(u32, Entry)>, Torn> {
        while fitting != 0 {
            let cell = first + fitting.trailing_zeros() / 8;
            if let Some(entry) = cell::read_entry(self.cell(cell), key, verified)? {
                return Ok(Some((cell, entry)));
            }
            fitting &= fitting - 1;
        }
        Ok(None)
    }

    /// The entry of a key, if this cell holds it and is stable. A hit needs no further checks.
    #[inline]
    pub(crate) fn entry_at(&self, cell: u32, key: &Key, verified: bool) -> Option<Entry> {
        let mut found = None;
        self.read_with(cell, key, verified, |entry| found = Some(entry));
        found
    }

    /// Passes the entry to `take`, if this cell holds it and is stable. Returns whether it does.
    #[inline(always)]
    pub(crate) fn read_with(
        &self,
        cell: u32,
        key: &Key,
        verified: bool,
        take: impl FnOnce(Entry),
    ) -> bool {
        // The words behind the last cell hold no key.
        let cell = self.cell_words(cell);
        cell.is_some_and(|cell| cell::read_with(cell, key, verified, take))
    }

    /// The parts of the table that a burst of lookups reads.
    #[inline]
    pub(crate) fn burst_view(&self) -> BurstView<'_, M> {
        let words = self.memory.words();
        let cells = &words[self.layout.cells_at..].as_chunks().0[..self.layout.cells() as usize];
        let tags = &words[header::WORDS..self.layout.flags_at];
        let homes = self.layout.homes;
        let hasher = self.hasher;
        BurstView { tags, cells, homes, hasher }
    }

    /// Bit number `index` of the bit array that starts at word `at`.
    #[inline]
    pub(crate) fn bit(&self, at: usize, index: u32) -> bool {
        self.word(at + (index / 64) as usize).load(Ordering::Acquire) >> (index % 64) & 1 != 0
    }
}

/// The parts of a table that most lookups need. Their bounds are checked once for a burst.
pub(crate) struct BurstView<'a, M: Words> {
    tags: &'a [M::Word],
    cells: &'a [Cell<M::Word>],
    homes: u32,
    hasher: Hasher,
}

impl<M: Words> BurstView<'_, M> {
    #[inline(always)]
    pub(crate) fn hash(&self, key: &Key) -> u64 {
        self.hasher.hash(key)
    }

    #[inline(always)]
    fn home(&self, hash: u64) -> u32 {
        home_of(hash, self.homes)
    }

    /// Prefetches the tags of a hash.
    #[inline(always)]
    pub(crate) fn prefetch_tags(&self, hash: u64) {
        if let Some(word) = self.tags.get((self.home(hash) / 8) as usize) {
            M::prefetch_word(word);
        }
    }

    /// The cell that probably holds the key of a hash. Reads the tags.
    #[inline(always)]
    pub(crate) fn probable_cell(&self, hash: u64) -> u32 {
        let home = self.home(hash);
        let at = (home / 8) as usize;
        let Some([low, high]) = self.tags.get(at..).and_then(|tags| tags.first_chunk()) else {
            return NO_CELL;
        };
        let low = low.load(Ordering::Acquire);
        let high = high.load(Ordering::Acquire);
        first_match(hash, home, join_tags(low, high, home))
    }

    /// Prefetches both cache lines of a cell.
    #[inline(always)]
    pub(crate) fn prefetch_lines(&self, cell: u32) {
        if let Some(cell) = self.cells.get(cell as usize) {
            M::prefetch_word(&cell[0]);
            M::prefetch_word(&cell[CELL_WORDS / 2]);
        }
    }

    /// Passes the entry to `take`, if this cell holds it and is stable. Returns whether it does.
    #[inline(always)]
    pub(crate) fn read_with(
        &self,
        cell: u32,
        key: &Key,
        verified: bool,
        take: impl FnOnce(Entry),
    ) -> bool {
        let cell = self.cells.get(cell as usize);
        cell.is_some_and(|cell| cell::read_with(cell, key, verified, take))
    }
}

/// The first cell of a neighbourhood with the tag of a hash, or [`NO_CELL`].
#[inline(always)]
pub(super) fn first_match(hash: u64, home: u32, window: u64) -> u32 {
    match bytes_equal(window, tag(hash)) {
        0 => NO_CELL,
        fitting => home + fitting.trailing_zeros() / 8,
    }
}

/// Takes eight tags out of two words. The lowest byte is the tag of `home`.
#[inline(always)]
fn join_tags(low: u64, high: u64, home: u32) -> u64 {
    // A shift by 64 is not allowed, so it is split into two.
    let shift = home % 8 * 8;
    low >> shift | (high << 1) << (63 - shift)
}
