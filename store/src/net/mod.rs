//! Connections between nodes: one for each pair, encrypted if the cluster has a key.

pub mod answer_parts;
pub(crate) mod channel;
pub mod cluster_key;
pub(crate) mod connection;
pub(crate) mod connection_room;
pub(crate) mod dial;
pub mod frame;
pub(crate) mod hello;
mod key_file;
pub mod messages;
pub(crate) mod node_names;
mod peer;
pub mod refusal_counts;
pub(crate) mod refusal_log;
pub(crate) mod replica_lease;
pub(crate) mod seal;
pub mod transport;
pub mod ways;
