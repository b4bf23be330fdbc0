//! The store of one node: it serves peers, clients and tools, and moves slots.

mod awaited;
pub mod before_join;
mod card_use;
pub mod client;
pub mod driver;
pub mod embedded;
pub(crate) mod full_disk;
pub mod inspection;
mod operations;
pub mod pool_changes;
pub(crate) mod replica_leases;
pub(crate) mod serve;
mod shard_start;
mod shard_threads;
pub mod slot_mover;
pub(crate) mod start_error;
pub mod state_copy;
mod stopped;

pub use stopped::{StoppedError, StoppedReplica};
