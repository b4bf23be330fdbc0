//! The task that commits a shard's transactions, many in one log entry.
//!
//! [`super::group_commit`] decides when an entry is written. This file receives requests, writes
//! entries, and answers every request of an entry.

#![expect(clippy::disallowed_methods, reason = "stamps entries, and waits")]

use super::group_commit::{GroupCommit, GroupLimits, Weight};
use crate::batch::{LARGE_TRANSACTION_BYTES_MAX, Transactions, batch_header};
use crate::host::clock::{boot_now, wall_ms};
use crate::mutant::{self, Mutant};
use crate::net::connection::Responder;
use crate::net::messages::{NotServed, Response};
use crate::net::refusal_counts::RefusalCounts;
use crate::payload::Payload;
use crate::payload::Reply;
use crate::raft::WriteError;
use crate::shard::Shard;
use crate::transaction::Outcome;
use crate::types::{LogIndex, NodeId, Term};
use core::sync::atomic::Ordering;
use core::time::Duration;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rkyv::util::AlignedVec;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

/// Requests that may wait for a shard's group commit.
pub(crate) const REQUESTS_MAX: usize = 4096;

/// A request to commit transactions.
pub(crate) struct CommitRequest {
    pub(crate) transactions: Transactions,
    pub(crate) route: Route,
}

/// The receiver of the outcomes.
pub(crate) enum Route {
    Local(oneshot::Sender<Result<Vec<Outcome>, NotServed>>),
    Remote(NodeId, Responder),
}

impl Route {
    fn answer(self, result: Result<Vec<Outcome>, NotServed>) {
        match self {
            // The caller may have stopped waiting.
            Self::Local(sender) => drop(sender.send(result)),
            Self::Remote(_, answer) => answer.send(&match result {
                Ok(outcomes) => Response::Outcomes(outcomes),
                Err(reason) => Response::NotServed(reason),
            }),
        }
    }

    /// Answers with a refusal. Refusals to other nodes are counted where they are sent.
    fn refuse(self, reason: NotServed, counts: &RefusalCounts) {
        if matches!(self, Self::Local(_)) {
            counts.count(reason);
        }
        self.answer(Err(reason));
    }
}

impl CommitRequest {
    /// Answers that the transactions will not be committed.
    pub(crate) fn refuse(self, reason: NotServed, counts: &RefusalCounts) {
        self.route.refuse(reason, counts);
    }

    fn weight(&self) -> Weight {
        Weight { units: self.transactions.len(), bytes: self.transactions.bytes().len() }
    }
}

impl Shard {
    /// Runs the second task: group commit.
    pub(crate) async fn commit_loop(self: Arc<Self>, mut received: mpsc::Receiver<CommitRequest>) {
        let mut group =
            GroupCommit::new(GroupLimits::default()).with_single_bytes(LARGE_TRANSACTION_BYTES_MAX);
        let mut in_flight = FuturesUnordered::new();
        let mut arrived = Vec::new();
        loop {
            let linger = group.ripe_at().map(|at| Duration::from_nanos(at.since_ns(boot_now())));
            tokio::select! {
                biased;
                Some(()) = in_flight.next(), if !in_flight.is_empty() => group.done(),
                count = received.recv_many(&mut arrived, REQUESTS_MAX) => {
                    if count == 0 {
                        return;
                    }
                }
                () = sleep(linger.unwrap_or_default()), if linger.is_some() => {}
            }
            let now = boot_now();
            for request in arrived.drain(..) {
                let weight = request.weight();
                if let Err(request) = group.offer(now, weight, request) {
                    request.refuse(NotServed::Busy, &self.parts.refusals);
                }
            }
            while let Some(batch) = group.take(now) {
                in_flight.push(self.commit(batch));
            }
            self.backlog.store(group.waiting_units(), Ordering::Relaxed);
        }
    }

    /// Writes one entry and answers all its requests.
    async fn commit(&self, requests: Vec<CommitRequest>) {
        let count = requests.iter().map(|request| request.transactions.len()).sum();
        let term = self.replica.leading().map_or(Term(0), |leading| leading.term);
        let time_ms = self.replica.time().stamp(term, boot_now(), wall_ms());
        let header = batch_header(time_ms, 0, count);
        let bytes =
            requests.iter().map(|request| request.transactions.bytes().len()).sum::<usize>();
        let mut payload = AlignedVec::with_capacity(header.len() + bytes);
        payload.extend_from_slice(&header);
        let mut routes = Vec::with_capacity(requests.len());
        for CommitRequest { transactions, route } in requests {
            payload.extend_from_slice(transactions.bytes());
            routes.push((transactions.len(), route));
        }
        if mutant::is(Mutant::AnswersBeforeQuorum) {
            let next = LogIndex(self.replica.last_log().map_or(0, |at| at.index) + 1);
            for (count, route) in routes.drain(..) {
                route.answer(Ok(vec![Outcome::Committed(next); count]));
            }
        }
        let payload = Payload(Arc::new(payload));
        // Followers would refuse an entry that the machine does not accept, and it would never
        // commit.
        let result = match self.replica.check(&payload) {
            Ok(()) => self.replica.write(payload).await,
            Err(error) => {
                tracing::error!(shard = %self.id, %error, "dropped an invalid batch");
                Err(WriteError::Malformed)
            }
        };
        let refusal = match result {
            Ok(Reply::Outcomes(outcomes)) if outcomes.len() == count => {
                let mut outcomes = outcomes.into_iter();
                for (count, route) in routes {
                    if let (Route::Remote(from, _), Some(reads)) = (&route, &self.replica.reads) {
                        reads.report_early(*from);
                    }
                    route.answer(Ok(outcomes.by_ref().take(count).collect()));
                }
                return;
            }
            Ok(_) => NotServed::Malformed,
            Err(WriteError::NotLeader(leader)) => {
                NotServed::NotOwner(leader.map_or(0, |leader| leader.0))
            }
            Err(WriteError::Unknown) => NotServed::Unknown,
            Err(WriteError::Malformed) => NotServed::Malformed,
            Err(WriteError::Stopped) => NotServed::Stopped,
            Err(WriteError::DiskFull) => NotServed::DiskFull,
        };
        for (_, route) in routes {
            route.refuse(refusal, &self.parts.refusals);
        }
    }
}
