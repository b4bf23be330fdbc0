//! `nearstate replicas`: changes how many replicas each shard of a running cluster has.
//!
//! The cluster adds and removes the replicas itself, while packets flow. This command only gives
//! the order, and then shows the progress. Ending the command does not cancel the order.

use super::Query;
use crate::cli::CommandResult;
use clap::Args;
use nearstate_control::ReplicasProgress;
use nearstate_placement::limits::REPLICAS_MAX;
use nearstate_text::counted;
use std::process::ExitCode;

/// The options of `nearstate replicas`.
#[derive(Debug, Args)]
#[command(
    after_help = "A shard survives the loss of any minority of its replicas: one of 3, two of 5. \
    More replicas cost memory on more nodes, and each new flow waits for more of them. Shards lose \
    one replica at a time, never that of their owner, and only while all others have caught up.

If fewer nodes run than replicas are wanted, each shard gets one on every node, and the others as \
    soon as more nodes join. `nearstate status` shows the wanted number and the replicas."
)]
pub(in crate::cli) struct ReplicasArgs {
    /// Wanted number of replicas of each shard
    #[arg(value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=REPLICAS_MAX as i64))]
    wanted: u16,
    /// Return at once, without waiting until all shards have their replicas
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    query: Query,
}

/// Runs the command.
pub(in crate::cli) async fn run(args: &ReplicasArgs) -> CommandResult {
    let ReplicasArgs { wanted, no_wait, query } = args;
    let client = query.client()?;
    let order = client.set_replicas(*wanted).await?;
    let replicas = counted((*wanted).into(), "replica");
    query.print_progress(&format!("ordered: {replicas} of each shard"));
    if order.missing_nodes > 0 {
        let nodes = counted(order.possible(), "node");
        let more = counted(order.missing_nodes, "more node");
        eprintln!("warning: only {nodes} can hold replicas: start {more}");
    }
    if *no_wait {
        query.print_line(&order, "`nearstate status` shows the progress");
        return Ok(ExitCode::SUCCESS);
    }
    let print_progress = |ReplicasProgress { ready, shards, replicas, .. }| {
        let replicas = counted(replicas, "replica");
        query.print_progress(&format!("{ready} of {shards} shards have {replicas}"));
    };
    let order = client.wait_for_replicas(&order, print_progress).await?;
    let shards = counted(order.shards, "shard");
    let replicas = counted(order.possible(), "replica");
    query.print_line(&order, &format!("done: {shards} have {replicas}"));
    Ok(ExitCode::SUCCESS)
}
