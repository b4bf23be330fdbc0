//! Firewall rules with `domain`.

use crate::signatures::scattered;
use crate::talks::{BAD, GOOD, SERVER, Talk};
use crate::{Dice, Gateway};
use nearstate_inspect::samples::*;
use nearstate_packet_path::Event;
use nearstate_packet_path::config::cluster_document::ClusterDocument;
use nearstate_packet_path::extension::{Fate, TestCluster};
use nearstate_packet_path::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use nearstate_packet_path::packet::{PacketBuilder, parse};
use nearstate_placement::Side;

const ALLOW_LIST: &str = "'allow out tcp,udp domain @web name web', 'deny out any name rest'";
const DENY_LIST: &str = "'deny out tcp,udp domain .example.net'";
const ALLOWED: &str = "tls large-tls ipv6-tls quic large-quic http large-http http2";

fn chain(rules: &str, keys: &str) -> String {
    let ips = if keys.contains("ips") { "'ips'" } else { "" };
    format!(
        "functions = ['firewall', {ips}]\nfirewall.rules = [{rules}]\n{keys}\n[[chain.set]]\n\
         name = 'web'\ndomains = true\nelements = ['*.Example.com.', 'xn--bcher-kva.test']\n\
         except = ['.secret.example.com']"
    )
}

fn gateway(rules: &str, keys: &str) -> Gateway {
    Gateway::new(&chain(rules, keys))
}

#[test]
fn an_allow_list_passes_only_its_domains_beside_other_features() {
    for keys in
        ["", "firewall.check_handshake = false", "firewall.tcp_window = {}", "ips.log = ['quic']"]
    {
        let mut gateway = gateway(ALLOW_LIST, keys);
        assert_eq!(gateway.allowed(), ALLOWED, "{keys}");
    }
    assert_eq!(gateway("'reject out tcp,udp domain not @web'", "").allowed(), ALLOWED);
}

#[test]
fn flows_without_a_domain_follow_the_next_rule() {
    let allowed = gateway(DENY_LIST, "").allowed().replace("late-tls ", "").replace("dns ", "");
    assert_eq!(
        allowed,
        format!("{ALLOWED} {BAD} {BAD} nameless-tls ssh smtp unknown-tcp unknown-udp")
    );
    assert_eq!(gateway(&format!("{DENY_LIST}, 'deny out any'"), "").progress(&Talk::unknown(9)), 0);
}

#[test]
fn no_forbidden_domain_passes_in_any_pieces() {
    for rules in [ALLOW_LIST, DENY_LIST] {
        let mut gateway = gateway(rules, "");
        assert!(scattered(GOOD).iter().all(|talk| gateway.passes(talk)));
        for mut talk in scattered(BAD) {
            talk.turns.truncate(1);
            let is_http_1 = talk.turns[0].concat().starts_with(b"GET ");
            let earliest = if is_http_1 { 2 } else { talk.len() - 1 };
            assert!((earliest..talk.len()).contains(&gateway.progress(&talk)));
        }
    }
}

#[test]
fn a_denied_server_gets_no_segment_behind_the_line_with_its_name() {
    let mut gateway = gateway(ALLOW_LIST, "");
    for bytes in [7, 1400] {
        let talk = |name| {
            let head = format!("GET / HTTP/1.1\r\nhOST: {name}\r\nCookie: {:3000}\r\n\r\n", 1);
            Talk::tcp(80, &[head.as_bytes(), RESPONSE]).in_segments(bytes)
        };
        assert!(gateway.passes(&talk(GOOD)));
        let before_end_of_line = "GET / HTTP/1.1\r\nhOST: \r".len() + BAD.len();
        assert_eq!(gateway.progress(&talk(BAD)), 2 + before_end_of_line / bytes);
    }
}

#[test]
fn spellings_of_a_name_count_as_that_name() {
    let mut gateway = gateway(ALLOW_LIST, "");
    let allowed =
        ["WWW.Example.COM", "a.b.example.com.", "a.example.com:8080", "xn--bcher-kva.test"];
    let denied = [
        "example.com",
        "badexample.com",
        "a.secret.example.com",
        "203.0.113.7",
        "bücher.test",
        "a.test\0.example.com",
        "a.example.com:1@a.test",
    ];
    for name in allowed.into_iter().chain(denied) {
        for talk in [Talk::tls(&[name], 0), Talk::http([name; 2], 0), Talk::http2(name, None)] {
            assert_eq!(gateway.passes(&talk), allowed.contains(&name), "{name}");
        }
    }
}

#[test]
fn an_encrypted_hello_is_judged_by_its_outer_name() {
    let mut gateway = gateway(ALLOW_LIST, "");
    for (outer, inner) in [(GOOD, BAD), (BAD, GOOD)] {
        // The extension takes the place of the padding. A readable payload must not count either.
        let payload = hello(&[inner], 0);
        let content = [&[0, 0, 1, 0, 1, 7, 0, 0, 0, payload.len() as u8], &payload[..]].concat();
        let mut message = hello(&[outer], content.len());
        let at = message.windows(4).position(|it| it == [0, 21, 0, content.len() as u8]).unwrap();
        message[at..][..2].copy_from_slice(&[0xfe, 0x0d]);
        message[at + 4..][..content.len()].copy_from_slice(&content);
        let talk = Talk::tcp(443, &[&records(22, &message), &server_hello()]);
        assert_eq!(gateway.passes(&talk), outer == GOOD);
    }
}

#[test]
fn late_copies_of_the_handshake_leave_a_connection_allowed_but_another_answer_does_not() {
    for keys in ["", "firewall.check_handshake = false", "ips.log = ['tls']"] {
        let mut gateway = gateway(ALLOW_LIST, keys);
        let talk = Talk::tcp(443, &[&records(22, &hello(&[GOOD], 0)), &server_hello(), b"a", b"b"]);
        let all = talk.frames(9);
        let mut passes = |side, frame: &[u8]| matches!(gateway.send(side, frame), Fate::Left(..));
        let late = all[..2].iter().chain(all.iter().rev().take(3));
        assert!(all.iter().chain(late).all(|it| passes(it.side, &it.frame)), "{keys}");

        let answer = talk.packet(1, 9).flags(SYN | ACK).seq(8999).ack(1000);
        let restarts = passes(all[0].side, &all[0].frame) && passes(all[1].side, &answer.build());
        // Inspection that still follows the connection refuses the other answer itself.
        assert_eq!(restarts, !keys.contains("ips"), "{keys}");
        let next = talk.packet(0, 9).flags(ACK).seq(1000).ack(9000);
        assert!(!passes(all[0].side, &next.payload(&records(22, &hello(&[BAD], 0))).build()));
    }
}

#[test]
fn a_second_name_is_judged_too() {
    let mut retry = server_hello();
    retry[11..19].copy_from_slice(b"\xcf\x21\xad\x74\xe5\x9a\x61\x11");
    for rules in [ALLOW_LIST, DENY_LIST] {
        let mut gateway = gateway(rules, "");
        for name in [GOOD, BAD] {
            let [one, two] = [GOOD, name].map(|it| records(22, &hello(&[it], 0)));
            let absolute = format!("GET http://{GOOD}/ HTTP/1.1\r\nHost: {name}\r\n\r\n");
            let upgrade = get(&format!("{GOOD}\r\nUpgrade: websocket"), 0);
            let fields =
                [&get2(1, Some(GOOD), "/")[9..], b"\x0f\x17\x0f", name.as_bytes()].concat();
            let talks = [
                Talk::tls(&[GOOD, name], 0),
                Talk::tcp(443, &[&one, &retry, &two]),
                Talk::tcp(80, &[absolute.as_bytes()]),
                Talk::tcp(80, &[&[get(GOOD, 0), get(name, 0)].concat()]),
                Talk::tcp(80, &[&upgrade, RESPONSE, &get(name, 0)]),
                Talk::tcp(80, &[&[preface(), frame(1, 5, 1, &fields)].concat()]),
            ];
            assert_eq!(talks.map(|it| gateway.passes(&it)), [name == GOOD; 6], "{rules}");
        }
        assert!(!gateway.passes(&Talk::tcp(80, &[&get(&format!("{GOOD}:80\r\nHost: {BAD}"), 0)])));
        assert!(!gateway.passes(&Talk::http([GOOD; 2], 70_000)));
    }
}

#[test]
fn tls_and_quic_return_to_the_flow_cache_and_each_flow_counts_once() {
    let mut cluster = gateway(ALLOW_LIST, "").cluster;
    let talks = [
        Talk::tls(&[GOOD], 1600),
        Talk::quic(GOOD, 1600),
        Talk::http([GOOD; 2], 0),
        Talk::tls(&[BAD], 0),
    ];
    for (port, talk) in (1..).zip(talks) {
        let all = talk.frames(port);
        all.iter().for_each(|it| drop(cluster.send(2, it.side, &it.frame)));
        let before = cluster.pipe_counts().event(Event::Shortcuts);
        (0..4)
            .zip(all.last().into_iter().cycle())
            .for_each(|(_, it)| drop(cluster.send(0, it.side, &it.frame)));
        assert_eq!(cluster.pipe_counts().event(Event::Shortcuts) > before, port <= 2, "{port}");
    }
    assert_eq!([cluster.count("allowed", "web"), cluster.count("denied", "rest")], [3, 1]);
}

#[test]
fn a_resolved_domain_passes_only_to_the_addresses_of_its_answers() {
    let rules = "'allow out tcp,udp port 53', 'allow out tcp domain @web resolved', 'deny out any'";
    let mut gateway = gateway(rules, "");
    let tls = Talk::tls(&[GOOD], 0);
    let elsewhere = Talk { hosts: [tls.hosts[0], [192, 0, 2, 1].into()], ..tls.clone() };
    let mut long = answer(GOOD, SERVER);
    (0..90).for_each(|last| long.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 9, 9, 9, last]));
    long[7] += 90;
    let framed = [query(GOOD), long].map(|it| [&(it.len() as u16).to_be_bytes()[..], &it].concat());
    for lookup in [Talk::dns("WWW.example.com"), Talk::tcp(53, &[&framed[0], &framed[1]])] {
        assert!(gateway.passes(&Talk::dns("other.example.com")) && !gateway.passes(&tls));
        for _ in 0..2 {
            assert!(gateway.passes(&lookup));
            gateway.cluster.advance_ms(3_000_000);
            assert!(gateway.passes(&tls) && !gateway.passes(&elsewhere));
        }
        gateway.cluster.advance_ms(2_000_000);
    }
}

#[test]
fn learning_drops_nothing_and_reports_what_the_rules_would_do() {
    let mut gateway = gateway(ALLOW_LIST, "firewall.learn_domains = true");
    assert!([GOOD, BAD].iter().all(|name| gateway.passes(&Talk::quic(name, 0))));
    let mut events = gateway.events();
    events.sort_by_key(|it| it["src_port"].as_u64());
    events.dedup_by_key(|it| it["event_id"].clone());
    let [good, bad] = &events[..] else { panic!("{events:?}") };
    assert!(good["quic"]["sni"] == GOOD && good["firewall"]["rule"] == "web", "{good}");
    assert!(bad["quic"]["sni"] == BAD && bad["firewall"]["would_block"] == true, "{bad}");
    assert!(gateway.passes(&Talk::tcp(25, &[b"", b"220 SMTP\r\n"])));
    let nameless = &gateway.events()[0];
    assert!(nameless["tls"]["sni"] == "(no name)" && nameless["dest_port"] == 25, "{nameless}");
    assert_eq!(gateway.allowed(), self::gateway("", "").allowed());
}

#[test]
fn new_rules_leave_open_flows_open_and_denied_ones_denied() {
    let talk = Talk::tls(&[BAD], 0);
    for (before, after) in
        [("", ALLOW_LIST), (ALLOW_LIST, "'allow out udp domain any', 'deny out any'")]
    {
        let mut gateway = gateway(before, "");
        let passed = gateway.passes(&talk);
        gateway.cluster.apply(&format!("[chain]\n{}", chain(after, ""))).unwrap();
        let again =
            talk.packet(0, gateway.port).flags(ACK).seq(1000).ack(5000).payload(&talk.turns[0][0]);
        assert_eq!(matches!(gateway.send(Side::Inside, &again.build()), Fate::Left(..)), passed);
        assert!(!gateway.passes(&talk));
    }
}

#[test]
fn a_connection_opens_while_only_some_nodes_have_a_change_of_other_settings() {
    let rules = format!("'allow out tcp port 8080', {ALLOW_LIST}");
    let keys = |is_new: u16| format!("firewall.rule_epoch = {}", 10_000 + is_new);
    let mut gateway = gateway(&rules, &keys(0));
    for (port, versions) in [80, 8080].into_iter().flat_map(|it| [it; 64].into_iter().zip(0..)) {
        let talk = Talk::tcp(port, &[&get(GOOD, 0), RESPONSE]);
        for (at, sent) in talk.frames(1000 + versions).iter().enumerate() {
            let settings = chain(&rules, &keys(versions >> at & 1));
            gateway.cluster.apply(&format!("[chain]\n{settings}")).unwrap();
            let fate = gateway.send(sent.side, &sent.frame);
            assert!(matches!(fate, Fate::Left(..)), "{port} {versions:06b} {at}: {fate:?}");
        }
    }
}

#[test]
fn a_connection_from_outside_reaches_no_other_domain_after_its_rule_is_removed() {
    let frames = Talk::tcp(80, &[&get(GOOD, 0), RESPONSE, &get(BAD, 0)]).frames(9);
    for kept in [DENY_LIST, "'deny in tcp domain other.test'", "'deny out udp'"] {
        for removed_at in 1..frames.len() {
            let mut gateway = gateway(&format!("'allow in tcp domain @web', {kept}"), "");
            let passed = frames.iter().enumerate().take_while(|(at, sent)| {
                if *at == removed_at {
                    gateway.cluster.apply(&format!("[chain]\n{}", chain(kept, ""))).unwrap();
                }
                let side = if sent.side == Side::Inside { Side::Outside } else { Side::Inside };
                matches!(gateway.send(side, &sent.frame), Fate::Left(..))
            });
            assert!((removed_at..frames.len()).contains(&passed.count()), "{kept} {removed_at}");
        }
    }
}

/// Returns how many frames pass in a row, if the rules change before the frames at these positions.
fn passed_under(changes: &[(usize, &str)], keys: &str, talk: &Talk) -> usize {
    let mut gateway = gateway(changes[0].1, keys);
    let frames = talk.frames(9);
    let passed = frames.iter().enumerate().take_while(|(at, sent)| {
        for (_, rules) in changes.iter().filter(|it| it.0 == *at) {
            gateway.cluster.apply(&format!("[chain]\n{}", chain(rules, keys))).unwrap();
        }
        matches!(gateway.send(sent.side, &sent.frame), Fate::Left(..))
    });
    passed.count()
}

#[test]
fn no_flow_reaches_a_denied_domain_after_the_last_rule_with_a_domain_is_removed() {
    let keep_alive = Talk::tcp(80, &[&get(GOOD, 0), RESPONSE, &get(BAD, 0), RESPONSE]);
    let limit =
        "firewall.limit = [{ name = 'a', match = 'out tcp', per = 'source', connections = 9 }]";
    let others = ["firewall.check_handshake = false", "firewall.tcp_window = {}", limit];
    for keys in ["", "ips.log = ['quic']"].into_iter().chain(others) {
        for talk in [&keep_alive, &Talk::tls(&[BAD], 1600), &Talk::quic(BAD, 1600)] {
            let allowed = passed_under(&[(0, ALLOW_LIST)], keys, talk);
            assert!(allowed < talk.frames(9).len());
            for at in 1..=allowed {
                let removed = [(0, ALLOW_LIST), (at, "'deny out any'")];
                assert_eq!(passed_under(&removed, keys, talk), at, "{keys} {at}");
                let returned = [removed[0], removed[1], (at, ALLOW_LIST)];
                assert_eq!(passed_under(&returned, keys, talk), allowed, "{keys} {at}");
            }
        }
    }
}

#[test]
fn a_denied_request_stays_denied_after_the_last_rule_with_a_domain_whatever_both_ends_send() {
    let limit = "firewall.limit = [{ name = 'a', match = 'out tcp', per = 'source', rate = 9 }]";
    let talks = [Talk::tcp(80, &[&get(BAD, 0), RESPONSE]), Talk::tls(&[BAD], 0)];
    for keys in ["", "ips.log = ['quic']", "firewall.tcp_window = {}", limit] {
        for (talk, seed) in talks.iter().flat_map(|it| [it; 20]).zip(0..) {
            let mut gateway = gateway(ALLOW_LIST, keys);
            assert_eq!(gateway.progress(talk), 2);
            let port = gateway.port;
            let mut dice = Dice(seed);
            let request = talk.packet(0, port).flags(ACK).seq(1000).ack(5000);
            let request = request.payload(&talk.turns[0][0]).build();
            let removed_at = dice.below(6);
            for step in 0..12 {
                if step == removed_at {
                    let settings = format!("[chain]\n{}", chain("'deny out any'", keys));
                    gateway.cluster.apply(&settings).unwrap();
                }
                let from = dice.below(2);
                let [seq, ack] = [[1000, 5000], [5000, 1000]][from];
                let flags = [ACK, FIN | ACK, RST, RST | ACK][dice.below(4)];
                let other = talk.packet(from, port).flags(flags).seq(seq).ack(ack).build();
                gateway.send([Side::Inside, Side::Outside][from], &other);
                let fate = gateway.send(Side::Inside, &request);
                assert!(!matches!(fate, Fate::Left(..)), "{keys}: seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn a_flow_from_the_time_of_learning_stays_denied_after_the_last_rule_with_a_domain() {
    let frames = Talk::tcp(80, &[&get(BAD, 0)]).frames(9);
    let (request, handshake) = frames.split_last().unwrap();
    let learning = chain("'allow out any'", "firewall.learn_domains = true");
    let mut gateway = Gateway::new(&learning);
    for sent in handshake.iter().chain(handshake.last()) {
        gateway.cluster.apply(&format!("[chain]\n{learning}")).unwrap();
        assert!(matches!(gateway.send(sent.side, &sent.frame), Fate::Left(..)));
    }
    for rules in [ALLOW_LIST, ALLOW_LIST, "'deny out any'"] {
        gateway.cluster.apply(&format!("[chain]\n{}", chain(rules, ""))).unwrap();
        assert!(!matches!(gateway.send(request.side, &request.frame), Fate::Left(..)), "{rules}");
    }
}

#[test]
fn the_denial_of_a_connection_spares_the_next_one_on_its_ports_if_that_opens_unread() {
    let mut gateway = gateway(ALLOW_LIST, "");
    let denied = Talk::tcp(80, &[&get(BAD, 0), RESPONSE]);
    assert!(!gateway.passes(&denied));
    let frames = Talk::tcp(80, &[&get(GOOD, 0), RESPONSE].repeat(2)).frames(gateway.port);
    for (at, sent) in frames.iter().enumerate() {
        let rules = if at < 4 { "'allow out any'" } else { ALLOW_LIST };
        gateway.cluster.apply(&format!("[chain]\n{}", chain(rules, ""))).unwrap();
        let fate = gateway.send(sent.side, &sent.frame);
        assert!(matches!(fate, Fate::Left(..)), "{at}: {fate:?}");
    }
}

/// Nodes find the ends of a connection by such an error, before they reset it.
#[test]
fn an_icmp_error_passes_for_a_connection_that_has_lost_the_last_rule_with_a_domain() {
    let mut gateway = gateway(ALLOW_LIST, "");
    let talk = Talk::tcp(80, &[&get(GOOD, 0), RESPONSE]);
    assert!(gateway.passes(&talk));
    gateway.cluster.apply(&format!("[chain]\n{}", chain("'deny out any'", ""))).unwrap();
    let sent = talk.packet(0, gateway.port).flags(ACK).build();
    let server = parse(&sent).unwrap().tuple.destination;
    let error = PacketBuilder::icmp_error(server, (3, 3), &sent).build();
    assert!(matches!(gateway.send(Side::Outside, &error), Fate::Left(..)));
    assert!(!matches!(gateway.send(Side::Inside, &sent), Fate::Left(..)));
}

#[test]
fn a_connection_that_the_other_rules_allow_outlasts_the_last_rule_with_a_domain_and_its_return() {
    // The requests are longer than the bytes that a direction may store behind a hole.
    let request = get(GOOD, 30_000);
    let talk = Talk::tcp(80, &[&request[..], RESPONSE].repeat(40)).in_segments(1400);
    let all = talk.frames(9).len();
    for removed_at in [3, 9, 40] {
        let changes = [(0, DENY_LIST), (removed_at, ""), (removed_at + 9, DENY_LIST)];
        assert_eq!(passed_under(&changes, "", &talk), all, "{removed_at}");
    }
}

#[test]
fn a_tls_connection_with_an_allowed_domain_outlasts_the_last_rule_with_a_domain() {
    let mut talk = Talk::tls(&[GOOD], 0);
    talk.turns.extend([vec![vec![23, 3, 3, 0, 1, 0]], vec![vec![23, 3, 3, 0, 1, 0]]]);
    let all = talk.frames(9).len();
    assert_eq!(passed_under(&[(0, ALLOW_LIST), (all - 2, "'deny out any'")], "", &talk), all);
}

#[test]
fn wrong_rules_and_sets_say_what_to_write() {
    for (rule, words) in [
        ("allow out any domain a.test", "only 'tcp' and 'udp'"),
        ("allow out tcp domain *example.com", "no domain such as"),
        ("allow out tcp domain https://a.test", "no domain such as"),
        ("allow out tcp domain bücher.test", "xn--"),
        ("allow out tcp domain web", "@web"),
        ("allow out tcp to @web", "the set has domains"),
        ("deny out tcp domain a.test resolved", "needs 'allow'"),
    ] {
        let error = TestCluster::new(&format!("[chain]\n{}", chain(&format!("'{rule}'"), "")))
            .err()
            .unwrap();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn a_removed_domain_becomes_an_exception_of_its_wildcard() {
    let mut set = ClusterDocument::parse(&format!("[chain]\n{}", chain("", "")))
        .unwrap()
        .chain
        .sets
        .remove(0);
    set.add(&[".new.test".into(), "secret.example.com".into()]).unwrap();
    set.remove(&[GOOD.into(), "NEW.test".into()]).unwrap();
    let has = |name| set.content().unwrap().contains(name).unwrap();
    assert_eq!(
        ["a.new.test", "secret.example.com", "new.test", GOOD].map(has),
        [true, true, false, false]
    );
    assert!(set.content().unwrap().elements().any(|it| it.to_string() == format!("!{GOOD}")));
    assert!(set.add(&["a.secret.example.com".into()]).unwrap_err().contains("`except`"));
}

/// A fuzzer cannot change the frames of QUIC, because they are sealed.
#[test]
fn changed_frames_of_quic_give_the_same_result_at_any_nodes() {
    let keys = "ips.rules = ['alert quic any any -> any any \
        (ja3.string; content:\",\"; ja4.hash; content:\"q\"; sid:1;)']";
    let mut gateways = [1, 2].map(|seed| Gateway { dice: Dice(seed), ..gateway(DENY_LIST, keys) });
    let dice = &mut Dice(3);
    let hello = hello(&[BAD], 0);
    for _ in 0..300 {
        let mut parts = [
            crypto(50, &hello[50..]),
            [vec![3, 1, 1, 1, 0, 0, 0, 0, 0, 0], crypto(0, &hello[..50])].concat(),
        ];
        for _ in 0..=dice.below(3) {
            let part = &mut parts[dice.below(2)];
            let at = dice.below(part.len());
            part[at] = [0, 0xff, dice.below(256) as u8][dice.below(3)];
        }
        let talk = Talk::udp(
            443,
            vec![(0..).zip(parts).map(|(number, it)| initial([1; 2], number, &it)).collect()],
        );
        let [one, other] = gateways.each_mut().map(|it| it.progress(&talk));
        assert_eq!(one, other);
        gateways.iter_mut().for_each(|it| drop(it.events()));
    }
}

#[test]
fn retries_negotiations_and_upgrades_keep_their_names() {
    for (rules, name) in [ALLOW_LIST, DENY_LIST].into_iter().flat_map(|it| [(it, GOOD), (it, BAD)])
    {
        let hello = hello(&[name], 0);
        let half = |id, at: usize| {
            initial([id; 2], at as u8, &crypto(at * 70, [&hello[..70], &hello[70..]][at]))
        };
        let mut negotiated = Talk::quic(name, 0);
        negotiated.turns.splice(..0, [vec![vec![0xca; 1200]], vec![vec![0x80, 0, 0, 0, 0]]]);
        let mut retried = Talk::quic(name, 0);
        retried.turns.splice(
            ..1,
            [(1, 0), (2, 0), (1, 1), (2, 1)]
                .into_iter()
                .flat_map(|(id, at)| [vec![half(id, at)], vec![]]),
        );
        let post = format!(
            "POST / HTTP/1.1\r\nHost: {GOOD}\r\nUpgrade: h2c\r\nContent-Length: 1\r\n\r\na"
        );
        let request = get2(3, Some(name), "/");
        let query = format!("QUERY http://{name}/{} HTTP/1.1\r\n\r\n", "a".repeat(300));
        let talks = [
            negotiated,
            retried,
            Talk::tcp(
                80,
                &[post.as_bytes(), b"HTTP/1.1 101 OK\r\n\r\n", &preface(), b"", &request],
            ),
            Talk::tcp(80, &[&preface(), &frame(6, 1, 0, &[0; 8]).repeat(30), &request]),
            Talk::tcp(80, &[query.as_bytes()]).in_segments(100),
        ];
        let mut gateway = gateway(rules, "");
        assert_eq!(talks.map(|it| gateway.passes(&it)), [name == GOOD; 5], "{rules}");
        let expanding = [preface(), request, frame(1, 5, 5, &[0xbe; 15_000])].concat();
        let unclear = [
            Talk::udp(443, vec![vec![half(1, 0)[..600].into()]]),
            Talk::udp(443, vec![vec![half(1, 0), half(2, 0), half(3, 0)]]),
            Talk::tcp(80, &[&expanding]),
        ];
        assert_eq!(unclear.map(|it| gateway.passes(&it)), [false; 3], "{rules}");
    }
}

#[test]
fn an_address_returns_with_its_answer_after_overlapping_ones() {
    let rules = "'allow out udp port 53', 'allow out tcp domain @web resolved', 'deny out any'";
    let mut gateway = gateway(rules, "");
    for first in [[1; 4], SERVER, [1; 4], [1; 4], SERVER] {
        let mut both = answer(GOOD, first);
        both.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 9, 9, 9, 9]);
        both[7] += 1;
        gateway.cluster.advance_ms(3_000_000);
        assert!(gateway.passes(&Talk::udp(53, vec![vec![query(GOOD)], vec![both]])));
    }
    assert!(gateway.passes(&Talk::tls(&[GOOD], 0)));
}

#[test]
fn a_connection_that_was_unclear_while_nodes_learned_ends_with_the_learning() {
    for (first, goes_on) in [(get(GOOD, 0), true), (get("a b", 0), false)] {
        let mut gateway = gateway(ALLOW_LIST, "firewall.learn_domains = true");
        let request = get(GOOD, 0);
        let all = Talk::tcp(80, &[&first, RESPONSE, &request, RESPONSE, &request]).frames(9);
        let (last, earlier) = all.split_last().unwrap();
        assert!(
            earlier.iter().all(|it| matches!(gateway.send(it.side, &it.frame), Fate::Left(..)))
        );
        gateway.cluster.apply(&format!("[chain]\n{}", chain(ALLOW_LIST, ""))).unwrap();
        assert_eq!(matches!(gateway.send(last.side, &last.frame), Fate::Left(..)), goes_on);
    }
}
