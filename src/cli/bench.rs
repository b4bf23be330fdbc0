//! `nearstate bench`: measures this machine.

use super::CommandResult;
use super::signals::clean_up_when_interrupted;
use clap::{Args, Subcommand, ValueHint};
use nearstate_lab::{ReportFormat, Sweep};
use std::path::PathBuf;
use std::process::ExitCode;

/// The page of a full run without `--html`.
const PAGE: &str = "locality.html";

#[derive(Debug, Subcommand)]
pub(super) enum BenchCommand {
    /// Measure the cost of packets with state at another node, and predict the speed for any
    /// accuracy of steering
    Locality(LocalityArgs),
}

/// The options of `nearstate bench locality`.
#[derive(Debug, Args)]
#[command(after_help = "\
The command needs neither root nor a running cluster: it starts its own stores and nodes. End \
other programs first, and leave it two processors. A full run writes its page to locality.html.

  nearstate bench locality --quick
  nearstate bench locality --only \"nat tcp\" --csv nat.csv")]
pub(super) struct LocalityArgs {
    /// Measure fewer distances and burst sizes, in less than a minute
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
    let BenchCommand::Locality(args) = command;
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
