//! `nearstate store hash`: compares the replicas of each shard, and checks that every port in use
//! has an entry.

use super::source::{Source, StoreOptions};
use crate::cli::report_text::{screen_width, success_if};
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::{HashReport, HashVerdict, ReplicaHash, ShardHashes};
use nearstate_store::ShardId;
use nearstate_text::{Align, TextTable, grouped};

/// The options of `nearstate store hash`.
#[derive(Debug, Args)]
#[command(after_help = "The hash covers all entries, pools and remembered outcomes of a replica \
    at a log index. \
    While a node computes it, commits of the shard wait (about 100 ms per million entries). Exit \
    code 1 if two replicas differ at the same log index, or if a port of a pool has leaked.")]
pub(in crate::cli) struct HashArgs {
    #[command(flatten)]
    source: StoreOptions,
    /// Only this shard; 0 is the system shard
    #[arg(long, value_name = "N")]
    shard: Option<u16>,
}

/// Runs the command.
pub(super) async fn run(args: &HashArgs) -> CommandResult {
    let shard = args.shard.map(ShardId);
    let report = match args.source.open()? {
        Source::Running(client) => client.hashes(shard).await?,
        Source::Stopped(store) => store.hashes(shard)?,
    };
    if args.source.json {
        println!("{:#}", to_json(&report));
    } else {
        print!("{}", table(&report).render(screen_width()));
    }
    Ok(success_if(report.is_sound()))
}

fn words(shard: &ShardHashes) -> String {
    if shard.leaks() {
        return "A PORT HAS LEAKED: this is a bug in nearstate; the node's log names the port"
            .into();
    }
    let replicas = shard.replicas.len();
    match shard.verdict {
        HashVerdict::Agree(equal) => format!("{equal} of {replicas} replicas agree"),
        HashVerdict::Differ(index) => {
            format!("REPLICAS DIFFER at log index {}: this is a bug in nearstate", index.0)
        }
        _ if replicas < 2 => format!("{replicas} replicas answer: nothing to compare"),
        _ => "never seen at the same log index: try again with less traffic".to_owned(),
    }
}

/// A row for each replica, and the verdict after the last row of each shard.
pub(super) fn table(report: &HashReport) -> TextTable {
    let mut table = TextTable::new(&[
        ("shard", Align::Left),
        ("node", Align::Left),
        ("log index", Align::Right),
        ("hash", Align::Left),
    ]);
    for hashes in &report.shards {
        let ShardHashes { shard, replicas, .. } = hashes;
        for (row, ReplicaHash { node, applied, hash, .. }) in (1..).zip(replicas) {
            let cells = vec![shard.to_string(), node.clone(), grouped(*applied), hash.clone()];
            table.row(cells, (row == replicas.len()).then(|| words(hashes)));
        }
        if replicas.is_empty() {
            table.row(vec![shard.to_string()], Some(words(hashes)));
        }
    }
    table
}
