//! Seeded choices, by the generator SplitMix64.

use core::ops::RangeInclusive;

/// A sequence of choices that depends only on its seed.
pub(super) struct Dice(u64);

impl Dice {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number of `range`, or its start if the range is empty.
    pub(super) fn within(&mut self, range: RangeInclusive<usize>) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        let choices = range.end().saturating_sub(*range.start()) as u64 + 1;
        range.start() + ((mixed ^ mixed >> 31) % choices) as usize
    }

    pub(super) fn percent(&mut self, chance: usize) -> bool {
        self.within(1..=100) <= chance
    }

    /// Returns one of `items`, which must not be empty.
    pub(super) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.within(0..=items.len() - 1)]
    }

    /// Returns one of `items`, with chances in proportion to their weights.
    pub(super) fn weighted<T: Copy>(&mut self, items: &[(usize, T)]) -> T {
        let mut rest = self.within(1..=items.iter().map(|(weight, _)| weight).sum());
        let is_chosen = |(weight, _): &&(usize, T)| {
            rest = rest.saturating_sub(*weight);
            rest == 0
        };
        items.iter().find(is_chosen).unwrap_or(&items[0]).1
    }

    /// Invents a word of small letters.
    pub(super) fn word(&mut self, lengths: RangeInclusive<usize>) -> String {
        (0..self.within(lengths)).map(|_| char::from(b'a' + self.within(0..=25) as u8)).collect()
    }
}
