//! Repeated reads of unchanged entries: one access to one cache line replaces a search, a
//! comparison of keys and a copy.
//!
//! A *spot* is the cell of an entry that was read, and the entry's *stamp*: its version and slot.
//! No two entries ever have the same stamp, because a shard counts its versions up, and a slot that
//! moves keeps its versions (`flow::moves`). While the cell has the stamp, it holds the entry that
//! was read, except for the two words that count packets.
//!
//! In the writer's process the stamp is stored beside the cell, with the mark and the tally that
//! packets leave there ([`super::lifetimes`]). In a mapped region it is in the cell itself. The
//! writer changes the stamp before readers can see any other change. A check that finds the old
//! stamp is therefore as current as a read that still finds the old entry.

use super::cell;
use super::lifetimes::{CellMarks, mark_and_count, stamp};
use super::reader::TableReader;
use crate::Entry;
use crate::host::region::prefetch_word;
use crate::key::Key;
use crate::tally::Tally;
use crate::types::{SlotId, Time};
use core::sync::atomic::Ordering;

/// Most entries that are checked together.
pub const SPOTS_MAX: usize = 3;

/// The cell and the stamp of an entry that was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spot {
    /// The cell. The caller knows the table.
    pub cell: u32,
    /// Version and slot of the entry. Never 0.
    pub stamp: u64,
}

impl Spot {
    /// The slot of the entry.
    #[inline]
    #[must_use]
    pub const fn slot(&self) -> SlotId {
        SlotId(self.stamp as u16)
    }
}

impl Entry {
    /// Distinguishes this entry from all others, including earlier and later entries of its key.
    #[inline]
    #[must_use]
    pub const fn stamp(&self) -> u64 {
        self.version.0 << 16 | self.slot.0 as u64
    }
}

impl TableReader {
    /// The spot of the entry with this key and stamp, if it still exists.
    #[must_use]
    pub fn spot(&self, key: &Key, stamp: u64) -> Option<Spot> {
        let (cell, found) = self.view().find_once(key, self.view().hash(key), false).ok()??;
        (found.stamp() == stamp).then_some(Spot { cell, stamp })
    }

    /// Prefetches the memory that [`TableReader::stands`] reads.
    #[inline]
    pub fn prefetch_spot(&self, spot: Spot) {
        match self.marks() {
            Some(marks) => marks.prefetch(spot.cell),
            None => {
                let words = self.view().cell_words(spot.cell);
                words.into_iter().for_each(|words| prefetch_word(&words[cell::META]));
            }
        }
    }

    /// Whether an entry is unchanged and still in its cell.
    #[inline]
    #[must_use]
    pub fn stands(&self, spot: Spot) -> bool {
        match self.marks() {
            Some(marks) => is_unchanged(marks.all(), &spot),
            None => self
                .view()
                .cell_words(spot.cell)
                .is_some_and(|cell| cell[cell::META].load(Ordering::Acquire) == spot.stamp),
        }
    }

    /// Checks entries of a slot again, in the writer's process. If all of them are unchanged and
    /// the shard holds the slot, marks the entries with a bit in `alive` as seen and adds `tally`
    /// to their packet counts. Otherwise returns `false`, and counts nothing unless an entry moves
    /// during the call. Inlined into each caller, because most calls check one entry.
    #[inline(always)]
    #[must_use]
    pub fn look_again(
        &self,
        slot: SlotId,
        (spots, alive): (&[Spot], u8),
        (now, tally): (Time, Tally),
    ) -> bool {
        let Some(marks) = self.marks() else { return false };
        let all = marks.all();
        let stand = spots.iter().all(|spot| is_unchanged(all, spot));
        // Must follow the check of the entries: another shard may have changed them after the slot
        // left.
        if !stand || !self.holds(slot) {
            return false;
        }
        let mut kept = spots.iter().enumerate().filter(|(at, _)| alive >> at & 1 == 1);
        // The entry may have moved without a new mark.
        kept.all(|(_, spot)| {
            !mark_and_count(&all[spot.cell as usize], now, tally) || is_unchanged(all, spot)
        })
    }

    /// The key of an entry that is unchanged and still in its cell.
    #[inline]
    #[must_use]
    pub fn key_at(&self, spot: Spot) -> Option<Key> {
        let content = cell::read(self.view().cell_words(spot.cell)?).ok()?;
        (content.entry.stamp() == spot.stamp).then_some(content.key)
    }
}

#[inline]
fn is_unchanged(all: &[CellMarks], spot: &Spot) -> bool {
    all.get(spot.cell as usize).is_some_and(|beside| stamp(beside) == spot.stamp)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::region::Region;
    use crate::key::Value;
    use crate::splitmix::splitmix64;
    use crate::table::Table;
    use crate::table::reader::RegionIdentity;
    use crate::types::{ShardId, Version};
    use std::sync::Arc;

    const IDENTITY: RegionIdentity = RegionIdentity { cluster: 1, shard: ShardId(1) };
    const CAPACITY: u32 = 300;

    fn key(number: u64) -> Key {
        Key([1, number, 0, 0, 0])
    }

    fn put(table: &mut Table, number: u64, version: u64) {
        let value = Value([number; 8]);
        let slot = SlotId((number % 7) as u16);
        table.put(&key(number), &value, Version(version), slot).unwrap();
    }

    /// Makes a table, its own reader, and a reader that only sees the region.
    fn table() -> (Table, [TableReader; 2]) {
        let region = Region::anonymous(Table::bytes_for(CAPACITY).unwrap()).unwrap();
        let table = Table::format(Arc::new(region), IDENTITY, CAPACITY, 3).unwrap();
        let own = table.reader();
        let mapped = TableReader::open(own.region().clone(), IDENTITY).unwrap();
        (table, [own, mapped])
    }

    /// Entries are inserted, changed, removed and moved. A spot must be valid exactly while its
    /// entry is unchanged and in its cell.
    #[test]
    fn a_spot_is_valid_exactly_while_its_entry_is_unchanged() {
        let (mut table, readers) = table();
        let mut version = 0;
        let mut random = 7;
        let mut spots: Vec<(u64, Spot)> = vec![];
        let mut moved = 0;
        for _ in 0..20_000 {
            let dice = splitmix64(&mut random);
            let number = dice % 400;
            if dice >> 60 < 7 || table.len() == CAPACITY {
                table.remove(&key(number));
            } else {
                version += 1;
                put(&mut table, number, version);
                let entry = table.get(&key(number)).unwrap();
                let found =
                    readers.each_ref().map(|reader| reader.spot(&key(number), entry.stamp()));
                assert_eq!(found[0], found[1]);
                spots.push((number, found[0].expect("it was put just now")));
            }
            spots.retain(|(number, spot)| {
                let entry = table.get(&key(*number)).filter(|entry| entry.stamp() == spot.stamp);
                let now = entry.and_then(|entry| readers[0].spot(&key(*number), entry.stamp()));
                let stands = now == Some(*spot);
                moved += u32::from(now.is_some() && !stands);
                for reader in &readers {
                    assert_eq!(reader.stands(*spot), stands);
                    assert_eq!(reader.key_at(*spot), stands.then_some(key(*number)));
                }
                stands
            });
        }
        assert!(moved > 100 && spots.len() > 100, "{moved} were moved, {} stand", spots.len());
        let nowhere = Spot { cell: u32::MAX, ..spots[0].1 };
        assert!(readers.iter().all(|reader| !reader.stands(nowhere)), "of a larger table");
        table.clear();
        assert!(spots.iter().all(|(_, spot)| readers.iter().all(|reader| !reader.stands(*spot))));
    }

    #[test]
    fn marks_and_counts_at_a_spot_belong_to_its_entry() {
        let (mut table, [reader, _]) = table();
        put(&mut table, 5, 1);
        let spot = reader.spot(&key(5), table.get(&key(5)).unwrap().stamp()).unwrap();
        assert_eq!((spot.slot(), table.last_seen(&key(5)).unwrap().2), (SlotId(5), None));
        let now = Time::from_ms(70_000);
        let look = |spots: &[Spot], alive, now, bytes| {
            reader.look_again(SlotId(5), (spots, alive), (now, Tally::packet(bytes)))
        };
        assert!(!look(&[spot], 1, now, 9), "the shard does not hold the slot");
        table.set_held(SlotId(5), true);
        assert!(look(&[spot], 1, now, 64) && look(&[spot, spot], 2, now, 36));
        assert!(look(&[spot], 0, now.plus_ms(10_000), 99));
        let seen = table.last_seen(&key(5)).unwrap().2.unwrap();
        assert!(seen > now && seen < now.plus_ms(1000));
        let told = table.take_marked(spot.cell, |_, _| false, true);
        assert_eq!(told.map(|(key, _, tally)| (key, tally)), Some((key(5), Tally::new(2, 100))));
        table.remove(&key(5));
        assert!(!look(&[spot], 1, now.plus_ms(1000), 1), "it is gone");
    }
}
