//! `nearstate store stat`: shows tables, logs and transaction counters of one node's replicas.

use super::source::{Source, StoreOptions};
use crate::cli::report_text::screen_width;
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::{NamedCounts, ReplicaStats, TableUse};
use nearstate_store::ShardId;
use nearstate_text::{Align, TextTable, grouped, percent};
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

/// Runs the command.
pub(super) async fn run(args: &StatArgs) -> CommandResult {
    let shard = args.shard.map(ShardId);
    let source = args.source.open()?;
    let stats = match &source {
        Source::Running(client) => client.store_stats(shard).await?,
        Source::Stopped(store) => store.store_stats(shard)?,
    };
    source.name_node(stats.node.as_ref());
    if args.source.json {
        println!("{:#}", to_json(&stats));
    } else {
        print!("{}", table(&stats.shards).render(screen_width()));
        if let Some(refusals) = &stats.refusals {
            println!("refused by this node: {}", counts_words(refusals));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The counters that are not 0.
fn counts_words(counts: &NamedCounts) -> String {
    let some = counts.iter().filter(|(_, count)| *count > 0);
    let words: Vec<_> = some.map(|(name, count)| format!("{} {name}", grouped(count))).collect();
    if words.is_empty() { "none".to_owned() } else { words.join(", ") }
}

fn table(replicas: &[ReplicaStats]) -> TextTable {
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
    for stat in replicas {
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
        let mut cells = vec![stat.shard.to_string()];
        cells.extend(counts);
        cells.extend([
            grouped(stat.last_log),
            grouped(stat.applied),
            grouped(stat.outcomes_remembered),
            lease,
        ]);
        table.row(cells, Some(note(stat)));
    }
    table
}

fn note(stat: &ReplicaStats) -> String {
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

fn table_note(table: &TableUse) -> String {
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
