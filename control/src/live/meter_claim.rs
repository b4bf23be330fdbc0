//! Keeps two resets of one meter from reporting the same counts.
//!
//! A reset reads a record before its search, and changes it before it prints. So of two searches
//! that overlap, only one prints. The record then stops further ones until the counts are deleted.

use crate::client::{ClusterClient, RecordsError, RequestError};
use nearstate_placement::system::records::{RecordChange, RecordRefusal};
use nearstate_store::host::clock::wall_ms;
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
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

/// The record of a claim.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Stored {
    until_ms: u64,
    /// A random number, by which a reset recognizes its own write after a lost answer.
    writer: u64,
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
        if records.get(&key).is_some_and(|it: Stored| wall_ms() < it.until_ms) {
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
        let stored = Stored { until_ms, writer: RandomState::new().hash_one(until_ms) };
        let change = RecordChange::new().expect(&self.key, self.revision).put(&self.key, &stored);
        self.revision = match self.client.change_records(&change).await {
            Ok(revision) => revision,
            Err(RecordsError::Refused(RecordRefusal::Changed(_))) => {
                self.own_revision(&stored).await?
            }
            Err(RecordsError::Refused(_)) => return Err(MeterClaimError::Taken),
            Err(RecordsError::Request(error)) => return Err(error.into()),
        };
        Ok(())
    }

    /// Returns the revision of a write, if the cluster has refused only its second copy.
    async fn own_revision(&self, written: &Stored) -> Result<u64, MeterClaimError> {
        let mut records = self.client.records().await?;
        // The asked node may not have the write that caused the refusal yet.
        while records.revision_of(&self.key) == self.revision {
            let newer = self.client.newer_records(records.revision()).await?;
            records = newer.ok_or(MeterClaimError::Taken)?;
        }
        let is_own = records.get::<Stored>(&self.key).as_ref() == Some(written);
        is_own.then(|| records.revision_of(&self.key)).ok_or(MeterClaimError::Taken)
    }
}
