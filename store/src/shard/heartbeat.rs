//! Sends the heartbeats of owners, and starts the library's election timer when a leader is silent.
//!
//! The consensus library has a timer for each group that fires six times per heartbeat. On an idle
//! node these timers caused most of the work. So the library's timer is stopped while it is not
//! needed. All groups of a node send their heartbeats at the same moments: the node wakes once, and
//! one system call sends all messages.

use super::{STATUS_EVERY, Shard};
use crate::consensus::{Role, ShardStatus, Timing};
use crate::host::clock::{boot_now, whole_beats};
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

/// Returns how long a leader may be silent before the library's timer must run. The timer must
/// start before the shortest election timeout ends, although the silence is checked only this
/// often.
pub(crate) const fn leader_silence_max(timing: &Timing) -> Duration {
    Duration::from_millis(timing.election_min_ms / 3)
}

/// Returns whether a replica needs the library's timer, which is what starts elections.
pub(crate) fn needs_library_timer(role: Role, hears_leader: bool) -> bool {
    match role {
        Role::Leader | Role::Learner | Role::Stopped => false,
        Role::Follower => !hears_leader,
        Role::Candidate => true,
    }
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
        self.replica.set_library_timer(false);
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

    /// Starts the library's timer if the leader is silent. Returns the time until the next check.
    pub(super) fn check_leader(&self, status: &ShardStatus) -> Duration {
        let silence = leader_silence_max(&self.timing);
        let now = boot_now();
        let hears = status.leader.is_some() && self.replica.has_heard_leader_within(silence, now);
        self.replica.set_library_timer(self.has_part() && needs_library_timer(status.role, hears));
        // All followers of a node check at the same moments.
        until_next(now, whole_beats(silence.min(STATUS_EVERY)))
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

    #[test]
    fn the_library_timer_runs_for_replicas_that_may_stand_for_election() {
        let timing = Timing::default();
        // The silence is checked once in this period.
        assert!(leader_silence_max(&timing) * 2 < Duration::from_millis(timing.election_min_ms));
        assert!(leader_silence_max(&timing) > Duration::from_millis(timing.heartbeat_ms) * 2);
        assert!(
            needs_library_timer(Role::Follower, false)
                && needs_library_timer(Role::Candidate, true)
        );
        assert!(
            !needs_library_timer(Role::Follower, true) && !needs_library_timer(Role::Leader, false)
        );
    }
}
