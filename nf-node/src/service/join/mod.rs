//! How a node gets into a cluster: it forms one, joins one, or returns to its earlier one.
//!
//! - [`identify`] has the sequence: which cluster and which id a starting node gets.
//! - `form_or_join` decides whether the node forms a cluster, joins one or waits. `member_search`
//!   collects the facts for that.
//! - `form` forms a cluster, and `join_request` asks a member to let the node join.
//! - `restore` gives a new cluster the state of a backup.
//! - `first_settings` gets the settings with which the cluster was formed.
//! - [`before_join`] answers other nodes while this one is starting.
//! - [`cluster_mark`], `last_known_file`, `last_known_cluster` and `earlier_cluster` keep what each
//!   node remembers of its cluster. [`map_keeper`] updates that with each map.
//! - `start_anew` lets an operator tell a node to forget its cluster.
//! - `last_settings` keeps the newest settings for the cluster that follows this one.
//! - `durable_files`, [`identity_file`] and [`previous_process`] keep what a durable node
//!   remembers, and decide whether it keeps its id.
//! - `spare_tables` reserves tables for shards that the cluster may get.
//! - `move_member` reports the new address of a durable node before its store starts.
//! - `host_wait`, `name_check` and `seed_addresses` handle addresses, interfaces and host names
//!   that may come late.

pub mod before_join;
pub mod cluster_mark;
pub(crate) mod durable_files;
pub(crate) mod earlier_cluster;
pub(crate) mod first_settings;
pub(crate) mod form;
pub(crate) mod form_or_join;
pub(crate) mod host_wait;
pub mod identify;
pub mod identity_file;
pub(crate) mod join_request;
pub(crate) mod last_known_cluster;
pub(crate) mod last_known_file;
pub(crate) mod last_settings;
pub mod map_keeper;
pub(crate) mod member_search;
pub(crate) mod move_member;
pub(crate) mod name_check;
pub mod previous_process;
pub(crate) mod restore;
pub(crate) mod seed_addresses;
mod separate_steps;
pub(crate) mod spare_tables;
pub(crate) mod start_anew;
