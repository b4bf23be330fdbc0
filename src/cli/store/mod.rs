//! `nearstate store`: inspects the stores of running nodes, and checks the files of stopped ones.
//!
//! No command changes anything. Each prints tables, or JSON.

mod get;
mod hash;
mod scan;
mod source;
mod stat;
mod verify;

use super::CommandResult;
use clap::Subcommand;

/// The subcommands of `nearstate store`.
#[derive(Debug, Subcommand)]
pub(super) enum StoreCommand {
    /// Show tables, logs and transaction counters of a node's shards
    Stat(stat::StatArgs),
    /// List the entries that a node holds of a shard
    Scan(scan::ScanArgs),
    /// Show the entries of one flow on every node that holds them
    Get(get::GetArgs),
    /// Compare the replicas of each shard by a hash of their state
    Hash(hash::HashArgs),
    /// Check the files of a stopped node with durability `disk`
    Verify(verify::VerifyArgs),
}

/// Runs the command.
pub(super) async fn run(command: &StoreCommand) -> CommandResult {
    match command {
        StoreCommand::Stat(args) => stat::run(args).await,
        StoreCommand::Scan(args) => scan::run(args).await,
        StoreCommand::Get(args) => get::run(args).await,
        StoreCommand::Hash(args) => hash::run(args).await,
        StoreCommand::Verify(args) => verify::run(args).await,
    }
}
