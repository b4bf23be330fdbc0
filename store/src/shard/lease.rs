//! Leases: calculates how long an owner may answer alone, and shares the result with pipes.
//!
//! Promise P2: all answers for a slot rest on the lease of one owner at a time. A voter that has
//! answered a heartbeat grants no vote for one lease length after it *received* the heartbeat. If a
//! quorum has answered heartbeats that the owner *sent* at one time, no other node is elected until
//! one lease length after that time, by the voters' clocks. Clocks of different hosts run at
//! slightly different rates, so a margin is subtracted. Counting from the sending is safe, because
//! the voters' time starts later.
//!
//! A reader on another node receives the *remaining* time, because clocks of different hosts show
//! different times. It counts from its own request, which is before the owner calculated the time.
//! So the read lease always ends before the owner's lease, whatever the network delay.
//!
//! Callers must check the lease after they have read a value and before any packet leaves: a
//! process may be suspended between any two instructions.

use crate::table::export::TableExport;
use crate::types::Time;
use core::sync::atomic::{AtomicU64, Ordering};

/// The end of a lease, which pipes read without a lock. 0 means no lease.
#[derive(Debug, Default)]
pub struct LeaseCell {
    until: AtomicU64,
    /// Gets a copy for the kernel.
    export: Option<TableExport>,
}

impl LeaseCell {
    /// Returns a cell without a lease.
    #[must_use]
    pub const fn none() -> Self {
        Self { until: AtomicU64::new(0), export: None }
    }

    /// Returns a cell without a lease, which the kernel may read through `export`.
    #[must_use]
    pub const fn exported(export: Option<TableExport>) -> Self {
        Self { until: AtomicU64::new(0), export }
    }

    /// Sets the end of the lease. `Time(0)` ends it at once.
    pub fn set(&self, until: Time) {
        self.export.iter().for_each(|export| export.set_lease_end(until));
        self.until.store(until.0, Ordering::SeqCst);
    }

    /// Returns the end of the lease.
    #[inline]
    #[must_use]
    pub fn until(&self) -> Time {
        Time(self.until.load(Ordering::SeqCst))
    }

    /// Returns whether the lease holds at `now`. The caller must read `now` after the value that it
    /// uses.
    #[must_use]
    #[inline]
    pub fn is_valid(&self, now: Time) -> bool {
        now.0 < self.until.load(Ordering::Acquire)
    }
}

/// The length of leases, and the safety margin for clock drift.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTerms {
    /// Time after a heartbeat in which a voter grants no vote.
    pub length_ns: u64,
    /// Safety margin: more than two clocks drift apart within `length_ns`, and less than
    /// `length_ns`.
    pub margin_ns: u64,
}

/// Returns the end of an owner's lease. `acked_sent` is the latest time such that a quorum,
/// including the owner, has answered messages sent at that time or later.
#[must_use]
pub const fn owner_lease_end(acked_sent: Time, terms: LeaseTerms) -> Time {
    acked_sent.plus_ns(terms.length_ns.saturating_sub(terms.margin_ns))
}

/// A read lease is shorter than the rest of the owner's lease by at most one part of so many. Two
/// clocks never drift that far apart.
const READ_MARGIN_PART: u64 = 4;

/// Returns the length in nanoseconds of a read lease that an owner may grant at `now`. This is the
/// rest of its own lease, less another margin for the reader's clock. A large margin, by which an
/// owner only leaves much of its lease unused, does not prevent read leases.
#[must_use]
pub const fn read_lease_grant_ns(owner_until: Time, now: Time, terms: LeaseTerms) -> u64 {
    let left_ns = owner_until.since_ns(now);
    let most_ns = left_ns.div_ceil(READ_MARGIN_PART);
    left_ns - if terms.margin_ns < most_ns { terms.margin_ns } else { most_ns }
}

/// Returns the end of a read lease by the reader's clock. `asked` is when the reader sent its
/// request.
#[must_use]
pub const fn read_lease_end(asked: Time, granted_ns: u64) -> Time {
    asked.plus_ns(granted_ns)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const TERMS: LeaseTerms = LeaseTerms { length_ns: 1000, margin_ns: 50 };

    #[test]
    fn a_lease_holds_until_just_before_its_end() {
        let cell = LeaseCell::none();
        assert!(!cell.is_valid(Time(0)));
        cell.set(owner_lease_end(Time(10_000), TERMS));
        assert_eq!(cell.until(), Time(10_950));
        assert!(cell.is_valid(Time(10_949)) && !cell.is_valid(Time(10_950)));
        cell.set(Time(0));
        assert!(!cell.is_valid(Time(1)));
    }

    #[test]
    fn a_read_lease_ends_before_the_lease_of_the_owner() {
        for (now, granted) in [(10_000, 900), (10_750, 150), (10_910, 30), (10_949, 0), (12_000, 0)]
        {
            assert_eq!(read_lease_grant_ns(Time(10_950), Time(now), TERMS), granted, "at {now}");
        }
        // An owner that uses a small part of its lease.
        let patient = LeaseTerms { length_ns: 200, margin_ns: 168 };
        assert_eq!(owner_lease_end(Time(0), patient), Time(32));
        assert_eq!(read_lease_grant_ns(Time(32), Time(0), patient), 24);
        let silly = LeaseTerms { length_ns: 10, margin_ns: 50 };
        assert_eq!(owner_lease_end(Time(7), silly), Time(7));
    }

    proptest! {
        /// Uses true time, with clocks that start anywhere and run up to 2 % fast or slow (the
        /// margin is 5 %). Checks that the read lease ends before the owner's lease, and that
        /// before the first possible vote.
        #[test]
        fn no_lease_outlasts_the_votes_that_it_depends_on(
            offsets: [u32; 3],
            rates in [980_u64..=1020, 980..=1020, 980..=1020],
            sent in 1_000_000_u64..2_000_000,
            flights in [0_u64..400, 0..400, 0..400],
        ) {
            // The reading of a clock at a true time, and the true time of a reading (rounded up).
            let start = |clock: usize| u64::from(offsets[clock]);
            let reading = |clock: usize, t: u64| Time(start(clock) + t * rates[clock] / 1000);
            let truth = |clock: usize, at: Time| {
                ((at.0 - start(clock)) * 1000).div_ceil(rates[clock])
            };
            let owner_until = owner_lease_end(reading(0, sent), TERMS);
            let received = sent + flights[0];
            let vote = truth(1, reading(1, received).plus_ns(TERMS.length_ns));
            // Readings are whole numbers, which causes an error of at most two units.
            prop_assert!(truth(0, owner_until) <= vote + 2);
            let asked = sent + flights[1];
            let granted_at = sent + flights[1] + flights[2];
            let grant = read_lease_grant_ns(owner_until, reading(0, granted_at), TERMS);
            if grant > 0 {
                let end = read_lease_end(reading(2, asked), grant);
                prop_assert!(truth(2, end) <= truth(0, owner_until) + 2);
            }
        }
    }
}
