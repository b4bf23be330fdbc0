//! The demo's cluster of real processes: its start, its control, and the kill.

pub(crate) mod cluster;
pub(crate) mod control;
mod moves;
pub(crate) mod node_table;
pub(crate) mod readiness;
pub(crate) mod run;
pub(crate) mod rundir;
