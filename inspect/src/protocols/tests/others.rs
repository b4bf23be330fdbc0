//! Tables for detection, DNS, TLS and SSH.

use super::*;
use crate::buffer::Application::*;

/// A conversation, and the state behind it.
pub(super) struct Case {
    pub(super) port: u16,
    pub(super) turns: Vec<Turn>,
    application: Option<Application>,
    is_encrypted: bool,
}

fn open<const N: usize>(
    port: u16,
    turns: [Turn; N],
    known: impl Into<Option<Application>>,
) -> Case {
    Case { port, turns: turns.into(), application: known.into(), is_encrypted: false }
}

fn encrypted<const N: usize>(turns: [Turn; N], application: Application) -> Case {
    Case { is_encrypted: true, ..open(9, turns, application) }
}

fn detections() -> Vec<Case> {
    vec![
        open(9, [client("\0GET / HTTP/1.1\r\n\r\n"), server("hello\n")], None),
        open(53, [client("GET /index.html HTTP/1.1\r\n\r\n")], Http),
        open(9, [client("OPTIONS sip:a HTTP/1.1\r\n\r\n")], Http),
        open(9, [client("OPTIONS sip:a SIP/2.0\r\n")], Sip),
        open(9, [client("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")], Http2),
        open(53, [client(vector(2, &dns_query()).repeat(2))], Dns),
        open(9, [client(vector(2, &dns_query()))], None),
        open(9, [server("220 mail ESMTP\r\n")], Smtp),
        open(9, [server("220 FTP or so\r\n"), client("ehlo a\r\n")], Smtp),
        open(9, [server("220 hello\r\n"), client("USER a\r\n")], Ftp),
        open(9, [server("+OK\r\n"), client("USER a\r\n")], Pop3),
        open(9, [server("* OK ready\r\n")], Imap),
        open(9, [client(b"\0\0\0\x40\xfeSMB@")], Smb),
        open(9, [client(b"\x05\0\x0b\x03\x10\0\0\0H\0")], Dcerpc),
        open(3389, [client(b"\x03\0\0\x13\x0e\xe0")], Rdp),
        open(9, [client(b"\x80\x2e\x01\x03\x01")], Tls),
        open(9, [client(b"\x16\x03\x01\0\0")], Tls),
        open(9, [server(records(21, &[2, 40], 9))], Tls),
        open(9, [client(ciphertext()), server(ciphertext())], Tls),
    ]
}

fn handshakes() -> Vec<Case> {
    let hello = || client(client_hello("a", 7));
    let answer = || server(server_hello());
    let finished = || [records(20, &[1], 9), records(22, &[0xee; 40], 99)].concat();
    let forged = [client_hello("a", 99), server_hello(), finished(), ciphertext()].concat();
    let ssh = || [b"SSH-2.0-x\r\n".to_vec(), ssh_packet(20)].concat();
    let keys = |code| [ssh_packet(code), ssh_packet(21)].concat();
    let echo = [ssh(), ssh_packet(30), keys(31), ssh_packet(21)].concat();
    let mail = || client("EHLO a\r\nSTARTTLS\r\n");
    vec![
        encrypted([hello(), answer(), client(finished()), server(finished())], Tls),
        encrypted([hello(), answer(), server(ciphertext()), client(ciphertext())], Tls),
        encrypted(
            [
                mail(),
                server("220 go\r\n"),
                hello(),
                answer(),
                client(finished()),
                server(finished()),
            ],
            Tls,
        ),
        encrypted(
            [
                server(ssh()),
                client(ssh()),
                client(ssh_packet(30)),
                server(keys(31)),
                client(ssh_packet(21)),
            ],
            Ssh,
        ),
        // Early data does not end the handshake.
        open(9, [hello(), client(ciphertext()), answer(), server(ciphertext())], Tls),
        open(9, [client(&forged), server("HTTP/1.1 400 No\r\n\r\n")], Tls),
        open(
            9,
            [client(&forged), server(&forged), client(ciphertext()), server(ciphertext())],
            Tls,
        ),
        open(9, [mail(), server("500 no\r\n"), client(&forged)], Smtp),
        open(9, [client("GET / HTTP/1.1\n\n"), server(&forged)], Http),
        open(9, [server(ssh()), client(ssh()), client(keys(30))], Ssh),
        open(9, [client(ssh()), server(ssh()), client(keys(30)), server(keys(30))], Ssh),
        open(9, [client(&echo), server(&echo), client(keys(31)), server(keys(31))], Ssh),
    ]
}

pub(super) fn cases() -> Vec<Case> {
    detections().into_iter().chain(handshakes()).collect()
}

#[test]
fn streams_reveal_their_protocol_and_their_encryption() {
    for (index, case) in cases().into_iter().enumerate() {
        let state = Flow::of(case.port, &case.turns).state;
        let expected = (case.application, case.is_encrypted);
        assert_eq!((state.application(), state.is_encrypted()), expected, "case {index}");
    }
}

pub(super) fn datagram(flow: &mut Flow, payload: &[u8]) {
    let Flow { state, scratch, seen, port, .. } = flow;
    let packet = packet(ToServer, *port, payload);
    state.on_datagram(scratch, &packet, &mut |message| record(seen, ToServer, message));
}

#[test]
fn datagrams_reveal_their_protocol() {
    let dhcp = [vec![1; 236], vec![99, 130, 83, 99]].concat();
    let dcerpc = [vec![4, 0, 0, 0, 0x10], vec![0; 75]].concat();
    let cases: [(u16, &[u8], _); 10] = [
        (53, &dns_query(), Some(Dns)),
        (53, b"not a query at all", None),
        (9, &dns_query(), None),
        (67, &dhcp, Some(Dhcp)),
        (123, &[0x23; 48], Some(Ntp)),
        (161, b"\x30\x82\0\x20\x02\x01\x01\x04", Some(Snmp)),
        (69, b"\0\x01a\0octet\0", Some(Tftp)),
        (9, b"INVITE sip:a SIP/2.0\r\n", Some(Sip)),
        (9, &dcerpc, Some(Dcerpc)),
        (53, b"", None),
    ];
    for (port, payload, expected) in cases {
        let mut flow = Flow::new(port);
        datagram(&mut flow, payload);
        assert_eq!(flow.state.application(), expected, "{payload:?}");
    }
}

#[test]
fn only_queries_have_questions_for_rules() {
    let names = "www.Example.org|ftp.Example.org";
    let mut response = [dns_query(), vec![0; 2000]].concat();
    response[2] |= 0x80;
    let flow = Flow::of(53, &[client(vector(2, &dns_query())), server(vector(2, &response))]);
    assert_eq!((flow.all(Buffer::DnsQuery).as_str(), flow.seen.len()), (names, 2));
    let mut flow = Flow::new(53);
    datagram(&mut flow, &dns_query());
    assert_eq!(flow.all(Buffer::DnsQuery), names);
}

#[test]
fn another_protocol_does_not_hide_later_queries() {
    let mut flow = Flow::new(53);
    datagram(&mut flow, b"INVITE sip:a SIP/2.0\r\n");
    datagram(&mut flow, &dns_query());
    assert_eq!(flow.all(Buffer::DnsQuery), "www.Example.org|ftp.Example.org");
}

#[test]
fn a_query_that_begins_like_a_record_is_dns() {
    for length in [0x1503, 0x1603, 0x1703] {
        let mut query = dns_query();
        query[..2].copy_from_slice(&[1, 0]);
        query.resize(length, 0);
        let flow = Flow::new(53).play(&[client(vector(2, &query))], || 3);
        assert_eq!(flow.all(Buffer::DnsQuery), "www.Example.org|ftp.Example.org");
    }
    for name in (1..99).map(|bytes| "a".repeat(bytes)) {
        assert_eq!(Flow::of(53, &[client(client_hello(&name, 999))]).all(Buffer::TlsSni), name);
    }
}

#[test]
fn questions_are_bounded() {
    let query = |count: u8, questions: &[u8]| {
        let message = [&[0, 0, 1, 0, 0, count, 0, 0, 0, 0, 0, 0], questions].concat();
        Flow::of(53, &[client(vector(2, &message))])
    };
    assert_eq!(query(1, b"\xc0\x0c\0\x01\0\x01").seen, []);
    let long = query(1, &[b"\x07looping".repeat(200), vec![0; 5]].concat());
    assert_eq!((long.all(Buffer::DnsQuery).len(), long.limits()), (1024, vec!["name_bytes"]));
    let many = query(99, &b"\x01a\0\0\x01\0\x01".repeat(99));
    assert_eq!((many.all(Buffer::DnsQuery).len(), many.limits()), (127, vec!["dns_questions"]));
}

#[test]
fn a_name_is_found_in_records_of_any_size() {
    for record_bytes in 1..80 {
        let flow = Flow::of(443, &[client(client_hello("Example.org", record_bytes))]);
        assert_eq!(flow.all(Buffer::TlsSni), "Example.org", "{record_bytes}");
    }
}

#[test]
fn a_name_is_found_in_a_record_of_any_version() {
    for version in [[3, 9], [0, 0], [4, 1]] {
        let mut hello = client_hello("a", 999);
        hello[1..3].copy_from_slice(&version);
        assert_eq!(Flow::of(443, &[client(hello)]).all(Buffer::TlsSni), "a", "{version:?}");
    }
}

#[test]
fn an_endless_hello_is_cut_off() {
    let mut hello = client_hello("a", 999).split_off(5);
    hello[1] = 0xff;
    hello.resize(200_000, 0);
    let flow = Flow::new(443).play(&[client(records(22, &hello, 16_000))], || 1400);
    assert_eq!((flow.all(Buffer::TlsSni).as_str(), flow.limits()), ("a", vec!["tls_hello_bytes"]));
}

#[test]
fn a_handshake_survives_a_gap_inside_a_record() {
    let certificate = records(22, &[11; 3000], 9999);
    let turns = [client(client_hello("a", 99)), server(server_hello()), server(&certificate[..9])];
    let mut flow = Flow::of(443, &turns);
    flow.lose(ToClient, 1000);
    let rest = [&certificate[1009..], &ciphertext()].concat();
    assert!(flow.play(&[server(rest), client(ciphertext())], || 9999).state.is_encrypted());
}

#[test]
fn the_stored_form_stays() {
    let flow = Flow::of(80, &[client("HEAD / HTTP/1.1\n\nPUT / HTTP/1.1\nContent-Length: 3\n\na")]);
    let mut stored = ArrayVec::<u8, { ProtocolState::BYTES_MAX }>::new();
    flow.state.encode(&mut stored);
    let hex: String = stored.iter().map(|byte| format!("{byte:02x}")).collect();
    let shared = "0100 0100 0002 00000001 00000000 0000 0000";
    let client = "0000000000000034 00000023 0000000000000000 \
        02 00 04 00 0000000000000002 00000022 00000001 0000000004007c7c 01 0000";
    let server = "0000000000000000 00000000 0000000000000000 00 00 0000";
    assert_eq!(hex, [shared, client, server].concat().replace(' ', ""));
}
