//! Raises the number of entries that each shard of a running cluster may have.

use super::status::ClusterStatus;
use crate::client::{ClusterClient, RequestError, To, Wait};
use nearstate_placement::messages::questions::{Answer, Question};
use nearstate_store::ShardId;
use serde::Serialize;
use std::time::Duration;
use thiserror::Error;
use tokio::time::sleep;

/// Timeout until all shards have the new limit.
const IN_FORCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two looks at the shards.
const PAUSE: Duration = Duration::from_millis(100);

/// A limit that is in force in all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CapacityReport {
    /// Largest number of entries of each shard.
    pub capacity: u32,
    /// The version of the settings that has the limit.
    pub version: u64,
}

/// Why a new limit is not in force.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CapacityError {
    /// The cluster refuses the limit, or does not answer.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// Not all shards have the limit after the timeout.
    #[error("the limit is ordered, but is not in force in all shards yet: see `nearstate status`")]
    NotInForce,
}

impl ClusterClient {
    /// Raises the largest number of entries of each flow shard, and waits until all owners use it.
    ///
    /// # Errors
    /// If a node's tables are too small, a majority is lost, or the limit is not in force after
    /// 30 s.
    pub async fn raise_capacity(&self, entries: u32) -> Result<CapacityReport, CapacityError> {
        let reply = self.send(To::Any, &Question::SetTableCapacity { entries }).await?;
        let Answer::Change { version, .. } = reply.answer else {
            return Err(RequestError::Unexpected(reply.node).into());
        };
        let mut waiting = self.begin_waiting();
        loop {
            let missing = missing(&self.status().await?, entries.into());
            if missing.is_empty() {
                return Ok(CapacityReport { capacity: entries, version });
            }
            self.check_majority(&waiting, |shard| *shard != ShardId::SYSTEM).await?;
            if waiting.elapsed() > IN_FORCE_TIMEOUT {
                return Err(CapacityError::NotInForce);
            }
            missing.into_iter().for_each(|wait| waiting.still_for(wait));
            sleep(PAUSE).await;
        }
    }
}

/// What is missing until the owners of all flow shards accept this number of entries.
fn missing(status: &ClusterStatus, entries: u64) -> Vec<Wait> {
    let flow_shards = status.map.shards.iter().skip(1).map(|placement| placement.shard);
    let missing = flow_shards.filter_map(|shard| match status.owned(shard) {
        None => Some(Wait::Owner(shard)),
        Some((_, replica)) if replica.capacity >= entries => None,
        Some((owner, _)) => Some(Wait::Capacity { node: status.map.label(owner) }),
    });
    missing.collect()
}
