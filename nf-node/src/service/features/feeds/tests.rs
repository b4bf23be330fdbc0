//! The clients of DNS and HTTP, before servers on loopback that misbehave.
#![expect(clippy::disallowed_methods, reason = "the tests have servers")]

use super::dns::{Resolver, addresses_in};
use super::http::get;
use crate::config::feeds::DnsServer;
use crate::service::features::sockets::Networks;
use nearstate_store::splitmix::splitmix64;
use simple_dns::rdata::{A, CNAME, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, ResourceRecord, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

/// Downloads from a server that sends each head in turn, and after the last the filler without end.
async fn download(heads: &'static [&str], filler: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move {
        for head in heads.iter().cycle() {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            let head = format!("HTTP/1.1 {}", head.replace('|', "\r\n"));
            stream.write_all(head.as_bytes()).await.unwrap();
            while !filler.is_empty() && stream.write_all(filler).await.is_ok() {}
        }
    });
    let resolver = Resolver { networks: Networks::Host, servers: Vec::new() };
    let body = get(&resolver, url.try_into().unwrap()).await;
    body.map_or_else(|why| why, |body| String::from_utf8_lossy(body.bytes()).into())
}

#[tokio::test]
async fn only_a_whole_body_within_the_limit_counts() {
    const MOVED: &str = "302 Found|Location: /next||";
    for (heads, expected) in [
        (&[MOVED, "200 OK|Transfer-Encoding: chunked||4|list|0||"][..], "list"),
        (&[MOVED], "the server redirects more than 5 times"),
        (&["200 OK|Content-Length: 9||list"], "the answer breaks off"),
        (&["200 OK|Transfer-Encoding: chunked||4|list|"], "the answer breaks off"),
        (&["206 Part||list"], "the server answers 206 Partial Content"),
        (&["200 OK|Content-Length: 10000000000||"], "the answer has more than 32 MiB"),
    ] {
        assert_eq!(download(heads, b"").await, expected);
    }
    assert!(download(&["200 OK||list"], b"").await.contains("may be cut"));
    assert_eq!(download(&["200 OK||"], &[b' '; 1 << 14]).await, "the answer has more than 32 MiB");
}

#[tokio::test]
async fn a_server_that_never_answers_costs_a_minute() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let resolver = Resolver { networks: Networks::Host, servers: Vec::new() };
    let (outcome, _stream) = tokio::join!(get(&resolver, url.try_into().unwrap()), async {
        let (stream, _) = listener.accept().await.unwrap();
        stream.readable().await.unwrap();
        tokio::time::pause();
        stream
    });
    assert_eq!(outcome.err().unwrap(), "no whole answer within 60 s");
}

fn reply(query: Packet<'_>, code: RCODE) -> Vec<u8> {
    let mut reply = query.into_reply();
    reply.set_flags(PacketFlag::RECURSION_AVAILABLE);
    *reply.rcode_mut() = code;
    let name = Name::new_unchecked;
    let records = [
        ("HOST.test", RData::A(A { address: 0x0a00_0001 })),
        ("other.test", RData::A(A { address: 0x0a00_0002 })),
        ("Web.test", RData::CNAME(CNAME(name("host.test")))),
        ("loop.test", RData::CNAME(CNAME(name("loop.test")))),
    ];
    reply
        .answers
        .extend(records.map(|(it, data)| ResourceRecord::new(name(it), CLASS::IN, 0, data)));
    reply.build_bytes_vec_compressed().unwrap()
}

async fn server(code: RCODE) -> DnsServer {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut bytes = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut bytes).await {
            let answer = reply(Packet::parse(&bytes[..length]).unwrap(), code);
            socket.send_to(&answer, from).await.unwrap();
        }
    });
    DnsServer(address)
}

#[tokio::test]
async fn a_lookup_follows_aliases_and_passes_a_failing_server() {
    for (first, host, expected) in [
        (RCODE::ServerFailure, "web.test.", "{10.0.0.1}"),
        (RCODE::NoError, "loop.test", "it has no IPv4 address"),
        (RCODE::NameError, "web.test", "the name does not exist"),
    ] {
        let servers = vec![server(first).await, server(RCODE::NoError).await];
        let found = Resolver { networks: Networks::Host, servers }.resolve(host, true).await;
        assert_eq!(found.map_or_else(|why| why, |all| format!("{all:?}")), expected);
    }
}

#[test]
fn a_damaged_answer_gives_no_further_address() {
    let mut query = Packet::new_query(7);
    let name = Name::new_unchecked("web.test");
    query.questions.push(Question::new(name, TYPE::A.into(), CLASS::IN.into(), false));
    let whole = reply(query.clone(), RCODE::NoError);
    let mut seed = 1;
    for _ in 0..50_000 {
        let [length, places @ ..] = splitmix64(&mut seed).to_le_bytes();
        let mut bytes = whole.clone();
        for &[at, byte] in places.as_chunks().0 {
            bytes[usize::from(at) % whole.len()] = byte;
        }
        bytes.truncate(length.into());
        let found = addresses_in(&bytes, &query).ok().flatten().unwrap_or_default();
        assert!(found.is_empty() || found.len() == 1 && bytes[..2] == [0, 7]);
    }
}
