//! Answers requests about this node's replicas: counts, listings, entries and hashes. Also ends
//! entries on request.
//!
//! Reads run beside the pipes and the writer. Long ones run on a thread of their own, because the
//! store has one thread for everything else.

use super::replica_messages::{held_entry, named, port_use, table_stat};
use crate::chain::Chain;
use crate::pipe::drop_log::NamedDrop;
use crate::service::features::nat;
use crate::service::state::cluster::Cluster;
use crate::service::state::node_state::NodeState;
use crate::state::cluster::LocalShard;
use nearstate_placement::FlowTuple;
use nearstate_placement::limits::{
    DROPS_MAX, HOLDERS_MAX, POOL_RANGES_MAX, SCAN_CELLS_MAX, SCAN_ENTRIES_MAX,
};
use nearstate_placement::messages::store_api::{
    DroppedPacket, FlowEnd, HeldEntry, HeldPools, HeldTimer, PoolRange, ScanPiece, StateHash,
    StoreRequest, StoreResponse, StoreStat, TableStat,
};
use nearstate_store::flow::upkeep::EntryTimer;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::Store;
use nearstate_store::{
    Endpoint, Entry, FlowMachineStats, Key, LogIndex, ScannedEntry, ShardId, SlotId, TableReader,
    TableScan,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Answers a request about this node's replicas.
pub(crate) async fn answer(state: &NodeState, request: StoreRequest) -> StoreResponse {
    match request {
        StoreRequest::Stat(shard) => {
            StoreResponse::Stat(store_stat(state, shard).await.map(Box::new))
        }
        StoreRequest::Scan { shard, from, entries, slot } => {
            StoreResponse::Scan(match scan(state, shard, table_scan(from, entries, slot)) {
                Some(scan) => tokio::task::spawn_blocking(scan).await.ok(),
                None => None,
            })
        }
        StoreRequest::Get(keys) => StoreResponse::Get(held(state, keys).await),
        StoreRequest::Hash(shard) => StoreResponse::Hash(state_hash(state, shard).await),
        StoreRequest::Pools(shard) => StoreResponse::Pools(held_pools(state, shard).await),
        StoreRequest::Drops { protocol, ends } => {
            StoreResponse::Drops(dropped(state, protocol, &ends))
        }
        StoreRequest::End { shard, keys } => {
            StoreResponse::Ended(super::ending::end(state, &state.served(), shard, keys).await)
        }
        StoreRequest::Refusals => {
            let counts = state.cluster.store().map(|store| store.refusals().named());
            StoreResponse::Refusals(named(counts.into_iter().flatten()))
        }
        StoreRequest::PoolRanges => {
            StoreResponse::PoolRanges(pool_ranges(state.served().default.chain.chain()))
        }
    }
}

/// Returns the last packets between these ends that the pipe dropped.
fn dropped(state: &NodeState, protocol: u8, ends: &[FlowEnd]) -> Vec<DroppedPacket> {
    let now = boot_now();
    let is_asked = |NamedDrop { packet: dropped, .. }: &NamedDrop| {
        let FlowTuple { source, destination, .. } = &dropped.tuple;
        let [from, to] = [source, destination].map(|end| ends.contains(&flow_end(end)));
        dropped.tuple.protocol == protocol && if ends.len() == 1 { from || to } else { from && to }
    };
    let mut all: Vec<NamedDrop> = state
        .pipes
        .get()
        .into_iter()
        .flat_map(|pipes| &pipes.drops)
        .flat_map(|drops| drops.last_named())
        .collect();
    all.sort_by_key(|dropped| core::cmp::Reverse(dropped.packet.at));
    let asked = all.into_iter().filter(is_asked).take(DROPS_MAX);
    let told = asked.map(|NamedDrop { packet, reason, .. }| DroppedPacket {
        ago_ms: now.since_ns(packet.at) / 1_000_000,
        side: packet.side,
        source: flow_end(&packet.tuple.source),
        destination: flow_end(&packet.tuple.destination),
        reason: reason.to_owned(),
    });
    told.collect()
}

/// Returns the external addresses of all pools. Consecutive addresses are one range.
fn pool_ranges(chain: &Chain) -> Vec<PoolRange> {
    let mut ranges: Vec<PoolRange> = Vec::new();
    for pool in chain.pools() {
        for address in pool.own_addresses().collect::<BTreeSet<_>>() {
            let next = |range: &PoolRange| {
                range.pool == pool.nat()
                    && u32::from_be_bytes(range.last).checked_add(1) == Some(address.to_bits())
            };
            match ranges.last_mut().filter(|range| next(range)) {
                Some(range) => range.last = address.octets(),
                None => ranges.push(PoolRange {
                    pool: pool.nat(),
                    first: address.octets(),
                    last: address.octets(),
                }),
            }
        }
    }
    ranges.truncate(POOL_RANGES_MAX);
    ranges
}

/// Returns the store if this node is in the group of the shard.
fn store_of(cluster: &Cluster, shard: ShardId) -> Option<Arc<Store>> {
    let store = cluster.store()?;
    let status = store.status(shard)?;
    let is_in = status.voters.contains(&cluster.me) || status.learners.contains(&cluster.me);
    is_in.then_some(store)
}

async fn store_stat(state: &NodeState, shard: ShardId) -> Option<StoreStat> {
    let store = store_of(&state.cluster, shard)?;
    let seen = store.inspect(shard, false).await?;
    let table = match state.tables.get(shard) {
        Some(view) => Some(count(view.reader.clone()).await?),
        None => None,
    };
    let status = store.status(shard)?;
    Some(StoreStat {
        last_log: status.last_log.unwrap_or(LogIndex(0)),
        applied: seen.applied,
        outcomes_remembered: seen.outcomes_remembered,
        decisions: named(seen.decisions.iter().flat_map(FlowMachineStats::named)),
        lease_left_ms: (status.lease_until.since_ns(boot_now()) / 1_000_000) as u32,
        is_durable: store.is_durable(),
        disk_is_full: store.disk_is_full(shard),
        table,
    })
}

/// Returns the scan that a client asks for, within the limits of one answer.
fn table_scan(from: u32, entries: u32, slot: Option<SlotId>) -> TableScan {
    let entries_max = (entries as usize).min(SCAN_ENTRIES_MAX);
    TableScan { from, entries_max, cells_max: SCAN_CELLS_MAX, slot }
}

/// Returns the work of a scan, for another thread. `None` if this node has no replica.
fn scan(
    state: &NodeState,
    shard: ShardId,
    scan: TableScan,
) -> Option<impl FnOnce() -> ScanPiece + use<>> {
    store_of(&state.cluster, shard)?;
    let view = state.tables.get(shard)?.clone();
    Some(move || {
        let (found, next) = scan.run(&view.reader);
        scan_piece(shard, &view, found, next)
    })
}

/// Makes the answer to a scan. Call it after the reads, because it checks the lease.
pub(super) fn scan_piece(
    shard: ShardId,
    view: &LocalShard,
    found: Vec<ScannedEntry>,
    next: Option<u32>,
) -> ScanPiece {
    let is_current = is_owned(view);
    let held = |found: ScannedEntry| held_entry(shard, is_current, &found.key, found.entry);
    ScanPiece { entries: found.into_iter().map(held).collect(), next }
}

async fn held(state: &NodeState, keys: Vec<Key>) -> Vec<HeldEntry> {
    let mut all = Vec::new();
    for shard in state.tables.shards() {
        let Some(view) = state.tables.get(shard) else { continue };
        let Some(store) = store_of(&state.cluster, shard) else { continue };
        let found = keys.iter().filter_map(|key| Some((*key, view.reader.get(key)?)));
        let found: Vec<(Key, Entry)> = found.collect();
        // Check the lease after the reads.
        let is_current = is_owned(view);
        let wanted = if is_current { found.iter().map(|(key, _)| *key).collect() } else { vec![] };
        let timers = match wanted.is_empty() {
            true => Vec::new(),
            false => store.entry_timers(shard, wanted).await.unwrap_or_default(),
        };
        for (at, (key, entry)) in found.iter().enumerate() {
            let timer = timers.get(at).copied().flatten();
            let timer = timer.map(|EntryTimer { ttl_s, idle_ms }| HeldTimer { ttl_s, idle_ms });
            all.push(HeldEntry { timer, ..held_entry(shard, is_current, key, *entry) });
        }
    }
    all
}

/// Returns the use of the external ports in a shard.
pub(crate) async fn held_pools(state: &NodeState, shard: ShardId) -> Option<HeldPools> {
    let view = state.tables.get(shard)?;
    let usage = store_of(&state.cluster, shard)?.pool_usage(shard, HOLDERS_MAX).await?;
    let tenant = state.served().default;
    let (usage, _) =
        nat::with_connections(state, shard, &tenant, (usage, Default::default())).await?;
    Some(nat::held_pools(usage, is_owned(view)))
}

async fn state_hash(state: &NodeState, shard: ShardId) -> Option<StateHash> {
    let seen = store_of(&state.cluster, shard)?.inspect(shard, true).await?;
    let ports = seen.pools.map(|pools| port_use(shard, pools));
    Some(StateHash { applied: seen.applied, hash: seen.state_hash?, ports })
}

/// Whether this node owns the shard. Then the values that were read before are current.
fn is_owned(shard: &LocalShard) -> bool {
    boot_now() < shard.lease.until()
}

fn flow_end(end: &Endpoint) -> FlowEnd {
    FlowEnd { address: end.address.octets(), port: end.port }
}

async fn count(reader: TableReader) -> Option<TableStat> {
    tokio::task::spawn_blocking(move || table_stat(&reader)).await.ok()
}
