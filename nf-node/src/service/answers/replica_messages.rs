//! Converts what is found in a replica to messages, for live and stopped nodes alike.

use nearstate_placement::messages::store_api::{Counts, HeldEntry, PortUse, TableStat};
use nearstate_store::flow::pool_check::{PoolLeak, PoolReport};
use nearstate_store::{Entry, Key, RegionStats, ShardId, TableReader};

pub(crate) fn named(counts: impl Iterator<Item = (&'static str, u64)>) -> Counts {
    counts.map(|(name, count)| (name.to_owned(), count)).collect()
}

pub(crate) fn held_entry(shard: ShardId, is_current: bool, key: &Key, entry: Entry) -> HeldEntry {
    let Entry { value, version, slot } = entry;
    HeldEntry { shard, is_current, key: *key, value, version, slot, timer: None }
}

pub(crate) fn port_use(shard: ShardId, pools: Result<PoolReport, PoolLeak>) -> PortUse {
    match pools {
        Ok(PoolReport { live, resting, .. }) => PortUse { live, resting, leaks: false },
        Err(leak) => {
            tracing::error!(%shard, %leak, "a port has leaked");
            PortUse { live: 0, resting: 0, leaks: true }
        }
    }
}

/// Counts a table cell by cell, which takes long.
pub(crate) fn table_stat(reader: &TableReader) -> TableStat {
    let counted = RegionStats::scan(reader);
    let table = counted.table;
    TableStat {
        entries: table.entries,
        capacity: table.capacity,
        overflow: table.overflow,
        overflow_places: table.overflow_places,
        displacements: table.displacements,
        distances: table.distances.to_vec(),
        probes: table.probes.to_vec(),
        bytes: table.bytes,
        memory: counted.backing.to_string(),
        unreadable: counted.unreadable,
        misplaced: counted.misplaced,
    }
}
