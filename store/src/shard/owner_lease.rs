//! The lease of an owner, and the read leases that it has granted.
//!
//! One lock protects everything that extends or ends the lease. So a hand-over that starts between
//! a check of the acknowledgements and the extension of the lease is safe. Either it comes first
//! and prevents the extension, or it comes second and sees the new end. Pipes read the end from a
//! [`LeaseCell`] without a lock.
//!
//! **Invariant:** Once the leadership of a term was offered to another node, that term never gets a
//! lease again, even if the other node does not accept. The offer may still be in transit, and its
//! receiver is elected without waiting for any lease. Test:
//! `no_lease_is_extended_in_a_term_that_was_offered`.
//!
//! **Invariant:** A lease counts from a time that was read before the acknowledgements were. Test:
//! `pauses_shorten_the_lease_and_never_extend_it`.
//!
//! This file reads no clock: callers pass the time.

use super::lease::{LeaseCell, LeaseTerms, owner_lease_end, read_lease_grant_ns};
use crate::host::lock::lock;
use crate::host::suspension::ClockCheck;
use crate::raft::LeaderState;
use crate::raft::holders::Promise;
use crate::types::{Term, Time};
use core::time::Duration;
use std::sync::{Arc, Mutex};

/// Longest read lease that is granted at once.
const GRANT_MAX_NS: u64 = 1_000_000_000;

/// The state of the group, and the time just before it was read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderCheck {
    /// Read before the group's state. So a pause of this process in between makes the lease
    /// shorter, never longer. Acknowledgements from before the host's last suspension do not count.
    before: ClockCheck,
    pub(crate) leading: Option<LeaderState>,
}

impl LeaderCheck {
    /// Reads the clocks first, and then the group's state.
    pub(crate) fn run(
        clock: impl FnOnce() -> ClockCheck,
        leading: impl FnOnce() -> Option<LeaderState>,
    ) -> Self {
        let before = clock();
        Self { before, leading: leading() }
    }

    /// Returns the end of the lease that the acknowledgements allow.
    pub(crate) fn lease_end(&self, terms: LeaseTerms) -> Option<Time> {
        let leading = self.leading.filter(|leading| leading.caught_up)?;
        let acked = if leading.alone { Some(Duration::ZERO) } else { leading.acked_ago };
        let acked =
            acked.filter(|acked| self.before.valid_for.is_some_and(|back| *acked <= back))?;
        let spent = u64::try_from(acked.as_nanos()).unwrap_or(u64::MAX);
        Some(owner_lease_end(Time(self.before.now.0.saturating_sub(spent)), terms))
    }
}

/// The leadership of this term was offered to another node, or is being offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AlreadyOffered;

/// The lease and the promises based on it.
#[derive(Debug)]
struct LeaseState {
    /// Kept here so that it is only set under the lock.
    lease: Arc<LeaseCell>,
    /// The latest end of all granted read leases.
    granted: Time,
    /// Whether a hand-over is running. Its final term is known only after the request to the
    /// library.
    hand_over_running: bool,
    /// The last term in which the leadership was offered.
    offered_term: Option<Term>,
}

impl LeaseState {
    /// Returns whether a term gets no lease any more.
    fn is_over(&self, term: Term) -> bool {
        self.hand_over_running || self.offered_term.is_some_and(|offered| term <= offered)
    }
}

/// The lease of an owner and its read leases.
#[derive(Debug)]
pub(crate) struct OwnerLease {
    terms: LeaseTerms,
    state: Mutex<LeaseState>,
}

impl OwnerLease {
    pub(crate) fn new(lease: Arc<LeaseCell>, terms: LeaseTerms) -> Self {
        let state =
            LeaseState { lease, granted: Time(0), hand_over_running: false, offered_term: None };
        Self { terms, state: Mutex::new(state) }
    }

    pub(crate) fn terms(&self) -> LeaseTerms {
        self.terms
    }

    /// Returns the end of the lease.
    pub(crate) fn until(&self) -> Time {
        lock(&self.state).lease.until()
    }

    /// Extends the lease to `until`, unless the leadership of this term was offered.
    pub(crate) fn extend(&self, term: Term, until: Time) {
        let state = lock(&self.state);
        if !state.is_over(term) && until > state.lease.until() {
            state.lease.set(until);
        }
    }

    /// Returns whether the leadership of this term was offered to another node, or is being
    /// offered.
    pub(crate) fn is_over(&self, term: Term) -> bool {
        lock(&self.state).is_over(term)
    }

    /// Ends the lease, because this node no longer leads. Granted read leases remain valid.
    pub(crate) fn end(&self) {
        lock(&self.state).lease.set(Time(0));
    }

    /// Grants a read lease and returns its length in nanoseconds; `None` without a lease.
    pub(crate) fn grant(&self, clock: impl FnOnce() -> Time) -> Option<u64> {
        self.promise(clock).map(|promise| promise.left_ns)
    }

    /// Grants a read lease, and also tells when it is certainly over; `None` without a lease.
    pub(crate) fn promise(&self, clock: impl FnOnce() -> Time) -> Option<Promise> {
        let mut state = lock(&self.state);
        let now = clock();
        let left = read_lease_grant_ns(state.lease.until(), now, self.terms).min(GRANT_MAX_NS);
        if left == 0 {
            return None;
        }
        state.granted = state.granted.max(now.plus_ns(left));
        // The second limit matters only if the grant is much shorter than the lease.
        Some(Promise { left_ns: left, over_at: state.lease.until().min(now.plus_ns(2 * left)) })
    }

    /// Stops all extensions of the lease, in any term, until [`OwnerLease::finish_hand_over`].
    ///
    /// # Errors
    /// If the leadership of this term was offered before, or is being offered.
    pub(crate) fn start_hand_over(&self, term: Term) -> Result<(), AlreadyOffered> {
        let mut state = lock(&self.state);
        if state.is_over(term) {
            return Err(AlreadyOffered);
        }
        state.hand_over_running = true;
        Ok(())
    }

    /// Returns the end of the lease and of all granted read leases.
    pub(crate) fn promised_until(&self) -> Time {
        let state = lock(&self.state);
        state.granted.max(state.lease.until())
    }

    /// Ends the block on extensions. `term` is the latest term in which the leadership may have
    /// been offered, or `None` if it was not offered. Only later terms get a lease again.
    pub(crate) fn finish_hand_over(&self, term: Option<Term>) {
        let mut state = lock(&self.state);
        state.hand_over_running = false;
        state.offered_term = state.offered_term.max(term);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::suspension::{ClockPair, SuspensionCheck};
    use core::cell::Cell;
    use core::sync::atomic::{AtomicBool, Ordering};
    use proptest::prelude::*;

    const TERMS: LeaseTerms = LeaseTerms { length_ns: 1000, margin_ns: 100 };

    fn owner_lease() -> (OwnerLease, Arc<LeaseCell>) {
        let lease = Arc::new(LeaseCell::none());
        (OwnerLease::new(lease.clone(), TERMS), lease)
    }

    fn leading(acked_ago: Option<u64>) -> LeaderState {
        let acked_ago = acked_ago.map(Duration::from_nanos);
        LeaderState { term: Term(1), acked_ago, alone: false, caught_up: true }
    }

    proptest! {
        /// A quorum has answered a message sent at `sent`. The thread pauses before, during and
        /// after the check. The lease never ends later than `sent` allows.
        #[test]
        fn pauses_shorten_the_lease_and_never_extend_it(
            sent in 5_000_u64..10_000,
            pauses in [0_u64..2_000, 0..2_000, 0..2_000, 0..2_000],
        ) {
            let now = Cell::new(sent + pauses[0]);
            let pause = |ns| now.set(now.get() + ns);
            let clock = || {
                let seen = ClockCheck { now: Time(now.get()), valid_for: Some(Duration::MAX) };
                pause(pauses[1]);
                seen
            };
            let check = LeaderCheck::run(clock, || {
                let acked_ago = now.get() - sent;
                pause(pauses[2]);
                Some(leading(Some(acked_ago)))
            });
            pause(pauses[3]);
            let end = check.lease_end(TERMS).unwrap();
            prop_assert!(end <= owner_lease_end(Time(sent), TERMS));
            prop_assert_eq!(end.plus_ns(pauses[1]), owner_lease_end(Time(sent), TERMS));
        }
    }

    /// A host with a monotonic clock and a clock that includes suspended time.
    struct Host {
        monotonic: Cell<u64>,
        slept: Cell<u64>,
    }

    impl Host {
        fn boot(&self) -> Time {
            Time(self.monotonic.get() + self.slept.get())
        }

        fn pair(&self) -> ClockPair {
            let monotonic = Duration::from_nanos(self.monotonic.get());
            ClockPair { monotonic, boot: self.boot() }
        }

        fn pass(&self, awake_us: u64, asleep_ms: u64) {
            self.monotonic.set(self.monotonic.get() + awake_us * 1_000);
            self.slept.set(self.slept.get() + asleep_ms * 1_000_000);
        }
    }

    /// Returns how many milliseconds a host is suspended, if at all.
    fn naps() -> impl Strategy<Value = u64> {
        prop_oneof![Just(0_u64), 2_u64..500]
    }

    proptest! {
        /// The host is busy or suspended between any two steps. No lease outlasts what the latest
        /// acknowledged message allows, by the clock that includes suspended time.
        #[test]
        fn no_lease_survives_a_suspension_of_the_host(
            gaps in proptest::collection::vec((0_u64..3_000, naps()), 8),
            sent_after in 0_usize..3,
        ) {
            let terms = LeaseTerms { length_ns: 500_000_000, margin_ns: 20_000_000 };
            let host = Host { monotonic: Cell::new(1_000_000_000), slept: Cell::new(0) };
            let mut clocks = SuspensionCheck::new(host.pair());
            let mut sent = (host.monotonic.get(), host.boot());
            let mut gaps = gaps.into_iter();
            let mut wait = || {
                let (awake_us, asleep_ms) = gaps.next().unwrap_or((1, 0));
                host.pass(awake_us, asleep_ms);
            };
            for round in 0..4 {
                wait();
                if round <= sent_after {
                    sent = (host.monotonic.get(), host.boot());
                    wait();
                }
                let check = LeaderCheck::run(|| clocks.check(host.pair()), || {
                    wait();
                    Some(leading(Some(host.monotonic.get() - sent.0)))
                });
                if let Some(end) = check.lease_end(terms) {
                    prop_assert!(end <= owner_lease_end(sent.1, terms), "round {round}");
                }
            }
        }
    }

    #[test]
    fn a_lease_needs_valid_acknowledgements_and_a_caught_up_leader() {
        let trusted = Some(Duration::from_nanos(50));
        let rows = [
            ("acknowledged", Some(leading(Some(50))), trusted, Some(Time(4850))),
            ("not yet", Some(leading(None)), trusted, None),
            ("before the host slept", Some(leading(Some(51))), trusted, None),
            ("the host sleeps", Some(leading(Some(0))), None, None),
            ("not the leader", None, trusted, None),
            (
                "alone",
                Some(LeaderState { alone: true, ..leading(None) }),
                trusted,
                Some(Time(4900)),
            ),
            ("behind", Some(LeaderState { caught_up: false, ..leading(Some(0)) }), trusted, None),
        ];
        for (what, leading, trusted, end) in rows {
            let check =
                LeaderCheck::run(|| ClockCheck { now: Time(4000), valid_for: trusted }, || leading);
            assert_eq!(check.lease_end(TERMS), end, "{what}");
        }
    }

    #[test]
    fn a_hand_over_waits_for_all_read_leases_of_any_term() {
        let (owner_lease, lease) = owner_lease();
        owner_lease.extend(Term(1), Time(2000));
        assert_eq!(owner_lease.grant(|| Time(1000)), Some(900));
        assert_eq!(owner_lease.grant(|| Time(1100)), Some(800));
        // Lost and won again: the new lease ends before the read leases granted under the old one.
        owner_lease.end();
        assert_eq!((lease.until(), owner_lease.grant(|| Time(1200))), (Time(0), None));
        owner_lease.extend(Term(3), Time(1500));
        assert_eq!(owner_lease.start_hand_over(Term(3)), Ok(()));
        assert_eq!(owner_lease.promised_until(), Time(1900));
        // Reads continue until the end. A new read lease ends before the owner's lease.
        assert_eq!(owner_lease.grant(|| Time(1300)), Some(150));
        assert_eq!(owner_lease.promised_until(), Time(1900));
    }

    #[test]
    fn no_lease_is_extended_in_a_term_that_was_offered() {
        let (owner_lease, lease) = owner_lease();
        owner_lease.extend(Term(3), Time(100));
        assert_eq!(owner_lease.start_hand_over(Term(3)), Ok(()));
        assert_eq!(owner_lease.start_hand_over(Term(3)), Err(AlreadyOffered), "one at a time");
        // The term of the offer is not known yet, so no term gets an extension.
        for term in [3, 4, 9] {
            owner_lease.extend(Term(term), Time(200));
            assert_eq!(lease.until(), Time(100));
        }
        owner_lease.finish_hand_over(Some(Term(4)));
        for term in [3, 4] {
            // No node has accepted the offer, but its receiver still may.
            owner_lease.extend(Term(term), Time(200));
            assert_eq!(lease.until(), Time(100));
            assert_eq!(owner_lease.start_hand_over(Term(term)), Err(AlreadyOffered));
        }
        owner_lease.extend(Term(5), Time(200));
        assert_eq!(lease.until(), Time(200));
        // Cancelled before the offer: the term keeps its lease.
        assert_eq!(owner_lease.start_hand_over(Term(5)), Ok(()));
        owner_lease.finish_hand_over(None);
        owner_lease.extend(Term(5), Time(300));
        assert_eq!(lease.until(), Time(300));
    }

    /// One thread extends the lease continuously while another starts hand-overs. After the start
    /// the lease must not change. Without one lock over check and extension this test fails
    /// quickly.
    #[test]
    fn a_hand_over_during_an_extension_does_not_let_the_lease_grow() {
        let (owner_lease, lease) = owner_lease();
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut until = 1;
                while !done.load(Ordering::Relaxed) {
                    owner_lease.extend(Term(1), Time(until));
                    until += 1;
                }
            });
            let mut grown = 0;
            for _ in 0..20_000 {
                owner_lease.start_hand_over(Term(1)).unwrap();
                let promised = owner_lease.promised_until();
                for _ in 0..50 {
                    core::hint::spin_loop();
                    grown += u32::from(lease.until() > promised);
                }
                owner_lease.finish_hand_over(None);
            }
            done.store(true, Ordering::Relaxed);
            assert_eq!(grown, 0, "a lease grew after the offer");
        });
    }
}
