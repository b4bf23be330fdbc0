//! Keeps two resets of one meter from reporting the same counts.
//!
//! A reset reads a record before its search, and changes it before it prints. So of two searches
//! that overlap, only one prints. The record then stops further ones until the counts are deleted.

use crate::client::{ClusterClient, RecordsError, RequestError};
use nearstate_placement::system::records::RecordChange;
use nearstate_store::host::clock::wall_ms;
use thiserror::Error;

/// Time after which a reset that has not finished counts as dead.
const CLAIM_MS: u64 = 60_000;

/// Why a reset must not print its counts.
#[derive(Debug, Error)]
#[doc(hidden)]
pub enum MeterClaimError {
    #[error(
        "another reset of this meter is under way, so nothing is printed or deleted: try again"
    )]
    Taken,
    #[error("nothing is printed or deleted")]
    Request(#[from] RequestError),
}

/// The right to print and delete the counts of a search.
#[derive(Debug)]
#[doc(hidden)]
pub struct MeterClaim<'a> {
    client: &'a ClusterClient,
    key: String,
    revision: u64,
}

impl ClusterClient {
    /// Prepares a claim. Call it before the search.
    ///
    /// # Errors
    /// If another reset has the claim, or no node answers.
    #[doc(hidden)]
    pub async fn meter_claim(&self) -> Result<MeterClaim<'_>, MeterClaimError> {
        let tenant = self.tenant.as_ref().map_or(0, |tenant| tenant.id().0);
        let key = format!("transient/meter-reset/{tenant}");
        let records = self.records().await?;
        if records.get(&key).is_some_and(|until_ms: u64| wall_ms() < until_ms) {
            return Err(MeterClaimError::Taken);
        }
        Ok(MeterClaim { client: self, revision: records.revision_of(&key), key })
    }
}

impl MeterClaim<'_> {
    /// Takes the claim.
    ///
    /// # Errors
    /// If another reset has had it since this one began, or the system shard has no majority.
    pub async fn take(&mut self) -> Result<(), MeterClaimError> {
        self.write(wall_ms() + CLAIM_MS).await
    }

    /// Lets the next reset begin. After a failure, that one waits until the claim has run out.
    pub async fn release(mut self) {
        let _ = self.write(0).await;
    }

    async fn write(&mut self, until_ms: u64) -> Result<(), MeterClaimError> {
        let change = RecordChange::new().expect(&self.key, self.revision).put(&self.key, &until_ms);
        let changed = self.client.change_records(&change).await;
        self.revision = changed.map_err(|error| match error {
            RecordsError::Refused(_) => MeterClaimError::Taken,
            RecordsError::Request(error) => error.into(),
        })?;
        Ok(())
    }
}
