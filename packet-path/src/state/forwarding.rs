//! Forwarding of packets to the node that owns their state, as an alternative to reading that
//! node's memory. Holds the rules and the queues between a pipe and the task that sends the
//! packets.
//!
//! **Invariant:** A packet is forwarded at most once, before the pipe processes it. A node
//! processes every forwarded packet that it receives, whatever the map says.
//!
//! If the slot has no owner at the moment, the packet comes back and waits in the pipe. Packets can
//! be lost between nodes, as on any network.
//!
//! The threads exchange frames: for each full frame that a thread takes, it returns an empty one.
//! So nothing is allocated, and the number of frames is constant.

use crate::config::chain::Remote;
use crate::counters::{Counters, Event};
use crate::frame::{Burst, Frame, FramePool};
use crate::packet::long_frame::Split;
use crate::state::packet_slots::PacketSlots;
use crate::state_access::{Reach, StateAccess};
use core::sync::atomic::{AtomicU64, Ordering};
use crossbeam::queue::ArrayQueue;
use nearstate_placement::{Side, Steering};
use nearstate_store::{ShardId, TenantId, Time};
use std::sync::Arc;

/// Most frames in a queue between two threads.
pub const EXCHANGED_MAX: usize = 512;

/// A queue of frames from one thread to another.
#[derive(Debug)]
pub struct Exchange {
    full: ArrayQueue<Frame>,
    empty: ArrayQueue<Frame>,
    lost: AtomicU64,
    /// Finds the slots by which frames are forwarded.
    #[doc(hidden)]
    pub slots: PacketSlots,
}

impl Default for Exchange {
    fn default() -> Self {
        let empty = ArrayQueue::new(EXCHANGED_MAX);
        while empty.push(Frame::new()).is_ok() {}
        let full = ArrayQueue::new(EXCHANGED_MAX);
        Self { full, empty, lost: AtomicU64::new(0), slots: PacketSlots::default() }
    }
}

impl Exchange {
    /// Adds a frame and returns an empty one.
    ///
    /// # Errors
    /// Returns the frame if the queue is full.
    pub fn put(&self, frame: Frame) -> Result<Frame, Frame> {
        let Some(empty) = self.empty.pop() else { return Err(frame) };
        match self.full.push(frame) {
            Ok(()) => Ok(empty),
            // Cannot happen: the queue has room for all frames.
            Err(frame) => Err(frame),
        }
    }

    /// Adds a copy of a frame. Counts the frame as lost if the queue is full.
    pub fn put_copy(&self, side: Side, bytes: &[u8]) {
        self.put_tagged(side, 0, bytes);
    }

    fn put_tagged(&self, side: Side, tag: u64, bytes: &[u8]) {
        let Some(mut frame) = self.empty.pop() else { return self.count_lost(1) };
        (frame.side, frame.tag) = (side, tag);
        let is_put = frame.copy_from(bytes).is_ok();
        let queue = if is_put { &self.full } else { &self.empty };
        if queue.push(frame).is_err() || !is_put {
            self.count_lost(1);
        }
    }

    /// Whether no frame waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.full.is_empty()
    }

    /// Returns the number of frames that can be added.
    fn room(&self) -> usize {
        self.empty.len()
    }

    /// Takes the oldest frame. The caller must return an empty frame by [`Exchange::give`].
    pub fn take(&self) -> Option<Frame> {
        self.full.pop()
    }

    /// Returns an empty frame in exchange for a full one.
    pub fn give(&self, frame: Frame) {
        // The queue has room for all frames.
        let _ = self.empty.push(frame);
    }

    /// Counts lost frames.
    pub fn count_lost(&self, frames: u64) {
        self.lost.fetch_add(frames, Ordering::Relaxed);
    }

    fn take_lost(&self) -> u64 {
        self.lost.swap(0, Ordering::Relaxed)
    }
}

/// A pipe's connection to the pipes of other nodes.
pub struct Forwarding {
    /// Selects the packets to forward.
    pub rule: Remote,
    /// The tenant of the packets.
    pub tenant: TenantId,
    /// Computes the slots of packets.
    pub steering: Steering,
    /// Packets for other nodes. The tag of each is its shard.
    pub leaving: Arc<Exchange>,
    /// Packets from other nodes.
    pub arriving: Arc<Exchange>,
    /// Wakes the task that sends the packets.
    pub wake: Box<dyn Fn() + Send>,
}

impl Forwarding {
    /// Removes the packets from a burst that another node must process, and queues them.
    pub fn on_arrivals<S: StateAccess>(
        &self,
        now: Time,
        burst: &mut Burst,
        (access, pool): (&mut S, &mut FramePool),
        counters: &Counters,
    ) {
        if !access.looks_at_burst(now, burst.len()) {
            return;
        }
        let mut at = 0;
        let mut forwarded = 0;
        while let Some(frame) = burst.get(at) {
            let frames = 1 + usize::from(pool.tails.size_of(frame).segments);
            let Some(shard) = self.shard_of_other_node(now, frame, frames, access) else {
                at += 1;
                continue;
            };
            if frames > self.leaving.room() {
                // The queue is full, so this node processes the packet.
                at += 1;
                continue;
            }
            self.queue(burst.remove(at), shard, pool);
            forwarded += frames as u64;
        }
        if forwarded > 0 {
            counters.add(Event::Forwarded, forwarded);
            (self.wake)();
        }
    }

    /// Queues a packet, or all segments of a long frame.
    fn queue(&self, mut frame: Frame, shard: ShardId, pool: &mut FramePool) {
        if let Some(mut split) = Split::of(&frame, pool) {
            while !split.is_at_last() {
                split.cut(&mut frame);
                self.leaving.put_tagged(frame.side, shard.0.into(), frame.as_slice());
            }
            split.finish(&mut frame, pool);
        }
        frame.tag = shard.0.into();
        // Another packet thread may have taken the room.
        let empty = self.leaving.put(frame).inspect_err(|_| self.leaving.count_lost(1));
        pool.give(empty.unwrap_or_else(|frame| frame));
    }

    /// Returns the shard of a packet that another node must process. Packets that cannot be parsed
    /// stay in the pipe, which counts the drop.
    fn shard_of_other_node<S: StateAccess>(
        &self,
        now: Time,
        frame: &Frame,
        segments: usize,
        access: &mut S,
    ) -> Option<ShardId> {
        let slot =
            self.leaving.slots.of(&self.steering, self.tenant, frame.side, frame.as_slice())?;
        access.count_arrivals(slot, segments as u32);
        match access.reach(now, slot) {
            Reach::Far(shard) => Some(shard),
            Reach::Mapped(shard) if self.rule == Remote::Forward => Some(shard),
            _ => None,
        }
    }

    /// Fills a burst with packets from other nodes.
    pub fn receive(&self, pool: &mut FramePool, burst: &mut Burst) {
        while !burst.is_full() {
            let Some(empty) = pool.take() else { return };
            match self.arriving.take() {
                Some(frame) => {
                    self.arriving.give(empty);
                    burst.push(frame);
                }
                None => return pool.give(empty),
            }
        }
    }

    /// Returns the number of packets lost between nodes since the last call.
    pub fn lost(&self) -> u64 {
        self.leaving.take_lost() + self.arriving.take_lost()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::PacketBuilder;
    use crate::state::baseline::{Baseline, BaselineConfig};
    use crate::state_access::{Completion, QueueFull, ReadAnswer, Token};
    use nearstate_placement::Affinity;
    use nearstate_store::{Endpoint, Entry, Key, KeyHash, SlotId, Transaction};

    /// Shard 1 is local, shard 2 can be mapped, and shard 3 must be asked over the network.
    struct Elsewhere(Baseline);

    impl StateAccess for Elsewhere {
        fn read(
            &mut self,
            now: Time,
            request: (Token, SlotId),
            wanted: (&Key, KeyHash),
            into: &mut Entry,
        ) -> ReadAnswer {
            self.0.read(now, request, wanted, into)
        }

        fn submit(
            &mut self,
            now: Time,
            token: Token,
            transaction: &Transaction,
        ) -> Result<(), QueueFull> {
            self.0.submit(now, token, transaction)
        }

        fn poll(&mut self, now: Time) -> Option<Completion> {
            self.0.poll(now)
        }

        fn reach(&mut self, _: Time, slot: SlotId) -> Reach {
            match slot.0 % 3 {
                0 => Reach::Here,
                1 => Reach::Mapped(ShardId(2)),
                _ => Reach::Far(ShardId(3)),
            }
        }
    }

    fn passed(rule: Remote) -> (Vec<u64>, Burst) {
        let config =
            BaselineConfig { capacity: 64, slots: 64, pools: vec![], hash_key: 5, pending_max: 4 };
        let mut access = Elsewhere(Baseline::new(config).unwrap());
        let forwarding = Forwarding {
            rule,
            tenant: TenantId(0),
            steering: Steering::new(1, 64, Affinity::FiveTuple, vec![]),
            leaving: Arc::default(),
            arriving: Arc::default(),
            wake: Box::new(|| {}),
        };
        let mut pool = FramePool::new(64);
        let mut burst = Burst::new();
        let far = Endpoint::v4([192, 0, 2, 1], 53);
        for port in 1..=20 {
            let mut frame = pool.take().unwrap();
            let near = Endpoint::v4([10, 0, 0, 7], port);
            frame.copy_from(&PacketBuilder::udp(near, far).build()).unwrap();
            burst.push(frame);
        }
        let mut broken = pool.take().unwrap();
        broken.copy_from(&[1, 2, 3]).unwrap();
        burst.push(broken);
        let free = pool.free();
        let counters = Counters::default();
        forwarding.on_arrivals(Time(1), &mut burst, (&mut access, &mut pool), &counters);
        let gone: Vec<u64> =
            core::iter::from_fn(|| forwarding.leaving.take()).map(|frame| frame.tag).collect();
        assert_eq!(counters.snapshot().event(Event::Forwarded), gone.len() as u64);
        assert_eq!((gone.len() + burst.len(), pool.free()), (21, free + gone.len()));
        assert_eq!(
            burst.last().unwrap().as_slice(),
            [1, 2, 3],
            "a packet that cannot be parsed stays"
        );
        (gone, burst)
    }

    #[test]
    fn the_rule_selects_the_packets_to_forward() {
        let (far, stayed) = passed(Remote::Auto);
        assert!(!far.is_empty() && far.iter().all(|shard| *shard == 3) && stayed.len() > 1);
        let (all, _) = passed(Remote::Forward);
        assert!(all.contains(&2) && all.contains(&3) && all.len() > far.len());
    }

    #[test]
    fn the_number_of_frames_stays_constant() {
        let exchange = Exchange::default();
        for _ in 0..EXCHANGED_MAX {
            exchange.put(Frame::new()).unwrap();
        }
        assert!(exchange.put(Frame::new()).is_err());
        exchange.put_copy(Side::Outside, &[1]);
        assert_eq!(exchange.take_lost(), 1);
        let taken = exchange.take().unwrap();
        exchange.give(taken);
        exchange.put_copy(Side::Outside, &[1]);
        exchange.put_copy(Side::Outside, &[0; 5000]);
        assert_eq!(exchange.take_lost(), 1);
        let last = core::iter::from_fn(|| exchange.take()).last().unwrap();
        assert_eq!((last.side, last.as_slice()), (Side::Outside, &[1][..]));
    }
}
