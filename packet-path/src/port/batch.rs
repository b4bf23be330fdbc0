//! Frames that a link collects and sends together.
//!
//! For each frame that a link takes, it returns another buffer to the pool. So the frames of a
//! batch never leave the pool short of buffers.

use crate::frame::{BURST_MAX, Frame, FramePool};
use arrayvec::ArrayVec;

/// Capacity of a batch.
pub(super) const BATCH_MAX: usize = 2 * BURST_MAX;

/// Frames to send, and spare buffers to exchange for them.
#[derive(Debug)]
pub(super) struct Batch {
    frames: ArrayVec<Frame, BATCH_MAX>,
    spare: ArrayVec<Frame, BATCH_MAX>,
}

impl Batch {
    pub(super) fn new() -> Self {
        let spare = core::iter::repeat_with(Frame::new).take(BATCH_MAX).collect();
        Self { frames: ArrayVec::new(), spare }
    }

    /// Returns the frames to send, in order.
    pub(super) fn frames(&self) -> &[Frame] {
        &self.frames
    }

    pub(super) fn is_full(&self) -> bool {
        self.frames.is_full()
    }

    /// Adds a frame, and returns a spare buffer to the pool.
    ///
    /// # Errors
    /// Returns the frame if the batch is full.
    pub(super) fn push(&mut self, frame: Frame, pool: &mut FramePool) -> Result<(), Frame> {
        let Some(spare) = self.spare.pop() else { return Err(frame) };
        pool.give(spare);
        self.frames.push(frame);
        Ok(())
    }

    /// Removes the first `count` frames after they were sent.
    pub(super) fn remove(&mut self, count: usize) {
        self.spare.extend(self.frames.drain(..count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_gets_a_buffer_for_each_frame_in_a_batch() {
        let mut pool = FramePool::new(1);
        let mut batch = Batch::new();
        for tag in 0..BATCH_MAX as u64 {
            let frame = pool.take().unwrap();
            batch.push(Frame { tag, ..frame }, &mut pool).unwrap();
        }
        let frame = pool.take().unwrap();
        assert!(batch.is_full() && batch.push(frame, &mut pool).is_err());
        batch.remove(3);
        assert_eq!((batch.frames()[0].tag, batch.frames().len()), (3, BATCH_MAX - 3));
        batch.push(Frame::new(), &mut pool).unwrap();
    }
}
