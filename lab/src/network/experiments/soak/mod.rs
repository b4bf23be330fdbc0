//! The experiment `soak`: a company's edge with all functions, under random faults and changes.
//!
//! | modules | job |
//! |---|---|
//! | [`features`], [`faults`], [`changes`] | the lists that new features extend |
//! | [`settings`], [`schedule`], [`judge`], [`report`] | pure code: texts, steps and verdicts |
//! | [`traffic`] | runs [`clients`], [`connections`] and [`probes`] |
//! | [`runner`] | carries out the steps on [`nodes`], [`servers`] and [`sites`] |
//! | [`history`] | the facts that all of them record |

mod adoption;
mod changes;
mod clients;
mod connections;
mod disks;
mod faults;
mod features;
mod history;
mod judge;
mod nodes;
mod operator;
mod probes;
mod report;
mod runner;
mod schedule;
mod servers;
mod settings;
mod sites;
mod sockets;
mod stop;
mod take_over;
mod traffic;
mod wall_clock;

use super::Options;
use crate::network::cluster;
use crate::network::config::{LabConfigError, in_range};
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect};
use crate::network::report::LabReport;
use crate::network::steering::Steering;
use crate::network::system_under_test::System;
use crate::network::turn::RunOptions;
use changes::CHANGES;
use faults::{FAULTS, Fault};
use features::{ADDRESSES_MIN, KERNEL_PATH};
use history::{Recorder, Runs};
use nearstate_store::host::clock::wall_ms;
use operator::Operator;
use report::LeftOut;
use runner::Runner;
use schedule::Schedule;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const DEFAULT_MINUTES: u32 = 20;
/// A week.
const MINUTES_MAX: u32 = 7 * 24 * 60;
/// Random seeds stay below this, so that they are easy to type.
const RANDOM_SEEDS: u64 = 1_000_000;

/// The options of a soak.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    minutes: u32,
    seed: u64,
    program: Option<PathBuf>,
}

impl Plan {
    pub(crate) fn new(wanted: &RunOptions) -> Result<Self, LabConfigError> {
        let minutes = wanted.minutes.unwrap_or(DEFAULT_MINUTES);
        in_range("--minutes", minutes, 1, MINUTES_MAX)?;
        let random = || nearstate_store::splitmix::mix(wall_ms()) % RANDOM_SEEDS;
        Ok(Self {
            minutes,
            seed: wanted.seed.unwrap_or_else(random),
            program: wanted.program.clone(),
        })
    }

    /// Returns the absolute path of the nodes' program, after it has run once.
    fn program(&self) -> Result<PathBuf, LabError> {
        let program = match &self.program {
            Some(program) => program.canonicalize().map_err(LabError::file(program))?,
            None => super::bgp::nodes::program()?,
        };
        expect(Command::new(&program).arg("--version")).map(|_| program)
    }
}

pub(super) fn run(lab: &Lab, options: &Options) -> Result<LabReport, LabError> {
    check_fits(lab, options)?;
    let plan = &options.soak;
    let program = plan.program()?;
    let Plan { minutes, seed, .. } = *plan;
    println!("soak: --minutes {minutes} --seed {seed}. {}", lab.config.steering.description());
    println!("The logs of the nodes are in {}.", lab.directory().join("nodes").display());
    let recorder = Recorder::new();
    recorder.note("starting the servers and the nodes");
    let left_out = soak(lab, plan, &program, &recorder);
    lab.remove_disks();
    let left_out = left_out?;
    println!();
    Ok(recorder.with(|history| report::report(seed, minutes, history, &left_out)))
}

fn check_fits(lab: &Lab, options: &Options) -> Result<(), LabError> {
    let config = &lab.config;
    let why = if options.systems.iter().any(|system| *system != System::Cluster) {
        "tests only the system `cluster`".to_owned()
    } else if config.nodes < 3 || config.clients < ADDRESSES_MIN {
        format!("needs a lab with at least `nodes = 3` and `clients = {ADDRESSES_MIN}`")
    } else if config.steering == Steering::Switch {
        "needs a lab with another `steering` than \"switch\"".to_owned()
    } else {
        return traffic::clients().try_for_each(clients::Client::check_installed);
    };
    Err(LabError::Failed(format!("`soak` {why}")))
}

/// Builds the edge, runs the steps under traffic, and removes the edge.
fn soak(
    lab: &Lab,
    plan: &Plan,
    program: &Path,
    recorder: &Recorder,
) -> Result<Vec<LeftOut>, LabError> {
    cluster::prepare(lab)?;
    let network = &sites::Network::build(lab)?;
    take_over::build(lab)?;
    let mut runner = Runner {
        lab,
        recorder,
        network,
        probes: &probes::Probes::open(lab, recorder)?,
        operator: Operator { lab, network, program },
        has_other_program: plan.program.is_some(),
        dead_backend: None,
        slow_disk: None,
        inherited: None,
        nodes: nodes::prepare(lab, recorder, program)?,
        servers: servers::Servers::start(lab)?,
        variant: settings::Variant::default(),
        step_began_ms: 0,
        sampled_ms: 0,
    };
    faults::set_gateway(&runner, "replace")?;
    runner.start_nodes()?;
    let _steerers = cluster::start_steerers(lab, &runner.node(1).file())?;
    runner.set_up()?;
    let (faults, left_out) = try_faults(&mut runner);
    let names = faults.iter().map(|fault| fault.name).chain(CHANGES.iter().map(|it| it.name));
    recorder.with(|history| history.steps.extend(names.map(|name| (name, Runs::default()))));
    traffic::during(&mut runner, &mut |runner| {
        let schedule = Schedule::new(plan.seed, lab.config.nodes, faults.clone(), CHANGES);
        recorder.note(&format!("the traffic runs; no fault ends n{} alone", schedule.spared));
        runner.run(schedule, Duration::from_secs(u64::from(plan.minutes) * 60));
        recorder.note("the steps are over");
        runner.check_health().map(|()| take_over::check_last(runner))
    })?;
    runner.nodes.iter_mut().for_each(nodes::Node::shut_down);
    Ok(left_out)
}

/// Returns the faults that this machine can make, and all that the run lacks.
fn try_faults(runner: &mut Runner<'_>) -> (Vec<&'static Fault>, Vec<LeftOut>) {
    let mut possible = Vec::new();
    let mut left_out = Vec::new();
    let mut lacks = |name: &str, reason: String| {
        left_out.push(LeftOut { name: name.to_owned(), cause: "machine or options", reason });
    };
    for fault in FAULTS {
        match (fault.trial)(runner) {
            Ok(()) => possible.push(fault),
            Err(error) => lacks(fault.name, error.to_string()),
        }
    }
    if !runner.recorder.with(|history| history.features.contains_key(KERNEL_PATH.name)) {
        lacks(KERNEL_PATH.name, "the nodes have none, and their logs say why".to_owned());
    }
    for LeftOut { name, reason, .. } in &left_out {
        runner.recorder.note(&format!("left out: {name}: {reason}"));
    }
    (possible, left_out)
}
