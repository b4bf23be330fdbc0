//! Policies in Suricata's syntax.

use crate::Gateway;
use crate::talks::{BAD, GOOD, Talk, ordinary};
use nearstate_inspect::samples::*;
use nearstate_packet_path::extension::Fate;
use nearstate_packet_path::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_placement::Side;
use serde_json::Value;

const ALLOW_LIST: &str = "
    pass tls OUT (tls.sni; NAME;)
    pass http OUT (http.host; NAME;)
    pass quic OUT (quic.sni; NAME;)
    drop tcp OUT (flow:to_server,established;)
    drop udp OUT (flow:to_server;)";
const DENY_LIST: &str = r#"
    drop tls OUT (tls.sni; content:!".com"; endswith;)
    reject http OUT (http.host; content:!".com"; endswith;)
    drop quic OUT (quic.sni; content:!".com"; endswith;)
    drop ip OUT (app-layer-protocol:!tls; app-layer-protocol:!http; app-layer-protocol:!quic;)"#;

/// Rules, and the ordinary conversations that reach their end. Most have the allowed name.
pub(crate) const POLICIES: [(&str, &str); 4] = [
    (
        ALLOW_LIST,
        "tls large-tls ipv6-tls quic large-quic http large-http changing-http http2 changing-http2",
    ),
    (DENY_LIST, "tls large-tls ipv6-tls quic large-quic http large-http http2 nameless-tls"),
    (
        "pass tcp $HOME_NET any <> $EXTERNAL_NET any (flow:not_established;)
         pass tls OUT (ssl_state:client_hello; tls.sni; NAME;)
         drop ip OUT ()",
        "tls ipv6-tls",
    ),
    (
        "pass tls any any -> !10.0.0.0/8 any (tls.sni; NAME; tls.version:1.3;)
         drop ip OUT (flow:established;)
         drop udp OUT ()",
        "tls large-tls",
    ),
];

/// Those of the hello without padding, and of its flow from the first port, as Suricata logs them.
pub(crate) const JA3: &str = "efce2c62ff3840f27a8e1105b9cc0a58";
pub(crate) const JA3S: &str = "cce84e7a8b742462e40afb585a3e3ccc";
pub(crate) const JA4: &str = "t13d0207h2_62ed6f6ca7ad_099b800ab69a";
pub(crate) const COMMUNITY_ID: &str = "1:Acnq31iIhrsFzlxstxgoTm7qsFM=";

impl Gateway {
    /// Names the ordinary conversations that reach their end.
    pub(crate) fn allowed(&mut self) -> String {
        let passed = ordinary().into_iter().filter(|(_, talk)| self.passes(talk));
        Vec::from_iter(passed.map(|it| it.0)).join(" ").replace(&format!(" {GOOD}"), "")
    }

    pub(crate) fn events(&mut self) -> Vec<Value> {
        let all = self.written.drain(..).chain(self.cluster.take_alerts());
        all.map(|it| it.to_eve(std::time::UNIX_EPOCH, None).parse().unwrap()).collect()
    }
}

#[test]
fn the_usual_policies_allow_their_names_and_no_others() {
    for (rules, allowed) in POLICIES {
        assert_eq!(Gateway::with_ips(rules, "").allowed(), allowed, "{rules}");
    }
}

/// Returns conversations that take a name apart as far as clients can.
pub(crate) fn scattered(name: &str) -> Vec<Talk> {
    let bytes = hello(&[name], 1600);
    // Chromium shuffles its frames, and a client adopts the server's ID after the first answer.
    let pieces = Vec::from_iter(bytes.chunks(5).enumerate().map(|(at, it)| crypto(5 * at, it)));
    let packet = |number: u8| {
        let own = pieces.iter().rev().skip(number.into()).step_by(5).flatten().copied();
        initial([1, number + 1], number, &Vec::from_iter(own))
    };
    let after_retry =
        vec![initial([1; 2], 0, &pieces[0]), initial([2; 2], 1, &crypto(0, &hello(&[name], 0)))];
    let block = &get2(1, Some(name), "/")[9..];
    let padded = [&[2, 0, 0, 0, 0, 9], &block[..9], &[0, 0]].concat();
    let continued = [preface(), frame(1, 0x29, 1, &padded), frame(9, 4, 1, &block[9..])];
    vec![
        Talk::tls(&[name], 0).in_segments(1),
        Talk::tls(&[name], 64_000),
        Talk::http([name; 2], 0).in_segments(1),
        Talk::tcp(80, &[&continued.concat()]).in_segments(1),
        Talk::udp(443, vec![(0..5).map(packet).collect()]),
        Talk::udp(443, vec![after_retry]),
    ]
}

#[test]
fn a_name_is_found_in_any_pieces() {
    for rules in [ALLOW_LIST, DENY_LIST] {
        let mut gateway = Gateway::with_ips(rules, "");
        for name in [GOOD, BAD] {
            for (at, talk) in scattered(name).iter().enumerate() {
                assert_eq!(gateway.passes(talk), name == GOOD, "{name} {at} {rules}");
            }
        }
    }
}

#[test]
fn no_dropped_byte_passes_as_a_repeat_or_as_a_keep_alive() {
    let mut gateway = Gateway::with_ips(ALLOW_LIST, "");
    let talk = Talk::tcp(80, &[&get(BAD, 0)]);
    assert_eq!(gateway.progress(&talk), 2);
    let again = talk.packet(0, gateway.port).flags(ACK).seq(1000).ack(5000);
    let mut send = |bytes: &[u8]| gateway.send(Side::Inside, &again.clone().payload(bytes).build());
    assert_eq!(send(b"?"), Fate::Dropped("stream-conflict"));
    (0..5).for_each(|_| assert_eq!(send(b"G"), Fate::Dropped("signature")));
    assert_eq!(send(b"G"), Fate::Dropped("flow-blocked"));
}

#[test]
fn nodes_store_no_dropped_bytes_while_an_earlier_release_could_pass_their_repeat() {
    let mut gateway = Gateway::with_ips(ALLOW_LIST, "");
    gateway.cluster.chain().chain().set_level(2);
    assert_eq!(gateway.progress(&Talk::tls(&[BAD], 1600)), 2);
    assert_eq!(gateway.cluster.count("stored-bytes", ""), 0);
}

#[test]
fn data_in_a_syn_meet_the_rules_for_established_flows() {
    let mut gateway = Gateway::with_ips(POLICIES[2].0, "");
    let syn = Talk::unknown(443).packet(0, 9).flags(SYN);
    let early = syn.clone().payload(&records(22, &hello(&[BAD], 0)));
    assert_eq!(gateway.send(Side::Inside, &early.build()), Fate::Dropped("signature"));
    assert!(matches!(gateway.send(Side::Inside, &syn.build()), Fate::Left(..)));
}

#[test]
fn requests_stay_inspected_after_a_long_download_which_is_not_stored() {
    let mut gateway = Gateway::with_ips(DENY_LIST, "depth_bytes = 2000");
    let long = [&b"HTTP/1.1 200 OK\r\nContent-Length: 9000\r\n\r\n"[..], &[b'x'; 9000]].concat();
    let talk = Talk::tcp(80, &[&get(GOOD, 0), &long, &get(GOOD, 0), &long, &get(BAD, 0)]);
    assert_eq!(gateway.progress(&talk), talk.len() - 1);
    assert!(gateway.cluster.count("stored-bytes", "") < 10_000);
}

#[test]
fn http2_names_an_earlier_host_long_after_the_stream_has_lost_it() {
    let rule = r#"drop http OUT (http.host; NAME; http.uri; content:"/b";)"#;
    let mut gateway = Gateway::with_ips(rule, "");
    for name in [GOOD, BAD] {
        let mut talk = Talk::http2(name, None);
        talk.turns[0].extend(vec![frame(0, 0, 1, &[0; 1300]); 120]);
        assert_eq!(gateway.passes(&talk), name == BAD);
    }
}

#[test]
fn an_xbit_holds_at_all_nodes_until_it_expires_or_is_cleared() {
    let rules = "drop dns OUT (dns.query; NAME; xbits:isnotset,a,track ip_src; \
        xbits:set,a,track ip_src,expire 9;)
        drop tls OUT (ssl_state:client_hello; xbits:isset,a,track ip_src;)
        alert http OUT (http.host; NAME; xbits:unset,a,track ip_src;)";
    let mut gateway = Gateway::with_ips(rules, "");
    let tls = Talk::tls(&[GOOD], 0);
    for is_cleared in [false, true] {
        assert_eq!([(); 2].map(|()| gateway.passes(&Talk::dns(GOOD))), [false, true]);
        assert!((0..9).all(|_| !gateway.passes(&tls)) && gateway.passes(&tls.clone().over_ipv6()));
        match is_cleared {
            true => assert!(gateway.passes(&Talk::http([GOOD; 2], 0))),
            false => gateway.cluster.advance_ms(12_000),
        }
        assert!(gateway.passes(&tls));
    }
}

#[test]
fn a_flowint_counts_requests_until_a_bypass() {
    let rules = r#"alert http OUT (http.method; content:"GET"; flowint:n,+,1; noalert;)
        drop http OUT (http.method; content:"GET"; flowint:n,>=,1; prefilter;)
        alert http OUT (http.host; NAME; bypass;)"#;
    let mut gateway = Gateway::with_ips(rules, "");
    assert_eq!([GOOD, BAD].map(|name| gateway.progress(&Talk::http([name; 2], 0))), [6, 4]);
}

#[test]
fn rules_see_the_fingerprints_of_both_hellos() {
    let rules = format!(
        r#"alert tls OUT (ja3.hash; content:"{JA3}"; ja4.hash; content:"{JA4}";)
           pass tls any any -> any any (ja3s.hash; content:"{JA3S}"; alert;)"#
    );
    let mut gateway = Gateway::with_ips(&rules, "");
    assert!(gateway.passes(&Talk::tls(&[GOOD], 0)));
    let ids = gateway.events().into_iter().map(|it| it["community_id"].clone());
    assert_eq!(Vec::from_iter(ids), [COMMUNITY_ID; 2]);
}

#[test]
fn logs_and_the_alerts_of_a_default_drop_have_the_name() {
    let mut gateway =
        Gateway::with_ips(ALLOW_LIST, "log = ['tls', 'quic', 'http', 'dns']\nmode = 'alert-only'");
    for (talk, kind, key) in [
        (Talk::tls(&[BAD], 0), "tls", "sni"),
        (Talk::quic(BAD, 0), "quic", "sni"),
        (Talk::http2(BAD, None), "http", "hostname"),
        (Talk::dns(BAD), "dns", "rrname"),
    ] {
        assert!(gateway.passes(&talk));
        let [alert, logged, ..] = &gateway.events()[..] else { panic!("no events of {kind}") };
        assert!(alert["alert"]["would_block"] == true && alert[kind].to_string().contains(BAD));
        assert!(logged["event_type"] == kind && logged[kind][key] == BAD, "{logged}");
        assert!(kind != "tls" || logged[kind]["ja3"]["hash"] == JA3 && logged[kind]["ja4"] == JA4);
        assert!(kind != "dns" || logged[kind]["rrtype"] == "A", "{logged}");
    }
}

#[test]
fn rules_see_the_exchange_of_keys() {
    let [of_server, of_client] = [12, 16].map(|kind| records(22, &[kind, 0, 0, 0]));
    let talk = Talk::tcp(
        443,
        &[&records(22, &hello(&[GOOD], 0)), &server_hello(), b"", &of_server, &of_client],
    );
    let tests = ["ssl_state:server_keyx", "ssl_state:client_keyx", "ssl_version:sslv2,tls1.0"];
    let rules = tests.map(|test| format!("drop tls any any -> any any ({test};)"));
    assert_eq!(rules.map(|it| Gateway::with_ips(&it, "").progress(&talk)), [4, 5, 6]);
}
