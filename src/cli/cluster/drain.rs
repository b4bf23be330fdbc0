//! `nearstate drain` and `nearstate undrain`: take all work from a node, and give it work again.
//!
//! The cluster does the work itself, while packets flow. Ending the command does not end the drain.

use super::Query;
use crate::cli::CommandResult;
use clap::Args;
use nearstate_control::{DrainReport, Handover};
use nearstate_store::ShardId;
use nearstate_text::counted;
use serde_json::json;
use std::collections::BTreeSet;
use std::process::ExitCode;

/// The options of `nearstate drain`.
#[derive(Debug, Args)]
#[command(
    after_help = "A drained node owns no shard, so steerers send it no packets. It gives its \
    replicas to other nodes, and keeps those that no other node can take. It still serves the \
    packets that reach it. The node stays drained until `nearstate undrain`, also when it restarts."
)]
pub(in crate::cli) struct DrainArgs {
    /// Name of the node to drain
    #[arg(value_name = "NODE")]
    name: String,
    /// Show what would move, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Return at once, without waiting until the node is drained
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    /// Also withdraw the node's BGP routes, and leave a switch's traffic to another node
    #[arg(long)]
    withdraw: bool,
    #[command(flatten)]
    query: Query,
}

/// The options of `nearstate undrain`.
#[derive(Debug, Args)]
pub(in crate::cli) struct UndrainArgs {
    /// Name of the drained node; it need not run
    #[arg(value_name = "NODE")]
    name: String,
    #[command(flatten)]
    query: Query,
}

/// Runs `nearstate drain`.
pub(in crate::cli) async fn run(args: &DrainArgs) -> CommandResult {
    let DrainArgs { name, dry_run, no_wait, withdraw, query } = args;
    let client = query.client()?;
    let mut report = if *dry_run {
        client.plan_drain(name).await?
    } else if *withdraw {
        client.drain_and_withdraw(name).await?
    } else {
        client.drain(name).await?
    };
    steps(&report).iter().for_each(|step| query.print_progress(step));
    let mut told = BTreeSet::new();
    let mut warn = |report: &DrainReport| {
        let new = report.warnings.iter().filter(|warning| told.insert(warning.to_string()));
        new.for_each(|warning| eprintln!("warning: {warning}"));
    };
    warn(&report);
    let last_line = if *dry_run {
        "nothing was changed".to_owned()
    } else if *no_wait {
        format!("ordered: `nearstate drain {name}` shows the progress")
    } else {
        let mut last = left(&report);
        let progress = |now: &DrainReport| {
            warn(now);
            if core::mem::replace(&mut last, left(now)) != last {
                query.print_progress(&last);
            }
        };
        report = client.wait_for_drain(name, progress).await?;
        format!("done: {name} is drained")
    };
    query.print(&report, |_| println!("{last_line}"));
    Ok(ExitCode::SUCCESS)
}

/// Runs `nearstate undrain`.
pub(in crate::cli) async fn undrain(UndrainArgs { name, query }: &UndrainArgs) -> CommandResult {
    let was_drained = query.client()?.undrain(name).await?;
    let text = if was_drained { "takes work again" } else { "was not drained" };
    query.print_line(
        &json!({ "node": name, "was_drained": was_drained }),
        &format!("{name} {text}"),
    );
    Ok(ExitCode::SUCCESS)
}

/// Describes the change of a shard's owner, or the move of a replica.
pub(super) fn handover_words(what: &str, Handover { shard, from, to, .. }: &Handover) -> String {
    format!("{}: {what} moves from {from} to {to}", ShardId(*shard))
}

fn steps(report: &DrainReport) -> Vec<String> {
    let owners = report.handovers.iter().map(|it| handover_words("ownership", it));
    owners.chain(report.replica_moves.iter().map(|it| handover_words("a replica", it))).collect()
}

fn left(report: &DrainReport) -> String {
    let shards = counted(report.handovers.len(), "shard");
    let replicas = counted(report.replica_moves.len(), "replica");
    format!("left: {shards} to hand over, {replicas} to move")
}
