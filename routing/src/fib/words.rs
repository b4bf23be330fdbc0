//! Memory that grows in chunks while readers use it, and the numbers of its records.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering, fence};

const CHUNK_WORDS: usize = 1 << 15;
/// Freed records wait until there are this many, so that readers seldom repeat a look-up.
const REUSE_BATCH: usize = 64;

/// An array of words. Words that were never written are zero, and take no memory.
pub(super) struct Words(Box<[OnceLock<Box<[AtomicU32]>>]>);

impl Words {
    pub(super) fn new(words: usize) -> Self {
        Self((0..words.div_ceil(CHUNK_WORDS)).map(|_| OnceLock::new()).collect())
    }

    #[inline]
    pub(super) fn place(&self, index: usize) -> Option<&AtomicU32> {
        self.0.get(index / CHUNK_WORDS)?.get()?.get(index % CHUNK_WORDS)
    }

    #[inline]
    pub(super) fn get(&self, index: usize) -> u32 {
        self.place(index).map_or(0, |word| word.load(Ordering::Acquire))
    }

    pub(super) fn set(&self, index: usize, value: u32) {
        let zeros = || (0..CHUNK_WORDS).map(|_| AtomicU32::new(0)).collect();
        let chunk = self.0[index / CHUNK_WORDS].get_or_init(zeros);
        chunk[index % CHUNK_WORDS].store(value, Ordering::Release);
    }
}

/// Gives out the numbers of records, from 1 on.
pub(super) struct Numbers {
    fresh: std::ops::Range<u32>,
    /// Readers may still be in these records.
    retired: Vec<u32>,
    free: Vec<u32>,
}

impl Numbers {
    pub(super) fn new(end: usize) -> Self {
        Self { fresh: 1..end as u32, retired: Vec::new(), free: Vec::new() }
    }

    /// Returns a record to write. Raises `reuses` first, if a reader may still be in it.
    pub(super) fn take(&mut self, reuses: &AtomicU64) -> Option<u32> {
        let batch = if self.fresh.is_empty() { 1 } else { REUSE_BATCH };
        if self.free.is_empty() && self.retired.len() >= batch {
            reuses.fetch_add(1, Ordering::Release);
            fence(Ordering::Release);
            std::mem::swap(&mut self.free, &mut self.retired);
        }
        self.free.pop().or_else(|| self.fresh.next())
    }

    /// Takes back a record that the table no longer points to.
    pub(super) fn retire(&mut self, number: u32) {
        self.retired.push(number);
    }

    #[cfg(test)]
    pub(super) fn used(&self) -> usize {
        self.fresh.start as usize - 1 - self.retired.len() - self.free.len()
    }
}
