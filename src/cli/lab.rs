//! `nearstate lab`: creates a lab of network namespaces, runs experiments in it, and removes it.

use super::CommandResult;
use super::configuration::read_text;
use super::signals::clean_up_when_interrupted;
use clap::{Args, Subcommand, ValueHint};
use nearstate_lab::{
    Experiment, FarEdge, Lab, LabConfig, LabError, LabReport, RunOptions, Spread, System,
    TenantsPart,
};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// The example configuration, with every key.
const EXAMPLE: &str = include_str!("../../examples/lab.toml");

const PICTURE: &str = "
                        ┌── n1 ──┐
 clients ──── inner ────┼── n2 ──┼──── outer ──── servers
                        └── n3 ──┘

Each is a network namespace of this machine; `ip netns exec nearstate-lab-clients bash` opens a
shell at the clients. The lab needs root and changes nothing outside its namespaces. The script
`.ci/network-programs` installs the programs that it uses (nginx, curl, iperf3, keepalived, ...).

  nearstate lab up && nearstate lab run failure && nearstate lab down
";

const CHECK_HELP: &str = "\
Exit with 1 if a case fails, or if no case has run.

A case fails if a download fails or a connection breaks (failure, changes, elasticity, loss, \
bgp), a client fails (judges), a NAT differs from its configuration (filtering), a packet is lost \
(latency; elasticity and bgp, unless a node is killed or stopped), no packet gets through \
(throughput, speed), routes or a lease are lost (routes, edge-routes), the loop misses an aim \
(feedback), a session is reset, routes differ or a move loses a packet (nonstop), or a download \
fails, a label is wrong or a packet crosses (edge). edge-speed fails if no packet gets through. \
connections fails if a request does, or if connections wait for more than one commit. \
soak fails if a row of its table does. idle and hold have no cases. tenants always checks its cases.

Only the systems `cluster` and `baseline` count, because the others run for comparison. If \
--systems names neither, all named systems count; `wrong` must then fail every judge. A client \
that is not installed is left out.";

fn long_help() -> String {
    format!("{PICTURE}\nA configuration (examples/lab.toml):\n\n{EXAMPLE}")
}

/// The options of `nearstate lab`.
#[derive(Debug, Args)]
#[command(after_help = PICTURE, after_long_help = long_help())]
pub(super) struct LabArgs {
    #[command(subcommand)]
    command: LabCommand,
    /// Name of the lab; several labs can exist at the same time
    #[arg(long, global = true, default_value = "nearstate-lab")]
    name: String,
}

#[derive(Debug, Subcommand)]
enum LabCommand {
    /// Create the namespaces and the links between them
    Up {
        /// Configuration of the lab (TOML) [default: built-in values]
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        config: Option<PathBuf>,
    },
    /// Run an experiment, print its table, and write lab-NAME.json and lab-NAME.svg
    Run(Box<RunArgs>),
    /// Show the namespaces and the processes in them
    Status,
    /// End all processes of the lab and remove it, also after a crash
    Down,
}

#[derive(Debug, Args)]
struct RunArgs {
    /// The experiment to run
    #[arg(value_enum)]
    experiment: Experiment,
    /// Systems to test between clients and servers, one after the other [default: all that the
    /// experiment supports]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST")]
    systems: Vec<System>,
    /// Compare steering to owners with these spreads of packets over the nodes: with reads at
    /// replicas, with detours, and with neither (latency, speed and failure)
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST")]
    #[arg(conflicts_with = "systems")]
    ways: Vec<Spread>,
    /// Number of downloads [default: from the lab's configuration]
    #[arg(long, value_name = "N")]
    downloads: Option<u32>,
    /// Number of parallel downloads [default: from the lab's configuration]
    #[arg(long, value_name = "N")]
    at_once: Option<u32>,
    /// Size of each download in kilobytes (1000 bytes) [default: from the lab's configuration]
    #[arg(long, value_name = "KB")]
    size_kb: Option<u32>,
    /// Speed of the link to the servers in Mbit/s [default: from the lab's configuration]. With 0
    /// the link is unlimited: the machine is the limit then, and hides the cost of a failure
    #[arg(long, value_name = "MBIT")]
    link_mbit_s: Option<u32>,
    /// Capture whose flows and packet sizes the experiment `throughput` sends too
    #[arg(long, value_name = "PCAP", value_hint = ValueHint::FilePath)]
    mix: Option<PathBuf>,
    /// Routes for `routes`, `edge-routes` and `edge-speed`: lines with an IPv4 prefix and the AS of
    /// its origin [default: 600,000 generated ones]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    routes: Option<PathBuf>,
    /// Size of the table. The lab leaves routes out, or adds /24s within them [default: 1,000,000
    /// for `edge-routes` and `edge-speed`; 100,000 for `nonstop`]
    #[arg(long, value_name = "N")]
    prefixes: Option<u32>,
    /// Number of kills and pauses of the speaker in `nonstop`, and of kills in `edge` [default: 100
    /// and 6]
    #[arg(long, value_name = "N")]
    kills: Option<u32>,
    /// Let `nonstop` also pause a majority of the nodes beyond the hold time
    #[arg(long)]
    fallback: bool,
    /// The other edge in `edge` [default: frr if its guest is built]
    #[arg(long, value_enum)]
    far: Option<FarEdge>,
    /// The guest that `lab/edge-guest build` has made [default: target/edge-guest]
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    guest: Option<PathBuf>,
    /// Number of rounds in which the systems of `speed`, `connections`, `balancer` and `domains`,
    /// or the ways,
    /// take turns; for `bgp` the number of kills and of stops [default: 3; for `tenants` 7]
    #[arg(long, value_name = "N")]
    rounds: Option<u32>,
    /// Duration of each measurement of `speed`, `connections`, `edge-speed` and `tenants`, from 0.1
    /// to 60; `balancer` and `domains` take whole seconds [default: 1]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    seconds: Option<Duration>,
    /// Number of tenants in the experiment `tenants`, from 2 to 1900 [default: 500]
    #[arg(long, value_name = "N")]
    tenants: Option<u16>,
    /// The parts of the experiment `tenants`; `kernel` is left out without root [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST")]
    parts: Vec<TenantsPart>,
    /// Duration of `soak`, from 1 to 10080 [default: 20]. With it, `connections` loads one
    /// external address for this time, and `switch` counts moves for it
    #[arg(long, value_name = "N")]
    minutes: Option<u32>,
    /// Seed from which `soak` draws its faults and changes [default: a random one]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Another build of nearstate for the nodes and commands of `soak` [default: this program]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::ExecutablePath)]
    program: Option<PathBuf>,
    /// Run the nodes with `kernel-path = false`, so that all packets pass through user space
    #[arg(long)]
    no_kernel_path: bool,
    /// Directory for the report
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, default_value = ".")]
    out: PathBuf,
    /// Exit with 1 if a case fails
    #[arg(long, long_help = CHECK_HELP)]
    check: bool,
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let time = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    time.ok_or("expected a number of seconds, such as 2 or 0.5")
}

/// Runs the command.
pub(super) fn run(args: &LabArgs) -> CommandResult {
    let name = &args.name;
    match &args.command {
        LabCommand::Up { config } => print_hosts(&Lab::up(name, read(config.as_ref())?)?)?,
        LabCommand::Run(wanted) => return run_experiment(name, wanted),
        LabCommand::Status => print_hosts(&Lab::open(name)?)?,
        LabCommand::Down if Lab::down(name)? => println!("{name} is removed"),
        LabCommand::Down => println!("there is no lab with the name {name}"),
    }
    Ok(ExitCode::SUCCESS)
}

fn read(path: Option<&PathBuf>) -> Result<LabConfig, Box<dyn std::error::Error>> {
    let Some(path) = path else { return Ok(LabConfig::default()) };
    let text = read_text(path)?;
    LabConfig::parse(&text).map_err(|source| LabError::Config { path: path.clone(), source }.into())
}

fn run_experiment(name: &str, wanted: &RunArgs) -> CommandResult {
    let mut options = RunOptions::default();
    options.systems.clone_from(&wanted.systems);
    options.ways.clone_from(&wanted.ways);
    options.downloads = wanted.downloads;
    options.at_once = wanted.at_once;
    options.size_kb = wanted.size_kb;
    options.link_mbit_s = wanted.link_mbit_s;
    options.mix.clone_from(&wanted.mix);
    options.routes.clone_from(&wanted.routes);
    options.rounds = wanted.rounds;
    options.measuring_time = wanted.seconds;
    options.no_kernel_path = wanted.no_kernel_path;
    options.tenants = wanted.tenants;
    options.parts.clone_from(&wanted.parts);
    options.prefixes = wanted.prefixes;
    options.kills = wanted.kills;
    options.fallback = wanted.fallback;
    options.far = wanted.far;
    options.guest.clone_from(&wanted.guest);
    options.minutes = wanted.minutes;
    options.seed = wanted.seed;
    options.program.clone_from(&wanted.program);
    if wanted.minutes.is_some()
        && !matches!(
            wanted.experiment,
            Experiment::Soak | Experiment::Connections | Experiment::Switch
        )
    {
        return Err("only the experiments `soak`, `connections` and `switch` take --minutes".into());
    }
    let is_for_soak = wanted.seed.is_some() || wanted.program.is_some();
    if is_for_soak && wanted.experiment != Experiment::Soak {
        return Err("only the experiment `soak` takes --seed and --program".into());
    }
    if wanted.experiment == Experiment::Tenants {
        return conclude(&options.run_tenants()?, &wanted.out, true);
    }
    if wanted.tenants.is_some() || !wanted.parts.is_empty() {
        return Err("only the experiment `tenants` takes --tenants and --parts".into());
    }
    let lab = Lab::open(name)?;
    let turn = lab.take_turn(options)?;
    end_on_signal(lab.clone())?;
    conclude(&turn.run(wanted.experiment)?, &wanted.out, wanted.check)
}

fn conclude(report: &LabReport, out: &Path, checks: bool) -> CommandResult {
    report.publish(out)?;
    let failures = if checks { report.failures() } else { Vec::new() };
    failures.iter().for_each(|failure| eprintln!("FAILED: {failure}"));
    Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Ends the run with all its processes at SIGINT or SIGTERM. An interrupted measurement is not
/// reported.
fn end_on_signal(lab: Lab) -> std::io::Result<()> {
    clean_up_when_interrupted(move || {
        eprintln!("interrupted: no report is written");
        if let Err(error) = lab.end_all() {
            eprintln!("{error}");
        }
    })
}

fn print_hosts(lab: &Lab) -> Result<(), Box<dyn std::error::Error>> {
    print!("{}", lab.status()?.render(100));
    Ok(())
}
