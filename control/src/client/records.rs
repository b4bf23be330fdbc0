//! Reads and changes the records of a cluster: tokens, failure domains, drains and the like.

use super::{ClusterClient, RequestError, To};
use nearstate_placement::messages::records::{RecordAnswer, RecordQuestion};
use nearstate_placement::system::records::{
    CHANGE_BYTES_MAX, RecordChange, RecordRefusal, Records,
};
use thiserror::Error;

/// Time that a node waits for newer records before it answers that there are none.
const RECORDS_WAIT_MS: u32 = 5_000;

/// Why records were not changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RecordsError {
    /// The cluster has refused the change, and nothing has changed.
    #[error(transparent)]
    Refused(#[from] RecordRefusal),
    /// The request has failed. The change may still take effect.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl ClusterClient {
    /// Returns the records of the first node that answers. They may lack the newest changes that
    /// went through other nodes. A node of an earlier release has none.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn records(&self) -> Result<Records, RequestError> {
        match self.records_from(0, 0).await {
            Err(RequestError::TooOld(_)) => Ok(Records::default()),
            records => Ok(records?.unwrap_or_default()),
        }
    }

    /// Waits some seconds for records after the revision `known`.
    ///
    /// # Errors
    /// If no node answers, or the node is of an earlier release.
    pub async fn newer_records(&self, known: u64) -> Result<Option<Records>, RequestError> {
        self.records_from(known.saturating_add(1), RECORDS_WAIT_MS).await
    }

    async fn records_from(&self, from: u64, wait_ms: u32) -> Result<Option<Records>, RequestError> {
        self.send(To::Any, &RecordQuestion::Records { from, wait_ms }).await?.expected()
    }

    /// Changes records, and returns the new revision.
    ///
    /// # Errors
    /// If an expected record has changed, a limit is exceeded, or the cluster has no majority.
    pub async fn change_records(&self, change: &RecordChange) -> Result<u64, RecordsError> {
        let question = RecordQuestion::ChangeRecords(change.clone());
        if question.encode().len() > CHANGE_BYTES_MAX {
            return Err(RecordRefusal::TooLarge.into());
        }
        let reply = self.send(To::Any, &question).await?;
        match reply.answer {
            RecordAnswer::Changed { revision } => Ok(revision),
            RecordAnswer::NotChanged(refusal) => Err(refusal.into()),
            _ => Err(RequestError::Unexpected(reply.node).into()),
        }
    }
}
