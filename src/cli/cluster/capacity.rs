//! `nearstate capacity`: raises the number of entries that each shard of a running cluster may
//! have.

use super::status::ClusterStatus;
use crate::cli::CommandResult;
use crate::cli::node_query::NodeQuery;
use crate::cli::text_table::grouped;
use crate::node_request::{AskError, question};
use clap::Args;
use nearstate_placement::presence::{Answer, Question};
use serde_json::json;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use thiserror::Error;

/// Timeout until all shards have the new limit.
const IN_FORCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two looks at the shards.
const PAUSE: Duration = Duration::from_millis(100);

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
    query: NodeQuery,
}

/// Why the limit is not in force.
#[derive(Debug, Error)]
#[error("the limit is ordered, but is not in force in all shards yet: see `nearstate status`")]
struct NotInForce;

/// Runs the command.
pub(in crate::cli) fn run(args: &CapacityArgs) -> CommandResult {
    let CapacityArgs { entries, query } = args;
    let order = Question::SetTableCapacity { entries: *entries };
    let (address, answer) = question(&query.cluster, &query.node, &order)?;
    let Answer::Change { version, .. } = answer else {
        return Err(AskError::Unexpected { address }.into());
    };
    let give_up = Instant::now() + IN_FORCE_TIMEOUT;
    while !is_in_force(query, (*entries).into())? {
        if Instant::now() > give_up {
            return Err(NotInForce.into());
        }
        std::thread::sleep(PAUSE);
    }
    if query.json {
        println!("{}", json!({ "capacity": entries, "version": version }));
    } else {
        println!("each shard may have {} entries", grouped((*entries).into()));
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether the owners of all flow shards accept this number of entries.
fn is_in_force(query: &NodeQuery, entries: u64) -> Result<bool, AskError> {
    let seen = ClusterStatus::ask(&query.cluster, &query.node)?;
    let mut shards = seen.map.shards.iter().skip(1).map(|placement| seen.owned(placement.shard));
    Ok(shards.all(|owned| owned.is_some_and(|(_, shard)| shard.capacity >= entries)))
}
