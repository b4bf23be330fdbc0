//! Answers requests of other nodes and of clients.
//!
//! Requests are handled on the connections' tasks in the order of arrival. Long work continues in a
//! task of its own. An append reaches its group before the next request of the connection is
//! handled, so appends keep their order.

#![expect(clippy::disallowed_methods, reason = "starts the tasks that answer")]

use super::driver::AppHandler;
use crate::large::LargeRequest;
use crate::link::rdma::card_room::CardRoom;
use crate::net::connection::{Caller, Responder, Serve};
use crate::net::messages::{Appended, Ballot, NotServed, Request, Response};
use crate::net::node_names::NodeNames;
use crate::net::refusal_counts::RefusalReason;
use crate::net::replica_lease::{Answer, Question};
use crate::net::ways;
use crate::payload::Payload;
use crate::raft::WriteError;
use crate::shard::Shard;
use crate::shard::committer::{CommitRequest, Route};
use crate::types::{NodeId, ShardId};
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;

type PendingResponse = Pin<Box<dyn Future<Output = Result<Response, NotServed>> + Send>>;

/// Answers requests for all shards of this node.
pub(crate) struct Server {
    pub(crate) shards: Arc<BTreeMap<ShardId, Arc<Shard>>>,
    pub(crate) app: Arc<dyn AppHandler>,
    pub(crate) cards: Arc<CardRoom>,
    pub(crate) names: Arc<NodeNames>,
    pub(crate) grants_replica_leases: bool,
}

impl Serve for Server {
    fn serve(&self, from: Caller, request: Request, answer: Responder) {
        if let Request::App(bytes) = request {
            let node = match from {
                Caller::Node(node) => Some(node),
                Caller::Client => None,
            };
            if let Some(shard) = node.and_then(|_| ways::read_question(&bytes)) {
                let lease = self.shards.get(&shard).and_then(|shard| shard.lease_ways());
                answer.send(&Response::App(lease.map_or_else(Vec::new, |lease| lease.encode())));
                return;
            }
            let follower = node.filter(|_| self.grants_replica_leases);
            if let Some((node, (shard, question))) = follower.zip(Question::decode(&bytes)) {
                let given = self.shards.get(&shard).and_then(|it| it.replica_lease(node, question));
                return answer.send(&Response::App(given.unwrap_or(Answer::NotNow).encode()));
            }
            if node.is_some() && ways::read_connection(&bytes).is_some() {
                tokio::spawn(accept_card(self.cards.clone(), bytes, answer));
                return;
            }
            if let Some((shard, request)) = node.and_then(|_| LargeRequest::decode(&bytes)) {
                let shard = self.shards.get(&shard).cloned();
                return proceed(Box::pin(load_large(shard, request)), answer, None);
            }
            let handled = self.app.handle(node, bytes);
            let app = self.app.clone();
            tokio::spawn(async move {
                answer.send_answer(handled.await, move |it| app.refusal_in_place_of(it)).await;
            });
            return;
        }
        let Caller::Node(from) = from else {
            answer.refuse(RefusalReason::ClientMayNot);
            return;
        };
        let ballot = ballot_of(&request).copied();
        if ballot.is_some_and(|ballot| ballot.node != from.0) {
            let shard = shard_of(&request).map(tracing::field::display);
            let from = self.names.label(from);
            tracing::warn!(%from, shard, "refused a request in the name of another node");
            answer.refuse(RefusalReason::ForeignVoice);
            return;
        }
        match self.shard_request(from, request, answer) {
            Err((reason, answer)) => answer.send(&Response::NotServed(reason)),
            Ok(None) => {}
            Ok(Some((response, answer))) => proceed(response, answer, ballot),
        }
    }
}

async fn load_large(
    shard: Option<Arc<Shard>>,
    request: LargeRequest,
) -> Result<Response, NotServed> {
    let answer = shard.ok_or(NotServed::NoSuchShard)?.load_large(&request).await?;
    Ok(Response::App(answer.encode()))
}

/// Lets the network card of another node read this node's memory, as long as the connection.
async fn accept_card(cards: Arc<CardRoom>, question: Vec<u8>, answer: Responder) {
    let Some((number, message)) = ways::read_connection(&question) else { return };
    let accepted = cards.accept(message.to_vec()).await.map_err(|error| error.0);
    let accepted = accepted.and_then(|(card, message)| {
        let has_room = answer.keep_card(number, card);
        has_room.then_some(message).ok_or_else(|| "too many cards are connected".to_owned())
    });
    let connected = ways::connected(accepted.as_deref().map_err(|reason| &**reason));
    answer.send(&Response::App(connected));
}

/// Polls once to keep the order, and continues in a new task if the answer is not ready.
fn proceed(mut response: PendingResponse, answer: Responder, ballot: Option<Ballot>) {
    let respond = move |answer: Responder, result: Result<Response, NotServed>| {
        let response = result.unwrap_or_else(Response::NotServed);
        if ballot.is_some_and(|ballot| is_stale(ballot, &response)) {
            answer.count(RefusalReason::StaleTerm);
        }
        answer.send(&response);
    };
    match response.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => respond(answer, result),
        Poll::Pending => {
            tokio::spawn(async move { respond(answer, response.await) });
        }
    }
}

/// Returns whether the response tells the sender that its term is outdated.
fn is_stale(asked: Ballot, response: &Response) -> bool {
    match response {
        Response::Append(Appended::Newer(ballot)) | Response::Snapshot(Some(ballot)) => {
            ballot.term > asked.term
        }
        Response::Vote(voted) => voted.ballot.term > asked.term,
        _ => false,
    }
}

type Accepted = Result<Option<(PendingResponse, Responder)>, (NotServed, Responder)>;

impl Server {
    fn shard_request(&self, from: NodeId, request: Request, answer: Responder) -> Accepted {
        let Some(shard) = shard_of(&request).and_then(|id| self.shards.get(&id)).cloned() else {
            return Err((NotServed::NoSuchShard, answer));
        };
        if ballot_of(&request).is_some() && shard.replica.absent.contains(from) {
            return Err((NotServed::NoSuchShard, answer));
        }
        if ballot_of(&request).is_some() && shard.is_on_probation() {
            return Err((NotServed::Busy, answer));
        }
        let response: PendingResponse = match request {
            Request::Append(_, append) => {
                Box::pin(async move { shard.replica.append(append).await.map(Response::Append) })
            }
            Request::Vote(_, ask) => {
                Box::pin(async move { shard.replica.vote(ask).await.map(Response::Vote) })
            }
            Request::Snapshot(_, chunk) => {
                let sender = self.names.label(from);
                Box::pin(async move {
                    shard.replica.snapshot(from, &sender, chunk).await.map(Response::Snapshot)
                })
            }
            Request::HandOver(_, ask) => {
                // The response to a hand-over does not contain the term.
                if ask.ballot.term < shard.status().term.0 {
                    answer.count(RefusalReason::StaleTerm);
                }
                Box::pin(async move { shard.replica.hand_over(ask).await.map(Response::HandOver) })
            }
            Request::Propose(_, payload) => Box::pin(propose(shard, payload)),
            Request::Transactions(_, transactions) => {
                let wait = shard.wait_for_writes(transactions.slots());
                let ask = CommitRequest { transactions, route: Route::Remote(from, answer) };
                after(wait, shard, |shard| shard.submit(ask));
                return Ok(None);
            }
            Request::ReadLease(_) => {
                answer.send(&shard.grant());
                return Ok(None);
            }
            Request::Reads(_, keys) => {
                let wait = shard.wait_for_reads(keys.iter().map(|(slot, _)| *slot));
                after(wait, shard, move |shard| answer.send(&shard.read_for_others(&keys)));
                return Ok(None);
            }
            Request::Seen(_, notes) => {
                answer.send(&shard.note_seen(&notes));
                return Ok(None);
            }
            Request::CanLead(_) => {
                let can_lead = !shard.replica.disk_is_full() && !shard.is_on_probation();
                answer.send(&Response::CanLead(can_lead));
                return Ok(None);
            }
            Request::App(_) => return Err((NotServed::Malformed, answer)),
        };
        Ok(Some((response, answer)))
    }
}

/// Calls `act` at once, or after the given wait.
fn after(
    wait: Option<BoxFuture<'static, ()>>,
    shard: Arc<Shard>,
    act: impl FnOnce(&Shard) + Send + 'static,
) {
    match wait {
        None => act(&shard),
        Some(wait) => {
            tokio::spawn(async move {
                wait.await;
                act(&shard);
            });
        }
    }
}

async fn propose(shard: Arc<Shard>, payload: Vec<u8>) -> Result<Response, NotServed> {
    match shard.write(Payload::copy_of(&payload)).await {
        Ok(reply) => Ok(Response::Proposed(reply.into())),
        Err(WriteError::NotLeader(leader)) => {
            Err(NotServed::NotOwner(leader.map_or(0, |leader| leader.0)))
        }
        Err(WriteError::Unknown) => Err(NotServed::Unknown),
        Err(WriteError::Malformed) => Err(NotServed::Malformed),
        Err(WriteError::Stopped) => Err(NotServed::Stopped),
        Err(WriteError::DiskFull) => Err(NotServed::DiskFull),
    }
}

fn shard_of(request: &Request) -> Option<ShardId> {
    match request {
        Request::Vote(shard, _)
        | Request::Append(shard, _)
        | Request::Snapshot(shard, _)
        | Request::HandOver(shard, _)
        | Request::Propose(shard, _)
        | Request::Transactions(shard, _)
        | Request::ReadLease(shard)
        | Request::Seen(shard, _)
        | Request::CanLead(shard)
        | Request::Reads(shard, _) => Some(*shard),
        Request::App(_) => None,
    }
}

fn ballot_of(request: &Request) -> Option<&Ballot> {
    match request {
        Request::Vote(_, ask) => Some(&ask.ballot),
        Request::Append(_, append) => Some(&append.ballot),
        Request::Snapshot(_, chunk) => Some(&chunk.ballot),
        Request::HandOver(_, ask) => Some(&ask.ballot),
        _ => None,
    }
}
