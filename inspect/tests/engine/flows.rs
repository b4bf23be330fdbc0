//! What holds across the packets of a flow: flowbits, actions, the stored state, and limits.

use crate::reassembler::{Flow, packet, sids};
use crate::{engine, engine_of};
use nearstate_inspect::Direction::{ToClient, ToServer};
use nearstate_inspect::{Engine, FlowState, Scratch};

/// Returns an engine with a rule for each pair of action and options. Their numbers start at 1.
fn numbered(rules: impl IntoIterator<Item = (&'static str, impl AsRef<str>)>) -> Engine {
    let line = |((action, options), sid): ((_, _), u32)| {
        format!("{action} ip any any -> any any ({} sid:{sid};)\n", AsRef::as_ref(&options))
    };
    engine(&rules.into_iter().zip(1..).map(line).collect::<String>())
}

#[test]
fn threads_can_share_an_engine() {
    fn is_shared<T: Send + Sync + std::panic::RefUnwindSafe>() {}
    fn is_sent<T: Send>() {}
    is_shared::<Engine>();
    is_sent::<Scratch>();
}

#[test]
fn flowbits_connect_rules_and_outlive_their_rule_set() {
    let first = numbered([
        ("alert", r#"content:"one"; flowbits:isset,x|a;"#),
        ("alert", r#"content:"one"; flowbits:set,a; flowbits:noalert;"#),
    ]);
    let second = numbered([
        ("alert", r#"content:"two"; flowbits:isset,a; flowbits:toggle,a;"#),
        ("alert", r#"content:"three"; flowbits:isnotset,a;"#),
    ]);
    let mut flow = Flow::new();
    assert_eq!(flow.send(&first, ToServer, b"one"), [1]);
    assert_eq!(flow.send(&second, ToClient, b"three"), [0; 0]);
    assert_eq!(flow.send(&second, ToClient, b"two"), [1]);
    assert_eq!(flow.send(&second, ToClient, b"two three"), [2]);
}

#[test]
fn a_pass_hides_all_matches_of_its_stream_or_datagram() {
    let engine = numbered([("drop", r#"content:"a";"#), ("pass", r#"content:"b";"#)]);
    let mut flow = Flow::new();
    assert_eq!(flow.send(&engine, ToServer, b"ab"), [2]);
    assert!(flow.state.is_passed() && flow.send(&engine, ToClient, b"a").is_empty());
    let (mut flow, mut scratch) = (Flow::new(), engine.scratch());
    for (payload, sid) in [(&b"ab"[..], 2), (b"a", 1)] {
        let found = flow.inspect(&engine, &mut scratch, &packet(17, ToServer, payload), None);
        assert_eq!((sids(&found), found[0].is_of_flow), (vec![sid], false));
    }
}

#[test]
fn a_rule_of_addresses_matches_once_in_each_direction() {
    let (engine, mut flow) = (engine_of(""), Flow::new());
    let found =
        [ToServer, ToServer, ToClient, ToClient].map(|it| flow.send(&engine, it, b"a").len());
    assert_eq!(found, [1, 0, 1, 0]);
}

#[test]
fn a_flow_without_matches_keeps_its_state() {
    let (engine, mut flow) = (numbered([("alert", r#"content:"x"; depth:1;"#)]), Flow::new());
    for direction in [ToServer, ToClient] {
        flow.inspect(&engine, &mut engine.scratch(), &packet(17, direction, b"a"), None);
    }
    assert_eq!(flow.state, FlowState::default());
}

#[test]
fn depth_counts_from_the_start_of_a_turn() {
    let (engine, mut flow) = (engine_of(r#"content:"RUN x"; depth:5;"#), Flow::new());
    flow.send(&engine, ToServer, b"hello");
    flow.send(&engine, ToClient, b"ready");
    let found = [&b"RU"[..], b"N ", b"x", b"y"].map(|it| flow.send(&engine, ToServer, it).len());
    assert_eq!(found, [0, 0, 1, 0]);
}

#[test]
fn limits_are_reported_and_never_hide_a_drop() {
    let setters = (0..70).map(|bit| ("alert", format!(r#"content:"a"; flowbits:set,b{bit};"#)));
    let exploding = r#"content:"a"; within:900; "#.repeat(9) + r#"content:!"a"; within:900;"#;
    let last =
        [("alert", exploding + r#"pcre:"/b/R";"#), ("drop", r#"content:"a"; noalert;"#.into())];
    let engine = numbered(setters.chain(last));
    let (mut flow, mut scratch) = (Flow::new(), engine.scratch());
    let found = flow.inspect(&engine, &mut scratch, &packet(6, ToServer, &[b'a'; 999]), Some(0));
    assert_eq!((found.len(), found[0].rule.sid, found[0].is_silent), (64, 72, true));
    let limits: Vec<_> = scratch.limits_reached().collect();
    assert_eq!(limits, ["rule_steps", "packet_matches", "flow_flowbits"]);
    let mut stored = arrayvec::ArrayVec::new();
    flow.state.encode(&mut stored);
    assert!((0..stored.len()).all(|length| FlowState::decode(&stored[..length]).is_none()));
}

#[test]
fn each_of_many_requests_in_a_segment_matches() {
    let engine = engine_of(r#"http.uri; content:"/x";"#);
    let requests = b"GET /x HTTP/1.1\r\n\r\n".repeat(40);
    assert_eq!(Flow::new().send(&engine, ToServer, &requests).len(), 40);
}

#[test]
fn a_scratch_of_another_engine_is_replaced() {
    let mut scratch = engine("").scratch();
    let engine = engine_of(r#"pcre:"/a/";"#);
    assert_eq!(
        Flow::new().inspect(&engine, &mut scratch, &packet(6, ToServer, b"a"), Some(0)).len(),
        1
    );
}
