//! `nearstate store verify`: checks the files of a stopped node, or the replicas of running nodes.

use super::hash;
use crate::cli::report_text::{screen_width, success_if, success_if_complete};
use crate::cli::target::TargetOptions;
use crate::cli::{CommandResult, to_json};
use clap::{Args, ValueHint};
use nearstate_control::{DamagedReplica, FilesState, ReplicaFiles, verify_files};
use nearstate_text::{Align, TextTable, grouped};
use std::path::{Path, PathBuf};

/// The options of `nearstate store verify`.
#[derive(Debug, Args)]
#[command(after_help = "A crash can leave a torn end in a log. Nothing in the torn part was \
    acknowledged, and the next start cuts it off. A node with damaged files sets them aside and \
    joins as a new member. `committed` and `snapshot to` are log indexes too. Exit code 1 if files \
    are damaged, missing, or of another version.

Without a directory, the command checks the running nodes: whether the replicas of each shard are \
    equal, every port in use has an entry, and the memory is intact. Exit code 1 if not, or if a \
    shard has several voting replicas and no two of them could be compared.")]
pub(in crate::cli) struct VerifyArgs {
    /// The directory `CLUSTER.NAME.disk` of a node, or the directory that contains it (`directory`
    /// or `log-directory` in the configuration)
    #[arg(value_name = "DIRECTORY", value_hint = ValueHint::DirPath, conflicts_with = "node")]
    directory: Option<PathBuf>,
    #[command(flatten)]
    target: TargetOptions,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(super) async fn run(args: &VerifyArgs) -> CommandResult {
    if let Some(directory) = &args.directory {
        return check_files(directory, args.json);
    }
    let client = args.target.client()?;
    let check = client.verify_replicas().await?;
    for DamagedReplica { node, shard, entries, .. } in &check.damaged {
        eprintln!(
            "{node} has {entries} damaged entries of {shard} in its memory: replace the node, and \
             test the memory of its host"
        );
    }
    if args.json {
        println!("{:#}", to_json(&check));
    } else {
        print!("{}", hash::table(&check.hashes).render(screen_width()));
    }
    for node in &check.not_answering {
        eprintln!("warning: {node} does not answer, so its replicas were not checked");
    }
    if !check.not_compared.is_empty() {
        let shards: Vec<String> = check.not_compared.iter().map(ToString::to_string).collect();
        eprintln!(
            "nothing was compared in {}: no two replicas answered at the same log index; see \
             `nearstate status`",
            shards.join(", ")
        );
    }
    Ok(success_if_complete(&client, check.is_sound()).await)
}

fn check_files(directory: &Path, json: bool) -> CommandResult {
    let report = verify_files(directory)?;
    if json {
        println!("{:#}", to_json(&report));
    } else {
        for node in &report.nodes {
            println!("{}", node.directory);
            print!("{}", table(&node.shards).render(screen_width()));
        }
    }
    Ok(success_if(report.is_usable()))
}

fn table(replicas: &[ReplicaFiles]) -> TextTable {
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
    let index = |index: Option<u64>| index.map_or("-".to_owned(), grouped);
    for files in replicas {
        let state = match files.state {
            FilesState::Whole => "whole",
            FilesState::Torn => "torn",
            FilesState::Empty => "EMPTY",
            _ => "DAMAGED",
        };
        let cells = vec![
            files.shard.clone(),
            state.to_owned(),
            index(files.first),
            index(files.last),
            index(files.committed),
            index(files.snapshot_last),
            files.segments.len().to_string(),
            files.term.map_or("-".to_owned(), |term| term.to_string()),
        ];
        table.row(cells, files.why.clone());
    }
    table
}
