//! Logs refused connections: one line for each caller and reason, then a count once an hour.
//!
//! A monitor or a node with an old key may connect every second for weeks. The limit keeps the log
//! readable. The counters count every refusal.

use super::frame::FrameError;
use super::messages::WireError;
use super::refusal_counts::{RefusalCounts, RefusalReason};
use super::seal::SealError;
use crate::host::clock::boot_now;
use crate::host::lock::lock;
use crate::types::Time;
use core::fmt::Display;
use core::net::{IpAddr, SocketAddr};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

/// Time after a log line in which similar events are only counted.
const QUIET_MS: u64 = 3_600_000;
/// Pairs of caller and reason that are tracked. Further callers share one line for each reason.
const LIMITS_MAX: usize = 64;

/// Limits the log lines of one kind of event.
#[derive(Debug, Default)]
pub(crate) struct LogLimit {
    quiet_until: Time,
    unlogged: u64,
}

impl LogLimit {
    /// Returns `Some` if this event is to be logged, with the number of unlogged events before it.
    pub(crate) fn note(&mut self, now: Time) -> Option<u64> {
        if now < self.quiet_until {
            self.unlogged += 1;
            return None;
        }
        self.quiet_until = now.plus_ms(QUIET_MS);
        Some(core::mem::take(&mut self.unlogged))
    }
}

/// Returns the end of a log line that reports unlogged events.
pub(crate) fn more(unlogged: u64) -> String {
    if unlogged == 0 { String::new() } else { format!(", and {unlogged} more since the last line") }
}

/// Log limits by caller and reason.
#[derive(Debug, Default)]
struct Limits(BTreeMap<(Option<IpAddr>, RefusalReason), LogLimit>);

impl Limits {
    /// Applies the [`LogLimit`] of one caller and one reason.
    fn note(&mut self, now: Time, caller: Option<IpAddr>, reason: RefusalReason) -> Option<u64> {
        let Self(limits) = self;
        let mut key = (caller, reason);
        if limits.len() >= LIMITS_MAX && !limits.contains_key(&key) {
            limits.retain(|_, limit| now < limit.quiet_until);
            if limits.len() >= LIMITS_MAX {
                key.0 = None;
            }
        }
        limits.entry(key).or_default().note(now)
    }
}

/// Counts refusals and logs them within limits.
#[derive(Debug, Default)]
pub(crate) struct RefusalLog {
    counts: Arc<RefusalCounts>,
    limits: Mutex<Limits>,
}

impl RefusalLog {
    pub(crate) const fn counts(&self) -> &Arc<RefusalCounts> {
        &self.counts
    }

    /// Counts a refusal. Logs it unless a similar one was logged within the last hour. `other` is
    /// the address of the connection's other end, and `what` says what this node did.
    pub(crate) fn refuse(
        &self,
        other: Option<SocketAddr>,
        reason: impl Into<RefusalReason>,
        why: &dyn Display,
        what: &'static str,
    ) {
        let reason = reason.into();
        let caller = other.map(|other| other.ip());
        self.counts.count(reason);
        let noted = lock(&self.limits).note(boot_now(), caller, reason);
        let Some(unlogged) = noted else { return };
        let address = other.map(tracing::field::display);
        let more = more(unlogged);
        if reason == RefusalReason::Retired {
            // Expected: a node that has left may not know yet that the others removed it.
            tracing::info!(address, reason = %why, "{what}{more}");
        } else {
            tracing::warn!(address, reason = %why, "{what}{more}");
        }
    }

    /// Refuses invalid data. Other errors are ignored.
    pub(crate) fn refuse_invalid(&self, other: Option<SocketAddr>, error: &io::Error) {
        let Some(inner) = error.get_ref() else { return };
        let reason = if let Some(frame) = inner.downcast_ref::<FrameError>() {
            RefusalReason::from(*frame)
        } else if let Some(seal) = inner.downcast_ref::<SealError>() {
            RefusalReason::from(*seal)
        } else if inner.is::<WireError>() {
            RefusalReason::Message
        } else {
            return;
        };
        self.refuse(other, reason, inner, "ended a connection");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Time = Time(QUIET_MS * 1_000_000);

    fn caller(number: u32) -> Option<IpAddr> {
        Some(IpAddr::from(number.to_be_bytes()))
    }

    #[test]
    fn each_caller_is_logged_once_for_each_reason_and_then_counted() {
        let mut limits = Limits::default();
        let mut note = |now, number, reason| limits.note(now, caller(number), reason);
        assert_eq!(note(Time(0), 1, RefusalReason::NoKey), Some(0));
        for second in 1..60 {
            assert_eq!(note(Time(0).plus_ms(second * 1000), 1, RefusalReason::NoKey), None);
        }
        assert_eq!(note(Time(1), 2, RefusalReason::NoKey), Some(0), "another caller");
        assert_eq!(note(Time(1), 1, RefusalReason::Garbage), Some(0), "another reason");
        assert_eq!(note(HOUR, 1, RefusalReason::NoKey), Some(59));
        assert_eq!(note(HOUR.plus_ms(1), 1, RefusalReason::NoKey), None);
    }

    #[test]
    fn many_callers_make_a_bounded_number_of_log_lines() {
        let mut limits = Limits::default();
        let mut lines = |now, callers: core::ops::Range<u32>| {
            callers.filter(|n| limits.note(now, caller(*n), RefusalReason::NoKey).is_some()).count()
        };
        assert_eq!(lines(Time(0), 0..10_000), LIMITS_MAX + 1);
        assert_eq!(lines(HOUR, 20_000..20_010), 10, "old callers are forgotten");
        assert!(limits.0.len() <= LIMITS_MAX);
    }
}
