//! Tests of intrusion prevention, with real pipes and a random node for each packet.

use crate::extension::{Fate, TestCluster};
use crate::functions::reassembly::STREAMS;
use crate::functions::reassembly::tests::{CLIENT, PASSES, SERVER, SIDES, Talk, name};
use crate::nf::state_key::KeyKind;
use crate::nf::test_store::end;
use crate::packet::headers::tcp::flags::{ACK, RST, SYN};
use crate::packet::{PacketBuilder, cutter};
use nearstate_inspect::Alert;
use nearstate_store::Doorbell;

const DROP: &str = "drop ip any any -> any any (msg:\"m\"; content:\"a bad \"; \
                    content:\"word\"; distance:0; sid:1;)";
const TEXT: &[u8] = b"some text with a bad and long word in it";
/// The end of the signature in the text.
const MATCH_END: usize = 34;
const NAT: &str =
    "nat = { addresses = ['198.19.0.0/28'], filtering = 'address-and-port-dependent' }";

fn start(functions: &str, tables: &str, rules: &[&str]) -> Talk {
    let rules: Vec<_> = rules.iter().map(|rule| format!("'{rule}'")).collect();
    Talk::new(functions, &format!("{tables}\nips.rules = [{}]", rules.join(", ")))
}

fn alerts(talk: &mut Talk) -> Vec<Alert> {
    talk.cluster.take_alerts()
}

fn sids(talk: &mut Talk) -> Vec<u32> {
    let mut sids: Vec<_> = alerts(talk).iter().map(|alert| alert.rule.sid).collect();
    sids.sort_unstable();
    sids
}

fn datagram(talk: &Talk, payload: &[u8]) -> PacketBuilder {
    let [source, destination] = talk.ends[CLIENT];
    PacketBuilder::udp(source, destination).payload(payload)
}

#[test]
fn a_signature_is_found_at_every_split_across_nodes_and_kills() {
    for (functions, tables, from) in
        [("'ips'", "", CLIENT), ("'firewall', 'nat', 'ips'", NAT, SERVER)]
    {
        let mut talk = start(functions, tables, &[DROP]);
        for (split, is_reversed) in
            (16..MATCH_END).flat_map(|split| [(split, false), (split, true)])
        {
            talk.connect();
            let mut parts = [(0, &TEXT[..split]), (split, &TEXT[split..])];
            parts.rotate_left(usize::from(is_reversed));
            assert_eq!(talk.data(from, parts[0].0, parts[0].1), PASSES);
            let node = talk.below(TestCluster::NODES);
            talk.cluster.kill(node);
            assert_eq!(talk.data(from, parts[1].0, parts[1].1), "signature", "{split}");
            let [alert] = &alerts(&mut talk)[..] else { panic!("one alert at {split}") };
            assert!(alert.is_blocked);
            // Rules see the address inside.
            assert!(
                [alert.source, alert.destination]
                    .iter()
                    .any(|it| it.ip().to_string() == "10.0.0.1")
            );
            assert_eq!(talk.data(from, TEXT.len(), "more"), "flow-blocked");
            assert_eq!(talk.send(1 - from, &talk.at(1 - from, 0).flags(RST)), PASSES);
        }
    }
}

#[test]
fn waiting_packets_leave_up_to_the_one_with_the_signature() {
    let mut talk = start("'ips'", "", &[DROP]);
    talk.connect();
    let byte =
        |at: usize| (1, SIDES[CLIENT], talk.at(CLIENT, at as u32).payload(&TEXT[at..=at]).build());
    let frames: Vec<_> = (0..TEXT.len()).map(byte).collect();
    let fates: Vec<_> = talk.cluster.send_all(&frames).iter().map(name).collect();
    assert_eq!(fates[..MATCH_END], [[PASSES; MATCH_END - 1].as_slice(), &["signature"]].concat());
    assert!(fates[MATCH_END..].iter().all(|fate| *fate == "flow-blocked"));
    assert_eq!(sids(&mut talk), [1]);
}

#[test]
fn a_long_frame_is_read_with_all_its_segments() {
    let mut talk = start("'ips'", "", &[DROP]);
    talk.connect();
    talk.cluster.set_tail_payload(&[b"-".repeat(50).as_slice(), TEXT].concat(), 7);
    assert_eq!(talk.data(CLIENT, 0, "a start"), "signature");
    assert_eq!(sids(&mut talk), [1]);
}

#[test]
fn data_in_a_syn_is_the_start_of_the_stream() {
    let mut talk = start("'ips'", "", &[DROP]);
    assert_eq!(
        talk.send(CLIENT, &talk.at(CLIENT, u32::MAX).flags(SYN).payload(&TEXT[..20])),
        PASSES
    );
    talk.shake_hands();
    assert_eq!(talk.data(CLIENT, 20, &TEXT[20..]), "signature");
}

#[test]
fn a_signature_in_fragments_is_found_in_any_order() {
    let mut talk = start("'firewall', 'ips'", "", &[DROP]);
    let mut ident = 0;
    for hosts in
        [["10.0.0.1:1000", "203.0.113.80:80"], ["[2001:db8::1]:1000", "[2001:db8:1::1]:80"]]
    {
        talk.ends[CLIENT] = hosts.map(end);
        for (order, is_tcp) in
            [[0, 1, 2], [2, 1, 0], [0, 2, 1]].into_iter().flat_map(|it| [(it, false), (it, true)])
        {
            for (text, dropped) in [(TEXT, 1), (&TEXT.to_ascii_uppercase()[..], 0)] {
                talk.connect();
                ident += 1;
                let whole =
                    if is_tcp { talk.at(CLIENT, 0).payload(text) } else { datagram(&talk, text) };
                let fragments = cutter::cut(&whole.ident(ident as u16).build(), ident, &[4, 5]);
                let frames =
                    order.map(|at| (talk.below(TestCluster::NODES), SIDES[CLIENT], &fragments[at]));
                let fates: Vec<_> = talk.cluster.send_all(&frames).iter().map(name).collect();
                assert_eq!(
                    fates.iter().filter(|it| **it == "signature").count(),
                    dropped,
                    "{fates:?}"
                );
                assert_eq!(
                    fates.iter().filter(|it| **it == PASSES).count(),
                    3 - dropped,
                    "{fates:?}"
                );
                assert_eq!(sids(&mut talk).len(), dropped);
            }
        }
    }
}

#[test]
fn a_released_flow_returns_to_the_fast_path_until_its_ports_are_used_again() {
    let pass = "pass tcp any any -> any any (content:\"trusted\"; sid:2;)";
    for (functions, tables) in
        [("'ips'", ""), ("'ips', 'nat'", NAT), ("'firewall', 'nat', 'ips'", NAT)]
    {
        let mut talk = start(
            functions,
            &format!("{tables}\nips.depth_bytes = 100\nips.depth_ends = 'flow'"),
            &[DROP, pass],
        );
        talk.connect();
        assert_eq!(talk.data(SERVER, 0, [b'-'; 100]), PASSES);
        assert!(!talk.is_cached(), "the client may still get other bytes");
        talk.acknowledge(CLIENT, 100);
        assert!(talk.is_cached(), "{functions}");
        assert_eq!(talk.cluster.entries(STREAMS.kind).is_empty(), functions.contains("firewall"));
        assert_eq!(talk.data(SERVER, 100, TEXT), PASSES);

        assert_eq!(talk.send(CLIENT, &talk.at(CLIENT, 0).flags(RST)), PASSES);
        talk.bases = [1_000, 2_000];
        talk.shake_hands();
        assert_eq!(talk.data(SERVER, 0, TEXT), "signature", "{functions}");

        talk.connect();
        assert_eq!(talk.data(CLIENT, 0, "trusted"), PASSES);
        assert!(talk.is_cached(), "{functions}");
        // The firewall has seen no end of that connection.
        talk.bases = [7_000, 8_000];
        talk.shake_hands();
        assert_eq!(talk.data(SERVER, 0, TEXT), "signature", "{functions}");
    }
}

#[test]
fn the_depth_releases_the_whole_flow_while_an_earlier_release_may_get_its_segments() {
    for level in [2, 3] {
        let mut talk = start("'ips'", "ips.depth_bytes = 100", &[DROP]);
        talk.cluster.chain().chain().set_level(level);
        talk.connect();
        assert_eq!(talk.data(SERVER, 0, [b'-'; 100]), PASSES);
        talk.acknowledge(CLIENT, 100);
        assert_eq!(talk.data(CLIENT, 0, TEXT), if level == 2 { PASSES } else { "signature" });
    }
}

#[test]
fn flowbits_and_messages_survive_their_nodes() {
    let rules = [
        "alert http any any -> any any (http.uri; content:\"/secret\"; \
         flowbits:set,asked; flowbits:noalert; sid:1;)",
        "reject http any any -> any any (flowbits:isset,asked; file.data; content:\"key\"; sid:2;)",
    ];
    let mut talk = start("'ips'", "", &rules);
    for (path, last) in [("/public", PASSES), ("/%73ecret", "signature")] {
        talk.connect();
        let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
        let response = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nke\r\n1\r\n";
        for (from, text) in [(CLIENT, request.as_str()), (SERVER, response)] {
            for (number, part) in text.as_bytes().chunks(9).enumerate() {
                assert_eq!(talk.data(from, 9 * number, part), PASSES);
                talk.kill_all();
            }
        }
        let fate = talk.fate(
            SERVER,
            &talk.at(SERVER, response.len() as u32).payload(b"y\r\n0\r\n\r\n").build(),
        );
        assert_eq!(name(&fate), last);
        assert_eq!(matches!(fate, Fate::Rejected(_, Some(_))), last != PASSES);
    }
    assert_eq!(sids(&mut talk), [2]);
}

#[test]
fn thresholds_count_the_matches_of_all_nodes() {
    let rule = |action, sid, option| {
        format!(
            "{action} udp any any -> any any (content:\"x{sid}\"; {option}, \
             track by_src, count 3, seconds 5; sid:{sid};)"
        )
    };
    let rules = [
        rule("alert", 1, "threshold: type limit"),
        rule("alert", 2, "threshold: type threshold"),
        rule("alert", 3, "threshold: type both"),
        rule("drop", 4, "detection_filter:").replace(":,", ":"),
    ];
    let mut talk = start("'ips'", "", &rules.each_ref().map(String::as_str));
    for _period in 0..2 {
        let fates: Vec<_> =
            (0..7).map(|_| talk.send(CLIENT, &datagram(&talk, b"x1 x2 x3 x4"))).collect();
        assert_eq!(fates, [[PASSES; 3].as_slice(), &["signature"; 4]].concat());
        assert_eq!(sids(&mut talk), [1, 1, 1, 2, 2, 3, 4, 4, 4, 4]);
        talk.cluster.advance_ms(20_000);
    }
}

#[test]
fn a_function_that_only_alerts_drops_and_changes_nothing() {
    let mut talk = start("'ips'", "ips.mode = 'alert-only'", &[DROP]);
    talk.connect();
    assert_eq!(talk.data(CLIENT, 0, TEXT), PASSES);
    assert_eq!(talk.data(CLIENT, 0, "other bytes"), PASSES);
    assert_eq!(talk.data(CLIENT, 1 << 30, "far"), PASSES);
    assert_eq!(alerts(&mut talk).iter().map(|it| it.is_blocked).collect::<Vec<_>>(), [false]);
}

#[test]
fn a_packet_waits_until_its_alert_is_written() {
    let rule = DROP.replace("drop", "alert");
    let mut talk = start("'ips'", "", &[&rule]);
    talk.connect();
    let frame = talk.at(CLIENT, 0).payload(TEXT).build();
    // This node's writer never confirms, like one that dies.
    let counters = talk.cluster.counters(0);
    counters.functions.alerts.attach(Doorbell::new().unwrap());
    assert_eq!(name(&talk.cluster.send(0, SIDES[CLIENT], &frame)), "store-unavailable");
    let unwritten: Vec<_> = counters.functions.alerts.take().map(|alert| alert.id).collect();
    assert_eq!(name(&talk.cluster.send(1, SIDES[CLIENT], &frame)), PASSES);
    assert_eq!(name(&talk.cluster.send(2, SIDES[CLIENT], &frame)), PASSES);
    assert_eq!(alerts(&mut talk).iter().map(|alert| alert.id).collect::<Vec<_>>(), unwritten);
    assert_eq!(unwritten.len(), 1);
}

#[test]
fn packets_that_the_receiver_ignores_neither_block_nor_free_a_flow() {
    let pass = "pass tcp any any -> any any (content:\"trusted\"; sid:2;)";
    let mut talk = start("'ips'", "", &[DROP, pass]);
    talk.connect();
    for ignored in [talk.at(CLIENT, u32::MAX - 100), talk.at(CLIENT, 9).flags(RST)] {
        assert_eq!(talk.send(CLIENT, &ignored.clone().payload(TEXT)), "signature");
        assert_eq!(talk.send(CLIENT, &ignored.payload(b"trusted")), PASSES);
    }
    assert_eq!(talk.data(CLIENT, 0, &TEXT[..20]), PASSES);
    assert_eq!(talk.data(CLIENT, 20, &TEXT[20..]), "signature");
    assert_eq!(talk.send(CLIENT, &talk.at(CLIENT, u32::MAX).flags(SYN)), PASSES);
    assert_eq!(talk.send(SERVER, &talk.at(SERVER, u32::MAX).flags(SYN | ACK)), "flow-blocked");
    assert_eq!(talk.data(CLIENT, 20, &TEXT[20..]), "flow-blocked");
}

#[test]
fn the_client_of_a_connection_without_its_start_is_guessed() {
    let rule = r#"alert tcp any any -> any any (flow:to_server; content:"x"; sid:1;)"#;
    let cases = [
        (8_871, 31_600, "GET /x", 1),
        (8_871, 31_600, "HTTP/1.1 x", 0),
        (80, 2_000, "x", 0),
        (8_080, 50_000, "x", 0),
    ];
    for (source, destination, text, count) in cases {
        let mut talk = start("'ips'", "", &[rule]);
        (talk.ends[CLIENT][0].port, talk.ends[CLIENT][1].port) = (source, destination);
        assert_eq!(talk.data(CLIENT, 0, text), PASSES);
        assert_eq!(sids(&mut talk).len(), count, "{source} {text}");
    }
}

#[test]
fn a_rule_for_fragments_matches_once_for_each_datagram() {
    let mut talk = start("'ips'", "", &["alert ip any any -> any any (fragbits:M; sid:1;)"]);
    let whole = datagram(&talk, TEXT).build();
    for frame in cutter::cut(&whole, 1, &[2, 4]).iter().chain([&whole]) {
        assert_eq!(name(&talk.fate(CLIENT, frame)), PASSES);
    }
    assert_eq!(sids(&mut talk), [1]);
}

#[test]
fn a_blocked_connection_frees_its_entries_as_after_a_reset() {
    let deferring = format!("{NAT}\nfirewall.check_handshake = false");
    for (tables, from) in [(NAT, CLIENT), (NAT, SERVER), (&deferring, CLIENT), (&deferring, SERVER)]
    {
        let mut talk = start("'firewall', 'nat', 'ips'", tables, &[DROP]);
        talk.connect();
        assert_eq!(talk.data(from, 0, TEXT), "signature");
        for _ in 0..3 {
            talk.cluster.advance_ms(200_000);
            assert_eq!(talk.data(CLIENT, 99, "more"), "flow-blocked");
        }
        talk.cluster.advance_ms(330_000);
        let kinds = [KeyKind::Firewall as u8, KeyKind::NatIn as u8, STREAMS.kind];
        assert_eq!(kinds.map(|kind| talk.cluster.entries(kind).len()), [0; 3], "{tables} {from}");
    }
}

#[test]
fn only_a_passed_connection_takes_its_icmp_errors_along() {
    let rules = [
        "pass tcp any any -> any any (content:\"ok\"; sid:1;)",
        "drop icmp any any -> any any (sid:2;)",
    ];
    for functions in ["'ips'", "'firewall', 'ips'"] {
        let mut talk = start(functions, "ips.depth_bytes = 2\nips.depth_ends = 'flow'", &rules);
        for (text, fate) in [("ok", PASSES), ("no", "signature")] {
            talk.connect();
            assert_eq!(talk.data(CLIENT, 0, text), PASSES);
            talk.acknowledge(SERVER, 2);
            let quoted = talk.at(CLIENT, 2).build();
            let error = PacketBuilder::icmp_error(end("192.0.2.1:0"), (3, 4), &quoted);
            assert_eq!(talk.send(SERVER, &error), fate, "{functions}");
        }
    }
}
