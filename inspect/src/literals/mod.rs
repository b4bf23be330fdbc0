//! Finds all occurrences of many literals at once.
//!
//! Three stages look at the end of a pattern. Each is slower and more exact than the one before:
//!
//! 1. A filter tells for each byte which classes of lengths may have a pattern that ends there.
//!    `grams` does that for long patterns, and `pairs` for short ones. `runs` corrects both.
//! 2. `slots` hashes as many bytes as all patterns of the class have, and finds a few patterns.
//! 3. `dictionary` compares these with the haystack.
//!
//! Only the last stage decides, so the others may let too much through, but never too little.

mod block;
mod class;
mod dictionary;
mod grams;
mod pairs;
mod runs;
mod slots;
#[cfg(test)]
mod tests;
#[cfg(target_arch = "x86_64")]
mod vector;

use block::{BLOCK_BYTES, Block, Marks};
use class::Class;
use dictionary::Dictionary;
use grams::Grams;
use pairs::Pairs;
use runs::Runs;
use slots::Slots;

/// A pattern. An empty one never occurs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Literal<'a> {
    pub(crate) bytes: &'a [u8],
    /// Whether the letters of ASCII match in both cases.
    pub(crate) is_caseless: bool,
}

/// A set of patterns, prepared for the search.
pub(crate) struct Literals {
    grams: Option<Grams>,
    pairs: Option<Pairs>,
    runs: Runs,
    slots: Slots,
    dictionary: Dictionary,
}

impl Literals {
    /// Prepares the search. Together the patterns must have less than 2 GiB.
    pub(crate) fn new(patterns: &[Literal<'_>]) -> Self {
        let mut dictionary = Dictionary::default();
        let slots = Slots::new(patterns, |members| dictionary.add_group(patterns, members));
        dictionary.shrink_to_fit();
        Self {
            grams: Grams::new(patterns),
            pairs: Pairs::new(patterns),
            runs: Runs::new(patterns),
            slots,
            dictionary,
        }
    }

    /// Calls `found` with the index of the pattern and the end of each occurrence.
    ///
    /// The occurrences of one pattern come in their order. Different patterns have no order.
    pub(crate) fn find(&self, haystack: &[u8], mut found: impl FnMut(u32, usize)) {
        self.search(haystack, &mut found);
    }

    /// Returns the size of the tables.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.grams.as_ref().map_or(0, Grams::memory_bytes)
            + self.pairs.as_ref().map_or(0, Pairs::memory_bytes)
            + self.runs.memory_bytes()
            + self.slots.memory_bytes()
            + self.dictionary.memory_bytes()
    }

    fn search(&self, haystack: &[u8], found: &mut dyn FnMut(u32, usize)) {
        let mut block = Block::new();
        let mut marks = Marks::new();
        let mut carry = grams::FIRST_CARRY;
        for start in (0..haystack.len()).step_by(BLOCK_BYTES) {
            block.advance(haystack, start);
            if let Some(grams) = &self.grams {
                carry = grams.mark(&block, carry, &mut marks);
                self.confirm(&block, &marks, Class::FIRST_LONG, found);
            }
            if let Some(pairs) = &self.pairs {
                pairs.mark(&block, &mut marks);
                self.confirm(&block, &marks, Class::FIRST_SHORT, found);
            }
        }
    }

    /// Reports the patterns that do end at the marks. Bit 0 of a mark stands for the class `first`.
    fn confirm(
        &self,
        block: &Block<'_>,
        marks: &Marks,
        first: Class,
        found: &mut dyn FnMut(u32, usize),
    ) {
        let mut run = 0..0;
        marks.for_each(block.len(), |at, mut classes| {
            let last_four = u32::from_le_bytes(*block.last(at));
            if last_four == last_four.rotate_left(8) {
                let possible = self.runs.classes(block.haystack_through(at), &mut run);
                classes &= (possible >> first.index()) as u8;
            }
            while classes != 0 {
                let class = first.plus(classes.trailing_zeros() as u8);
                classes &= classes - 1;
                if let Some(group) = self.slots.group(class, block.last(at)) {
                    self.dictionary.find_suffixes(group, block.haystack_through(at), found);
                }
            }
        });
    }
}

impl core::fmt::Debug for Literals {
    fn fmt(&self, formatter: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        formatter.debug_struct("Literals").field("memory_bytes", &self.memory_bytes()).finish()
    }
}
