//! The filter for patterns of up to three bytes: a table of all pairs of bytes.
//!
//! The lower half of an entry has the classes with a pattern that may end in the pair. The upper
//! half has those with a pattern that may end one byte later. A mark needs both.

use super::Literal;
use super::block::{Block, Marks};
use super::class::Class;
#[cfg(target_arch = "x86_64")]
use super::vector::Avx2;

/// One entry for each pair.
pub(super) type PairTable = [u8; 1 << 16];
/// Patterns of one or two bytes do not depend on the pair before their last one.
const ANY_EARLIER_PAIR: u8 = 0b011 << 4;

/// The classes of all pairs.
pub(super) struct Pairs {
    entries: Box<PairTable>,
    #[cfg(target_arch = "x86_64")]
    pub(super) avx2: Option<Avx2>,
}

impl Pairs {
    /// Returns the filter of the short patterns, if there are any.
    pub(super) fn new(patterns: &[Literal<'_>]) -> Option<Self> {
        let is_short = |pattern: &&Literal<'_>| {
            Class::of(pattern.bytes).is_some_and(|class| class < Class::FIRST_LONG)
        };
        patterns.iter().find(is_short)?;
        let mut entries = Box::new([ANY_EARLIER_PAIR; _]);
        for pattern in patterns.iter().filter(is_short) {
            let mut allow = |pair: [u8; 2], bit: u8| {
                let [firsts, seconds] = pair.map(|byte| spellings(byte, pattern.is_caseless));
                for first in firsts {
                    seconds.iter().for_each(|&second| entries[index([first, second])] |= bit);
                }
            };
            match *pattern.bytes {
                [only] => (0..=u8::MAX).for_each(|any| allow([any, only], 0b001)),
                [first, second] => allow([first, second], 0b010),
                [first, second, third] => {
                    allow([first, second], 0b100 << 4);
                    allow([second, third], 0b100);
                }
                _ => {}
            }
        }
        Some(Self {
            entries,
            #[cfg(target_arch = "x86_64")]
            avx2: Avx2::detect(),
        })
    }

    /// Marks a block.
    #[inline]
    pub(super) fn mark(&self, block: &Block<'_>, marks: &mut Marks) {
        let [first, second, _] = *block.last(0);
        let mut earlier = self.entries[index([first, second])];
        #[cfg(target_arch = "x86_64")]
        if let Some(avx2) = self.avx2 {
            return avx2.mark_pairs(&self.entries, block, earlier, marks);
        }
        marks.fill(block.len(), |at| {
            let entry = self.entries[index(*block.last(at))];
            entry & (core::mem::replace(&mut earlier, entry) >> 4)
        });
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.entries)
    }
}

const fn spellings(byte: u8, is_caseless: bool) -> [u8; 2] {
    if is_caseless { [byte.to_ascii_lowercase(), byte.to_ascii_uppercase()] } else { [byte; 2] }
}

#[inline]
const fn index(pair: [u8; 2]) -> usize {
    u16::from_le_bytes(pair) as usize
}
