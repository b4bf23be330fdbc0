//! The external ports of NATs: which slot, subscriber and flow has which port.

pub(crate) mod allotment;
pub mod block_journal;
mod counted_bits;
pub(crate) mod holders;
pub(crate) mod pool_index;
pub mod pool_set;
pub(crate) mod rows;
pub(crate) mod slot_pool;
pub mod spec;

pub use allotment::{PORTS_PER_ADDRESS, PortRun, RUNS_MAX};
pub(crate) use slot_pool::{Block, Resting};
pub use slot_pool::{PoolCounts, SlotPool, port_class};
