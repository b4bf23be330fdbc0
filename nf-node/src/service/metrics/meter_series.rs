//! Adds up the meter's counts of classes in the shards that this node owns.

use crate::config::cluster_document::ClusterDocument;
use crate::functions::meter::{METER, MeterReading, class_keys};
use crate::service::state::node_state::NodeState;
use crate::state::cluster::LocalShard;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{Key, ShardId, SlotId, TableReader};

/// Returns one reading for each shard, class and side.
pub(super) async fn of(state: &NodeState) -> Vec<(ShardId, MeterReading)> {
    let chain = state.chain.get();
    let program = chain.chain().program();
    if !program.is_some_and(|it| it.functions.iter().any(|added| added.name == METER.name)) {
        return Vec::new();
    }
    let (settings, slots) = (state.cluster.view.settings(), chain.chain().slots());
    let table = |shard| Some((shard, state.tables.get(shard)?.clone()));
    let mut owned: Vec<(ShardId, LocalShard)> = state.tables.shards().filter_map(table).collect();
    owned.retain(|(_, table)| boot_now() < table.lease.until());
    let read = move || {
        let config = ClusterDocument::parse(&settings.newest()?.document).ok()?.chain;
        let mut series = Vec::new();
        for (shard, LocalShard { reader, .. }) in owned {
            let all = (0..slots).map(|slot| SlotId(slot as u16));
            let held: Vec<_> = all.filter(|slot| reader.holds(*slot)).collect();
            let totals = class_keys(&config, &held).filter_map(|keys| sum(&reader, &keys));
            series.extend(totals.map(|total| (shard, total)));
        }
        Some(series)
    };
    tokio::task::spawn_blocking(read).await.ok().flatten().unwrap_or_default()
}

fn sum(table: &TableReader, keys: &[Key]) -> Option<MeterReading> {
    let readings = keys.iter().filter_map(|key| MeterReading::of(key, &table.get(key)?.value));
    readings.reduce(|mut sum, more| {
        sum.packets = sum.packets.saturating_add(more.packets);
        sum.bytes = sum.bytes.saturating_add(more.bytes);
        sum
    })
}
