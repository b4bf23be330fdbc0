//! Files of rules: their layout, wrong and unsupported rules, and input that explodes.

use crate::reassembler::{Flow, packet};
use crate::{engine, parse};
use nearstate_inspect::{
    Action, Direction, Engine, RuleFile, RuleSet, RulesError, Threshold, ThresholdKind, Track,
    Variables,
};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

const HEADER: &str = "alert tcp any any -> any any ";

fn load(text: &str, variables: &Variables) -> Result<RuleSet, RulesError> {
    RuleSet::parse(&[RuleFile { name: "test.rules", text }], variables)
}

#[test]
fn a_rule_keeps_its_description() {
    let engine = engine(
        "\u{FEFF}# a comment \\\r\n\r\n  reject tcp any any -> any any (msg:\"a \\\"b\\\"\\; ü\"; \\\r\n\
         classtype:trojan-activity; reference:url,example.org/a; metadata:a b c, d e; gid:2; \\\n\
         detection_filter:track by_dst, count 3, seconds 9; sid:5; rev:6)\r\n\
         alert ip any any -> any any (priority:4; classtype:misc-attack; sid:7;)",
    );
    let rules: Vec<_> = engine.rules().collect();
    let [rule, other] = rules[..] else { panic!("{rules:?}") };
    assert_eq!((rule.gid, rule.sid, rule.rev, rule.action), (2, 5, 6, Action::Reject));
    assert_eq!((&*rule.message, rule.severity, other.severity), ("a \"b\"; ü", 1, 4));
    assert_eq!(rule.category, "A Network Trojan was detected");
    assert_eq!(rule.references, ["url,example.org/a"]);
    assert_eq!(rule.metadata, [("a".into(), "b c".into()), ("d".into(), "e".into())]);
    let filter = Threshold::new(ThresholdKind::DetectionFilter, Track::ByDestination, 3, 9);
    assert_eq!(rule.threshold, Some(filter));
}

#[test]
fn a_skipped_rule_has_its_place_and_reason() {
    let text = format!(
        "{HEADER}(sid:1; \\\n  msg:\"ü\"; lua:a;)\nalert tcp any 99999 -> any any (sid:2;)\n\
         {HEADER}(sid:3; rev:1;)\n{HEADER}(sid:3; rev:2;)\n{HEADER}(sid:3; rev:2;)\n{HEADER}(sid:4;"
    );
    let rules = parse(&text);
    let lines: Vec<_> = rules.skipped().iter().map(ToString::to_string).collect();
    let expected = [
        "test.rules:2:12: sid 1: the keyword `lua` is not supported",
        "test.rules:3:15: sid 2: expected a port or a range of ports, found `99999`",
        "test.rules:4:1: sid 3: the rule at test.rules:5 has the same sid",
        "test.rules:6:1: sid 3: the rule at test.rules:5 has the same sid",
        "test.rules:7:37: sid 4: expected `)` at the end",
    ];
    assert_eq!(lines, expected);
    assert_eq!(Engine::new(rules).rules().map(|rule| rule.rev).collect::<Vec<_>>(), [2]);
}

#[test]
fn wrong_and_unsupported_options_skip_their_rule() {
    let table = [
        (r#"content:abc;"#, true, "double quotes"),
        (r#"content:"";"#, true, "empty"),
        (r#"content:"|4|";"#, true, "hexadecimal"),
        (r#"content:"a" content:"b";"#, true, "missing `;`"),
        (r#"nocase;"#, true, "needs a content"),
        (r#"content:"abc"; depth:2;"#, true, "at least 3"),
        (r#"content:"a"; offset:1; within:2;"#, true, "or distance"),
        (r#"content:"a"; distance:n;"#, true, "byte_extract"),
        (r#"http.uri;"#, true, "nothing tests"),
        (r#"http.uri; content:"a"; flow:to_client;"#, true, "contradict"),
        (r#"byte_test:9,=,1,0;"#, true, "9 bytes"),
        (r#"threshold:type limit, count 1;"#, true, "track"),
        (r#"pcre:"/(a/";"#, true, "unclosed"),
        (r#"pcre:"/(a)\1/";"#, false, "backtracking"),
        (r#"pcre:"/a(?!b)/";"#, false, "backtracking"),
        (r#"pcre:"/a++/";"#, false, "backtracking"),
        (r#"pcre:"/((a{999}){999}){999}/";"#, false, "size"),
        (r#"tls.cert_subject; content:"a";"#, false, "tls.cert_subject"),
        (r#"byte_extract:1,0,n; http.uri; content:"a"; offset:n;"#, false, "another buffer"),
    ];
    for (options, is_syntax_error, reason) in table {
        let rules = parse(&format!("{HEADER}({options} sid:1;)"));
        let [skipped] = rules.skipped() else { panic!("{options} was loaded") };
        assert!(rules.is_empty() && skipped.reason.contains(reason), "{options} {skipped}");
        assert_eq!(skipped.is_syntax_error, is_syntax_error, "{options}");
    }
}

#[test]
fn too_much_text_is_refused() {
    let refusal = |text: String| load(&text, &Variables::default()).unwrap_err();
    assert!(matches!(refusal("a\n".repeat(1_000_000)), RulesError::TooManyRules { .. }));
    assert!(matches!(refusal("a".repeat(100_000_000)), RulesError::LineTooLong { line: 1, .. }));
    assert!(matches!(refusal("\\\n".repeat(100_000)), RulesError::LineTooLong { .. }));
    let rules = parse(&"a\n".repeat(10_001));
    assert_eq!((rules.skipped().len(), rules.skipped_total()), (10_000, 10_001));
}

#[test]
fn variables_cannot_explode() {
    let mut variables = Variables::default();
    assert!(variables.set("A", "10.0.0.300").is_err() && variables.set("A", "[80").is_err());
    variables.set("CIRCLE", "[1,$CIRCLE]").unwrap();
    variables.set("V0", "80").unwrap();
    variables.set("N0", "!80").unwrap();
    for level in 1..=12 {
        for name in ["V", "N"] {
            let members = vec![format!("${name}{}", level - 1); 10].join(",");
            variables.set(&format!("{name}{level}"), &members).unwrap();
        }
    }
    let with =
        |ports: &str| load(&format!("alert tcp any any -> any {ports} (sid:1;)"), &variables);
    assert_eq!([with("$V12").unwrap().len(), with("$N12").unwrap().len()], [1; 2]);
    for (ports, reason) in [("$CIRCLE", "circle"), (&"[".repeat(9999), "deeply"), ("$X", "`X`")] {
        assert!(with(ports).unwrap().skipped()[0].reason.contains(reason), "{reason}");
    }
}

proptest! {
    #![proptest_config(Config { cases: 512, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    #[test]
    fn a_damaged_rule_is_loaded_or_skipped(
        edits in prop::collection::vec((0..230_usize, "[ -?\\[-^{-}ü]{0,2}"), 1..3),
        payload in prop::collection::vec(prop_oneof![Just(b'a'), Just(b'9'), any::<u8>()], 0..24),
    ) {
        let rule = r#"drop ip [10.0.0.0/8,!::1] 1: <> any any (content:"a|61|"; offset:1; depth:9;
            byte_extract:1,0,n,relative; byte_jump:2,-1,string,post_offset -9; isdataat:!n,relative;
            pcre:"/^[a-c\x00]{0,2}$/Ri"; ttl:<9; sid:1;)"#;
        let mut chars: Vec<_> = rule.replace("\n            ", " ").chars().collect();
        for (at, text) in edits {
            let at = at % chars.len();
            chars.splice(at..=at, text.chars());
        }
        let rules = parse(&String::from_iter(chars));
        prop_assert!(rules.len() + rules.skipped_total() <= 1);
        let (engine, packet) = (Engine::new(rules), packet(6, Direction::ToServer, &payload));
        prop_assert!(Flow::new().inspect(&engine, &mut engine.scratch(), &packet, Some(0)).len() <= 1);
    }
}
