//! Compares the search with the crate `aho-corasick`, with and without vector instructions.

use super::*;
use aho_corasick::{AhoCorasick, AhoCorasickKind};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Occurrence {
    pattern: u32,
    end: usize,
}

fn exact(bytes: &[u8]) -> Literal<'_> {
    Literal { bytes, is_caseless: false }
}

fn expected(patterns: &[Literal<'_>], haystack: &[u8]) -> Vec<Occurrence> {
    let oracle = AhoCorasick::builder()
        .kind(Some(AhoCorasickKind::NoncontiguousNFA))
        .ascii_case_insensitive(true)
        .build(patterns.iter().map(|pattern| pattern.bytes))
        .unwrap();
    let mut all: Vec<_> = oracle
        .find_overlapping_iter(haystack)
        .filter(|hit| {
            let pattern = patterns[hit.pattern().as_usize()];
            pattern.is_caseless || *pattern.bytes == haystack[hit.range()]
        })
        .map(|hit| Occurrence { pattern: hit.pattern().as_u32(), end: hit.end() })
        .collect();
    all.sort_unstable();
    // The oracle repeats some occurrences of caseless patterns.
    all.dedup();
    all
}

fn run(literals: &Literals, haystack: &[u8]) -> Vec<Occurrence> {
    let mut all = Vec::new();
    literals.find(haystack, |pattern, end| all.push(Occurrence { pattern, end }));
    // The sort is stable, so it does not hide a wrong order within a pattern.
    all.sort_by_key(|occurrence| occurrence.pattern);
    all
}

/// Returns the occurrences, on which the vector code and the portable code must agree.
fn found(patterns: &[Literal<'_>], haystack: &[u8]) -> Vec<Occurrence> {
    let literals = Literals::new(patterns);
    let all = run(&literals, haystack);
    #[cfg(target_arch = "x86_64")]
    {
        let mut portable = literals;
        portable.grams.iter_mut().for_each(|grams| grams.avx2 = None);
        portable.pairs.iter_mut().for_each(|pairs| pairs.avx2 = None);
        assert_eq!(run(&portable, haystack), all);
    }
    all
}

#[test]
fn nothing_is_found_without_patterns_or_without_bytes() {
    assert_eq!(found(&[], b"abc"), []);
    assert_eq!(found(&[exact(b"")], b"abc"), []);
    assert_eq!(found(&[exact(b"a"), exact(b"abcd")], b""), []);
}

#[test]
fn the_padding_around_a_haystack_does_not_match() {
    let patterns = [&b"\0a"[..], b"\0\0a", b"\0\0\0a", b"a\0", b"\0", b"\0\0\0\0"].map(exact);
    assert_eq!(found(&patterns, b"a"), []);
}

#[test]
fn each_length_is_found_at_each_position() {
    let haystack: Vec<u8> = (0..300_u32).map(|at| (at * at / 7 + at) as u8).collect();
    for len in (1..=26).chain([255]) {
        let patterns: Vec<_> = haystack.windows(len).map(exact).collect();
        let all = found(&patterns, &haystack);
        for (pattern, end) in (0..).zip(len..=haystack.len()) {
            assert!(all.binary_search(&Occurrence { pattern, end }).is_ok(), "{len} at {end}");
        }
    }
}

#[test]
fn only_letters_have_two_cases() {
    let haystack: Vec<u8> = (0..=u8::MAX).flat_map(|byte| [byte; 4]).collect();
    let pieces = haystack.chunks(4).flat_map(|run| [&run[..1], &run[..3], run]);
    let patterns: Vec<_> = pieces.map(|bytes| Literal { bytes, is_caseless: true }).collect();
    assert_eq!(found(&patterns, &haystack), expected(&patterns, &haystack));
}

#[test]
fn patterns_are_found_at_each_depth_of_a_run() {
    let haystack = [&b"xaA"[..], &[b'a'; 600], b"x", &[0; 600], b"x", &[0; 9]].concat();
    for len in [2, 4, 5, 10, 33, 254, 255, 300] {
        let pieces = [0, 1, 603, 604].map(|start| &haystack[start..start + len]);
        for bytes in pieces {
            let patterns = [Literal { bytes, is_caseless: true }, exact(bytes)];
            assert_eq!(found(&patterns, &haystack), expected(&patterns, &haystack), "{bytes:?}");
        }
    }
}

/// A search that tried each similar pattern at each byte would compare 80 million times.
#[test]
fn similar_patterns_do_not_slow_down_a_run_of_one_byte() {
    let run = [b'a'; 32];
    let common_end = |number: u32| [format!("{number}").as_bytes(), &run].concat();
    let other_case =
        |number: u32| (0..32).map(|bit| b'a' - 32 * (number >> bit & 1) as u8).collect();
    let texts: Vec<Vec<u8>> = (1..5000).flat_map(|n| [common_end(n), other_case(n)]).collect();
    let patterns: Vec<_> = texts.iter().map(|text| exact(text)).collect();
    let haystack = [&b"7"[..], &[b'a'; 8 << 10]].concat();
    assert_eq!(found(&patterns, &haystack), [Occurrence { pattern: 12, end: 33 }]);
    let text_bytes: usize = texts.iter().map(Vec::len).sum();
    assert!(Literals::new(&patterns).memory_bytes() < 3 * text_bytes);
}

/// Few different bytes make patterns overlap, repeat and end in each other.
fn haystacks() -> impl Strategy<Value = Vec<u8>> {
    let alphabets = select(vec![&b"aA"[..], b"aaaaaaab", b"aAbB\0 @`\xc1\xe1"]);
    prop_oneof![
        alphabets.prop_flat_map(|bytes| vec(select(bytes), 1..700)),
        vec(any::<u8>(), 1..700)
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 100,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_search_equals_the_oracle(
        haystack in haystacks(),
        pieces in vec((any::<Index>(), prop_oneof![1..6_usize, 1..40_usize, 1..256_usize]), 1..40),
        changes in vec((any::<Index>(), select(&[0, 0, 0x20, 1][..]), any::<bool>()), 40),
    ) {
        let mut texts = Vec::new();
        for ((start, len), (at, flipped, _)) in pieces.iter().zip(&changes) {
            let rest = &haystack[start.index(haystack.len())..];
            let mut text = rest[..rest.len().min(*len)].to_vec();
            *at.get_mut(&mut text) ^= flipped;
            texts.push(text);
        }
        let literal = |(bytes, &(_, _, is_caseless))| Literal { bytes, is_caseless };
        let patterns: Vec<_> = texts.iter().map(Vec::as_slice).zip(&changes).map(literal).collect();
        prop_assert_eq!(found(&patterns, &haystack), expected(&patterns, &haystack));
    }
}
