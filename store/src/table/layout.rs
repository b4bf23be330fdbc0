//! The layout of a table's region, and the place of a key in it. This module only computes.
//!
//! ```text
//! word 0         2560                                                 a multiple of 16
//! +--------------+--------------+----------------+--------------+------------------------------+
//! | header       | tags         | flags          | spills       | cells, 128 bytes each        |
//! | magic,       | a byte a     | a bit a home:  | a bit a      | homes    | 7 to 22 | over-    |
//! | geometry,    | cell, 0 if   | a key of this  | bucket: a    |          | spare   | flow     |
//! | counts,      | empty, else  | home lies in   | key of it is |          |         | buckets  |
//! | 256 counters | 1..=255 of   | the overflow   | in the next  |          |         | of 8     |
//! | of moves,    | the hash     | area           | bucket       |          |         | cells    |
//! | slots held   |              |                |              |          |         |          |
//! +--------------+--------------+----------------+--------------+------------------------------+
//!
//! a key of home h:  cell h .. h + 7 (its neighbourhood: 1 KiB in a row), or one of the 32 cells of
//!                   the 4 overflow buckets that follow from h
//!
//! cells             h-1      h     h+1    h+2    h+3    h+4    h+5    h+6    h+7    h+8
//!                 +------+------+------+------+------+------+------+------+------+------+
//! tags            |  17  |  c3  |  00  |  5e  |  c3  |  91  |  ...                      |
//!                 +------+------+------+------+------+------+------+------+------+------+
//!                         ^------------- read as two words, shifted into one ------^
//!                         tag c3 fits cells h and h + 3: only their keys are compared
//! ```
//!
//! - **Capacity** is a number of entries, 1 to [`CAPACITY_MAX`]. There are 5/4 as many homes, so a
//!   full table fills 80 % of its cells, and all replicas are full at the same entry.
//! - **Probe lengths.** A key in its neighbourhood costs one read of at most 1 KiB. A reader that
//!   sees the tags reads the two lines of one cell. A remote reader reads all eight cells at once.
//!   At 80 % fill this works for more than 99 % of the entries, after any number of insertions and
//!   removals. The other entries lie in the overflow area and use an eighth of it. `TableStats`
//!   counts the entries by distance.
//! - **Bytes.** The table has 1.25 cells for each entry, an overflow area of 1/16 of that, and a
//!   byte and a bit for each cell: 172 bytes per entry at full capacity, 215 at 80 % of it.
//! - **Moves.** A home's move counter (shared by every 256th home) is odd while an entry of such a
//!   home is being moved. A reader that found its key ignores the counter. A reader that did not
//!   must know that the key was not moved from a cell not yet read to one already read.
//!
//! **Invariant:** A read counts only if the shard holds the entry's slot after the read, also if
//! the key is absent. Each reader then checks the slot's bit. The writer clears the bit before
//! another shard may change the slot, and sets it after all data of the slot is present. Test:
//! `reads_of_a_moved_slot_are_refused_for_present_and_absent_keys`.
//!
//! **Invariant:** A table's hash is keyed and independent of the public hash that steers packets.
//! Test: `every_bit_of_a_key_changes_its_hash_and_the_hash_key_does_too`.
//!
//! The whole layout follows from the capacity. A reader that only accepts a capacity that fits the
//! region's size is safe, whatever the rest of the header holds.

use crate::key::Key;
use crate::limits::CAPACITY_MAX;
use crate::splitmix::{fold, splitmix64};
use crate::types::SlotId;

/// Version of the layout. It rises with every change.
pub const LAYOUT_VERSION: u64 = 5;
/// Cells in a neighbourhood: eight cells of 128 bytes are one one-sided read of 1 KiB.
pub const NEIGHBOURHOOD: u32 = 8;
/// Cells in one bucket of the overflow area.
const BUCKET: u32 = 8;
/// Buckets of the overflow area that may hold a key.
pub(crate) const BUCKET_PROBES: u32 = 4;

/// Indexes of the words in the header.
pub(crate) mod header {
    use crate::slot_set::SlotSet;

    const SLOTS_MAX: u32 = SlotSet::SLOTS_MAX;
    pub(crate) const MAGIC: usize = 0;
    pub(crate) const LAYOUT: usize = 1;
    pub(crate) const CLUSTER: usize = 2;
    pub(crate) const SHARD: usize = 3;
    pub(crate) const GENERATION: usize = 4;
    pub(crate) const CAPACITY: usize = 5;
    pub(crate) const HASH_KEY: usize = 6;
    // The writer's words lie on other cache lines than the words that every reader reads.
    pub(crate) const ENTRIES: usize = 16;
    pub(crate) const OVERFLOW: usize = 17;
    /// Number of times that an entry was moved since the table was made.
    pub(crate) const DISPLACEMENTS: usize = 18;
    /// The slot that is moving to another shard: a mark, the target shard, the slot. 0 if there is
    /// none.
    pub(crate) const LEAVING: usize = 20;
    pub(crate) const LEAVING_MARK: u64 = 1 << 32;
    /// The move counters. Homes that are equal modulo [`MOVES_COUNT`] share one.
    pub(crate) const MOVES: usize = 256;
    pub(crate) const MOVES_COUNT: u32 = 256;
    /// The slot words: the lower half of the generation, and a bit for each of 32 slots that the
    /// shard holds. One look tells whether a slot still has the same owner.
    pub(crate) const HELD: usize = 512;
    pub(crate) const SLOTS_PER_WORD: u16 = 32;
    pub(crate) const WORDS: usize = HELD + SLOTS_MAX as usize / SLOTS_PER_WORD as usize;
}

/// The layout of a region for a table with `capacity` entries. Offsets are in words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) capacity: u32,
    /// Cells that can be a key's home. `capacity` entries fill 80 % of them.
    pub(crate) homes: u32,
    /// The first cell of the overflow area. It is a multiple of 8, so that a bucket's tags are one
    /// word.
    pub(crate) overflow_first: u32,
    pub(crate) buckets: u32,
    pub(crate) flags_at: usize,
    pub(crate) spills_at: usize,
    pub(crate) cells_at: usize,
    pub(crate) words: usize,
}

/// What one look at a slot word tells about a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotState {
    /// The lower half of the generation.
    generation: u32,
    /// Whether the shard holds the slot.
    pub(crate) is_held: bool,
}

impl SlotState {
    /// Index of the word that tells about a slot.
    #[inline]
    pub(crate) const fn word(slot: SlotId) -> usize {
        header::HELD + (slot.0 / header::SLOTS_PER_WORD) as usize
    }

    #[inline]
    pub(crate) const fn new(word: u64, slot: SlotId) -> Self {
        let is_held = word >> (slot.0 % header::SLOTS_PER_WORD) & 1 == 1;
        Self { generation: (word >> 32) as u32, is_held }
    }

    /// Whether the region still has this generation.
    #[inline]
    pub(crate) const fn is_of(self, generation: u64) -> bool {
        self.generation == generation as u32
    }
}

impl Layout {
    /// Computes the layout for a capacity. `None` if the capacity is out of range.
    pub(crate) fn new(capacity: u32) -> Option<Self> {
        if capacity == 0 || capacity > CAPACITY_MAX {
            return None;
        }
        let homes = (capacity + capacity.div_ceil(4)).max(NEIGHBOURHOOD);
        // One word of tags follows the last neighbourhood, because lookups read two words of tags.
        let overflow_first = (homes + NEIGHBOURHOOD - 1).next_multiple_of(8) + 8;
        // In small tables the keys may be spread less evenly, so the area has a minimum size.
        let buckets = (homes / 16).div_ceil(BUCKET).max(BUCKET_PROBES);
        let cells = overflow_first + buckets * BUCKET;
        let flags_at = header::WORDS + (cells / 8) as usize;
        let spills_at = flags_at + homes.div_ceil(64) as usize;
        let cells_at =
            (spills_at + buckets.div_ceil(64) as usize).next_multiple_of(super::cell::CELL_WORDS);
        let words = cells_at + cells as usize * super::cell::CELL_WORDS;
        Some(Self {
            capacity,
            homes,
            overflow_first,
            buckets,
            flags_at,
            spills_at,
            cells_at,
            words,
        })
    }

    /// Number of cells, including spare and overflow ones.
    pub(crate) const fn cells(&self) -> u32 {
        self.overflow_first + self.buckets * BUCKET
    }

    /// Index of the word that contains a cell's tag.
    #[inline]
    pub(crate) const fn tag_word(cell: u32) -> usize {
        header::WORDS + (cell / 8) as usize
    }

    /// Index of the move counter of a home.
    #[inline]
    pub(crate) const fn moves_word(home: u32) -> usize {
        header::MOVES + (home % header::MOVES_COUNT) as usize
    }

    #[inline]
    pub(crate) const fn home(&self, hash: u64) -> u32 {
        home_of(hash, self.homes)
    }

    /// The first cells of the buckets that may hold a key of this home, in search order.
    pub(crate) fn buckets_of(&self, home: u32) -> impl Iterator<Item = u32> + use<> {
        let mixed = u64::from(home).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let first = ((mixed * u64::from(self.buckets)) >> 32) as u32;
        let buckets = self.buckets;
        let start = self.overflow_first;
        (0..BUCKET_PROBES.min(buckets)).map(move |i| start + (first + i) % buckets * BUCKET)
    }

    /// The number of the bucket that starts at an overflow cell.
    pub(crate) const fn bucket_number(&self, first_cell: u32) -> u32 {
        (first_cell - self.overflow_first) / BUCKET
    }
}

/// The keyed hash of a table: wyhash's folded multiplication over the five words of a key.
///
/// The hash key is random for each region, so attackers cannot create colliding keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hasher([u64; 7]);

/// The hash of a key in one table, computed once and used several times. Other tables compute their
/// own hash instead, because a wrong hash would make the key seem absent.
#[derive(Clone, Copy, Debug)]
pub struct KeyHash {
    pub(crate) hash: u64,
    /// Identifies the hash function; see [`Hasher::id`].
    pub(crate) hasher: u64,
    /// The probable cell of the key. Only a hint.
    pub(crate) cell: u32,
}

impl KeyHash {
    /// No hash: the receiver computes its own.
    pub const UNKNOWN: Self = Self { hash: 0, hasher: 0, cell: u32::MAX };
}

impl Hasher {
    pub(crate) fn new(hash_key: u64) -> Self {
        let mut state = hash_key;
        Self(core::array::from_fn(|_| splitmix64(&mut state)))
    }

    /// Distinguishes this function from those with other hash keys. Never 0.
    #[inline]
    pub(crate) const fn id(&self) -> u64 {
        self.0[0] | 1
    }

    #[inline]
    pub(crate) const fn hash(&self, key: &Key) -> u64 {
        let [a, b, c, d, e] = key.0;
        let secret = &self.0;
        let first = fold(a ^ secret[0], b ^ secret[1]);
        let second = fold(c ^ secret[2], d ^ secret[3]);
        let third = fold(e ^ secret[4], secret[5]);
        // Each word passes two multiplications. After only one, keys that differ in a few bits (the
        // ports of a host) have evenly spaced hashes. For one secret in fifty these lie in heaps.
        fold(first ^ third, second ^ secret[6])
    }
}

/// Maps a hash to one of `homes` homes.
#[inline]
pub(crate) const fn home_of(hash: u64, homes: u32) -> u32 {
    ((hash as u128 * homes as u128) >> 64) as u32
}

/// The tag of a hash. It is never 0 and uses bits that hardly influence the home.
#[inline]
pub(crate) const fn tag(hash: u64) -> u8 {
    if hash as u8 == 0 { 1 } else { hash as u8 }
}

/// Sets the high bit of each byte in `word` that equals `byte`. Exact, without false matches.
#[inline]
pub(crate) const fn bytes_equal(word: u64, byte: u8) -> u64 {
    const LOW: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    let differ = word ^ (byte as u64 * 0x0101_0101_0101_0101);
    !(((differ & LOW) + LOW) | differ | LOW)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KEY_BYTES;
    use crate::{Region, RegionIdentity, ShardId, Table, Value, Version};
    use std::sync::Arc;

    #[test]
    fn the_parts_of_a_layout_follow_each_other_without_overlap() {
        for capacity in [1, 2, 7, 8, 9, 63, 64, 1000, 1 << 20, 10_000_000, CAPACITY_MAX] {
            let layout = Layout::new(capacity).unwrap();
            assert!(u64::from(layout.homes) * 4 >= u64::from(capacity) * 5);
            assert!(layout.overflow_first.is_multiple_of(8));
            assert!(
                Layout::tag_word(layout.homes - 1) + 1 < Layout::tag_word(layout.overflow_first)
            );
            assert!(Layout::tag_word(layout.cells() - 1) < layout.flags_at);
            assert!(layout.flags_at + (layout.homes as usize).div_ceil(64) <= layout.spills_at);
            assert!(layout.spills_at + (layout.buckets as usize).div_ceil(64) <= layout.cells_at);
            assert_eq!(layout.words, layout.cells_at + 16 * layout.cells() as usize);
            assert_eq!(layout.home(0), 0);
            assert_eq!(layout.home(u64::MAX), layout.homes - 1);
            for home in [0, layout.homes / 2, layout.homes - 1] {
                for bucket in layout.buckets_of(home) {
                    assert!(bucket >= layout.overflow_first && bucket + 8 <= layout.cells());
                    assert!(layout.bucket_number(bucket) < layout.buckets);
                }
            }
        }
        assert!(Layout::new(0).is_none() && Layout::new(CAPACITY_MAX + 1).is_none());
    }

    #[test]
    fn bytes_equal_finds_exactly_the_equal_bytes() {
        assert_eq!(bytes_equal(0x0001_0100_ff80_0001, 1), 0x0080_8000_0000_0080);
        assert_eq!(bytes_equal(0x0001_0100_ff80_0001, 0), 0x8000_0080_0000_8000);
        assert_eq!(bytes_equal(0x0001_0100_ff80_0001, 0x80), 0x0000_0000_0080_0000);
    }

    /// Flows to the ports of one host, or to the hosts of one network, differ in one or two bytes.
    /// Only the owner reads the overflow area, and a table refuses keys when that area is full.
    #[test]
    fn keys_that_differ_in_one_byte_do_not_overflow_with_any_hash_key() {
        let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
        for (byte, hash_key) in (1..KEY_BYTES).flat_map(|at| (0..100).map(move |key| (at, key))) {
            let region = Region::anonymous(Table::bytes_for(256).unwrap()).unwrap();
            let mut table = Table::format(Arc::new(region), identity, 256, hash_key).unwrap();
            for number in 0..80 {
                let mut bytes = [1; KEY_BYTES];
                bytes[byte] = number;
                table.put(&Key::from_bytes(&bytes), &Value::ZERO, Version(1), SlotId(0)).unwrap();
            }
            assert_eq!(table.stats().overflow, 0, "byte {byte}, hash key {hash_key}");
        }
    }

    #[test]
    fn every_bit_of_a_key_changes_its_hash_and_the_hash_key_does_too() {
        let hasher = Hasher::new(42);
        let key = Key([1, 2, 3, 4, 5]);
        for word in 0..5 {
            for bit in 0..64 {
                let mut other = key;
                other.0[word] ^= 1 << bit;
                let changed = (hasher.hash(&key) ^ hasher.hash(&other)).count_ones();
                assert!((8..=56).contains(&changed), "word {word} bit {bit}: {changed}");
            }
        }
        assert_ne!(hasher.hash(&key), Hasher::new(43).hash(&key));
        assert!((0..100_000).all(|hash| tag(hash) != 0));
    }
}
