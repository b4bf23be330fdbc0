//! `nearstate edge`: sets up the provider edge, and shows its sessions, tables and routes.

use super::Query;
use super::config::read_text;
use super::routing::table_text;
use super::tenant::{applied_words, print_change};
use crate::cli::CommandResult;
use crate::cli::report_text::{success_if, success_if_complete};
use crate::cli::target::TenantOption;
use clap::{Args, Subcommand, ValueHint};
use nearstate_control::{Destination, EdgeReport};
use nearstate_nf_node::config::edge::EdgeFile;
use nearstate_nf_node::service::TenantChange;
use nearstate_text::moment::utc;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

const NO_EDGE: &str = "the cluster has no edge: `nearstate edge apply` sets one up";

/// The subcommands of `nearstate edge`.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum EdgeCommand {
    /// Set up the edge, or change it to what its file says, while packets flow
    Apply(ApplyArgs),
    /// Show the edge's address, speaker and labels, or print its file
    Show(ShowArgs),
    /// Remove an edge without customers, and end its sessions
    Remove(RemoveArgs),
    /// Show the BGP sessions that belong to the cluster
    Sessions(SessionsArgs),
    /// Show the routing tables of the customers, and whether all nodes agree on them
    Tables(TablesArgs),
    /// Show the routes of one table, or those to an address
    Routes(RoutesArgs),
    /// Hand all sessions to another node, which no peer notices
    Move(MoveArgs),
}

/// The options of `nearstate edge apply`.
#[derive(Debug, Args)]
#[command(after_help = "Start with examples/edge.toml, or with `nearstate edge show --file`. \
    Customers are tenants: `nearstate tenant apply` adds them.")]
pub(in crate::cli) struct ApplyArgs {
    #[command(flatten)]
    query: Query,
    /// The file of the edge; - is standard input
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,
    /// Check and explain the change, and apply nothing
    #[arg(long)]
    dry_run: bool,
    /// A note for this version
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    note: String,
    /// Apply only if the edge is at this version; 0 requires that there is none
    #[arg(long, value_name = "VERSION")]
    after: Option<u64>,
}

/// The options of `nearstate edge show`.
#[derive(Debug, Args)]
pub(in crate::cli) struct ShowArgs {
    #[command(flatten)]
    query: Query,
    /// Print its file, for `nearstate edge apply`
    #[arg(long)]
    file: bool,
}

/// The options of `nearstate edge remove`.
#[derive(Debug, Args)]
pub(in crate::cli) struct RemoveArgs {
    #[command(flatten)]
    query: Query,
}

/// The options of `nearstate edge sessions`.
#[derive(Debug, Args)]
#[command(after_help = "The table `default` has the peers of the edge's file. `takeovers` counts \
    the changes of the speaker that a session has survived. With --json, each session also has its \
    counters. Exit code 1 if a session is down, or no node is the speaker.")]
pub(in crate::cli) struct SessionsArgs {
    /// Show only the sessions of this customer
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    #[command(flatten)]
    query: Query,
}

/// The options of `nearstate edge tables`.
#[derive(Debug, Args)]
#[command(
    after_help = "A table that is equal on several nodes appears once. While routes change, \
    nodes differ for a moment. Exit code 1 if a node does not answer."
)]
pub(in crate::cli) struct TablesArgs {
    /// Show only the table of this customer
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Show only the node with this name
    #[arg(long, value_name = "NAME")]
    only: Option<String>,
    #[command(flatten)]
    query: Query,
}

/// The options of `nearstate edge routes`.
#[derive(Debug, Args)]
#[command(after_help = "The origin is `own` for networks, static routes and pools, `peer` for a \
    route of a session, `vpn` for one of another edge, `table` for one of another customer, and \
    `transport` for a way to other edges. The top label comes first.")]
pub(in crate::cli) struct RoutesArgs {
    /// Show the routes that packets to this address take, or the routes within this prefix
    #[arg(value_name = "ADDRESS|PREFIX")]
    to: Option<Destination>,
    /// Most routes
    #[arg(long, default_value_t = 100)]
    limit: usize,
    #[command(flatten)]
    tenant: TenantOption,
    #[command(flatten)]
    query: Query,
}

/// The options of `nearstate edge move`.
#[derive(Debug, Args)]
#[command(after_help = "The speaker is the owner of the system shard. The choice lasts: if the \
    node fails or is drained, another one takes over until it is back.")]
pub(in crate::cli) struct MoveArgs {
    /// Name of the node that should be the speaker
    #[arg(value_name = "NODE", required_unless_present = "anywhere")]
    name: Option<String>,
    /// End the choice, so that the sessions stay wherever they are
    #[arg(long, conflicts_with = "name")]
    anywhere: bool,
    /// Return at once, without waiting until the node is the speaker
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    query: Query,
}

/// Runs the command.
pub(in crate::cli) async fn run(command: &EdgeCommand) -> CommandResult {
    match command {
        EdgeCommand::Apply(args) => apply(args).await?,
        EdgeCommand::Show(ShowArgs { query, file }) => {
            let edge = query.client()?.edge().await?.ok_or(NO_EDGE)?;
            query.print(&edge, |it| if *file { print!("{}", it.document) } else { print_edge(it) });
        }
        EdgeCommand::Remove(RemoveArgs { query }) => {
            print_change(query, &query.client()?.remove_edge().await?, "the edge is removed");
        }
        EdgeCommand::Sessions(SessionsArgs { tenant, query }) => {
            let client = query.client()?.within_named(tenant.as_deref()).await?;
            let report = client.edge_sessions().await?;
            query.print(&report, |it| print!("{}", table_text(&it.table())));
            warn_of_silence(&report.no_answer);
            return Ok(success_if(report.is_healthy()));
        }
        EdgeCommand::Tables(args) => return tables(args).await,
        EdgeCommand::Routes(RoutesArgs { to, limit, tenant, query }) => {
            let report = tenant.of(query.client()?).await?.edge_routes(*to, *limit).await?;
            query.print(&report, |it| print!("{}", table_text(&it.table())));
        }
        EdgeCommand::Move(MoveArgs { name, no_wait, query, .. }) => {
            let client = query.client()?;
            if name.is_some() {
                client.edge().await?.ok_or(NO_EDGE)?;
            }
            client.choose_speaker(name.as_deref()).await?;
            let text = match name {
                None => "no node is chosen: the sessions stay where they are".to_owned(),
                Some(_) if *no_wait => {
                    "ordered: `nearstate edge show` names the speaker".to_owned()
                }
                Some(name) => {
                    client.wait_for_speaker(name).await?;
                    format!("done: {name} is the speaker")
                }
            };
            query.print_line(&json!({ "speaker": name, "is_done": !no_wait }), &text);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn apply(args: &ApplyArgs) -> Result<(), Box<dyn std::error::Error>> {
    let ApplyArgs { query, file, dry_run, note, after } = args;
    let mut change = TenantChange::default();
    change.document = read_text(file)?;
    EdgeFile::parse(&change.document)
        .map_err(|error| format!("{} cannot be used: {error}", file.display()))?;
    (change.note, change.after, change.is_trial) = (note.clone(), *after, *dry_run);
    let outcome = query.client()?.apply_edge(change).await?;
    print_change(query, &outcome, &format!("the edge {}", applied_words(&outcome, *dry_run)));
    Ok(())
}

async fn tables(TablesArgs { tenant, only, query }: &TablesArgs) -> CommandResult {
    let client = query.client()?.within_named(tenant.as_deref()).await?;
    let report = client.edge_tables(only.as_deref()).await?;
    if report.nodes.is_empty() && report.no_answer.is_empty() {
        return Err("no live node has this name; `nearstate status` lists all".into());
    }
    let texts = || report.tables().iter().map(table_text).collect::<Vec<_>>();
    query.print(&report, |_| print!("{}", texts().join("\n")));
    warn_of_silence(&report.no_answer);
    Ok(success_if_complete(&client, report.no_answer.is_empty()).await)
}

fn warn_of_silence(nodes: &[String]) {
    if !nodes.is_empty() {
        eprintln!("warning: no answer from {}: see `nearstate status`", nodes.join(", "));
    }
}

fn print_edge(edge: &EdgeReport) {
    let note = if edge.note.is_empty() { String::new() } else { format!(": {}", edge.note) };
    println!("edge, version {} of {}{note}", edge.version, utc(edge.applied_s * 1000));
    edge.facts().iter().for_each(|(label, value)| println!("  {label:<10} {value}"));
    edge.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
}
