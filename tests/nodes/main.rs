//! Runs real node processes with their configurations and commands, and checks their state after
//! kills.

mod addresses;
mod api;
mod backup;
mod capture_files;
mod captures;
mod commands;
mod durability;
mod files;
mod key_change;
mod life;
mod locality;
mod moves;
mod one_cluster;
mod operators;
mod outputs;
mod placement;
mod process;
mod reload;
mod replicas;
mod saved_settings;
mod sender;
mod settings;
mod shard_count;
mod table_capacity;
mod timing;
