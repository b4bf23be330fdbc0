//! Statistics of the tables, logs and transactions of one node's replicas.

use super::StoreError;
use super::requests::shards_of;
use super::stopped::StoppedStore;
use crate::client::{ClusterClient, Peer, Reply, RequestError};
use crate::numbers;
use nearstate_placement::messages::store_api::{
    Counts, StoreRequest, StoreResponse, StoreStat, TableStat,
};
use nearstate_store::ShardId;
use serde::{Serialize, Serializer};

/// Statistics of a node's store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StoreStats {
    /// The running node that they describe.
    #[serde(skip)]
    pub node: Option<Peer>,
    /// The node's replicas.
    pub shards: Vec<ReplicaStats>,
    /// What a running node has refused since its start, by reason.
    pub refusals: Option<NamedCounts>,
}

/// Statistics of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicaStats {
    /// The shard.
    #[serde(serialize_with = "numbers::shard")]
    pub shard: ShardId,
    /// Index of the last log entry.
    pub last_log: u64,
    /// Index of the last applied log entry.
    pub applied: u64,
    /// Log entries that the process has applied, by result.
    pub decisions: NamedCounts,
    /// Number of transaction outcomes that the replica remembers to answer retries.
    pub outcomes_remembered: u64,
    /// Remaining time of the node's lease; 0 if the node does not own the shard.
    pub lease_left_ms: u32,
    /// Whether the log is on disk.
    pub is_durable: bool,
    /// Whether the node refuses writes because its disk is full.
    pub disk_is_full: bool,
    /// The table. The system shard has none.
    pub table: Option<TableUse>,
}

/// Statistics of a replica's table, from a scan of all cells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TableUse {
    /// Number of entries.
    pub entries: u32,
    /// Number of entries that the table has room for.
    pub capacity: u32,
    /// Number of entries in the overflow area.
    pub overflow: u32,
    /// Size of the overflow area in entries.
    pub overflow_places: u32,
    /// Number of entries that were moved since the table was created.
    pub displacements: u64,
    /// Number of entries by their distance from their home cell, from 0 on.
    pub distances: Vec<u32>,
    /// Number of overflow entries by the probes that a lookup needs, from 1 on.
    pub probes: Vec<u32>,
    /// Size of the table in bytes.
    pub bytes: u64,
    /// Kind of memory, such as huge pages.
    pub memory: String,
    /// Cells that could not be read.
    pub unreadable: u32,
    /// Entries that no lookup finds.
    pub misplaced: u32,
}

/// Counters by name, in the order of the node. They serialize as a map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedCounts(Counts);

impl NamedCounts {
    /// Whether there are no counters at all.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The names and their counts.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(name, count)| (name.as_str(), *count))
    }
}

impl Serialize for NamedCounts {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.iter())
    }
}

impl ReplicaStats {
    fn new(shard: ShardId, stat: StoreStat) -> Self {
        Self {
            shard,
            last_log: stat.last_log.0,
            applied: stat.applied.0,
            decisions: NamedCounts(stat.decisions),
            outcomes_remembered: stat.outcomes_remembered,
            lease_left_ms: stat.lease_left_ms,
            is_durable: stat.is_durable,
            disk_is_full: stat.disk_is_full,
            table: stat.table.map(TableUse::new),
        }
    }
}

impl TableUse {
    fn new(table: TableStat) -> Self {
        Self {
            entries: table.entries,
            capacity: table.capacity,
            overflow: table.overflow,
            overflow_places: table.overflow_places,
            displacements: table.displacements,
            distances: table.distances,
            probes: table.probes,
            bytes: table.bytes,
            memory: table.memory,
            unreadable: table.unreadable,
            misplaced: table.misplaced,
        }
    }
}

impl ClusterClient {
    /// Returns the statistics of the first node that answers, for one shard or for all.
    ///
    /// # Errors
    /// If no node answers, or the node has no such replica.
    pub async fn store_stats(&self, shard: Option<ShardId>) -> Result<StoreStats, StoreError> {
        let Reply { node, answer: map } = self.map_reply().await?;
        if shard.is_some_and(|shard| map.shard(shard).is_none()) {
            return Err(StoreError::NoSuchShard);
        }
        let connection = self.connect(node.address).await?;
        let mut shards = Vec::new();
        for shard in shards_of(&map, shard) {
            let reply = connection.send(&StoreRequest::Stat(shard)).await?;
            let StoreResponse::Stat(stat) = reply.answer else {
                return Err(RequestError::Unexpected(node).into());
            };
            shards.extend(stat.map(|stat| ReplicaStats::new(shard, *stat)));
        }
        if shards.is_empty() {
            return Err(StoreError::NoReplica { node, shard });
        }
        let reply = connection.send(&StoreRequest::Refusals).await?;
        let StoreResponse::Refusals(refusals) = reply.answer else {
            return Err(RequestError::Unexpected(node).into());
        };
        Ok(StoreStats { node: Some(node), shards, refusals: Some(NamedCounts(refusals)) })
    }
}

impl StoppedStore {
    /// Returns the statistics of one shard, or of all.
    ///
    /// # Errors
    /// If the files cannot be used, or a running node uses them.
    pub fn store_stats(&self, shard: Option<ShardId>) -> Result<StoreStats, StoreError> {
        let mut shards = Vec::new();
        for shard in shard.map_or_else(|| self.node.shards().collect(), |shard| vec![shard]) {
            shards.push(ReplicaStats::new(shard, self.node.stat(shard)?));
        }
        Ok(StoreStats { node: None, shards, refusals: None })
    }
}
