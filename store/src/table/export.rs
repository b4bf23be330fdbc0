//! What a reader in the kernel needs of a replica, in memory that the kernel shares with the node.
//!
//! Such a reader repeats reads of unchanged entries ([`super::spot`]). It cannot map the table's
//! region. So the marks themselves lie in its memory, and the *standing* holds copies of the end of
//! the lease and of the held slots:
//!
//! ```text
//! word  0                  1                                 8 to 1031
//!       end of the lease   1 if that is a replica lease      one bit for each slot
//! ```
//!
//! **Invariant:** The copy never allows more than the original: it loses a slot first, and gets it
//! last. Test: `the_export_follows_entries_and_slots`.

use super::layout::Layout;
use super::lifetimes::{CellMarks, Marks, mark_and_count, stamp};
use super::spot::Spot;
use crate::host::lock::lock;
use crate::host::region::Region;
use crate::tally::Tally;
use crate::types::{SlotId, Time};
use core::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

const LEASE: usize = 0;
const IS_REPLICA: usize = 1;
/// The slots begin in the next cache line, because the lease changes with each heartbeat.
const SLOTS: usize = 8;

/// The marks and the standing of one replica. See the module documentation.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TableExport {
    standing: Arc<Region>,
    marks: Marks,
    ends: Arc<Mutex<LeaseEnds>>,
}

/// The ends of both kinds of leases. The kernel gets the later one.
#[derive(Debug, Default)]
struct LeaseEnds {
    of_owner: Time,
    of_follower: Time,
}

impl TableExport {
    /// Words of the standing.
    pub const STANDING_WORDS: usize = SLOTS + (u16::MAX as usize + 1) / u64::BITS as usize;
    /// Bytes of the marks of one cell.
    pub const CELL_BYTES: usize = size_of::<CellMarks>();

    /// Returns the number of cells of a table with this capacity, if the capacity is valid.
    #[must_use]
    pub fn cells_for(capacity: u32) -> Option<u32> {
        Layout::new(capacity).map(|layout| layout.cells())
    }

    /// Makes an export in two unused regions.
    ///
    /// # Panics
    /// If `standing` has fewer than [`Self::STANDING_WORDS`].
    #[must_use]
    pub fn new(standing: Region, marks: Region) -> Self {
        assert!(standing.words().len() >= Self::STANDING_WORDS, "the standing has all slots");
        Self { standing: Arc::new(standing), marks: Marks::in_region(marks), ends: Arc::default() }
    }

    pub(super) const fn marks(&self) -> &Marks {
        &self.marks
    }

    /// Returns the end of the replica's lease, as the owner or as a follower.
    #[inline]
    #[must_use]
    pub fn lease_end(&self) -> Time {
        Time(self.standing.words()[LEASE].load(Ordering::SeqCst))
    }

    pub(crate) fn set_lease_end(&self, until: Time) {
        self.change_ends(|ends| ends.of_owner = until);
    }

    pub(super) fn set_replica_lease_end(&self, until: Time) {
        self.change_ends(|ends| ends.of_follower = until);
    }

    fn change_ends(&self, change: impl FnOnce(&mut LeaseEnds)) {
        let mut ends = lock(&self.ends);
        let words = self.standing.words();
        change(&mut ends);
        words[IS_REPLICA].store((ends.of_follower > ends.of_owner).into(), Ordering::Relaxed);
        words[LEASE].store(ends.of_owner.max(ends.of_follower).0, Ordering::SeqCst);
    }

    /// Whether [`TableExport::lease_end`] is that of a replica lease. Only for counters.
    #[must_use]
    pub fn is_replica_lease(&self) -> bool {
        self.standing.words()[IS_REPLICA].load(Ordering::Relaxed) != 0
    }

    /// Whether the shard holds a slot. Must follow the check of the entries.
    #[must_use]
    pub fn holds(&self, slot: SlotId) -> bool {
        self.word_of(slot).load(Ordering::Acquire) & bit_of(slot) != 0
    }

    pub(super) fn set_held(&self, slot: SlotId, holds: bool) {
        if holds {
            self.word_of(slot).fetch_or(bit_of(slot), Ordering::SeqCst);
        } else {
            self.word_of(slot).fetch_and(!bit_of(slot), Ordering::SeqCst);
        }
    }

    fn word_of(&self, slot: SlotId) -> &AtomicU64 {
        &self.standing.words()[SLOTS + usize::from(slot.0) / u64::BITS as usize]
    }

    /// Whether an entry is unchanged and still in its cell.
    #[must_use]
    pub fn stands(&self, spot: Spot) -> bool {
        self.marks.all().get(spot.cell as usize).is_some_and(|beside| stamp(beside) == spot.stamp)
    }

    /// Marks an entry as seen and counts packets there. Returns `false` if the mark may be lost,
    /// because the entry has moved.
    #[must_use]
    pub fn note_seen(&self, spot: Spot, now: Time, tally: Tally) -> bool {
        let beside = self.marks.all().get(spot.cell as usize);
        beside.is_some_and(|beside| !mark_and_count(beside, now, tally) || self.stands(spot))
    }

    /// Returns the packets that were counted at an entry since the owner last reported them.
    #[must_use]
    pub fn tally(&self, spot: Spot) -> Tally {
        if self.stands(spot) { self.marks.tally(spot.cell) } else { Tally::ZERO }
    }
}

fn bit_of(slot: SlotId) -> u64 {
    1 << (u32::from(slot.0) % u64::BITS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::{Key, Value};
    use crate::table::Table;
    use crate::table::reader::{RegionIdentity, TableError};
    use crate::types::{ShardId, Version};

    const CAPACITY: u32 = 100;

    fn table(cells: u32) -> Result<(Table, TableExport), TableError> {
        let region = |bytes| Region::anonymous(bytes).unwrap();
        let marks = region(cells as usize * TableExport::CELL_BYTES);
        let export = TableExport::new(region(TableExport::STANDING_WORDS * 8), marks);
        let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
        let region = Arc::new(region(Table::bytes_for(CAPACITY).unwrap()));
        Ok((Table::format_exported(region, identity, CAPACITY, 3, Some(export.clone()))?, export))
    }

    #[test]
    fn the_export_follows_entries_and_slots() {
        let (mut table, export) = table(TableExport::cells_for(CAPACITY).unwrap()).unwrap();
        for slot in [0, 63, 64, u16::MAX].map(SlotId) {
            assert!(!export.holds(slot));
            table.set_held(slot, true);
            assert!(export.holds(slot) && table.reader().holds(slot));
        }
        table.set_held(SlotId(63), false);
        assert!(!export.holds(SlotId(63)) && export.holds(SlotId(0)));

        let key = Key([1, 5, 0, 0, 0]);
        table.put(&key, &Value([1; 8]), Version(1), SlotId(0)).unwrap();
        let spot = table.reader().spot(&key, table.get(&key).unwrap().stamp()).unwrap();
        let now = Time::from_ms(70_000);
        assert!(export.stands(spot) && export.note_seen(spot, now, Tally::packet(64)));
        assert!(table.last_seen(&key).unwrap().2.is_some_and(|seen| seen > now));
        assert_eq!(export.tally(spot), Tally::packet(64));
        table.put(&key, &Value([2; 8]), Version(2), SlotId(0)).unwrap();
        assert!(!export.stands(spot));
    }

    #[test]
    fn an_export_needs_marks_for_all_cells() {
        assert!(matches!(table(8), Err(TableError::TooSmall { .. })));
    }
}
