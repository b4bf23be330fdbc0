//! The command line: its subcommands, and how errors are printed.
//!
//! Each command has a file of its own, which parses its flags and prints. The crate
//! `nearstate_control` has the operations on running clusters.
//!
//! Errors go to standard error and say what to do. The exit code is 0 for success, 1 for a failure,
//! and 2 for a usage error.

mod api;
mod backup;
mod backup_streams;
mod bench;
mod cluster;
mod configuration;
mod demo;
mod flow;
mod help;
mod hints;
mod inspect;
mod key;
mod lab;
mod nat;
mod nf;
mod node;
mod orchestrate;
mod output;
mod ready;
mod reference;
mod report_text;
mod setup;
mod signals;
mod sim;
mod start_anew;
mod steer;
mod store;
mod take_over;
mod target;
mod watch;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use cluster::{
    backends, capacity, config, domains, drain, edge, forget, items, rebalance, reload, replicas,
    routing, rules, sets, shards, slots, status, tenant, upgrade, usage,
};
use flow::{end, explain, trace};
use nearstate_api::items::ItemKind;
use serde::Serialize;
use setup::{doctor, import, init, join};
use signal_hook::consts::SIGXFSZ;
use std::error::Error;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;
use std::sync::Arc;

/// Runs network functions (NAT, firewall, load balancer) on a cluster of nodes. The nodes replicate
/// their flow state, so any node can process any packet
#[derive(Debug, Parser)]
#[command(name = "nearstate", version, max_term_width = 100, after_help = FIRST_STEPS)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const FIRST_STEPS: &str = "First steps:
  nearstate demo
      three nodes with generated traffic; one of them is killed
  nearstate init
      the first node of a gateway on this host
  nearstate import /etc/nftables.conf
      the settings that do what an old gateway does";

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster on this machine, send packets through it, kill a node, and check every
    /// packet
    Demo(demo::DemoArgs),
    /// Set up the first node of a cluster, and print a login link and a command for the others
    Init(init::InitArgs),
    /// Make this host a further node, with a token
    Join(join::JoinArgs),
    /// Print a command with a new token, by which further hosts join
    Invite(join::InviteArgs),
    /// Check this host and its ways to the other nodes, and name remedies
    Doctor(doctor::DoctorArgs),
    /// Turn files of nftables, iptables, HAProxy or keepalived into settings
    Import(import::ImportArgs),
    /// Run on a Linux gateway: move its addresses and open connections to the cluster (root)
    TakeOver(take_over::TakeOverArgs),
    /// Add, change and remove firewall rules
    #[command(subcommand)]
    Rule(items::ItemCommand),
    /// Add, change and remove port forwards, each with its rule
    #[command(subcommand)]
    Forward(items::ItemCommand),
    /// Add, change and remove whole sets of addresses or ports
    #[command(subcommand)]
    Set(items::ItemCommand),
    /// Add, change and remove services of the load balancer
    #[command(subcommand)]
    Service(items::ItemCommand),
    /// Add, change and remove external addresses for selected flows
    #[command(subcommand)]
    Pool(items::ItemCommand),
    /// Add, change, drain and remove the backends of a service
    #[command(subcommand)]
    Backend(items::BackendCommand),
    /// Run one node of a cluster
    Node(node::NodeArgs),
    /// Run the nodes of a policy as processes or containers: replace dead ones, and scale by load
    Orchestrate(orchestrate::OrchestrateArgs),
    /// Create or change the key file that secures the connections between nodes, and from commands
    /// to nodes
    Key(key::KeyArgs),
    /// Let running nodes read their configuration and key files again
    Reload(reload::ReloadArgs),
    /// Create, list and revoke the tokens of the REST API
    #[command(subcommand)]
    Token(api::token::TokenCommand),
    /// Print a link that logs a browser in to the dashboard once
    Login(api::login::LoginArgs),
    /// Ask whether a node takes packets and its replicas vote; the exit code tells
    Ready(ready::ReadyArgs),
    /// Show the nodes, shards and counters of a running cluster
    Status(status::StatusArgs),
    /// Show and change the settings of a running cluster, while packets flow
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// List the firewall's rules with their counters
    Rules(rules::RulesArgs),
    /// List the domains that the firewall has denied, logged or learned
    Domains(domains::DomainsArgs),
    /// Show, add and remove the elements of sets
    #[command(subcommand)]
    Sets(sets::SetsCommand),
    /// Add, show, change and remove tenants, while packets flow
    #[command(subcommand, alias = "tenants")]
    Tenant(tenant::TenantCommand),
    /// Set up a provider edge for MPLS VPNs, and show its sessions, tables and routes
    #[command(subcommand)]
    Edge(edge::EdgeCommand),
    /// Show the packets, bytes and flows of each tenant in a billing period
    Usage(usage::UsageArgs),
    /// Show which releases the nodes run, and confirm an upgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Show how many slots each shard holds, and move slots to another shard
    Slots(slots::SlotsArgs),
    /// Even out the packets and entries of the nodes, while packets flow
    Rebalance(rebalance::RebalanceArgs),
    /// Let other nodes take over the shards and replicas of a node, while packets flow
    Drain(drain::DrainArgs),
    /// Let a drained node take work again
    Undrain(drain::UndrainArgs),
    /// Change how many replicas each shard of a running cluster has, while packets flow
    Replicas(replicas::ReplicasArgs),
    /// Raise the number of flow entries that each shard of a running cluster may have
    Capacity(capacity::CapacityArgs),
    /// Add shards to a running cluster, while packets flow
    Shards(shards::ShardsArgs),
    /// Run on a router in front of the nodes: send each packet to the node that owns its flow
    /// (root)
    Steer(steer::SteerArgs),
    /// Inspect the stores of running nodes, and check the files of stopped ones
    #[command(subcommand)]
    Store(store::StoreCommand),
    /// Show the use of external ports, list NAT mappings, and find past holders
    #[command(subcommand)]
    Nat(nat::NatCommand),
    /// Describe the network functions, and show their counters
    #[command(subcommand)]
    Nf(nf::NfCommand),
    /// Show the health and the open connections of the load balancer's backends
    Backends(backends::BackendsArgs),
    /// List, add and remove the weights, limits and blocks of the feedback
    #[command(subcommand)]
    Decisions(cluster::decisions::DecisionsCommand),
    /// Show the connected, static and learned routes of the nodes, or the route to an address
    Routes(routing::RoutesArgs),
    /// Show the attachments of the nodes, and the gateways, peers and hosts on them
    #[command(alias = "neighbors")]
    Neighbours(routing::NeighboursArgs),
    /// Show the BGP sessions of the nodes, and whether each node announces its routes
    Bgp(routing::BgpArgs),
    /// Show the packets and bytes that the meter has counted, by class and host
    Meter(flow::meter::MeterArgs),
    /// Follow new flows, dropped packets, or the busiest nodes, flows and hosts
    #[command(subcommand)]
    Watch(watch::WatchCommand),
    /// Show everything about one flow: entries, timers, dropped packets, and a trace of its next
    /// packet
    Explain(explain::ExplainArgs),
    /// End a flow, or all flows of a host, even if they are in use
    End(end::EndArgs),
    /// Continue without nodes that are lost for good, even if they were a majority
    Forget(forget::ForgetArgs),
    /// Let the node of this host start without the cluster that it was in, if that is gone for good
    StartAnew(start_anew::StartAnewArgs),
    /// Copy the state of a running cluster into a file, with which a new cluster can start
    Backup(backup::BackupArgs),
    /// Test a cluster, or another system, with real clients and servers in network namespaces
    /// (root)
    Lab(lab::LabArgs),
    /// Trace one packet through chain and store, step by step; no state changes
    Trace(trace::TraceArgs),
    /// Run rules in Suricata's syntax over a capture, and print the alerts as EVE JSON
    Inspect(inspect::InspectArgs),
    /// Simulate clusters under faults, each from one seed, and check every promise
    Sim(sim::SimArgs),
    /// Measure on this machine what packets cost
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Print a script with which a shell completes commands and flags
    Completion(reference::CompletionArgs),
    /// Write a man page for each command
    Manual(reference::ManualArgs),
}

/// Result of a command.
type CommandResult = Result<ExitCode, Box<dyn Error>>;

/// The container image is built without demo, lab and simulator, which are a sixth of the program.
const HAS_LAB: bool = option_env!("NEARSTATE_WITHOUT_LAB").is_none();

/// Exit code after a usage error, as clap has it.
const EXIT_USAGE: u8 = 2;

/// Makes a write beyond a file size limit (`ulimit -f`, `LimitFSIZE=`) return an error. Without a
/// handler, SIGXFSZ would kill the process without a message.
fn survive_file_size_limits() {
    let noticed = signal_hook::flag::register(SIGXFSZ, Arc::default());
    debug_assert!(noticed.is_ok(), "this signal can be handled");
}

/// Returns all commands with their help.
fn definition() -> clap::Command {
    help::with_groups(items::with_keys(Cli::command()))
}

/// Runs the command that the process was started with.
pub(crate) fn main() -> ExitCode {
    output::exit_on_failed_print();
    survive_file_size_limits();
    let cli = definition().try_get_matches().and_then(|it| Cli::from_arg_matches(&it));
    let cli = cli.unwrap_or_else(|message| {
        // Clap would end with success after a help text that it could not write.
        if let (Err(error), false) = (message.print(), message.use_stderr()) {
            output::exit_after_failed_write("standard output", &error.to_string());
        }
        std::process::exit(message.exit_code())
    });
    run(cli.command).unwrap_or_else(|error| fail(&*error))
}

fn run(command: Command) -> CommandResult {
    match command {
        Command::Demo(_) | Command::Lab(_) | Command::Sim(_) | Command::Bench(_) if !HAS_LAB => {
            Err("the container image leaves this command out: install the package, or use Cargo"
                .into())
        }
        Command::Demo(args) => demo::run(args),
        Command::Init(args) => block_on(init::run(&args)),
        Command::Join(args) => block_on(join::run(&args)),
        Command::Invite(args) => block_on(join::invite(&args)),
        Command::Doctor(args) => block_on(doctor::run(&args)),
        Command::Import(args) => import::run(&args),
        Command::TakeOver(args) => block_on(take_over::run(&args)),
        Command::Rule(command) => block_on(items::run(ItemKind::Rules, &command)),
        Command::Forward(command) => block_on(items::run(ItemKind::Forwards, &command)),
        Command::Set(command) => block_on(items::run(ItemKind::Sets, &command)),
        Command::Service(command) => block_on(items::run(ItemKind::Services, &command)),
        Command::Pool(command) => block_on(items::run(ItemKind::Pools, &command)),
        Command::Backend(command) => block_on(items::run_backend(&command)),
        Command::Node(args) => node::run(&args),
        Command::Orchestrate(args) => block_on(orchestrate::run(&args)),
        Command::Lab(args) => lab::run(&args),
        Command::Key(args) => key::run(&args),
        Command::Reload(args) => block_on(reload::run(&args)),
        Command::Token(command) => block_on(api::token::run(&command)),
        Command::Login(args) => block_on(api::login::run(&args)),
        Command::Ready(args) => ready::run(&args),
        Command::Status(args) => block_on(status::run(&args)),
        Command::Config(command) => block_on(config::run(&command)),
        Command::Domains(args) => block_on(domains::run(&args)),
        Command::Rules(args) => block_on(rules::run(&args)),
        Command::Sets(command) => block_on(sets::run(&command)),
        Command::Tenant(command) => block_on(tenant::run(&command)),
        Command::Edge(command) => block_on(edge::run(&command)),
        Command::Usage(args) => block_on(usage::run(&args)),
        Command::Upgrade(command) => block_on(upgrade::run(&command)),
        Command::Slots(args) => block_on(slots::run(&args)),
        Command::Rebalance(args) => block_on(rebalance::run(&args)),
        Command::Drain(args) => block_on(drain::run(&args)),
        Command::Undrain(args) => block_on(drain::undrain(&args)),
        Command::Replicas(args) => block_on(replicas::run(&args)),
        Command::Capacity(args) => block_on(capacity::run(&args)),
        Command::Shards(args) => block_on(shards::run(&args)),
        Command::Steer(args) => block_on(steer::run(args)),
        Command::Store(command) => block_on(store::run(&command)),
        Command::Nf(command) => block_on(nf::run(&command)),
        Command::Nat(command) => block_on(nat::run(&command)),
        Command::Backends(args) => block_on(backends::run(&args)),
        Command::Decisions(command) => block_on(cluster::decisions::run(&command)),
        Command::Routes(args) => block_on(routing::routes(&args)),
        Command::Neighbours(args) => block_on(routing::neighbours(&args)),
        Command::Bgp(args) => block_on(routing::bgp(&args)),
        Command::Meter(args) => block_on(flow::meter::run(&args)),
        Command::Watch(command) => block_on(watch::run(&command)),
        Command::Explain(args) => block_on(explain::run(&args)),
        Command::End(args) => block_on(end::run(&args)),
        Command::Forget(args) => block_on(forget::run(&args)),
        Command::StartAnew(args) => block_on(start_anew::run(&args)),
        Command::Backup(args) => block_on(backup::run(&args)),
        Command::Trace(args) => block_on(trace::run(&args)),
        Command::Inspect(args) => inspect::run(args),
        Command::Sim(args) => sim::run(&args),
        Command::Bench(command) => bench::run(&command),
        Command::Completion(args) => reference::print_completion(&args),
        Command::Manual(args) => reference::write_manual(&args),
    }
}

/// Prints the error of a command, and returns its exit code.
fn fail(error: &(dyn Error + 'static)) -> ExitCode {
    // Commands that buffer their output return the error of the write.
    if error.downcast_ref().is_some_and(|it: &io::Error| it.kind() == ErrorKind::BrokenPipe) {
        return ExitCode::from(output::EXIT_SIGPIPE);
    }
    // The exit code tells of the failure even if standard error takes no message.
    let _ = print_error(error);
    let is_usage = error.downcast_ref().is_some_and(target::TargetError::is_usage);
    if is_usage { ExitCode::from(EXIT_USAGE) } else { ExitCode::FAILURE }
}

fn print_error(error: &(dyn Error + 'static)) -> io::Result<()> {
    let mut to = io::stderr();
    writeln!(to, "error: {}", with_causes(error))?;
    hints::of(error).iter().try_for_each(|hint| writeln!(to, "hint: {hint}"))
}

/// Runs the asynchronous part of a command to its end, on this thread.
fn block_on<T>(work: impl Future<Output = Result<T, Box<dyn Error>>>) -> Result<T, Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("this host cannot open connections: {error}"))?;
    let result = runtime.block_on(work);
    // The look-up of a host name cannot be cancelled, and the command does not wait for it.
    runtime.shutdown_background();
    result
}

/// Returns a report as JSON with sorted keys. `{}` prints it in one line, `{:#}` indented.
fn to_json(report: &impl Serialize) -> serde_json::Value {
    serde_json::to_value(report).expect("the keys of a report are text")
}

/// Returns the text of an error, and a line for each cause that the text does not contain.
fn with_causes(error: &dyn Error) -> String {
    let mut told = error.to_string();
    let mut text = told.clone();
    let mut source = error.source();
    while let Some(cause) = source {
        let words = cause.to_string();
        // Many messages already contain their cause.
        if !told.contains(&words) {
            text += &format!("\n  because: {words}");
        }
        told = words;
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_and_option_has_a_help_text() {
        let cli = Cli::command();
        let commands = cli.get_subcommands();
        for command in commands.flat_map(|one| one.get_subcommands().chain([one])) {
            assert!(command.get_about().is_some(), "{}", command.get_name());
            for argument in command.get_arguments().filter(|argument| argument.get_id() != "help") {
                let name = argument.get_id();
                assert!(argument.get_help().is_some(), "{} {name}", command.get_name());
            }
        }
    }
}
