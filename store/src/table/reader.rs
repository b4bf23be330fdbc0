//! Reads a shard's table in place while its writer changes it, from any thread and from any process
//! that maps the region, also read-only. Readers never lock, never store and never allocate.
//!
//! Bursts are the fastest way to read. They first compute all hashes, then prefetch the tags of all
//! keys, then prefetch the matching cells, and only then read entries. The cache misses of a burst
//! then overlap. `lookup` describes how a key is found beside the writer.
//!
//! The layout depends on the capacity only, which is checked against the region's size. A hostile
//! header or cell can therefore cause wrong answers, but never an access out of bounds.

use super::cell::Torn;
use super::following::Following;
use super::layout::{Hasher, KeyHash, LAYOUT_VERSION, Layout, SlotState, header};
use super::lifetimes::Marks;
use super::location_cache::LocationCache;
use super::lookup::{NO_CELL, View, first_match};
use crate::Entry;
use crate::host::region::MAGIC;
use crate::host::region::Region;
use crate::key::Key;
use crate::limits::{CAPACITY_MAX, READ_ATTEMPTS};
use crate::tally::Tally;
use crate::types::{ShardId, SlotId, Time};
use core::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::Arc;
use thiserror::Error;

/// Keys that one step of [`TableReader::try_get_cached`] reads together.
pub const READ_BURST: usize = 32;
/// Keys in one stage of a pipelined read. A processor can fetch two cache lines for each at a time.
const GROUP: usize = 8;
/// Groups in progress, rounded up to a power of two.
const GROUPS: usize = 4;
/// Attempts after which a reader yields to other threads: the writer may be waiting for this core.
const SPINS_BEFORE_YIELD: u32 = 64;
/// Attempts at setting a mark while entries of that home are being moved.
const MARK_ATTEMPTS: u32 = 16;

/// The cluster and shard that a region belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionIdentity {
    /// The cluster.
    pub cluster: u64,
    /// The shard.
    pub shard: ShardId,
}

/// Reasons why a region cannot be used as a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TableError {
    /// The capacity is out of range.
    #[error("a table cannot have a capacity of {0}: choose 1 to {CAPACITY_MAX}")]
    Capacity(u32),
    /// The region is smaller than the table.
    #[error("a table of this capacity needs {needed} bytes, the region has {found}")]
    TooSmall {
        /// Bytes needed for the capacity.
        needed: u64,
        /// Bytes of the region.
        found: u64,
    },
    /// There is too little memory for the data beside the table.
    #[error(
        "a table of this capacity needs {wanted} bytes in addition to its region: give the machine \
         more memory, or lower the capacity"
    )]
    NoMemory {
        /// Bytes that are needed.
        wanted: u64,
    },
    /// The region is mapped read-only and cannot be formatted.
    #[error("a table is formatted in a writable region; this one is mapped read-only")]
    ReadOnly,
    /// The region has been used already.
    #[error("the region is not fresh: a table is formatted once, in zeroed memory")]
    NotFresh,
    /// The magic number is missing.
    #[error("the region holds no table (yet)")]
    NotATable,
    /// Another version of this program made the table.
    #[error("the region has table layout {found}, this program {LAYOUT_VERSION}: run one version")]
    LayoutVersion {
        /// The version in the header.
        found: u64,
    },
    /// The region belongs to another cluster.
    #[error("the region belongs to cluster {found:016x}, not to {expected:016x}")]
    WrongCluster {
        /// The cluster in the header.
        found: u64,
        /// The expected cluster.
        expected: u64,
    },
    /// The region belongs to another shard.
    #[error("the region belongs to shard {found}, not to {expected}")]
    WrongShard {
        /// The shard in the header.
        found: u64,
        /// The expected shard.
        expected: ShardId,
    },
}

/// Reasons why a read of another process's table failed. The caller asks the owner instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ReadError {
    /// No stable view after [`READ_ATTEMPTS`] attempts: the writer may have died during a write.
    #[error("the table kept changing during all read attempts: its writer may have died")]
    Busy,
    /// The view is stable, but a checksum is wrong.
    #[error("a cell of the table has a wrong checksum")]
    Checksum,
}

/// Hashes and probable cells of a group of keys.
#[derive(Clone, Copy, Default)]
struct Group {
    hashes: [u64; GROUP],
    cells: [u32; GROUP],
}

/// Stores a found entry. Returns whether there was one.
#[inline]
fn store_found(found: Option<Entry>, into: &mut Entry) -> bool {
    found.map(|entry| *into = entry).is_some()
}

/// Reads one table in place, beside its writer.
#[derive(Clone, Debug)]
pub struct TableReader {
    view: View<Region>,
    /// Marks of seen entries, available in the writer's process only.
    marks: Option<Marks>,
    /// Has no lease outside the writer's process.
    pub(super) following: Arc<Following>,
}

impl TableReader {
    /// Opens the table in a region.
    ///
    /// # Errors
    /// If the region holds no table, or a table of another cluster, shard or version.
    pub fn open(region: Arc<Region>, identity: RegionIdentity) -> Result<Self, TableError> {
        let words = region.words();
        if words.len() < header::WORDS {
            let needed = (header::WORDS * 8) as u64;
            return Err(TableError::TooSmall { needed, found: region.len_bytes() as u64 });
        }
        // The writer stores the magic number last.
        if words[header::MAGIC].load(Ordering::Acquire) != MAGIC {
            return Err(TableError::NotATable);
        }
        let word = |at: usize| words[at].load(Ordering::Relaxed);
        if word(header::LAYOUT) != LAYOUT_VERSION {
            return Err(TableError::LayoutVersion { found: word(header::LAYOUT) });
        }
        if word(header::CLUSTER) != identity.cluster {
            let found = word(header::CLUSTER);
            let expected = identity.cluster;
            return Err(TableError::WrongCluster { found, expected });
        }
        if word(header::SHARD) != u64::from(identity.shard.0) {
            let found = word(header::SHARD);
            let expected = identity.shard;
            return Err(TableError::WrongShard { found, expected });
        }
        let capacity = u32::try_from(word(header::CAPACITY)).unwrap_or(u32::MAX);
        let layout = Layout::new(capacity).ok_or(TableError::Capacity(capacity))?;
        if layout.words > words.len() {
            let needed = layout.words as u64 * 8;
            return Err(TableError::TooSmall { needed, found: region.len_bytes() as u64 });
        }
        let hasher = Hasher::new(word(header::HASH_KEY));
        let view = View { memory: region, layout, hasher };
        Ok(Self { view, marks: None, following: Arc::default() })
    }

    pub(crate) fn with_marks(self, marks: Option<Marks>) -> Self {
        Self { marks, ..self }
    }

    /// The hash of a key in this table. Computed once, it serves the prefetches and the read.
    #[must_use]
    #[inline]
    pub fn hash(&self, key: &Key) -> KeyHash {
        KeyHash { hash: self.view.hash(key), hasher: self.view.hasher.id(), cell: NO_CELL }
    }

    #[inline]
    pub(super) fn resolve(&self, key: &Key, hash: KeyHash) -> u64 {
        if hash.hasher == self.view.hasher.id() {
            debug_assert_eq!(hash.hash, self.view.hash(key), "the hash of another key");
            return hash.hash;
        }
        self.view.hash(key)
    }

    /// Prefetches the tags of a key. First step of a burst, for all its keys.
    #[inline]
    pub fn prefetch_tags(&self, hash: KeyHash) {
        if hash.hasher == self.view.hasher.id() {
            self.view.prefetch_tags(hash.hash);
        }
    }

    /// Prefetches the cell that the tags point to. Second step of a burst, for all its keys. The
    /// returned hash contains the cell, so that the read needs no search.
    #[inline(always)]
    pub fn prefetch_cell(&self, mut hash: KeyHash) -> KeyHash {
        if hash.hasher == self.view.hasher.id() {
            hash.cell = self.view.prefetch_cell(hash.hash);
            if hash.cell != NO_CELL {
                self.prefetch_marks(hash.cell);
            }
        }
        hash
    }

    /// Prefetches the tags and the home cell of a key that is read alone.
    #[inline]
    pub fn prefetch(&self, key: &Key) {
        let hash = self.view.hash(key);
        let home = self.view.layout.home(hash);
        self.view.prefetch_tags(hash);
        self.view.prefetch_lines(home);
        self.prefetch_marks(home);
    }

    #[inline]
    fn prefetch_marks(&self, cell: u32) {
        if let Some(marks) = &self.marks {
            marks.prefetch(cell);
        }
    }

    /// Reads an entry in the writer's process. Waits for a write in progress; the result is always
    /// correct.
    #[must_use]
    #[inline]
    pub fn get(&self, key: &Key) -> Option<Entry> {
        self.get_by_hash(key, self.view.hash(key))
    }

    /// Reads an entry like [`TableReader::get`], with a known hash, into `into`. Returns whether
    /// the entry exists. `hash` must be the hash of `key`.
    #[must_use]
    #[inline]
    pub fn get_hashed(&self, key: &Key, hash: KeyHash, into: &mut Entry) -> bool {
        let resolved = self.resolve(key, hash);
        self.view.read_with(hash.cell, key, false, |entry| *into = entry)
            || store_found(self.get_by_hash(key, resolved), into)
    }

    /// Reads an entry like [`TableReader::get_hashed`], for packets that keep the entry alive.
    /// Marks the entry as seen and adds `tally` to its packet counts. Takes no lock. Without
    /// packets to count it stores at most once in a tick of the marks.
    #[inline(always)]
    pub fn get_seen(
        &self,
        key: &Key,
        hash: KeyHash,
        (now, tally): (Time, Tally),
        into: &mut Entry,
    ) -> bool {
        let Some(marks) = &self.marks else { return self.get_hashed(key, hash, into) };
        let mut hint = hash.cell;
        let hash = self.resolve(key, hash);
        let home = self.view.layout.home(hash);
        let counter = self.word(Layout::moves_word(home));
        let moves = counter.load(Ordering::Acquire);
        if hint == NO_CELL {
            let window = self.view.window(home);
            let is_absent = self.view.lacks(hash, home, window);
            if is_absent && moves & 1 == 0 && counter.load(Ordering::Relaxed) == moves {
                return false;
            }
            // Only the first key of a packet is prefetched, so the later ones come without a cell.
            hint = first_match(hash, home, window);
        }
        if self.view.read_with(hint, key, false, |entry| *into = entry) {
            marks.set_mark(hint, now);
            // The entry may have moved without the mark.
            if moves & 1 == 0 && counter.load(Ordering::Relaxed) == moves {
                marks.count(hint, tally);
                return true;
            }
        }
        store_found(self.search_seen(key, hash, now, tally), into)
    }

    /// [`TableReader::get_seen`] for a key that is not in the expected cell, or is being moved.
    #[inline(never)]
    fn search_seen(&self, key: &Key, hash: u64, now: Time, tally: Tally) -> Option<Entry> {
        let marks = self.marks.as_ref()?;
        let counter = self.word(Layout::moves_word(self.view.layout.home(hash)));
        let mut spins = 0;
        loop {
            let moves = counter.load(Ordering::Acquire);
            if let Ok(found) = self.view.find_once(key, hash, false) {
                let (cell, entry) = found?;
                marks.set_mark(cell, now);
                let is_same = counter.load(Ordering::Relaxed) == moves;
                // A packet must not wait for a writer that was suspended during a move. The mark is
                // in the cell where the entry was found, and moves along when the writer continues.
                if is_same && (moves & 1 == 0 || spins >= MARK_ATTEMPTS) {
                    marks.count(cell, tally);
                    return Some(entry);
                }
            }
            pause(&mut spins);
        }
    }

    #[inline]
    fn get_by_hash(&self, key: &Key, hash: u64) -> Option<Entry> {
        match self.view.find_once(key, hash, false) {
            Ok(found) => found.map(|(_, entry)| entry),
            Err(_) => self.get_by_hash_retrying(key, hash),
        }
    }

    #[cold]
    fn get_by_hash_retrying(&self, key: &Key, hash: u64) -> Option<Entry> {
        let mut spins = 0;
        loop {
            pause(&mut spins);
            if let Ok(found) = self.view.find_once(key, hash, false) {
                return found.map(|(_, entry)| entry);
            }
        }
    }

    /// Reads the entries of several keys. Their cache misses overlap. For tables larger than the
    /// caches this is several times faster than separate calls of [`TableReader::get`].
    ///
    /// # Panics
    /// If the slices differ in length.
    pub fn get_many(&self, keys: &[Key], found: &mut [Option<Entry>]) {
        let take = |place: &mut Option<Entry>, entry| *place = Some(entry);
        self.read_pipelined(keys, found, false, take, |key, hash| self.get_by_hash(key, hash));
    }

    /// Reads the entries of several keys in another process's table, like [`TableReader::try_get`],
    /// with overlapping cache misses.
    ///
    /// # Panics
    /// If the slices differ in length.
    pub fn try_get_many(&self, keys: &[Key], found: &mut [Result<Option<Entry>, ReadError>]) {
        let take = |place: &mut Result<_, _>, entry| *place = Ok(Some(entry));
        self.read_pipelined(keys, found, true, take, |key, hash| {
            self.try_find(key, hash).map(|found| found.map(|(_, entry)| entry))
        });
    }

    /// Reads keys in groups, with three groups in progress. While one group is hashed and its tags
    /// are prefetched, the cells of the previous group are prefetched, and the group before that is
    /// read. The processor thus computes while memory answers. `take` stores an entry that was
    /// found at once, `verified` or not. `search` handles all other keys.
    ///
    /// # Panics
    /// If the slices differ in length.
    #[inline(always)]
    fn read_pipelined<T>(
        &self,
        keys: &[Key],
        found: &mut [T],
        verified: bool,
        take: impl Fn(&mut T, Entry),
        search: impl Fn(&Key, u64) -> T,
    ) {
        assert_eq!(keys.len(), found.len(), "one place for each key");
        let burst_view = self.view.burst_view();
        let mut ring = [Group::default(); GROUPS];
        let mut hashing = keys.chunks(GROUP);
        let mut finding = keys.chunks(GROUP);
        let mut reading = keys.chunks(GROUP).zip(found.chunks_mut(GROUP));
        for step in 0..keys.len().div_ceil(GROUP) + 2 {
            if let Some(keys) = hashing.next() {
                for (hash, key) in ring[step % GROUPS].hashes.iter_mut().zip(keys) {
                    *hash = burst_view.hash(key);
                    burst_view.prefetch_tags(*hash);
                }
            }
            if step >= 1
                && let Some(keys) = finding.next()
            {
                let Group { hashes, cells } = &mut ring[(step - 1) % GROUPS];
                for ((cell, hash), _) in cells.iter_mut().zip(hashes).zip(keys) {
                    *cell = burst_view.probable_cell(*hash);
                }
                cells.iter().for_each(|cell| burst_view.prefetch_lines(*cell));
            }
            if step >= 2
                && let Some((keys, found)) = reading.next()
            {
                let Group { hashes, cells } = &ring[(step - 2) % GROUPS];
                for (((key, found), hash), cell) in keys.iter().zip(found).zip(hashes).zip(cells) {
                    if !burst_view.read_with(*cell, key, verified, |entry| take(found, entry)) {
                        *found = search(key, *hash);
                    }
                }
            }
        }
    }

    /// Reads an entry of another process's table, with a limited number of attempts and verified
    /// checksums. The caller must then check that [`TableReader::generation`] is the one of its
    /// read lease, and that the lease is still valid.
    ///
    /// # Errors
    /// If there is no stable view with correct checksums.
    #[inline]
    pub fn try_get(&self, key: &Key) -> Result<Option<Entry>, ReadError> {
        Ok(self.try_find(key, self.view.hash(key))?.map(|(_, entry)| entry))
    }

    /// Reads an entry like [`TableReader::try_get`], with a known hash. `hash` must be the hash of
    /// `key`.
    ///
    /// # Errors
    /// If there is no stable view with correct checksums.
    #[inline]
    pub fn try_get_hashed(&self, key: &Key, hash: KeyHash) -> Result<Option<Entry>, ReadError> {
        let resolved = self.resolve(key, hash);
        match self.view.entry_at(hash.cell, key, true) {
            Some(entry) => Ok(Some(entry)),
            None => Ok(self.try_find(key, resolved)?.map(|(_, entry)| entry)),
        }
    }

    /// Reads entries like [`TableReader::try_get_many`], and remembers their cells. A key that is
    /// still in the remembered cell costs one read of 128 bytes.
    ///
    /// # Panics
    /// If the slices differ in length.
    pub fn try_get_cached(
        &self,
        cache: &mut LocationCache,
        keys: &[Key],
        found: &mut [Result<Option<Entry>, ReadError>],
    ) {
        assert_eq!(keys.len(), found.len(), "one place for each key");
        for (keys, found) in keys.chunks(READ_BURST).zip(found.chunks_mut(READ_BURST)) {
            let mut places = [(0, NO_CELL); READ_BURST];
            for ((hash, cell), key) in places.iter_mut().zip(keys) {
                *hash = self.view.hash(key);
                // A cell number from another table is only a wrong hint.
                *cell = cache.recall(*hash);
                match *cell {
                    NO_CELL => self.view.prefetch_tags(*hash),
                    cell => self.view.prefetch_lines(cell),
                }
            }
            let unknown = places[..keys.len()].iter_mut().filter(|(_, cell)| *cell == NO_CELL);
            for (hash, cell) in unknown {
                *cell = self.view.prefetch_cell(*hash);
            }
            for ((key, (hash, cell)), found) in keys.iter().zip(places).zip(found) {
                *found = match self.view.entry_at(cell, key, true) {
                    Some(entry) => Ok(Some((cell, entry))),
                    None => self.try_find(key, hash),
                }
                .map(|found| {
                    found.map(|(cell, entry)| {
                        cache.remember(hash, cell);
                        entry
                    })
                });
            }
        }
    }

    #[inline]
    pub(crate) fn try_find(&self, key: &Key, hash: u64) -> Result<Option<(u32, Entry)>, ReadError> {
        match self.view.find_once(key, hash, true) {
            Ok(found) => Ok(found),
            Err(_) => self.try_find_retrying(key, hash),
        }
    }

    #[cold]
    fn try_find_retrying(&self, key: &Key, hash: u64) -> Result<Option<(u32, Entry)>, ReadError> {
        let mut last = Torn::BeingWritten;
        let mut spins = 0;
        for _ in 1..READ_ATTEMPTS {
            pause(&mut spins);
            match self.view.find_once(key, hash, true) {
                Ok(found) => return Ok(found),
                Err(torn) => last = torn,
            }
        }
        Err(match last {
            Torn::BeingWritten => ReadError::Busy,
            Torn::Checksum => ReadError::Checksum,
        })
    }

    /// Identifies the owner that wrote the content. It changes with every change of owner. The load
    /// is ordered after all previous reads.
    #[must_use]
    pub fn generation(&self) -> u64 {
        fence(Ordering::Acquire);
        self.word(header::GENERATION).load(Ordering::Acquire)
    }

    /// Whether the shard holds a slot. Must be checked after a read: the result of the read, even
    /// an absent key, is valid only if the shard still holds the slot. The load is ordered after
    /// all previous reads.
    #[must_use]
    #[inline]
    pub fn holds(&self, slot: SlotId) -> bool {
        self.slot_state(slot).is_held
    }

    /// Whether the shard holds a slot, and the generation, in one look. The load is ordered after
    /// all previous reads.
    #[inline]
    pub(crate) fn slot_state(&self, slot: SlotId) -> SlotState {
        fence(Ordering::Acquire);
        SlotState::new(self.word(SlotState::word(slot)).load(Ordering::Acquire), slot)
    }

    /// The target shard of a slot that is moving away.
    #[must_use]
    pub fn moving_to(&self, slot: SlotId) -> Option<ShardId> {
        let word = self.word(header::LEAVING).load(Ordering::Acquire);
        let leaves = word & header::LEAVING_MARK != 0 && word as u16 == slot.0;
        leaves.then_some(ShardId((word >> 16) as u16))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn whither(&self, slot: SlotId) -> Option<ShardId> {
        self.moving_to(slot)
    }

    /// Number of entries in the table.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.word(header::ENTRIES).load(Ordering::Relaxed)
    }

    /// Packets that this node has counted at an entry, and that its value does not have yet.
    #[must_use]
    pub fn unreported_packets(&self, key: &Key) -> u64 {
        let found = self.try_find(key, self.view.hash(key)).ok().flatten();
        found.zip(self.marks()).map_or(0, |((cell, _), marks)| marks.tally(cell).packets())
    }

    /// Number of entries that the table can hold.
    #[must_use]
    pub const fn capacity(&self) -> u32 {
        self.view.layout.capacity
    }

    /// The region of the table.
    #[must_use]
    pub const fn region(&self) -> &Arc<Region> {
        &self.view.memory
    }

    #[inline]
    pub(crate) const fn marks(&self) -> Option<&Marks> {
        self.marks.as_ref()
    }

    #[inline]
    pub(crate) const fn view(&self) -> &View<Region> {
        &self.view
    }

    pub(crate) fn word(&self, at: usize) -> &AtomicU64 {
        self.view.word(at)
    }
}

/// Pauses between two attempts: first a short spin, and at intervals a yield to other threads.
#[cold]
fn pause(spins: &mut u32) {
    *spins += 1;
    if spins.is_multiple_of(SPINS_BEFORE_YIELD) {
        std::thread::yield_now();
    } else {
        core::hint::spin_loop();
    }
}
