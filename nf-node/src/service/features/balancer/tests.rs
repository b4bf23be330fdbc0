//! Probes against servers on the loopback interface.
#![expect(clippy::disallowed_methods, reason = "the tests open sockets")]

use super::Target;
use super::probe::probe;
use super::prober::{Board, Disputes, Order, follow_orders};
use crate::service::features::sockets::Network;
use crate::service::messages::backends::{BackendId, Finding, ProbeFailure::*};
use core::net::SocketAddr;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::sync::watch;

const LOCAL: &str = "127.0.0.1:0";

async fn check(to: SocketAddr, keys: &str) -> Finding {
    let patience = if keys.contains("timeout") { "" } else { "timeout_ms = '60s'" };
    probe(&Network::Host, to, &toml::from_str(&format!("{keys}\n{patience}")).unwrap()).await
}

/// Answers one request, and returns it.
async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, answer: &str) -> String {
    let mut request = [0; 4096];
    let length = stream.read(&mut request).await.unwrap_or(0);
    let _ = stream.write_all(answer.as_bytes()).await;
    let _ = stream.shutdown().await;
    String::from_utf8_lossy(&request[..length]).into_owned()
}

#[tokio::test]
async fn a_probe_over_tcp_names_what_is_wrong_with_the_answer() {
    let status = |code| format!("HTTP/1.1 {code} Text\r\nContent-Length: 100\r\n\r\n");
    let chunked =
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nre\r\n3\r\nady\r\n0\r\n\r\n";
    let endless = format!("HTTP/1.1 200 OK\r\nLong: {}", "x".repeat(100_000));
    let listener = TcpListener::bind(LOCAL).await.unwrap();
    let to = listener.local_addr().unwrap();
    for (keys, answer, expected) in [
        ("kind = 'tcp'", String::new(), Ok(())),
        ("kind = 'http'", status(302), Ok(())),
        ("kind = 'http'", "HTTP/1.0 200 OK\n\n".into(), Ok(())),
        ("kind = 'http'", "HTTP/1.1 200 OK\r\nA : b;\r\n c\r\n\r\n".into(), Ok(())),
        ("kind = 'http'", format!("HTTP/1.1 200 OK\r\n{}\r\n", "A: b\r\n".repeat(200)), Ok(())),
        ("kind = 'http'", status(503), Err(Status(503))),
        ("kind = 'http'\nstatus = ['2xx', 401]", status(401), Ok(())),
        ("kind = 'http'\nstatus = 204", status(200), Err(Status(200))),
        ("kind = 'http'", "220 mail is ready\r\n".into(), Err(WrongAnswer)),
        ("kind = 'http'", endless, Err(WrongAnswer)),
        ("kind = 'http'", String::new(), Err(Closed)),
        ("kind = 'tls'", status(400), Err(Handshake)),
        ("send = 'INFO'\nexpect = 'master'", format!("{:1022}master", ""), Ok(())),
        ("send = 'INFO'\nexpect = 'master'", "role:slave".into(), Err(WrongAnswer)),
        ("send = 'INFO'\nexpect = 'master'", format!("{:40000}master", ""), Err(WrongAnswer)),
        ("send = 'INFO'\nexpect = 'master'", String::new(), Err(Closed)),
        ("kind = 'http'\nexpect = 'ready'", chunked.into(), Ok(())),
        ("kind = 'http'\nexpect = 'OK'", chunked.into(), Err(WrongAnswer)),
    ] {
        let served = async { serve(listener.accept().await.unwrap().0, &answer).await };
        assert_eq!(tokio::join!(check(to, keys), served).0, expected, "{keys}: {answer:.30}");
    }
    assert_eq!(check(to, "kind = 'http'\ntimeout_ms = 10").await, Err(Timeout));
    let deaf = TcpSocket::new_v4().unwrap();
    deaf.bind(LOCAL.parse().unwrap()).unwrap();
    assert_eq!(check(deaf.local_addr().unwrap(), "kind = 'tcp'").await, Err(Refused));
}

#[tokio::test]
async fn a_probe_sends_its_proxy_header_method_headers_and_body() {
    let listener = TcpListener::bind(LOCAL).await.unwrap();
    let to = listener.local_addr().unwrap();
    let served = async {
        let (mut stream, from) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        BufReader::new(&mut stream).read_until(b'!', &mut request).await.unwrap();
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
        (String::from_utf8(request).unwrap(), from.port())
    };
    let keys = "kind = 'http'\nproxy_protocol = 1\nmethod = 'POST'\nsend = 'up!'\n\
                headers = ['host: shop.test:81', 'X-A: 1', 'X-A: 2']";
    let (finding, (request, port)) = tokio::join!(check(to, keys), served);
    let start = format!("PROXY TCP4 127.0.0.1 127.0.0.1 {port} {}\r\nPOST / ", to.port());
    assert!(finding.is_ok() && request.starts_with(&start), "{request}");
    for part in ["Host: ", "Host: shop.test:81\r", "X-A: 1\r\nX-A: 2\r", "Length: 3\r\n\r\nup!"] {
        assert_eq!(request.matches(part).count(), 1, "{part}: {request}");
    }
}

#[tokio::test]
async fn a_probe_accepts_each_kind_of_key_and_does_not_blame_a_server_with_old_suites() {
    if !nearstate_test_needs::programs(&["openssl"]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let openssl = |words: String| {
        let mut command = tokio::process::Command::new("openssl");
        command.args(words.split_whitespace()).current_dir(scratch.path()).kill_on_drop(true);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        command
    };
    for (key, options, expected) in [
        ("ec -pkeyopt ec_paramgen_curve:P-521", "", Ok(())),
        ("rsa-pss -pkeyopt rsa_keygen_bits:2048", "", Ok(())),
        ("rsa:2048", "-tls1_2 -cipher ECDHE-RSA-AES256-SHA384", Err(OldSuites)),
        ("rsa:2048", "-tls1_2 -cipher AES256-GCM-SHA384", Err(OldSuites)),
        ("rsa:2048", "-tls1_2 -cipher ECDHE-ECDSA-AES256-SHA384", Err(Handshake)),
    ] {
        let make = format!("req -x509 -newkey {key} -nodes -subj /CN=a -keyout key -out cert");
        assert!(openssl(make).status().await.unwrap().success());
        let serve = format!("s_server -www -accept {LOCAL} -key key -cert cert {options}");
        let mut server = openssl(serve).spawn().unwrap();
        let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
        let to = loop {
            if let Some(to) = lines.next_line().await.unwrap().unwrap().strip_prefix("ACCEPT ") {
                break to.parse().unwrap();
            }
        };
        assert_eq!(
            check(to, "kind = 'https'\nhost = 'a.example'").await,
            expected,
            "{key} {options}"
        );
    }
}

#[tokio::test]
async fn a_probe_over_tls_sends_its_host_and_accepts_any_certificate() {
    if !nearstate_test_needs::programs(&["openssl"]) {
        return;
    }
    let words = "req -x509 -newkey ed25519 -nodes -subj /CN=other -keyout -".split(' ');
    let pem = std::process::Command::new("openssl").args(words).output().unwrap().stdout;
    let chain = vec![CertificateDer::from_pem_slice(&pem).unwrap()];
    #[expect(
        deprecated,
        reason = "ring has no post-quantum algorithms, but the nodes link it anyway"
    )]
    let config = rustls::ServerConfig::builder().with_no_client_auth();
    let config = config.with_single_cert(chain, PrivateKeyDer::from_pem_slice(&pem).unwrap());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind(LOCAL).await.unwrap();
    let to = listener.local_addr().unwrap();
    let accept = async || acceptor.accept(listener.accept().await.unwrap().0).await;
    assert_eq!(tokio::join!(check(to, "kind = 'tls'"), accept()).0, Ok(()));
    let served = async {
        let stream = accept().await.unwrap();
        assert_eq!(stream.get_ref().1.server_name(), Some("shop.test"));
        serve(stream, "HTTP/1.1 500 Broken\r\n\r\n").await
    };
    let keys = "kind = 'https'\nhost = 'shop.test'\npath = '/up?deep'";
    let (finding, request) = tokio::join!(check(to, keys), served);
    assert_eq!(finding, Err(Status(500)));
    assert!(request.starts_with("GET /up?deep HTTP/1.1\r\nHost: shop.test\r\n"), "{request}");
}

#[tokio::test]
async fn a_probe_over_udp_needs_the_expected_answer() {
    let server = UdpSocket::bind(LOCAL).await.unwrap();
    let to = server.local_addr().unwrap();
    for (keys, expected) in [
        ("kind = 'udp'", Ok(())),
        ("kind = 'udp'\nsend = 'HEX: 00 6f6B ff'\nexpect = 'ok'", Ok(())),
        ("kind = 'udp'\nsend = 'ping'\nexpect = 'pong'", Err(WrongAnswer)),
    ] {
        let echo = async {
            let mut bytes = [0; 16];
            let (length, from) = server.recv_from(&mut bytes).await.unwrap();
            server.send_to(&bytes[..length], from).await.unwrap();
        };
        assert_eq!(tokio::join!(check(to, keys), echo).0, expected, "{keys}");
    }
    assert_eq!(check(to, "kind = 'udp'\ntimeout_ms = 10").await, Err(Timeout));
    // The socket keeps its port, and the kernel refuses all other senders.
    server.connect(to).await.unwrap();
    assert_eq!(check(to, "kind = 'udp'").await, Err(Refused));
}

#[tokio::test]
async fn a_finding_outlasts_a_change_of_its_check() {
    let listener = TcpListener::bind(LOCAL).await.unwrap();
    let to = listener.local_addr().unwrap();
    let ids = [80, 81].map(|port| BackendId::try_from(format!("6/192.0.2.1:{port}/{to}")).unwrap());
    let ids = ids.map(|backend| Target { tenant: 0, backend });
    let check = |keys| Order {
        check: toml::from_str(&format!("kind = 'tcp'\n{keys}")).unwrap(),
        network: Network::Host,
    };
    let (orders, received) = watch::channel(BTreeMap::new());
    let (findings, mut found) = watch::channel(BTreeMap::new());
    tokio::spawn(follow_orders(received, Board { findings, ..Board::default() }));
    orders.send_replace(ids.map(|id| (id, check("interval_ms = 100\nrise = 1"))).into());
    found.wait_for(|all| all.len() == 2).await.unwrap();
    orders.send_replace([(ids[0], check("interval_ms = 60000"))].into());
    let left = found.wait_for(|all| all.len() < 2).await.unwrap().clone();
    assert_eq!(left, [(ids[0], Ok(()))].into());
}

#[tokio::test]
async fn a_dispute_brings_the_last_probe_of_a_streak_forward() {
    let listener = TcpListener::bind(LOCAL).await.unwrap();
    let to = listener.local_addr().unwrap();
    let target = Target { tenant: 0, backend: format!("6/192.0.2.1:80/{to}").try_into().unwrap() };
    let keys = "kind = 'http'\nstarts_down = true\nfall = 2\ninterval_ms = '40d'";
    let order = Order { check: toml::from_str(keys).unwrap(), network: Network::Host };
    let (orders, received) = watch::channel(BTreeMap::new());
    let board = Board::default();
    tokio::spawn(follow_orders(received, board.clone()));
    orders.send_replace([(target, order)].into());
    drop(listener.accept().await.unwrap());
    assert!(board.findings.borrow().is_empty());
    board.dispute(vec![target]);
    drop(listener.accept().await.unwrap());
    let mut found = board.findings.subscribe();
    assert!(found.wait_for(|all| !all.is_empty()).await.unwrap()[&target].is_err());
}

#[tokio::test]
async fn a_timeout_during_a_stall_of_the_prober_does_not_count() {
    let listener = TcpListener::bind(LOCAL).await.unwrap();
    let to = listener.local_addr().unwrap();
    let target = Target { tenant: 0, backend: format!("6/192.0.2.1:80/{to}").try_into().unwrap() };
    let keys = "kind = 'http'\nfall = 1\ninterval_ms = 100\ntimeout_ms = 1000";
    let order = Order { check: toml::from_str(keys).unwrap(), network: Network::Host };
    let (orders, received) = watch::channel(BTreeMap::new());
    let board = Board::default();
    tokio::spawn(follow_orders(received, board.clone()));
    orders.send_replace([(target, order)].into());
    let _unanswered = listener.accept().await.unwrap();
    // The prober shares this thread.
    std::thread::sleep(core::time::Duration::from_millis(1300));
    let _next = listener.accept().await.unwrap();
    assert!(board.findings.borrow().is_empty());
}

#[tokio::test]
async fn a_node_that_keeps_disagreeing_begins_only_one_dispute() {
    let target = |port| {
        let backend = format!("6/192.0.2.1:80/10.0.0.2:{port}").try_into().unwrap();
        Target { tenant: 0, backend }
    };
    let start = tokio::time::Instant::now();
    let at = |seconds| start + core::time::Duration::from_secs(seconds);
    let mut disputes = Disputes::default();
    for second in 0..10 {
        assert_eq!(disputes.add(vec![target(1)], at(second)), second == 0);
    }
    assert!(disputes.add(vec![target(1), target(2)], at(10)));
    assert!(disputes.add(vec![target(1)], at(12)));
}
