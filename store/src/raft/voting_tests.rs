//! Tests votes for the replacement of a lost owner, and the refusal of that owner's appends.

use super::*;
use crate::consensus::Compaction;
use crate::flow::machine::{Machine, SnapshotBegun, SnapshotError};
use crate::net::messages::{AskVote, Ballot, EntryBody, LogEntry, Members, Position};
use crate::net::transport::Identity;

/// A machine without state.
struct Empty;

impl Machine for Empty {
    fn check(_: &[u8]) -> Result<(), PayloadError> {
        Ok(())
    }

    fn apply(&mut self, _: LogIndex, _: &[u8]) -> Reply {
        Reply::None
    }

    fn begin_snapshot(&mut self) -> SnapshotBegun {
        SnapshotBegun::Whole(Vec::new())
    }

    fn install(&mut self, _: &[u8]) -> Result<(), SnapshotError> {
        Ok(())
    }

    fn state_hash(&self) -> u64 {
        0
    }
}

pub(super) const OWNER: u64 = 1;
pub(super) const VOTER: NodeId = NodeId(2);
const CANDIDATE: u64 = 3;
const END: Position = Position { term: 1, index: 0 };

/// Returns a voter that has just accepted an append of its owner.
pub(super) async fn voter(lease_ms: u64) -> Replica {
    voter_of(group(), lease_ms).await
}

/// Returns such a voter in another group.
pub(super) async fn voter_of(members: Members, lease_ms: u64) -> Replica {
    let timing = Timing {
        heartbeat_ms: 1,
        // Long timeouts, so that the library's own timer has no effect in these tests.
        election_min_ms: 50_000,
        election_max_ms: 60_000,
        lease_ms,
        lease_margin_ms: 0,
    };
    let setup = ReplicaSetup {
        shard: ShardId(1),
        node: VOTER,
        timing,
        seed: 1,
        compaction: Compaction::default(),
        machine: Box::new(Empty),
        check: Empty::check,
        files: None,
    };
    let identity = Identity { cluster: 1, lineage: 1, node: VOTER, nonce: 1, key: None };
    let replica = Replica::start(setup, Transport::new(identity)).await.unwrap();
    assert_eq!(replica.append(append_of(members)).await, Ok(Appended::Success));
    replica
}

fn group() -> Members {
    let nodes = vec![OWNER, VOTER.0, CANDIDATE];
    Members { configs: vec![nodes.clone()], nodes }
}

pub(super) fn append() -> Append {
    append_of(group())
}

fn append_of(members: Members) -> Append {
    Append {
        ballot: Ballot { term: 1, node: OWNER, committed: true },
        prev: None,
        entries: vec![LogEntry { at: END, body: EntryBody::Members(members) }],
        commit: None,
    }
}

fn ask(pre: bool, orphaned: bool) -> AskVote {
    let ballot = Ballot { term: 2, node: CANDIDATE, committed: false };
    AskVote { ballot, last_log: Some(END), transfer: true, pre, orphaned }
}

async fn votes(replica: &Replica, ask: AskVote) -> bool {
    replica.vote(ask).await.unwrap().granted
}

#[tokio::test]
async fn a_replica_starts_without_elections_so_that_none_precedes_its_probation() {
    let replica = voter(3).await;
    assert!(!replica.raft.runtime_config().is_elect_enabled());
    replica.stop().await;
}

#[tokio::test]
async fn a_voter_that_has_just_heard_its_owner_refuses_to_replace_it() {
    let replica = voter(60_000).await;
    assert!(!votes(&replica, ask(true, true)).await);
    assert!(!votes(&replica, ask(false, true)).await);
    replica.replace_leader(Term(1), NodeId(OWNER)).await;
    assert_eq!(replica.append(append()).await, Ok(Appended::Success), "after its own candidacy");
    // An owner that hands over has let its lease expire first.
    assert!(votes(&replica, ask(false, false)).await);
    replica.stop().await;
}

#[tokio::test]
async fn a_voter_replaces_its_owner_after_the_lease_and_only_by_an_up_to_date_candidate() {
    let replica = voter(3).await;
    while !votes(&replica, ask(true, true)).await {
        tokio::task::yield_now().await;
    }
    assert!(!votes(&replica, AskVote { last_log: None, ..ask(true, true) }).await);
    assert!(votes(&replica, ask(false, true)).await);
    // The old owner returns too late.
    assert!(matches!(replica.append(append()).await, Ok(Appended::Newer(_))));
    replica.stop().await;
}

#[tokio::test]
async fn a_replaced_owner_gets_no_repeated_answer() {
    let replica = voter(3).await;
    let heartbeat = || Append { prev: Some(END), entries: vec![], ..append() };
    for _ in 0..2 {
        assert_eq!(replica.append(heartbeat()).await, Ok(Appended::Success));
    }
    while !votes(&replica, ask(false, true)).await {
        tokio::task::yield_now().await;
    }
    assert!(matches!(replica.append(heartbeat()).await, Ok(Appended::Newer(_))));
    replica.stop().await;
}

#[tokio::test]
async fn appends_of_an_owner_are_refused_during_a_vote_on_its_replacement() {
    let replica = voter(60_000).await;
    replica.fence(1);
    assert_eq!(replica.append(append()).await, Err(NotServed::Busy));
    replica.fence(0);
    assert_eq!(replica.append(append()).await, Ok(Appended::Success));
    replica.stop().await;
}
