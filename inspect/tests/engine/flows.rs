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
fn second_tries_of_a_long_expression_count_by_their_bytes() {
    let payload = [&b"x"[..], &[b'a'; 1400], b"b", &[b'.'; 9000]].concat();
    for (options, is_limited) in [
        (r#"pcre:"/a+b/"; content:"x"; within:1;"#, true),
        (r#"content:"a"; pcre:"/x/R";"#, true),
        (r#"content:"a"; pcre:"/^x/R";"#, false),
    ] {
        let engine = engine_of(options);
        let mut scratch = engine.scratch();
        Flow::new().inspect(&engine, &mut scratch, &packet(6, ToServer, &payload), None);
        assert_eq!(scratch.limits_reached().eq(["rule_steps"]), is_limited, "{options}");
    }
}

#[test]
fn each_of_many_requests_in_a_segment_matches() {
    let engine = engine_of(r#"http.uri; content:"/x";"#);
    let requests = b"GET /x HTTP/1.1\r\n\r\n".repeat(40);
    assert_eq!(Flow::new().send(&engine, ToServer, &requests).len(), 40);
}

#[test]
fn distant_parts_in_a_body_match_once() {
    let engine = numbered([
        ("alert", r#"file.data; content:"one"; content:"two";"#),
        ("alert", r#"file.data; content:"one"; fast_pattern; content:"two"; distance:4000;"#),
        ("alert", r#"file.data; content:"on"; content:"e"; within:1;"#),
        ("alert", r#"file.data; content:"two";"#),
    ]);
    let mut scratch = engine.scratch();
    for (gap_bytes, rest_bytes) in [(5000, 0), (5000, 5000), (39_000, 30_000)] {
        let body = format!("one{}two{}", ".".repeat(gap_bytes), ".".repeat(rest_bytes));
        let upload = format!("--b\r\nA: filename=a\r\n\r\n{body}\r\n--b--\r\n");
        let multipart = "Content-Type: multipart/form-data; boundary=b";
        for rest in [
            format!("Content-Length: {}\n\n{body}", body.len()),
            format!("Transfer-Encoding: chunked\n\n{:x}\n{body}\n0\n\n", body.len()),
            format!("{multipart}\nContent-Length: {}\n\n{upload}", upload.len()),
        ] {
            let (request, mut flow) = (format!("POST / HTTP/1.1\n{rest}"), Flow::new());
            let mut found = Vec::new();
            for (index, segment) in request.as_bytes().chunks(1400).enumerate() {
                let (packet, at) = (packet(6, ToServer, segment), Some(index * 1400));
                found.extend(sids(&flow.inspect(&engine, &mut scratch, &packet, at)));
            }
            found.sort_unstable();
            assert_eq!(found, [1, 2, 3, 4], "{gap_bytes} {}", &rest[..20]);
        }
    }
}

#[test]
fn single_bytes_of_many_bodies_do_not_parse_their_large_heads_again() {
    let engine = numbered([
        ("alert", r#"http.uri; content:"/a-rare-path"; http.request_body; content:"z";"#),
        ("alert", r#"http.method; content:"POST"; http.request_body; content:"a";"#),
    ]);
    let filler = "v".repeat(55_000);
    let head = format!("POST /a-rare-path HTTP/1.1\nA: {filler}\nContent-Length: 99\n\n");
    let (mut flows, mut scratch) = ([(); 6].map(|()| Flow::new()), engine.scratch());
    let body = [vec![b'a'; 50], vec![b'z']].concat();
    let (mut at, mut found) = (0, Vec::new());
    for segment in [head.as_bytes()].into_iter().chain(body.chunks(1)) {
        for flow in &mut flows {
            let packet = packet(6, ToServer, segment);
            found.extend(sids(&flow.inspect(&engine, &mut scratch, &packet, Some(at))));
        }
        at += segment.len();
    }
    assert_eq!(found, [[2; 6], [1; 6]].concat());
    // An entry of the cache may displace another, but few do.
    let is_cheap = |flow: &&Flow| flow.read_bytes < 10 * head.len() as u64;
    assert!(flows.iter().filter(is_cheap).count() >= 3);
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
