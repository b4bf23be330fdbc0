//! Reports the replica leases of a store, as a follower and as an owner.

use super::driver::Store;
use crate::flow::holder_notes::HolderPass;
use crate::host::clock::boot_now;
use crate::types::{NodeId, ShardId, Time};
use core::sync::atomic::Ordering;
use core::time::Duration;
use futures::future::join_all;
use tokio::time::timeout;

/// Longest time by which the last report delays the end of a node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The replica leases of one flow shard, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaLeases {
    /// Whether this node reads its replica under a lease now.
    pub is_held: bool,
    /// Whether the owner refuses this node: it has delayed writes, or the owner's release is older.
    pub is_refused: bool,
    /// Times that this node has paused its reads, because too many changes waited for their apply.
    pub backlog_pauses: u64,
    /// Reports of seen entries that this node has given up, because no owner answered.
    pub notes_lost: u64,
    /// The followers that have a lease from this node.
    pub holders: Vec<NodeId>,
    /// Changes that waited for a holder for an eighth of a lease or more.
    pub long_waits: u64,
    /// Times that this node has refused a follower for such waits.
    pub refusals: u64,
}

impl Store {
    /// Returns the replica leases of a flow shard.
    #[must_use]
    pub fn replica_leases(&self, shard: ShardId) -> Option<ReplicaLeases> {
        let reads = self.shards.get(&shard)?.replica.reads.as_ref()?;
        let now = boot_now();
        let following = reads.table.following();
        let holders = reads.holders();
        Some(ReplicaLeases {
            is_held: now < reads.table.replica_lease_end(),
            is_refused: following.is_refused(),
            backlog_pauses: following.closings(),
            notes_lost: following.notes_lost.load(Ordering::Relaxed),
            holders: holders.holders(now),
            long_waits: holders.counts().long_waits,
            refusals: holders.counts().refusals,
        })
    }

    /// Tells the owners all packets that this node has counted as a follower, before it leaves.
    pub async fn report_replica_reads(&self) {
        let context = self.context();
        let holds = self.shards.values().filter(|shard| {
            shard.replica.reads.as_ref().is_some_and(|it| it.table.replica_lease_end() > Time(0))
        });
        let report = async |shard| {
            context.report(shard, &mut HolderPass { is_last: true, ..HolderPass::default() }).await
        };
        // Counts that no owner takes in time are lost, as if this node had died.
        let _ = timeout(REPORT_TIMEOUT, join_all(holds.map(|shard| report(shard)))).await;
    }
}
