//! A writer without a pipe, for tests that choose the entries and the next hop of a line.

use super::kernel::{Kernel, Reader};
use super::node::{Packet, START};
use super::talk::WARMING_MAX;
use crate::frame::Mark;
use crate::kernel_path::{FlowWriter, Reads, Sent};
use crate::packet::PacketBuilder;
use crate::packet::headers::ethernet::MacAddress;
use crate::router::neighbours::Station;
use crate::router::{Hop, Neighbour};
use crate::tail::TailSize;
use arrayvec::ArrayVec;
use nearstate_placement::Side;
use nearstate_store::{Address, Endpoint, ShardId, Time};

pub(super) const CAPACITY: u32 = 200;

/// Returns a datagram of the flow with this number.
pub(super) fn datagram(number: u32) -> Packet {
    let [.., high, low] = number.to_be_bytes();
    let source = Endpoint::v4([10, 0, high, low], 1024 + number as u16 % 1000);
    let builder = PacketBuilder::udp(source, Endpoint::v4([192, 0, 2, 1], 53)).no_checksum();
    Packet::to_node(Side::Inside, builder.build())
}

/// Returns the next hop with this number.
pub(super) fn hop(number: u32) -> Hop {
    let [a, b, c, d] = number.to_be_bytes();
    let neighbour = Neighbour::of_node(Station::new(Side::Outside, Address::v4([a, b, c, d])));
    Hop {
        neighbour,
        mac: MacAddress([2, 0, a, b, c, d]),
        wire: Side::Outside.into(),
        mtu: 1500,
        is_from_node: false,
    }
}

/// A writer with the decision that it gives to each flow.
pub(super) struct Decider {
    writer: FlowWriter,
    pub(super) reads: Reads,
    pub(super) hop: Hop,
}

impl Decider {
    pub(super) fn new(kernel: &Kernel, pipe: u8) -> Self {
        let mut writer = FlowWriter::new(kernel.memory.clone(), pipe).eager();
        writer.renew(START);
        let reads = Reads { shard: ShardId(1), spots: ArrayVec::new(), alive: 0 };
        Self { writer, reads, hop: hop(1) }
    }

    /// Writes the line that turns `packet` into `translated`.
    pub(super) fn decide(&mut self, now: Time, packet: &Packet, translated: &Packet) {
        let sent = Sent {
            tenant: Mark::CLUSTER,
            frame: &packet.frame(),
            tail: TailSize::NONE,
            reads: self.reads.clone(),
        };
        self.writer.offer(sent, |headers| headers.copy_from(&translated.bytes).unwrap());
        self.writer.settle(now, |_| Some(self.hop));
    }
}

/// See the module documentation.
pub(super) struct WriterRig {
    pub(super) kernel: Kernel,
    pub(super) decider: Decider,
    pub(super) now: Time,
}

impl WriterRig {
    pub(super) fn new(reader: Reader) -> Self {
        let kernel = Kernel::new(reader, CAPACITY);
        Self { decider: Decider::new(&kernel, 0), kernel, now: START }
    }

    /// Repeats a packet until it leaves in the kernel, and returns the frame that left.
    pub(super) fn warm(&mut self, packet: &Packet) -> Option<Packet> {
        self.decider.writer.renew(self.now);
        (0..WARMING_MAX).find_map(|_| {
            self.kernel.run(self.now, packet).or_else(|| {
                self.decider.decide(self.now, packet, packet);
                None
            })
        })
    }
}
