//! How long the transactions of a pipe take: a histogram that one thread writes and any thread
//! reads.

use crate::counters::raise;
use core::sync::atomic::{AtomicU64, Ordering};

/// Upper bounds of the buckets, in nanoseconds.
pub const BOUNDS_NS: [u64; 11] = [
    50_000,
    100_000,
    200_000,
    500_000,
    1_000_000,
    2_000_000,
    5_000_000,
    20_000_000,
    100_000_000,
    500_000_000,
    2_000_000_000,
];

/// Counts of transactions by duration, and the sum of all durations.
#[derive(Debug)]
pub struct CommitTimes {
    /// One for each bound, and one for longer times.
    counts: [AtomicU64; BOUNDS_NS.len() + 1],
    sum_ns: AtomicU64,
}

impl Default for CommitTimes {
    fn default() -> Self {
        let counts = [const { AtomicU64::new(0) }; BOUNDS_NS.len() + 1];
        Self { counts, sum_ns: AtomicU64::new(0) }
    }
}

impl CommitTimes {
    /// Adds a transaction. Only the pipe's thread may call this.
    #[inline]
    pub fn add(&self, took_ns: u64) {
        let bucket = BOUNDS_NS.iter().position(|bound| took_ns <= *bound);
        raise(&self.counts[bucket.unwrap_or(BOUNDS_NS.len())], 1);
        raise(&self.sum_ns, took_ns);
    }

    /// Returns the number of transactions that took at most each bound, the number of all, and the
    /// sum of their durations in nanoseconds.
    #[must_use]
    pub fn cumulative(&self) -> Cumulative {
        let mut sum = 0;
        let mut next = |at: usize| {
            sum += self.counts[at].load(Ordering::Relaxed);
            sum
        };
        let up_to = core::array::from_fn(&mut next);
        (up_to, next(BOUNDS_NS.len()), self.sum_ns.load(Ordering::Relaxed))
    }
}

/// The result of [`CommitTimes::cumulative`].
pub type Cumulative = ([u64; BOUNDS_NS.len()], u64, u64);

/// Adds the cumulative counts of two pipes.
#[inline]
#[must_use]
pub fn add((mut up_to, count, sum_ns): Cumulative, other: Cumulative) -> Cumulative {
    up_to.iter_mut().zip(other.0).for_each(|(ours, theirs)| *ours += theirs);
    (up_to, count + other.1, sum_ns + other.2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_includes_the_shorter_ones() {
        let times = CommitTimes::default();
        let all = [40_000, 50_000, 50_001, 900_000, 9_000_000_000];
        all.into_iter().for_each(|took_ns| times.add(took_ns));
        let (up_to, all, sum_ns) = times.cumulative();
        assert_eq!((&up_to[..5], up_to[10], all), (&[2, 3, 3, 3, 4][..], 4, 5));
        assert_eq!(sum_ns, 9_001_040_001);
    }
}
