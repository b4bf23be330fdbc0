//! The experiments with a provider edge. `edge-routes` is in [`super::bgp::table`].

pub(super) mod commands;
mod fabric;
mod far;
mod feeder;
mod messages;
pub(super) mod nonstop;
mod provider;
mod routers;
pub(super) mod speed;
pub(super) mod vpn;
mod witness;

use super::Options;
use crate::network::config::{LabConfigError, in_range};
use crate::network::error::LabError;
use crate::network::namespaces::Lab;
use crate::network::report::LabReport;
use crate::network::turn::RunOptions;
use std::path::PathBuf;
use std::time::Duration;

/// The usual size of a large table.
pub(super) const MILLION: u32 = 1_000_000;
/// Timeout for each step. Only a fault can exceed it.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The edge at the other end of the VPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum FarEdge {
    /// FRR and the MPLS of Linux, in an emulated guest
    Frr,
    /// A second cluster with one node
    Nearstate,
}

/// The options of these experiments. See [`RunOptions`].
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    kills: Option<u32>,
    pub(super) prefixes: Option<u32>,
    fallback: bool,
    far: Option<FarEdge>,
    guest: PathBuf,
}

impl Plan {
    pub(crate) fn new(wanted: &RunOptions) -> Result<Self, LabConfigError> {
        let RunOptions { kills, prefixes, fallback, far, .. } = *wanted;
        in_range("--kills", kills.unwrap_or(0), 0, 10_000)?;
        in_range("--prefixes", prefixes.unwrap_or(MILLION), 100, 2 * MILLION)?;
        let target = std::env::var_os("CARGO_TARGET_DIR").map_or("target".into(), PathBuf::from);
        let guest = wanted.guest.clone().unwrap_or_else(|| target.join("edge-guest"));
        Ok(Self { kills, prefixes, fallback, far, guest })
    }
}

/// Runs an experiment, and removes what it has added to the lab.
pub(super) fn run(
    lab: &Lab,
    options: &Options,
    experiment: fn(&Lab, &Options) -> Result<LabReport, LabError>,
) -> Result<LabReport, LabError> {
    let report = experiment(lab, options);
    lab.remove_added_hosts().and(lab.clear()).and(report)
}
