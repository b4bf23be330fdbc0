//! The experiment `tenants`: hundreds of tenants with equal addresses on one cluster.
//!
//! It needs no lab. The nodes are processes of this program with ports in shared memory, and one
//! thread of this process is all hosts and servers. Only the part [`kernel`] has real interfaces,
//! and needs root.

mod growth;
mod isolation;
mod kernel;
mod ledger;
mod node;
mod rates;
mod report;
mod sinks;
mod stream;
mod tenant;
mod testbed;

use super::Rounds;
use crate::network::config::{LabConfigError, in_range};
use crate::network::error::LabError;
use crate::network::report::LabReport;
use report::Findings;
use std::fmt::Display;
use std::time::Duration;

const TENANTS: u16 = 500;
/// A cluster needs room for those that the rounds add.
const TENANTS_MAX: u16 = 1900;
const ROUNDS: u32 = 7;
/// Timeout for each step. Only a fault can exceed it.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between two questions to a cluster.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// The parts of the experiment `tenants`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum TenantsPart {
    /// Check each packet and the usage, through a flood, a kill and an orderly end
    Isolation,
    /// Measure the memory of an idle tenant, and the time until a new one has its first packet
    Growth,
    /// Compare the throughput of all tenants with that of one tenant with as many flows
    Throughput,
    /// Compare throughput and new flows of a tenant with and without the flood of another
    Flood,
    /// Compare a chain with metering and NAT records with one without them
    Metering,
    /// Check tenants in the kernel path, and compare their TCP with that of `default`; needs root
    Kernel,
}

/// What the experiment does.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    tenants: u16,
    /// If empty, all.
    parts: Vec<TenantsPart>,
    rounds: Rounds,
}

impl Plan {
    /// Checks the values, and takes the defaults for missing ones.
    pub(crate) fn new(
        tenants: Option<u16>,
        parts: &[TenantsPart],
        rounds: Option<u32>,
        time: Option<Duration>,
    ) -> Result<Self, LabConfigError> {
        let tenants = tenants.unwrap_or(TENANTS);
        in_range("--tenants", u32::from(tenants), 2, u32::from(TENANTS_MAX))?;
        let rounds = Rounds::new(rounds.or(Some(ROUNDS)), time)?;
        Ok(Self { tenants, parts: parts.to_vec(), rounds })
    }

    pub(crate) fn run(&self) -> Result<LabReport, LabError> {
        use TenantsPart::{Flood, Growth, Isolation, Kernel, Metering, Throughput};
        let mut findings = Findings::new(self);
        for part in [Isolation, Growth, Throughput, Flood, Metering, Kernel] {
            if !self.parts.is_empty() && !self.parts.contains(&part) {
                continue;
            }
            eprintln!("{} ...", format!("{part:?}").to_lowercase());
            match part {
                Isolation => isolation::run(self, &mut findings)?,
                Growth => growth::run(self, &mut findings)?,
                Throughput => rates::of_many_tenants(self, &mut findings)?,
                Flood => rates::beside_a_flood(self, &mut findings)?,
                Metering => rates::with_metering(self, &mut findings)?,
                Kernel => kernel::run(self, &mut findings)?,
            }
        }
        Ok(findings.into_report())
    }
}

fn failed(why: impl Display) -> LabError {
    LabError::Failed(why.to_string())
}

fn late(what: impl Display) -> LabError {
    failed(format!("after {} s, {what}", TIMEOUT.as_secs()))
}
