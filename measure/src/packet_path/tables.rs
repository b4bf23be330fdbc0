//! The tables of a measurement, in the same kind of memory as those of a node.

use nearstate_packet_path::pipe::PARKED_MAX;
use nearstate_packet_path::state::baseline::{Baseline, BaselineConfig};
use nearstate_store::{PoolSpec, Region, Table};
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

/// Number of slots.
pub const SLOTS: u32 = 1024;

/// Sizes of a store.
pub struct Shape {
    pub slots: u32,
    /// Capacity of the table of each flow shard, in entries.
    pub capacity: u32,
    pub pools: Vec<PoolSpec>,
    /// The start of the paths of all tables.
    pub region: PathBuf,
}

/// Returns a store at this path, with its sizes still open.
pub fn shape(region: PathBuf) -> Shape {
    Shape { slots: SLOTS, capacity: 0, pools: vec![], region }
}

/// Creates a baseline in the same kind of memory as a node's tables.
pub fn baseline(shape: &Shape) -> Result<Baseline, Box<dyn Error>> {
    let path = shape.region.with_extension("baseline");
    let region = Region::create_shared(&path, Table::bytes_for(shape.capacity)?)?;
    // No other process maps the file, so its memory is freed with this mapping.
    std::fs::remove_file(&path)?;
    let config = BaselineConfig {
        capacity: shape.capacity,
        slots: shape.slots,
        pools: shape.pools.clone(),
        hash_key: 0x5eed,
        pending_max: PARKED_MAX,
    };
    Ok(Baseline::in_region(Arc::new(region), config)?)
}
