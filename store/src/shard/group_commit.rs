//! Group commit: combines many proposals into one log entry.
//!
//! When no entry is in flight, waiting proposals are sent at once, so a single proposal never
//! waits. While one entry is in flight, new proposals are collected. They are sent when that entry
//! is done. They are sent earlier, as a second entry in flight, when the batch is full or its
//! oldest proposal has waited long enough. At most two entries are in flight, because deeper
//! pipelining costs more than it saves on a local network. Callers check after every event, and at
//! [`GroupCommit::ripe_at`].
//!
//! This file reads no clock and sends nothing: callers pass the time and send the batches.

use crate::types::Time;
use std::collections::VecDeque;

/// Bytes of proposals that may wait.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Limits of a batch and of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupLimits {
    /// Transactions in one batch.
    pub units: usize,
    /// Bytes of one batch.
    pub bytes: usize,
    /// Shortest time that the oldest proposal waits before a second entry is sent. The driver's
    /// timer has a resolution of about a millisecond.
    pub linger_ns: u64,
    /// Log entries in flight.
    pub in_flight: usize,
    /// Transactions that may wait.
    pub waiting: usize,
}

impl Default for GroupLimits {
    fn default() -> Self {
        Self { units: 1024, bytes: 192 << 10, linger_ns: 200_000, in_flight: 2, waiting: 16_384 }
    }
}

/// The size of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weight {
    /// Number of transactions.
    pub units: usize,
    /// Number of bytes.
    pub bytes: usize,
}

/// Combines proposals of type `P` into batches.
#[derive(Debug)]
pub struct GroupCommit<P> {
    limits: GroupLimits,
    waiting: VecDeque<(Time, Weight, P)>,
    waiting_units: usize,
    waiting_bytes: usize,
    /// Bytes of a proposal that is a batch by itself.
    single_bytes_max: usize,
    in_flight: usize,
}

impl<P> GroupCommit<P> {
    /// Returns an empty group commit.
    ///
    /// # Panics
    /// If a limit is zero.
    #[must_use]
    pub fn new(limits: GroupLimits) -> Self {
        assert!(limits.units > 0 && limits.bytes > 0 && limits.in_flight > 0, "{limits:?}");
        Self {
            limits,
            waiting: VecDeque::new(),
            waiting_units: 0,
            waiting_bytes: 0,
            single_bytes_max: limits.bytes,
            in_flight: 0,
        }
    }

    /// Accepts larger proposals up to this size. Each is sent as a batch by itself.
    pub(crate) fn with_single_bytes(self, single_bytes_max: usize) -> Self {
        Self { single_bytes_max, ..self }
    }

    /// Adds a proposal.
    ///
    /// # Errors
    /// Returns the proposal if the queue is full or the proposal exceeds a batch.
    pub fn offer(&mut self, now: Time, weight: Weight, proposal: P) -> Result<(), P> {
        let fits = weight.units <= self.limits.units && weight.bytes <= self.single_bytes_max;
        let is_crowded = self.waiting_bytes + weight.bytes > WAITING_BYTES_MAX;
        if !fits || is_crowded || self.waiting_units + weight.units > self.limits.waiting {
            return Err(proposal);
        }
        self.waiting_units += weight.units;
        self.waiting_bytes += weight.bytes;
        self.waiting.push_back((now, weight, proposal));
        Ok(())
    }

    /// Returns the next batch, if one must be sent now. It counts as in flight until
    /// [`GroupCommit::done`].
    pub fn take(&mut self, now: Time) -> Option<Vec<P>> {
        let (oldest, _, _) = self.waiting.front()?;
        let ready = match self.in_flight {
            0 => true,
            n if n >= self.limits.in_flight => false,
            _ => now.since_ns(*oldest) >= self.limits.linger_ns || self.is_full(),
        };
        if !ready {
            return None;
        }
        let mut batch = Vec::new();
        let mut units = 0;
        let mut bytes = 0;
        while let Some((_, weight, _)) = self.waiting.front() {
            (units, bytes) = (units + weight.units, bytes + weight.bytes);
            if units > self.limits.units || bytes > self.limits.bytes && !batch.is_empty() {
                break;
            }
            self.waiting_units -= weight.units;
            self.waiting_bytes -= weight.bytes;
            batch.extend(self.waiting.pop_front().map(|(_, _, proposal)| proposal));
        }
        debug_assert!(!batch.is_empty(), "an accepted proposal fits into a batch");
        self.in_flight += 1;
        Some(batch)
    }

    /// Returns when the waiting proposals must be sent because of their age. `None` means that only
    /// another event can send them.
    #[must_use]
    pub fn ripe_at(&self) -> Option<Time> {
        let (oldest, _, _) = self.waiting.front()?;
        let may_fly = self.in_flight > 0 && self.in_flight < self.limits.in_flight;
        may_fly.then(|| oldest.plus_ns(self.limits.linger_ns))
    }

    /// Records that a batch is no longer in flight, whatever its outcome.
    ///
    /// # Panics
    /// If no batch is in flight.
    pub fn done(&mut self) {
        assert!(self.in_flight > 0, "no batch is in flight");
        self.in_flight -= 1;
    }

    /// Returns the number of waiting transactions.
    #[must_use]
    pub const fn waiting_units(&self) -> usize {
        self.waiting_units
    }

    /// Returns the number of batches in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    fn is_full(&self) -> bool {
        self.waiting_units >= self.limits.units || self.waiting_bytes >= self.limits.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIMITS: GroupLimits =
        GroupLimits { units: 4, bytes: 100, linger_ns: 50, in_flight: 2, waiting: 10 };
    const ONE: Weight = Weight { units: 1, bytes: 10 };

    #[test]
    fn a_single_proposal_is_sent_at_once_and_later_ones_are_collected() {
        let mut group = GroupCommit::new(LIMITS);
        group.offer(Time(0), ONE, 1).unwrap();
        assert_eq!(group.take(Time(0)), Some(vec![1]));
        group.offer(Time(1), ONE, 2).unwrap();
        group.offer(Time(2), ONE, 3).unwrap();
        assert_eq!(group.take(Time(2)), None);
        group.done();
        assert_eq!(group.take(Time(2)), Some(vec![2, 3]));
        assert_eq!(group.take(Time(2)), None);
    }

    #[test]
    fn a_second_batch_is_sent_when_full_or_old_and_never_a_third() {
        for (weight, count, now) in
            [(ONE, 4, Time(1)), (Weight { units: 1, bytes: 50 }, 2, Time(1)), (ONE, 1, Time(51))]
        {
            let mut group = GroupCommit::new(LIMITS);
            group.offer(Time(0), ONE, 0).unwrap();
            assert!(group.take(Time(0)).is_some());
            for n in 0..count {
                assert_eq!(group.take(Time(1)), None);
                group.offer(Time(1), weight, n).unwrap();
            }
            assert_eq!(group.take(now).map(|batch| batch.len()), Some(count));
            for n in 0..4 {
                group.offer(Time(1), ONE, n).unwrap();
            }
            assert_eq!(group.take(Time(1000)), None);
            assert_eq!(group.in_flight(), 2);
        }
    }

    #[test]
    fn waiting_proposals_are_ripe_by_age_beside_one_batch_and_never_beside_two() {
        let mut group = GroupCommit::new(LIMITS);
        assert_eq!(group.ripe_at(), None);
        group.offer(Time(0), ONE, 1).unwrap();
        assert!(group.take(Time(0)).is_some() && group.ripe_at().is_none());
        group.offer(Time(7), ONE, 2).unwrap();
        group.offer(Time(9), ONE, 3).unwrap();
        let ripe = group.ripe_at().unwrap();
        assert_eq!(ripe, Time(57));
        assert_eq!(group.take(Time(56)), None);
        assert_eq!(group.take(ripe), Some(vec![2, 3]));
        group.offer(Time(60), ONE, 4).unwrap();
        assert_eq!(group.ripe_at(), None);
    }

    #[test]
    fn proposals_that_do_not_fit_are_returned() {
        let mut group = GroupCommit::new(LIMITS);
        assert_eq!(group.offer(Time(0), Weight { units: 5, bytes: 1 }, 1), Err(1));
        assert_eq!(group.offer(Time(0), Weight { units: 1, bytes: 101 }, 1), Err(1));
        for n in 0..10 {
            group.offer(Time(0), ONE, n).unwrap();
        }
        assert_eq!(group.offer(Time(0), ONE, 11), Err(11));
    }

    #[test]
    fn a_large_proposal_is_a_batch_by_itself_and_waiting_bytes_are_limited() {
        let large = Weight { units: 1, bytes: WAITING_BYTES_MAX / 2 };
        let mut group = GroupCommit::new(LIMITS).with_single_bytes(large.bytes);
        for (number, weight) in [ONE, large, ONE].into_iter().enumerate() {
            group.offer(Time(0), weight, number).unwrap();
        }
        assert_eq!(group.offer(Time(0), large, 3), Err(3));
        for number in 0..3 {
            assert_eq!(group.take(Time(0)), Some(vec![number]));
            group.done();
        }
        assert_eq!(group.offer(Time(0), large, 3), Ok(()));
    }

    proptest! {
        #[test]
        fn every_proposal_is_sent_once_in_order_and_within_the_limits(
            steps in prop::collection::vec((0_u8..3, 1_usize..=4, 1_usize..=100), 1..200)
        ) {
            let mut group = GroupCommit::new(LIMITS);
            let mut offered = Vec::new();
            let mut taken = Vec::new();
            let mut now = Time(0);
            for (step, units, bytes) in steps {
                now = Time(now.0 + 20);
                match step {
                    0 => {
                        let weight = Weight { units, bytes };
                        let next = (offered.len(), weight);
                        if group.offer(now, weight, next).is_ok() {
                            offered.push(next);
                        }
                    }
                    1 => if let Some(batch) = group.take(now) {
                        prop_assert!(!batch.is_empty() && group.in_flight() <= 2);
                        prop_assert!(batch.iter().map(|(_, w)| w.units).sum::<usize>() <= 4);
                        prop_assert!(batch.iter().map(|(_, w)| w.bytes).sum::<usize>() <= 100);
                        taken.extend(batch);
                    },
                    _ => if group.in_flight() > 0 {
                        group.done();
                    },
                }
            }
            while group.in_flight() > 0 {
                group.done();
            }
            while let Some(batch) = group.take(now) {
                taken.extend(batch);
                group.done();
            }
            prop_assert_eq!(taken, offered);
        }
    }
}
