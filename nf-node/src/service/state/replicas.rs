//! Creates the tables of a node: for each shard a region, the machine that writes it, and its
//! readers.

use super::cluster_shape::ClusterShape;
use super::error::NodeError;
use super::kernel::Kernel;
use super::nonce::draw_nonce;
use super::system_view::SystemView;
use crate::chain::Chain;
use crate::config::node::NodeConfig;
use crate::pipe::flow_cache_bytes;
use crate::service::alerts::AlertState;
use crate::state::cluster::LocalShard;
use nearstate_placement::Map;
use nearstate_placement::system::settings::Settings;
use nearstate_placement::system::{Publish, PublishSettings, SystemMachine};
use nearstate_store::flow::{FlowMachine, FlowMachineConfig};
use nearstate_store::host::huge_pages;
use nearstate_store::host::region::{Region, require_memory, require_private_memory};
use nearstate_store::server::driver::{RegionAddress, ShardSetup};
use nearstate_store::shard::lease::LeaseCell;
use nearstate_store::{
    Machine, RegionError, RegionIdentity, ShardId, SlotId, SlotSet, Table, TableError, TableExport,
};
use std::path::PathBuf;
use std::sync::Arc;

/// What the state of each replica begins with. It is equal on all nodes, and the logs decide the
/// rest.
pub(crate) struct Founding<'a> {
    shape: ClusterShape,
    chain: &'a Chain,
    /// Largest number of entries of a shard when the cluster was formed.
    entries_max: u32,
}

impl<'a> Founding<'a> {
    /// Returns what replicas begin with. `chain` is the one with which the cluster was formed, and
    /// `shape` the present one.
    ///
    /// # Errors
    /// If this release cannot read the settings.
    pub(crate) fn new(
        config: &NodeConfig,
        settings: &Settings,
        shape: ClusterShape,
        chain: &'a Chain,
    ) -> Result<Self, NodeError> {
        // Before the first settings, all nodes have the same capacity.
        let formed = settings.first().map(|_| settings.table_capacity);
        let entries_max = formed.unwrap_or(config.table_capacity);
        Ok(Self { shape: shape.formed(settings)?, chain, entries_max })
    }
}

/// All replicas of a node, by shard number.
pub(crate) struct Replicas {
    /// Setups for the store driver.
    pub(crate) setups: Vec<ShardSetup>,
    /// Views for pipes. The system shard has none.
    pub(crate) views: Vec<Option<LocalShard>>,
    /// Learns of the flows that these machines end.
    pub(crate) alerts: Arc<AlertState>,
}

impl Replicas {
    /// Creates the regions and machines of all shards in `shape`. File names of regions contain the
    /// nonce. The files are removed when the regions are dropped.
    ///
    /// # Errors
    /// If there is not enough memory for all of them. Then none is reserved.
    pub(crate) fn new(
        config: &NodeConfig,
        nonce: u64,
        shape: ClusterShape,
        founding: &Founding<'_>,
        view: &SystemView,
        kernel: &Kernel,
    ) -> Result<Self, NodeError> {
        let bytes = Table::bytes_for(config.table_capacity)?;
        let taken = kernel.memory().map_or(0, |memory| memory.marks_bytes());
        let wanted = memory_bytes(config, shape.shards)?.saturating_sub(taken);
        let shared =
            if config.shared_memory_reads { bytes as u64 * u64::from(shape.shards) } else { 0 };
        let huge = huge_pages::free_bytes();
        require_memory(wanted.saturating_sub(huge))
            .and_then(|()| require_private_memory(wanted.saturating_sub(shared + huge)))
            .map_err(|source| memory_error(config, shape.shards, source))?;
        let mut replicas = Self {
            setups: vec![replica_of_system(
                SystemMachine::new(view.publisher())
                    .with_settings(view.settings_publisher())
                    .with_records(view.records_publisher())
                    .with_pages(view.pages())
                    .with_routing_log(view.routing_log()),
            )],
            views: vec![None],
            alerts: Arc::default(),
        };
        for number in 1..=shape.shards {
            let shard = ShardId(number);
            let region = if config.shared_memory_reads {
                shared_region(config, &region_name(config, nonce, shard), bytes)
            } else {
                Region::anonymous(bytes)
            };
            let region = region.map_err(|source| memory_error(config, shape.shards, source))?;
            let address = region.path().map(|path| RegionAddress { path: path.to_owned() });
            let export = kernel.memory().and_then(|memory| memory.export(shard)).cloned();
            let table =
                make_table(config, shard, region, export.clone()).map_err(|error| match error {
                    NodeError::Table(TableError::NoMemory { .. }) => {
                        let source = RegionError::Io {
                            action: "reserve",
                            path: "anonymous memory".into(),
                            source: std::io::ErrorKind::OutOfMemory.into(),
                        };
                        memory_error(config, shape.shards, source)
                    }
                    other => other,
                })?;
            let reader = table.reader();
            let lease = Arc::new(LeaseCell::exported(export));
            let generation = table.generation_cell();
            let machine = flow_machine(table, shard, founding)
                .with_end_watcher(replicas.alerts.flows.clone());
            replicas.setups.push(ShardSetup {
                id: shard,
                machine: Box::new(machine),
                check: FlowMachine::check,
                reads: Some(Arc::new(reader.clone())),
                region: address,
                lease: lease.clone(),
                generation: Some(Arc::new(move |term| generation.set(term))),
            });
            replicas.views.push(Some(LocalShard { reader, lease }));
        }
        Ok(replicas)
    }
}

/// Returns the memory that a node uses for its tables and flow caches when they are full.
pub(super) fn memory_bytes(config: &NodeConfig, shards: u16) -> Result<u64, TableError> {
    let flow_cache = flow_cache_bytes(config.table_capacity as usize * usize::from(shards));
    Ok(Table::memory_for(config.table_capacity)? * u64::from(shards) + flow_cache as u64)
}

/// Creates the machine of a flow shard, without entries.
pub(crate) fn flow_machine(table: Table, shard: ShardId, founding: &Founding<'_>) -> FlowMachine {
    let Founding { shape, chain, entries_max } = *founding;
    let slots = first_slots(shape, shard);
    let pools = chain.pools().to_vec();
    FlowMachine::new(FlowMachineConfig { table, slots, pools })
        .with_entries_max(entries_max)
        .with_rules(Arc::new(chain.entry_rules()))
        .with_soft_state(chain.soft())
}

/// Returns the slots that a shard holds in a new cluster.
pub(crate) fn first_slots(shape: ClusterShape, shard: ShardId) -> SlotSet {
    let mut slots = SlotSet::none(shape.slots);
    // Shards that were added later began without slots.
    let shard_of_slot = Map::first_slots(shape.slots, shape.shards);
    for (slot, _) in shard_of_slot.iter().enumerate().filter(|(_, of)| **of == shard.0) {
        slots.insert(SlotId(slot as u16));
    }
    slots
}

/// Returns the common start of this node's region file names, the same in all its processes.
fn prefix(config: &NodeConfig) -> String {
    format!("{}.{}.", config.cluster, config.name)
}

/// Removes the region files of all nodes that have ended, because they hold memory. Files that a
/// running process has locked stay.
pub(crate) fn remove_orphans(config: &NodeConfig) {
    for path in region_files(config, is_region_name) {
        if Region::remove_orphan(&path) {
            tracing::info!(path = %path.display(), "removed the table of a node that has ended");
        }
    }
}

/// Removes the region files of this process after it has ended. Readers that have mapped one keep
/// it, and no other can map it.
pub(crate) fn remove_region_files(config: &NodeConfig, nonce: u64) {
    let start = format!("{}{nonce:016x}.", prefix(config));
    for path in region_files(config, |name| is_region_name(name) && name.starts_with(&start)) {
        // Another process may have been faster. The next start finds what remains.
        let _ = std::fs::remove_file(path);
    }
}

/// Returns the files with matching names in all directories where a node creates regions.
fn region_files(config: &NodeConfig, is_one: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let directories = huge_pages::directories().into_iter().chain([config.directory.clone()]);
    // A directory that is missing or not readable has none.
    let files = directories.filter_map(|directory| std::fs::read_dir(directory).ok()).flatten();
    let files = files.flatten().filter(|file| is_one(&file.file_name().to_string_lossy()));
    files.map(|file| file.path()).collect()
}

/// Whether [`region_name`] gives such a file name, for any node of any cluster.
fn is_region_name(name: &str) -> bool {
    let parts: Vec<&str> = name.split('.').collect();
    matches!(parts[..], [_, _, nonce, _, "region"] if nonce.len() == 16
        && nonce.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

fn region_name(config: &NodeConfig, nonce: u64, shard: ShardId) -> String {
    format!("{}{nonce:016x}.{shard}.region", prefix(config))
}

/// Creates a region that other processes may map. It uses huge pages if enough are free, otherwise
/// a file in the node's directory.
fn shared_region(config: &NodeConfig, name: &str, bytes: usize) -> Result<Region, RegionError> {
    if huge_pages::free_bytes() >= bytes as u64 {
        for directory in huge_pages::directories() {
            match Region::create_shared(&directory.join(name), bytes) {
                Ok(region) => return Ok(region),
                // Another process took them meanwhile, or this file system may not have as many.
                Err(error) => tracing::debug!(%error, "no huge pages for a table"),
            }
        }
    }
    Region::create_shared(&config.directory.join(name), bytes)
}

fn memory_error(config: &NodeConfig, shards: u16, source: RegionError) -> NodeError {
    let capacity = config.table_capacity;
    let place = if config.shared_memory_reads {
        config.directory.display().to_string()
    } else {
        "anonymous memory".to_owned()
    };
    let bytes = Table::bytes_for(capacity).map_or(0, |bytes| bytes as u64);
    NodeError::Memory { capacity, bytes, place, shards, source }
}

/// Creates the replica of the system shard, which publishes each new map.
pub fn system_setup(publish: Publish) -> ShardSetup {
    system_replica(publish, Arc::new(drop))
}

/// Creates the replica of the system shard, which publishes each new map and all new settings.
pub fn system_replica(publish: Publish, publish_settings: PublishSettings) -> ShardSetup {
    replica_of_system(SystemMachine::new(publish).with_settings(publish_settings))
}

/// Creates the replica of the system shard with this machine.
#[must_use]
pub fn replica_of_system(machine: SystemMachine) -> ShardSetup {
    ShardSetup {
        id: ShardId::SYSTEM,
        machine: Box::new(machine),
        check: SystemMachine::check,
        reads: None,
        region: None,
        lease: Arc::new(LeaseCell::none()),
        generation: None,
    }
}

fn make_table(
    config: &NodeConfig,
    shard: ShardId,
    region: Region,
    export: Option<TableExport>,
) -> Result<Table, NodeError> {
    let bytes = region.len_bytes();
    let backing = region.backing();
    tracing::info!(%shard, bytes, memory = %backing, "made a table");
    // Each region has its own hash key, so no sender can know which keys collide in it.
    let hash_key = draw_nonce().map_err(NodeError::Random)?;
    let identity = RegionIdentity { cluster: config.cluster_id(), shard };
    Ok(Table::format_exported(Arc::new(region), identity, config.table_capacity, hash_key, export)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_of_regions_are_recognised() {
        let name = "c.n1.00000000000000ff.shard-1.region";
        assert!(is_region_name(name));
        for other in [
            "c.n1.formed",
            "c.n1.ff.shard-1.region",
            "c.n1.00000000000000fg.shard-1.region",
            "c.n1.00000000000000ff.shard-1.region.copy",
            "c.n1.more.00000000000000ff.shard-1.region",
            "region",
        ] {
            assert!(!is_region_name(other), "{other}");
        }
    }
}
