//! Mixing functions for hashes, and SplitMix64, a generator of reproducible random numbers.
//!
//! Stored data, simulation traces and test inputs depend on the results, so they never change. The
//! numbers are predictable: secrets must come from [`crate::host::world::random`].

/// The difference between two consecutive states of the generator.
const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Returns the next random number, and advances the generator's state. The first state is the seed.
#[inline]
pub const fn splitmix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(STEP);
    mix(*state)
}

/// Mixes a word: each bit of the result depends on each bit of the word. 0 stays 0.
#[inline]
#[must_use]
pub const fn mix(mut word: u64) -> u64 {
    word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ word >> 31
}

/// Mixes a word like [`mix`], and maps 0 to another number.
pub(crate) const fn mixed(word: u64) -> u64 {
    mix(word.wrapping_add(STEP))
}

/// Multiplies two words, and folds the halves of the product into one word.
#[inline]
pub(crate) const fn fold(a: u64, b: u64) -> u64 {
    let wide = a as u128 * b as u128;
    wide as u64 ^ (wide >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_are_the_published_ones() {
        // The first results of the reference implementation for the seed 1234567.
        let mut state = 1_234_567;
        let numbers = [(); 3].map(|()| splitmix64(&mut state));
        assert_eq!(
            numbers,
            [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423]
        );
        assert_eq!(mixed(1_234_567), numbers[0]);
    }
}
