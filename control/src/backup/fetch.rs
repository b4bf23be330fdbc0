//! Fetches the state of one shard from its owner, part by part.

use super::BackupError;
use crate::client::{ClusterClient, Peer, RequestError, Wait};
use crate::store::requests::owner_address;
use nearstate_placement::messages::backup::{BackupAnswer, BackupRequest, CopiedShard};
use nearstate_store::ShardId;
use nearstate_store::consensus::SNAPSHOT_BYTES_MAX;
use nearstate_store::net::messages::{APP_BYTES_MAX, NotServed};
use nearstate_store::server::client::ConnectError;
use std::time::Duration;
use tokio::time::sleep;

/// How long to look for the owner of a shard.
const OWNER_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// The state of a shard, as its owner has copied it.
pub(super) struct ShardState {
    pub(super) owner: Peer,
    pub(super) copied: CopiedShard,
    pub(super) bytes: Vec<u8>,
}

impl ClusterClient {
    /// Fetches the state of a shard from its owner. Tries again while the owner changes.
    pub(super) async fn shard_state(&self, shard: ShardId) -> Result<ShardState, BackupError> {
        let mut waiting = self.begin_waiting();
        let mut silence = None;
        loop {
            match self.fetch_state(shard).await {
                Err(error) if may_pass(&error) && waiting.elapsed() < OWNER_TIMEOUT => {
                    let is_refusal =
                        matches!(error, BackupError::Request(RequestError::Refused { .. }));
                    if is_refusal && self.is_stopped().await {
                        return Err(error);
                    }
                    self.check_majority(&waiting, |lost| *lost == shard).await?;
                    waiting.still_for(match &error {
                        BackupError::Request(
                            RequestError::NoAnswer { node, .. }
                            | RequestError::Refused { node, .. },
                        ) => Wait::Answer(node.clone()),
                        _ => Wait::Owner(shard),
                    });
                    if matches!(error, BackupError::Request(RequestError::NoAnswer { .. })) {
                        silence = Some(error);
                    }
                }
                // After a lost part the owner refuses for a while, because it still has the copy.
                Err(error @ BackupError::Request(RequestError::Refused { .. })) => {
                    return Err(silence.unwrap_or(error));
                }
                ended => return ended,
            }
            sleep(PAUSE).await;
        }
    }

    async fn fetch_state(&self, shard: ShardId) -> Result<ShardState, BackupError> {
        let owner = owner_address(&self.map().await?, shard).ok_or(BackupError::NoOwner(shard))?;
        let connection = self.connect(owner).await?;
        let unexpected = || BackupError::from(RequestError::Unexpected(connection.node().clone()));
        let reply = connection.send(&BackupRequest::CopyShard { shard: shard.0 }).await?;
        let BackupAnswer::Copied(copied) = reply.answer else { return Err(unexpected()) };
        let size = usize::try_from(copied.bytes).ok().filter(|size| *size <= SNAPSHOT_BYTES_MAX);
        let size = size.ok_or_else(unexpected)?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(size).map_err(|_| BackupError::Memory { shard, bytes: size })?;
        while bytes.len() < size {
            let request = BackupRequest::CopyPart { copy: copied.copy, from: bytes.len() as u64 };
            let reply = connection.send(&request).await;
            match reply.map_err(|error| cause_of(error, size - bytes.len()))?.answer {
                BackupAnswer::Part(part) if (1..=size - bytes.len()).contains(&part.len()) => {
                    bytes.extend_from_slice(&part);
                }
                _ => return Err(unexpected()),
            }
        }
        Ok(ShardState { owner: reply.node, copied, bytes })
    }
}

/// Explains why a part has failed while so many bytes were left. Releases up to 0.3.0 make parts
/// that do not fit into a message, and then answer only that the outcome is unknown.
fn cause_of(error: RequestError, bytes_left: usize) -> RequestError {
    match error {
        RequestError::NoAnswer { node, why }
            if bytes_left >= APP_BYTES_MAX && why.ends_with(&NotServed::Unknown.to_string()) =>
        {
            RequestError::TooOld(node)
        }
        error => error,
    }
}

/// Whether another attempt may succeed, for example because a shard just changes its owner.
fn may_pass(error: &BackupError) -> bool {
    let is_passing = |error: &RequestError| {
        matches!(
            error,
            RequestError::NoAnswer { .. }
                | RequestError::Refused { .. }
                | RequestError::Handshake {
                    source: ConnectError::Ended(_) | ConnectError::Mute(_),
                    ..
                }
        )
    };
    match error {
        BackupError::Request(RequestError::AllFailed(errors)) => errors.iter().any(is_passing),
        BackupError::Request(error) => is_passing(error),
        other => matches!(other, BackupError::NoOwner(_)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_dies_during_the_handshake_is_a_reason_to_try_again() {
        let address = "127.0.0.1:7701".parse().unwrap();
        let failed = |source| {
            let node = Peer { address, name: None };
            may_pass(&BackupError::Request(RequestError::Handshake { node, source }))
        };
        assert!(failed(ConnectError::Ended(address)));
        assert!(!failed(ConnectError::OtherCluster(address)));
    }
}
