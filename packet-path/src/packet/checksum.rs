//! The Internet checksum (RFC 1071): over bytes, over pseudo headers, and updates (RFC 1624).
//!
//! A one's complement sum depends neither on the byte order of its words nor on their width, if
//! carries are added again (RFC 1071 section 2 (B), (C)). So the code adds little-endian words of
//! eight bytes, and converts only the folded result to network order.

mod vector;

use crate::packet::integers::{get_array, get_u16};
use core::hint::cold_path;

/// Number of words from which vector instructions are faster.
const LONG_WORDS: usize = 16;
/// Bytes that are summed up without a loop: the datagram of a shortest frame, or a TCP header with
/// timestamps.
const BLOCK_BYTES: usize = 32;
/// A block of ones and a block of zeros. The block that starts `n` bytes before the middle keeps
/// the first `n` bytes of another one.
static MASKS: [[u8; BLOCK_BYTES]; 2] = [[0xff; BLOCK_BYTES], [0; BLOCK_BYTES]];

/// An unfinished one's complement sum of 64 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum(u64);

impl Sum {
    /// The empty sum.
    pub const ZERO: Self = Self(0);

    /// Sums up bytes.
    #[inline]
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self::ZERO.bytes(bytes)
    }

    /// Adds a little-endian word and its carry.
    #[inline(always)]
    const fn add(self, word: u64) -> Self {
        let (sum, carry) = self.0.overflowing_add(word);
        Self(sum.wrapping_add(carry as u64))
    }

    /// Adds bytes. An odd last byte is padded with zero, so only the last part may have an odd
    /// length.
    #[inline]
    #[must_use]
    pub fn bytes(self, bytes: &[u8]) -> Self {
        let (words, rest) = bytes.as_chunks::<8>();
        let total = if words.len() >= LONG_WORDS {
            self.plus(vector::sum(words))
        } else {
            words.iter().fold(self, |sum, word| sum.add(u64::from_le_bytes(*word)))
        };
        match (rest.len(), bytes.last_chunk::<8>()) {
            (0, _) => total,
            // The sum already has some of the last eight bytes. The shift removes them.
            (left, Some(last)) => total.add(u64::from_le_bytes(*last) >> (64 - 8 * left)),
            (_, None) => {
                total.add(rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)))
            }
        }
    }

    /// Adds little-endian words in one chain of carries.
    #[inline(always)]
    pub(crate) fn words<const N: usize>(self, words: [u64; N]) -> Self {
        let add = |(sum, carry): (u64, bool), word| sum.carrying_add(word, carry);
        let (sum, carry) = words.into_iter().fold((self.0, false), add);
        // The chain begins without a carry, so it cannot end with both a carry and the largest sum.
        Self(sum.wrapping_add(carry.into()))
    }

    /// Adds a 16-bit word in host order.
    #[inline]
    #[must_use]
    pub const fn word(self, word: u16) -> Self {
        self.add(word.swap_bytes() as u64)
    }

    /// Adds both 16-bit words of a number in host order.
    #[inline]
    pub(crate) const fn number(self, number: u32) -> Self {
        // In this arithmetic a shift by eight bits exchanges the bytes of each word.
        self.add((number as u64) << 8)
    }

    /// Adds another sum.
    #[inline]
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        self.add(other.0)
    }

    /// Adds the difference between `old` and `new`: `~m + m'` of RFC 1624.
    #[inline]
    #[must_use]
    pub fn change<const N: usize>(self, old: &[u8; N], new: &[u8; N]) -> Self {
        const { assert!(N.is_multiple_of(4), "addresses are whole words of four bytes") };
        let (old, old_rest) = old.as_chunks::<8>();
        let (new, new_rest) = new.as_chunks::<8>();
        let words = old.iter().zip(new).fold(self, |sum, (old, new)| {
            sum.add(!u64::from_le_bytes(*old)).add(u64::from_le_bytes(*new))
        });
        match (old_rest.first_chunk(), new_rest.first_chunk()) {
            (Some(old), Some(new)) => {
                let old = u32::from_le_bytes(*old);
                let new = u32::from_le_bytes(*new);
                words.add(u64::from(!old)).add(u64::from(new))
            }
            _ => words,
        }
    }

    /// Adds the difference between two 16-bit words in host order.
    #[inline]
    #[must_use]
    pub const fn change_word(self, old: u16, new: u16) -> Self {
        self.word(!old).word(new)
    }

    /// Folds the sum to 16 bits, in host order.
    #[inline]
    #[must_use]
    pub const fn fold(self) -> u16 {
        // Each step adds the upper half to the lower one, and then the carry.
        let (half, carry) = (self.0 as u32).overflowing_add((self.0 >> 32) as u32);
        let half = half.wrapping_add(carry as u32);
        let (sum, carry) = (half as u16).overflowing_add((half >> 16) as u16);
        sum.wrapping_add(carry as u16).swap_bytes()
    }

    /// Returns the checksum, which is the complement of the sum.
    #[inline]
    #[must_use]
    pub const fn checksum(self) -> u16 {
        !self.fold()
    }

    /// Returns whether the sum is that of bytes with a correct checksum.
    #[inline]
    #[must_use]
    pub const fn is_valid(self) -> bool {
        // Folding keeps the remainder by 0xffff, so the sum must be a multiple of that, but not 0.
        // A multiplication by MULTIPLES maps just these to the numbers -1 to -MULTIPLES, because
        // MULTIPLES * 0xffff is -1.
        const MULTIPLES: u64 = u64::MAX / 0xffff;
        self.0.wrapping_mul(MULTIPLES) >= MULTIPLES.wrapping_neg()
    }

    /// Applies the difference in this sum to a checksum: RFC 1624 equation 3, `HC' = ~(~HC + ~m +
    /// m')`.
    #[inline]
    #[must_use]
    pub const fn updated(self, checksum: u16) -> u16 {
        self.word(!checksum).checksum()
    }
}

/// Sums up the pseudo header for checksums of TCP, UDP and ICMPv6 (RFC 9293 section 3.1, RFC 8200
/// section 8.1). The addresses have both 4 or both 16 bytes.
#[inline]
#[must_use]
pub fn pseudo_header(source: &[u8], destination: &[u8], protocol: u8, length: usize) -> Sum {
    Sum::of(source).bytes(destination).plus(pseudo_tail(protocol, length))
}

/// Sums up the protocol and the length in a pseudo header.
#[inline]
pub(crate) const fn pseudo_tail(protocol: u8, length: usize) -> Sum {
    Sum::ZERO.number((length as u32).wrapping_add(protocol as u32))
}

/// Sums up a segment or datagram in the first `len` bytes of a buffer, and its pseudo header.
/// `addresses` is the sum of both addresses.
#[inline(always)]
pub(crate) fn transport_sum(addresses: Sum, protocol: u8, buffer: &[u8], len: usize) -> Sum {
    let tail = pseudo_tail(protocol, len);
    match buffer.first_chunk::<BLOCK_BYTES>() {
        Some(block) if (8..=BLOCK_BYTES).contains(&len) => {
            let mask = &MASKS.as_flattened()[BLOCK_BYTES - len..];
            let word = |bytes, at| u64::from_le_bytes(get_array(bytes, at));
            let kept = |at| word(block, at) & word(mask, at);
            addresses.words([tail.0, word(block, 0), kept(8), kept(16), kept(24)])
        }
        _ => {
            cold_path();
            add_in_loop(addresses.plus(tail), &buffer[..len])
        }
    }
}

/// A separate function, so that its loop does not take the registers of the loop over a burst.
#[inline(never)]
fn add_in_loop(sum: Sum, bytes: &[u8]) -> Sum {
    sum.bytes(bytes)
}

/// Applies a difference to the checksum at `at`.
#[inline]
pub(crate) fn update_at(bytes: &mut [u8], at: usize, difference: Sum) {
    let updated = difference.updated(get_u16(bytes, at));
    bytes[at..at + 2].copy_from_slice(&updated.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Computes RFC 1071 word by word, as a reference.
    fn reference(bytes: &[u8]) -> u16 {
        let mut sum = 0u32;
        for pair in bytes.chunks(2) {
            sum += u32::from(pair[0]) << 8 | pair.get(1).map_or(0, |low| u32::from(*low));
            sum = (sum & 0xffff) + (sum >> 16);
        }
        sum as u16
    }

    #[test]
    fn just_the_positive_multiples_of_0xffff_are_valid() {
        let multiples = [0, 1, 2, 0xffff, 1 << 32, u64::MAX / 0xffff].map(|factor| factor * 0xffff);
        for sum in multiples.into_iter().flat_map(|at| [at.wrapping_sub(1), at, at.wrapping_add(1)])
        {
            assert_eq!(Sum(sum).is_valid(), sum != 0 && sum % 0xffff == 0, "{sum:#x}");
        }
    }

    #[test]
    fn the_example_of_rfc_1071_section_3() {
        let sum = Sum::of(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]);
        assert_eq!(sum.fold(), 0xddf2);
        assert_eq!(sum.checksum(), !0xddf2);
    }

    #[test]
    fn the_example_of_rfc_1624_section_4() {
        // HC = 0xdd2f, m = 0x5555, m' = 0x3285: equation 3 gives 0x0000, not 0xffff.
        assert_eq!(Sum::ZERO.change_word(0x5555, 0x3285).updated(0xdd2f), 0x0000);
    }

    proptest! {
        #[test]
        fn sums_of_wide_words_equal_the_reference(
            bytes in proptest::collection::vec(any::<u8>(), 0..2000),
        ) {
            prop_assert_eq!(Sum::of(&bytes).fold(), reference(&bytes));
        }

        #[test]
        fn the_sum_of_a_transport_ignores_the_rest_of_its_buffer(
            buffer in proptest::collection::vec(prop_oneof![any::<u8>(), Just(0xff)], 0..70),
            before in prop_oneof![any::<u64>(), Just(u64::MAX)],
        ) {
            for len in 0..=buffer.len() {
                let expected = Sum(before).plus(pseudo_tail(17, len)).bytes(&buffer[..len]).fold();
                prop_assert_eq!(transport_sum(Sum(before), 17, &buffer, len).fold(), expected);
            }
        }

        #[test]
        fn sums_of_parts_with_even_lengths_add_up(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
            cut in 0usize..100,
        ) {
            let cut = (cut * 2).min(bytes.len() & !1);
            let (left, right) = bytes.split_at(cut);
            prop_assert_eq!(Sum::of(left).plus(Sum::of(right)).fold(), reference(&bytes));
        }

        #[test]
        fn an_incremental_update_equals_a_full_computation(
            mut bytes in proptest::collection::vec(any::<u8>(), 20..60),
            new in any::<[u8; 4]>(),
            at in 0usize..8,
        ) {
            bytes[0] |= 1; // A header is never all zero: then ~HC is never -0.
            let at = 2 + at * 2;
            let before = Sum::of(&bytes).checksum();
            let difference = Sum::ZERO.change(bytes[at..].first_chunk().unwrap(), &new);
            bytes[at..at + 4].copy_from_slice(&new);
            prop_assert_eq!(difference.updated(before), Sum::of(&bytes).checksum());
        }
    }
}
