//! Commands about a running cluster as a whole: its status, settings, size and members.

pub(super) mod capacity;
pub(super) mod config;
pub(super) mod forget;
pub(super) mod reload;
pub(super) mod replicas;
pub(super) mod shards;
pub(super) mod slots;
pub(super) mod status;
pub(super) mod status_table;
pub(super) mod upgrade;
