//! Tests appends over TCP to a follower that answers when the test lets it.

#![expect(clippy::disallowed_methods, reason = "tests own sockets")]

use super::*;
use crate::net::connection::{Caller, Responder, Serve};
use crate::net::transport::Identity;
use futures::{poll, stream};
use openraft::entry::RaftEntry;
use std::net::TcpListener;
use tokio::sync::mpsc;

const SHARD: ShardId = ShardId(1);
const TERM: u64 = 3;
/// Far longer than any step takes. Only a hang reaches this limit.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Passes appends to the test, which answers them. Other messages are answered at once.
struct Follower(mpsc::UnboundedSender<(u64, Responder)>);

impl Serve for Follower {
    fn serve(&self, _: Caller, request: Request, answer: Responder) {
        match request {
            Request::Append(_, append) => {
                let first = append.entries.first().map_or(u64::MAX, |entry| entry.at.index);
                self.0.send((first, answer)).unwrap();
            }
            _ => answer.send(&Response::App(Vec::new())),
        }
    }
}

fn node(id: u64, serve: &Arc<Follower>) -> (Arc<Transport>, std::net::SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let identity = Identity { cluster: 1, lineage: 2, node: NodeId(id), nonce: id, key: None };
    let transport = Transport::new(identity);
    let serve: std::sync::Weak<Follower> = Arc::downgrade(serve);
    drop(transport.run(Box::new(listener), serve).unwrap());
    (transport, address)
}

fn append(index: u64) -> AppendEntriesRequest<Types> {
    let leader = crate::net::messages::Ballot { term: TERM, node: 1, committed: true };
    let at = |index| convert::log_id(crate::net::messages::Position { term: TERM, index });
    AppendEntriesRequest {
        vote: convert::vote(&leader),
        prev_log_id: index.checked_sub(1).map(at),
        entries: vec![openraft::alias::EntryOf::<Types>::new_blank(at(index))],
        leader_commit: None,
    }
}

#[tokio::test]
async fn two_appends_are_in_flight_and_the_next_waits_for_an_answer() {
    let (sender, mut arrived) = mpsc::unbounded_channel();
    let follower = Arc::new(Follower(sender));
    let (leader, at_leader) = node(1, &follower);
    let (other, at_other) = node(2, &follower);
    leader.set_peers(&[(NodeId(2), at_other)]);
    other.set_peers(&[(NodeId(1), at_leader)]);
    let connected = async {
        while leader.connection(NodeId(2)).is_none() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, connected).await.unwrap();

    let transport = leader.clone();
    let timing = Timing::default();
    let node = NodeId(1);
    let target = NodeId(2);
    let lost_leader_term = Arc::default();
    let is_paused = Arc::default();
    let shard = SHARD;
    let full = FullMembers::default();
    let absent = LostMembers::default();
    let repeats = RepeatedHeartbeats::new(transport.clone(), shard);
    let mut client = PeerClient {
        reads: None,
        transport,
        repeats,
        shard,
        node,
        target,
        timing,
        lost_leader_term,
        is_paused,
        full,
        absent,
    };
    let appends = stream::iter((0..4).map(append));
    let mut answers = client.stream_append(appends, RPCOption::new(TIMEOUT)).await.unwrap();
    let mut in_flight = std::collections::VecDeque::new();
    for index in 0..4 {
        assert!(poll!(answers.next()).is_pending(), "the follower has not answered yet");
        // The connection keeps the order, so earlier appends have arrived when this call returns.
        leader.call(NodeId(2), &Request::App(vec![1]), TIMEOUT).await.unwrap();
        while let Ok(append) = arrived.try_recv() {
            in_flight.push_back(append);
        }
        assert_eq!(in_flight.len() as u64, (4 - index).min(2), "before the answer to {index}");
        let (first, answer) = in_flight.pop_front().unwrap();
        assert_eq!(first, index);
        answer.send(&Response::Append(Appended::Success));
        let item = tokio::time::timeout(TIMEOUT, answers.next()).await.unwrap();
        assert!(matches!(item, Some(Ok(_))), "{item:?}");
    }
    assert!(answers.next().await.is_none());
    drop(answers);
    leader.stop();
    other.stop();
}
