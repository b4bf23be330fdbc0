//! Measures the packets and entries of each slot, at the owner of its shard.
//!
//! Pipes and the kernel path count each packet at the entries of its flow, and other nodes report
//! theirs to the owner. So two scans of a table give the packets between them, and the packet path
//! does nothing for it. Packets that find no entry are not counted.

use crate::nf::state_key::KeyKind;
use crate::service::messages::placement::{ShardCounts, SlotCounts, WINDOW_MS_MAX};
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;
use core::time::Duration;
use futures::future::try_join_all;
use nearstate_placement::limits::{SCAN_CELLS_MAX, SCAN_ENTRIES_MAX};
use nearstate_store::flow::upkeep::EntryRules;
use nearstate_store::fnv::fnv;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{Key, ScannedEntry, ShardId, TableReader, TableScan, Version};
use std::sync::Arc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};

/// How long a measurement waits for others to end. Each takes memory and a processor.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

/// Measures all flow shards that this node owns.
pub(crate) async fn measure(
    state: &NodeState,
    window_ms: u32,
) -> Result<Vec<ShardCounts>, Refusal> {
    let turn = timeout(TURN_TIMEOUT, state.measuring.lock()).await;
    let _turn = turn.map_err(|_| Refusal::for_now("other measurements are running: try again"))?;
    let window = Duration::from_millis(window_ms.min(WINDOW_MS_MAX).into());
    let map = state.cluster.view.map();
    let flow = map.shards.iter().skip(1);
    let owned = flow.filter(|it| it.owner.is_some_and(|(owner, _)| owner == state.cluster.me));
    try_join_all(owned.map(|it| measure_shard(state, it.shard, map.slots, window))).await
}

async fn measure_shard(
    state: &NodeState,
    shard: ShardId,
    slots: u32,
    window: Duration,
) -> Result<ShardCounts, Refusal> {
    let missing = || Refusal::for_now(format!("this node has no table of {shard}"));
    let reader = state.tables.get(shard).ok_or_else(missing)?.reader.clone();
    let capacity = state.cluster.running_store()?.entries_max(shard).ok_or_else(missing)?;
    let rules = Arc::new(state.served().default.chain.chain().entry_rules());
    let table = Table { reader, rules };
    let began = boot_now();
    let end = Instant::now() + window;
    let same = table.clone();
    let first = spawn_blocking(move || FirstScan::new(slots, same.entries())).await;
    let first = first.map_err(Refusal::for_now)?;
    sleep_until(end).await;
    // Both scans take as long, so this time lies between the two readings of each entry.
    let window_ms = boot_now().since_ns(began) / 1_000_000;
    let counted = spawn_blocking(move || first.counts_since(table.entries())).await;
    Ok(ShardCounts {
        shard: shard.0,
        capacity,
        window_ms,
        slots: counted.map_err(Refusal::for_now)?,
    })
}

/// A table, and the rules that say which of its entries count packets.
#[derive(Clone)]
struct Table {
    reader: TableReader,
    rules: Arc<dyn EntryRules>,
}

/// An entry, with all packets since it began.
#[derive(Clone, Copy, Debug)]
struct Counted {
    key: Key,
    version: Version,
    slot: u16,
    /// `None` if entries of its kind count no packets.
    packets: Option<u64>,
}

impl Table {
    fn entries(&self) -> impl Iterator<Item = Counted> {
        let mut next = Some(0);
        let pieces = core::iter::from_fn(move || {
            let entries_max = SCAN_ENTRIES_MAX;
            let cells_max = SCAN_CELLS_MAX;
            let scan = TableScan { from: next?, entries_max, cells_max, slot: None };
            let piece;
            (piece, next) = scan.run(&self.reader);
            Some(piece)
        });
        pieces.flatten().map(|ScannedEntry { key, entry }| {
            let reported = self.rules.tally(&key).map(|word| entry.value.0[word]);
            let packets =
                reported.map(|it| it.saturating_add(self.reader.unreported_packets(&key)));
            Counted { key, version: entry.version, slot: entry.slot.0, packets }
        })
    }
}

/// The counts at the beginning of a measurement.
struct FirstScan {
    /// The packets of each entry that counts them, by the hash of its key, sorted.
    packets: Vec<(u64, u64)>,
    /// The highest version of these entries in each slot.
    versions: Vec<Version>,
}

/// The counts of a slot during the second scan.
#[derive(Clone, Copy, Default)]
struct Sums {
    entries: u32,
    /// The firewall counts the packets that a NAT or a load balancer counts too.
    at_firewall: u64,
    at_others: u64,
}

fn hash_of(key: &Key) -> u64 {
    fnv(key.0.map(u64::to_le_bytes).as_flattened())
}

impl FirstScan {
    fn new(slots: u32, entries: impl Iterator<Item = Counted>) -> Self {
        let mut scan = Self { packets: Vec::new(), versions: vec![Version(0); slots as usize] };
        for Counted { key, version, slot, packets } in entries {
            if let Some((packets, highest)) = packets.zip(scan.versions.get_mut(usize::from(slot)))
            {
                *highest = version.max(*highest);
                scan.packets.push((hash_of(&key), packets));
            }
        }
        scan.packets.sort_unstable();
        scan
    }

    /// Returns the packets of an entry since this scan.
    fn packets_since(&self, entry: &Counted) -> u64 {
        let Some(packets) = entry.packets else { return 0 };
        let found = self.packets.binary_search_by_key(&hash_of(&entry.key), |(hash, _)| *hash);
        match found {
            Ok(at) => packets.saturating_sub(self.packets[at].1),
            Err(_) if entry.version > self.versions[usize::from(entry.slot)] => packets,
            // The scan may have missed an old entry that changed its cell.
            Err(_) => 0,
        }
    }

    fn counts_since(&self, entries: impl Iterator<Item = Counted>) -> Vec<SlotCounts> {
        let mut slots = vec![Sums::default(); self.versions.len()];
        for entry in entries {
            let Some(sums) = slots.get_mut(usize::from(entry.slot)) else { continue };
            sums.entries += 1;
            let is_firewall = KeyKind::of(&entry.key) == Some(KeyKind::Firewall);
            let sum = if is_firewall { &mut sums.at_firewall } else { &mut sums.at_others };
            *sum = sum.saturating_add(self.packets_since(&entry));
        }
        let used = (0..=u16::MAX).zip(slots).filter(|(_, sums)| sums.entries > 0);
        used.map(|(slot, Sums { entries, at_firewall, at_others })| SlotCounts {
            slot,
            packets: at_firewall.max(at_others),
            entries,
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nf::state_key;
    use nearstate_placement::FlowTuple;
    use nearstate_store::{Endpoint, TenantId};

    fn end(port: u16) -> Endpoint {
        Endpoint::v4([10, 0, 0, 1], port)
    }

    fn mapping(port: u16, slot: u16, packets: u64) -> Counted {
        let key = state_key::nat_out(TenantId(0), 17, end(port));
        Counted { key, version: Version(port.into()), slot, packets: Some(packets) }
    }

    fn counts(first: &[Counted], second: &[Counted]) -> Vec<(u16, u64, u32)> {
        let counted = FirstScan::new(4, first.iter().copied()).counts_since(second.iter().copied());
        counted.iter().map(|it| (it.slot, it.packets, it.entries)).collect()
    }

    #[test]
    fn entries_that_end_or_were_missed_do_not_distort_a_slot() {
        let first = [mapping(2, 1, 9_000), mapping(3, 1, 100), mapping(4, 2, 50)];
        let missed = mapping(1, 1, 7_000);
        let new = mapping(5, 1, 4);
        let second = [missed, mapping(3, 1, 130), new, mapping(4, 2, 50)];
        assert_eq!(counts(&first, &second), [(1, 34, 3), (2, 0, 1)]);
    }

    #[test]
    fn a_packet_that_passes_two_functions_counts_once() {
        let tuple = FlowTuple { protocol: 17, source: end(1), destination: end(2) };
        let flow = Counted { key: state_key::firewall(TenantId(0), &tuple), ..mapping(1, 3, 10) };
        assert_eq!(counts(&[], &[flow, mapping(1, 3, 10)]), [(3, 10, 2)]);
    }
}
