//! Voting and elections of a replica. They follow the library, except that a replacement is elected
//! sooner when the owner's process is gone and its lease is over (see [`crate::shard::failover`]).
//!
//! **Invariant:** A voter that has acknowledged a message of the owner votes for no other candidate
//! for one lease, unless the owner itself offers its leadership. Test:
//! `a_voter_that_has_just_heard_its_owner_refuses_to_replace_it`.
//!
//! **Invariant:** Before a vote that the library would refuse, a voter refuses the appends of the
//! old owner and then checks its own clock. Test:
//! `appends_of_an_owner_are_refused_during_a_vote_on_its_replacement`.
//!
//! **Invariant:** No node is forced to stand for election. It asks the voters first, or accepts an
//! offer of the leadership. A forced election would end the voters' refusal of other candidates,
//! which leases rely on, so `clippy.toml` forbids the library's call for it.

use super::{Replica, convert};
use crate::host::clock::boot_now;
use crate::net::messages::{AskVote, Ballot, NotServed, Position, Voted};
use crate::types::{NodeId, Term, Time};
use core::sync::atomic::{AtomicU64, Ordering};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use std::sync::Arc;

/// State that protects a leader's lease when this node votes for another candidate although the
/// library would still refuse (see [`crate::shard::failover`]).
///
/// The two atomics are not protected by a lock. An append first records the contact with the leader
/// and then checks the fence. A vote first sets the fence and then checks the last contact. So at
/// least one of them sees the other: everything acknowledged was received at least a lease before
/// the vote.
#[derive(Default)]
pub(super) struct Voting {
    /// When this node last received a message from a leader.
    pub(super) last_contact: AtomicU64,
    /// Appends of leaders of this term and earlier ones are refused.
    pub(super) fence: AtomicU64,
    /// The term of the last lost leader that this node stood for election to replace.
    pub(super) lost_leader_term: Arc<AtomicU64>,
    /// Locked during a decision, because each decision removes the fence at its end.
    turn: tokio::sync::Mutex<()>,
}

impl Replica {
    pub(crate) async fn vote(&self, ask: AskVote) -> Result<Voted, NotServed> {
        if !ask.orphaned {
            return self.vote_by_library(ask).await;
        }
        let _turn = self.voting.turn.lock().await;
        self.fence(ask.ballot.term.saturating_sub(1));
        let granted = match self.leads() || !self.leader_lease_is_over() {
            true => Ok(self.refusal()),
            false if ask.pre => Ok(Voted {
                granted: ask.last_log.map(|at| at.index) >= self.last_log().map(|at| at.index),
                ..self.refusal()
            }),
            false => self.vote_by_library(ask).await,
        };
        // Must happen before appends are accepted again (see [`super::repeated_heartbeats`]).
        self.accepted_heartbeat.forget();
        self.fence(0);
        granted
    }

    fn refusal(&self) -> Voted {
        let metrics = self.raft.server_metrics();
        let ballot = convert::ballot(&metrics.borrow_watched().vote);
        Voted { ballot, granted: false, last_log: None }
    }

    /// Refuses appends of leaders up to this term; 0 accepts all again.
    pub(super) fn fence(&self, term: u64) {
        self.voting.fence.store(term, Ordering::SeqCst);
    }

    /// Records a message from a leader. Fails if appends of its term are refused.
    pub(super) fn record_contact(&self, term: u64) -> Result<(), NotServed> {
        self.voting.last_contact.fetch_max(boot_now().0, Ordering::SeqCst);
        if self.voting.fence.load(Ordering::SeqCst) >= term {
            return Err(NotServed::Busy);
        }
        Ok(())
    }

    /// Returns when the lease of the last known leader is certainly over.
    pub(crate) fn leader_lease_end(&self) -> Time {
        Time(self.voting.last_contact.load(Ordering::SeqCst)).plus_ms(self.lease_ms)
    }

    /// Sends a heartbeat, if this node leads.
    pub(crate) async fn send_heartbeat(&self) {
        // An error means that the group has stopped.
        let _ = self.raft.trigger().heartbeat().await;
    }

    fn leader_lease_is_over(&self) -> bool {
        boot_now() >= self.leader_lease_end()
    }

    fn leads(&self) -> bool {
        self.raft.server_metrics().borrow_watched().state == ServerState::Leader
    }

    /// Returns the last position in this node's log.
    pub(crate) fn last_log(&self) -> Option<Position> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let at = |index| Position { term: metrics.current_term, index };
        metrics.last_log_index.map(at)
    }

    /// Stands for election to replace a leader that is gone, if its lease is over.
    pub(crate) async fn replace_leader(&self, term: Term, leader: NodeId) {
        let _turn = self.voting.turn.lock().await;
        self.fence(term.0);
        if self.leader_lease_is_over() {
            self.voting.lost_leader_term.store(term.0, Ordering::SeqCst);
            let gone = Ballot { term: term.0, node: leader.0, committed: true };
            let ask = TransferLeaderRequest::new(convert::vote(&gone), self.node.0, None);
            // An error means that another leader has made contact, or that the group has stopped.
            let _ = self.raft.handle_transfer_leader(ask).await;
        }
        self.accepted_heartbeat.forget();
        self.fence(0);
    }

    /// Starts an election after one without a winner, as the library's own timer does. It begins
    /// with a pre-vote, and does nothing while this node follows a leader.
    #[expect(clippy::disallowed_methods, reason = "not forced: with a round of pre-votes")]
    pub(crate) async fn elect(&self) {
        // An error means that the group has stopped.
        let _ = self.raft.trigger().elect(true).await;
    }

    /// Ends this node's leadership after an offer to `heir` that was never taken. The library
    /// accepts no writes until then. This node votes as if `heir` had stood for election.
    pub(crate) async fn give_way_to(&self, heir: NodeId) {
        let Some(leading) = self.leading() else { return };
        let ballot = Ballot { term: leading.term.0 + 1, node: heir.0, committed: false };
        let last_log = self.last_log();
        let ask = AskVote { ballot, last_log, transfer: true, pre: false, orphaned: false };
        // An error means that the group has stopped.
        let _ = self.vote_by_library(ask).await;
    }

    async fn vote_by_library(&self, ask: AskVote) -> Result<Voted, NotServed> {
        let own = self.raft.server_metrics().borrow_watched().vote;
        let request = convert::vote_request(&ask, own);
        let answer = if ask.pre {
            self.raft.pre_vote(request).await
        } else {
            // The library may answer appends before it answers this vote.
            self.accepted_heartbeat.forget();
            let answer = self.raft.vote(request).await;
            self.accepted_heartbeat.forget();
            answer
        };
        answer.map(|answer| convert::voted(&answer)).map_err(|_| NotServed::Stopped)
    }
}
