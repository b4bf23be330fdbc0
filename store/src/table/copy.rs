//! A copy of all entries of a table as of one moment, taken cell by cell while the writer
//! continues.
//!
//! Before the writer changes a cell that the copy has not reached, it saves the cell's content for
//! the copy. Each entry is thus copied once, in its state at the start of the copy, wherever it is
//! moved in the meantime. The copy never changes the table, and stores only the cells that were
//! changed ahead of it.

use super::lifetimes::Life;
use super::shared_words::Words;
use super::writer::Writer;
use crate::Entry;
use crate::key::Key;

/// The state of a copy of all entries in a table.
#[derive(Debug)]
pub(crate) struct TableCopy {
    /// All cells before this one have been copied.
    next: u32,
    /// One bit for each cell. Set for cells that were saved ahead of the copy.
    saved_ahead: Box<[u64]>,
    /// Saved entries that have not been passed on yet.
    saved: Vec<(Key, Entry, Life)>,
}

impl TableCopy {
    /// Marks a cell as copied. Returns whether it still had to be copied.
    fn claim(&mut self, cell: u32) -> bool {
        let word = &mut self.saved_ahead[cell as usize / 64];
        let bit = 1 << (cell % 64);
        let is_wanted = cell >= self.next && *word & bit == 0;
        *word |= bit;
        is_wanted
    }
}

impl<M: Words> Writer<M> {
    /// Starts a copy of the table in its present state. Only one copy can run at a time.
    pub(crate) fn begin_copy(&mut self) {
        let words = self.view.layout.cells().div_ceil(64) as usize;
        let saved_ahead = vec![0; words].into_boxed_slice();
        self.copy = Some(TableCopy { next: 0, saved_ahead, saved: Vec::new() });
    }

    /// Continues the copy by `cells` cells. Returns whether the copy is complete.
    pub(crate) fn continue_copy(
        &mut self,
        cells: u32,
        mut give: impl FnMut(Key, Entry, Life),
    ) -> bool {
        let Some(mut copy) = self.copy.take() else { return true };
        copy.saved.drain(..).for_each(|(key, entry, life)| give(key, entry, life));
        let all = self.view.layout.cells();
        let end = copy.next.saturating_add(cells).min(all);
        while copy.next < end {
            let cell = copy.next;
            if cell.is_multiple_of(8) && self.view.tags(cell) == 0 {
                copy.next += 8;
                continue;
            }
            if copy.claim(cell)
                && let Some(content) = self.content(cell)
            {
                give(content.key, content.entry, self.lives.life(cell));
            }
            copy.next += 1;
        }
        let is_through = copy.next >= all;
        self.copy = (!is_through).then_some(copy);
        is_through
    }

    /// Saves a cell for the copy. Must be called before its content or its entry's life changes.
    #[inline]
    pub(crate) fn save_for_copy(&mut self, cell: u32) {
        if self.copy.is_some() {
            self.save_cell(cell);
        }
    }

    #[cold]
    fn save_cell(&mut self, cell: u32) {
        let content = self.content(cell);
        let life = self.lives.life(cell);
        if let Some(copy) = &mut self.copy
            && copy.claim(cell)
        {
            copy.saved.extend(content.map(|content| (content.key, content.entry, life)));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Entry;
    use crate::host::region::Region;
    use crate::key::{Key, Value};
    use crate::table::Table;
    use crate::table::lifetimes::Life;
    use crate::table::reader::RegionIdentity;
    use crate::tally::Tally;
    use crate::types::{ShardId, SlotId, Version};
    use proptest::prelude::*;
    use std::sync::Arc;

    const CAPACITY: u32 = 200;

    fn full_table() -> Table {
        let region = Region::anonymous(Table::bytes_for(CAPACITY).unwrap()).unwrap();
        let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
        let mut table = Table::format(Arc::new(region), identity, CAPACITY, 3).unwrap();
        (0..u64::from(CAPACITY)).for_each(|number| put(&mut table, number, 1));
        table
    }

    fn put(table: &mut Table, number: u64, version: u64) {
        let entry = Entry { value: Value::ZERO, version: Version(version), slot: SlotId(1) };
        let ttl_s = (!number.is_multiple_of(3)).then_some(10);
        table.put_living(&Key([1, number, 0, 0, 0]), entry, ttl_s, version).unwrap();
    }

    fn contents(table: &Table) -> Vec<(Key, Entry, Life)> {
        let mut all: Vec<_> = table.iter_living().collect();
        all.sort_by_key(|(key, ..)| key.0);
        all
    }

    proptest! {
        #[test]
        fn a_copy_contains_the_state_at_its_start_despite_later_changes(
            steps in prop::collection::vec(
                (0..4_u8, 0..2 * u64::from(CAPACITY), 0..12_u32),
                1..400,
            ),
        ) {
            let mut table = full_table();
            let then = contents(&table);
            table.begin_copy();
            let mut copied = Vec::new();
            for (at, (step, number, cells)) in (2..).zip(steps) {
                let key = Key([1, number, 0, 0, 0]);
                match step {
                    0 => drop(table.remove(&key)),
                    1 => table.note_seen(&key, at, Tally::packet(60), 0),
                    _ if table.len() < CAPACITY || table.get(&key).is_some() => {
                        put(&mut table, number, at);
                    }
                    _ => {}
                }
                table.continue_copy(cells / 4, |key, entry, life| copied.push((key, entry, life)));
            }
            while !table.continue_copy(7, |key, entry, life| copied.push((key, entry, life))) {}
            copied.sort_by_key(|(key, ..)| key.0);
            prop_assert_eq!(copied, then);
        }
    }
}
