//! Commits and reads for tasks, which can wait. Packet threads use a link instead.

#![expect(clippy::disallowed_methods, reason = "waits for an owner")]

use super::driver::Store;
use crate::Entry;
use crate::consensus::CallError;
use crate::host::clock::boot_now;
use crate::key::Key;
use crate::net::messages::{Reading, Request, Response, Transactions};
use crate::shard::Shard;
use crate::shard::committer::{CommitRequest, Route};
use crate::transaction::{Outcome, Transaction};
use crate::types::{NodeId, ShardId, SlotId};
use core::time::Duration;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

/// Timeout of a commit or a read.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of one attempt.
const TRY: Duration = Duration::from_millis(500);
/// Delay between two attempts to find the owner, if no event ends it earlier.
pub(super) const RETRY: Duration = Duration::from_millis(10);

/// There was no answer. A commit may still have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Unanswered {
    /// The shard had no owner, or the owner did not answer, before the timeout.
    #[error(
        "no owner has answered in {}s: are most replicas running and connected?",
        TIMEOUT.as_secs()
    )]
    NoOwner,
    /// The replica has stopped.
    #[error("the replica has stopped")]
    Stopped,
}

/// Returns the entry of a reading, or `None` if the reading tells nothing about the key.
fn found(reading: Reading) -> Option<Option<Entry>> {
    match reading {
        Reading::Absent => Some(None),
        Reading::Found(found) => Some(Some(Entry::from(found))),
        Reading::NotHere(_) => None,
    }
}

impl Store {
    /// Commits a transaction at the owner of a shard. Retries have its id, so it takes effect once.
    #[doc(hidden)]
    pub async fn commit(
        &self,
        id: ShardId,
        transaction: &Transaction,
    ) -> Result<Outcome, Unanswered> {
        let transactions: &Transactions = &core::iter::once(transaction).collect();
        self.retry_until_answered(id, |shard, owner, left| async move {
            let outcomes = if owner == self.node() {
                let (sender, answer) = oneshot::channel();
                let transactions = transactions.clone();
                let route = Route::Local(sender);
                shard.submit(CommitRequest { transactions, route });
                timeout(left, answer).await.ok()?.ok()?.ok()?
            } else {
                let request = Request::Transactions(id, transactions.clone());
                match self.ask_owner(shard, owner, &request, left).await? {
                    Response::Outcomes(outcomes) => outcomes,
                    _ => return None,
                }
            };
            outcomes.first().copied()
        })
        .await
    }

    /// Reads the current entry of a key, under the lease of its shard's owner.
    #[doc(hidden)]
    pub async fn read(
        &self,
        id: ShardId,
        slot: SlotId,
        key: &Key,
    ) -> Result<Option<Entry>, Unanswered> {
        self.retry_until_answered(id, |shard, owner, left| async move {
            if owner == self.node() {
                return shard.read_here(slot, key).and_then(|(reading, _)| found(reading));
            }
            let asked = boot_now();
            match self
                .ask_owner(shard, owner, &Request::Reads(id, vec![(slot, *key)]), left)
                .await?
            {
                Response::Reads(readings) if readings.found.len() == 1 => {
                    let is_current = boot_now().since_ns(asked) < readings.left_ns;
                    if is_current { found(readings.found[0]) } else { None }
                }
                _ => None,
            }
        })
        .await
    }

    async fn ask_owner(
        &self,
        shard: &Shard,
        owner: NodeId,
        request: &Request,
        left: Duration,
    ) -> Option<Response> {
        let answer: Result<Response, CallError> = self.transport.call(owner, request, left).await;
        shard.view.learn(owner, answer.as_ref());
        answer.ok()
    }

    /// Calls `attempt` with the probable owner until there is an answer.
    async fn retry_until_answered<'a, T, F: Future<Output = Option<T>>>(
        &'a self,
        id: ShardId,
        mut attempt: impl FnMut(&'a Shard, NodeId, Duration) -> F,
    ) -> Result<T, Unanswered> {
        let shard = self.shards.get(&id).ok_or(Unanswered::Stopped)?;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let moved = shard.moved.notified();
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(Unanswered::NoOwner);
            }
            if let Some(owner) = self.context().target(shard)
                && let Some(done) = attempt(shard, owner, left.min(TRY)).await
            {
                return Ok(done);
            }
            tokio::select! {
                () = moved => {}
                () = sleep(RETRY.min(left)) => {}
            }
        }
    }
}
