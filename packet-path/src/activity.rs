//! Shows other threads for how long a pipe has worked, and whether it still runs.
//!
//! Processor time says nothing about a pipe that polls. So the pipe is busy from the start of a
//! round that finds work to the start of one that finds none. It writes only at these changes, with
//! the time that the round has read anyway.

use crate::counters::raise;
use core::sync::atomic::{AtomicU64, Ordering};
use nearstate_store::Time;

/// The activity of one pipe. Only the pipe's thread writes it.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Activity {
    /// The lowest bit is set while the pipe is busy. The other bits hold the total that stands
    /// still meanwhile: the clock less the busy time, or else the busy time. So a reader needs only
    /// one load.
    clock: AtomicU64,
    beats: AtomicU64,
}

impl Activity {
    /// Records a round that began at `now`.
    #[inline]
    pub(crate) fn note_round(&self, now: Time, is_busy: bool) {
        let word = self.clock.load(Ordering::Relaxed);
        if (word & 1 == 1) != is_busy {
            // The two totals add up to the clock.
            let other_ns = now.0.saturating_sub(word >> 1);
            self.clock.store(other_ns << 1 | u64::from(is_busy), Ordering::Relaxed);
        }
    }

    /// Returns the time for which the pipe has been busy so far.
    pub fn busy_ns(&self, now: Time) -> u64 {
        let word = self.clock.load(Ordering::Relaxed);
        if word & 1 == 1 { now.0.saturating_sub(word >> 1) } else { word >> 1 }
    }

    /// Gives a sign of life. A pipe does so several times a second, with or without packets.
    pub(crate) fn beat(&self) {
        raise(&self.beats, 1);
    }

    /// Returns the number of signs of life.
    pub fn beats(&self) -> u64 {
        self.beats.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rounds_with_work_count_whether_the_pipe_polls_or_sleeps() {
        let polls = [(100, false), (110, true), (130, true), (140, false), (150, false)];
        let sleeps = [(110, true), (140, false)];
        for rounds in [&polls[..], &sleeps] {
            let activity = Activity::default();
            rounds.iter().for_each(|(at, is_busy)| activity.note_round(Time(*at), *is_busy));
            assert_eq!(activity.busy_ns(Time(900)), 30);
            activity.note_round(Time(1_000), true);
            assert_eq!(activity.busy_ns(Time(1_500)), 530, "a pipe that never rests");
        }
    }
}
