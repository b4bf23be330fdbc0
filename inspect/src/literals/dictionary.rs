//! Tells exactly which patterns of a group end at a position.
//!
//! A word is a pattern in lower case, and its spellings are the patterns that share it. A group is
//! sorted by its words, read backwards. So a binary search finds the longest word at a position,
//! and links lead to the shorter ones. The time for a position thus depends on the length of the
//! patterns, but only on the logarithm of their number, however similar they are.

use super::Literal;
use core::cmp::Ordering;
use core::ops::Range;

/// Stands for no word, and for no text.
const NONE: u32 = u32::MAX;

struct Word {
    /// The end of the word in the text.
    end: u32,
    len: u32,
    /// The longest other word of the group with which this one ends.
    suffix: u32,
    /// Caseless spellings come first. The others are sorted by their bytes.
    spellings: Range<u32>,
}

struct Spelling {
    pattern: u32,
    /// The start of the exact bytes in the text, or `NONE` if any case matches.
    start: u32,
}

/// How a word relates to the end of a haystack.
struct Comparison {
    /// The number of equal bytes at the end.
    common: usize,
    /// Whether the word sorts behind the haystack.
    is_greater: bool,
}

/// The words of all groups.
#[derive(Default)]
pub(super) struct Dictionary {
    words: Vec<Word>,
    spellings: Vec<Spelling>,
    text: Vec<u8>,
}

impl Dictionary {
    /// Appends the patterns with the indexes `members` as a group. Returns the end of its words.
    pub(super) fn add_group(&mut self, patterns: &[Literal<'_>], members: &mut [u32]) -> u32 {
        let pattern = |index: &u32| patterns[*index as usize];
        members.sort_unstable_by(|left, right| {
            let left = pattern(left);
            let right = pattern(right);
            order(left.bytes, right.bytes).then_with(|| exact(left).cmp(&exact(right)))
        });
        let mut suffix = NONE;
        for equal in
            members.chunk_by(|a, b| pattern(a).bytes.eq_ignore_ascii_case(pattern(b).bytes))
        {
            let lower = pattern(&equal[0]).bytes.to_ascii_lowercase();
            while let Some(word) = self.words.get(suffix as usize)
                && !lower.ends_with(self.bytes(word.end - word.len, word))
            {
                suffix = word.suffix;
            }
            let start = self.add_text(&lower);
            let first_spelling = self.spellings.len() as u32;
            for index in equal {
                let start = match exact(pattern(index)) {
                    None => NONE,
                    Some(bytes) if bytes == lower => start,
                    Some(bytes) => self.add_text(bytes),
                };
                self.spellings.push(Spelling { pattern: *index, start });
            }
            let len = lower.len() as u32;
            let spellings = first_spelling..self.spellings.len() as u32;
            self.words.push(Word { end: start + len, len, suffix, spellings });
            suffix = self.words.len() as u32 - 1;
        }
        self.words.len() as u32
    }

    fn add_text(&mut self, bytes: &[u8]) -> u32 {
        self.text.extend_from_slice(bytes);
        assert!(self.text.len() < NONE as usize, "the caller bounds the size of its patterns");
        (self.text.len() - bytes.len()) as u32
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.words.shrink_to_fit();
        self.spellings.shrink_to_fit();
        self.text.shrink_to_fit();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.words) + size_of_val(&*self.spellings) + self.text.len()
    }

    /// Reports each pattern of `group` with which `head` ends.
    pub(super) fn find_suffixes(
        &self,
        mut group: Range<u32>,
        head: &[u8],
        found: &mut dyn FnMut(u32, usize),
    ) {
        // All matching words are suffixes of the last word that does not sort behind the haystack.
        let mut last = NONE;
        let mut common_below = 0;
        let mut common_above = 0;
        while !group.is_empty() {
            let middle = group.start.midpoint(group.end);
            let word = &self.words[middle as usize];
            let comparison = self.compare(word, head, common_below.min(common_above));
            if comparison.is_greater {
                (group.end, common_above) = (middle, comparison.common);
            } else {
                (group.start, common_below, last) = (middle + 1, comparison.common, middle);
            }
        }
        while let Some(word) = self.words.get(last as usize) {
            if word.len as usize <= common_below {
                self.report(word, head, found);
            }
            last = word.suffix;
        }
    }

    /// Compares backwards, eight bytes at a time. The last `common` bytes are known to be equal.
    #[inline]
    fn compare(&self, word: &Word, head: &[u8], mut common: usize) -> Comparison {
        let text = &self.text[..word.end as usize];
        let shorter = head.len().min(word.len as usize);
        while common < shorter {
            let ours = last_eight(&text[..text.len() - common]);
            let theirs = lower_case(last_eight(&head[..head.len() - common]));
            common += (ours ^ theirs).leading_zeros() as usize / 8;
            if ours != theirs && common < shorter {
                return Comparison { common, is_greater: ours > theirs };
            }
        }
        Comparison { common: shorter, is_greater: word.len as usize > head.len() }
    }

    /// Reports the spellings of a word that `head` has at its end.
    #[inline]
    fn report(&self, word: &Word, head: &[u8], found: &mut dyn FnMut(u32, usize)) {
        let mut rest = &self.spellings[word.spellings.start as usize..word.spellings.end as usize];
        while let [Spelling { pattern, start: NONE }, others @ ..] = rest {
            found(*pattern, head.len());
            rest = others;
        }
        let seen = &head[head.len() - word.len as usize..];
        if rest.len() > 1 {
            rest = &rest[rest.partition_point(|other| self.bytes(other.start, word) < seen)..];
        }
        for spelling in rest.iter().take_while(|other| self.bytes(other.start, word) == seen) {
            found(spelling.pattern, head.len());
        }
    }

    #[inline]
    fn bytes(&self, start: u32, word: &Word) -> &[u8] {
        &self.text[start as usize..][..word.len as usize]
    }
}

/// Returns the bytes of a pattern if their case matters.
fn exact(pattern: Literal<'_>) -> Option<&[u8]> {
    let has_case = !pattern.is_caseless && pattern.bytes.iter().any(u8::is_ascii_alphabetic);
    has_case.then_some(pattern.bytes)
}

/// Orders two patterns by their words, read backwards.
fn order(left: &[u8], right: &[u8]) -> Ordering {
    let key = |bytes| (lower_case(last_eight(bytes)), <[u8]>::len(bytes));
    left.rchunks(8).map(key).cmp(right.rchunks(8).map(key))
}

/// Returns the last eight bytes, with the last one as the most significant. Missing ones are 0.
#[inline]
fn last_eight(bytes: &[u8]) -> u64 {
    match bytes.last_chunk() {
        Some(last) => u64::from_le_bytes(*last),
        None => bytes.iter().fold(0, |word, &byte| word >> 8 | u64::from(byte) << 56),
    }
}

/// Turns the capital letters among eight bytes into small ones.
#[inline]
const fn lower_case(word: u64) -> u64 {
    const fn each(byte: u8) -> u64 {
        u64::from_le_bytes([byte; 8])
    }
    let low_bits = word & each(0x7f);
    let from_a = low_bits + each(0x80 - b'A');
    let beyond_z = low_bits + each(0x7f - b'Z');
    word | (from_a & !beyond_z & !word & each(0x80)) >> 2
}
