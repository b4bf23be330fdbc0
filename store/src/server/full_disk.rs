//! Hands a shard over when the leader's disk is full.
//!
//! Raft alone would keep the leader, because the group commits without the leader's disk. But a
//! leader with a full disk accepts no new writes, so no client could write. The hand-over is
//! optional: if no other node can lead, the leader stays, and accepts writes again when there is
//! room.

#![expect(clippy::disallowed_methods, reason = "waits between two tries")]

use crate::link::LinkContext;
use crate::net::messages::{Request, Response};
use crate::shard::Shard;
use crate::types::{LogIndex, NodeId};
use core::time::Duration;
use std::sync::Arc;
use tokio::time::sleep;

/// Delay between two attempts.
const RETRY: Duration = Duration::from_millis(200);

impl LinkContext {
    /// Asks a node whether it could lead a shard. Returns `None` if it does not answer.
    pub(crate) async fn can_lead(&self, shard: &Shard, node: NodeId) -> Option<bool> {
        let timeout = shard.response_timeout();
        match self.transport.call(node, &Request::CanLead(shard.id), timeout).await {
            Ok(Response::CanLead(would)) => Some(would),
            _ => None,
        }
    }

    /// Returns the voter with the most complete log that can take over the shard, if there is one.
    async fn successor(&self, shard: &Shard) -> Option<NodeId> {
        let status = shard.status();
        let mut candidates: Vec<(Option<LogIndex>, NodeId)> = status
            .matched
            .iter()
            .filter(|(node, _)| *node != self.node && status.voters.contains(node))
            .map(|(node, at)| (*at, *node))
            .collect();
        candidates.sort_unstable_by(|one, two| two.cmp(one));
        for (_, node) in candidates {
            if self.can_lead(shard, node).await == Some(true) {
                return Some(node);
            }
        }
        None
    }

    /// Hands the shard over whenever the disk is full. Runs until the group ends.
    pub(crate) async fn hand_over_when_full(self, shard: Arc<Shard>) {
        let Some(mut full) = shard.replica.watch_disk() else { return };
        while full.wait_for(|full| *full).await.is_ok() {
            if shard.replica.leading().is_some()
                && let Some(successor) = self.successor(&shard).await
            {
                let to = self.transport.names.label(successor);
                match shard.transfer(successor).await {
                    Ok(()) => tracing::warn!(shard = %shard.id, %to,
                        "handed the shard over: the disk is full"),
                    Err(error) => tracing::info!(shard = %shard.id, %to, %error,
                        "could not hand the shard over yet"),
                }
            }
            sleep(RETRY).await;
        }
    }
}
