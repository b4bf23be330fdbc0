//! Configuration files: how their text is read, their values, and the messages about errors in
//! them.

pub mod address_plan;
pub mod address_range;
pub mod api;
pub mod chain;
pub mod changes;
pub mod cluster_document;
pub mod dead_rules;
pub mod edge;
#[doc(hidden)]
pub mod feeds;
pub mod files;
pub mod founding_defaults;
pub mod guards;
pub mod host_names;
mod local_network;
pub mod nat_records;
pub mod node;
pub mod pipes;
#[doc(hidden)]
pub mod port_tables;
pub mod remote;
pub mod router;
pub mod settings_change;
pub mod shared_settings;
pub mod static_mapping;
pub mod tenant;
#[doc(hidden)]
pub mod test_node;
pub mod text;
pub mod variables;
pub mod warnings;

pub use local_network::LocalNetwork;
