//! The cell of one entry in a table: two cache lines, each with its own version.
//!
//! ```text
//!         word 0          words 1..6            words 6, 7
//! line 0  version         key, 40 bytes         value, bytes 0..16
//!         word 8          words 9..15                            word 15
//! line 1  version         value, bytes 16..64                    meta
//!
//! version  63..33 half of the checksum | 32 overflow (line 0 only) | 31..0 sequence, odd while
//!          being written
//! meta     63..16 entry version | 15..0 slot
//! ```
//!
//! The writer makes both sequences odd, stores the payload, and makes the sequences even again,
//! line 1 first. A reader loads the sequence of line 0, the payload and the sequence of line 1, and
//! then loads the sequence of line 0 again. Equal, even sequences mean that the payload belongs to
//! one write.
//!
//! A network card delivers one copy with its lines read in any order, and software cards may copy
//! words of several writes. The sequences show most of these cases. The rest shows in a checksum of
//! 62 bits over the sequence and the payload of both lines, which each line holds half of. Readers
//! in other processes verify it too.
//!
//! The overflow bit belongs to the table and not to the entry. It is set if a key with this home
//! lies in the overflow area. One read of a neighbourhood thus shows whether a missing key is
//! absent or may be in the overflow area. An empty cell has a key of kind 0.

use super::shared_words::Word;
use crate::Entry;
use crate::key::{Key, Value};
use crate::splitmix::{fold, splitmix64};
use crate::types::{SlotId, Version};
use core::sync::atomic::Ordering;

/// Words of a cell: two cache lines.
pub const CELL_WORDS: usize = 16;
/// Words of a cache line.
const LINE_WORDS: usize = 8;
/// The word with the entry's version and slot.
pub(crate) const META: usize = 15;
/// Payload words of a cell: key 5, value 8, meta 1.
const PAYLOAD_WORDS: usize = 14;
const SEQUENCE: u64 = u32::MAX as u64;
const OVERFLOW: u64 = 1 << 32;
const CHECKSUM: u64 = !(SEQUENCE | OVERFLOW);
/// Bits of the checksum in each line.
const CHECKSUM_BITS: u32 = CHECKSUM.count_ones();
/// Numbers without long runs of equal bits, one for each word that the checksum covers.
const SECRETS: [u64; PAYLOAD_WORDS] = secrets();
/// The hash of a cell that was never written. The checksum of such a cell is 0.
const NEVER_WRITTEN: u64 = hash(&[0; PAYLOAD_WORDS], 0);
/// The largest entry version that fits into a cell.
pub const VERSION_MAX: u64 = (1 << 48) - 1;

/// A cell in a region, or in a model of one.
pub(crate) type Cell<W> = [W; CELL_WORDS];

/// Reasons why a read was inconclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Torn {
    /// The cell is being written, or was written during the read.
    BeingWritten,
    /// The cell is stable, but a checksum is wrong.
    Checksum,
}

/// The content of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) key: Key,
    pub(crate) entry: Entry,
}

impl Content {
    /// The content of an empty cell.
    pub(crate) const EMPTY: Self = Self {
        key: Key([0; 5]),
        entry: Entry { value: Value::ZERO, version: Version(0), slot: SlotId(0) },
    };

    /// Whether a cell can hold this content as an entry.
    pub(crate) const fn fits(&self) -> bool {
        self.key.kind() != 0 && self.entry.version.0 <= VERSION_MAX
    }

    /// Returns a word of the payload.
    #[inline(always)]
    const fn word(&self, at: usize) -> u64 {
        match at {
            0..5 => self.key.0[at],
            5..13 => self.entry.value.0[at - 5],
            _ => self.entry.stamp(),
        }
    }

    #[inline]
    fn from_words(words: &[u64; PAYLOAD_WORDS]) -> Self {
        let mut key = [0; 5];
        let mut value = [0; 8];
        key.copy_from_slice(&words[..5]);
        value.copy_from_slice(&words[5..13]);
        let version = Version(words[13] >> 16);
        let slot = SlotId(words[13] as u16);
        Self { key: Key(key), entry: Entry { value: Value(value), version, slot } }
    }
}

/// Writes two words of the payload, from word `AT` on. Returns their share of the hash.
#[inline(always)]
fn write_pair<const AT: usize, W: Word>(cell: &Cell<W>, content: &Content) -> u64 {
    // Each line begins with its version.
    let place_of = |at: usize| 1 + at + at / (LINE_WORDS - 1);
    let pair = [content.word(AT), content.word(AT + 1)];
    cell[place_of(AT)].store(pair[0], Ordering::Relaxed);
    cell[place_of(AT + 1)].store(pair[1], Ordering::Relaxed);
    hash_pair(AT, pair)
}

/// Writes a cell and keeps its overflow bit. Only the table's writer may call it.
pub(crate) fn write<W: Word>(cell: &Cell<W>, content: &Content) {
    debug_assert!(content.entry.version.0 <= VERSION_MAX);
    let old = cell[0].load(Ordering::Relaxed);
    let flag = old & OVERFLOW;
    // A writer that died may have left the sequence odd.
    let writing = (old | 1) & SEQUENCE;
    let stable = (writing + 1) & SEQUENCE;
    cell[0].store(writing | flag, Ordering::Relaxed);
    cell[LINE_WORDS].store(writing, Ordering::Relaxed);
    // A reader that sees a payload word of this write sees an odd sequence when it checks again.
    W::fence(Ordering::Release);
    // Pair by pair, because the processor has too few registers for all words.
    let pairs = [
        write_pair::<0, W>(cell, content),
        write_pair::<2, W>(cell, content),
        write_pair::<4, W>(cell, content),
        write_pair::<6, W>(cell, content),
        write_pair::<8, W>(cell, content),
        write_pair::<10, W>(cell, content),
        write_pair::<12, W>(cell, content),
    ];
    let (first, second) =
        halves(end_hash(pairs.into_iter().fold(stable, u64::wrapping_add), stable));
    cell[LINE_WORDS].store(stable | second, Ordering::Release);
    cell[0].store(stable | flag | first, Ordering::Release);
}

/// Sets or clears the overflow bit of a cell and keeps its content. Only the table's writer may
/// call it.
pub(crate) fn set_overflow<W: Word>(cell: &Cell<W>, overflow: bool) {
    let word = cell[0].load(Ordering::Relaxed) & !OVERFLOW;
    cell[0].store(word | if overflow { OVERFLOW } else { 0 }, Ordering::Release);
}

/// Whether a key with this home may lie in the overflow area.
pub(crate) fn has_overflow<W: Word>(cell: &Cell<W>) -> bool {
    cell[0].load(Ordering::Relaxed) & OVERFLOW != 0
}

/// Reads a cell that the writer may be changing.
#[inline]
pub(crate) fn read<W: Word>(cell: &Cell<W>) -> Result<Content, Torn> {
    read_words(cell).map(|(words, _)| Content::from_words(&words))
}

/// Reads a cell like [`read`] and verifies both checksums, for readers in other processes.
#[inline]
pub(crate) fn read_verified<W: Word>(cell: &Cell<W>) -> Result<Content, Torn> {
    let (words, versions) = read_words(cell)?;
    verify(&words, versions)?;
    Ok(Content::from_words(&words))
}

/// Reads the entry of a key, if the cell holds that key. `verified` also checks the checksums.
#[inline]
pub(crate) fn read_entry<W: Word>(
    cell: &Cell<W>,
    key: &Key,
    verified: bool,
) -> Result<Option<Entry>, Torn> {
    let mut found = None;
    if read_with(cell, key, verified, |entry| found = Some(entry)) {
        return Ok(found);
    }
    read_entry_slow(cell, key, verified)
}

/// Completes [`read_entry`] for a cell that is being written or holds another key.
#[cold]
fn read_entry_slow<W: Word>(
    cell: &Cell<W>,
    key: &Key,
    verified: bool,
) -> Result<Option<Entry>, Torn> {
    let content = if verified { read_verified(cell)? } else { read(cell)? };
    Ok((content.key == *key).then_some(content.entry))
}

/// Passes the entry of a key to `take`, if the cell holds it and is stable. `false` does not mean
/// that the key is absent.
///
/// This function is always inlined, so that the words go directly from the cell to their
/// destination. The copies of nested `Option`s would take half of the time of a read.
#[inline(always)]
pub(crate) fn read_with<W: Word>(
    cell: &Cell<W>,
    key: &Key,
    verified: bool,
    take: impl FnOnce(Entry),
) -> bool {
    let before = cell[0].load(Ordering::Acquire);
    let held: [u64; 5] = core::array::from_fn(|at| cell[1 + at].load(Ordering::Relaxed));
    let differ = held.iter().zip(key.0).fold(before & 1, |all, (word, wanted)| all | word ^ wanted);
    if differ != 0 {
        return false;
    }
    let word = |at: usize| cell[at].load(Ordering::Relaxed);
    let v = [word(6), word(7), word(9), word(10), word(11), word(12), word(13), word(14)];
    let meta = word(15);
    let second = word(LINE_WORDS);
    W::fence(Ordering::Acquire);
    let after = cell[0].load(Ordering::Relaxed);
    let mut wrong = (after ^ before) & !OVERFLOW | (second ^ before) & SEQUENCE;
    if verified {
        let [a, b, c, d, e] = held;
        let words = [a, b, c, d, e, v[0], v[1], v[2], v[3], v[4], v[5], v[6], v[7], meta];
        let checksums = checksums(&words, before & SEQUENCE);
        wrong |= (before & CHECKSUM) ^ checksums.0 | (second & CHECKSUM) ^ checksums.1;
    }
    if wrong != 0 {
        return false;
    }
    let version = Version(meta >> 16);
    let slot = SlotId(meta as u16);
    take(Entry { value: Value(v), version, slot });
    true
}

/// Finds the entry of a key in copies of cells, which a network card has made. Returns the number
/// of its cell too. `None`: the key was in none of them.
///
/// A copy cannot be compared with a second look at the memory. So it counts only with correct
/// checksums.
pub(crate) fn find_in_copy<W: Word>(
    cells: &[Cell<W>],
    key: &Key,
) -> Result<Option<(u32, Entry)>, Torn> {
    let mut torn = None;
    for (number, cell) in (0..).zip(cells) {
        let word = |at: usize| cell[at].load(Ordering::Relaxed);
        if (0..key.0.len()).all(|at| word(1 + at) == key.0[at]) {
            match read_verified(cell) {
                Ok(content) => return Ok(Some((number, content.entry))),
                Err(error) => torn = Some(error),
            }
        } else if word(0) & 1 != 0 || (word(0) ^ word(LINE_WORDS)) & SEQUENCE != 0 {
            // The key may be in this cell before or after the write.
            torn = Some(Torn::BeingWritten);
        }
    }
    torn.map_or(Ok(None), Err)
}

#[inline]
fn verify(words: &[u64; PAYLOAD_WORDS], versions: [u64; 2]) -> Result<(), Torn> {
    let (first, second) = checksums(words, versions[0] & SEQUENCE);
    let wrong = (versions[0] & CHECKSUM) ^ first | (versions[1] & CHECKSUM) ^ second;
    if wrong == 0 { Ok(()) } else { Err(Torn::Checksum) }
}

#[inline]
fn read_words<W: Word>(cell: &Cell<W>) -> Result<([u64; PAYLOAD_WORDS], [u64; 2]), Torn> {
    let before = cell[0].load(Ordering::Acquire);
    if before & 1 != 0 {
        return Err(Torn::BeingWritten);
    }
    let mut words = [0; PAYLOAD_WORDS];
    for (word, from) in
        words.iter_mut().zip(cell[1..LINE_WORDS].iter().chain(&cell[LINE_WORDS + 1..]))
    {
        *word = from.load(Ordering::Relaxed);
    }
    let second = cell[LINE_WORDS].load(Ordering::Relaxed);
    W::fence(Ordering::Acquire);
    let after = cell[0].load(Ordering::Relaxed);
    // The overflow bit changes independently of the content.
    if (after ^ before) & !OVERFLOW != 0 || (second ^ before) & SEQUENCE != 0 {
        return Err(Torn::BeingWritten);
    }
    Ok((words, [before, second]))
}

/// The halves of the checksum, each at its position in the version word of its line.
#[inline]
const fn checksums(words: &[u64; PAYLOAD_WORDS], sequence: u64) -> (u64, u64) {
    halves(hash(words, sequence))
}

#[inline(always)]
const fn halves(hash: u64) -> (u64, u64) {
    let sum = hash ^ NEVER_WRITTEN;
    (sum & CHECKSUM, sum << CHECKSUM_BITS & CHECKSUM)
}

/// Hashes the payload of a cell with its sequence. The multiplications of pairs run in parallel.
#[inline]
const fn hash(words: &[u64; PAYLOAD_WORDS], sequence: u64) -> u64 {
    let mut sum = sequence;
    let mut at = 0;
    while at < PAYLOAD_WORDS {
        sum = sum.wrapping_add(hash_pair(at, [words[at], words[at + 1]]));
        at += 2;
    }
    end_hash(sum, sequence)
}

#[inline(always)]
const fn hash_pair(at: usize, [first, second]: [u64; 2]) -> u64 {
    fold(first ^ SECRETS[at], second ^ SECRETS[at + 1])
}

#[inline(always)]
const fn end_hash(sum: u64, sequence: u64) -> u64 {
    fold(sum ^ SECRETS[0], sequence ^ SECRETS[1])
}

const fn secrets() -> [u64; PAYLOAD_WORDS] {
    let mut secrets = [0; PAYLOAD_WORDS];
    let mut state = 0;
    let mut at = 0;
    while at < PAYLOAD_WORDS {
        secrets[at] = splitmix64(&mut state);
        at += 1;
    }
    secrets
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::sync::atomic::AtomicU64;

    fn content(seed: u64) -> Content {
        Content {
            key: Key([seed | 1; 5]),
            entry: Entry {
                value: Value([seed.wrapping_mul(3); 8]),
                version: Version(seed & VERSION_MAX),
                slot: SlotId(seed as u16),
            },
        }
    }

    fn cell() -> Cell<AtomicU64> {
        core::array::from_fn(|_| AtomicU64::new(0))
    }

    #[test]
    fn both_read_functions_return_the_written_content() {
        let cell = cell();
        assert_eq!(read_verified(&cell), Ok(Content::EMPTY));
        for seed in [1, 0x1234_5678_9abc_def0, u64::MAX] {
            write(&cell, &content(seed));
            assert_eq!(read(&cell), Ok(content(seed)));
            assert_eq!(read_verified(&cell), Ok(content(seed)));
            set_overflow(&cell, true);
            assert_eq!(cell[0].load(Ordering::Relaxed) & OVERFLOW, OVERFLOW);
            assert_eq!(read_verified(&cell), Ok(content(seed)));
        }
        write(&cell, &Content::EMPTY);
        assert_eq!(read_verified(&cell), Ok(Content::EMPTY));
        assert_eq!(cell[0].load(Ordering::Relaxed) & OVERFLOW, OVERFLOW, "it is the table's");
    }

    #[test]
    fn a_change_of_any_word_is_seen() {
        let cell = cell();
        write(&cell, &content(77));
        for (at, word) in cell.iter().enumerate() {
            for bit in 0..64 {
                let good = word.load(Ordering::Relaxed);
                word.store(good ^ 1 << bit, Ordering::Relaxed);
                // The overflow bits are not part of the content.
                let harmless = bit == 32 && at % LINE_WORDS == 0;
                assert_eq!(
                    read_verified(&cell) == Ok(content(77)),
                    harmless,
                    "word {at} bit {bit}"
                );
                word.store(good, Ordering::Relaxed);
            }
        }
    }

    #[test]
    fn a_cell_of_a_writer_that_died_is_unreadable_until_the_next_write() {
        let cell = cell();
        write(&cell, &content(5));
        cell[0].fetch_or(1, Ordering::Relaxed);
        assert_eq!(read(&cell), Err(Torn::BeingWritten));
        write(&cell, &content(6));
        assert_eq!(read_verified(&cell), Ok(content(6)));
    }
}
