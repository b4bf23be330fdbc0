//! `nearstate bench`: measures this machine.

use super::CommandResult;
use super::signals::clean_up_when_interrupted;
use crate::bench::locality::plan::{choices, parts};
use crate::bench::locality::results::Report;
use crate::bench::locality::sweep::{self, Options};
use clap::{Args, Subcommand, ValueHint};
use indicatif::{ProgressBar, ProgressStyle};
use nearstate_store::own_files::{self, BY_UMASK, RunFiles};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Where the tables are, as in a node.
const MEMORY: &str = "/dev/shm";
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
    let (parts, choices) = (parts(args.quick, &args.only), choices(&args.only));
    if parts.is_empty() && choices.is_empty() {
        let hint = if args.quick { ", or omit --quick, which leaves out some" } else { "" };
        return Err(format!(
            "no part of the measurement has \"{}\" in its name; names are a function (nat, \
             firewall, balancer, chain), a way to read (shm, tcp, rdma, 2us, 5us, 20us, 100us) and \
             a burst size (1, 8, 32), or auto and a way to read{hint}",
            args.only
        )
        .into());
    }
    let outputs = outputs(args);
    check(&outputs)?;
    let directory = tempfile::Builder::new().prefix("nearstate-bench").tempdir_in(MEMORY);
    let directory =
        directory.map_err(|error| format!("cannot create tables in {MEMORY}: {error}"))?;
    let tables = directory.path().to_owned();
    clean_up_when_interrupted(move || {
        eprintln!("interrupted: nothing is written");
        // The system frees what is left at the next start.
        let _ = std::fs::remove_dir_all(&tables);
    })?;
    let bar = progress_bar();
    let options = Options { parts, choices, is_quick: args.quick, flows: args.flows };
    let measured = sweep::run(&options, directory.path(), &bar);
    // Before the output, because a closed reader ends the process.
    drop(directory);
    bar.finish_and_clear();
    let report = measured?;
    // The files come first, because the reader of the text may close it early.
    for (path, render) in &outputs {
        own_files::write(path, BY_UMASK, render(&report).as_bytes()).map_err(failed(path))?;
    }
    print!("{}", report.text());
    outputs.iter().for_each(|(path, _)| println!("\nwrote {}", path.display()));
    Ok(ExitCode::SUCCESS)
}

/// A file to write, and its content.
type Output = (PathBuf, fn(&Report) -> String);

fn outputs(args: &LocalityArgs) -> Vec<Output> {
    let page = args.html.clone().or_else(|| (!args.quick).then(|| PAGE.into()));
    let json: fn(&Report) -> String = |report| format!("{:#}\n", report.json());
    let all = [(&args.json, json), (&args.csv, Report::csv), (&page, Report::html)];
    all.into_iter().filter_map(|(path, render)| Some((path.clone()?, render))).collect()
}

/// Checks before the measurement that all files can be written.
fn check(outputs: &[Output]) -> Result<(), Box<dyn Error>> {
    let mut files = RunFiles::default();
    for (path, _) in outputs {
        let is_new = !path.exists();
        files.open(path, BY_UMASK).map_err(failed(path))?;
        if is_new {
            // An interrupted measurement leaves no empty file.
            let _ = std::fs::remove_file(path);
        }
    }
    Ok(())
}

fn failed(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| {
        // Errors of this program already say what to do.
        let is_own = error.kind() == std::io::ErrorKind::Other;
        let advice = if is_own { "" } else { "; name another file" };
        format!("cannot write {}: {error}{advice}", path.display())
    }
}

/// Returns a progress bar on standard error, which is hidden unless that is a terminal.
fn progress_bar() -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {percent:>3} %  {eta} left  {msg}");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(1).with_style(style)
}
