//! `nearstate sim`: simulates whole clusters, each in one thread from one seed, and reports broken
//! promises.

use super::node::start_log;
use super::{CommandResult, HAS_LAB};
use clap::builder::{PossibleValue, PossibleValuesParser, ValueParser};
use clap::{Args, ValueEnum, ValueHint};
use core::ops::Range;
use nearstate_lab::{Totals, open_recording, simulate_each};
use nearstate_sim::evidence::Violation;
use nearstate_sim::{
    Aim, FunctionScenario, Options, Outcome, Profile, compare_tenants, simulate, simulate_edge,
    simulate_function, simulate_function_as_tenant, simulate_together,
};
use std::io::{BufWriter, Write as _};
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Instant;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// Maximum number of printed violations per seed.
const VIOLATIONS_SHOWN: usize = 10;
/// Number of seeds between two progress messages.
const PROGRESS_EVERY: u64 = 50;
/// Default duration of the faults in seconds.
const FAULTY_S: u64 = 10;

/// The options of `nearstate sim`.
#[derive(Debug, Args)]
#[command(
    after_help = "The same seed repeats the same simulation to the last event, as long as the \
    program is the same. Each line of a trace is one event: the simulated time in seconds, the \
    node (0 for none), and the event; * marks an injected fault. Exit code 1 if a promise was \
    broken."
)]
pub(super) struct SimArgs {
    /// Seed of one simulation
    #[arg(long, value_name = "N", conflicts_with = "seeds", default_value_t = 0)]
    seed: u64,
    /// Simulate all seeds from A up to, but not including, B; as many in parallel as there are
    /// processors
    #[arg(long, value_name = "A..B", value_parser = parse_seeds)]
    seeds: Option<Range<u64>>,
    /// Number of nodes in the cluster [default: 3 to 5, chosen by the seed]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(3..=7))]
    nodes: Option<u8>,
    /// Duration of the faults, in seconds of simulated time
    #[arg(long, value_name = "SECONDS", default_value_t = FAULTY_S)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    faulty: u64,
    /// Workload of the cluster [default: chosen by the seed]
    #[arg(long, value_enum)]
    profile: Option<ProfileName>,
    /// Let the simulated hosts repeat the conversations of this capture (pcap or pcapng, also .gz);
    /// implies the profile `packets`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(conflicts_with = "profile")]
    pcap: Option<PathBuf>,
    /// Run the scenario of a network function; with `all`, the seeds take them in turn
    #[arg(long, value_name = "NAME", conflicts_with_all = ["profile", "pcap"])]
    #[arg(value_parser = function_names())]
    function: Option<String>,
    /// Run that scenario in the chain of a tenant, behind routers
    #[arg(long, requires = "function")]
    as_tenant: bool,
    /// Draw a chain from all functions, with IPv6, NAT64, zones and uplinks, and run it as
    /// `default` and as another tenant
    #[arg(long, conflicts_with_all = ["profile", "pcap", "function", "edge"])]
    together: bool,
    /// Inject no faults, send the same packets to both tenants, and compare their frames, drops,
    /// counters and reports
    #[arg(long, requires = "together", conflicts_with_all = ["nodes", "aim", "key_changes"])]
    compare_tenants: bool,
    /// Let the cluster also be a provider edge, with BGP sessions that must survive all faults
    #[arg(long, conflicts_with = "function")]
    edge: bool,
    /// Moments that faults aim at [default: chosen by the seed]
    #[arg(long, value_enum)]
    aim: Option<AimName>,
    /// Change the cluster's key again and again
    #[arg(long)]
    key_changes: bool,
    /// Print every event
    #[arg(long, conflicts_with = "seeds")]
    trace: bool,
}

fn function_names() -> ValueParser {
    // The list of scenarios would link their code into the container image.
    if !HAS_LAB {
        return ValueParser::string();
    }
    let names = FunctionScenario::all().iter().map(FunctionScenario::name);
    PossibleValuesParser::new(names.chain(["all"])).into()
}

impl SimArgs {
    /// Returns the scenario of a seed, if the user has asked for one.
    fn scenario(&self, seed: u64) -> Option<FunctionScenario> {
        let name = self.function.as_ref()?;
        let all = FunctionScenario::all();
        let in_turn = all[(seed % all.len() as u64) as usize];
        Some(all.iter().copied().find(|scenario| scenario.name() == name).unwrap_or(in_turn))
    }

    /// The given options that change what a seed does.
    fn given(&self, seed: u64) -> String {
        let name = |value: Option<PossibleValue>| Some(value?.get_name().to_owned());
        let options = [
            ("nodes", self.nodes.map(|nodes| nodes.to_string())),
            ("faulty", (self.faulty != FAULTY_S).then(|| self.faulty.to_string())),
            ("profile", name(self.profile.as_ref().and_then(ValueEnum::to_possible_value))),
            ("pcap", self.pcap.as_ref().map(|path| path.display().to_string())),
            ("function", self.scenario(seed).map(|scenario| scenario.name().to_owned())),
            ("as-tenant", self.as_tenant.then(String::new)),
            ("together", self.together.then(String::new)),
            ("compare-tenants", self.compare_tenants.then(String::new)),
            ("edge", self.edge.then(String::new)),
            ("aim", name(self.aim.as_ref().and_then(ValueEnum::to_possible_value))),
            ("key-changes", self.key_changes.then(String::new)),
        ];
        let given = options.into_iter().filter_map(|(option, value)| Some((option, value?)));
        let given = given.map(|(option, value)| format!(" --{option} {value}"));
        given.map(|words| words.trim_end().to_owned()).collect()
    }
}

/// Workload of a cluster.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum ProfileName {
    /// Clients read and write registers
    Registers,
    /// Hosts communicate through a firewall and a NAT
    Packets,
}

impl From<ProfileName> for Profile {
    fn from(name: ProfileName) -> Self {
        match name {
            ProfileName::Registers => Self::Registers,
            ProfileName::Packets => Self::Packets,
        }
    }
}

/// Moments that faults aim at.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum AimName {
    /// No special moment: all faults at any time
    Anything,
    /// Power failures right after elections
    Votes,
    /// Drifting clocks, and owners cut off from the other nodes
    Leases,
    /// Slow remote reads while owners fail
    Distance,
    /// Entries that are written again while they expire
    Lifetimes,
    /// Lost responses while slots move
    Moves,
    /// Nodes that restart with the address of another node
    Names,
    /// Restarts without seeds, with old keys or restored files, or of all nodes at once
    Operators,
    /// Nodes of release 0.1.0 that are replaced one by one
    Upgrades,
}

impl From<AimName> for Aim {
    fn from(name: AimName) -> Self {
        match name {
            AimName::Anything => Self::Anything,
            AimName::Votes => Self::Votes,
            AimName::Leases => Self::Leases,
            AimName::Distance => Self::Distance,
            AimName::Lifetimes => Self::Lifetimes,
            AimName::Moves => Self::Moves,
            AimName::Names => Self::Names,
            AimName::Operators => Self::Operators,
            AimName::Upgrades => Self::Upgrades,
        }
    }
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let wrong = || "give two numbers, the smaller one first, such as 0..300".to_owned();
    let (from, to) = text.split_once("..").ok_or_else(wrong)?;
    let number = |text: &str| text.parse::<u64>().map_err(|_| wrong());
    let seeds = number(from)?..number(to)?;
    if seeds.is_empty() { Err(wrong()) } else { Ok(seeds) }
}

/// Prints the progress, and what a seed has broken. `given` has the options that repeat the seed.
fn report(seed: u64, outcome: &Outcome, totals: &Totals, given: &str) {
    let Totals { seeds, operations, broken, .. } = totals;
    if seeds.is_multiple_of(PROGRESS_EVERY) {
        eprintln!("{seeds} seeds, {operations} operations, {broken} broken");
    }
    if outcome.violations.is_empty() {
        return;
    }
    println!("seed {seed}: {} promises broken", outcome.violations.len());
    for Violation { property, text } in outcome.violations.iter().take(VIOLATIONS_SHOWN) {
        println!("  {property}: {text}");
    }
    println!("  repeat with {}: nearstate sim --seed {seed}{given} --trace", commit());
}

/// The program's version: the git commit of the working directory, or the package version.
fn commit() -> String {
    let asked = Command::new("git").args(["rev-parse", "--short=12", "HEAD"]).output();
    let told = asked.ok().filter(|told| told.status.success());
    let told = told.and_then(|told| String::from_utf8(told.stdout).ok());
    told.map_or(env!("CARGO_PKG_VERSION").to_owned(), |commit| format!("commit {}", commit.trim()))
}

/// Begins log lines with the simulated time and the node.
struct SimulationTime;

impl FormatTime for SimulationTime {
    fn format_time(&self, line: &mut Writer<'_>) -> core::fmt::Result {
        let (now, node) = nearstate_sim::here();
        write!(line, "{:.6} {node}", now.0 as f64 / 1e9)
    }
}

/// Runs the command.
pub(super) fn run(args: &SimArgs) -> CommandResult {
    // Logs of nodes under faults are off unless the operator asks for them.
    start_log("off", SimulationTime, std::io::stderr)?;
    if (args.function.is_some() || args.together) && matches!(args.aim, Some(AimName::Upgrades)) {
        return Err("release 0.1.0 lacks these functions: choose another --aim".into());
    }
    let recording = args.pcap.as_deref().map(open_recording).transpose()?;
    let crossed = recording.is_some().then_some(Profile::Packets);
    let options = Options {
        nodes: args.nodes,
        faulty_ns: args.faulty * 1_000_000_000,
        profile: crossed.or(args.profile.map(Profile::from)),
        recording,
        aim: args.aim.map(Aim::from),
        key_changes: args.key_changes,
        ..Options::default()
    };
    let began = Instant::now();
    let simulate = |seed| match args.scenario(seed) {
        Some(scenario) if args.as_tenant => simulate_function_as_tenant(seed, &options, scenario),
        Some(scenario) => simulate_function(seed, &options, scenario),
        None if args.compare_tenants => compare_tenants(seed, &options),
        None if args.together => simulate_together(seed, &options),
        None if args.edge => simulate_edge(seed, &options),
        None => simulate(seed, &options),
    };
    let totals = match &args.seeds {
        Some(seeds) => simulate_each(seeds.clone(), &simulate, &|seed, outcome, totals| {
            report(seed, outcome, totals, &args.given(seed))
        })?,
        None => {
            let outcome = simulate(args.seed)?;
            if args.trace {
                return trace(&outcome);
            }
            let mut totals = Totals::default();
            totals.add(&outcome);
            report(args.seed, &outcome, &totals, &args.given(args.seed));
            println!("trace {:016x} (equal for the same program, seed and options)", outcome.hash);
            totals
        }
    };
    let took = began.elapsed().as_secs_f64();
    let simulated = totals.simulated.as_secs_f64();
    println!("{totals}");
    println!("{simulated:.0} s simulated in {took:.1} s, {:.0} times real time", simulated / took);
    Ok(if totals.broken == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints every event and violation, and nothing that differs between two runs.
fn trace(outcome: &Outcome) -> CommandResult {
    let mut out = BufWriter::new(std::io::stdout().lock());
    for line in outcome.lines() {
        writeln!(out, "{line}")?;
    }
    for Violation { property, text } in &outcome.violations {
        writeln!(out, "{property}: {text}")?;
    }
    out.flush()?;
    Ok(if outcome.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: SimArgs,
    }

    #[test]
    fn the_command_to_repeat_a_seed_has_all_options_that_matter() {
        let rows = [
            ("sim --seeds 0..9", ""),
            (
                "sim --faulty 5 --aim leases --profile packets",
                " --faulty 5 --profile packets --aim leases",
            ),
            ("sim --function meter", " --function meter"),
            ("sim --as-tenant --function ftp", " --function ftp --as-tenant"),
            ("sim --together --compare-tenants", " --together --compare-tenants"),
            ("sim --pcap x.pcap", " --pcap x.pcap"),
            ("sim --aim leases --key-changes", " --aim leases --key-changes"),
        ];
        for (line, given) in rows {
            let line = Line::try_parse_from(line.split(' ')).map_err(|e| e.to_string());
            assert_eq!(line.map(|line| line.args.given(0)), Ok(given.to_owned()));
        }
    }
}
