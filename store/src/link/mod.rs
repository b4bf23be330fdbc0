//! The connection between packet threads and the store: bounded queues in both directions.
//!
//! The thread's side ([`PipeLink`]) never waits, locks or allocates, with two exceptions. It takes
//! a lock and a new path when a shard's read lease comes from a new owner. It allocates a buffer
//! when more transactions of a size are in flight than ever before.
//!
//! The store's side (`run_link`) takes all queued requests at once. Transactions of one shard go
//! into one message, or directly into the group commit if this node owns the shard. Reads go into
//! another message. Requests that one shard has redirected to another are sent separately, because
//! they may have to wait there. If the owner is unknown, has changed or has failed, a request is
//! retried under the same id until its deadline. Its completion then says that the outcome is
//! unknown.
//!
//! Every accepted request gets exactly one completion. Its place in the completion queue is
//! reserved when the request is accepted.

mod grant_loop;
mod large;
pub mod late_reads;
mod note_backlog;
pub mod owner_reads;
mod pipe_link;
pub(crate) mod queues;
pub mod rdma;
pub mod remote_read;
mod replica_loop;
pub(crate) mod seen_notes;
pub mod slot_map;

use crate::Entry;
use crate::consensus::CallError;
use crate::host::clock::boot_now;
use crate::host::doorbell::Doorbell;
use crate::large::LargeAnswer;
use crate::net::connection::Pending;
use crate::net::messages::{
    KEYS_MAX, NotServed, Reading, Request, Response, TRANSACTIONS_MAX, Transactions,
};
use crate::net::transport::Transport;
use crate::shard::committer::{CommitRequest, Route};
pub use crate::shard::read_grants::ReadGrant;
use crate::shard::{Shard, ShardView};
use crate::transaction::{Outcome, Refusal};
use crate::types::{NodeId, ShardId, Time};
use core::time::Duration;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
pub use pipe_link::PipeLink;
use queues::{Queues, Read, Submit};
use rdma::card_room::CardRoom;
use slot_map::SlotMap;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

/// Requests of one link that may be in flight.
pub const LINK_CAPACITY: usize = 4096;

// A retry is recognised while the machine remembers the outcome of the first attempt. So no
// transaction is accepted that would make the shard forget an older one in flight.
const _: () = assert!(LINK_CAPACITY <= crate::limits::OUTCOMES_PER_CLIENT);

/// Delay between two attempts.
const RETRY: Duration = Duration::from_millis(2);
/// Delay between two attempts for requests that wait for the move of their slot, which is short.
const MOVE_RETRY: Duration = Duration::from_micros(500);
/// Bytes of transactions in one message, unless it has only one. They fit into a log entry.
const MESSAGE_BYTES_MAX: usize = 192 << 10;
/// Timeout for one attempt.
const ATTEMPT_NS: u64 = 500_000_000;

/// The link has no room for another request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("too many requests are in flight")]
pub struct LinkFull;

/// The completion of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkCompletion {
    /// The completion of a read.
    Read {
        /// The token of the request.
        token: u64,
        /// The entry or its absence, and the time until which it is valid. `None` if there was no
        /// response before the deadline.
        answer: Option<(Option<Entry>, Time)>,
    },
    /// The completion of a transaction.
    Transaction {
        /// The token of the request.
        token: u64,
        /// The outcome.
        outcome: Result<Outcome, Undecided>,
    },
}

/// A transaction had no response before its deadline. Whether it took effect is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Undecided {
    /// No owner answered.
    #[error("no owner has answered in time")]
    Silence,
    /// The last owner that answered has no room on its disk.
    #[error("the owner's disk is full")]
    DiskFull,
}

impl From<NotServed> for Undecided {
    fn from(refusal: NotServed) -> Self {
        if refusal == NotServed::DiskFull { Self::DiskFull } else { Self::Silence }
    }
}

/// The result of one attempt for a group of requests.
enum Attempt {
    Transactions(Vec<Submit>, Result<Vec<Outcome>, Undecided>),
    Reads(Vec<Read>, Option<(Vec<Reading>, Time)>),
    /// The token and the end of a load, which makes its own further attempts.
    Load(u64, Option<LargeAnswer>),
}

/// Everything that the store's side of links uses.
#[derive(Clone)]
pub(crate) struct LinkContext {
    pub(crate) node: NodeId,
    pub(crate) shards: Arc<BTreeMap<ShardId, Arc<Shard>>>,
    pub(crate) transport: Arc<Transport>,
    /// The shard of each slot, once the map is known.
    pub(crate) slots: Arc<OnceLock<SlotMap>>,
    pub(crate) cards: Arc<CardRoom>,
}

/// Requests of one link, by kind.
#[derive(Default)]
struct Requests {
    submits: Vec<Submit>,
    reads: Vec<Read>,
    /// Whether some of them wait only for the move of their slot.
    held: bool,
}

impl Requests {
    fn is_empty(&self) -> bool {
        self.submits.is_empty() && self.reads.is_empty()
    }

    fn append(&mut self, other: &mut Self) {
        self.submits.append(&mut other.submits);
        self.reads.append(&mut other.reads);
        other.held = false;
    }
}

/// Runs the store's side of a link until the thread's side is gone and no request is in flight.
pub(crate) async fn run_link(context: LinkContext, queues: Arc<Queues>, bell: Arc<Doorbell>) {
    let mut in_flight: FuturesUnordered<BoxFuture<'static, Attempt>> = FuturesUnordered::new();
    let mut fresh = Requests::default();
    let mut again = Requests::default();
    let mut again_at = Instant::now();
    let load_turns = Arc::new(large::LoadTurns::new());
    loop {
        let had_failures = !again.is_empty();
        tokio::select! {
            () = queues.wake.notified() => {}
            Some(attempt) = in_flight.next(), if !in_flight.is_empty() => {
                let slots = context.slots.get();
                finish(attempt, &queues, slots, &mut fresh, &mut again);
                while let Some(Some(attempt)) = in_flight.next().now_or_never() {
                    finish(attempt, &queues, slots, &mut fresh, &mut again);
                }
                bell.ring();
            }
            () = sleep_until(again_at), if had_failures => fresh.append(&mut again),
            () = context.slots_changed(), if had_failures => fresh.append(&mut again),
        }
        if !had_failures {
            again_at = Instant::now() + if again.held { MOVE_RETRY } else { RETRY };
        }
        fresh.submits.extend(core::iter::from_fn(|| queues.submits.pop()));
        fresh.reads.extend(core::iter::from_fn(|| queues.reads.pop()));
        if expire(&mut fresh, &queues) {
            bell.ring();
        }
        context.send(&mut fresh, &in_flight);
        while queues.used.pop().is_some() {}
        while let Some(load) = queues.loads.pop() {
            let context = context.clone();
            let turns = load_turns.clone();
            let loaded =
                async move { Attempt::Load(load.token, context.load(&load, &turns).await) };
            in_flight.push(Box::pin(loaded));
        }
        if Arc::strong_count(&queues) == 1 && in_flight.is_empty() && again.is_empty() {
            return;
        }
    }
}

/// Completes answered requests, and queues the others for a retry. Redirected requests are retried
/// at once. Failed requests, and those for a slot that has not arrived at its new shard yet, are
/// retried a little later.
fn finish(
    attempt: Attempt,
    queues: &Queues,
    slots: Option<&SlotMap>,
    fresh: &mut Requests,
    again: &mut Requests,
) {
    match attempt {
        Attempt::Transactions(group, Ok(outcomes)) if outcomes.len() == group.len() => {
            for (mut submit, outcome) in group.into_iter().zip(outcomes) {
                match (outcome, slots) {
                    (Outcome::Elsewhere(to), _) => {
                        (submit.shard, submit.redirected) = (to, true);
                        fresh.submits.push(submit);
                    }
                    (Outcome::Refused(Refusal::NotThisSlot), Some(slots)) => {
                        (submit.shard, submit.redirected) = (slots.shard_of(submit.slot), false);
                        again.submits.push(submit);
                        again.held = true;
                    }
                    (outcome, _) => queues.complete_submit(submit, Ok(outcome)),
                }
            }
        }
        Attempt::Transactions(group, attempt) => {
            let why = attempt.err().unwrap_or(Undecided::Silence);
            again.submits.extend(group.into_iter().map(|submit| Submit { why, ..submit }));
        }
        Attempt::Reads(group, Some((found, until))) if found.len() == group.len() => {
            for (mut read, found) in group.into_iter().zip(found) {
                let entry = match found {
                    Reading::Absent => None,
                    Reading::Found(found) => Some(Entry::from(found)),
                    Reading::NotHere(Some(to)) => {
                        (read.shard, read.redirected) = (to, true);
                        fresh.reads.push(read);
                        continue;
                    }
                    Reading::NotHere(None) => {
                        read.shard = slots.map_or(read.shard, |slots| slots.shard_of(read.slot));
                        read.redirected = false;
                        again.reads.push(read);
                        again.held = true;
                        continue;
                    }
                };
                queues.complete_read(read.token, Some((entry, until)));
            }
        }
        Attempt::Reads(group, _) => again.reads.extend(group),
        Attempt::Load(token, answer) => queues.complete_load(token, answer),
    }
}

/// Completes requests after their deadline. Returns whether there were any.
fn expire(requests: &mut Requests, queues: &Queues) -> bool {
    if requests.is_empty() {
        return false;
    }
    let now = boot_now();
    let mut any = false;
    for submit in requests.submits.extract_if(.., |submit| submit.deadline <= now) {
        let why = submit.why;
        queues.complete_submit(submit, Err(why));
        any = true;
    }
    for read in requests.reads.extract_if(.., |read| read.deadline <= now) {
        queues.complete_read(read.token, None);
        any = true;
    }
    any
}

/// Removes up to `limit` requests with the same destination from a list.
fn take_group<T, W: PartialEq>(
    list: &mut Vec<T>,
    way_of: impl Fn(&T) -> W,
    limit: usize,
) -> Vec<T> {
    let Some(way) = list.first().map(&way_of) else { return Vec::new() };
    if list.len() <= limit && list.iter().all(|item| way_of(item) == way) {
        return core::mem::take(list);
    }
    let mut left = limit;
    list.extract_if(.., |item| {
        let take = left > 0 && way_of(item) == way;
        left -= usize::from(take);
        take
    })
    .collect()
}

impl LinkContext {
    /// Waits until a slot has moved. Never returns if the slot map is unknown.
    async fn slots_changed(&self) {
        match self.slots.get() {
            Some(slots) => slots.changed().await,
            None => core::future::pending().await,
        }
    }

    fn send(
        &self,
        requests: &mut Requests,
        in_flight: &FuturesUnordered<BoxFuture<'static, Attempt>>,
    ) {
        let Requests { submits, reads, .. } = requests;
        while !submits.is_empty() {
            let way_of = |submit: &Submit| (submit.shard, submit.redirected);
            let way = way_of(&submits[0]);
            let mut bytes = 0;
            let same = submits.iter().filter(|submit| way_of(submit) == way).take(TRANSACTIONS_MAX);
            let fitting = same.take_while(|submit| {
                bytes += submit.encoded.len();
                bytes <= MESSAGE_BYTES_MAX
            });
            let count = fitting.count().max(1);
            let group = take_group(submits, way_of, count);
            in_flight.push(self.send_transactions(group));
        }
        while !reads.is_empty() {
            let group = take_group(reads, |read| (read.shard, read.redirected), KEYS_MAX);
            in_flight.push(self.send_reads(group));
        }
    }

    fn send_transactions(&self, group: Vec<Submit>) -> BoxFuture<'static, Attempt> {
        let Some(shard) = group.first().and_then(|submit| self.shards.get(&submit.shard)) else {
            return Box::pin(async { Attempt::Transactions(group, Err(Undecided::Silence)) });
        };
        let timeout = longest_timeout(group.iter().map(|submit| submit.deadline));
        let transactions = Transactions::join(group.iter().map(|submit| &*submit.encoded));
        let target = self.target(shard);
        if target == Some(self.node) {
            let (sender, receiver) = oneshot::channel();
            let ask = CommitRequest { transactions, route: Route::Local(sender) };
            let waiting = match shard.wait_for_writes(group.iter().map(|submit| submit.slot)) {
                None => {
                    shard.submit(ask);
                    None
                }
                Some(wait) => Some((wait, shard.clone(), ask)),
            };
            return Box::pin(async move {
                if let Some((wait, shard, ask)) = waiting {
                    wait.await;
                    shard.submit(ask);
                }
                let answer = tokio::time::timeout(timeout, receiver).await;
                let refusal = NotServed::Unknown;
                let answer = answer.map_or(Err(refusal), |told| told.unwrap_or(Err(refusal)));
                Attempt::Transactions(group, answer.map_err(Undecided::from))
            });
        }
        let begun = target.map(|target| {
            self.transport.begin(target, &Request::Transactions(shard.id, transactions))
        });
        let view = shard.view.clone();
        let reads = shard.replica.reads.clone();
        Box::pin(async move {
            let outcomes = match answer(target, begun, timeout, &view).await {
                Some(Response::Outcomes(outcomes)) => Ok(outcomes),
                Some(Response::NotServed(refusal)) => Err(refusal.into()),
                _ => Err(Undecided::Silence),
            };
            let index = outcomes.iter().flatten().rev().find_map(|outcome| match outcome {
                Outcome::Committed(index) => Some(*index),
                _ => None,
            });
            if let Some((reads, index)) = reads.zip(index) {
                reads.catch_up(index).await;
            }
            Attempt::Transactions(group, outcomes)
        })
    }

    fn send_reads(&self, group: Vec<Read>) -> BoxFuture<'static, Attempt> {
        let Some(shard) = group.first().and_then(|read| self.shards.get(&read.shard)) else {
            return Box::pin(async { Attempt::Reads(group, None) });
        };
        let timeout = longest_timeout(group.iter().map(|read| read.deadline));
        let target = self.target(shard);
        if target == Some(self.node) {
            return match shard.wait_for_reads(group.iter().map(|read| read.slot)) {
                None => {
                    let answer = read_group(shard, &group);
                    Box::pin(async move { Attempt::Reads(group, answer) })
                }
                Some(wait) => {
                    let shard = shard.clone();
                    Box::pin(async move {
                        wait.await;
                        let answer = read_group(&shard, &group);
                        Attempt::Reads(group, answer)
                    })
                }
            };
        }
        // The reader counts the lease from here, before it sends the request.
        let asked = boot_now();
        let begun = target.map(|target| {
            let keys = group.iter().map(|read| (read.slot, read.key)).collect();
            self.transport.begin(target, &Request::Reads(shard.id, keys))
        });
        let view = shard.view.clone();
        Box::pin(async move {
            let found = match answer(target, begun, timeout, &view).await {
                Some(Response::Reads(readings)) => {
                    let until = crate::shard::lease::read_lease_end(asked, readings.left_ns);
                    Some((readings.found, until))
                }
                _ => None,
            };
            Attempt::Reads(group, found)
        })
    }

    /// Returns the node to send requests for a shard to. A node without a vote in the group may not
    /// know the leader. It then asks the owner that was named last, or any node, which answers with
    /// the owner's name.
    pub(crate) fn target(&self, shard: &Shard) -> Option<NodeId> {
        shard.view.likely_owner(self.node).or_else(|| {
            let peers = self.transport.contacts();
            let turn = shard.view.next_guess() as usize;
            (!peers.is_empty()).then(|| peers[turn % peers.len()].0)
        })
    }
}

/// Reads keys in this node's memory. Returns `None` if the lease is over.
fn read_group(shard: &Shard, group: &[Read]) -> Option<(Vec<Reading>, Time)> {
    let keys = group.iter().map(|read| shard.read_here(read.slot, &read.key));
    let found = keys.collect::<Option<Vec<(Reading, Time)>>>()?;
    let until = found.iter().map(|(_, until)| *until).min().unwrap_or_default();
    Some((found.into_iter().map(|(found, _)| found).collect(), until))
}

fn longest_timeout(deadlines: impl Iterator<Item = Time>) -> Duration {
    let first = deadlines.min().unwrap_or_default();
    Duration::from_nanos(first.since_ns(boot_now()).min(ATTEMPT_NS))
}

/// Waits for the response of a node, and learns from it which node owns the shard.
async fn answer(
    asked: Option<NodeId>,
    begun: Option<Result<Pending, CallError>>,
    timeout: Duration,
    view: &ShardView,
) -> Option<Response> {
    let answer = match begun? {
        Ok(pending) => pending.within(timeout).await,
        Err(error) => Err(error),
    };
    view.learn(asked?, answer.as_ref());
    answer.ok()
}
