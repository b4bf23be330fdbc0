//! Adds up the meter's counts of classes in the shards that this node owns.

use crate::functions::classifier::direction_of;
use crate::functions::meter::{METER, MeterReading, class_keys};
use crate::service::scrape::{Definition, Scrape, families};
use crate::service::state::feature::Feature;
use crate::service::state::node_state::NodeState;
use crate::service::state::served::ServedTenant;
use crate::state::cluster::LocalShard;
use core::fmt::Display;
use futures::future::BoxFuture;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{Key, ShardId, SlotId, TableReader};

families! {
    /// Packets that a meter by class has counted, in the shards that this node owns.
    MeterPackets: Counter "nearstate_meter_packets_total" ["class", "direction", "shard"],
    /// The bytes of the packets that the meter has counted.
    MeterBytes: Counter "nearstate_meter_bytes_total" ["class", "direction", "shard"],
}

pub(super) struct Meter;

impl Feature for Meter {
    fn families(&self) -> &'static [Definition] {
        Family::ALL
    }

    fn metrics<'a>(&'a self, node: &'a NodeState, scrape: &'a mut Scrape) -> BoxFuture<'a, ()> {
        Box::pin(async {
            for (shard, total) in readings(node, node.served().default).await {
                let labels: [&dyn Display; 3] = [&total.class, &direction_of(total.side), &shard.0];
                scrape.add(Family::MeterPackets, &labels, total.packets);
                scrape.add(Family::MeterBytes, &labels, total.bytes);
            }
        })
    }
}

/// Returns one reading for each shard, class and side.
async fn readings(state: &NodeState, tenant: ServedTenant) -> Vec<(ShardId, MeterReading)> {
    let ServedTenant { chain, config, .. } = tenant;
    let program = chain.chain().program();
    if !program.is_some_and(|it| it.functions.iter().any(|added| added.name == METER.name)) {
        return Vec::new();
    }
    let slots = chain.chain().slots();
    let table = |shard| Some((shard, state.tables.get(shard)?.clone()));
    let mut owned: Vec<(ShardId, LocalShard)> = state.tables.shards().filter_map(table).collect();
    owned.retain(|(_, table)| boot_now() < table.lease.until());
    let read = move || {
        let mut series = Vec::new();
        for (shard, LocalShard { reader, .. }) in owned {
            let all = (0..slots).map(|slot| SlotId(slot as u16));
            let held: Vec<_> = all.filter(|slot| reader.holds(*slot)).collect();
            let totals = class_keys(&config, &held).filter_map(|keys| sum(&reader, &keys));
            series.extend(totals.map(|total| (shard, total)));
        }
        series
    };
    tokio::task::spawn_blocking(read).await.unwrap_or_default()
}

fn sum(table: &TableReader, keys: &[Key]) -> Option<MeterReading> {
    let readings = keys.iter().filter_map(|key| MeterReading::of(key, &table.get(key)?.value));
    readings.reduce(|mut sum, more| {
        sum.packets = sum.packets.saturating_add(more.packets);
        sum.bytes = sum.bytes.saturating_add(more.bytes);
        sum
    })
}
