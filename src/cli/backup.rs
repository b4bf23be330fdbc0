//! `nearstate backup`: copies the state of a running cluster into a file, or shows such a file.

use super::report_text::screen_width;
use super::target::TargetOptions;
use super::{CommandResult, to_json};
use clap::{Args, ValueHint};
use nearstate_control::{BackupProgress, BackupReport, BackupShard, read_backup};
use nearstate_text::{Align, TextTable, counted, grouped};
use std::io::{IsTerminal, stderr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The options of `nearstate backup`.
#[derive(Debug, Args)]
#[command(after_help = "The backup contains all flows, ports and counters, each shard as it was \
    at one moment. A flow is never torn. To go back to it, end all nodes, remove their files, and \
    start the first node with `nearstate node --config CONFIG --restore FILE`. The others join it. \
    The new cluster may have other nodes and another number of shards.

Examples:
  nearstate backup flows.backup --node 127.0.0.1:7001,127.0.0.1:7002
  nearstate backup flows.backup --show")]
// This command also takes several nodes after one flag, separated by spaces.
#[command(mut_arg("node", |node| node.num_args(1..)))]
pub(super) struct BackupArgs {
    /// File to write or to show. An earlier backup of this name is replaced by the complete new one
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: PathBuf,
    #[command(flatten)]
    target: TargetOptions,
    /// Check the file, and show what it contains
    #[arg(long, conflicts_with = "node")]
    show: bool,
    /// Print the cluster's settings from the file, as `[chain]` of a configuration
    #[arg(long, conflicts_with_all = ["node", "show", "json"])]
    settings: bool,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

/// Runs the command.
pub(super) async fn run(args: &BackupArgs) -> CommandResult {
    let report = if args.show || args.settings {
        read_backup(&args.file)?
    } else {
        args.target.client()?.backup_to_file(&args.file, &mut show_progress).await?
    };
    if args.settings {
        println!("{}", report.settings()?.trim_end());
    } else if args.json {
        let mut json = to_json(&report);
        json["file"] = args.file.to_string_lossy().into();
        println!("{json:#}");
    } else {
        print_report(&args.file, &report);
    }
    Ok(ExitCode::SUCCESS)
}

/// Tells an operator at a terminal how far the backup is. Scripts get no such lines.
fn show_progress(BackupProgress { shard, done, total, .. }: BackupProgress) {
    if stderr().is_terminal() {
        eprintln!("copying {shard} ({} of {total})", done + 1);
    }
}

fn print_report(path: &Path, report: &BackupReport) {
    let columns = [
        ("shard", Align::Left),
        ("log index", Align::Right),
        ("slots", Align::Right),
        ("entries", Align::Right),
        ("bytes", Align::Right),
    ];
    let mut table = TextTable::new(&columns);
    for &BackupShard { shard, log_index, slots, entries, bytes, .. } in &report.shards {
        let numbers = [log_index, slots as u64, entries, bytes].map(grouped);
        table.row([shard.to_string()].into_iter().chain(numbers).collect(), None);
    }
    print!("{}", table.render(screen_width()));
    let entries = counted(report.entries() as usize, "entry");
    println!(
        "{} has {entries} of cluster {}, from {}",
        path.display(),
        report.cluster,
        report.time
    );
}
