//! Checks the shares of keywords, and what the generator learns from samples.

use super::vocabulary::Source;
use super::*;
use proptest::collection::vec;
use proptest::prelude::*;

const QUESTION: &[u8] =
    b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x04Mail\x07company\x04test\0\0\x01\0\x01";
const HELLO: &[u8] =
    b"\x16\x03\x01\0\x20\x01\0\0\x1c\x03\x03\0\0\0\x0e\0\x0c\0\0\x09shop.test\0\x17";
const REQUEST: &[u8] = b"POST /orders/new HTTP/1.1\r\nHost: intra.test\r\n\r\narticle=lamp&count=2";

#[test]
fn the_rules_depend_only_on_the_arguments() {
    let rules = generate_rules(&[], 200, 1);
    assert_eq!(rules.lines().filter(|line| line.starts_with("alert ")).count(), 200);
    assert_eq!(rules, generate_rules(&[], 200, 1));
    assert_ne!(rules, generate_rules(&[], 200, 2));
    assert!(!rules.contains("Matching"));
}

#[test]
fn the_keywords_have_the_shares_of_a_real_rule_set() {
    let rules = generate_rules(&[], 4000, 1);
    let percent = |words: &[&str]| {
        rules.lines().filter(|line| words.iter().any(|word| line.contains(word))).count() / 40
    };
    assert!((31..=35).contains(&percent(&["dns.query", "tls.sni"])));
    assert!((22..=26).contains(&percent(&["_body;", "file.data"])));
    assert!((44..=48).contains(&percent(&["alert http "])));
    let others = "pcre flowbits threshold byte_test byte_jump isdataat dsize bsize urilen itype";
    for keyword in others.split(' ') {
        assert!(rules.contains(&format!(" {keyword}:")), "{keyword}");
    }
}

#[test]
fn samples_replace_the_built_in_texts() {
    let vocabulary = Vocabulary::new(&[QUESTION, HELLO, REQUEST]);
    for (source, text) in [
        (Source::Question, "mail.company.test"),
        (Source::ServerName, "shop.test"),
        (Source::Host, "intra.test"),
        (Source::Uri, "/orders/new"),
        (Source::RequestBody, "article=lamp&count=2"),
    ] {
        assert_eq!(vocabulary.texts(source), [text.as_bytes()]);
    }
}

#[test]
fn only_a_rare_text_gets_a_matching_rule() {
    let has_rule = |samples: &[&[u8]]| generate_rules(samples, 500, 1).contains("\"shop.test\"");
    assert!(has_rule(&[HELLO]));
    assert!(!has_rule(&[HELLO; DECOY_OCCURRENCES_MAX as usize + 1]));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn any_samples_give_lines_of_text(rest in vec(any::<u8>(), 0..200), cut in 0..40_usize) {
        let spoiled = |start: &[u8]| [&start[..cut.min(start.len())], &rest].concat();
        let samples = [QUESTION, HELLO, REQUEST].map(spoiled);
        let rules = generate_rules(&samples.each_ref().map(Vec::as_slice), 50, cut as u64);
        prop_assert_eq!(rules.lines().count(), 50);
        prop_assert!(rules.bytes().all(|byte| matches!(byte, b'\n' | b' '..=b'~')));
    }
}
