//! The messages about ports and mappings of NATs.

pub mod adoption;
pub(crate) mod drained_ports;
pub(crate) mod mapping_filter;
pub mod take_over;
