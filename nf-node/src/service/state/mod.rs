//! What all tasks of a running node share: plain data, and the way to the rest of the cluster.
//!
//! [`node_state::NodeState`] holds the parts. A task that needs only one of them gets only that.

pub(crate) mod chain_steering;
pub(crate) mod cluster;
pub(crate) mod cluster_shape;
pub(crate) mod control;
pub(crate) mod error;
pub(crate) mod feature;
pub(crate) mod feed_state;
pub(crate) mod fetch;
pub mod file_keeper;
pub(crate) mod foreign_functions;
pub(crate) mod found_addresses;
pub(crate) mod in_force;
pub(crate) mod kernel;
pub(crate) mod metrics_listener;
pub(crate) mod node_state;
pub(crate) mod nonce;
pub(crate) mod owned_tables;
pub(crate) mod replicas;
pub(crate) mod served;
pub(crate) mod shelf;
pub(crate) mod stopped_error;
pub(crate) mod system_view;
pub(crate) mod tenant_state;
pub(crate) mod unpooled_mappings;
