//! Replaces an owner after its process has ended, without waiting for an election timeout.
//!
//! When a process dies, its connections break and its peers notice within a millisecond. A broken
//! connection proves nothing: the owner may still run and serve reads until its lease is over. So a
//! follower first waits until that lease has ended by its own clock. Then it asks the other voters
//! whether they have heard nothing for as long. Only then it stands for election, with a vote
//! request that states the reason. Each voter checks its own clock before it votes, and accepts
//! nothing from the old owner meanwhile ([`crate::raft::Replica`]). So everything that a quorum
//! acknowledged was sent at least a lease ago, and the old owner's lease is over (promise P2). A
//! silent owner with working connections is not replaced here.
//!
//! Followers stand for election one after the other, in the order of their ids, to avoid split
//! votes. After a split vote they retry with growing pauses.

#![expect(clippy::disallowed_methods, reason = "waits")]

use crate::consensus::{Role, ShardStatus};
use crate::host::clock::boot_now;
use crate::net::messages::{AskVote, Ballot, Request, Response};
use crate::net::transport::Transport;
use crate::shard::Shard;
use crate::types::{NodeId, Time};
use core::time::Duration;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::sync::Arc;
use tokio::time::sleep;

/// Delay between the candidacies of two followers.
const STAGGER_MS: u64 = 6;
/// Delay between two attempts, if another voter has heard the owner more recently.
const RETRY: Duration = Duration::from_millis(2);
/// Delay before the first retry after a split vote.
const SPLIT_RETRY: Duration = Duration::from_millis(15);
const SPLIT_RETRY_MAX: Duration = Duration::from_millis(500);
/// Timeout for another voter's response.
const TIMEOUT: Duration = Duration::from_millis(50);
/// Delay while there is nothing to do. Events end it early.
const IDLE: Duration = Duration::from_secs(3600);

/// An owner with a broken connection, as a follower sees it.
struct LostOwner {
    status: ShardStatus,
    leader: NodeId,
    /// Earliest time for this follower's candidacy: the owner's lease is over.
    due: Time,
}

impl Shard {
    /// Runs for the lifetime of the shard.
    pub(crate) async fn failover_loop(self: Arc<Self>, transport: Arc<Transport>) {
        let mut connections = transport.connection_changes();
        let mut split_retry = SPLIT_RETRY;
        loop {
            let moved = self.moved.notified();
            let status = self.status();
            let wait = if is_split(&status) {
                let rank = self.rank(&status, None);
                sleep(split_retry * (rank as u32 + 1)).await;
                split_retry = (split_retry * 2).min(SPLIT_RETRY_MAX);
                if is_split(&self.status()) {
                    self.replica.elect().await;
                }
                RETRY
            } else {
                split_retry = SPLIT_RETRY;
                match self.find_lost_owner(&transport, status) {
                    None => IDLE,
                    Some(lost) => self.try_replace_owner(&transport, lost).await,
                }
            };
            tokio::select! {
                () = moved => {}
                changed = connections.changed() => if changed.is_err() { return },
                () = sleep(wait) => {}
            }
        }
    }

    fn find_lost_owner(&self, transport: &Transport, status: ShardStatus) -> Option<LostOwner> {
        let leader = status.leader.filter(|leader| *leader != self.node)?;
        let follows =
            status.role == Role::Follower && status.voters.contains(&self.node) && !status.changing;
        let may = self.has_part() && !self.is_on_probation() && !self.replica.disk_is_full();
        if !follows || !may || transport.connection(leader).is_some() {
            return None;
        }
        let turn = STAGGER_MS * self.rank(&status, Some(leader)) as u64;
        let due = self.replica.leader_lease_end().plus_ms(turn);
        Some(LostOwner { status, leader, due })
    }

    /// Returns the number of voters that stand for election before this one.
    fn rank(&self, status: &ShardStatus, gone: Option<NodeId>) -> usize {
        status.voters.iter().filter(|id| **id < self.node && Some(**id) != gone).count()
    }

    /// Stands for election if it is time and a quorum agrees. Returns the delay until the next
    /// check.
    async fn try_replace_owner(&self, transport: &Transport, lost: LostOwner) -> Duration {
        let left = lost.due.since_ns(boot_now());
        if left > 0 {
            return Duration::from_nanos(left);
        }
        if self.quorum_agrees(transport, &lost).await {
            let leader = transport.names.label(lost.leader);
            tracing::info!(shard = %self.id, %leader, "stands for election: the leader is lost");
            self.replica.replace_leader(lost.status.term, lost.leader).await;
            return SPLIT_RETRY;
        }
        RETRY
    }

    /// Asks the other voters. Returns whether a quorum, including this node, would elect this one
    /// now.
    async fn quorum_agrees(&self, transport: &Transport, lost: &LostOwner) -> bool {
        let LostOwner { status, leader, .. } = lost;
        let ballot = Ballot { term: status.term.0 + 1, node: self.node.0, committed: false };
        let last_log = self.replica.last_log();
        let ask = AskVote { ballot, last_log, transfer: true, pre: true, orphaned: true };
        let request = Request::Vote(self.id, ask);
        let others = status.voters.iter().filter(|id| **id != self.node && *id != leader);
        let asked = others.map(|id| transport.call(*id, &request, TIMEOUT));
        let mut answers: FuturesUnordered<_> = asked.collect();
        let mut agree = 1;
        while agree * 2 <= status.voters.len() {
            match answers.next().await {
                Some(Ok(Response::Vote(voted))) => agree += usize::from(voted.granted),
                Some(_) => {}
                None => return false,
            }
        }
        true
    }
}

/// Returns whether an election ended without a winner.
fn is_split(status: &ShardStatus) -> bool {
    status.role == Role::Candidate && status.leader.is_none() && status.voters.len() > 1
}
