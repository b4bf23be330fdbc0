//! Finds out whether an operation fails or waits because shards have lost their majority.

use super::{ClusterClient, RequestError, Waiting};
use core::fmt;
use nearstate_store::ShardId;
use std::time::Duration;

/// How long an operation waits for shards without a majority. A restart of a node may end the loss.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(4);

/// Shards without an answer from a majority of their voters. The text says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostMajority {
    /// The shards.
    pub shards: Vec<ShardId>,
    /// Names and ids of the members that do not answer.
    pub silent: Vec<String>,
}

impl fmt::Display for LostMajority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shards: Vec<String> = self.shards.iter().map(ToString::to_string).collect();
        write!(f, "the cluster has lost its majority in {}", shards.join(", "))?;
        if !self.silent.is_empty() {
            write!(f, ", with no answer from {}", self.silent.join(", "))?;
        }
        f.write_str(": start the missing nodes again; `nearstate status` says more")
    }
}

impl ClusterClient {
    /// Asks all members, and returns the shards without a majority. `None` if there are none, or if
    /// no node answers.
    pub async fn lost_majority(&self) -> Option<LostMajority> {
        let status = self.status().await.ok()?;
        let shards = status.without_majority();
        let silent = status.members.iter().filter(|seen| matches!(seen.answer, Some(Err(_))));
        let silent = silent.map(|seen| seen.member.label()).collect();
        (!shards.is_empty()).then_some(LostMajority { shards, silent })
    }

    /// Ends a long wait if a shard that it `needs` has no majority.
    pub(crate) async fn check_majority(
        &self,
        waiting: &Waiting,
        needs: impl Fn(&ShardId) -> bool,
    ) -> Result<(), RequestError> {
        if waiting.elapsed() >= MAJORITY_TIMEOUT
            && let Some(lost) = self.lost_majority().await
            && lost.shards.iter().any(needs)
        {
            return Err(RequestError::NoMajority { lost, refusal: None });
        }
        Ok(())
    }

    /// Returns the real cause of a failed order: a node only refuses it or stays silent if the
    /// system shard has no majority.
    pub(super) async fn cause_of_failed_order(&self, mut error: RequestError) -> RequestError {
        if let RequestError::NoAnswer { why, .. } = &mut error {
            why.push_str(", so the order may have taken effect");
        }
        let refusal = match &error {
            RequestError::Refused { retry: true, .. } => error.to_string(),
            // A node without a name has not answered at all, and would only be waited for again.
            RequestError::NoAnswer { node, .. } if node.name.is_some() => {
                format!("{node} has not confirmed the order, which may still take effect")
            }
            _ => return error,
        };
        match self.lost_majority().await {
            Some(lost) if lost.shards.contains(&ShardId::SYSTEM) => {
                RequestError::NoMajority { lost, refusal: Some(refusal) }
            }
            _ => error,
        }
    }
}
