//! The use of a lab by one experiment, and the lab's state for operators.

use super::config::LabConfigError;
use super::error::LabError;
use super::experiments::edge::{self, FarEdge};
use super::experiments::tenants::{Plan, TenantsPart};
use super::experiments::{Experiment, Options, Rounds, Spread, soak};
use super::namespaces::{Lab, RunLock};
use super::report::LabReport;
use super::system_under_test::System;
use nearstate_text::{Align, TextTable};
use std::path::PathBuf;
use std::time::Duration;

/// What an operator may set for one experiment. `None` keeps the value of the lab's configuration.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RunOptions {
    /// Systems to compare; if empty, all that the experiment supports.
    pub systems: Vec<System>,
    /// Number of downloads.
    pub downloads: Option<u32>,
    /// Number of parallel downloads.
    pub at_once: Option<u32>,
    /// Size of each download in thousands of bytes.
    pub size_kb: Option<u32>,
    /// Speed of the link to the servers in Mbit/s; 0 for unlimited.
    pub link_mbit_s: Option<u32>,
    /// A capture with flows that the experiment `throughput` sends too.
    pub mix: Option<PathBuf>,
    /// A file with the prefixes of the experiment `routes`, each with the AS of its origin.
    pub routes: Option<PathBuf>,
    /// Number of rounds of the experiments `speed`, `bgp` and `tenants`; `None` for its default.
    pub rounds: Option<u32>,
    /// Duration of each measurement of `speed` and `tenants`; `None` for its default.
    pub measuring_time: Option<Duration>,
    /// Whether the nodes run with `kernel-path = false`.
    pub no_kernel_path: bool,
    /// If not empty, the experiment compares the ways of packets under each of these spreads.
    pub ways: Vec<Spread>,
    /// Number of tenants in the experiment `tenants`; `None` for its default.
    pub tenants: Option<u16>,
    /// The parts of the experiment `tenants`; if empty, all.
    pub parts: Vec<TenantsPart>,
    /// Number of kills and pauses in `nonstop`, and of kills in `edge`; `None` for their defaults.
    pub kills: Option<u32>,
    /// Size of the table in `routes`, `nonstop`, `edge-routes` and `edge-speed`.
    pub prefixes: Option<u32>,
    /// Whether `nonstop` also pauses a majority of the nodes beyond the hold time.
    pub fallback: bool,
    /// The other edge in `edge`; `None` for FRR if its guest is built.
    pub far: Option<FarEdge>,
    /// The directory that `lab/edge-guest` has built; `None` for its usual one.
    pub guest: Option<PathBuf>,
    /// Duration of `soak` in minutes, or of a load on one address in `connections`.
    pub minutes: Option<u32>,
    /// The seed of the steps of `soak`; `None` for a random one.
    pub seed: Option<u64>,
    /// The program of the nodes and commands in `soak`; `None` for this program.
    pub program: Option<PathBuf>,
}

impl RunOptions {
    /// Runs the experiment `tenants`, which needs no lab.
    ///
    /// # Errors
    /// If an option is out of range, or a node does not start. A failed case is part of the report.
    pub fn run_tenants(&self) -> Result<LabReport, LabError> {
        if !self.ways.is_empty() || self.systems.iter().any(|it| *it != System::Cluster) {
            let why = "`tenants` tests only the system `cluster`, and takes no --ways";
            return Err(LabError::Failed(why.to_owned()));
        }
        self.plan_of_tenants()?.run()
    }

    fn plan_of_tenants(&self) -> Result<Plan, LabError> {
        Plan::new(self.tenants, &self.parts, self.rounds, self.measuring_time).map_err(invalid)
    }
}

fn invalid(source: LabConfigError) -> LabError {
    LabError::Config { path: "(options of `lab run`)".into(), source }
}

/// The right to run an experiment in a lab. Only one process has it at a time.
#[derive(Debug)]
pub struct Turn<'a> {
    lab: &'a Lab,
    options: Options,
    kernel_path: bool,
    _lock: RunLock,
}

impl Lab {
    /// Ends the processes of earlier runs, and moves this process into the lab. The process must
    /// have a single thread.
    ///
    /// # Errors
    /// If an option is out of range, or another experiment is running.
    pub fn take_turn(&self, wanted: RunOptions) -> Result<Turn<'_>, LabError> {
        let mut downloads = self.config.downloads;
        for (setting, said) in [
            (&mut downloads.count, wanted.downloads),
            (&mut downloads.at_once, wanted.at_once),
            (&mut downloads.size_kb, wanted.size_kb),
            (&mut downloads.link_mbit_s, wanted.link_mbit_s),
        ] {
            *setting = said.unwrap_or(*setting);
        }
        downloads.check().map_err(invalid)?;
        let rounds = Rounds::new(wanted.rounds, wanted.measuring_time).map_err(invalid)?;
        let options = Options {
            tenants: wanted.plan_of_tenants()?,
            edge: edge::Plan::new(&wanted).map_err(invalid)?,
            soak: soak::Plan::new(&wanted).map_err(invalid)?,
            minutes: wanted.minutes,
            systems: wanted.systems,
            downloads,
            mix: wanted.mix,
            routes: wanted.routes,
            rounds,
            ways: wanted.ways,
        };
        Ok(Turn { lab: self, options, kernel_path: !wanted.no_kernel_path, _lock: self.enter()? })
    }

    /// Returns a table of the hosts, their namespaces and their processes.
    ///
    /// # Errors
    /// If the processes cannot be listed.
    pub fn status(&self) -> Result<TextTable, LabError> {
        let columns = ["host", "namespace", "processes (pid)"].map(|title| (title, Align::Left));
        let mut table = TextTable::new(&columns);
        for host in self.hosts() {
            let processes = self.processes(host)?;
            let runs = processes.iter().map(|one| format!("{} ({})", one.name, one.pid));
            let runs = runs.collect::<Vec<_>>().join(", ");
            table.row(vec![host.to_string(), self.namespace(host), runs], None);
        }
        Ok(table)
    }
}

impl Turn<'_> {
    /// Runs an experiment.
    ///
    /// # Errors
    /// If a program is missing, or a system does not start. A failed case is part of the report.
    pub fn run(&self, experiment: Experiment) -> Result<LabReport, LabError> {
        let mut lab = self.lab.clone();
        lab.config.kernel_path = self.kernel_path;
        experiment.run(&lab, &self.options)
    }
}
