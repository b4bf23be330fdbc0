//! Measures the time from a packet to its answer, if both pass this node. All pipes share them.
//!
//! The name of a watch contains the sequence number that the answer must have. So a later segment
//! never counts for an answer that has passed another node.

use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use nearstate_store::Time;

const WATCHES: usize = 4096;
/// A watch keeps its place for so long. Otherwise a busy node would measure only fast answers.
const KEPT_US: u32 = 2_000_000;
/// An older watch belongs to an earlier flow.
const TIME_US_MAX: u32 = 60_000_000;

/// Each word has the upper half of a name, and the start in microseconds. It is 0 if it is free.
#[derive(Debug)]
pub(super) struct Stopwatches(Box<[AtomicU64]>);

const fn micros(time: Time) -> u32 {
    (time.0 / 1000) as u32
}

/// Returns the time since the start. Pipes read the clock once a burst, so it may be negative.
fn elapsed_us(word: u64, now: Time) -> u32 {
    let elapsed = micros(now).wrapping_sub(word as u32);
    if elapsed.wrapping_neg() < KEPT_US { 0 } else { elapsed }
}

impl Stopwatches {
    pub(super) fn new() -> Self {
        Self((0..WATCHES).map(|_| AtomicU64::new(0)).collect())
    }

    fn place(&self, name: u64) -> &AtomicU64 {
        &self.0[name as usize % WATCHES]
    }

    /// Starts a watch, unless another one needs the place.
    pub(super) fn start(&self, name: u64, now: Time) {
        let word = self.place(name).load(Relaxed);
        if word == 0 || word >> 32 == name >> 32 || elapsed_us(word, now) > KEPT_US {
            self.place(name).store(name >> 32 << 32 | u64::from(micros(now)), Relaxed);
        }
    }

    /// Returns the time of a running watch, in microseconds.
    pub(super) fn read(&self, name: u64, now: Time) -> Option<u64> {
        let word = self.place(name).load(Relaxed);
        let time_us = elapsed_us(word, now);
        (word != 0 && word >> 32 == name >> 32 && time_us <= TIME_US_MAX).then_some(time_us.into())
    }

    /// Does [`Stopwatches::read`], and frees the place.
    pub(super) fn stop(&self, name: u64, now: Time) -> Option<u64> {
        self.read(name, now).inspect(|_| self.place(name).store(0, Relaxed))
    }
}
