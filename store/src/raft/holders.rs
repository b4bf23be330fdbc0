//! An owner's record of the *holders* of replica leases, and the *gate* before its apply.
//!
//! A change passes the gate when each holder has acknowledged it in this term, or its lease is
//! over. A broken connection ends no lease, and neither does the end of the leadership: a deposed
//! owner still applies entries and answers clients.
//!
//! **Invariant:** A holder stops the gate for less than one lease. Test:
//! `a_holder_that_renews_without_acknowledging_stops_the_gate_for_one_lease`.
//!
//! **Invariant:** Long waits for one follower take about a hundredth of the time at most. Test:
//! `a_slow_holder_is_refused_for_longer_and_longer`.
//!
//! This file reads no clock and takes no lock.

use crate::mutant::AnyMutant;
use crate::net::replica_lease::{Answer, Question};
use crate::types::{LogIndex, NodeId, Term, Time};
use std::collections::BTreeMap;

/// A follower that lacks more applied entries gets no lease, because the gate would wait for it.
const LAG_ENTRIES_MAX: u64 = 32;
/// A wait is long from this part of a lease on.
const LONG_WAIT_PART: u64 = 8;
/// Long waits add up to a follower's debt, which falls by this part of the passing time.
const DEBT_DECAY_PART: u64 = 100;
/// A follower with a debt of so many leases is refused.
const DEBT_LEASES_MAX: u64 = 2;
/// The first refusal. Each that follows within [`REFUSAL_MS_MAX`] is twice as long.
const REFUSAL_MS: u64 = 1_000;
const REFUSAL_MS_MAX: u64 = 60_000;
/// A holder without a request for this time has ended without its last report of seen entries.
const SILENCE_MS: u64 = 500;

/// What an owner has counted about the holders of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GateCounts {
    /// Changes that waited long for a holder.
    pub(crate) long_waits: u64,
    /// Times that a follower was refused for its long waits.
    pub(crate) refusals: u64,
}

/// The rest of the owner's lease, as one replica lease may use it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promise {
    /// The length of the replica lease, by the holder's clock.
    pub(crate) left_ns: u64,
    /// The time of the owner's clock at which it is certainly over.
    pub(crate) over_at: Time,
}

#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    /// The last entry that it has acknowledged in this term.
    acked: Option<LogIndex>,
    lease_end: Time,
    /// The last change that has waited for it. It gets no lease until it has acknowledged that one.
    awaited: LogIndex,
    /// Whether it may have marks that the owner lacks.
    owes_notes: bool,
    debt_ns: u64,
    debt_at: Time,
    refused_until: Time,
    refusal_ms: u64,
}

impl Follower {
    fn lacks(&self, index: LogIndex, now: Time) -> bool {
        now < self.lease_end && self.acked < Some(index)
    }

    /// Adds a long wait to the debt. Returns whether the follower is now refused.
    fn charge(&mut self, waited_ns: u64, now: Time, lease_ns: u64) -> bool {
        let decay_ns = now.since_ns(self.debt_at) / DEBT_DECAY_PART;
        (self.debt_ns, self.debt_at) = (self.debt_ns.saturating_sub(decay_ns) + waited_ns, now);
        if self.debt_ns < DEBT_LEASES_MAX * lease_ns || now < self.refused_until {
            return false;
        }
        let is_again = now < self.refused_until.plus_ms(REFUSAL_MS_MAX);
        let doubled_ms = if is_again { 2 * self.refusal_ms } else { 0 };
        self.refusal_ms = doubled_ms.clamp(REFUSAL_MS, REFUSAL_MS_MAX);
        (self.refused_until, self.debt_ns) = (now.plus_ms(self.refusal_ms), lease_ns);
        true
    }
}

/// A change at the gate.
#[derive(Clone, Debug)]
struct Wait {
    index: LogIndex,
    since: Time,
    /// The holders that it waited for at the last look.
    awaited: Vec<NodeId>,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Holders {
    lease_ns: u64,
    term: Term,
    followers: BTreeMap<NodeId, Follower>,
    /// The latest end of all replica leases.
    leased_until: Time,
    /// The last entry that has passed the gate. It may not be applied yet.
    passed: LogIndex,
    /// The last entry that was sent to any follower in this term.
    sent: LogIndex,
    wait: Option<Wait>,
    unreported_until: Time,
    counts: GateCounts,
    /// Followers that were refused since the last call of [`Holders::take_refused`].
    refused: Vec<(NodeId, u64)>,
}

impl Holders {
    pub(super) fn new(lease_ms: u64) -> Self {
        Self { lease_ns: lease_ms * 1_000_000, ..Self::default() }
    }

    /// Notes an append that ends at `end`, before it is sent.
    pub(super) fn note_sent(&mut self, term: Term, end: LogIndex) {
        if term > self.term {
            (self.term, self.sent) = (term, end);
            self.followers.retain(|_, follower| follower.lease_end > Time(0));
            self.followers.values_mut().for_each(|follower| follower.acked = None);
        }
        self.sent = self.sent.max(end);
    }

    /// Notes a follower's answer. Returns whether a change waits at the gate.
    pub(super) fn note_acked(&mut self, from: NodeId, term: Term, end: LogIndex) -> bool {
        if term == self.term {
            let acked = &mut self.followers.entry(from).or_default().acked;
            *acked = Some(end).max(*acked);
        }
        self.wait.is_some()
    }

    /// Lets an entry pass if no lease was ever granted. That needs no look at the clock.
    pub(super) fn pass_unleased(&mut self, index: LogIndex) -> bool {
        let is_free = self.leased_until == Time(0) || AnyMutant::NoGate.is_present();
        if is_free {
            self.passed = index;
        }
        is_free
    }

    /// Lets an entry pass, or returns the time of the next look unless an answer comes first.
    pub(super) fn pass(
        &mut self,
        index: LogIndex,
        now: Time,
        is_change: impl FnOnce() -> bool,
    ) -> Result<(), Time> {
        let lacking = self.followers.iter().filter(|(_, follower)| follower.lacks(index, now));
        let next_end = lacking.clone().map(|(_, follower)| follower.lease_end).min();
        if let Some(next_end) = next_end.filter(|_| self.wait.is_some() || is_change()) {
            let awaited = lacking.map(|(node, _)| *node).collect();
            let since = self.wait.as_ref().map_or(now, |wait| wait.since);
            self.wait = Some(Wait { index, since, awaited });
            return Err(next_end);
        }
        if let Some(wait) = self.wait.take() {
            self.charge(&wait, now);
        }
        self.passed = index;
        if now >= self.leased_until {
            self.leased_until = Time(0);
        }
        Ok(())
    }

    fn charge(&mut self, wait: &Wait, now: Time) {
        // More than a lease is this node's own delay.
        let waited_ns = now.since_ns(wait.since).min(self.lease_ns);
        if waited_ns < self.lease_ns / LONG_WAIT_PART {
            return;
        }
        self.counts.long_waits += 1;
        for (node, follower) in self.followers.iter_mut().filter(|it| wait.awaited.contains(it.0)) {
            follower.awaited = wait.index;
            if follower.charge(waited_ns, now, self.lease_ns) {
                self.counts.refusals += 1;
                self.refused.push((*node, follower.refusal_ms));
            }
        }
    }

    /// Answers a follower. `promise` grants a read lease, if this node has a lease of its own.
    pub(crate) fn answer(
        &mut self,
        from: NodeId,
        question: Question,
        now: Time,
        promise: impl FnOnce() -> Option<Promise>,
    ) -> Answer {
        let Some(follower) = self.followers.get_mut(&from) else { return Answer::NotNow };
        if question == Question::Release {
            follower.owes_notes = false;
            return Answer::NotNow;
        }
        if now < follower.refused_until {
            return Answer::Refused { for_ns: follower.refused_until.since_ns(now) };
        }
        let is_late = |wait: &Wait| {
            follower.acked < Some(wait.index)
                && now.since_ns(wait.since) >= self.lease_ns / LONG_WAIT_PART
        };
        let is_near =
            |at: LogIndex| at >= follower.awaited && at.0 + LAG_ENTRIES_MAX >= self.passed.0;
        let is_near = follower.acked.is_some_and(is_near);
        if !is_near || self.wait.as_ref().is_some_and(is_late) {
            return Answer::NotNow;
        }
        let Some(Promise { left_ns, over_at }) = promise() else { return Answer::NotNow };
        let is_first = question == Question::First;
        if is_first && follower.owes_notes {
            // Its process or its table is new, so its marks are lost.
            self.unreported_until = self.unreported_until.max(follower.lease_end);
        }
        let is_bare = AnyMutant::GateWithoutMargin.is_present();
        let over_at = if is_bare { now.plus_ns(left_ns) } else { over_at };
        (follower.lease_end, follower.owes_notes) = (follower.lease_end.max(over_at), !is_first);
        self.leased_until = self.leased_until.max(over_at);
        // A new holder has not noted the changes that it got before, and their answers still count.
        let floor = if is_first { self.passed.max(self.sent) } else { self.passed };
        let floor = if AnyMutant::NoFloor.is_present() { LogIndex(0) } else { floor };
        Answer::Granted { floor, left_ns }
    }

    /// Returns until when holders may have seen entries that they will never report.
    pub(crate) fn unreported_until(&mut self, now: Time) -> Time {
        let silent = self.followers.values().filter(|follower| {
            follower.owes_notes && now >= follower.lease_end.plus_ms(SILENCE_MS)
        });
        let ends = silent.map(|follower| follower.lease_end);
        self.unreported_until = ends.fold(self.unreported_until, Time::max);
        self.unreported_until
    }

    pub(super) fn is_holder(&self, node: NodeId, now: Time) -> bool {
        self.followers.get(&node).is_some_and(|follower| now < follower.lease_end)
    }

    /// Returns the nodes with a lease.
    pub(crate) fn holders(&self, now: Time) -> Vec<NodeId> {
        self.followers.iter().filter(|(_, it)| now < it.lease_end).map(|(node, _)| *node).collect()
    }

    pub(crate) const fn counts(&self) -> GateCounts {
        self.counts
    }

    /// Takes the newly refused followers, each with the milliseconds of its refusal.
    pub(super) fn take_refused(&mut self) -> Vec<(NodeId, u64)> {
        core::mem::take(&mut self.refused)
    }

    /// Forgets all leases, as only a mutant does.
    pub(crate) fn forget(&mut self) {
        self.followers.clear();
    }
}

#[cfg(test)]
mod tests;
