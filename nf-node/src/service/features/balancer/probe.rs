//! Sends one probe to a backend, and judges the answer.
#![expect(clippy::disallowed_methods, reason = "the edge: sockets to backends")]

use super::router_sockets::{RouterSockets, endpoint};
use super::{http, tls};
use crate::config::chain::{CheckConfig, CheckKind, ProbeBytes, ProxyVersion};
use crate::service::messages::backends::{Finding, ProbeFailure};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use core::time::Duration;
use std::io::{self, ErrorKind};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// Most bytes of an answer that are read. The head of an HTTP response may have as many.
pub(super) const ANSWER_BYTES_MAX: usize = 32 << 10;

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
    async fn connect(
        &self,
        to: SocketAddr,
        header: Option<ProxyVersion>,
    ) -> Result<Box<dyn Stream>, ProbeFailure> {
        let (mut stream, from): (Box<dyn Stream>, _) = match self {
            Self::Host => {
                let stream = connect(to).await?;
                let from = stream.local_addr().map_err(|_| ProbeFailure::NoSocket)?;
                (Box::new(stream), from)
            }
            Self::Router(sockets) => {
                let (stream, from) = sockets.connect(to).await?;
                (Box::new(stream), from)
            }
        };
        // Some servers refuse a header without addresses, so a probe names its own.
        if let Some(header) = header.map(|it| it.header(endpoint(from), endpoint(to))) {
            stream.write_all(&header).await.map_err(|_| ProbeFailure::Closed)?;
        }
        Ok(stream)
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
    let mut answer = Answer::default();
    let exchanged = tokio::time::timeout(timeout, exchange(network, to, check, &mut answer)).await;
    exchanged.unwrap_or(answer.ended(ProbeFailure::Timeout))
}

async fn exchange(
    network: &Network,
    to: SocketAddr,
    check: &CheckConfig,
    answer: &mut Answer,
) -> Finding {
    let host = check.host.as_deref();
    let connect = |to| network.connect(to, check.proxy_protocol);
    let secured = async || match tls::connect(connect(to).await?, to, host).await {
        Err(ProbeFailure::OldSuites) if !tls::has_old_suites(connect(to).await?, host).await => {
            Err(ProbeFailure::Handshake)
        }
        secured => secured,
    };
    match check.kind {
        CheckKind::Tcp => talk(&mut connect(to).await?, check, answer).await,
        CheckKind::Tls => {
            let mut stream = secured().await?;
            let finding = talk(&mut stream, check, answer).await;
            // A server logs an error if its client just goes away.
            let _ = stream.shutdown().await;
            finding
        }
        CheckKind::Http => http::ask(connect(to).await?, to, check, answer).await,
        CheckKind::Https => http::ask(secured().await?, to, check, answer).await,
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

pub(super) fn bytes_of(setting: &Option<ProbeBytes>) -> &[u8] {
    setting.as_ref().map_or(&[], |bytes| &bytes.0)
}

/// What a backend has answered so far.
#[derive(Default)]
pub(super) struct Answer(Vec<u8>);

impl Answer {
    /// Adds bytes. Returns the finding if no further bytes can change it.
    pub(super) fn add(&mut self, more: &[u8], expect: &[u8]) -> Option<Finding> {
        let searched = self.0.len().saturating_sub(expect.len());
        self.0.extend(more.iter().take(ANSWER_BYTES_MAX - self.0.len()));
        if expect.is_empty() || self.0[searched..].windows(expect.len()).any(|it| it == expect) {
            return Some(Ok(()));
        }
        (self.0.len() == ANSWER_BYTES_MAX).then_some(Err(ProbeFailure::WrongAnswer))
    }

    /// Returns the finding on an answer that has ended for this reason, without the expected bytes.
    const fn ended(&self, reason: ProbeFailure) -> Finding {
        Err(if self.0.is_empty() { reason } else { ProbeFailure::WrongAnswer })
    }
}

/// Sends the check's bytes, and reads until the expected ones have come.
async fn talk(stream: &mut impl Stream, check: &CheckConfig, answer: &mut Answer) -> Finding {
    if let Some(send) = &check.send {
        let sent = async { stream.write_all(&send.0).await.and(stream.flush().await) };
        sent.await.map_err(|_| ProbeFailure::Closed)?;
    }
    let mut bytes = [0; 1024];
    let mut length = 0;
    loop {
        if let Some(finding) = answer.add(&bytes[..length], bytes_of(&check.expect)) {
            return finding;
        }
        length = match stream.read(&mut bytes).await {
            Ok(0) | Err(_) => return answer.ended(ProbeFailure::Closed),
            Ok(length) => length,
        };
    }
}

async fn datagram(network: &Network, to: SocketAddr, check: &CheckConfig) -> Finding {
    let answer = network.ask(to, bytes_of(&check.send)).await?;
    Answer::default()
        .add(&answer, bytes_of(&check.expect))
        .unwrap_or(Err(ProbeFailure::WrongAnswer))
}
