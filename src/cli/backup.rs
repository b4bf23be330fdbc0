//! `nearstate backup`: copies the state of a running cluster into a file or a pipe, or shows such
//! a backup.

use super::backup_streams::{BackupInput, open_output, output_name};
use super::report_text::screen_width;
use super::target::TargetOptions;
use super::{CommandResult, to_json};
use clap::{Args, ValueHint};
use nearstate_control::{BackupError, BackupProgress, BackupReport, BackupShard, ClusterClient};
use nearstate_text::{Align, TextTable, counted, grouped};
use std::fs::File;
use std::io::{IsTerminal, stderr};
use std::path::PathBuf;
use std::process::ExitCode;

/// The options of `nearstate backup`.
#[derive(Debug, Args)]
#[command(after_help = "The backup contains all flows, ports and counters, each shard as it was \
    at one moment. A flow is never torn. To go back to it, end all nodes, remove their files, and \
    start the first node with `nearstate node --config CONFIG --restore FILE`. The others join it. \
    The new cluster may have other nodes and another number of shards, and has the settings of \
    the backup.

Examples:
  nearstate backup flows.backup --node 127.0.0.1:7001,127.0.0.1:7002
  nearstate backup flows.backup --show
  nearstate backup - | gzip > flows.backup.gz
  zcat flows.backup.gz | nearstate backup - --show")]
// This command also takes several nodes after one flag, separated by spaces.
#[command(mut_arg("node", |node| node.num_args(1..)))]
pub(super) struct BackupArgs {
    /// File to write or to show. An earlier backup of this name is replaced by the complete new
    /// one. `-` is standard output or input. With `-` or a pipe, the report goes to standard error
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
    if args.show || args.settings {
        let input = BackupInput::open(&args.file)?;
        let report = input.read()?;
        if args.settings {
            println!("{}", report.settings()?.trim_end());
        } else {
            println!("{}", describe(args, &input.name.display().to_string(), &report));
        }
        return Ok(ExitCode::SUCCESS);
    }
    let client = args.target.client()?;
    let name = output_name(&args.file);
    if let Some(stream) = open_output(&args.file)? {
        let report = write_stream(&client, &name, stream).await?;
        // The stream's reader may share standard output with this command.
        eprintln!("{}", describe(args, &name, &report));
    } else {
        let report = client.backup_to_file(&args.file, &mut show_progress).await?;
        println!("{}", describe(args, &name, &report));
    }
    Ok(ExitCode::SUCCESS)
}

async fn write_stream(
    client: &ClusterClient,
    name: &str,
    stream: File,
) -> Result<BackupReport, BackupError> {
    let failed = |source| BackupError::File { path: name.into(), source };
    let writer = Box::new(stream.try_clone().map_err(failed)?);
    let report = match client.backup(writer, &mut show_progress).await {
        Err(BackupError::Write(source)) => return Err(failed(source)),
        written => written?,
    };
    // The shell may have opened a file, and some file systems report a full disk only now.
    if stream.metadata().is_ok_and(|found| found.is_file()) {
        stream.sync_all().map_err(failed)?;
    }
    Ok(report)
}

/// Tells an operator at a terminal how far the backup is. Scripts get no such lines.
fn show_progress(BackupProgress { shard, done, total, .. }: BackupProgress) {
    if stderr().is_terminal() {
        eprintln!("copying {shard} ({} of {total})", done + 1);
    }
}

/// Returns the report on the backup with this name, as JSON or as text.
fn describe(args: &BackupArgs, name: &str, report: &BackupReport) -> String {
    if args.json {
        let mut json = to_json(report);
        json["file"] = args.file.to_string_lossy().into();
        return format!("{json:#}");
    }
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
    let table = table.render(screen_width());
    let entries = counted(report.entries() as usize, "entry");
    format!("{table}{name} has {entries} of cluster {}, from {}", report.cluster, report.time)
}
