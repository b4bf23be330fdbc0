//! `nearstate bench`: measures this machine.

use super::signals::clean_up_when_interrupted;
use super::{CommandResult, to_json};
use clap::{Args, Subcommand, ValueHint};
use nearstate_lab::{CommitFigures, InspectionBench, ReportFormat, Sweep};
use nearstate_store::host::own_files::{self, BY_UMASK};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The page of a full run without `--html`.
const PAGE: &str = "locality.html";

#[derive(Debug, Subcommand)]
pub(super) enum BenchCommand {
    /// Measure the cost of packets with state at another node, and predict the speed for any
    /// accuracy of steering
    Locality(LocalityArgs),
    /// Compare the speed, the memory and the alerts of `ips` with those of Suricata
    Inspection(InspectionArgs),
    /// Compare commits and failovers with and without followers that read their replicas
    Commits(CommitsArgs),
}

/// The options of `nearstate bench commits`.
#[derive(Debug, Args)]
#[command(after_help = "\
The command needs neither root nor a running cluster: it starts its own stores. End other \
programs first.

  nearstate bench commits --json commits.json")]
pub(super) struct CommitsArgs {
    /// Number of rounds in which stores with and without replica leases take turns
    #[arg(long, value_name = "N", default_value_t = 21)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Write all figures as JSON
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    json: Option<PathBuf>,
}

/// The options of `nearstate bench inspection`.
#[derive(Debug, Args)]
#[command(after_help = "\
The command draws rules from the payload of the capture, and starts its own nodes. It needs no \
root. It compares with Suricata 7 if that is installed. End other programs first.

  nearstate bench inspection --pcap capture.pcap --out results")]
pub(super) struct InspectionArgs {
    /// A capture of ordinary traffic: pcap or pcapng, also .gz
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pcap: PathBuf,
    /// Number of generated rules
    #[arg(long, value_name = "N", default_value_t = 20_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rule_count: u32,
    /// Megabytes of bulk HTTP, which is inspected without a depth
    #[arg(long, value_name = "MB", default_value_t = 200)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=2_000))]
    bulk_mb: u32,
    /// Do not run Suricata
    #[arg(long)]
    no_suricata: bool,
    /// Keep the rules, the captures and the alerts of both systems in this directory
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    out: Option<PathBuf>,
    /// Write all figures as JSON
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    json: Option<PathBuf>,
}

/// The options of `nearstate bench locality`.
#[derive(Debug, Args)]
#[command(after_help = "\
The command needs neither root nor a running cluster: it starts its own stores and nodes. End \
other programs first, and leave it two processors. A full run writes its page to locality.html.

  nearstate bench locality --quick
  nearstate bench locality --only \"nat tcp\" --csv nat.csv")]
pub(super) struct LocalityArgs {
    /// Measure fewer distances and burst sizes, in about a minute
    #[arg(long)]
    quick: bool,
    /// Write all figures as JSON
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    json: Option<PathBuf>,
    /// Write the figures of all points as CSV
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    csv: Option<PathBuf>,
    /// Write a page with plots [default for a full run: locality.html]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    html: Option<PathBuf>,
    /// Measure only parts with this text in their names, such as `nat`, `tcp` or `nat 5us 32`.
    /// The part `auto` compares the values of the setting `remote`
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    only: String,
    /// Number of flows that send packets
    #[arg(long, value_name = "N", default_value_t = 32_768)]
    #[arg(value_parser = clap::value_parser!(u32).range(64..=1 << 20))]
    flows: u32,
}

/// Runs the command.
pub(super) fn run(command: &BenchCommand) -> CommandResult {
    match command {
        BenchCommand::Locality(args) => locality(args),
        BenchCommand::Inspection(args) => inspection(args),
        BenchCommand::Commits(args) => commits(args),
    }
}

fn commits(args: &CommitsArgs) -> CommandResult {
    let figures = CommitFigures::measure(args.rounds)?;
    print!("{figures}");
    if let Some(path) = &args.json {
        let json = format!("{:#}\n", to_json(&figures));
        own_files::write(path, BY_UMASK, json.as_bytes())
            .map_err(|error| format!("{} cannot be written: {error}", path.display()))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn inspection(args: &InspectionArgs) -> CommandResult {
    let unwritable = |path: &Path, error| format!("{} cannot be written: {error}", path.display());
    let scratch = tempfile::tempdir()?;
    let directory = args.out.as_deref().unwrap_or(scratch.path());
    std::fs::create_dir_all(directory).map_err(|error| unwritable(directory, error))?;
    let mut bench = InspectionBench::new(args.pcap.clone(), directory.to_owned());
    (bench.rule_count, bench.bulk_mb) = (args.rule_count, args.bulk_mb);
    bench.compares = !args.no_suricata;
    let temporary = scratch.path().to_owned();
    clean_up_when_interrupted(move || drop(std::fs::remove_dir_all(&temporary)))?;
    let figures = bench.run()?;
    drop(scratch);
    print!("{figures}");
    if let Some(path) = &args.json {
        let json = format!("{:#}\n", to_json(&figures));
        own_files::write(path, BY_UMASK, json.as_bytes())
            .map_err(|error| unwritable(path, error))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn locality(args: &LocalityArgs) -> CommandResult {
    let page = args.html.clone().or_else(|| (!args.quick).then(|| PAGE.into()));
    let files = [
        (ReportFormat::Json, &args.json),
        (ReportFormat::Csv, &args.csv),
        (ReportFormat::Html, &page),
    ];
    let files: Vec<_> =
        files.into_iter().filter_map(|(format, path)| Some((format, path.clone()?))).collect();
    let sweep = Sweep::prepare(args.quick, &args.only, args.flows, files.clone())?;
    let tables = sweep.directory().to_owned();
    clean_up_when_interrupted(move || {
        eprintln!("interrupted: nothing is written");
        // The system frees what is left at the next start.
        let _ = std::fs::remove_dir_all(&tables);
    })?;
    // The tables are gone and the files written before the output, which a closed reader may end.
    let text = sweep.run()?;
    print!("{text}");
    files.iter().for_each(|(_, path)| println!("\nwrote {}", path.display()));
    Ok(ExitCode::SUCCESS)
}
