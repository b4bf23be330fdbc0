//! `nearstate orchestrate`: reads a policy, and runs its nodes until a signal ends the command.

use super::CommandResult;
use super::configuration::refuse_other_file;
use super::node::{LOG_DEFAULT, start_log};
use super::output::Output;
use super::report_text::success_if;
use clap::{Args, ValueHint};
use nearstate_orchestrator::{Fleet, FleetEvent, FleetPolicy};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::fmt::time::SystemTime;

/// The example policy, with the range and default of every key.
const EXAMPLE: &str = include_str!("../../examples/policy.toml");

fn long_help() -> String {
    format!(
        "The command starts nodes, replaces dead ones, and adds and removes nodes by the load of \
         their pipes. It logs each step to standard error.\n\nCtrl-C and SIGTERM end only the \
         orchestrator. The nodes go on, and it adopts them at its next start. To change the \
         policy, edit the file and start the command again.\n\nThe example policy with every key \
         (examples/policy.toml):\n\n{EXAMPLE}"
    )
}

/// The options of `nearstate orchestrate`.
#[derive(Debug, Args)]
#[command(after_help = "`nearstate orchestrate --help` shows every key of a policy.")]
#[command(after_long_help = long_help())]
pub(super) struct OrchestrateArgs {
    /// Policy file (TOML): the hosts, the number of nodes, and their configuration
    #[arg(value_name = "POLICY", value_hint = ValueHint::FilePath)]
    policy: PathBuf,
    /// Check the policy, list the nodes that it can run, and exit. No host is contacted
    #[arg(long, conflicts_with = "stop")]
    check: bool,
    /// End all nodes of the policy, and exit. End running orchestrators first, or they start the
    /// nodes again
    #[arg(long)]
    stop: bool,
}

#[derive(Debug, Error)]
#[error(
    "the policy {} cannot be used; `nearstate orchestrate --help` shows every key",
    path.display()
)]
struct UnusablePolicy {
    path: PathBuf,
    source: Box<dyn Error>,
}

/// Runs the command.
pub(super) async fn run(args: &OrchestrateArgs) -> CommandResult {
    let path = args.policy.clone();
    let policy = read(&path).map_err(|source| UnusablePolicy { path, source })?;
    if args.check {
        println!("{policy}\n{} can be used", args.policy.display());
        return Ok(ExitCode::SUCCESS);
    }
    let fleet = Fleet::new(policy);
    if args.stop {
        return Ok(stop(&fleet).await);
    }
    let log = Output::start(std::io::stderr())?;
    let writer = log.clone();
    start_log(LOG_DEFAULT, SystemTime, move || writer.clone())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        never = fleet.run(|event| log_event(&event)) => match never {},
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    tracing::info!(target: "orchestrator", "ends; the nodes go on, and --stop ends them");
    log.finish();
    Ok(ExitCode::SUCCESS)
}

fn read(path: &Path) -> Result<FleetPolicy, Box<dyn Error>> {
    let bytes = std::fs::read(path)?;
    refuse_other_file(&bytes)?;
    let text = nearstate_nf_node::config::text::decode(&bytes)?;
    Ok(FleetPolicy::parse(text, &std::path::absolute(path)?.with_file_name(""))?)
}

fn log_event(event: &FleetEvent) {
    if event.is_warning() {
        tracing::warn!(target: "orchestrator", "{event}");
    } else {
        tracing::info!(target: "orchestrator", "{event}");
    }
}

async fn stop(fleet: &Fleet) -> ExitCode {
    let hosts = fleet.stop_nodes().await;
    for (host, stopped) in &hosts {
        match stopped {
            Ok(names) if names.is_empty() => println!("host {host} runs no node"),
            Ok(names) => names.iter().for_each(|name| println!("{name} has stopped")),
            Err(error) => eprintln!("error: nodes may still run on host {host}: {error}"),
        }
    }
    success_if(hosts.values().all(Result::is_ok))
}
