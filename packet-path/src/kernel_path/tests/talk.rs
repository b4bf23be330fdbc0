//! A conversation through a node: a TCP connection, or UDP datagrams in both directions.

use super::node::{Packet, Receiver};
use crate::packet::headers::tcp::flags::{ACK, SYN};
use crate::packet::headers::{tcp, udp};
use crate::packet::{PacketBuilder, parse};
use core::net::SocketAddr;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;

/// The directions of a conversation.
pub(crate) const THERE: usize = 0;
pub(crate) const BACK: usize = 1;
/// Plain packets after which a flow must be in the kernel.
pub(super) const WARMING_MAX: usize = 16;

/// One direction, as its packets arrive at the node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Direction {
    pub(super) side: Side,
    pub(super) tuple: FlowTuple,
    /// The sequence number of the next packet.
    pub(super) next: u32,
}

/// See the module documentation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Talk(pub(super) [Direction; 2]);

fn endpoint(text: &str) -> Endpoint {
    let socket: SocketAddr = text.parse().unwrap();
    Endpoint::new(socket.ip(), socket.port())
}

impl Talk {
    /// Returns a conversation that a client on `side` has not opened yet.
    pub(crate) fn new(side: Side, tuple: FlowTuple) -> Self {
        let back = Direction { side: side.opposite(), tuple: tuple.reversed(), next: 5000 };
        // The client's numbers wrap around soon.
        Self([Direction { side, tuple, next: u32::MAX - 2000 }, back])
    }

    pub(super) fn between(side: Side, protocol: u8, client: &str, server: &str) -> Self {
        let (source, destination) = (endpoint(client), endpoint(server));
        Self::new(side, FlowTuple { protocol, source, destination })
    }

    /// Opens a conversation of an inside host, and brings both directions into the kernel.
    pub(super) fn in_kernel(node: &mut impl Receiver, protocol: u8) -> Self {
        let mut talk = Self::between(Side::Inside, protocol, "10.0.0.7:4000", "192.0.2.1:5000");
        assert!(talk.open(node) && talk.warm(node, THERE) && talk.warm(node, BACK));
        talk
    }

    pub(super) const fn is_tcp(&self) -> bool {
        self.0[THERE].tuple.protocol == tcp::PROTOCOL
    }

    /// Returns the tuple with which the packets of a direction arrive.
    pub(crate) const fn tuple(&self, direction: usize) -> FlowTuple {
        self.0[direction].tuple
    }

    /// Returns the next packet of a direction, with any tuple and without payload.
    pub(super) fn builder_with(&self, direction: usize, tuple: FlowTuple) -> PacketBuilder {
        let FlowTuple { protocol, source, destination } = tuple;
        if protocol == udp::PROTOCOL {
            return PacketBuilder::udp(source, destination);
        }
        let (own, other) = (self.0[direction].next, self.0[1 - direction].next);
        PacketBuilder::tcp(source, destination).seq(own).ack(other)
    }

    pub(super) fn builder(&self, direction: usize) -> PacketBuilder {
        self.builder_with(direction, self.tuple(direction))
    }

    pub(super) fn packet(&self, direction: usize, builder: &PacketBuilder) -> Packet {
        Packet::to_node(self.0[direction].side, builder.build())
    }

    /// Returns the next plain packet. Its payload differs from that of the earlier ones.
    pub(super) fn plain(&mut self, direction: usize) -> Packet {
        let next = self.0[direction].next;
        let payload = next.to_be_bytes().repeat(1 + next as usize / 4 % 11);
        let packet = self.packet(direction, &self.builder(direction).payload(&payload));
        self.0[direction].next = next.wrapping_add(payload.len() as u32);
        packet
    }

    /// Sends the first packets, and learns the way back. Returns whether they passed.
    pub(crate) fn open(&mut self, node: &mut impl Receiver) -> bool {
        [(THERE, SYN), (BACK, SYN | ACK), (THERE, ACK)].into_iter().all(|(direction, flags)| {
            let builder = self.builder(direction);
            let builder = if self.is_tcp() { builder.flags(flags) } else { builder };
            let ends = node.send(&self.packet(direction, &builder)).ends;
            let [Ok(left)] = &ends[..] else { return false };
            if flags == SYN {
                self.0[BACK].side = left.side;
                self.0[BACK].tuple = parse(&left.bytes).unwrap().tuple.reversed();
            }
            true
        })
    }

    /// Sends plain packets until one leaves in the kernel. Returns whether one did.
    pub(crate) fn warm(&mut self, node: &mut impl Receiver, direction: usize) -> bool {
        (0..WARMING_MAX).any(|_| node.send(&self.plain(direction)).is_in_kernel)
    }
}
