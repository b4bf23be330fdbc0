//! The simulated world: hosts, their network, and the faults that a seed draws for them.

pub(crate) mod connection;
pub(crate) mod fault_targets;
pub(crate) mod faults;
pub(crate) mod host;
pub(crate) mod network;
