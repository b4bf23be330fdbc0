//! The client side of one connection, for a caller that moves whole IP packets itself.

use super::{Connection, Ends, Phase, Segment, mss_for};
use crate::time::Instant;
use std::net::SocketAddr;

/// The MTU that each path carries. The client learns of no smaller one.
const MTU: usize = 1280;

/// See the module documentation.
#[derive(Debug)]
#[doc(hidden)]
pub struct TcpClient(Connection);

impl TcpClient {
    /// Begins the handshake.
    pub fn connect(local: SocketAddr, remote: SocketAddr, first_sequence: u32) -> Self {
        let mss = mss_for(MTU, local.ip());
        Self(Connection::connect(Ends { local, remote }, first_sequence, mss, false))
    }

    /// Takes a packet of this connection. The caller has verified its checksums.
    pub fn on_packet(&mut self, now: Instant, packet: &[u8]) {
        if let Some(segment) = Segment::parse(packet) {
            self.0.on_segment(now, &segment);
        }
    }

    /// Returns the next packet to send.
    pub fn poll_packet(&mut self, now: Instant) -> Option<Vec<u8>> {
        self.0.run_timer(now);
        let mut packet = Vec::new();
        self.0.poll_segment(now)?.write(None, &mut packet);
        Some(packet)
    }

    /// Returns when to call [`Self::poll_packet`] again.
    pub fn next_deadline(&self) -> Instant {
        self.0.next_deadline()
    }

    /// Whether the server has neither accepted nor refused yet.
    pub fn is_connecting(&self) -> bool {
        self.0.phase == Phase::SynSent
    }

    /// Whether the server will send no more bytes.
    pub fn has_ended(&self) -> bool {
        self.0.has_ended()
    }

    /// Whether nothing is left to send or to wait for.
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Returns the bytes that have arrived in order. The caller removes what it has read.
    pub fn received(&mut self) -> &mut Vec<u8> {
        self.0.received()
    }

    /// Queues bytes for the server.
    pub fn send(&mut self, now: Instant, bytes: &[u8]) {
        self.0.send(now, bytes);
    }

    /// Sends a FIN after the queued bytes.
    pub fn close(&mut self, now: Instant) {
        self.0.close(now);
    }

    /// Ends the connection with a reset.
    pub fn abort(&mut self) {
        self.0.abort();
    }
}
