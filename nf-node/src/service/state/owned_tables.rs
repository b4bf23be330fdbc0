//! Walks through the entries of the shards that this node owns.

use super::node_state::NodeState;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{Entry, Key, ShardId, TableReader, TableScan};
use std::collections::BTreeMap;

/// Entries that are copied from a table at a time.
const STEP_ENTRIES: usize = 1024;

/// Returns the tables of the shards that this node owns.
pub(crate) fn owned_tables(state: &NodeState) -> BTreeMap<u16, TableReader> {
    let Some(store) = state.cluster.store() else { return BTreeMap::new() };
    let owns = |shard: &ShardId| store.status(*shard).is_some_and(|it| it.owns(boot_now()));
    let owned = state.tables.shards().filter(owns);
    owned.filter_map(|shard| Some((shard.0, state.tables.get(shard)?.reader.clone()))).collect()
}

/// Visits the entries of the slots that a table holds.
pub(crate) fn for_each_entry(table: &TableReader, mut visit: impl FnMut(&Key, &Entry)) {
    let mut next = Some(0);
    while let Some(from) = next {
        let scan = TableScan { from, entries_max: STEP_ENTRIES, cells_max: u32::MAX, slot: None };
        let (entries, rest) = scan.run(table);
        // Two tables have the entries of a slot that moves.
        for found in entries.iter().filter(|found| table.holds(found.entry.slot)) {
            visit(&found.key, &found.entry);
        }
        next = rest;
    }
}
