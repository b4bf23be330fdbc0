//! One connection of the simulated network: a byte stream in each direction, and the ends that
//! programs hold.
//!
//! A stream keeps its order. The network decides when its packets arrive, or holds them while the
//! link is cut. The ends behave as sockets: reads wait for data, writes wait for room, and both
//! fail after a reset.

use crate::world::network::{HostId, Network};
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use nearstate_store::Time;
use nearstate_store::host::world::Stream;
use std::collections::VecDeque;
use std::io;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Largest number of bytes in flight or unread in one direction.
const WINDOW: usize = 1 << 20;

/// The two ends of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    Caller,
    Called,
}

impl Side {
    pub(crate) const BOTH: [Self; 2] = [Self::Caller, Self::Called];

    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Caller => Self::Called,
            Self::Called => Self::Caller,
        }
    }
}

/// The contents of a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Packet {
    Bytes(Vec<u8>),
    /// The end of the stream.
    End,
    /// The sender no longer exists.
    Reset,
}

/// A packet in flight.
struct InFlight {
    packet: Packet,
    /// Time of sending. It may be in the future, since a process that was held up runs ahead of the
    /// simulation.
    sent: Time,
    /// Arrival time; `None` while the link is cut.
    arrives: Option<Time>,
}

/// The byte stream from one end to the other.
#[derive(Default)]
pub(crate) struct ByteStream {
    in_flight: VecDeque<InFlight>,
    here: VecDeque<u8>,
    /// The packet that ended the stream: [`Packet::End`] or [`Packet::Reset`].
    over: Option<Packet>,
    reader: Option<Waker>,
    writer: Option<Waker>,
    under_way: usize,
}

impl ByteStream {
    /// Sends a packet behind all others. Returns its arrival time.
    pub(crate) fn send(
        &mut self,
        packet: Packet,
        sent: Time,
        arrives: Option<Time>,
    ) -> Option<Time> {
        if let Packet::Bytes(bytes) = &packet {
            self.under_way += bytes.len();
        }
        let arrives = match self.in_flight.back() {
            Some(before) => before.arrives.and_then(|before| arrives.map(|at| at.max(before))),
            None => arrives,
        };
        self.in_flight.push_back(InFlight { packet, sent, arrives });
        arrives
    }

    /// Delivers all packets that have arrived by now. Returns the reader to wake.
    pub(crate) fn arrive(&mut self, now: Time) -> Option<Waker> {
        let has_come = |first: &mut InFlight| first.arrives.is_some_and(|at| at <= now);
        while let Some(InFlight { packet, .. }) = self.in_flight.pop_front_if(has_come) {
            match packet {
                Packet::Bytes(bytes) => self.here.extend(bytes),
                over => self.over = Some(over),
            }
        }
        self.reader.take()
    }

    /// Holds all packets in flight, since the link is cut.
    pub(crate) fn hold(&mut self) {
        self.in_flight.iter_mut().for_each(|packet| packet.arrives = None);
    }

    /// Discards all packets in flight and resets the stream.
    pub(crate) fn reset(&mut self, now: Time) -> Option<Waker> {
        self.in_flight.clear();
        self.send(Packet::Reset, now, Some(now));
        self.arrive(now)
    }

    /// Returns whether packets wait for the link to open.
    pub(crate) fn is_held(&self) -> bool {
        self.in_flight.back().is_some_and(|last| last.arrives.is_none())
    }

    /// Retransmits held packets behind those in flight. Returns the arrival time, which is never
    /// before the original time of sending.
    pub(crate) fn resend(&mut self, arrives: Time) -> Time {
        let earliest = self.in_flight.iter().map(|packet| packet.arrives.unwrap_or(packet.sent));
        let arrives = earliest.max().map_or(arrives, |earliest| earliest.max(arrives));
        let held = self.in_flight.iter_mut().filter(|packet| packet.arrives.is_none());
        held.for_each(|packet| packet.arrives = Some(arrives));
        arrives
    }
}

/// A connection; see the module documentation.
pub(crate) struct Connection {
    hosts: [HostId; 2],
    flows: [ByteStream; 2],
    /// For each side, whether its process has ended.
    pub(crate) gone: [bool; 2],
    /// Number of halves that programs still hold: two for each side.
    held: u8,
}

impl Connection {
    pub(crate) fn new(caller: HostId, called: HostId) -> Self {
        Self { hosts: [caller, called], flows: Default::default(), gone: [false; 2], held: 4 }
    }

    pub(crate) const fn host(&self, side: Side) -> HostId {
        self.hosts[side as usize]
    }

    /// Returns the stream that this side sends.
    pub(crate) const fn flow(&mut self, from: Side) -> &mut ByteStream {
        &mut self.flows[from as usize]
    }

    /// Notes that a half was dropped. Returns whether it was the last one.
    pub(crate) const fn release_end(&mut self) -> bool {
        self.held -= 1;
        self.held == 0
    }
}

/// One half of a connection end that a program holds: reader or writer.
struct Handle {
    network: Network,
    connection: u64,
    side: Side,
}

struct Reader(Handle);
struct Writer(Handle);

/// Creates a connection end for a program.
pub(crate) fn stream(network: &Network, connection: u64, side: Side) -> Stream {
    let handle = || Handle { network: network.clone(), connection, side };
    Stream { read: Box::new(Reader(handle())), write: Box::new(Writer(handle())) }
}

impl AsyncRead for Reader {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Handle { network, connection, side } = &self.0;
        let mut state = network.state();
        let Some(connection) = state.connections.get_mut(connection) else {
            return Poll::Ready(Ok(()));
        };
        let flow = connection.flow(side.other());
        if flow.here.is_empty() {
            return match flow.over {
                Some(Packet::Reset) => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                Some(_) => Poll::Ready(Ok(())),
                None => {
                    flow.reader = Some(context.waker().clone());
                    Poll::Pending
                }
            };
        }
        let (first, _) = flow.here.as_slices();
        let count = first.len().min(buffer.remaining());
        buffer.put_slice(&first[..count]);
        flow.here.drain(..count);
        flow.under_way -= count;
        let writer = flow.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Writer {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Handle { network, connection: id, side } = &self.0;
        let mut state = network.state();
        let broken = || Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        let Some(connection) = state.connections.get_mut(id) else { return broken() };
        if connection.flow(side.other()).over == Some(Packet::Reset) {
            return broken();
        }
        let flow = connection.flow(*side);
        if flow.under_way >= WINDOW {
            flow.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        state.send(*id, *side, Packet::Bytes(bytes.to_vec()));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.network.state().release_end(self.0.connection);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let Handle { network, connection, side } = &self.0;
        let mut state = network.state();
        state.send(*connection, *side, Packet::End);
        state.release_end(*connection);
    }
}
