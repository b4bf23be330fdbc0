//! What the packet threads share with the thread of the BGP speaker: two queues of TCP segments,
//! and the forwarding table. The packet threads neither lock nor allocate.

use crate::frame::{AttachmentId, FRAME_BYTES};
use crate::router::neighbours::Station;
use core::sync::atomic::{AtomicU64, Ordering};
use crossbeam::queue::ArrayQueue;
use nearstate_routing::fib::Fib;
use nearstate_store::{Address, Doorbell};
use std::sync::Arc;

/// Segments that wait for the speaker. Four peers can fill their whole windows at once.
const INCOMING_MAX: usize = 1024;
/// Segments that wait for the first packet thread.
const OUTGOING_MAX: usize = 128;

/// An IP packet with its sender or its receiver.
#[derive(Debug)]
pub(crate) struct Parcel {
    pub(crate) neighbour: Station,
    pub(crate) packet: Vec<u8>,
}

/// One direction. Its parcels circulate between the two queues, which both have room for all.
#[derive(Debug)]
struct Lane {
    free: ArrayQueue<Parcel>,
    full: ArrayQueue<Parcel>,
}

impl Lane {
    fn new(parcels: usize) -> Self {
        let lane = Self { free: ArrayQueue::new(parcels), full: ArrayQueue::new(parcels) };
        let neighbour = Station::new(AttachmentId(0), Address::v4([0; 4]));
        while lane.free.push(Parcel { neighbour, packet: Vec::with_capacity(FRAME_BYTES) }).is_ok()
        {
        }
        lane
    }
}

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct Exchange {
    pub(in crate::router) fib: Arc<Fib>,
    /// Wakes the speaker's thread.
    pub(crate) bell: Arc<Doorbell>,
    incoming: Lane,
    outgoing: Lane,
    lost: AtomicU64,
}

impl Exchange {
    pub(crate) fn new(fib: Arc<Fib>, bell: Arc<Doorbell>) -> Self {
        let (incoming, outgoing) = (Lane::new(INCOMING_MAX), Lane::new(OUTGOING_MAX));
        Self { fib, bell, incoming, outgoing, lost: AtomicU64::new(0) }
    }

    /// Gives the speaker a copy of a packet. Returns `false` if too many wait.
    pub(super) fn deliver(&self, sender: Station, packet: &[u8]) -> bool {
        let Some(mut parcel) = self.incoming.free.pop() else {
            self.lost.fetch_add(1, Ordering::Relaxed);
            return false;
        };
        parcel.neighbour = sender;
        parcel.packet.clear();
        parcel.packet.extend_from_slice(packet);
        let _ = self.incoming.full.push(parcel);
        self.bell.ring();
        true
    }

    /// Returns the number of segments that found no room in the speaker's queue.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Shows the next packet for the speaker to `read`. Returns whether there was one.
    pub(crate) fn receive(&self, read: impl FnOnce(&Parcel)) -> bool {
        let Some(parcel) = self.incoming.full.pop() else { return false };
        read(&parcel);
        let _ = self.incoming.free.push(parcel);
        true
    }

    /// Lets `write` fill a buffer with a packet and name its receiver. Returns whether there was
    /// room and a packet.
    pub(crate) fn send(&self, write: impl FnOnce(&mut Vec<u8>) -> Option<Station>) -> bool {
        let Some(mut parcel) = self.outgoing.free.pop() else { return false };
        parcel.packet.clear();
        let receiver = write(&mut parcel.packet);
        parcel.neighbour = receiver.unwrap_or(parcel.neighbour);
        let queue = if receiver.is_some() { &self.outgoing.full } else { &self.outgoing.free };
        let _ = queue.push(parcel);
        receiver.is_some()
    }

    /// Whether [`Exchange::send`] has a free buffer.
    pub(crate) fn has_room(&self) -> bool {
        !self.outgoing.free.is_empty()
    }

    #[inline]
    pub(super) fn has_outgoing(&self) -> bool {
        !self.outgoing.full.is_empty()
    }

    pub(super) fn take_outgoing(&self) -> Option<Parcel> {
        self.outgoing.full.pop()
    }

    pub(super) fn return_outgoing(&self, parcel: Parcel) {
        let was_short = self.outgoing.free.is_empty();
        let _ = self.outgoing.free.push(parcel);
        if was_short {
            self.bell.ring();
        }
    }
}
