//! Changes of a running cluster: its settings, level, addresses, replicas, shards, placement,
//! tables, timing and key, and of a node's own configuration.

pub(crate) mod address_keeper;
mod arrival_ledger;
pub(crate) mod cluster_level;
pub(crate) mod inherited_settings;
pub(crate) mod new_addresses;
pub(crate) mod new_document;
pub(super) mod new_functions;
pub(crate) mod old_key;
mod ordered_pools;
pub(crate) mod own_domain;
pub(crate) mod port_passing;
pub(crate) mod preparation;
pub(crate) mod rebalancing;
pub(crate) mod reload;
pub(crate) mod replica_count;
mod router_addresses;
pub(crate) mod shard_count;
pub(crate) mod shared_files;
pub(crate) mod slot_following;
mod slot_loads;
pub(crate) mod table_capacity;
pub(crate) mod timing_change;
