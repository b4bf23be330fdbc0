//! Nodes and orchestrators on simulated hosts, and the event loop that runs them.

pub(crate) mod checked_access;
pub(crate) mod kernel_path;
pub(crate) mod maps;
pub(crate) mod old_release;
pub(crate) mod orchestrator;
pub(crate) mod packet_half;
pub(crate) mod process;
pub(crate) mod routed_half;
pub(crate) mod settings_log;
pub(crate) mod shared_settings;
pub(crate) mod simulation;
pub(crate) mod startup;
