//! Notes of seen entries that wait in a packet thread, because its queue to the store is full.
//!
//! The backlog has one note for each entry, and later packets update that note. So it never needs
//! more places than the tables have entries, at any rate of packets. Notes leave in the order in
//! which they came.
//!
//! All places are reserved at creation. Freed places are used first, so the host provides memory
//! only for the longest backlog so far.

use crate::key::Key;
use crate::splitmix::fold;
use crate::tally::Tally;
use crate::types::{ShardId, Time};

/// The packets that found an entry, and the time of the last one by this node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SeenFlow {
    pub(super) shard: ShardId,
    pub(super) key: Key,
    pub(super) at: Time,
    pub(super) tally: Tally,
}

/// Returns the hash of an entry's key.
#[inline]
pub(super) fn hash_of(seed: u64, shard: ShardId, key: &Key) -> u64 {
    let mix = |hash, word: &u64| fold(hash ^ word, 0x9e37_79b9_7f4a_7c15);
    key.0.iter().fold(seed ^ u64::from(shard.0), mix)
}

/// Marks the end of a list. Places are numbered from 1, so that empty buckets are untouched memory.
const NONE: u32 = 0;

#[derive(Clone, Copy, Debug)]
struct Place {
    flow: SeenFlow,
    next_in_bucket: u32,
    /// The note that came next, or the next free place.
    next: u32,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct NoteBacklog {
    seed: u64,
    buckets: Box<[u32]>,
    places: Vec<Place>,
    places_max: usize,
    oldest: u32,
    newest: u32,
    free: u32,
}

impl NoteBacklog {
    /// Reserves places for the notes of so many entries. Senders must not know the seed.
    pub(super) fn new(entries: usize, seed: u64) -> Self {
        let places_max = entries.min(u32::MAX as usize);
        Self {
            seed,
            buckets: vec![NONE; places_max.div_ceil(2).next_power_of_two()].into_boxed_slice(),
            places: Vec::with_capacity(places_max),
            places_max,
            oldest: NONE,
            newest: NONE,
            free: NONE,
        }
    }

    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.oldest == NONE
    }

    fn place(&mut self, number: u32) -> &mut Place {
        &mut self.places[number as usize - 1]
    }

    fn bucket_of(&self, flow: &SeenFlow) -> usize {
        hash_of(self.seed, flow.shard, &flow.key) as usize & (self.buckets.len() - 1)
    }

    /// Adds a note, or merges it with the waiting one of its entry. Returns `false` without room.
    pub(super) fn add(&mut self, flow: &SeenFlow) -> bool {
        let bucket = self.bucket_of(flow);
        let mut number = self.buckets[bucket];
        while number != NONE {
            let Place { flow: waiting, next_in_bucket, .. } = self.place(number);
            if waiting.key == flow.key && waiting.shard == flow.shard {
                waiting.at = waiting.at.max(flow.at);
                waiting.tally = waiting.tally.plus(flow.tally);
                return true;
            }
            number = *next_in_bucket;
        }
        let place = Place { flow: *flow, next_in_bucket: self.buckets[bucket], next: NONE };
        let Some(number) = self.occupy(place) else { return false };
        self.buckets[bucket] = number;
        match self.is_empty() {
            true => self.oldest = number,
            false => self.place(self.newest).next = number,
        }
        self.newest = number;
        true
    }

    /// Fills a free place and returns its number.
    fn occupy(&mut self, place: Place) -> Option<u32> {
        let number = self.free;
        if number != NONE {
            self.free = core::mem::replace(self.place(number), place).next;
            return Some(number);
        }
        (self.places.len() < self.places_max).then(|| {
            self.places.push(place);
            self.places.len() as u32
        })
    }

    /// Removes the note that has waited longest.
    pub(super) fn pop(&mut self) -> Option<SeenFlow> {
        let number = self.oldest;
        if number == NONE {
            return None;
        }
        let Place { flow, next, .. } = *self.place(number);
        // The oldest note is the last one of its bucket.
        let bucket = self.bucket_of(&flow);
        let mut link = &mut self.buckets[bucket];
        while *link != number {
            let before = *link as usize - 1;
            link = &mut self.places[before].next_in_bucket;
        }
        *link = NONE;
        self.place(number).next = self.free;
        (self.oldest, self.free) = (next, number);
        Some(flow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::VecDeque;

    proptest! {
        /// A step adds a note of one of twelve entries, or removes a note.
        #[test]
        fn the_backlog_is_a_queue_with_one_note_for_each_entry(
            steps in proptest::collection::vec(proptest::option::weighted(0.7, 0..12u64), 1..200),
            seed: u64,
        ) {
            let mut backlog = NoteBacklog::new(8, seed);
            let mut model = VecDeque::<SeenFlow>::new();
            for (at, step) in (0..).map(Time).zip(steps) {
                let Some(number) = step else {
                    prop_assert_eq!(backlog.pop(), model.pop_front());
                    continue;
                };
                let key = Key([1, number, 0, 0, 0]);
                let flow = SeenFlow { shard: ShardId(1), key, at, tally: Tally::packet(60) };
                let known = model.iter().position(|waiting| waiting.key == key);
                prop_assert_eq!(backlog.add(&flow), known.is_some() || model.len() < 8);
                match known.map(|known| &mut model[known]) {
                    Some(old) => *old = SeenFlow { tally: old.tally.plus(flow.tally), ..flow },
                    None => model.extend((model.len() < 8).then_some(flow)),
                }
            }
        }
    }
}
