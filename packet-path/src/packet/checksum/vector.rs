//! Sums up long payloads with the widest vector instructions that pay off on this processor.
//!
//! One portable loop is compiled twice: for all processors of the architecture, and for AVX2.

#![allow(unsafe_code)]

use super::Sum;

/// Sums up many words.
#[inline(never)]
pub(super) fn sum(words: &[[u8; 8]]) -> Sum {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { sum_with_avx2(words) };
    }
    portable_sum(words)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn sum_with_avx2(words: &[[u8; 8]]) -> Sum {
    portable_sum(words)
}

/// Has no chain of carries, so that the compiler uses vector instructions. The sums of the upper
/// and of the lower halves cannot overflow.
#[inline(always)]
fn portable_sum(words: &[[u8; 8]]) -> Sum {
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    let (all, upper) = words.fold((0_u64, 0_u64), |(all, upper), word| {
        (all.wrapping_add(word), upper.wrapping_add(word >> 32))
    });
    Sum(all.wrapping_sub(upper << 32)).add(upper)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_sum_for_this_processor_equals_the_portable_one(
            words in vec(prop_oneof![any::<[u8; 8]>(), Just([0xff; 8])], 0..300),
        ) {
            prop_assert_eq!(sum(&words), portable_sum(&words));
        }
    }
}
