//! Lists the entries of a table piece by piece while its writer changes it.
//!
//! Each listed entry existed in that state at some moment of the scan. The list as a whole is not a
//! snapshot: an entry that is moved during the scan may be missed or listed twice. A damaged region
//! causes wrong or missing entries only. A scan never waits for the writer.

use super::cell;
use super::layout::Layout;
use super::reader::TableReader;
use crate::Entry;
use crate::key::Key;
use crate::types::SlotId;
use core::sync::atomic::Ordering;

/// Attempts at reading a cell that is being written, before the scan skips it.
const ATTEMPTS: usize = 64;
/// Cells with tags in one word.
const GROUP: u32 = 8;

/// An entry and its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScannedEntry {
    /// The key.
    pub key: Key,
    /// The entry.
    pub entry: Entry,
}

/// One piece of a scan, with limits on the number of entries and cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableScan {
    /// The first cell: 0, or the end of the previous piece.
    pub from: u32,
    /// Most entries to list.
    pub entries_max: usize,
    /// Most cells to read, rounded up to a multiple of eight.
    pub cells_max: u32,
    /// Lists only the entries of this slot, if set.
    pub slot: Option<SlotId>,
}

impl TableScan {
    /// Lists entries and returns the start of the next piece; `None` after the last cell.
    #[must_use]
    pub fn run(&self, reader: &TableReader) -> (Vec<ScannedEntry>, Option<u32>) {
        let view = reader.view();
        let cells = view.layout.cells();
        let end = self.from.saturating_add(self.cells_max).min(cells);
        let mut found = Vec::new();
        let mut at = self.from;
        while at < end {
            if found.len() >= self.entries_max {
                return (found, Some(at));
            }
            let first = at - at % GROUP;
            let tags = view.word(Layout::tag_word(first)).load(Ordering::Acquire);
            if tags == 0 {
                at = first + GROUP;
                continue;
            }
            if (tags >> ((at % GROUP) * 8)) as u8 != 0 {
                found.extend(self.wanted(reader, at));
            }
            at += 1;
        }
        (found, (at < cells).then_some(at))
    }

    fn wanted(&self, reader: &TableReader, cell: u32) -> Option<ScannedEntry> {
        let words = reader.view().cell(cell);
        let content = (0..ATTEMPTS).find_map(|_| cell::read_verified(words).ok())?;
        // The entry may have been removed after its tag was read.
        let is_wanted =
            content.key.kind() != 0 && self.slot.is_none_or(|slot| slot == content.entry.slot);
        is_wanted.then_some(ScannedEntry { key: content.key, entry: content.entry })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::region::Region;
    use crate::key::Value;
    use crate::table::Table;
    use crate::table::reader::RegionIdentity;
    use crate::types::{ShardId, Version};
    use std::collections::BTreeSet;
    use std::sync::Arc;

    const ALL: TableScan = TableScan { from: 0, entries_max: 7, cells_max: 100, slot: None };

    fn keys(reader: &TableReader, mut scan: TableScan) -> (BTreeSet<Key>, usize) {
        let mut keys = BTreeSet::new();
        let mut listed = 0;
        loop {
            let (found, next) = scan.run(reader);
            assert!(found.len() <= scan.entries_max);
            listed += found.len();
            keys.extend(found.iter().map(|found| found.key));
            match next {
                Some(next) => scan.from = next,
                None => return (keys, listed),
            }
        }
    }

    #[test]
    fn pieces_together_list_every_entry_once() {
        let capacity = 1000;
        let region = Region::anonymous(Table::bytes_for(capacity).unwrap()).unwrap();
        let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
        let mut table = Table::format(Arc::new(region), identity, capacity, 3).unwrap();
        let reader = table.reader();
        assert_eq!(keys(&reader, ALL), (BTreeSet::new(), 0));
        let all: BTreeSet<Key> = (0..900).map(|n| Key([1, n, 0, 0, 0])).collect();
        for (number, key) in (0..).zip(&all) {
            table.put(key, &Value::ZERO, Version(number), SlotId(number as u16 % 4)).unwrap();
        }
        assert_eq!(keys(&reader, ALL), (all, 900));
        let (of_slot, listed) = keys(&reader, TableScan { slot: Some(SlotId(2)), ..ALL });
        assert_eq!((of_slot.len(), listed), (225, 225));
        assert!(of_slot.iter().all(|key| reader.get(key).unwrap().slot == SlotId(2)));
        let beyond = TableScan { from: u32::MAX, ..ALL };
        assert_eq!(beyond.run(&reader), (Vec::new(), None));
    }
}
