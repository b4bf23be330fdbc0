//! The control messages that a node gets, and its refusals. This folder only encodes and decodes.

pub(crate) mod alerts;
pub(crate) mod backends;
pub(crate) mod control_message;
pub(crate) mod detours;
pub mod domains;
pub mod dry_run;
pub mod edge_state;
pub(crate) mod envelope;
pub(crate) mod feedback;
pub mod feeds;
pub(crate) mod file_transfer;
pub(crate) mod filter;
pub(crate) mod functions;
pub mod kernel_flow;
pub mod live;
pub(crate) mod nat;
pub(crate) mod node_steering;
pub mod placement;
pub(crate) mod refusal;
pub(crate) mod routing_log;
pub mod routing_state;
pub(crate) mod tenants;
pub mod typed;
pub(crate) mod ways;
pub mod witness_records;
