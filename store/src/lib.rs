//! A Raft-replicated in-memory store of flow state, read in place.

pub mod batch;
mod bucket;
mod byte_reader;
pub mod consensus;
pub mod disk;
mod earlier_paths;
pub mod flow;
pub mod fnv;
pub mod host;
pub mod key;
pub mod large;
mod large_edit;
pub mod limits;
pub mod link;
pub mod mutant;
pub mod net;
mod payload;
pub mod pools;
mod raft;
#[cfg(test)]
mod released_formats_tests;
pub mod server;
pub mod shard;
pub mod slot_set;
pub mod splitmix;
pub mod table;
mod tally;
pub mod transaction;
pub mod types;
mod write;

pub use batch::{decode_batch, encode_batch};
pub use bucket::Bucket;
#[doc(hidden)]
pub use earlier_paths::*;
pub use flow::machine::{Machine, Reply};
pub use flow::tenants::{SlotRun, TenantTerms, TenantUse};
pub use flow::upkeep::{EntryRules, SoftTerms};
pub use flow::{FlowMachine, FlowMachineConfig, FlowMachineStats};
pub use host::doorbell::Doorbell;
pub use host::region::{Backing, Region, RegionError};
pub use key::{Address, Endpoint, Key, Value};
pub use link::slot_map::SlotMap;
pub use net::cluster_key::{ClusterKey, ClusterKeyError};
pub use net::refusal_counts::{RefusalCounts, RefusalReason};
pub use pools::spec::PoolSpec;
pub use server::embedded::{Embedded, EmbeddedConfig};
pub use server::inspection::Inspection;
pub use server::replica_leases::ReplicaLeases;
pub use shard::lease::LeaseCell;
pub use shard::periodic_work::UpkeepCounts;
pub use slot_set::SlotSet;
pub use table::export::TableExport;
pub use table::layout::KeyHash;
pub use table::location_cache::LocationCache;
pub use table::reader::{ReadError, RegionIdentity, TableError, TableReader};
pub use table::scan::{ScannedEntry, TableScan};
pub use table::spot::Spot;
pub use table::stats::{RegionStats, TableStats};
pub use table::{Table, TableFull};
pub use tally::Tally;
pub use transaction::{
    Condition, Fill, Outcome, Refusal, Take, Transaction, TransactionId, Wish, Write,
};
pub use types::{Epoch, LogIndex, NodeId, PoolId, ShardId, SlotId, TenantId, Term, Time, Version};

/// An entry as read from a table. Value and version belong to one write, except for the two words
/// that count packets, if the entry has them ([`EntryRules::tally`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The value.
    pub value: Value,
    /// The shard's mutation count when the entry was written.
    pub version: Version,
    /// The slot of the entry's key.
    pub slot: SlotId,
}

impl Entry {
    /// An empty entry, to be overwritten by a read.
    pub const BLANK: Self = Self { value: Value::ZERO, version: Version(0), slot: SlotId(0) };
}
