//! A signature is found exactly once, however its stream is cut, ordered and spread over nodes.

use crate::reassembler::{Flow, packet, sids};
use crate::{engine, engine_of};
use core::ops::Range;
use nearstate_inspect::Direction::ToServer;
use nearstate_inspect::{Engine, Match};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use std::sync::LazyLock;

/// The rules below 100 occur once in the stream, and the others never.
const RULES: &str = r#"
alert tcp any any -> any any (content:"needle"; sid:1;)
alert tcp any any -> any any (content:"A LONG signature, longer than a pattern"; nocase; sid:2;)
alert tcp any any -> any any (content:"first"; content:"z"; distance:300; within:20; sid:3;)
alert tcp any any -> any any (content:"z"; content:"needle"; sid:4;)
alert tcp any any -> any any (content:"key="; pcre:"/^\d{4}!/R"; sid:5;)
alert tcp any any -> any any (pcre:"/k.y=\d+!/"; sid:6;)
alert tcp any any -> any any (content:"key="; byte_test:4,=,1234,0,relative,string,dec; sid:7;)
alert tcp any any -> any any (content:"POST /up"; depth:8; sid:8;)
alert http any any -> any any (content:"POST"; sid:9;)
alert http any any -> any any (content:"needle"; sid:10;)
alert http any any -> any any (http.uri; content:"/up"; http.host; content:"box"; sid:11;)
alert http any any -> any any (http.request_body; content:"first"; content:"z"; sid:12;)
alert http any any -> any any (http.request_body; content:"begin"; depth:5; content:!"?"; sid:13;)
alert http any any -> any any (http.request_body; content:"finish"; endswith; sid:14;)
alert http any any -> any any (http.host; content:"box"; pcre:"/y=\d/P"; sid:15;)
alert http any any -> any any (http.request_body; content:"...."; sid:16;)
alert tcp any any -> any any (content:"needles"; sid:100;)
alert tcp any any -> any any (content:"z"; content:"first"; distance:0; sid:101;)
alert http any any -> any any (http.request_body; content:"begin"; content:!"needle"; sid:102;)
alert http any any -> any any (http.request_body; content:"needle"; endswith; sid:103;)
"#;

static ENGINE: LazyLock<Engine> = LazyLock::new(|| engine(RULES));

fn stream() -> Vec<u8> {
    let gap = |bytes| ".".repeat(bytes);
    let signatures = format!("first{}z needle key=1234!", gap(305));
    let long = "a long SIGNATURE, longer than a pattern";
    let body = format!("begin{}{signatures}{}{long}{}finish", gap(1200), gap(3000), gap(1100));
    format!("POST /up HTTP/1.1\r\nHost: box\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into()
}

/// Sends the segments. Each goes to one of two scratches, or to a fresh one.
fn matches(segments: &[Range<usize>], mut node: impl FnMut() -> u8) -> Vec<Match> {
    let (stream, mut flow) = (stream(), Flow::new());
    let mut scratches = [(); 3].map(|()| ENGINE.scratch());
    let mut found = Vec::new();
    for segment in segments {
        let node = usize::from(node());
        if node == 2 {
            scratches[node] = ENGINE.scratch();
        }
        let packet = packet(6, ToServer, &stream[segment.clone()]);
        found.extend(flow.inspect(&ENGINE, &mut scratches[node], &packet, Some(segment.start)));
    }
    found.sort_by_key(|found| found.rule.sid);
    found
}

fn check(found: &[Match]) {
    static WHOLE: LazyLock<Vec<Match>> =
        LazyLock::new(|| matches(core::slice::from_ref(&(0..stream().len())), || 0));
    assert_eq!(sids(found), (1..=16).collect::<Vec<_>>());
    assert_eq!(found, *WHOLE, "the offsets differ");
}

/// Cuts anywhere, and often in a signature.
fn segments() -> impl Strategy<Value = Vec<Range<usize>>> {
    let length = stream().len();
    let cut =
        prop_oneof![1..length, 1..70_usize, 1255..1270_usize, 1565..1595_usize, 4585..4635_usize];
    prop::collection::btree_set(cut, 0..24).prop_map(move |cuts| {
        let cuts: Vec<_> = [0].into_iter().chain(cuts).chain([length]).collect();
        cuts.windows(2).map(|pair| pair[0]..pair[1]).collect()
    })
}

proptest! {
    #![proptest_config(Config { cases: 48, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    #[test]
    fn any_split_and_order_finds_each_signature_once(
        segments in prop_oneof![segments(), segments().prop_shuffle()],
        nodes in prop::collection::vec(0..3_u8, 1..8),
    ) {
        let mut nodes = nodes.into_iter().cycle();
        check(&matches(&segments, || nodes.next().unwrap()));
    }
}

#[test]
fn single_bytes_find_each_signature_once_in_both_orders() {
    let length = stream().len();
    let cuts: Vec<_> =
        (0..70).chain(1250..1600).chain(4580..4640).chain(length - 9..=length).collect();
    let mut segments: Vec<_> = cuts.windows(2).map(|pair| pair[0]..pair[1]).collect();
    check(&matches(&segments, || 0));
    segments.reverse();
    check(&matches(&segments, || 0));
}

#[test]
fn a_second_occurrence_matches_again_and_a_longer_repeat_does_not() {
    for options in
        [r#"content:"abc";"#, r#"content:"a"; content:"c"; within:2;"#, r#"pcre:"/a.c/";"#]
    {
        let (engine, mut flow, stream) = (engine_of(options), Flow::new(), b"abc..abc..");
        let mut scratch = engine.scratch();
        let found = [0..3, 0..4, 4..6, 6..8, 8..10].map(|segment| {
            let packet = packet(6, ToServer, &stream[segment.clone()]);
            flow.inspect(&engine, &mut scratch, &packet, Some(segment.start)).len()
        });
        assert_eq!(found, [1, 0, 0, 1, 0], "{options}");
    }
}
