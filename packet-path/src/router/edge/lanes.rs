//! The queues between the packet threads and a thread with connections of the routers themselves:
//! that of the edge, or that of the sockets of tenants.
//!
//! **Invariant:** A table holds at most as many waiting packets as there are free buffers. So any
//! number of floods leave room for the other sessions. Test:
//! `a_flood_of_one_customer_leaves_room_for_the_sessions_of_others`.

use crate::router::peers::{LaneRoom, Lanes};
use core::sync::atomic::{AtomicU16, Ordering};
use nearstate_routing::edge::TableId;
use nearstate_store::Doorbell;
use std::sync::Arc;

/// One table can have half of the incoming buffers, which hold the windows of four peers.
const ROOM: LaneRoom = LaneRoom { incoming: 2048, outgoing: 512 };
/// Stranded packets only go to the edge.
const STRANDED_ROOM: LaneRoom = LaneRoom { incoming: 256, outgoing: 1 };

/// The IP packets of the cluster's sessions, each with its table.
#[derive(Debug)]
pub struct SessionLanes {
    pub(super) lanes: Lanes<TableId>,
    /// Packets of the edge that this node may not get to their peer.
    stranded: Lanes<TableId>,
    /// The waiting packets of each table.
    waiting: Box<[AtomicU16]>,
}

impl SessionLanes {
    /// Makes empty queues. `bell` rings for each packet, and when there is room to send again.
    pub fn new(bell: Arc<Doorbell>) -> Self {
        let waiting = (0..=u16::MAX).map(|_| AtomicU16::new(0)).collect();
        Self {
            stranded: Lanes::new(bell.clone(), STRANDED_ROOM),
            lanes: Lanes::new(bell, ROOM),
            waiting,
        }
    }

    /// Returns the bell of [`Self::new`].
    pub fn bell(&self) -> &Arc<Doorbell> {
        &self.lanes.bell
    }

    /// Gives the edge a copy of a packet. Returns `false` if too many of its table wait.
    pub fn deliver(&self, table: TableId, packet: &[u8]) -> bool {
        let waiting = &self.waiting[usize::from(table.0)];
        let earlier = waiting.fetch_add(1, Ordering::Relaxed);
        let is_delivered = self.lanes.deliver(table, packet, earlier.into());
        if !is_delivered {
            waiting.fetch_sub(1, Ordering::Relaxed);
        }
        is_delivered
    }

    /// Shows the next packet for the edge to `read`. Returns whether there was one.
    pub fn receive(&self, read: impl FnOnce(TableId, &[u8])) -> bool {
        self.lanes.receive(|parcel| {
            read(parcel.party, &parcel.packet);
            self.waiting[usize::from(parcel.party.0)].fetch_sub(1, Ordering::Relaxed);
        })
    }

    /// Lets `write` fill an empty buffer with a packet and name its table. Returns whether there
    /// was room and a packet. The caller must then ring the bell of the first packet thread.
    pub fn send(&self, write: impl FnOnce(&mut Vec<u8>) -> Option<TableId>) -> bool {
        self.lanes.send(write)
    }

    /// Whether packets wait for the first packet thread.
    #[inline]
    pub(in crate::router) fn has_outgoing(&self) -> bool {
        self.lanes.has_outgoing()
    }

    /// Shows the next packet of the edge to `read`. Returns whether there was one.
    pub fn take(&self, read: impl FnOnce(TableId, &[u8])) -> bool {
        self.lanes.take_outgoing(|parcel| read(parcel.party, &parcel.packet))
    }

    /// Returns a packet to the edge, so that another node sends it.
    pub(in crate::router) fn strand(&self, table: TableId, packet: &[u8]) {
        self.stranded.deliver(table, packet, 0);
    }

    /// Shows the next such packet to `read`. Returns whether there was one.
    pub fn take_stranded(&self, read: impl FnOnce(TableId, &[u8])) -> bool {
        self.stranded.receive(|parcel| read(parcel.party, &parcel.packet))
    }

    /// Returns the number of packets that found no room in the edge's queue.
    pub fn lost(&self) -> u64 {
        self.lanes.lost() + self.stranded.lost()
    }
}
