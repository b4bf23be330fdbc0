//! Sends one probe to a backend, and judges the answer.
#![expect(clippy::disallowed_methods, reason = "the edge: sockets to backends")]

use super::router_sockets::RouterSockets;
use super::tls;
use crate::config::chain::{CheckConfig, CheckKind};
use crate::service::messages::backends::{Finding, ProbeFailure};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use core::time::Duration;
use hyper::Request;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;
use std::io::{self, ErrorKind};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// Most bytes of an answer that are read: the head of an HTTP response, or a datagram.
const ANSWER_BYTES_MAX: usize = 32 << 10;
/// Most header lines of a response.
const HEADERS_MAX: usize = 1024;

/// The way of a probe.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Network {
    /// The network stack of the node's host, which reaches only the backends of `default`.
    Host,
    Router(RouterSockets),
}

/// A TCP connection of either network.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Network {
    async fn connect(&self, to: SocketAddr) -> Result<Box<dyn Stream>, ProbeFailure> {
        Ok(match self {
            Self::Host => Box::new(connect(to).await?),
            Self::Router(sockets) => Box::new(sockets.connect(to).await?),
        })
    }

    /// Sends a datagram, and returns the first answer.
    async fn ask(&self, to: SocketAddr, question: &[u8]) -> Result<Vec<u8>, ProbeFailure> {
        if let Self::Router(sockets) = self {
            return sockets.ask(to, question).await;
        }
        let socket = routed_socket(to).await?;
        socket.send(question).await.map_err(|error| failure(&error))?;
        let mut answer = vec![0; ANSWER_BYTES_MAX];
        let length = socket.recv(&mut answer).await.map_err(|error| failure(&error))?;
        answer.truncate(length);
        Ok(answer)
    }
}

pub(super) async fn probe(network: &Network, to: SocketAddr, check: &CheckConfig) -> Finding {
    let timeout = Duration::from_millis(check.timeout_ms.into());
    let exchanged = tokio::time::timeout(timeout, exchange(network, to, check));
    exchanged.await.unwrap_or(Err(ProbeFailure::Timeout))
}

async fn exchange(network: &Network, to: SocketAddr, check: &CheckConfig) -> Finding {
    let (host, connect) = (check.host.as_deref(), |to| network.connect(to));
    let secured = async || match tls::connect(connect(to).await?, to, host).await {
        Err(ProbeFailure::OldSuites) if !tls::has_old_suites(connect(to).await?, host).await => {
            Err(ProbeFailure::Handshake)
        }
        secured => secured,
    };
    match check.kind {
        CheckKind::Tcp => connect(to).await.map(drop),
        CheckKind::Tls => {
            // A server logs an error if its client just goes away.
            let _ = secured().await?.shutdown().await;
            Ok(())
        }
        CheckKind::Http => get(connect(to).await?, to, check).await,
        CheckKind::Https => get(secured().await?, to, check).await,
        CheckKind::Udp => datagram(network, to, check).await,
        kind => unreachable!("the check {kind:?} has no probe"),
    }
}

/// Opens a UDP socket to a backend. That sends nothing, but fails if this host has no route.
async fn routed_socket(to: SocketAddr) -> Result<UdpSocket, ProbeFailure> {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await.map_err(|_| ProbeFailure::NoSocket)?;
    socket.connect(to).await.map_err(|_| ProbeFailure::NoRoute)?;
    Ok(socket)
}

async fn connect(to: SocketAddr) -> Result<TcpStream, ProbeFailure> {
    // TCP reports the same error for a missing route here as for one at a router on the way.
    routed_socket(to).await?;
    TcpStream::connect(to).await.map_err(|error| failure(&error))
}

fn failure(error: &io::Error) -> ProbeFailure {
    use libc::{EADDRNOTAVAIL, EMFILE, ENFILE, ENOBUFS, ENOMEM, EPERM};
    match (error.kind(), error.raw_os_error()) {
        (ErrorKind::ConnectionRefused, _) => ProbeFailure::Refused,
        (ErrorKind::ConnectionReset, _) => ProbeFailure::Closed,
        (ErrorKind::TimedOut, _) => ProbeFailure::Timeout,
        (_, Some(EADDRNOTAVAIL | EMFILE | ENFILE | ENOBUFS | ENOMEM | EPERM)) => {
            ProbeFailure::NoSocket
        }
        _ => ProbeFailure::Unreachable,
    }
}

/// Judges the status of one request. It follows no redirection, and waits for no body.
async fn get(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    to: SocketAddr,
    check: &CheckConfig,
) -> Finding {
    let failure = |error: hyper::Error| match error.is_parse() {
        true => ProbeFailure::WrongAnswer,
        false => ProbeFailure::Closed,
    };
    let request = Request::get(check.path.as_deref().unwrap_or("/"))
        .header(HOST, check.host.clone().unwrap_or_else(|| to.to_string()))
        .header(USER_AGENT, "nearstate-check")
        .header(CONNECTION, "close")
        .body(String::new())
        .expect("path and host were checked with the settings");
    let mut client = http1::Builder::new();
    client.max_buf_size(ANSWER_BYTES_MAX).title_case_headers(true).max_headers(HEADERS_MAX);
    // Clients must accept these (RFC 7230 section 3.2.4).
    client.allow_obsolete_multiline_headers_in_responses(true);
    client.allow_spaces_after_header_name_in_responses(true);
    let (mut sender, connection) = client.handshake(TokioIo::new(stream)).await.map_err(failure)?;
    // A connection that ends passes its response or its error to the request.
    let driven = async {
        let _ = connection.await;
        core::future::pending().await
    };
    let response = tokio::select! {
        response = sender.send_request(request) => response,
        never = driven => never,
    };
    let status = response.map_err(failure)?.status().as_u16();
    let passes =
        check.status.as_ref().map_or((200..400).contains(&status), |it| it.contains(status));
    if passes { Ok(()) } else { Err(ProbeFailure::Status(status)) }
}

async fn datagram(network: &Network, to: SocketAddr, check: &CheckConfig) -> Finding {
    let [send, expect] =
        [&check.send, &check.expect].map(|bytes| bytes.as_ref().map_or(&[][..], |bytes| &bytes.0));
    let answer = network.ask(to, send).await?;
    let passes = expect.is_empty() || answer.windows(expect.len()).any(|it| it == expect);
    if passes { Ok(()) } else { Err(ProbeFailure::WrongAnswer) }
}
