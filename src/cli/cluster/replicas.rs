//! `nearstate replicas`: changes how many replicas each shard of a running cluster has.
//!
//! The cluster adds and removes the replicas itself, while packets flow. This command only gives
//! the order, and then shows the progress. Ending the command does not cancel the order.

use super::status::ClusterStatus;
use crate::cli::CommandResult;
use crate::cli::node_query::NodeQuery;
use crate::cli::text_table::counted;
use crate::node_request::{AskError, ask, question};
use clap::Args;
use nearstate_placement::Map;
use nearstate_placement::api::{Request, Response};
use nearstate_placement::limits::REPLICAS_MAX;
use nearstate_placement::presence::{Answer, Question};
use nearstate_store::{Epoch, ShardId};
use serde_json::json;
use std::process::ExitCode;
use thiserror::Error;

/// Time that one request waits for a newer map. Groups also change without a new map.
const MAP_WAIT_MS: u32 = 500;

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
    query: NodeQuery,
}

/// Why the order was not carried out.
#[derive(Debug, Error)]
enum ReplicasError {
    /// An operator has given another order meanwhile.
    #[error("another operator has meanwhile ordered {0} replicas")]
    Changed(u16),
}

/// Runs the command.
pub(in crate::cli) fn run(args: &ReplicasArgs) -> CommandResult {
    let ReplicasArgs { wanted, no_wait, query } = args;
    let order = Question::SetReplicas { wanted: *wanted };
    let (address, answer) = question(&query.cluster, &query.node, &order)?;
    let Answer::Ordered { epoch } = answer else {
        return Err(AskError::Unexpected { address }.into());
    };
    let map = newer_map(query, Epoch(epoch.saturating_sub(1)))?.unwrap_or(query.map()?.1);
    let missing = missing_nodes(&map, *wanted);
    if !query.json {
        println!("ordered: {} of each shard", counted((*wanted).into(), "replica"));
    }
    if missing > 0 {
        let nodes = counted(map.hosts().count(), "node");
        let more = counted(missing, "more node");
        eprintln!("warning: only {nodes} can hold replicas: start {more}");
    }
    let shards = map.shards.len();
    if !no_wait {
        follow(query, *wanted, map)?;
    }
    if query.json {
        let is_done = !no_wait && missing == 0;
        println!("{}", json!({ "wanted": wanted, "missing_nodes": missing, "done": is_done }));
    } else if *no_wait {
        println!("`nearstate status` shows the progress");
    } else {
        let count = usize::from(*wanted) - missing;
        println!("done: {} have {}", counted(shards, "shard"), counted(count, "replica"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Number of nodes that have to join before each shard can have the wanted replicas.
fn missing_nodes(map: &Map, wanted: u16) -> usize {
    usize::from(wanted).saturating_sub(map.hosts().count())
}

/// Waits a while for a map after this epoch.
fn newer_map(query: &NodeQuery, newer_than: Epoch) -> Result<Option<Map>, AskError> {
    let request = Request::GetMap { newer_than, wait_ms: MAP_WAIT_MS };
    match ask(&query.cluster, &query.node, &request)? {
        (_, Response::Map(map)) => Ok(Some(map)),
        (_, Response::NoNewerMap) => Ok(None),
        (address, other) => Err(AskError::unexpected(address, &other)),
    }
}

/// Waits until all shards have the wanted live replicas and no others.
fn follow(query: &NodeQuery, wanted: u16, mut map: Map) -> Result<(), Box<dyn std::error::Error>> {
    let mut told = None;
    loop {
        let seen = ClusterStatus::ask(&query.cluster, &query.node)?;
        // The asked node may have an older map than the one that gave the order.
        if seen.map.epoch >= map.epoch {
            if seen.map.replicas_wanted != wanted {
                return Err(ReplicasError::Changed(seen.map.replicas_wanted).into());
            }
            let all = seen.map.shards.len();
            let ready = seen.map.shards.iter().filter(|it| is_ready(&seen, it.shard)).count();
            if ready == all {
                return Ok(());
            }
            if !query.json && told.replace(ready) != Some(ready) {
                let count = usize::from(wanted) - missing_nodes(&seen.map, wanted);
                println!("{ready} of {all} shards have {}", counted(count, "replica"));
            }
            map = seen.map;
        }
        map = newer_map(query, map.epoch)?.unwrap_or(map);
    }
}

/// Whether a shard has a live replica on as many nodes as wanted, or on all, and no surplus one.
fn is_ready(seen: &ClusterStatus, shard: ShardId) -> bool {
    let wanted = seen.map.replicas_wanted;
    let possible = usize::from(wanted) - missing_nodes(&seen.map, wanted);
    seen.owned(shard).is_some()
        && seen.live_voters(shard) >= possible
        && seen.voters(shard).len() <= usize::from(wanted)
}
