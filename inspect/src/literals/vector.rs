//! Runs both filters with AVX2, on 32 positions in each step.
//!
//! The marks equal those of the portable loops in `grams` and `pairs`.

#![allow(unsafe_code)]

use super::block::{BLOCK_BYTES, Block, FOLD, HISTORY_BYTES, Marks, STEP_BYTES};
use super::grams::{GRAM_BYTES, MULTIPLIER};
use super::pairs::PairTable;
use core::arch::x86_64::*;

/// Proves that the processor has AVX2.
#[derive(Clone, Copy)]
pub(super) struct Avx2(());

impl Avx2 {
    pub(super) fn detect() -> Option<Self> {
        is_x86_feature_detected!("avx2").then_some(Self(()))
    }

    /// Does the work of `Grams::mark`.
    #[inline]
    pub(super) fn mark_grams(
        self,
        entries: &[u64],
        block: &Block<'_>,
        carry: u64,
        marks: &mut Marks,
    ) -> u64 {
        // SAFETY: the processor has AVX2.
        unsafe { mark_grams(entries, block, carry, marks) }
    }

    /// Does the work of `Pairs::mark`. `earlier` is the entry of the pair before the block.
    #[inline]
    pub(super) fn mark_pairs(
        self,
        entries: &PairTable,
        block: &Block<'_>,
        earlier: u8,
        marks: &mut Marks,
    ) {
        // SAFETY: the processor has AVX2.
        unsafe { mark_pairs(entries, block, earlier, marks) }
    }
}

/// Each of the four lanes works on eight positions, and hands its late vetoes to the next lane.
#[target_feature(enable = "avx2")]
fn mark_grams(entries: &[u64], block: &Block<'_>, carry: u64, marks: &mut Marks) -> u64 {
    let unused_bits = _mm256_set1_epi32(32 - entries.len().ilog2().min(31) as i32);
    let mut carry = _mm256_set_epi64x(0, 0, 0, carry as i64);
    marks.positions = [0; _];
    for start in steps(block) {
        let (mut own, mut late) = (_mm256_setzero_si256(), _mm256_setzero_si256());
        for at in 0..8 {
            let bytes = load(block, HISTORY_BYTES + start + at + 1 - GRAM_BYTES);
            let grams = _mm256_or_si256(bytes, _mm256_set1_epi64x(FOLD as i64));
            let hashes = _mm256_mullo_epi32(grams, _mm256_set1_epi64x(MULTIPLIER.into()));
            let indexes = _mm256_srlv_epi32(hashes, unused_bits);
            // SAFETY: the upper half of each lane was multiplied by 0. The lower half has at most
            // as many bits left as the logarithm of the length, so each index is in `entries`.
            let vetoes = unsafe { _mm256_i64gather_epi64::<8>(entries.as_ptr().cast(), indexes) };
            let bits = 8 * at as i32;
            own = _mm256_or_si256(own, _mm256_sll_epi64(vetoes, _mm_cvtsi32_si128(bits)));
            late = _mm256_or_si256(late, _mm256_srl_epi64(vetoes, _mm_cvtsi32_si128(64 - bits)));
        }
        let rotated = _mm256_permute4x64_epi64::<0b10_01_00_11>(late);
        let vetoes = _mm256_or_si256(own, _mm256_blend_epi32::<0b11>(rotated, carry));
        carry = rotated;
        store(marks, start, _mm256_xor_si256(vetoes, _mm256_set1_epi8(-1)));
    }
    _mm256_extract_epi64::<0>(carry) as u64
}

/// Each of the eight lanes works on four positions.
#[target_feature(enable = "avx2")]
fn mark_pairs(entries: &PairTable, block: &Block<'_>, earlier: u8, marks: &mut Marks) {
    let mut before = _mm256_set1_epi8(earlier as i8);
    marks.positions = [0; _];
    for start in steps(block) {
        let mut own = _mm256_setzero_si256();
        for at in 0..4 {
            let bytes = load(block, HISTORY_BYTES + start + at - 1);
            let pairs = _mm256_and_si256(bytes, _mm256_set1_epi32(0xffff));
            // SAFETY: each index has 16 bits, and the table has four bytes from each such index.
            let words = unsafe { _mm256_i32gather_epi32::<1>(entries.as_ptr().cast(), pairs) };
            own = _mm256_or_si256(_mm256_srli_epi32::<8>(own), _mm256_slli_epi32::<24>(words));
        }
        let earlier = _mm256_alignr_epi8::<15>(own, _mm256_permute2x128_si256::<0x21>(before, own));
        let allowed = _mm256_and_si256(_mm256_srli_epi16::<4>(earlier), _mm256_set1_epi8(0xf));
        before = own;
        store(marks, start, _mm256_and_si256(own, allowed));
    }
}

#[inline]
fn steps(block: &Block<'_>) -> impl Iterator<Item = usize> {
    (0..block.len().min(BLOCK_BYTES).div_ceil(STEP_BYTES)).map(|step| step * STEP_BYTES)
}

#[inline]
#[target_feature(enable = "avx2")]
fn load(block: &Block<'_>, start: usize) -> __m256i {
    let bytes = &block.bytes[start..start + STEP_BYTES];
    // SAFETY: the slice has 32 bytes, and the load needs no alignment.
    unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) }
}

#[inline]
#[target_feature(enable = "avx2")]
fn store(marks: &mut Marks, start: usize, classes: __m256i) {
    let bytes = &mut marks.classes[start..start + STEP_BYTES];
    // SAFETY: the slice has 32 bytes, and the store needs no alignment.
    unsafe { _mm256_storeu_si256(bytes.as_mut_ptr().cast(), classes) };
    let empty = _mm256_movemask_epi8(_mm256_cmpeq_epi8(classes, _mm256_setzero_si256()));
    marks.positions[start / 64] |= u64::from(!empty as u32) << (start % 64);
}
