//! TCP and UDP to a server, by the node's host or by the router of a tenant.
#![expect(clippy::disallowed_methods, reason = "the edge: sockets to servers")]

use super::router_sockets::{RouterSockets, endpoint};
use crate::config::chain::ProxyVersion;
use crate::service::messages::backends::ProbeFailure;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::io::{self, ErrorKind};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

/// Most bytes of a datagram that are read.
const DATAGRAM_BYTES_MAX: usize = 32 << 10;

/// The way to a server.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Network {
    /// The network stack of the node's host, which reaches only the servers of `default`.
    Host,
    Router(RouterSockets),
}

/// A TCP connection of either network.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Network {
    pub(crate) async fn connect(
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
    pub(crate) async fn ask(
        &self,
        to: SocketAddr,
        question: &[u8],
    ) -> Result<Vec<u8>, ProbeFailure> {
        if let Self::Router(sockets) = self {
            return sockets.ask(to, question).await;
        }
        let socket = routed_socket(to).await?;
        socket.send(question).await.map_err(|error| failure(&error))?;
        let mut answer = vec![0; DATAGRAM_BYTES_MAX];
        let length = socket.recv(&mut answer).await.map_err(|error| failure(&error))?;
        answer.truncate(length);
        Ok(answer)
    }
}

/// Opens a UDP socket to a server. That sends nothing, but fails if this host has no route.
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
