//! Counts the set bits of a word and finds the n-th one, without special processor instructions.

/// A 1 in each byte.
const BYTES: u64 = u64::from_le_bytes([1; 8]);

/// The positions of the set bits of each byte. A loop would end at a random time, which the
/// processor cannot predict.
static POSITIONS: [[u8; 8]; 256] = positions();

const fn positions() -> [[u8; 8]; 256] {
    let mut positions = [[0; 8]; 256];
    let mut byte = 0;
    while byte < positions.len() {
        let mut rest = byte;
        let mut rank = 0;
        while rest != 0 {
            positions[byte][rank] = rest.trailing_zeros() as u8;
            (rest, rank) = (rest & (rest - 1), rank + 1);
        }
        byte += 1;
    }
    positions
}

/// A word with the counts of its set bits.
#[derive(Clone, Copy, Debug)]
pub(super) struct CountedBits {
    word: u64,
    /// Each byte counts the set bits up to the end of that byte.
    sums: u64,
}

impl CountedBits {
    #[inline]
    pub(super) const fn new(word: u64) -> Self {
        let pairs = word.wrapping_sub(word >> 1 & (0x55 * BYTES));
        let nibbles = (pairs & (0x33 * BYTES)) + (pairs >> 2 & (0x33 * BYTES));
        Self { word, sums: ((nibbles + (nibbles >> 4)) & (0x0f * BYTES)).wrapping_mul(BYTES) }
    }

    /// Returns the number of set bits.
    #[inline]
    pub(super) const fn count(self) -> u64 {
        self.sums >> 56
    }

    /// Returns the position of the `nth` set bit, counted from 0. The bit must exist.
    #[inline]
    pub(super) fn nth(self, nth: u64) -> u32 {
        // The high bit stays set in each byte that ends before the wanted bit.
        let passed = (nth.wrapping_mul(BYTES) | (0x80 * BYTES)).wrapping_sub(self.sums);
        let skipped = (!passed & (0x80 * BYTES) | 1 << 63).trailing_zeros() / 8 * 8;
        let rank = nth.wrapping_sub(self.sums << 8 >> skipped) % 8;
        skipped + u32::from(POSITIONS[usize::from((self.word >> skipped) as u8)][rank as usize])
    }
}
