//! `nearstate store stat`: shows tables, logs and transaction counters of one node's replicas.

use super::source::{StoreLocation, StoreOptions};
use crate::cli::CommandResult;
use crate::cli::cluster::status_table::screen_width;
use crate::cli::node_query::NodeQuery;
use crate::cli::text_table::{Align, TextTable, grouped, percent};
use crate::node_request::AskError;
use clap::Args;
use nearstate_placement::store_api::{Counts, StoreRequest, StoreResponse, StoreStat, TableStat};
use nearstate_store::ShardId;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::ExitCode;

/// The options of `nearstate store stat`.
#[derive(Debug, Args)]
#[command(after_help = "Columns:
  entries, capacity  entries in the table, and entries for which it has room
  load               their ratio
  overflow           entries in the overflow area, because the cells near their place were full
  last log index     last entry of this replica's log
  applied            last log entry that is applied to the table
  outcomes           results of transactions that are remembered to answer retries
  lease left         remaining time of this node's lease; - if it does not own the shard
`applied since the start` counts transactions by result (`repeated`: retries answered from memory)
and other log entries. `refused by this node` counts connections, frames, messages and requests
that were refused, by reason; none of them changed any state.")]
pub(in crate::cli) struct StatArgs {
    #[command(flatten)]
    source: StoreOptions,
    /// Only this shard; 0 is the system shard
    #[arg(long, value_name = "N")]
    shard: Option<u16>,
}

type ShardStat = (ShardId, StoreStat);

/// Runs the command.
pub(super) fn run(args: &StatArgs) -> CommandResult {
    let wanted = |shard: &ShardId| args.shard.is_none_or(|number| number == shard.0);
    let (seen, refusals) = match args.source.location()? {
        StoreLocation::Running(query) => {
            let (address, map) = query.map()?;
            let shards = map.shards.iter().map(|placement| placement.shard).filter(wanted);
            let seen = ask_all(&query, address, shards)?;
            if seen.is_empty() {
                return Err(none_of(args.shard, address).into());
            }
            (seen, Some(ask_refusals(&query, address)?))
        }
        StoreLocation::Stopped(node) => {
            let shards: Vec<_> = match args.shard {
                Some(number) => vec![ShardId(number)],
                None => node.shards().collect(),
            };
            let stat = |shard| node.stat(shard).map(|stat| (shard, stat));
            (shards.into_iter().map(stat).collect::<Result<_, _>>()?, None)
        }
    };
    if args.source.json {
        let shards = seen.iter().map(as_json).collect::<Vec<_>>();
        let refusals = refusals.as_ref().map(counts_json);
        println!("{:#}", json!({ "shards": shards, "refusals": refusals }));
    } else {
        print!("{}", as_table(&seen).render(screen_width()));
        if let Some(refusals) = refusals {
            println!("refused by this node: {}", counts_words(&refusals));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn ask_all(
    query: &NodeQuery,
    address: SocketAddr,
    shards: impl Iterator<Item = ShardId>,
) -> Result<Vec<ShardStat>, AskError> {
    let mut seen = Vec::new();
    for shard in shards {
        match query.ask_at(address, &StoreRequest::Stat(shard))? {
            StoreResponse::Stat(stat) => seen.extend(stat.map(|stat| (shard, *stat))),
            _ => return Err(AskError::Unexpected { address }),
        }
    }
    Ok(seen)
}

fn ask_refusals(query: &NodeQuery, address: SocketAddr) -> Result<Counts, AskError> {
    match query.ask_at(address, &StoreRequest::Refusals)? {
        StoreResponse::Refusals(counts) => Ok(counts),
        _ => Err(AskError::Unexpected { address }),
    }
}

fn none_of(shard: Option<u16>, address: SocketAddr) -> String {
    let of = shard.map_or("any shard".to_owned(), |number| format!("shard-{number}"));
    format!(
        "the node at {address} has no replica of {of}; `nearstate status` shows which nodes have \
         one"
    )
}

fn counts_json(counts: &Counts) -> Value {
    counts.iter().map(|(name, count)| (name.clone(), Value::from(*count))).collect()
}

/// The counters that are not 0.
fn counts_words(counts: &Counts) -> String {
    let some = counts.iter().filter(|(_, count)| *count > 0);
    let words: Vec<_> = some.map(|(name, count)| format!("{} {name}", grouped(*count))).collect();
    if words.is_empty() { "none".to_owned() } else { words.join(", ") }
}

fn as_table(seen: &[ShardStat]) -> TextTable {
    let mut table = TextTable::new(&[
        ("shard", Align::Left),
        ("entries", Align::Right),
        ("capacity", Align::Right),
        ("load", Align::Right),
        ("overflow", Align::Right),
        ("last log index", Align::Right),
        ("applied", Align::Right),
        ("outcomes", Align::Right),
        ("lease left", Align::Right),
    ]);
    for (shard, stat) in seen {
        let counts = match &stat.table {
            Some(table) => [
                grouped(table.entries.into()),
                grouped(table.capacity.into()),
                percent(table.entries.into(), table.capacity.into()),
                grouped(table.overflow.into()),
            ],
            None => ["-"; 4].map(str::to_owned),
        };
        let lease = if stat.lease_left_ms == 0 {
            "-".to_owned()
        } else {
            format!("{} ms", stat.lease_left_ms)
        };
        let mut cells = vec![shard.to_string()];
        cells.extend(counts);
        cells.extend([
            grouped(stat.last_log.0),
            grouped(stat.applied.0),
            grouped(stat.outcomes_remembered),
            lease,
        ]);
        table.row(cells, Some(note(stat)));
    }
    table
}

fn note(stat: &StoreStat) -> String {
    let mut words = match &stat.table {
        Some(table) => table_note(table),
        None => "no table; ".to_owned(),
    };
    words.push_str(match (stat.is_durable, stat.disk_is_full) {
        (false, _) => "log in memory",
        (true, false) => "log on disk",
        (true, true) => "log on disk, which is FULL: writes are refused",
    });
    if !stat.decisions.is_empty() {
        words.push_str(&format!("; applied since the start: {}", counts_words(&stat.decisions)));
    }
    words
}

/// The counts that are not 0, each with its position. `first` is the position of the first count.
fn by_position(first: usize, counts: &[u32]) -> String {
    let some = (first..).zip(counts).filter(|(_, count)| **count > 0);
    let words: Vec<_> = some
        .map(|(position, count)| format!("{} at {position}", grouped((*count).into())))
        .collect();
    if words.is_empty() { "none".to_owned() } else { words.join(", ") }
}

fn table_note(table: &TableStat) -> String {
    let mut words = format!(
        "memory: {} MiB, {}; entries by distance from the cell of their hash: {}; ",
        table.bytes.div_ceil(1 << 20),
        table.memory,
        by_position(0, &table.distances)
    );
    if table.overflow > 0 {
        let probes = by_position(1, &table.probes);
        words.push_str(&format!("overflow entries by number of probes: {probes}; "));
    }
    if table.unreadable + table.misplaced > 0 {
        words.push_str(&format!(
            "{} cells unreadable, {} entries misplaced: repeat the command; if the numbers stay, \
             the memory is damaged; ",
            table.unreadable, table.misplaced
        ));
    }
    words
}

fn as_json((shard, stat): &ShardStat) -> Value {
    let table = stat.table.as_ref().map(|table| {
        json!({
            "entries": table.entries,
            "capacity": table.capacity,
            "overflow": table.overflow,
            "overflow_places": table.overflow_places,
            "displacements": table.displacements,
            "distances": table.distances,
            "probes": table.probes,
            "bytes": table.bytes,
            "memory": table.memory,
            "unreadable": table.unreadable,
            "misplaced": table.misplaced,
        })
    });
    json!({
        "shard": shard.0,
        "last_log": stat.last_log.0,
        "applied": stat.applied.0,
        "decisions": counts_json(&stat.decisions),
        "outcomes_remembered": stat.outcomes_remembered,
        "lease_left_ms": stat.lease_left_ms,
        "is_durable": stat.is_durable,
        "disk_is_full": stat.disk_is_full,
        "table": table,
    })
}
