//! Sends requests to the owners of shards, and follows a shard to its next owner.

use super::{ClusterClient, RequestError, Wait};
use nearstate_placement::{Map, Member};
use nearstate_store::ShardId;
use std::time::Duration;
use tokio::time::sleep;

/// How long an operation looks for an owner that answers. A failover takes far less.
const OWNER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The owners of all shards, as one operation knows them.
pub(crate) struct Owners<'a> {
    client: &'a ClusterClient,
    map: Map,
    /// Whether a wait was in vain. Further shards then get one attempt, so that an outage costs an
    /// operation only one timeout.
    has_given_up: bool,
}

impl ClusterClient {
    /// Reads the map, for an operation that asks the owners of shards.
    pub(crate) async fn owners(&self) -> Result<Owners<'_>, RequestError> {
        Ok(Owners { client: self, map: self.map().await?, has_given_up: !self.is_patient })
    }

    /// Lets operations wait some seconds for the next owner of a shard, and repeat what is safe to
    /// repeat. Without this they report the gap at once, which suits a server.
    #[doc(hidden)]
    #[must_use]
    pub fn patient(self) -> Self {
        Self { is_patient: true, ..self }
    }

    /// Repeats an operation until its result is settled, or a change of owner would be over.
    pub(crate) async fn until_settled<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        operation: impl Fn() -> F,
        is_settled: impl Fn(&T) -> bool,
    ) -> Result<T, E> {
        self.repeat(operation, |result| result.as_ref().is_ok_and(|it| !is_settled(it))).await
    }

    /// Repeats an operation while a change of owner may be the cause of its result.
    pub(crate) async fn repeat<T, F: Future<Output = T>>(
        &self,
        operation: impl Fn() -> F,
        may_pass: impl Fn(&T) -> bool,
    ) -> T {
        let mut waiting = None;
        loop {
            let result = operation().await;
            // The first attempt may have waited for a frozen owner, or have read whole tables.
            let waiting = waiting.get_or_insert_with(|| self.begin_waiting());
            if !self.is_patient || !may_pass(&result) || waiting.elapsed() >= OWNER_TIMEOUT {
                return result;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl Owners<'_> {
    /// The newest map that the operation has seen.
    pub(crate) const fn map(&self) -> &Map {
        &self.map
    }

    /// Calls `ask` with the shard's owner until it has an answer. `ask` must be safe to repeat.
    pub(crate) async fn ask<T, F: Future<Output = Option<T>>>(
        &mut self,
        shard: ShardId,
        ask: impl Fn(Member) -> F,
    ) -> Option<T> {
        let mut waiting = None;
        loop {
            if let Some(owner) = owner_of(&self.map, shard)
                && let Some(answer) = ask(owner.clone()).await
            {
                return Some(answer);
            }
            // The clock starts at the first failure, because an attempt may scan a whole table.
            let waiting = waiting.get_or_insert_with(|| self.client.begin_waiting());
            self.has_given_up |= waiting.elapsed() >= OWNER_TIMEOUT;
            if self.has_given_up || self.map.shard(shard).is_none() {
                return None;
            }
            waiting.still_for(Wait::Owner(shard));
            sleep(RETRY_PAUSE).await;
            self.refresh().await;
        }
    }

    /// Takes a newer map, if a node has one.
    pub(crate) async fn refresh(&mut self) {
        if let Ok(map) = self.client.map().await
            && map.lineage == self.map.lineage
            && map.epoch > self.map.epoch
        {
            self.map = map;
        }
    }
}

/// Returns the owner of a shard according to the map.
pub(crate) fn owner_of(map: &Map, shard: ShardId) -> Option<&Member> {
    let (owner, _) = map.shard(shard)?.owner?;
    map.member(owner).filter(|member| member.state.is_live())
}
