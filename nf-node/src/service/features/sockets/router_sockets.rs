//! TCP and UDP for probes and feeds, through the router of a tenant.
#![expect(clippy::disallowed_methods, reason = "the edge: a task and timers for each connection")]

use super::relay::{Arrived, Relay, SocketId, parse_ip, ports_of};
use crate::packet::PacketBuilder;
use crate::packet::headers::{ethernet, tcp, udp};
use crate::service::messages::backends::ProbeFailure;
use core::net::{IpAddr, SocketAddr};
use core::time::Duration;
use nearstate_routing::{Instant, TcpClient};
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world;
use nearstate_store::{Endpoint, TenantId};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::mpsc::Receiver;
use tokio::time::{sleep, timeout};

/// Most bytes that wait in each direction of a connection.
const BUFFER_BYTES: usize = 64 << 10;
/// How long a closed connection waits for the server's FIN, before it sends a reset.
const LINGER: Duration = Duration::from_millis(500);
/// The time in which the first sequence number rises by one (RFC 6528).
const SEQUENCE_TICK_NS: u64 = 4000;

static SEQUENCE_KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The way of one prober to a backend of a tenant.
#[derive(Clone, Debug)]
pub(crate) struct RouterSockets {
    pub(super) relay: Arc<Relay>,
    pub(super) tenant: TenantId,
    /// The router's address towards the backend, if it has a usable one.
    pub(super) source: Option<IpAddr>,
    /// The place of this node among the probers.
    pub(super) rank: usize,
}

impl PartialEq for RouterSockets {
    fn eq(&self, other: &Self) -> bool {
        (self.tenant, self.source, self.rank) == (other.tenant, other.source, other.rank)
    }
}

/// A port for one probe. Dropping it frees the port.
struct Socket {
    relay: Arc<Relay>,
    id: SocketId,
    local: SocketAddr,
    arrivals: Receiver<Arrived>,
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.relay.close(self.id);
    }
}

impl Socket {
    fn send(&self, packet: &[u8]) -> Result<(), ProbeFailure> {
        self.relay.send(self.id.tenant, packet).then_some(()).ok_or(ProbeFailure::NoSocket)
    }

    async fn receive(&mut self) -> Result<Vec<u8>, ProbeFailure> {
        match self.arrivals.recv().await {
            Some(Arrived::Packet(packet)) => Ok(packet),
            _ => Err(ProbeFailure::NoRoute),
        }
    }
}

pub(super) fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::new(address.ip(), address.port())
}

fn now() -> Instant {
    Instant(boot_now().0)
}

impl RouterSockets {
    fn open(&self, protocol: u8, to: SocketAddr) -> Result<Socket, ProbeFailure> {
        let source = self.source.ok_or(ProbeFailure::NoRoute)?;
        let ports = ports_of(self.rank);
        let start = world::random().unwrap_or(0) as usize % ports.len();
        let mut candidates = ports.clone().cycle().skip(start).take(ports.len());
        let opened = candidates.find_map(|port| {
            let id = SocketId { tenant: self.tenant, protocol, port, remote: endpoint(to) };
            let arrivals = self.relay.open(id)?;
            let local = SocketAddr::new(source, port);
            Some(Socket { relay: self.relay.clone(), id, local, arrivals })
        });
        opened.ok_or(ProbeFailure::NoSocket)
    }

    /// Sends a datagram, and returns the payload of the first answer.
    pub(super) async fn ask(
        &self,
        to: SocketAddr,
        question: &[u8],
    ) -> Result<Vec<u8>, ProbeFailure> {
        let mut socket = self.open(udp::PROTOCOL, to)?;
        let frame =
            PacketBuilder::udp(endpoint(socket.local), endpoint(to)).payload(question).build();
        socket.send(&frame[ethernet::HEADER_BYTES..])?;
        let packet = socket.receive().await?;
        let payload = parse_ip(&packet).and_then(|parsed| {
            let at = |offset: u16| usize::from(offset) - ethernet::HEADER_BYTES;
            packet.get(at(parsed.transport_at) + udp::HEADER_BYTES..at(parsed.end))
        });
        payload.map(<[u8]>::to_vec).ok_or(ProbeFailure::WrongAnswer)
    }

    /// Opens a connection, and returns it with its source. It ends when the stream is dropped.
    pub(super) async fn connect(
        &self,
        to: SocketAddr,
    ) -> Result<(DuplexStream, SocketAddr), ProbeFailure> {
        let socket = self.open(tcp::PROTOCOL, to)?;
        let local = socket.local;
        // A server takes a port of a closed connection again only with higher numbers.
        let offset = SEQUENCE_KEY.hash_one((self.tenant, socket.local, to));
        let first = offset.wrapping_add(boot_now().0 / SEQUENCE_TICK_NS) as u32;
        let mut connection =
            Connection { tcp: TcpClient::connect(socket.local, to, first), socket };
        while connection.tcp.is_connecting() {
            connection.step().await?;
        }
        if connection.tcp.has_ended() {
            return Err(ProbeFailure::Refused);
        }
        let (near, far) = duplex(BUFFER_BYTES);
        tokio::spawn(connection.serve(far));
        Ok((near, local))
    }
}

struct Connection {
    tcp: TcpClient,
    socket: Socket,
}

impl Connection {
    fn flush(&mut self) -> Result<(), ProbeFailure> {
        while let Some(packet) = self.tcp.poll_packet(now()) {
            self.socket.send(&packet)?;
        }
        Ok(())
    }

    /// Sends what is due, and waits for a packet or a timer. The caller may cancel it.
    async fn step(&mut self) -> Result<(), ProbeFailure> {
        self.flush()?;
        let wait = self.tcp.next_deadline().since(now()).min(LINGER);
        tokio::select! {
            packet = self.socket.receive() => self.tcp.on_packet(now(), &packet?),
            () = sleep(wait) => {}
        }
        Ok(())
    }

    /// Copies bytes until the probe has ended, and then closes the connection.
    async fn serve(mut self, stream: DuplexStream) {
        // A reset spares a server that has closed first its TIME-WAIT.
        if self.copy(stream).await.is_ok() && !self.tcp.has_ended() {
            self.tcp.close(now());
            let closed = async { while !self.tcp.has_ended() && self.step().await.is_ok() {} };
            let _ = timeout(LINGER, closed).await;
            let _ = self.flush();
        }
        if !self.tcp.is_finished() {
            self.tcp.abort();
            let _ = self.flush();
        }
    }

    async fn copy(&mut self, stream: DuplexStream) -> Result<(), ProbeFailure> {
        let (mut from_probe, mut to_probe) = split(stream);
        let mut buffer = [0; 4096];
        loop {
            let bytes = core::mem::take(self.tcp.received());
            // A slow reader delays the acknowledgements. It can read on after the end.
            let _ = to_probe.write_all(&bytes).await;
            if self.tcp.has_ended() {
                return Ok(());
            }
            tokio::select! {
                stepped = self.step() => stepped?,
                read = from_probe.read(&mut buffer) => match read {
                    Ok(length @ 1..) => self.tcp.send(now(), &buffer[..length]),
                    _ => return Ok(()),
                },
            }
        }
    }
}
