//! Shows and measures what a Nearstate cluster does: the work behind the commands `demo`, `lab`,
//! `inspect`, `bench` and `sim`.
//!
//! The crate serves the program `nearstate`. Demo, lab and benchmarks start nodes by running the
//! current executable with `node --config FILE`, and print their progress.

mod bench;
mod chain_tables;
mod demo;
mod inspection;
mod median;
mod network;
mod plot;
mod simulations;
mod usage;

use chain_tables::with_tables;
use median::median;

pub use bench::commits::CommitFigures;
pub use bench::inspection::{InspectionBench, InspectionFigures};
pub use bench::locality::{ReportFormat, Sweep};
#[doc(hidden)]
pub use bench::machine::machine;
pub use demo::{
    DemoError, DemoPlan, FLOWS_MAX, JsonTo, NODES_FOR_KILL, PACKETS_MAX, Source, Steer,
    TrafficSpec, run_demo, watch_demo,
};
#[doc(hidden)]
pub use inspection::Mender;
pub use inspection::{
    InspectCluster, InspectError, InspectSettings, Midstream, inspect, inspect_on_cluster,
};
#[doc(hidden)]
pub use nearstate_measure::packet_path;
pub use network::{
    Experiment, FarEdge, Lab, LabConfig, LabConfigError, LabError, LabReport, RunOptions, Spread,
    System, TenantsPart, Turn,
};
pub use simulations::{Totals, open_recording, simulate_all, simulate_each};
