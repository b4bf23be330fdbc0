//! The filter for patterns of four bytes and more: shift-or over hashed grams of four bytes.
//!
//! The hash of each gram of the haystack selects an entry of eight bytes. Bit `c` of its byte `k`
//! vetoes that a pattern of class `c` ends `k` bytes later. A position is marked for the classes
//! that none of its last eight grams has vetoed. So one load checks eleven bytes of all patterns.

use super::Literal;
use super::block::{Block, FOLD, Marks};
use super::class::Class;
#[cfg(target_arch = "x86_64")]
use super::vector::Avx2;

pub(super) const GRAM_BYTES: usize = 4;
/// An odd number that spreads the bits of a gram over the upper bits of the product.
pub(super) const MULTIPLIER: u32 = 0x9e37_79b1;
/// The bounds of the table's size. The largest table still fits a second-level cache.
const ENTRIES_MIN: usize = 1 << 8;
const ENTRIES_MAX: usize = 1 << 16;
const ENTRIES_PER_PATTERN: usize = 2;

/// The vetoes before a haystack: no pattern ends before its own length.
pub(super) const FIRST_CARRY: u64 = {
    let mut carry = 0;
    let mut bit = 0;
    while bit < 64 {
        let is_too_long = Class::FIRST_LONG.plus(bit % 8).bytes_min() > bit as usize / 8 + 1;
        carry |= (is_too_long as u64) << bit;
        bit += 1;
    }
    carry
};

/// The vetoes of all grams.
pub(super) struct Grams {
    /// The length is a power of two.
    entries: Box<[u64]>,
    #[cfg(target_arch = "x86_64")]
    pub(super) avx2: Option<Avx2>,
}

impl Grams {
    /// Returns the filter of the long patterns, if there are any.
    pub(super) fn new(patterns: &[Literal<'_>]) -> Option<Self> {
        let long = || patterns.iter().filter(|pattern| pattern.bytes.len() >= GRAM_BYTES);
        long().next()?;
        let size = (long().count() * ENTRIES_PER_PATTERN).next_power_of_two();
        let mut entries = vec![u64::MAX; size.clamp(ENTRIES_MIN, ENTRIES_MAX)];
        // A gram has no veto if it begins before the shortest pattern of a class.
        let mut powerless = 0;
        for pattern in long() {
            let class = Class::of(pattern.bytes)?;
            let mut grams = pattern.bytes.array_windows().rev();
            for distance in 0..8 {
                let veto = 1 << (8 * distance + class.index() - Class::FIRST_LONG.index());
                match grams.next().filter(|_| distance + GRAM_BYTES <= class.bytes_min()) {
                    Some(gram) => *entry_of(&mut entries, *gram) &= !veto,
                    None => powerless |= veto,
                }
            }
        }
        Some(Self {
            entries: entries.into_iter().map(|entry| entry & !powerless).collect(),
            #[cfg(target_arch = "x86_64")]
            avx2: Avx2::detect(),
        })
    }

    /// Marks a block. `carry` has the vetoes from the block before; returns those for the next.
    #[inline]
    pub(super) fn mark(&self, block: &Block<'_>, mut carry: u64, marks: &mut Marks) -> u64 {
        #[cfg(target_arch = "x86_64")]
        if let Some(avx2) = self.avx2 {
            return avx2.mark_grams(&self.entries, block, carry, marks);
        }
        marks.fill(block.len(), |at| {
            let vetoes = carry | self.entries[index(*block.last(at), self.entries.len())];
            carry = vetoes >> 8;
            !vetoes as u8
        });
        carry
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.entries)
    }
}

fn entry_of(entries: &mut [u64], gram: [u8; GRAM_BYTES]) -> &mut u64 {
    &mut entries[index(gram, entries.len())]
}

/// Returns the upper bits of the gram's hash, which are below `entries`.
#[inline]
const fn index(gram: [u8; GRAM_BYTES], entries: usize) -> usize {
    let hash = (u32::from_le_bytes(gram) | FOLD as u32).wrapping_mul(MULTIPLIER);
    ((hash as u64).wrapping_mul(entries as u64) >> 32) as usize
}
