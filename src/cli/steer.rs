//! `nearstate steer`: reads the options, and runs a steerer until a signal ends it.

use super::CommandResult;
use super::configuration::Configuration;
use super::target::TargetOptions;
use crate::steerer::{self, SteererPlan};
use clap::{Args, ValueEnum, ValueHint};
use nearstate_control::ClusterClient;
use nearstate_placement::Side;
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// The options of `nearstate steer`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run it on a Linux router between hosts and nodes, one process for each side. The router needs routes
to the nodes; several next hops are fine. Packets that the router would send to any node go to the
owner of their flow instead. The steerer follows the cluster's map and settings. When the process
ends, for any reason, the routes decide again.

  nearstate steer --node n1:7001 --side inside --from eth0 --to n1=eth1 --to n2=eth2

Steered packets skip the router's netfilter rules (nftables, iptables): no filter, no NAT and no
connection tracking. Move such rules to the nodes, or to a router before this one.

With --switch, it programs an Open vSwitch between router and nodes, with one atomic change for each
new map or version of the settings; --from and --to name ports of the bridge. The switch keeps the
last map when the process ends.

  nearstate steer --node n1:7001 --side inside --switch br0 --from LOCAL --to n1=p1 --to n2=p2")]
pub(super) struct SteerArgs {
    /// Configuration file of any node, in place of --node, --cluster and --key-file. A cluster of
    /// release 0.1.0 needs it for its chain
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(conflicts_with_all = ["node", "cluster", "key_file"])]
    config: Option<PathBuf>,
    /// The side of the nodes that this router is on
    #[arg(long, value_enum)]
    side: SideName,
    /// Ethernet interface on which packets for the nodes arrive; can be repeated
    #[arg(long, value_name = "INTERFACE", required = true)]
    from: Vec<String>,
    /// Interface that leads to a node; repeat it for each node
    #[arg(long, value_name = "NODE=INTERFACE", required = true, value_parser = parse_link)]
    to: Vec<(String, String)>,
    /// Steer in the drivers of the interfaces, by XDP: faster for short packets, but all drivers
    /// must support redirection
    #[arg(long)]
    in_driver: bool,
    /// Program this Open vSwitch bridge instead, named as for `ovs-ofctl`
    #[arg(long, value_name = "BRIDGE", conflicts_with = "in_driver")]
    switch: Option<String>,
    #[command(flatten)]
    target: TargetOptions,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SideName {
    /// The hosts that a NAT hides and a firewall protects
    Inside,
    /// All other networks
    Outside,
}

fn parse_link(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((node, interface)) if !node.is_empty() && !interface.is_empty() => {
            Ok((node.to_owned(), interface.to_owned()))
        }
        _ => Err("give NODE=INTERFACE, such as n1=eth1".to_owned()),
    }
}

/// Runs the command.
pub(super) async fn run(args: SteerArgs) -> CommandResult {
    let config = args.config.as_deref().map(Configuration::read).transpose()?.map(|it| it.node);
    let cluster = match &config {
        Some(config) => ClusterClient::new(steerer::seeds(config)),
        None => args.target.client()?,
    };
    let side = match args.side {
        SideName::Inside => Side::Inside,
        SideName::Outside => Side::Outside,
    };
    let to = args.to.into_iter().collect();
    let plan = SteererPlan {
        cluster,
        config,
        side,
        from: args.from,
        to,
        switch: args.switch,
        in_driver: args.in_driver,
    };
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let ended = async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    println!("{}", steerer::run(&plan, ended).await?);
    Ok(ExitCode::SUCCESS)
}
