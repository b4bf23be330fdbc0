//! A port in memory, for tests and benchmarks. It returns prepared frames, once or repeatedly.
//!
//! Like a network card, the port copies each received frame into a buffer from the pool. For tests
//! it keeps sent frames. For benchmarks it only counts them, and so copies and allocates nothing
//! after the start.

use crate::frame::{Burst, Frame, FramePool};
use crate::port::Port;
use crate::verdict::DropReason;
use nearstate_placement::Side;
use nearstate_store::Doorbell;
use std::sync::Arc;

/// What the port does with sent frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// It keeps frames and drop reports.
    All,
    /// It only counts them.
    Counts,
}

/// A sent frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    /// The side that the frame left on.
    pub side: Side,
    /// The tag of the frame.
    pub tag: u64,
    /// The bytes of the frame.
    pub bytes: Vec<u8>,
}

/// A port that receives prepared frames.
#[derive(Debug)]
pub struct MemoryPort {
    input: Vec<(Side, Vec<u8>)>,
    next: usize,
    /// Remaining rounds through the input, including the current one.
    rounds: u64,
    received: u64,
    keep: Keep,
    room: usize,
    sent: Vec<Sent>,
    drops: Vec<(u64, DropReason)>,
    sent_count: u64,
    drop_count: u64,
}

impl MemoryPort {
    /// Creates a port that receives these frames once, and keeps sent frames. Frames are tagged
    /// with their number, from 0.
    #[must_use]
    pub fn new(input: Vec<(Side, Vec<u8>)>) -> Self {
        Self::replaying(input, 1, Keep::All)
    }

    /// Creates a port that receives these frames `rounds` times. Tags keep rising over all rounds.
    #[must_use]
    pub fn replaying(input: Vec<(Side, Vec<u8>)>, rounds: u64, keep: Keep) -> Self {
        Self {
            rounds: if input.is_empty() { 0 } else { rounds },
            input,
            next: 0,
            received: 0,
            keep,
            room: usize::MAX,
            sent: Vec::new(),
            drops: Vec::new(),
            sent_count: 0,
            drop_count: 0,
        }
    }

    /// Makes the port accept only this many more frames, to test what happens without room.
    pub fn set_room(&mut self, frames: usize) {
        self.room = frames;
    }

    /// Adds a frame after the others.
    pub fn push(&mut self, side: Side, bytes: Vec<u8>) {
        self.input.push((side, bytes));
        self.rounds = self.rounds.max(1);
    }

    /// Returns the kept frames.
    #[must_use]
    pub fn sent(&self) -> &[Sent] {
        &self.sent
    }

    /// Returns the kept drop reports.
    #[must_use]
    pub fn drops(&self) -> &[(u64, DropReason)] {
        &self.drops
    }

    /// Returns the number of sent frames.
    #[must_use]
    pub const fn sent_count(&self) -> u64 {
        self.sent_count
    }

    /// Returns the number of reported drops.
    #[must_use]
    pub const fn drop_count(&self) -> u64 {
        self.drop_count
    }
}

impl Port for MemoryPort {
    fn receive(&mut self, pool: &mut FramePool, burst: &mut Burst) -> usize {
        let before = burst.len();
        while !burst.is_full() && !self.exhausted() {
            let Some(mut frame) = pool.take() else { break };
            let (side, bytes) = &self.input[self.next];
            let tag = self.received;
            self.received += 1;
            self.next += 1;
            if self.next == self.input.len() && self.rounds > 1 {
                self.next = 0;
                self.rounds -= 1;
            }
            if frame.copy_from(bytes).is_err() {
                pool.give(frame);
                self.report_drop(tag, DropReason::FrameTooLong);
                continue;
            }
            frame.side = *side;
            frame.tag = tag;
            burst.push(frame);
        }
        burst.len() - before
    }

    fn send(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        if self.room == 0 {
            return Err(frame);
        }
        self.room -= 1;
        self.sent_count += 1;
        if self.keep == Keep::All {
            let bytes = frame.as_slice().to_vec();
            self.sent.push(Sent { side: frame.side, tag: frame.tag, bytes });
        }
        pool.give(frame);
        Ok(())
    }

    fn flush(&mut self) {}

    fn report_drop(&mut self, tag: u64, reason: DropReason) {
        self.drop_count += 1;
        if self.keep == Keep::All {
            self.drops.push((tag, reason));
        }
    }

    fn bell(&self) -> Option<Arc<Doorbell>> {
        None
    }

    fn exhausted(&self) -> bool {
        self.rounds == 0 || self.next >= self.input.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::FRAME_BYTES;

    #[test]
    fn frames_are_received_in_order_in_each_round() {
        let input = vec![(Side::Inside, vec![1]), (Side::Outside, vec![2, 2])];
        let mut port = MemoryPort::replaying(input, 3, Keep::All);
        let mut pool = FramePool::new(4);
        let mut burst = Burst::new();
        assert_eq!(port.receive(&mut pool, &mut burst), 4, "the pool has no more");
        for frame in burst.drain(..) {
            port.send(frame, &mut pool).unwrap();
        }
        assert_eq!(port.receive(&mut pool, &mut burst), 2);
        assert!(port.exhausted());
        let last = burst.pop().unwrap();
        assert_eq!((last.tag, last.side, last.as_slice()), (5, Side::Outside, &[2, 2][..]));
        assert_eq!(port.sent()[3].bytes, [2, 2]);
        assert_eq!(pool.free(), 2);
    }

    #[test]
    fn without_room_a_frame_is_returned() {
        let mut port = MemoryPort::new(vec![(Side::Inside, vec![1])]);
        let mut pool = FramePool::new(1);
        let mut burst = Burst::new();
        port.set_room(0);
        port.receive(&mut pool, &mut burst);
        let frame = port.send(burst.pop().unwrap(), &mut pool).unwrap_err();
        assert_eq!(frame.as_slice(), [1]);
    }

    #[test]
    fn a_frame_too_long_for_a_buffer_is_reported_as_dropped() {
        let mut port = MemoryPort::new(vec![(Side::Inside, vec![0; FRAME_BYTES + 1])]);
        let mut pool = FramePool::new(1);
        let mut burst = Burst::new();
        assert_eq!(port.receive(&mut pool, &mut burst), 0);
        assert_eq!(port.drops(), [(0, DropReason::FrameTooLong)]);
        assert_eq!(pool.free(), 1);
    }
}
