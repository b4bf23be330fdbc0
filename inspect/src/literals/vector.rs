//! Runs both filters with AVX2, on 32 positions in each step.
//!
//! The marks equal those of the portable loops in `grams` and `pairs`. Tables are read with
//! plain loads, because the microcode of many processors makes a gather several times slower.

#![allow(unsafe_code)]

use super::block::{BLOCK_BYTES, Block, FOLD, HISTORY_BYTES, Marks};
use super::grams::{GRAM_BYTES, MULTIPLIER};
use super::pairs::PairTable;
use core::arch::x86_64::*;
use core::hint::black_box;

/// The bytes that the filters mark in one step.
const STEP_BYTES: usize = 32;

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
        // Row `r` has the indexes of the positions `r`, `r + 4`, `r + 8` and so on.
        let rows: [[u32; 8]; 4] = core::array::from_fn(|row| {
            let bytes = load(&block.bytes, HISTORY_BYTES + start + row + 1 - GRAM_BYTES);
            let grams = _mm256_or_si256(bytes, _mm256_set1_epi64x(FOLD as i64));
            let hashes = _mm256_mullo_epi32(grams, _mm256_set1_epi32(MULTIPLIER as i32));
            // SAFETY: both types have 32 bytes, and all their values are valid.
            unsafe { core::mem::transmute(_mm256_srlv_epi32(hashes, unused_bits)) }
        });
        // Loads from memory are cheaper than the extraction from registers.
        let rows = black_box(&rows);
        let entry = |at: usize| {
            // SAFETY: an index has at most as many bits left as the logarithm of the length.
            unsafe { *entries.get_unchecked(rows[at % 4][at / 4] as usize) as i64 }
        };
        let mut own = _mm256_setzero_si256();
        let mut late = _mm256_setzero_si256();
        for at in 0..8 {
            let vetoes =
                _mm256_setr_epi64x(entry(at), entry(at + 8), entry(at + 16), entry(at + 24));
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

/// Looks up all entries first, and then joins each with the one before.
#[target_feature(enable = "avx2")]
fn mark_pairs(entries: &PairTable, block: &Block<'_>, earlier: u8, marks: &mut Marks) {
    for start in steps(block) {
        for (at, class) in (start..).zip(&mut marks.classes[start..start + STEP_BYTES]) {
            let pair = u16::from_le_bytes(*block.last(at as u8));
            *class = entries[usize::from(pair)];
        }
    }
    let mut before = _mm256_set1_epi8(earlier as i8);
    marks.positions = [0; _];
    for start in steps(block) {
        let own = load(&marks.classes, start);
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
fn load(bytes: &[u8], start: usize) -> __m256i {
    let bytes = &bytes[start..start + STEP_BYTES];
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
