//! Reads what a stopped durable node held: replays its logs and snapshots into tables of this
//! process.
//!
//! It uses the machines of a node and the messages of a live one
//! ([`nearstate_placement::messages::store_api`]). No node owns the shards, so no entry is current.
//! One shard is in memory at a time, and the directory is only read.

use super::answers::replica_messages::{held_entry, port_use, table_stat};
use super::join::durable_files::{NodeDirectory, read_identity};
use super::state::cluster_shape::ClusterShape;
use super::state::nonce::draw_nonce;
use super::state::replicas::{Founding, flow_machine};
pub use super::state::stopped_error::StoppedError;
use crate::chain::Chain;
use crate::config::node::NodeConfig;
use nearstate_placement::messages::store_api::{HeldEntry, ScanPiece, StateHash, StoreStat};
use nearstate_placement::system::SystemMachine;
use nearstate_store::server::StoppedReplica;
use nearstate_store::{
    FlowMachine, Key, LogIndex, Machine, NodeId, Region, RegionIdentity, ShardId, Table, TableScan,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory of a stopped node.
#[derive(Debug)]
pub struct StoppedNode {
    directory: PathBuf,
    config: NodeConfig,
    node: NodeId,
    shape: ClusterShape,
    chain: Chain,
}

/// One shard after its replay.
struct ReplayedShard<M> {
    shard: ShardId,
    machine: M,
    last_log: LogIndex,
    applied: LogIndex,
}

impl StoppedNode {
    /// Reads the identity and the configuration of the node.
    ///
    /// # Errors
    /// If the directory is not that of a durable node of this version.
    pub fn open(directory: &Path) -> Result<Self, StoppedError> {
        let (life, config) = read_identity(directory)?;
        let chain = Chain::new(&config.chain.with_empty_files(), life.slots)?;
        let shape = ClusterShape { slots: life.slots, shards: life.shards };
        Ok(Self { directory: directory.to_owned(), config, node: life.node, shape, chain })
    }

    /// Returns the node's id.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the node's name and id, for messages.
    #[must_use]
    pub fn label(&self) -> String {
        format!("{} (id {})", self.config.name, self.node.0)
    }

    /// Returns the shards of the node's cluster, the system shard first.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..=self.shape.shards).map(ShardId)
    }

    /// Describes the table, the log and the machine of a shard.
    ///
    /// # Errors
    /// If the shard's files cannot be used, or a running process uses them.
    pub fn stat(&self, shard: ShardId) -> Result<StoreStat, StoppedError> {
        if shard == ShardId::SYSTEM {
            return Ok(self.system()?.stat());
        }
        let replayed = self.flows(shard)?;
        Ok(StoreStat { table: Some(table_stat(&replayed.machine.reader())), ..replayed.stat() })
    }

    /// Lists some of a shard's entries.
    ///
    /// # Errors
    /// If the shard's files cannot be used, or a running process uses them.
    pub fn scan(&self, shard: ShardId, scan: TableScan) -> Result<ScanPiece, StoppedError> {
        let replayed = self.flows(shard)?;
        let (found, next) = scan.run(&replayed.machine.reader());
        let held = found.iter().map(|found| held_entry(shard, false, &found.key, found.entry));
        Ok(ScanPiece { entries: held.collect(), next })
    }

    /// Returns the entries of some keys, in all shards.
    ///
    /// # Errors
    /// If files cannot be used, or a running process uses them.
    pub fn get(&self, keys: &[Key]) -> Result<Vec<HeldEntry>, StoppedError> {
        let mut all = Vec::new();
        for shard in self.shards().filter(|shard| *shard != ShardId::SYSTEM) {
            let reader = self.flows(shard)?.machine.reader();
            let found = keys.iter().filter_map(|key| Some((key, reader.get(key)?)));
            all.extend(found.map(|(key, entry)| held_entry(shard, false, key, entry)));
        }
        Ok(all)
    }

    /// Returns a hash of a shard's state at the last entry that was known to be committed.
    ///
    /// # Errors
    /// If the shard's files cannot be used, or a running process uses them.
    pub fn hash(&self, shard: ShardId) -> Result<StateHash, StoppedError> {
        if shard == ShardId::SYSTEM {
            return Ok(self.system()?.hash());
        }
        Ok(self.flows(shard)?.hash())
    }

    fn system(&self) -> Result<ReplayedShard<SystemMachine>, StoppedError> {
        self.replay(ShardId::SYSTEM, SystemMachine::new(Arc::new(drop)))
    }

    fn flows(&self, shard: ShardId) -> Result<ReplayedShard<FlowMachine>, StoppedError> {
        if !(1..=self.shape.shards).contains(&shard.0) {
            return Err(StoppedError::NoSuchShard(shard, self.shape.shards));
        }
        let capacity = self.config.table_capacity;
        let region = Region::anonymous(Table::bytes_for(capacity)?)?;
        let identity = RegionIdentity { cluster: self.config.cluster_id(), shard };
        let hash_key = draw_nonce().map_err(StoppedError::Random)?;
        let table = Table::format(Arc::new(region), identity, capacity, hash_key)?;
        let path = self.directory.clone();
        let name = self.config.name.clone();
        let disk = NodeDirectory { path, name };
        let shape = disk.without_spare_tables(self.shape);
        let shape = shape.map_err(|_| StoppedError::Unusable(self.directory.join("shards")))?;
        let founding = Founding::new(&self.config, &disk.cluster_settings(), shape, &self.chain)
            .map_err(|_| StoppedError::Unusable(self.directory.join("settings")))?;
        self.replay(shard, flow_machine(table, shard, &founding))
    }

    fn replay<M: Machine>(
        &self,
        shard: ShardId,
        mut machine: M,
    ) -> Result<ReplayedShard<M>, StoppedError> {
        let failed = |source| StoppedError::Replica { shard, source };
        let replica = StoppedReplica::open(&self.directory, shard).map_err(failed)?;
        let applied = replica.play(&mut machine).map_err(failed)?;
        Ok(ReplayedShard { shard, machine, last_log: replica.last_log(), applied })
    }
}

impl<M: Machine> ReplayedShard<M> {
    fn stat(&self) -> StoreStat {
        StoreStat {
            last_log: self.last_log,
            applied: self.applied,
            outcomes_remembered: self.machine.outcomes_remembered(),
            // These counts ended with the process.
            decisions: Vec::new(),
            lease_left_ms: 0,
            is_durable: true,
            disk_is_full: false,
            table: None,
        }
    }

    fn hash(&self) -> StateHash {
        let ports = self.machine.check_pools().map(|pools| port_use(self.shard, pools));
        StateHash { applied: self.applied, hash: self.machine.state_hash(), ports }
    }
}
