//! The lab's own sockets at both ends of a path through the cluster.

use crate::network::address_plan::Host;
use crate::network::error::LabError;
use crate::network::experiments::CONGESTION_CONTROL;
use crate::network::namespaces::Lab;
use rustix::net::sockopt::{Timeout, set_socket_reuseaddr, set_socket_timeout, set_tcp_congestion};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

/// The way from a client to a server. The server listens on the port of `destination`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    pub(super) from: Host,
    pub(super) source: &'static str,
    pub(super) to: Host,
    /// The endpoint as the client names it.
    pub(super) destination: &'static str,
}

impl Path {
    pub(super) fn destination(&self) -> SocketAddr {
        self.destination.parse().expect("a feature names an endpoint")
    }

    /// The server's endpoint, for both IP versions.
    pub(super) fn server(&self) -> SocketAddr {
        (Ipv6Addr::UNSPECIFIED, self.destination().port()).into()
    }

    /// Opens the server's socket, which does not block.
    pub(super) fn listen(&self, lab: &Lab) -> Result<TcpListener, LabError> {
        lab.at(self.to, || {
            let listener = TcpListener::bind(self.server())?;
            set_tcp_congestion(&listener, CONGESTION_CONTROL)?;
            listener.set_nonblocking(true).map(|()| listener)
        })
    }

    /// Connects from a port of the source, or from any with 0.
    pub(super) fn connect(
        &self,
        lab: &Lab,
        port: u16,
        timeout: Duration,
    ) -> Result<TcpStream, LabError> {
        let source = SocketAddr::new(self.source.parse().expect("a feature names a source"), port);
        let family = if source.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        lab.at(self.from, || {
            let socket = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
            set_socket_reuseaddr(&socket, true)?;
            set_tcp_congestion(&socket, CONGESTION_CONTROL)?;
            // Linux applies this timeout to the handshake too.
            set_socket_timeout(&socket, Timeout::Send, Some(timeout))?;
            bind(&socket, &source)?;
            match connect(&socket, &self.destination()) {
                Err(rustix::io::Errno::INPROGRESS) => Err(std::io::ErrorKind::TimedOut.into()),
                connected => Ok(connected.map(|()| socket.into())?),
            }
        })
    }
}
