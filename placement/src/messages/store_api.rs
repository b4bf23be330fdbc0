//! Requests about the content of a node's replicas, for inspecting a store.
//!
//! They are part of the control messages ([`crate::messages::api`]), with limits that are checked
//! on arrival. Only [`StoreRequest::End`] asks for a change. A node answers from its own replica.
//! Whether the answer is current depends on the node's lease.

#![expect(missing_docs, reason = "rkyv's derive makes resolver fields without a text")]

use crate::archive::{DecodeError, limit};
use crate::limits;
use crate::steering::flow::Side;
use nearstate_store::limits::POOLS_MAX;
use nearstate_store::{Key, LogIndex, PoolId, ShardId, SlotId, Value, Version};
use rkyv::{Archive, Deserialize, Serialize};

/// Counters: names and values.
pub type Counts = Vec<(String, u64)>;

/// Requests about a store.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum StoreRequest {
    /// Asks for statistics of a shard's table, log and machine.
    Stat(ShardId),
    /// Asks for one part of the list of a shard's entries.
    Scan {
        /// The shard.
        shard: ShardId,
        /// First cell of this part: 0, or [`ScanPiece::next`] of the part before.
        from: u32,
        /// Largest number of entries to list, 1 to [`limits::SCAN_ENTRIES_MAX`].
        entries: u32,
        /// Lists only entries of this slot.
        slot: Option<SlotId>,
    },
    /// Looks up keys in all shards of which the node has a replica.
    Get(Vec<Key>),
    /// Asks for the hash of a shard's state, and the log index of that state.
    Hash(ShardId),
    /// Asks how the ports of a shard's pools are used.
    Pools(ShardId),
    /// Asks how many requests the node has refused since it started, by reason.
    Refusals,
    /// Asks for the last packets of a protocol between these endpoints that the node dropped. With
    /// one endpoint: the packets from or to it.
    Drops {
        /// IP protocol number.
        protocol: u8,
        /// One or two endpoints, at most [`limits::ENDS_MAX`].
        ends: Vec<FlowEnd>,
    },
    /// Ends entries of a shard now, even if flows still use them.
    End {
        /// The shard. The node has to own it.
        shard: ShardId,
        /// The entries' keys, at most [`limits::END_KEYS_MAX`].
        keys: Vec<Key>,
    },
    /// Asks for the external addresses of each pool.
    PoolRanges,
}

/// Answers of a node. `None` means that the node has no replica of the shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum StoreResponse {
    /// Answers [`StoreRequest::Stat`].
    Stat(Option<Box<StoreStat>>),
    /// Answers [`StoreRequest::Scan`].
    Scan(Option<ScanPiece>),
    /// Answers [`StoreRequest::Get`].
    Get(Vec<HeldEntry>),
    /// Answers [`StoreRequest::Hash`].
    Hash(Option<StateHash>),
    /// Answers [`StoreRequest::Pools`].
    Pools(Option<HeldPools>),
    /// Answers [`StoreRequest::Refusals`].
    Refusals(Counts),
    /// Answers [`StoreRequest::Drops`]: newest packet first, at most [`limits::DROPS_MAX`].
    Drops(Vec<DroppedPacket>),
    /// Answers [`StoreRequest::End`]: whether the node owns the shard. If it does, the entries have
    /// ended, except those that changed meanwhile.
    Ended(bool),
    /// Answers [`StoreRequest::PoolRanges`]: at most [`limits::POOL_RANGES_MAX`].
    PoolRanges(Vec<PoolRange>),
}

/// An endpoint: address and port, or ICMP identifier.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowEnd {
    /// The address. IPv4 addresses are IPv4-mapped.
    pub address: [u8; 16],
    /// The port.
    pub port: u16,
}

/// A packet as it leaves the node.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leaving {
    /// Side on which the packet leaves.
    pub side: Side,
    /// Source of the packet.
    pub source: FlowEnd,
    /// Destination of the packet.
    pub destination: FlowEnd,
}

/// A dropped packet.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct DroppedPacket {
    /// Milliseconds since the packet was dropped.
    pub ago_ms: u64,
    /// Side on which the packet arrived.
    pub side: Side,
    /// Source of the packet.
    pub source: FlowEnd,
    /// Destination of the packet.
    pub destination: FlowEnd,
    /// Name of the drop reason.
    pub reason: String,
}

/// Statistics of a shard's replica.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct StoreStat {
    /// Index of the last log entry.
    pub last_log: LogIndex,
    /// Index of the last applied log entry.
    pub applied: LogIndex,
    /// Number of transaction outcomes that the replica remembers.
    pub outcomes_remembered: u64,
    /// Decisions of the replica's machine since the process started. Empty for the system shard.
    pub decisions: Counts,
    /// Milliseconds until this node's lease ends.
    pub lease_left_ms: u32,
    /// Whether the log is on disk.
    pub is_durable: bool,
    /// Whether the node refuses writes because its disk is full.
    pub disk_is_full: bool,
    /// Statistics of the table. `None` for the system shard, which has no table.
    pub table: Option<TableStat>,
}

/// Statistics of a replica's table, from a scan of all cells.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct TableStat {
    /// Number of entries.
    pub entries: u32,
    /// Number of entries that the table was created for.
    pub capacity: u32,
    /// Number of entries in the overflow area.
    pub overflow: u32,
    /// Size of the overflow area in entries.
    pub overflow_places: u32,
    /// Number of entries that were moved since the table was created.
    pub displacements: u64,
    /// Number of entries by their distance from their home cell, in cells.
    pub distances: Vec<u32>,
    /// Number of entries in the overflow area by the bucket in which a lookup finds them, from the
    /// first bucket on.
    pub probes: Vec<u32>,
    /// Size of the table in bytes.
    pub bytes: u64,
    /// Kind of memory, such as huge pages.
    pub memory: String,
    /// Cells that could not be read. 0, unless these cells were written during the whole scan.
    pub unreadable: u32,
    /// Entries that no lookup finds. 0, unless the entries were moved during the scan.
    pub misplaced: u32,
}

/// An entry as a node holds it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldEntry {
    /// The shard of the entry.
    pub shard: ShardId,
    /// Whether this node owned the shard after the read. If so, the entry is current.
    pub is_current: bool,
    /// Key of the entry.
    pub key: Key,
    /// Value of the entry.
    pub value: Value,
    /// Version of the entry.
    pub version: Version,
    /// Slot of the entry.
    pub slot: SlotId,
    /// Lifetime of the entry. Only the owner reports it, in answers to [`StoreRequest::Get`].
    pub timer: Option<HeldTimer>,
}

/// Lifetime of an entry.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldTimer {
    /// Seconds from the last packet to the end of the entry. 0 means no end.
    pub ttl_s: u32,
    /// Milliseconds since the last packet used the entry, as far as the owner knows.
    pub idle_ms: u64,
}

/// Consecutive external addresses of a pool.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolRange {
    /// The pool.
    pub pool: PoolId,
    /// First IPv4 address.
    pub first: [u8; 4],
    /// Last IPv4 address.
    pub last: [u8; 4],
}

/// How the ports of a shard's pools are used.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Debug,
    PartialEq,
    Eq,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct HeldPools {
    /// Whether this node owned the shard after it had counted. If so, the numbers are current.
    pub is_current: bool,
    /// Use of each pool.
    pub pools: Vec<HeldPool>,
    /// Holders of port blocks, the largest first, at most [`limits::HOLDERS_MAX`].
    pub holders: Vec<PortHolder>,
    /// Number of all holders.
    pub holders_count: u32,
}

/// A pool in JSON text, which carries the use of a tenant's pools.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(remote = "PoolId")]
struct PoolNumber(u8);

/// How a shard uses one pool. The three port spaces are TCP, UDP and ICMP identifiers.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct HeldPool {
    /// The pool.
    #[serde(with = "PoolNumber")]
    pub pool: PoolId,
    /// Number of port blocks that belong to the shard's slots.
    pub blocks: u32,
    /// Number of port blocks with a holder.
    pub blocks_held: u32,
    /// Held blocks and all blocks of the slot with the smallest share of free blocks.
    pub fullest: (u32, u32),
    /// Largest number of blocks that a holder may have in one slot.
    pub blocks_per_holder_max: u16,
    /// Ports in use, by port space.
    pub live: [u64; 3],
    /// Returned ports that may not be given out again yet, by port space.
    pub resting: [u64; 3],
}

/// Port blocks of one holder in a shard.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct PortHolder {
    /// The pool.
    #[serde(with = "PoolNumber")]
    pub pool: PoolId,
    /// Address of the holder. IPv4 addresses are IPv4-mapped.
    pub holder: [u8; 16],
    /// Number of its port blocks.
    pub blocks: u32,
    /// Number of its ports in use.
    pub live: u64,
    /// Number of its returned ports that may not be given out again yet.
    pub resting: u64,
}

/// One part of a list of entries.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ScanPiece {
    /// The entries.
    pub entries: Vec<HeldEntry>,
    /// First cell of the next part. `None` after the last part.
    pub next: Option<u32>,
}

/// Hash of a replica's state.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateHash {
    /// Index of the last applied log entry.
    pub applied: LogIndex,
    /// Hash of the state. Equal on all replicas that have applied the same entries.
    pub hash: u64,
    /// Use of the pools' ports. `None` for the system shard.
    pub ports: Option<PortUse>,
}

/// Counts of the ports that are not free, over all pools of a replica.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortUse {
    /// Ports in use, each by one entry.
    pub live: u64,
    /// Returned ports that may not be given out again yet.
    pub resting: u64,
    /// Whether a port in use belongs to no entry, or an entry lacks its port. The counts are then
    /// 0.
    pub leaks: bool,
}

impl StoreRequest {
    pub(crate) fn validate(&self) -> Result<(), DecodeError> {
        match self {
            Self::Scan { entries, .. } => {
                limit("entries of a listing", *entries as usize, limits::SCAN_ENTRIES_MAX)
            }
            Self::Get(keys) => limit("keys", keys.len(), limits::GET_KEYS_MAX),
            Self::Drops { ends, .. } => limit("ends", ends.len(), limits::ENDS_MAX),
            Self::End { keys, .. } => limit("keys", keys.len(), limits::END_KEYS_MAX),
            Self::Stat(_) | Self::Hash(_) | Self::Pools(_) | Self::Refusals | Self::PoolRanges => {
                Ok(())
            }
        }
    }
}

impl StoreResponse {
    pub(crate) fn validate(&self) -> Result<(), DecodeError> {
        match self {
            Self::Stat(stat) => stat.iter().try_for_each(|stat| stat.validate()),
            Self::Scan(piece) => {
                let entries = piece.as_ref().map_or(0, |piece| piece.entries.len());
                limit("entries of a listing", entries, limits::SCAN_ENTRIES_MAX)
            }
            Self::Get(found) => {
                limit("entries", found.len(), limits::GET_KEYS_MAX * limits::SHARDS_MAX)
            }
            Self::Hash(_) | Self::Ended(_) => Ok(()),
            Self::PoolRanges(ranges) => {
                limit("address ranges", ranges.len(), limits::POOL_RANGES_MAX)
            }
            Self::Refusals(counts) => check_counts(counts),
            Self::Drops(dropped) => {
                limit("dropped packets", dropped.len(), limits::DROPS_MAX)?;
                dropped.iter().try_for_each(|one| {
                    limit("bytes of a line", one.reason.len(), limits::TEXT_BYTES_MAX)
                })
            }
            Self::Pools(held) => held.iter().try_for_each(|held| {
                limit("pools", held.pools.len(), POOLS_MAX)?;
                limit("holders", held.holders.len(), limits::HOLDERS_MAX)
            }),
        }
    }
}

fn check_counts(counts: &Counts) -> Result<(), DecodeError> {
    limit("counts", counts.len(), limits::COUNTERS_MAX)?;
    let name =
        |(name, _): &(String, u64)| limit("bytes of a line", name.len(), limits::TEXT_BYTES_MAX);
    counts.iter().try_for_each(name)
}

impl StoreStat {
    fn validate(&self) -> Result<(), DecodeError> {
        check_counts(&self.decisions)?;
        let Some(table) = &self.table else { return Ok(()) };
        limit("distances", table.distances.len(), limits::DISTANCES_MAX)?;
        limit("probes", table.probes.len(), limits::DISTANCES_MAX)?;
        limit("bytes of a line", table.memory.len(), limits::TEXT_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::api::{Request, Response};

    fn held(number: u64) -> HeldEntry {
        HeldEntry {
            shard: ShardId(1),
            is_current: true,
            key: Key([1, number, 0, 0, 0]),
            value: Value([number; 8]),
            version: Version(number),
            slot: SlotId(3),
            timer: Some(HeldTimer { ttl_s: 300, idle_ms: 1 << 40 }),
        }
    }

    fn pools(holders: usize) -> Response {
        let pool = PoolId(1);
        let live = [1, 2, 3];
        let resting = [4, 5, 6];
        let blocks = 9;
        let blocks_held = 8;
        let fullest = (3, 3);
        let blocks_per_holder_max = 7;
        let counts =
            HeldPool { pool, blocks, blocks_held, fullest, blocks_per_holder_max, live, resting };
        let holder = PortHolder { pool, holder: [9; 16], blocks: 1, live: 2, resting: 3 };
        let pools = vec![counts];
        let holders = vec![holder; holders];
        let held = HeldPools { is_current: true, pools, holders, holders_count: 9999 };
        Response::Store(StoreResponse::Pools(Some(held)))
    }

    fn ranges(count: usize) -> Response {
        let range = PoolRange { pool: PoolId(1), first: [198, 19, 0, 0], last: [198, 19, 0, 15] };
        Response::Store(StoreResponse::PoolRanges(vec![range; count]))
    }

    fn counts(count: usize) -> Response {
        let counts = vec![("stale-term".to_owned(), 3); count];
        Response::Store(StoreResponse::Refusals(counts))
    }

    const END: FlowEnd = FlowEnd { address: [7; 16], port: 9 };

    fn drops(ends: usize) -> Request {
        Request::Store(StoreRequest::Drops { protocol: 6, ends: vec![END; ends] })
    }

    fn dropped(count: usize) -> Response {
        let side = Side::Outside;
        let reason = "no-mapping".to_owned();
        let one = DroppedPacket { ago_ms: 5, side, source: END, destination: END, reason };
        Response::Store(StoreResponse::Drops(vec![one; count]))
    }

    fn scan(entries: u32) -> Request {
        let shard = ShardId(1);
        let from = 8;
        let slot = Some(SlotId(3));
        Request::Store(StoreRequest::Scan { shard, from, entries, slot })
    }

    fn end(keys: usize) -> Request {
        Request::Store(StoreRequest::End { shard: ShardId(1), keys: vec![held(1).key; keys] })
    }

    fn get(keys: usize) -> Request {
        Request::Store(StoreRequest::Get(vec![Key([1; 5]); keys]))
    }

    #[test]
    fn questions_survive_the_wire_and_too_much_is_refused() {
        let one = |request| Request::Store(request);
        for request in [
            one(StoreRequest::Stat(ShardId(2))),
            one(StoreRequest::Hash(ShardId(0))),
            one(StoreRequest::Pools(ShardId(1))),
            one(StoreRequest::Refusals),
            one(StoreRequest::PoolRanges),
            drops(limits::ENDS_MAX),
            scan(limits::SCAN_ENTRIES_MAX as u32),
            get(limits::GET_KEYS_MAX),
            end(limits::END_KEYS_MAX),
        ] {
            assert_eq!(Request::decode(&request.encode()), Ok(request));
        }
        for request in [
            scan(limits::SCAN_ENTRIES_MAX as u32 + 1),
            get(limits::GET_KEYS_MAX + 1),
            end(limits::END_KEYS_MAX + 1),
            drops(limits::ENDS_MAX + 1),
        ] {
            let decoded = Request::decode(&request.encode());
            assert!(matches!(decoded, Err(DecodeError::Limit { .. })), "{decoded:?}");
        }
    }

    #[test]
    fn answers_survive_the_wire_and_too_much_is_refused() {
        let piece = |entries| {
            let entries = (0..entries).map(|number| held(number as u64)).collect();
            Response::Store(StoreResponse::Scan(Some(ScanPiece { entries, next: Some(16) })))
        };
        let hash = StateHash { applied: LogIndex(7), hash: 9, ports: None };
        for response in [
            piece(limits::SCAN_ENTRIES_MAX),
            Response::Store(StoreResponse::Get(vec![held(1)])),
            Response::Store(StoreResponse::Hash(Some(hash))),
            Response::Store(StoreResponse::Stat(None)),
            pools(limits::HOLDERS_MAX),
            counts(limits::COUNTERS_MAX),
            dropped(limits::DROPS_MAX),
            ranges(limits::POOL_RANGES_MAX),
        ] {
            assert_eq!(Response::decode(&response.encode()), Ok(response));
        }
        for response in [
            piece(limits::SCAN_ENTRIES_MAX + 1),
            pools(limits::HOLDERS_MAX + 1),
            counts(limits::COUNTERS_MAX + 1),
            dropped(limits::DROPS_MAX + 1),
        ] {
            let decoded = Response::decode(&response.encode());
            assert!(matches!(decoded, Err(DecodeError::Limit { .. })));
        }
    }
}
