//! Tables of HTTP conversations, and their limits.

use miniz_oxide::deflate::{compress_to_vec, compress_to_vec_zlib};

use super::*;
use crate::buffer::Buffer::*;
use crate::protocols::limits::{BODY_BYTES_MAX, HEAD_BYTES_MAX};

const GET: &str = "GET / HTTP/1.1\r\n\r\n";
const NEXT: &str = "GET /next HTTP/1.1\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
const UPLOAD: &str = "--b\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\nfield\r\n\
    --b\r\nContent-Disposition: form-data; filename=\"a\"\r\n\r\none\r\n--\r\r\n\
    --b\r\nContent-Disposition: form-data; FILENAME=b\n\ntwo\n--b--\r\n";

/// A conversation, and all instances of one buffer in it.
pub(super) struct Case {
    name: &'static str,
    pub(super) turns: Vec<Turn>,
    buffer: Buffer,
    expected: &'static str,
}

fn case<const N: usize>(
    name: &'static str,
    turns: [Turn; N],
    buffer: Buffer,
    expected: &'static str,
) -> Case {
    Case { name, turns: turns.into(), buffer, expected }
}

fn encoded(coding: &str, body: &[u8]) -> [Turn; 2] {
    [client(GET), server(sized(&format!("HTTP/1.1 200 OK\r\nContent-Encoding: {coding}"), body))]
}

fn requests() -> Vec<Case> {
    let upload = "POST / HTTP/1.1\r\nContent-Type: multipart/form-data; boundary=\"b\"";
    let chunks = "PUT / HTTP/1.1\nContent-Length: 1\nTransfer-Encoding: x, Chunked\n\n";
    let deflated = "POST / HTTP/1.1\r\nContent-Encoding: deflate";
    let upgrade = "GET /up HTTP/1.1\r\nUpgrade: websocket\r\n\r\n";
    vec![
        case("pipelined", [client([GET, "\r\n", NEXT].concat())], HttpUri, "/|/next"),
        case("bare line feeds", [client("GET / HTTP/1.0\nHost: a\n\n")], HttpHost, "a"),
        case("odd spaces", [client("\r\n get \t/a b \x0bHTTP/1.1 \r\n\r\n")], HttpUri, "/a b"),
        case("many empty lines", [client("\r\n".repeat(255) + NEXT)], HttpUri, "/next"),
        case("unknown method", [client("BREW /tea HTTP/1.1\r\n\r\n")], HttpMethod, "BREW"),
        case("late method", [client("\r\nBREW /tea HTTP/1.1\r\n\r\n")], HttpUri, "/tea"),
        case("other version", [client("OPTIONS * RTSP/1.0\nCookie: a\n\n")], HttpCookie, "a"),
        case("folded", [client("GET / HTTP/1.1\nCookie : a\n\t b\n\n")], HttpCookie, "a b"),
        case("no colon", [client("GET / HTTP/1.1\nx\0\nA:1\n\n")], HttpHeader, ": x\0\r\nA: 1\r\n"),
        case("0.9", [client("GET /old\r\n"), server("<html>")], FileData, "<html>"),
        case("cut by the end", [client("GET / HTTP/1.1\r\nHost: a")], HttpHost, "a"),
        case("absolute", [client("GET http://u@A.b.:8/ HTTP/1.1\nHost: c\n\n")], HttpHost, "a.b"),
        case("IPv6", [client("GET / HTTP/1.1\nHost: [::A]:80\n\n")], HttpHost, "[::a]"),
        case("junk between", [client([GET, "a b\r\n{}\r\n", NEXT].concat())], HttpUri, "/|/next"),
        case(
            "body",
            [client(sized("POST / HTTP/1.1", NEXT.as_bytes())), client(GET)],
            HttpUri,
            "/|/",
        ),
        case(
            "chunks win",
            [client([chunks, " 2;x=y\nab\n1\r\nc\r\n0\n\n"].concat())],
            FileData,
            "abc",
        ),
        case("trailer", [client([chunks, "0\r\nA: b\r\n\r\n", NEXT].concat())], HttpUri, "/|/next"),
        case("files", [client(sized(upload, UPLOAD.as_bytes()))], FileData, "one\r\n--\r|two"),
        case("upload", [client(sized(upload, UPLOAD.as_bytes()))], HttpRequestBody, UPLOAD),
        case("false coding", [client(sized(deflated, b"word=1"))], HttpRequestBody, "word=1"),
        case("no upgrade", [client(upgrade), server(OK), client(NEXT)], HttpUri, "/up|/next"),
        case("midstream", [client("\0\0"), server(OK), client(NEXT)], HttpUri, "/next"),
        case("confused ends", [client(OK), server(NEXT)], HttpUri, "/next"),
        case("forged banner", [server("SSH-2.0-x\r\n"), client(NEXT)], HttpUri, "/next"),
    ]
}

fn responses() -> Vec<Case> {
    let status = |code| format!("HTTP/1.1 {code} X\r\nContent-Length: 9\r\n\r\n{OK}");
    let head = "HEAD / HTTP/1.1\r\n\r\n";
    let connect = || client("CONNECT a:443 HTTP/1.1\r\n\r\n");
    let hello = || client(client_hello("a", 99));
    let zipped = "HTTP/1.1 200\nTransfer-Encoding: chunked\nContent-Encoding: gzip\n\n";
    let zipped = [zipped.as_bytes(), &chunked(&gzip(b"text text text"), 5), OK.as_bytes()].concat();
    vec![
        case(
            "HEAD",
            [client([GET, head, GET].concat()), server(OK), server(status(200))],
            FileData,
            "ok|ok",
        ),
        case(
            "100",
            [client(head), server("HTTP/1.1 100\n\n"), server(status(200))],
            FileData,
            "ok",
        ),
        case("204", [client(GET), server(status(204))], FileData, "ok"),
        case("304", [client(GET), server(status(304))], FileData, "ok"),
        case("until close", [client(GET), server("HTTP/1.0 200\n\n"), server(OK)], FileData, OK),
        case(
            "junk before",
            [client(GET), server("\0\0http/1.1 404 No such\n\n")],
            HttpStatMsg,
            "No such",
        ),
        case(
            "broken chunks",
            [client(GET), server([CHUNKED, "1\nx\n", OK].concat())],
            FileData,
            "x|ok",
        ),
        case("tunnel", [connect(), server("HTTP/1.1 200\n\n"), hello()], TlsSni, "a"),
        case("early tunnel", [connect(), hello()], TlsSni, "a"),
        case(
            "no tunnel",
            [connect(), server("HTTP/1.1 407\n\n"), client(NEXT)],
            HttpUriRaw,
            "a:443|/next",
        ),
        case("101", [client(GET), server("HTTP/1.1 101\n\n\x01\x02hi")], FileData, ""),
        case(
            "gzip in chunks",
            [client(GET), server(zipped)],
            HttpResponseBody,
            "text text text|ok",
        ),
        case("members", encoded("x-gzip", &[gzip(b"a"), gzip(b"b")].concat()), FileData, "ab"),
        case("zlib", encoded("deflate", &compress_to_vec_zlib(b"text", 6)), FileData, "text"),
        case("raw deflate", encoded("Deflate", &compress_to_vec(b"text", 6)), FileData, "text"),
        case("gzip as deflate", encoded("deflate", &gzip(b"text")), FileData, "text"),
        case("not compressed", encoded("gzip", b"text"), FileData, "text"),
    ]
}

/// Bodies that receivers read in different ways.
fn ambiguous_bodies() -> Vec<Case> {
    let get = |head: &str, body: &[u8]| [client(GET), server([head.as_bytes(), body].concat())];
    let old = "HTTP/1.0 200\r\nTransfer-Encoding: chunked\r\n\r\n";
    let old_zipped = "HTTP/1.0 200\nTransfer-Encoding: chunked\nContent-Encoding: gzip\n\n";
    let zipped = "HTTP/1.1 200\nTransfer-Encoding: gzip, chunked\n\n";
    let put = "PUT / HTTP/1.1\nTransfer-Encoding: chunked\n\n<p>\nevil\n";
    let post = |body: &[u8]| [client(sized("POST / HTTP/1.1\nContent-Encoding: deflate", body))];
    let upload = |file: &str| {
        let head = "POST / HTTP/1.1\r\nContent-Type: multipart/form-data; boundary=b";
        [client(sized(head, format!("--b\r\nA: filename=a\r\n\r\n{file}\r\n--b--").as_bytes()))]
    };
    let mut cases = vec![
        case("1.0, no chunks", get(old, b"<p>evil"), FileData, "<p>evil"),
        case("1.0, like a size", get(old, b"face evil"), FileData, "face evil"),
        case("1.0, like an end", get(old, b"0\n\nevil"), FileData, "0\n\nevil"),
        case("1.0, chunks", get(old, b"1\na\n0\n\n"), FileData, "a1\na\n0\n\n"),
        case("1.0, gzip", get(old_zipped, &gzip(b"evil")), FileData, "evil"),
        case("no chunks", get(CHUNKED, b"<p>\nevil"), FileData, "<p>\nevil"),
        case("no second chunk", get(CHUNKED, b"1\na\n<evil"), FileData, "a1\na\n<evil"),
        case("long chunk", get(CHUNKED, b"1\nevil\n0\n\n"), FileData, "e1\nevil\n0\n\n"),
        case("junk in a size", get(CHUNKED, b"evil\n"), FileData, "evil\n"),
        case("broken request", [client([put, NEXT].concat())], FileData, "<p>\nevil\n"),
        case("behind a broken request", [client([put, NEXT].concat())], HttpUri, "/|/next"),
        case("behind deflate", post(b"\x03\0&a=evil"), FileData, "\x03\0&a=evil"),
        case("behind zlib", post(b"x\x01\x03\0sum.evil"), FileData, "x\x01\x03\0sum.evil"),
        case("unfinished deflate", post(b"\x04evil"), FileData, "\x04evil"),
        case("transfer coding", get(zipped, &chunked(&gzip(b"evil"), 7)), FileData, "evil"),
    ];
    let files = ["a\r\n--bX\r\n\r\nevil", "a\r\n--b--X\r\n\r\nevil", "a\n--b\r\n\r\nevil"];
    cases.extend(files.map(|file| case("false delimiter", upload(file), FileData, file)));
    cases
}

pub(super) fn cases() -> Vec<Case> {
    requests().into_iter().chain(responses()).chain(ambiguous_bodies()).collect()
}

#[test]
fn conversations_give_their_buffers() {
    for Case { name, turns, buffer, expected } in cases() {
        let flow = Flow::of(80, &turns).close();
        assert_eq!(flow.all(buffer), expected, "{name}");
        assert!(flow.seen.iter().all(|seen| !seen.is_open), "{name}");
    }
}

#[test]
fn heads_have_the_buffers_of_suricata() {
    let fields = "Host: Ex.org:81\r\nA:  1 \r\nCookie: c\r\nUser-Agent: u\r\na: 2\r\n\r\n";
    let response = "HTTP/1.0 302 Go on\r\nSet-Cookie: s\r\nLocation: /l\r\nServer: x\r\n\r\n";
    let turns = [client(format!("GET /%61 HTTP/1.1\r\n{fields}")), server(response)];
    let (request, both) = (Flow::of(80, &turns[..1]), Flow::of(80, &turns));
    let start = "GET /%61 HTTP/1.1\r\nHost: Ex.org:81\r\nA: 1, 2\r\nCookie: c\r\n\
        User-Agent: u\r\n\r\n";
    for (flow, buffer, expected) in [
        (&request, HttpRequestLine, "GET /%61 HTTP/1.1"),
        (&request, HttpUriRaw, "/%61"),
        (&request, HttpStart, start),
        (&request, HttpHeaderRaw, fields),
        (&request, HttpHeader, "Host: Ex.org:81\r\nA: 1, 2\r\nUser-Agent: u\r\n"),
        (&request, HttpHeaderNames, "\r\nHost\r\nA\r\nCookie\r\nUser-Agent\r\n\r\n"),
        (&both, HttpRequestHeader, "Host: Ex.org:81|A: 1, 2|Cookie: c|User-Agent: u"),
        (&both, HttpResponseHeader, "Set-Cookie: s|Location: /l|Server: x"),
        (&both, HttpHost, "ex.org"),
        (&both, HttpHostRaw, "Ex.org:81"),
        (&both, HttpUserAgent, "u"),
        (&both, HttpCookie, "c|s"),
        (&both, HttpProtocol, "HTTP/1.1|HTTP/1.0"),
        (&both, HttpResponseLine, "HTTP/1.0 302 Go on"),
        (&both, HttpStatCode, "302"),
        (&both, HttpLocation, "/l"),
        (&both, HttpServer, "x"),
    ] {
        assert_eq!(flow.all(buffer), expected, "{buffer:?}");
    }
}

#[test]
fn targets_are_normalized() {
    for (target, expected) in [
        ("/A/./b//c/../d", "/A/b/d"),
        ("/a%2f..%5c..\\%2e%2e/etc", "/etc"),
        ("/a/b/..", "/a"),
        ("../a", "a"),
        ("/%2561%zz%4", "/%61%zz%4"),
        ("/%u0041%uff42%u0107%u4e00", "/Abc?"),
        ("/%c1%a1%c3%a9%ff%00", "/a\u{e9}?\0"),
        ("/a+b?c=%41+%u0041//../%2e#%41", "/a+b?c=A+%u0041//../.#A"),
        ("http://host:80/a?b", "/a?b"),
        ("*", "*"),
    ] {
        let flow = Flow::of(80, &[client(format!("GET {target} HTTP/1.1\r\n\r\n"))]);
        assert_eq!(flow.all(HttpUri), expected, "{target}");
    }
}

#[test]
fn bodies_are_cut_off_and_the_next_message_is_seen() {
    let zeros = vec![0; 3 * BODY_BYTES_MAX];
    let tiny_chunks = [CHUNKED.as_bytes(), &chunked(&zeros[..30_000], 1)].concat();
    let [_, bomb] = encoded("gzip", &gzip(&[0; 1 << 20]).repeat(100));
    let twice = "HTTP/1.1 200\nContent-Encoding: gzip\nTransfer-Encoding: gzip, chunked\n\n";
    let twice = [twice.as_bytes(), &chunked(&gzip(&gzip(b"text")), 99)].concat();
    for (response, body_bytes, limit) in [
        (sized("HTTP/1.1 200", &zeros), BODY_BYTES_MAX, "http_body_bytes"),
        ([CHUNKED.as_bytes(), &chunked(&zeros, 999)].concat(), BODY_BYTES_MAX, "http_body_bytes"),
        (bomb.1, BODY_BYTES_MAX, "http_body_bytes"),
        (tiny_chunks, 21_837, "http_raw_body_bytes"),
        (twice, gzip(b"text").len(), "http_encoding"),
        (encoded("br", b"text")[1].1.clone(), 4, "http_encoding"),
        (encoded("deflate", b"\0\x01\0\xfe\xffa\x07")[1].1.clone(), 1 + 7, "http_encoding"),
    ] {
        for segment_bytes in [1400, usize::MAX] {
            let turns = [client(GET), server(&response), server(OK)];
            let flow = Flow::new(80).play(&turns, || segment_bytes);
            assert_eq!(flow.seen[1].buffers[&FileData][0].len(), body_bytes, "{limit}");
            assert!(!flow.seen[1].is_open && flow.all(FileData).ends_with("|ok"), "{limit}");
            assert_eq!(flow.limits(), [limit]);
        }
    }
}

#[test]
fn a_skipped_body_keeps_no_bytes() {
    let response = sized("HTTP/1.1 200", &vec![0; 2 * BODY_BYTES_MAX]);
    let flow = Flow::of(80, &[client(GET), server(&response[..BODY_BYTES_MAX])]);
    assert_eq!(flow.state.keep_from(ToClient), Some(0));
    let flow = flow.play(&[server(&response[..999])], || 999);
    assert_eq!(flow.state.keep_from(ToClient), None);
}

#[test]
fn huge_heads_are_shown_and_counted() {
    let names: String = (0..20_000).map(|number| format!("{number:x}:\n")).collect();
    for filler in ["a\n".repeat(HEAD_BYTES_MAX), names, "a".repeat(HEAD_BYTES_MAX)] {
        let flow = Flow::of(80, &[client(format!("GET /big HTTP/1.1\n{filler}\n\n{NEXT}"))]);
        assert_eq!(flow.all(HttpUri), "/big|/next");
        assert!(flow.all(HttpHeaderNames).ends_with("\r\n\r\n"));
        assert!(flow.limits().contains(&"http_head_bytes"));
    }
}

#[test]
fn a_long_pipeline_is_counted_only_if_a_method_is_forgotten() {
    let flow = Flow::of(80, &[client(GET.repeat(40))]);
    assert_eq!((flow.seen.len(), flow.limits()), (40, vec![]));
    assert_eq!(flow.play(&[client("HEAD / HTTP/1.1\n\n")], || 99).limits(), ["http_pipeline"]);
}

#[test]
fn the_parser_goes_on_behind_a_gap() {
    let post = "POST / HTTP/1.1\r\nContent-Length: 30\r\n\r\n";
    let inner = "GET /inside HTTP/1.1\n\n";
    for (before, lost_bytes, after) in [
        (post, 30 - inner.len(), inner),
        (post, 99, "rest\r\n"),
        ("GET / HTTP/1.1\r\n\r\nGET /lost HT", 5, ""),
    ] {
        let mut flow = Flow::of(80, &[client(before)]);
        flow.lose(ToServer, lost_bytes);
        flow.send(ToServer, [after, NEXT].concat().as_bytes(), false);
        assert_eq!((flow.all(HttpUri).as_str(), flow.limits()), ("/|/next", vec!["parser_gap"]));
    }
}

#[test]
fn single_bytes_cost_a_constant_each() {
    let head = format!("POST /{} HTTP/1.1\r\nA: {}", "u".repeat(9000), "v".repeat(9000));
    let flow = Flow::new(80).play(&[client(format!("{head}\r\n\r\n"))], || 1);
    assert!(flow.streams[0].read_bytes < 8 * head.len());

    let text: Vec<u8> = (0..2000u32).flat_map(|number| number.to_string().into_bytes()).collect();
    let request = sized(&format!("{head}\r\nContent-Encoding: gzip"), &gzip(&text));
    let flow = Flow::new(80).play(&[client(&request)], || 1);
    assert_eq!(flow.all(FileData).as_bytes(), text);
    assert!(flow.streams[0].read_bytes < 8 * request.len());
}
