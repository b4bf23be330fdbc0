//! Fill statistics of a table, for monitoring in the shard's process or in another one.
//!
//! The writer counts from the data that it keeps beside the table
//! ([`Table::stats`](crate::Table::stats)). A process that only maps the region scans its cells
//! ([`RegionStats::scan`]) and computes each entry's distance from its home. The writer may change
//! cells during a scan, so the scan's sums need not agree with the header's count. Reads of entries
//! do not use this module.

use super::cell::{self, Content};
use super::layout::{BUCKET_PROBES, Layout, NEIGHBOURHOOD, header};
use super::lookup::View;
use super::reader::TableReader;
use super::shared_words::Words;
use super::writer::Writer;
use crate::Key;
use crate::host::region::{Backing, Region};
use core::sync::atomic::Ordering;

/// Attempts at reading a cell that is being written. After them the cell counts as unreadable.
const SCAN_ATTEMPTS: usize = 64;

/// Fill statistics of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableStats {
    /// Number of entries.
    pub entries: u32,
    /// Number of entries that the table can hold.
    pub capacity: u32,
    /// Cells that can be a home. The capacity is 80 % of this number.
    pub homes: u32,
    /// Entries in the overflow area.
    pub overflow: u32,
    /// Cells of the overflow area.
    pub overflow_places: u32,
    /// Number of times that an entry was moved since the table was made.
    pub displacements: u64,
    /// Number of entries at each distance from their home, in cells.
    pub distances: [u32; NEIGHBOURHOOD as usize],
    /// Number of entries in the overflow area that a lookup finds in its first bucket, in its
    /// second, and so on.
    pub probes: [u32; BUCKET_PROBES as usize],
    /// Bytes of the region that the table uses.
    pub bytes: u64,
}

impl TableStats {
    pub(crate) fn of_writer<M: Words>(writer: &Writer<M>) -> Self {
        let view = &writer.view;
        let mut stats = Self::empty(&view.layout);
        stats.entries = writer.entries;
        stats.overflow = writer.overflow;
        stats.displacements = writer.displacements;
        for cell in (0..view.layout.overflow_first).filter(|cell| writer.tag(*cell) != 0) {
            stats.distances[usize::from(writer.distances[cell as usize])] += 1;
        }
        for cell in view.layout.overflow_first..view.layout.cells() {
            if let Some(content) = writer.content(cell) {
                stats.count_probe(view, cell, &content.key);
            }
        }
        stats
    }

    fn empty(layout: &Layout) -> Self {
        Self {
            entries: 0,
            capacity: layout.capacity,
            homes: layout.homes,
            overflow: 0,
            overflow_places: layout.cells() - layout.overflow_first,
            displacements: 0,
            distances: [0; NEIGHBOURHOOD as usize],
            probes: [0; BUCKET_PROBES as usize],
            bytes: layout.words as u64 * 8,
        }
    }

    /// Counts an entry of the overflow area. Returns whether a lookup can find it there.
    fn count_probe<M: Words>(&mut self, view: &View<M>, cell: u32, key: &Key) -> bool {
        let home = view.layout.home(view.hash(key));
        let bucket = cell - (cell - view.layout.overflow_first) % 8;
        let probe = view.layout.buckets_of(home).position(|first| first == bucket);
        if let Some(probe) = probe {
            self.probes[probe] += 1;
        }
        probe.is_some()
    }

    /// Bytes of the region per entry in the table.
    #[must_use]
    pub fn bytes_per_entry(&self) -> f64 {
        self.bytes as f64 / f64::from(self.entries.max(1))
    }
}

/// Statistics that a process can collect from a mapped region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionStats {
    /// Counts of the scan, cell by cell.
    pub table: TableStats,
    /// Number of entries according to the writer.
    pub entries_counted: u64,
    /// Cells that were being written at every attempt, or have a wrong checksum.
    pub unreadable: u32,
    /// Entries at places where no lookup finds them. Always 0, unless the region is damaged or an
    /// entry was moved during the scan.
    pub misplaced: u32,
    /// Identifies the owner that wrote the content; see [`TableReader::generation`].
    pub generation: u64,
    /// The kind of memory of this mapping.
    pub backing: Backing,
}

impl RegionStats {
    /// Scans a table while its writer may change it. Reads every tag and every occupied cell, about
    /// 20 ms per million entries. A damaged region causes wrong counts only.
    #[must_use]
    pub fn scan(reader: &TableReader) -> Self {
        let view = reader.view();
        let region = reader.region();
        let mut stats = Self {
            table: TableStats::empty(&view.layout),
            entries_counted: reader.entries(),
            unreadable: 0,
            misplaced: 0,
            generation: reader.generation(),
            backing: region.backing(),
        };
        stats.table.displacements = reader.word(header::DISPLACEMENTS).load(Ordering::Relaxed);
        for first in (0..view.layout.cells()).step_by(8) {
            let tags = view.word(Layout::tag_word(first)).load(Ordering::Acquire);
            for place in (0..8).filter(|place| (tags >> (place * 8)) as u8 != 0) {
                stats.count(view, first + place);
            }
        }
        stats
    }

    fn count(&mut self, view: &View<Region>, cell: u32) {
        let content = (0..SCAN_ATTEMPTS).find_map(|_| cell::read_verified(view.cell(cell)).ok());
        let Some(Content { key, .. }) = content else {
            self.unreadable += 1;
            return;
        };
        if key.kind() == 0 {
            // The entry was removed after its tag was read.
            return;
        }
        self.table.entries += 1;
        if cell >= view.layout.overflow_first {
            self.table.overflow += 1;
            self.misplaced += u32::from(!self.table.count_probe(view, cell, &key));
            return;
        }
        let distance = cell.wrapping_sub(view.layout.home(view.hash(&key)));
        match self.table.distances.get_mut(distance as usize) {
            Some(count) => *count += 1,
            None => self.misplaced += 1,
        }
    }
}
