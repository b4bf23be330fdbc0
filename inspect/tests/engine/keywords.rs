//! Tables of options, with input that they match and input that they do not match.

use crate::reassembler::{Flow, packet};
use crate::{engine, engine_of};
use nearstate_inspect::Direction::{ToClient, ToServer};
use nearstate_inspect::{Engine, Packet};

/// Options, a payload that matches, and one that does not.
const PAYLOADS: &[(&str, &[u8], &[u8])] = &[
    (r#"content:"abc";"#, b"xabcx", b"xaBcx"),
    (r#"content:"abc"; nocase;"#, b"xAbC", b"ab c"),
    (r#"content:"a|00 ff|\;\"|5C|";"#, b"a\0\xFF;\"\\", b"a\0\xFF;\""),
    (r#"content:"ab"; offset:2;"#, b"..ab", b".ab."),
    (r#"content:"ab"; offset:2; depth:3;"#, b"...ab", b"....ab"),
    (r#"content:"ab"; startswith;"#, b"ab.", b".ab"),
    (r#"content:"ab"; endswith;"#, b"ab.ab", b"ab."),
    (r#"content:"a"; content:!"ab"; endswith;"#, b"ab.", b"ab.ab"),
    (r#"content:"a"; content:"b";"#, b"ba", b"aa"),
    (r#"content:"a"; content:"b"; distance:1;"#, b"a.b", b"bab"),
    (r#"content:"a"; content:"b"; distance:1; within:2;"#, b"a..b", b"a...b"),
    (r#"content:"a"; content:"b"; within:1;"#, b"a.a.ab", b"a.a.b"),
    (r#"content:"cd"; content:"ab"; distance:-4; within:2;"#, b".abcd", b"ab.cd"),
    (r#"content:"aa"; content:"b"; within:1;"#, b"aaab", b"aa.b"),
    (r#"content:"a"; content:!"b"; distance:0;"#, b"aba", b"aab"),
    (r#"content:"a"; content:!"b"; within:1; content:"c"; within:2;"#, b"a.c", b"abc"),
    (r#"content:"a"; content:"b"; within:1; content:"c"; distance:0;"#, b"a.abc", b"cab"),
    (r#"content:!"a";"#, b"b", b"ba"),
    (r#"content:"abcdef"; fast_pattern:1,2; content:"g"; fast_pattern:only;"#, b"gabcdef", b"gbc"),
    (r#"isdataat:2;"#, b"abc", b"ab"),
    (r#"content:"a"; isdataat:2,relative;"#, b"abc", b"ab"),
    (r#"content:"a"; isdataat:!1,relative;"#, b"aba", b"ab"),
    (r#"byte_test:2,=,0x0102,1;"#, b".\x01\x02", b".\x01"),
    (r#"byte_test:2,>,256,0,little;"#, b"\x01\x01", b"\x02\0"),
    (r#"byte_test:1,!&,0x80,0;"#, b"\x7F", b"\x80"),
    (r#"byte_test:1,=,3,0,bitmask 0x30;"#, b"\xF0", b"\x13"),
    (r#"content:"n"; byte_test:3,>=,12,0,relative,string,dec;"#, b"n1..n12.", b"n11."),
    (r#"content:"n"; byte_test:1,=,7,-2,relative;"#, b"\x07n", b"n\x07"),
    (r#"byte_test:4,=,255,0,string,hex;"#, b"0xff", b"zzff"),
    (r#"byte_jump:1,0; content:"x"; within:1;"#, b"\x02..x", b"\x02.x."),
    (r#"byte_jump:1,0,multiplier 2,post_offset -1; content:"x"; within:1;"#, b"\x01.x", b"\x01..x"),
    (r#"byte_jump:1,0,align,from_beginning; content:"x"; within:1;"#, b"\x01...x", b"\x01x..."),
    (r#"byte_jump:0,0,from_end,post_offset -1; content:"x"; within:1;"#, b"..x", b".x."),
    (r#"byte_jump:8,0; isdataat:!1,relative;"#, &[0; 8], &[0xFF; 8]),
    (r#"byte_extract:1,0,n; content:"x"; distance:n; within:1;"#, b"\x01.x", b"\x01x."),
    (r#"content:"a"; byte_extract:1,0,n,relative; byte_test:1,=,n,0;"#, b"1a2a1", b"1a2a3"),
    (r#"dsize:2<>4;"#, b"abc", b"abcd"),
    (r#"dsize:>2; content:"a";"#, b"abc", b"ab"),
    (r#"pcre:"/^a.c$/i";"#, b"ABC\n", b"a\nc"),
    (r#"pcre:"/^a.c$/sm";"#, b"x\na\nc\ny", b"xabc"),
    (r#"pcre:"/c$/E";"#, b"c", b"c\n"),
    (r#"pcre:"/b/A";"#, b"b", b"ab"),
    (r#"pcre:"/a [ ]b/x";"#, b"a b", b"a  b"),
    (r#"pcre:"/\xff\0\/\;{a}\<[[&&\w-.]+]/";"#, b"\xFF\0/;{a}<[&-]", b"\xFF\0/;{a}<,]"),
    (r#"pcre:"/^[^]a][[:digit:]]{2}\h/";"#, b"b12\t", b"]12\t"),
    (r#"content:"a"; pcre:"/^\d/R";"#, b"a.a1", b"1a.1"),
    (r#"content:"a"; pcre:!"/b/";"#, b"a", b"ab"),
    (r#"pcre:"/\d\d/"; content:"x"; within:1;"#, b"123x", b"12.x"),
];

fn matches_packet(engine: &Engine, packet: &Packet<'_>) -> bool {
    !Flow::new().inspect(engine, &mut engine.scratch(), packet, None).is_empty()
}

#[test]
fn payload_keywords_hold_in_packets_and_streams() {
    for &(options, matching, other) in PAYLOADS {
        let engine = engine(&format!("alert ip any any -> any any ({options} sid:1;)"));
        for (payload, expected) in [(matching, true), (other, false)] {
            let in_packet = matches_packet(&engine, &packet(17, ToServer, payload));
            let in_stream = !Flow::new().send(&engine, ToServer, payload).is_empty();
            assert_eq!([in_packet, in_stream], [expected; 2], "{options} {payload:?}");
        }
    }
}

#[test]
fn header_keywords_test_their_field() {
    let mut tcp = packet(6, ToServer, b"");
    let header = &mut tcp.header;
    (header.ttl, header.tos, header.ip_id, header.ip_fragment) = (64, 16, 7, 0x4000);
    (header.tcp_flags, header.tcp_seq, header.tcp_ack, header.tcp_window) = (0x52, 1, 2, 3);
    let mut echo = packet(1, ToServer, b"");
    echo.header.icmp = [8, 0, 0, 0, 1, 2, 0, 9];
    echo.destination = echo.source;
    let table = [
        (&tcp, "ttl:64; ttl:<65; ttl:63-65; ttl:>=64;", "ttl:>64; ttl:64-66; ttl:!64;"),
        (&tcp, "tos:16; tos:x10; tos:!8; id:7;", "tos:!16; id:8;"),
        (&tcp, "fragbits:D; fragbits:!M; fragbits:*MD; fragoffset:0;", "fragbits:MD+;"),
        (&tcp, "flags:SAE; flags:SA,12; flags:S+; flags:*FS; flags:!R;", "flags:SA; flags:0;"),
        (&tcp, "seq:1; ack:2; window:3; window:!4;", "seq:2; ack:1; window:!3;"),
        (&tcp, "ip_proto:tcp; ip_proto:!17; ip_proto:<7;", "ip_proto:17; sameip; itype:0;"),
        (&tcp, "flow:established,to_server; flow:stateless;", "flow:not_established;"),
        (&tcp, "flow:from_client; dsize:0;", "flow:from_server; app-layer-protocol:!http;"),
        (&echo, "itype:8; icode:<1; icmp_id:258; icmp_seq:9; sameip;", "itype:>8; flags:0;"),
    ];
    for (packet, holding, failing) in table {
        for (options, expected) in [(holding, true), (failing, false)] {
            for option in options.split_inclusive(';') {
                let engine = engine(&format!("alert ip any any -> any any ({option} sid:1;)"));
                assert_eq!(matches_packet(&engine, packet), expected, "{option}");
            }
        }
    }
}

#[test]
fn headers_select_addresses_and_ports() {
    let table = [
        ("tcp $HOME_NET any -> $EXTERNAL_NET $HTTP_PORTS", true),
        ("tcp $EXTERNAL_NET any -> any any", false),
        ("udp any any -> any any", false),
        ("ip6 any any -> any any", false),
        ("tcp any 80 -> any any", false),
        ("tcp any 80 <> 10.0.0.1 any", true),
        ("tcp 203.0.113.5 any <> any any", true),
        ("tcp any 1024: -> any :80", true),
        ("tcp any any -> any [1:100, ![79,81]]", true),
        ("tcp any any -> any [1:100,$SHELLCODE_PORTS]", false),
        ("tcp any any -> any ![80,443]", false),
        ("tcp [10.0.0.0/8,!10.0.0.0/255.255.255.0] any -> any any", false),
        ("tcp [!10.0.0.2,!10.0.0.3] any -> !$HOME_NET any", true),
        ("tcp !$EXTERNAL_NET any -> 203.0.113.1-203.0.113.9 any", true),
        ("tcp [2001:db8::/32,10.0.0.1] any -> 0.0.0.0/0 any", true),
        ("tcp 2001:db8::/32 any -> any any", false),
    ];
    for (header, expected) in table {
        for options in ["", r#"content:"a";"#] {
            let engine = engine(&format!("alert {header} ({options} sid:1;)"));
            assert_eq!(matches_packet(&engine, &packet(6, ToServer, b"a")), expected, "{header}");
        }
    }
    let mut over_ipv6 = packet(58, ToServer, b"");
    over_ipv6.source = "[2001:db8::1]:0".parse().unwrap();
    for (ports, expected) in [("any", true), ("!80", false)] {
        let engine = engine(&format!("alert icmp 2001:db8::/32 any -> any {ports} (sid:1;)"));
        assert_eq!(matches_packet(&engine, &over_ipv6), expected);
    }
}

#[test]
fn buffers_of_http_work_in_both_forms() {
    let request = b"POST /a%20b?Q=1 HTTP/1.1\r\nHost: Example.COM\r\nUser-Agent: Bot/1\r\n\
        Cookie: k=v\r\nContent-Length: 7\r\n\r\nx=1+%41";
    let response = b"HTTP/1.1 404 Gone\r\nServer: box\r\nContent-Length: 5\r\n\r\nhello";
    let table = [
        (r#"http.uri; content:"/a b"; startswith; bsize:8;"#, true),
        (r#"http.uri; content:"%20";"#, false),
        (r#"content:"%20"; http_raw_uri; content:"POST"; http_method;"#, true),
        (r#"content:"/a"; http_uri; content:"b"; distance:1; within:1; http_uri;"#, true),
        (r#"uricontent:"Q="; isdataat:!2,relative; pcre:"/^1$/UR";"#, true),
        (r#"urilen:8; urilen:>9,raw;"#, true),
        (r#"urilen:<8;"#, false),
        (r#"http.uri; to_lowercase; content:"q=1"; endswith;"#, true),
        (r#"http.uri; strip_whitespace; content:"/ab";"#, true),
        (r#"http.host; dotprefix; content:".example.com"; endswith;"#, true),
        (r#"http.host; dotprefix; content:".ample.com";"#, false),
        (r#"pcre:"/^Host: Ex/Hm"; pcre:"/^Bot/V"; pcre:"/k=v/C"; pcre:"/^x=/P";"#, true),
        (r#"http.header; header_lowercase; content:"user-agent: Bot";"#, true),
        (r#"http.method; content:"POST"; http.header_names; content:!"Referer";"#, true),
        (r#"http.referer; content:!"a";"#, false),
        (r#"http.request_header; content:"Host"; http.request_header; content:"Bot";"#, true),
        (r#"http.request_header; content:"Host"; content:"Bot";"#, false),
        (r#"http.request_body; url_decode; content:"1 A"; http.method; content:"POST";"#, true),
        (r#"content:"x=1"; http_client_body; content:"GET"; http_method;"#, false),
        (r#"content:"%20b"; http.host; content:"example"; pkt_data; content:"COM";"#, true),
        (r#"content:"absent"; http.host; content:"example";"#, false),
        (r#"http.stat_code; content:"404"; file.data; content:"hello"; bsize:5;"#, true),
        (r#"content:"ell"; http_server_body; content:"Gone"; http_stat_msg;"#, true),
        (r#"http.server; content:"box"; http.response_body; content:!"hello";"#, false),
        (r#"app-layer-protocol:http; content:"hello";"#, true),
        (r#"app-layer-protocol:!http; content:"hello";"#, false),
    ];
    for (options, expected) in table {
        let (engine, mut flow) = (engine_of(options), Flow::new());
        let found = [flow.send(&engine, ToServer, request), flow.send(&engine, ToClient, response)];
        assert_eq!(found.concat().len(), usize::from(expected), "{options}");
    }
}

#[test]
fn a_question_of_dns_matches_and_is_named() {
    let engine = engine(r#"alert dns any any -> any any (dns.query; content:"a.org"; sid:1;)"#);
    let mut query =
        packet(17, ToServer, b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x01a\x03org\0\0\x01\0\x01");
    query.destination.set_port(53);
    let found = Flow::new().inspect(&engine, &mut engine.scratch(), &query, None);
    let mut detail = nearstate_inspect::Detail::default();
    detail.set_dns_rrname(b"a.org");
    assert_eq!(found.iter().map(|found| &found.detail).collect::<Vec<_>>(), [&detail]);
}
