//! Random numbers for tests. Equal seeds give equal runs.

use nearstate_store::splitmix::splitmix64;

pub(super) struct Dice(u64);

impl Dice {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number that is less than `below`, or 0 if there is none.
    pub(super) fn roll(&mut self, below: u64) -> u64 {
        splitmix64(&mut self.0) % below.max(1)
    }

    pub(super) fn shuffle<T>(&mut self, items: &mut [T]) {
        for at in (1..items.len()).rev() {
            items.swap(at, self.roll(at as u64 + 1) as usize);
        }
    }
}
