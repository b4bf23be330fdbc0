//! Shows and measures what a Nearstate cluster does: the work behind the commands `demo`, `lab`,
//! `bench` and `sim`.
//!
//! The crate serves the program `nearstate`. Demo, lab and benchmarks start nodes by running the
//! current executable with `node --config FILE`, and print their progress.

mod bench;
mod demo;
mod network;
mod plot;
mod simulations;

pub use bench::locality::{ReportFormat, Sweep};
#[doc(hidden)]
pub use bench::{machine::machine, packet_path};
pub use demo::{
    DemoError, DemoPlan, FLOWS_MAX, JsonTo, NODES_FOR_KILL, PACKETS_MAX, Source, Steer,
    TrafficSpec, run_demo, watch_demo,
};
pub use network::{
    Experiment, Lab, LabConfig, LabConfigError, LabError, LabReport, RunOptions, System, Turn,
};
pub use simulations::{Totals, open_recording, simulate_all, simulate_each};
