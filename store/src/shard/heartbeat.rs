//! Sends the heartbeats of owners, in place of the consensus library's timer for each group.
//!
//! All groups of a node send their heartbeats at the same moments: the node wakes once, and one
//! system call sends all messages.

use super::Shard;
use crate::host::clock::boot_now;
use crate::raft::{LeaderState, PendingHeartbeat, repeat_period};
use crate::types::Time;
use core::task::Poll;
use core::time::Duration;
use futures::FutureExt;

/// Answers to messages sent up to this long before a heartbeat also count as answers to the
/// heartbeat.
const HEARTBEAT_SLACK: Duration = Duration::from_millis(1);

/// Returns the time until the next multiple of `every`. It is the same for all shards.
pub(crate) fn until_next(now: Time, every: Duration) -> Duration {
    let every = u64::try_from(every.as_nanos()).unwrap_or(u64::MAX).max(1);
    Duration::from_nanos(every - now.0 % every)
}

/// The state of an owner's heartbeats.
#[derive(Default)]
pub(super) struct Heartbeats {
    sent: Time,
    /// When the next heartbeat is due.
    due: Time,
    /// When the library sent its last heartbeat.
    library_sent: Time,
    /// Repeated heartbeats without an answer, since the last one that a quorum has answered.
    pub(super) repeated: Vec<PendingHeartbeat>,
}

impl Heartbeats {
    /// Returns whether a quorum has answered the last heartbeat, or a message sent just before it.
    pub(super) fn is_answered(&self, leading: &LeaderState, now: Time) -> bool {
        let sent_ago = Duration::from_nanos(now.since_ns(self.sent));
        leading.alone || leading.acked_ago.is_some_and(|acked| acked <= sent_ago + HEARTBEAT_SLACK)
    }

    /// Resolves when at least one repeated heartbeat was answered or has failed.
    pub(super) async fn answers(&mut self) {
        core::future::poll_fn(|context| {
            let waiting = self.repeated.len();
            self.repeated.retain_mut(|heartbeat| heartbeat.poll_unpin(context).is_pending());
            if self.repeated.len() < waiting { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl Shard {
    /// Sends the owner's heartbeat if it is due. Returns the time until the next one. Most
    /// heartbeats repeat the last one of the library.
    pub(super) async fn send_heartbeats(
        &self,
        heartbeats: &mut Heartbeats,
        leading: &LeaderState,
    ) -> Duration {
        let now = boot_now();
        let left = heartbeats.due.since_ns(now);
        if left > 0 {
            return Duration::from_nanos(left);
        }
        let is_recent = Duration::from_nanos(now.since_ns(heartbeats.library_sent))
            < repeat_period(&self.timing);
        let may_repeat = is_recent && !self.owner_lease.is_over(leading.term);
        // On a busy host answers arrive late. Answers to earlier heartbeats still count.
        if !(may_repeat && self.replica.repeat(leading.term, &mut heartbeats.repeated)) {
            self.replica.send_heartbeat().await;
            heartbeats.library_sent = now;
        }
        let wait = until_next(now, Duration::from_millis(self.timing.heartbeat_ms));
        (heartbeats.sent, heartbeats.due) = (now, now.plus_ns(wait.as_nanos() as u64));
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_intervals_end_at_the_same_moments() {
        let every = Duration::from_millis(12);
        for (now, left) in
            [(0, 12_000_000), (1, 11_999_999), (11_999_999, 1), (12_000_000, 12_000_000)]
        {
            assert_eq!(until_next(Time(now), every), Duration::from_nanos(left), "{now}");
        }
        assert_eq!(
            until_next(Time(7), Duration::ZERO),
            Duration::from_nanos(1),
            "no division by 0"
        );
    }
}
