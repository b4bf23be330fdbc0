//! `nearstate capacity`: raises the number of entries that each shard of a running cluster may
//! have.

use super::Query;
use crate::cli::CommandResult;
use clap::Args;
use nearstate_text::grouped;
use std::process::ExitCode;

/// The options of `nearstate capacity`.
#[derive(Debug, Args)]
#[command(after_help = "A flow through firewall and NAT takes three entries. First give all \
    nodes room for more entries: raise `table-capacity` in their configurations, and restart one \
    node after the other. Then raise the limit with this command. Packets flow on, and no flow is \
    lost. The limit cannot be lowered again. `nearstate status` shows it and the entries in use.")]
pub(in crate::cli) struct CapacityArgs {
    /// New largest number of entries of each shard
    #[arg(value_name = "ENTRIES")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    entries: u32,
    #[command(flatten)]
    query: Query,
}

/// Runs the command.
pub(in crate::cli) async fn run(CapacityArgs { entries, query }: &CapacityArgs) -> CommandResult {
    let client = query.client()?;
    let report = client.raise_capacity(*entries).await?;
    let entries = grouped(report.capacity.into());
    query.print_line(&report, &format!("each shard may have {entries} entries"));
    Ok(ExitCode::SUCCESS)
}
