//! `nearstate store verify`: checks the files of a stopped node, or the replicas of running nodes.
//!
//! For running nodes it does the checks of `nearstate store hash` for all shards. It changes
//! nothing.

use super::hash::{self, HashArgs};
use super::source::{StoreOptions, node_directories};
use crate::cli::CommandResult;
use crate::cli::cluster::status_table::screen_width;
use crate::cli::node_query::{NodeQuery, live};
use crate::cli::text_table::{Align, TextTable, grouped};
use crate::node_request::{ClusterName, NODE_ADDRESS, NodeAddress};
use clap::{Args, ValueHint};
use nearstate_placement::store_api::{StoreRequest, StoreResponse};
use nearstate_store::LogIndex;
use nearstate_store::disk::{self, Report, ShardReport, Verdict};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;

/// The options of `nearstate store verify`.
#[derive(Debug, Args)]
#[command(after_help = "A crash can leave a torn end in a log. Nothing in the torn part was \
    acknowledged, and the next start cuts it off. A node with damaged files sets them aside and \
    joins as a new member. `committed` and `snapshot to` are log indexes too. Exit code 1 if files \
    are damaged, missing, or of another version.")]
pub(in crate::cli) struct VerifyArgs {
    /// The directory `CLUSTER.NAME.disk` of a node, or the directory that contains it (`directory`
    /// or `log-directory` in the configuration)
    #[arg(value_name = "DIRECTORY", value_hint = ValueHint::DirPath)]
    #[arg(required_unless_present = "node")]
    directory: Option<PathBuf>,
    /// Check the running nodes of this node's cluster instead: whether the replicas of each shard
    /// are equal, every port in use has an entry, and the memory is intact
    #[arg(long, value_name = NODE_ADDRESS, conflicts_with = "directory")]
    node: Option<NodeAddress>,
    #[command(flatten)]
    cluster: ClusterName,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(super) fn run(args: &VerifyArgs) -> CommandResult {
    let directory = match (&args.node, &args.directory) {
        (None, Some(directory)) => directory,
        (None, None) => return Err("give a directory or --node".into()),
        (Some(node), _) => return running(args, node),
    };
    let failed = |error: &dyn std::error::Error| {
        format!("{} cannot be checked: {error}", directory.display())
    };
    let node_directories = node_directories(directory).map_err(|error| failed(&error))?;
    let mut reports = Vec::new();
    for home in node_directories {
        let report = disk::verify(&home).map_err(|error| failed(&error))?;
        if !report.shards.is_empty() {
            reports.push((home, report));
        }
    }
    if reports.is_empty() {
        return Err(format!(
            "{} holds no node's logs; give the directory CLUSTER.NAME.disk of a node whose \
             durability is \"disk\"",
            directory.display()
        )
        .into());
    }
    if args.json {
        println!("{:#}", json!({ "nodes": reports.iter().map(as_json).collect::<Vec<_>>() }));
    } else {
        for (home, report) in &reports {
            println!("{}", home.display());
            print!("{}", as_table(report).render(screen_width()));
        }
    }
    let usable = reports.iter().all(|(_, report)| report.is_usable());
    Ok(if usable { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Checks running nodes: their memory, and whether their replicas are equal.
fn running(args: &VerifyArgs, node: &NodeAddress) -> CommandResult {
    let query = NodeQuery { node: node.clone(), cluster: args.cluster.clone(), json: args.json };
    let damaged = damaged(&query)?;
    damaged.iter().for_each(|line| eprintln!("{line}"));
    let source = StoreOptions::running(node.clone(), args.cluster.clone(), args.json);
    let compared = hash::run(&HashArgs { source, shard: None })?;
    Ok(if damaged.is_empty() { compared } else { ExitCode::FAILURE })
}

/// Finds replicas with entries that fail their checksum, or that no read can find.
fn damaged(query: &NodeQuery) -> Result<Vec<String>, Box<dyn std::error::Error>> {
    let (_, map) = query.map()?;
    let (mut lines, mut members) = (Vec::new(), live(&map));
    for shard in map.shards.iter().map(|of| of.shard) {
        for (member, answer) in query.ask_each(&mut members, &StoreRequest::Stat(shard)) {
            let Ok(StoreResponse::Stat(Some(stat))) = answer else { continue };
            let count = stat.table.map_or(0, |table| table.unreadable + table.misplaced);
            if count > 0 {
                lines.push(format!(
                    "{} has {count} damaged entries of {shard} in its memory: replace the node, \
                     and test the memory of its host",
                    member.label()
                ));
            }
        }
    }
    Ok(lines)
}

fn words(verdict: &Verdict) -> (&'static str, Option<String>) {
    match verdict {
        Verdict::Whole => ("whole", None),
        Verdict::TornTail(bytes) => ("torn", Some(format!("{bytes} bytes at the end are torn"))),
        Verdict::Unusable(error) => ("DAMAGED", Some(error.to_string())),
        Verdict::Empty => ("EMPTY", Some("no log was found".to_owned())),
    }
}

fn as_table(report: &Report) -> TextTable {
    let mut table = TextTable::new(&[
        ("shard", Align::Left),
        ("files", Align::Left),
        ("first log index", Align::Right),
        ("last log index", Align::Right),
        ("committed", Align::Right),
        ("snapshot to", Align::Right),
        ("segments", Align::Right),
        ("term", Align::Right),
    ]);
    let index = |index: Option<LogIndex>| index.map_or("-".to_owned(), |at| grouped(at.0));
    for shard in &report.shards {
        let (state, note) = words(&shard.verdict);
        let cells = vec![
            shard.name.clone(),
            state.to_owned(),
            index(shard.first),
            index(shard.last),
            index(shard.committed),
            index(shard.snapshot.and_then(|snapshot| snapshot.last)),
            shard.segments.len().to_string(),
            shard.vote.map_or("-".to_owned(), |(term, _)| term.0.to_string()),
        ];
        table.row(cells, note);
    }
    table
}

fn as_json((home, report): &(PathBuf, Report)) -> Value {
    let shards: Vec<_> = report.shards.iter().map(shard_json).collect();
    json!({
        "directory": home.display().to_string(),
        "is_usable": report.is_usable(),
        "shards": shards,
    })
}

fn shard_json(shard: &ShardReport) -> Value {
    let index = |index: Option<LogIndex>| index.map(|at| at.0);
    let segments = shard.segments.iter().map(|segment| {
        json!({
            "file": segment.file,
            "bytes": segment.bytes,
            "records": segment.records,
            "torn_bytes": segment.torn,
        })
    });
    let state = match &shard.verdict {
        Verdict::Whole => "whole",
        Verdict::TornTail(_) => "torn",
        Verdict::Unusable(_) => "damaged",
        Verdict::Empty => "empty",
    };
    json!({
        "shard": shard.name,
        "state": state,
        "why": words(&shard.verdict).1,
        "node": shard.identity.map(|identity| identity.node.0),
        "first": index(shard.first),
        "last": index(shard.last),
        "committed": index(shard.committed),
        "snapshot_last": shard.snapshot.and_then(|snapshot| index(snapshot.last)),
        "snapshot_bytes": shard.snapshot.map(|snapshot| snapshot.bytes),
        "term": shard.vote.map(|(term, _)| term.0),
        "segments": segments.collect::<Vec<_>>(),
    })
}
