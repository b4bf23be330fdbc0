//! `nearstate start-anew`: lets the node of this host start without the cluster that it was in.

use super::configuration::Configuration;
use super::{CommandResult, target};
use clap::{Args, ValueHint};
use nearstate_nf_node::config::node::Start;
use nearstate_nf_node::service;
use std::path::PathBuf;
use std::process::ExitCode;

/// The options of `nearstate start-anew`.
#[derive(Debug, Args)]
#[command(after_help = "\
A node that was in a cluster forms no other one while a member may still run: both would give out
the same addresses and ports. Make sure that the nodes which its log names have ended. Then run this
command on the node's host or in its container, as the node's user. The node may wait or be stopped.

The node then waits for no node that is missing or silent, but still joins a cluster that answers.
The permission ends when the node is in a cluster again.")]
pub(super) struct StartAnewArgs {
    /// Configuration file of the node [default: $NEARSTATE_CONFIG, or /etc/nearstate/node.toml]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    config: Option<PathBuf>,
}

/// Runs the command.
pub(super) async fn run(args: &StartAnewArgs) -> CommandResult {
    let path = args.config.clone().unwrap_or_else(target::local_config);
    let mut config = Configuration::read(&path)?.node;
    config.key_file = config.key_file.map(|file| target::find_key_file(&file, &path));
    let permission = service::start_anew(&config).await?;
    let next = match config.start {
        Start::Form { .. } => {
            "it forms a new one unless a member answers, now or at its next start"
        }
        Start::Join { .. } => "at its next start it joins the cluster of its seeds",
    };
    println!("{} forgets its earlier cluster: {next}", config.name);
    println!("the permission is {}", permission.display());
    Ok(ExitCode::SUCCESS)
}
