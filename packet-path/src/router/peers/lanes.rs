//! Two queues of IP packets between the packet threads and the thread of a speaker. The packet
//! threads neither lock nor allocate.

use crate::frame::FRAME_BYTES;
use core::sync::atomic::{AtomicU64, Ordering};
use crossbeam::queue::ArrayQueue;
use nearstate_store::Doorbell;
use std::sync::Arc;

/// An IP packet with its sender or its receiver.
#[derive(Debug)]
pub struct Parcel<P> {
    pub party: P,
    pub packet: Vec<u8>,
}

/// One direction. Its buffers circulate between the two queues, which both have room for all.
#[derive(Debug)]
struct Lane<P> {
    free: ArrayQueue<Vec<u8>>,
    full: ArrayQueue<Parcel<P>>,
}

impl<P> Lane<P> {
    fn new(parcels: usize) -> Self {
        let lane = Self { free: ArrayQueue::new(parcels), full: ArrayQueue::new(parcels) };
        while lane.free.push(Vec::with_capacity(FRAME_BYTES)).is_ok() {}
        lane
    }
}

/// How many packets may wait in each direction.
#[derive(Clone, Copy, Debug)]
pub(in crate::router) struct LaneRoom {
    pub(in crate::router) incoming: usize,
    pub(in crate::router) outgoing: usize,
}

/// See the module documentation. `P` names the sender or the receiver of a packet.
#[derive(Debug)]
pub struct Lanes<P> {
    /// Wakes the speaker's thread.
    pub bell: Arc<Doorbell>,
    incoming: Lane<P>,
    outgoing: Lane<P>,
    lost: AtomicU64,
}

impl<P> Lanes<P> {
    pub(in crate::router) fn new(bell: Arc<Doorbell>, room: LaneRoom) -> Self {
        let incoming = Lane::new(room.incoming);
        let outgoing = Lane::new(room.outgoing);
        Self { bell, incoming, outgoing, lost: AtomicU64::new(0) }
    }

    /// Gives the speaker a copy of a packet, if more than `spared` buffers are free.
    pub(in crate::router) fn deliver(&self, sender: P, bytes: &[u8], spared: usize) -> bool {
        let free = &self.incoming.free;
        let Some(mut packet) = (free.len() > spared).then(|| free.pop()).flatten() else {
            self.lost.fetch_add(1, Ordering::Relaxed);
            return false;
        };
        packet.clear();
        packet.extend_from_slice(bytes);
        let _ = self.incoming.full.push(Parcel { party: sender, packet });
        self.bell.ring();
        true
    }

    /// Returns the number of packets that found no room in the speaker's queue.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Shows the next packet for the speaker to `read`. Returns whether there was one.
    pub fn receive(&self, read: impl FnOnce(&Parcel<P>)) -> bool {
        let Some(parcel) = self.incoming.full.pop() else { return false };
        read(&parcel);
        let _ = self.incoming.free.push(parcel.packet);
        true
    }

    /// Lets `write` fill an empty buffer with a packet and name its receiver. Returns whether there
    /// was room and a packet.
    pub fn send(&self, write: impl FnOnce(&mut Vec<u8>) -> Option<P>) -> bool {
        let Some(mut packet) = self.outgoing.free.pop() else { return false };
        packet.clear();
        let Some(party) = write(&mut packet) else {
            let _ = self.outgoing.free.push(packet);
            return false;
        };
        self.outgoing.full.push(Parcel { party, packet }).is_ok()
    }

    /// Whether [`Lanes::send`] has a free buffer.
    pub fn has_room(&self) -> bool {
        !self.outgoing.free.is_empty()
    }

    #[inline]
    pub(in crate::router) fn has_outgoing(&self) -> bool {
        !self.outgoing.full.is_empty()
    }

    /// Shows the next packet of the speaker to `read`. Returns whether there was one.
    pub(in crate::router) fn take_outgoing(&self, read: impl FnOnce(&Parcel<P>)) -> bool {
        let Some(parcel) = self.outgoing.full.pop() else { return false };
        read(&parcel);
        let was_short = self.outgoing.free.is_empty();
        let _ = self.outgoing.free.push(parcel.packet);
        if was_short {
            self.bell.ring();
        }
        true
    }
}
