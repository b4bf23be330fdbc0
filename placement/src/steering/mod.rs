//! Finds the slot of a packet, and the node of a slot. Nodes and steerers share this code.

pub(crate) mod end_ranges;
pub mod flow;
pub mod ip_protocol;
pub(crate) mod service_map;
pub mod static_map;
pub mod steer;
pub mod steering_table;
pub mod xdp;
