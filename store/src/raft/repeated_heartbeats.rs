//! Repeats unchanged heartbeats without the consensus library, to save processor time.
//!
//! A heartbeat of the library passes through five tasks on the leader and three on each follower.
//! With many groups this is most of the work of an idle node. So the library sends one heartbeat in
//! a while ([`repeat_period`]). In between, the leader resends to each follower the last heartbeat
//! that the follower accepted, and the follower repeats its answer.
//!
//! **Invariant:** Voters refuse other candidates for `lease_ms` after each answer, also after a
//! repeated one. The library refuses candidates for `election_max_ms` after the last append that it
//! accepted itself. So leader and follower use repetitions only for a part of the difference. Test:
//! `voters_refuse_others_for_a_lease_after_the_last_repetition`.
//!
//! **Invariant:** A follower never repeats an answer that is older than its last vote. Test:
//! `a_follower_repeats_no_answer_from_before_a_vote`.

use super::Replica;
use crate::consensus::Timing;
use crate::host::clock::boot_now;
use crate::host::lock::lock;
use crate::net::messages::{Append, Appended, Ballot, NotServed, Request, Response};
use crate::net::transport::{Pending, Transport};
use crate::types::{NodeId, ShardId, Term, Time};
use core::pin::Pin;
use core::sync::atomic::Ordering;
use core::task::{Context, Poll};
use core::time::Duration;
use openraft::async_runtime::watch::WatchReceiver;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// One value for each voter. Groups of the usual sizes need no allocation.
type ByVoter<T> = SmallVec<T, 5>;

/// Returns how long heartbeats are repeated after an append of the library. At most a third of the
/// shortest election timeout, because the library counts that from the last append it accepted.
pub(crate) const fn repeat_period(timing: &Timing) -> Duration {
    let spare_ms = timing.election_max_ms.saturating_sub(timing.lease_ms) / 2;
    let third_ms = timing.election_min_ms / 3;
    Duration::from_millis(if spare_ms < third_ms { spare_ms } else { third_ms })
}

/// The last heartbeat that the follower's library accepted, with its answer.
#[derive(Default)]
pub(super) struct AcceptedHeartbeat(Mutex<AcceptedState>);

#[derive(Default)]
struct AcceptedState {
    last: Option<(Append, Appended, Time)>,
    /// Number of votes and candidacies so far.
    votes: u64,
}

impl AcceptedHeartbeat {
    /// Returns the answer to an identical heartbeat that the library accepted within the last
    /// `repeat_period`.
    pub(super) fn answer(
        &self,
        append: &Append,
        now: Time,
        repeat_period: Duration,
    ) -> Option<Appended> {
        let state = lock(&self.0);
        let (last, answer, at) = state.last.as_ref()?;
        let is_fresh = u128::from(now.since_ns(*at)) < repeat_period.as_nanos();
        (is_fresh && last == append).then_some(*answer)
    }

    /// Returns the number of votes. Call this before asking the library, and pass it to
    /// [`AcceptedHeartbeat::note`].
    pub(super) fn votes(&self) -> u64 {
        lock(&self.0).votes
    }

    /// Stores the library's answer, unless this node has voted since the request at `at`.
    pub(super) fn note(&self, votes: u64, append: Append, answer: Appended, at: Time) {
        let mut state = lock(&self.0);
        let is_accepted = matches!(answer, Appended::Success | Appended::Partial(_));
        if state.votes == votes {
            state.last = is_accepted.then_some((append, answer, at));
        }
    }

    /// Drops the answer, because this node votes or stands for election.
    pub(super) fn forget(&self) {
        let mut state = lock(&self.0);
        state.votes += 1;
        state.last = None;
    }
}

/// The heartbeat that a leader repeats to one follower.
struct SentHeartbeat {
    append: Append,
    /// Send time of the newest repetition that the follower has answered.
    answered: Option<Instant>,
}

/// The heartbeats that a leader repeats, by follower. Clones share one state.
#[derive(Clone)]
pub(super) struct RepeatedHeartbeats {
    transport: Arc<Transport>,
    shard: ShardId,
    sent: Arc<Mutex<BTreeMap<NodeId, SentHeartbeat>>>,
}

impl RepeatedHeartbeats {
    pub(super) fn new(transport: Arc<Transport>, shard: ShardId) -> Self {
        Self { transport, shard, sent: Arc::default() }
    }

    /// Stores a heartbeat that the follower's library accepted.
    pub(super) fn note(&self, node: NodeId, append: Append) {
        let mut heartbeats = lock(&self.sent);
        let known = heartbeats.get(&node).filter(|known| known.append.ballot == append.ballot);
        let answered = known.and_then(|known| known.answered);
        heartbeats.insert(node, SentHeartbeat { append, answered });
    }

    /// Repeats the last accepted heartbeat to a follower. Returns `None` if there is
    /// none in this term, or no connection.
    fn repeat(&self, node: NodeId, ballot: Ballot) -> Option<PendingHeartbeat> {
        let append = lock(&self.sent).get(&node)?.append.clone();
        if append.ballot != ballot {
            return None;
        }
        let repeats = self.clone();
        let sent = Instant::now();
        let pending = self.transport.begin(node, &Request::Append(self.shard, append)).ok()?;
        Some(PendingHeartbeat { pending, repeats, node, ballot, sent })
    }

    fn answered(&self, node: NodeId, ballot: Ballot, sent: Instant) {
        let mut heartbeats = lock(&self.sent);
        if let Some(heartbeat) = heartbeats.get_mut(&node).filter(|it| it.append.ballot == ballot) {
            heartbeat.answered = heartbeat.answered.max(Some(sent));
        }
    }

    /// Returns the latest time such that a quorum, including the leader, has answered a repetition
    /// sent at that time or later.
    pub(super) fn acked(&self, ballot: Ballot, voters: &[NodeId]) -> Option<Instant> {
        let heartbeats = lock(&self.sent);
        let answered = |id: &NodeId| {
            heartbeats.get(id).filter(|it| it.append.ballot == ballot).and_then(|it| it.answered)
        };
        let mut answers: ByVoter<Instant> = voters.iter().filter_map(answered).collect();
        answers.sort_unstable_by(|one, two| two.cmp(one));
        // The leader counts as the first member of the quorum.
        answers.get((voters.len() / 2).checked_sub(1)?).copied()
    }
}

/// A repeated heartbeat that awaits its answer.
pub(crate) struct PendingHeartbeat {
    pending: Pending,
    repeats: RepeatedHeartbeats,
    node: NodeId,
    ballot: Ballot,
    sent: Instant,
}

impl Future for PendingHeartbeat {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.pending).poll(context).map(|answer| {
            match answer {
                Ok(Response::Append(Appended::Success | Appended::Partial(_))) => {
                    self.repeats.answered(self.node, self.ballot, self.sent);
                }
                // The next heartbeat must come from the library, which evaluates the refusal.
                Ok(_) => drop(lock(&self.repeats.sent).remove(&self.node)),
                Err(_) => {}
            }
        })
    }
}

impl Replica {
    /// Answers an append. The request reaches the library at the first poll, so callers must poll
    /// in the order of arrival.
    pub(crate) async fn append(&self, append: Append) -> Result<Appended, NotServed> {
        self.record_contact(append.ballot.term)?;
        let votes = self.accepted_heartbeat.votes();
        let now = boot_now();
        if let Some(answer) = self.accepted_heartbeat.answer(&append, now, self.repeat_period) {
            return Ok(answer);
        }
        let heartbeat = append.entries.is_empty().then(|| append.clone());
        let answer = self.pass_to_library(append).await?;
        if let Some(heartbeat) = heartbeat {
            self.accepted_heartbeat.note(votes, heartbeat, answer, now);
        }
        Ok(answer)
    }

    /// Repeats this leader's last heartbeats to the other voters, and adds them to `pending`.
    /// Returns `false` if the library must send them: if there is no heartbeat for a quorum, during
    /// a membership change, or while this leader pauses its messages.
    pub(crate) fn repeat(&self, term: Term, pending: &mut Vec<PendingHeartbeat>) -> bool {
        let Some(voters) = self.lasting_voters() else { return false };
        let others = || voters.iter().copied().filter(|node| *node != self.node);
        let is_paused = self.paused.load(Ordering::Relaxed);
        if is_paused || others().any(|node| self.absent.contains(node)) {
            return false;
        }
        let ballot = self.ballot_of(term);
        let earlier = pending.len();
        pending.extend(others().filter_map(|node| self.repeats.repeat(node, ballot)));
        pending.len() - earlier >= voters.len() / 2
    }

    /// Returns the age of the newest message that a quorum has answered, from the library or
    /// repeated. Repetitions count only while the library's own answers are recent.
    pub(super) fn acked_ago(&self, by_library: Duration, term: Term) -> Duration {
        if by_library > self.repeat_period * 2 {
            return by_library;
        }
        let voters = self.lasting_voters().unwrap_or_default();
        let sent = self.repeats.acked(self.ballot_of(term), &voters);
        sent.map_or(by_library, |sent| by_library.min(sent.elapsed()))
    }

    fn ballot_of(&self, term: Term) -> Ballot {
        Ballot { term: term.0, node: self.node.0, committed: true }
    }

    /// Returns the voters, or `None` during a membership change.
    fn lasting_voters(&self) -> Option<ByVoter<NodeId>> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        match &metrics.membership_config.membership().get_joint_config()[..] {
            [voters] => Some(voters.iter().copied().map(NodeId).collect()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::messages::Position;
    use crate::net::transport::Identity;

    fn heartbeat(term: u64, end: u64) -> Append {
        let ballot = Ballot { term, node: 1, committed: true };
        let at = Some(Position { term, index: end });
        Append { ballot, prev: at, entries: vec![], commit: at }
    }

    #[test]
    fn a_follower_repeats_only_a_recent_answer_to_an_identical_heartbeat() {
        let accepted = AcceptedHeartbeat::default();
        let repeat_period = Duration::from_millis(80);
        let at = Time::from_ms(1_000);
        assert_eq!(accepted.answer(&heartbeat(1, 5), at, repeat_period), None);
        accepted.note(accepted.votes(), heartbeat(1, 5), Appended::Success, at);
        let answer = |term, end, ms| {
            accepted.answer(&heartbeat(term, end), Time::from_ms(ms), repeat_period)
        };
        assert_eq!(answer(1, 5, 1_079), Some(Appended::Success));
        assert_eq!(answer(1, 5, 1_080), None, "the library must receive a heartbeat itself");
        assert_eq!((answer(1, 6, 1_001), answer(2, 5, 1_001)), (None, None), "other contents");
        accepted.note(accepted.votes(), heartbeat(1, 5), Appended::Conflict, at);
        assert_eq!(answer(1, 5, 1_001), None, "the library refused it");
    }

    #[test]
    fn a_follower_repeats_no_answer_from_before_a_vote() {
        let accepted = AcceptedHeartbeat::default();
        let repeat_period = Duration::from_millis(80);
        let at = Time::from_ms(1_000);
        accepted.note(accepted.votes(), heartbeat(1, 5), Appended::Success, at);
        let in_flight = accepted.votes();
        accepted.forget();
        assert_eq!(accepted.answer(&heartbeat(1, 5), at, repeat_period), None);
        accepted.note(in_flight, heartbeat(1, 5), Appended::Success, at);
        assert_eq!(
            accepted.answer(&heartbeat(1, 5), at, repeat_period),
            None,
            "asked before the vote"
        );
    }

    #[tokio::test]
    async fn a_quorums_answers_count_from_the_send_time_and_only_in_their_term() {
        let identity = Identity { cluster: 1, lineage: 1, node: NodeId(1), nonce: 1, key: None };
        let repeats = RepeatedHeartbeats::new(Transport::new(identity), ShardId(1));
        let voters: Vec<NodeId> = (1..=5).map(NodeId).collect();
        let ballot = heartbeat(3, 9).ballot;
        let start = Instant::now();
        let sent = |ms| start + Duration::from_millis(ms);
        for (node, ms) in [(2, 10), (3, 20), (4, 30)] {
            repeats.note(NodeId(node), heartbeat(3, 9));
            repeats.answered(NodeId(node), ballot, sent(ms));
        }
        assert_eq!(repeats.acked(ballot, &voters), Some(sent(20)), "the second of four others");
        assert_eq!(repeats.acked(ballot, &voters[..3]), Some(sent(20)));
        assert_eq!(repeats.acked(ballot, &voters[..1]), None, "there is no other voter");
        repeats.answered(NodeId(4), ballot, sent(5));
        assert_eq!(repeats.acked(ballot, &voters), Some(sent(20)), "a late answer changes nothing");
        repeats.note(NodeId(4), heartbeat(4, 9));
        assert_eq!(repeats.acked(ballot, &voters), Some(sent(10)));
        assert_eq!(repeats.acked(heartbeat(4, 9).ballot, &voters), None, "another term");
    }

    #[test]
    fn voters_refuse_others_for_a_lease_after_the_last_repetition() {
        for timing in [
            Timing::default(),
            Timing {
                election_min_ms: 1000,
                election_max_ms: 1500,
                lease_ms: 1000,
                ..Timing::default()
            },
            Timing { lease_ms: 400, ..Timing::default() },
        ] {
            let repeat_ms = repeat_period(&timing).as_millis() as u64;
            assert!(2 * repeat_ms + timing.lease_ms <= timing.election_max_ms, "{timing:?}");
        }
    }
}
