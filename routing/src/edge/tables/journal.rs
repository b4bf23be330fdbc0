//! The changed prefixes that some session may not have announced yet.
//!
//! An item names no route: a session sends the route that is best when it reads the item. So the
//! edge keeps no copy of what each peer has, and a new speaker may read an item again.

use std::collections::VecDeque;

/// The room that an empty journal keeps.
const SPARE_ITEMS: usize = 64;

pub(in crate::edge) struct Journal<T> {
    /// Each with the entry of the log that has caused it.
    items: VecDeque<(u64, T)>,
    /// The place of the first item. Places differ between nodes.
    start: u64,
}

impl<T> Default for Journal<T> {
    fn default() -> Self {
        Self { items: VecDeque::new(), start: 0 }
    }
}

impl<T: Copy> Journal<T> {
    pub(super) fn push(&mut self, entry: u64, item: T) {
        self.items.push_back((entry, item));
    }

    /// Forgets the items of the entries before this one.
    pub(super) fn trim(&mut self, entry: u64) {
        let count = self.items.partition_point(|item| item.0 < entry);
        self.items.drain(..count);
        self.start += count as u64;
        self.items.shrink_to(SPARE_ITEMS.max(4 * self.items.len()));
    }

    pub(in crate::edge) fn end(&self) -> u64 {
        self.start + self.items.len() as u64
    }

    fn index(&self, place: u64) -> usize {
        place.saturating_sub(self.start) as usize
    }

    /// Returns the entry of the first item from a place on.
    pub(in crate::edge) fn entry_at(&self, place: u64) -> Option<u64> {
        self.items.get(self.index(place)).map(|item| item.0)
    }

    /// Returns up to `most` items, and moves the place behind them.
    pub(in crate::edge) fn read(&self, place: &mut u64, most: usize) -> Vec<T> {
        let rest = self.items.range(self.index(*place).min(self.items.len())..);
        let items: Vec<_> = rest.take(most).map(|item| item.1).collect();
        *place = self.start.max(*place) + items.len() as u64;
        items
    }
}
