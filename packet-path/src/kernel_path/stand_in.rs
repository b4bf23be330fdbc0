//! The kernel path without a kernel, for the simulator: the real flow map and the real writers in
//! private memory, and the twin in the place of the program.
//!
//! In a node without a router, frames keep their Ethernet addresses and their hop count.

use super::flow::IpPacket;
use super::flow_map::FlowMap;
use super::memory::{Link, Memory, Part, Shape};
use super::twin::{self, Doubt};
use super::writer::FlowWriter;
use crate::frame::{Frame, Wire};
use crate::router::{Hop, Router};
use core::sync::atomic::Ordering;
use nearstate_placement::Side;
use nearstate_store::{LeaseCell, Region, ShardId, Spot, TableExport, Time};
use std::io;
use std::sync::Arc;

/// See the module documentation.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StandIn(Arc<Memory>);

impl StandIn {
    /// Creates the memory for a node with these numbers of flow shards and pipes.
    ///
    /// # Errors
    /// If there is too little memory.
    pub fn new(shards: u16, table_capacity: u32, pipes: usize, seed: u64) -> io::Result<Self> {
        let shape = Shape { tables: shards, table_capacity, slots: 1, pipes };
        let map = |part: Part| Region::anonymous(part.bytes).map_err(io::Error::other);
        Ok(Self(Arc::new(Memory::map(shape, 1, seed, map)?)))
    }

    /// Returns the memory for the table and the lease of a flow shard.
    #[must_use]
    pub fn export(&self, shard: ShardId) -> Option<TableExport> {
        self.0.export(shard).cloned()
    }

    /// Translates a frame and turns it to the other side, as the program would.
    ///
    /// # Errors
    /// If the frame is for a pipe. It is unchanged then.
    pub fn forward(&self, now: Time, frame: &mut Frame) -> Result<(), Doubt> {
        let arrived =
            twin::Arrived { wire: frame.side.into(), is_routed: true, is_detoured: false };
        twin::translate(&self.0, now, frame, arrived).map(drop)
    }

    /// Gives the stand-in the Ethernet addresses of a router. Returns the memory that tasks read.
    #[doc(hidden)]
    pub fn attach_to(&self, router: &Router) -> Arc<Memory> {
        for side in [Side::Inside, Side::Outside] {
            let link = Link {
                shared_mac: router.mac(side),
                node_mac: router.station(side),
                interface: side as u32,
                ignores_drops: false,
            };
            self.0.set_link(side.into(), Some(link));
        }
        self.0.clone()
    }

    /// Routes a frame without its tag as the program would, and counts its usage. Returns the VLAN
    /// in which it leaves; 0 is none.
    #[doc(hidden)]
    pub fn route(&self, now: Time, vlan: u16, frame: &mut Frame) -> Result<u16, Doubt> {
        let wire = Wire::new(frame.side.into(), vlan);
        let packet = IpPacket::of(frame).ok_or(Doubt::NoLine)?.at(wire);
        let ip_bytes = packet.length() as u64;
        let map = FlowMap(&self.0);
        let found = map.find(map.home_of(&packet.flow()), &packet.flow());
        let leaves = twin::forward(&self.0, now, wire, frame)?;
        if let Some(found) = found {
            self.0.add_usage(&found.line, ip_bytes);
        }
        frame.side = leaves.link().side().unwrap_or(frame.side);
        Ok(leaves.vlan())
    }

    /// Returns the shard and the entries that the program checks for a frame that it forwards.
    #[must_use]
    pub fn entries_for(&self, frame: &Frame) -> Option<(ShardId, Vec<Spot>)> {
        let map = FlowMap(&self.0);
        let flow = IpPacket::of(frame)?.flow();
        let reads = map.find(map.home_of(&flow), &flow)?.line.reads;
        Some((reads.shard, reads.spots.to_vec()))
    }

    /// Runs `end`, which drops the node, and leaves the memory as a killed process would. Such a
    /// process runs no destructors, so its leases and deadlines stay.
    pub fn outlive(&self, end: impl FnOnce()) {
        let Shape { tables, pipes, .. } = self.0.shape;
        let exports = (1..=tables).filter_map(|shard| self.export(ShardId(shard)));
        let leases: Vec<_> = exports.map(|export| (export.lease_end(), export)).collect();
        let words = (0..pipes).map(|pipe| self.0.deadline(pipe as u8));
        let deadlines: Vec<_> = words.map(|word| (word.load(Ordering::Acquire), word)).collect();
        end();
        for (until, export) in leases {
            LeaseCell::exported(Some(export)).set(until);
        }
        for (until, word) in deadlines {
            word.store(until, Ordering::Release);
        }
    }

    pub(crate) fn writer(&self, pipe: u8) -> FlowWriter {
        FlowWriter::new(self.0.clone(), pipe).eager()
    }

    /// Ends a round of a pipe that has sent all its packets.
    pub(crate) fn settle(writer: &mut FlowWriter, now: Time) {
        writer.renew(now);
        writer.settle(now, |passage| Some(Hop::without_router(passage)));
    }
}
