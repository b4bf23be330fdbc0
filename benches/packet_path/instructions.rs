//! Counts the instructions per packet, flow or connection. Neither load nor clock rate affects this
//! figure, so each row has a limit.
//!
//! The program runs itself under callgrind twice, with different numbers of packets or new flows.
//! The difference of both counts, divided by the difference in packets, excludes all one-time work.
//!
//! Packets take the same path as in the other rows, over the baseline, or that of a whole packet
//! thread (`gateway`). The clock stands still, because reading it is not part of a packet and
//! callgrind cannot run every clock. At its owner the store only adds a check of the lease.

use crate::gateway::{GATEWAYS, Load};
use crate::interface::{BEHIND, FIREWALL, LIMITED};
use crate::report::Report;
use crate::rows::Rows;
use crate::stopped_clock;
use nearstate_lab::packet_path::function::{FUNCTIONS, Function};
use nearstate_lab::packet_path::loopback::{Loopback, open, push_all};
use nearstate_lab::packet_path::tables::{Shape, baseline, shape};
use nearstate_lab::packet_path::traffic::shuffled;
use nearstate_nf_node::frame::BURST_MAX;
use std::error::Error;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

/// The first argument of a probe process.
pub(crate) const PROBE: &str = "--probe";
const FLOWS: u32 = 1 << 10;
const FLOWS_MAX: u32 = 9 * FLOWS;
const FEW: u32 = 64 * BURST_MAX as u32;
/// A row may take this much more than its recorded figure.
const MARGIN: f64 = 1.01;

const COUNTED: &Function = &Function {
    name: "counted",
    chain: "functions = ['firewall']\n[firewall]\ncount_rules = true\n\
            rules = ['deny out tcp port 25', 'allow out udp port 53']",
    ..*FIREWALL
};

/// What a row counts.
#[derive(Clone, Copy)]
enum Unit {
    /// A packet of a known flow.
    Packet,
    /// A new flow, with its mapping.
    NewFlow,
    /// All packets of a connection.
    Connection,
}

impl Unit {
    /// Returns the loads of the shorter and of the longer probe.
    const fn loads(self) -> [Load; 2] {
        match self {
            Self::Packet => {
                [Load { flows: FLOWS, packets: FEW }, Load { flows: FLOWS, packets: 9 * FEW }]
            }
            Self::NewFlow | Self::Connection => {
                [Load { flows: FLOWS, packets: 0 }, Load { flows: FLOWS_MAX, packets: 0 }]
            }
        }
    }
}

struct Row {
    probe: &'static str,
    unit: Unit,
    /// Instructions with Rust 1.100 on x86-64 with AVX2. Lower it after an improvement.
    recorded: u32,
}

const fn row(probe: &'static str, unit: Unit, recorded: u32) -> Row {
    Row { probe, unit, recorded }
}

const ROWS: [Row; 15] = [
    row("nat44", Unit::Packet, 377),
    row("nat64", Unit::Packet, 633),
    row("firewall", Unit::Packet, 360),
    row("firewall6", Unit::Packet, 428),
    row("lb", Unit::Packet, 377),
    row("limiter", Unit::Packet, 436),
    row("interface", Unit::Packet, 373),
    row("routed", Unit::Packet, 1_416),
    row("tenant", Unit::Packet, 1_364),
    row("tenants_500", Unit::Packet, 1_376),
    row("nat44", Unit::NewFlow, 5_959),
    row("firewall", Unit::NewFlow, 4_413),
    row("interface", Unit::NewFlow, 5_576),
    row("counted", Unit::NewFlow, 4_523),
    row("connection", Unit::Connection, 62_278),
];

/// Runs the probe that callgrind counts. The arguments are its name, its flows and its packets.
pub(crate) fn probe(mut arguments: impl Iterator<Item = String>) -> Result<(), Box<dyn Error>> {
    let name = arguments.next().ok_or("the name of a probe is missing")?;
    let mut number =
        || Ok::<_, Box<dyn Error>>(arguments.next().ok_or("a number is missing")?.parse()?);
    let load = Load { flows: number()?, packets: number()? };
    let directory = Rows::directory()?;
    let shape = shape(directory.path().join("probe"));
    if let Some(gateway) = GATEWAYS.iter().find(|gateway| gateway.name == name) {
        return gateway.probe(shape, FLOWS_MAX, load);
    }
    let mut functions = FUNCTIONS.iter().chain([LIMITED, BEHIND, COUNTED]);
    let function = functions.find(|function| function.name == name);
    probe_function(function.ok_or("there is no such probe")?, shape, load)
}

/// Opens flows of a function and sends packets of the first [`FLOWS`].
fn probe_function(function: &Function, shape: Shape, load: Load) -> Result<(), Box<dyn Error>> {
    // All probes build the same packets, so that their construction is not counted.
    let numbers = shuffled(FLOWS_MAX);
    let (first, others) = numbers.split_at(FLOWS as usize);
    let traffic = function.packets(first);
    let others = function.packets(others);
    let (chain, shape) = function.chain(FLOWS_MAX, shape)?;
    let mut loopback = Loopback::new(&chain, baseline(&shape)?, shape.capacity, stopped_clock::now);
    // One packet creates a limiter's bucket. Rivals would wait for a retry, which needs the clock.
    push_all(&mut loopback, &traffic, 0, 1);
    push_all(&mut loopback, &traffic, 0, traffic.len());
    open(&mut loopback, &others, 0, load.flows.saturating_sub(FLOWS) as usize);
    push_all(&mut loopback, &traffic, 0, load.packets as usize);
    Ok(())
}

/// Counts the instructions of each row and compares them with its limit.
///
/// # Errors
/// Fails if a row exceeds its limit. Where callgrind does not run, the rows are skipped with a
/// message.
pub(crate) fn hold(report: &mut Report) -> Result<(), Box<dyn Error>> {
    let mut over = vec![];
    for Row { probe, unit, recorded } in ROWS {
        let kind = if matches!(unit, Unit::NewFlow) { "_new" } else { "" };
        let name = format!("{probe}{kind}_instructions");
        if !report.wants(&name) {
            continue;
        }
        let [few, many] = unit.loads();
        let counted = match (count(probe, few)?, count(probe, many)?) {
            (Ok(few), Ok(many)) => (many - few) as f64,
            (Err(reason), _) | (_, Err(reason)) => {
                report.skip(name, reason);
                continue;
            }
        };
        let each = counted / f64::from(many.flows - few.flows + many.packets - few.packets);
        report.row(&name, each, "instructions");
        let most = f64::from(recorded) * MARGIN;
        if each > most {
            over.push(format!("{name}: {each:.0}, at most {most:.0} allowed"));
        }
    }
    if over.is_empty() { Ok(()) } else { Err(over.join("; ").into()) }
}

/// Returns the instructions of a probe, or why callgrind cannot count them on this machine.
///
/// # Errors
/// Fails if the probe itself fails.
fn count(
    probe: &str,
    Load { flows, packets }: Load,
) -> Result<Result<u64, String>, Box<dyn Error>> {
    let run = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg(std::env::current_exe()?)
        .args([PROBE, probe, &flows.to_string(), &packets.to_string()])
        .output();
    let output = match run {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Ok(Err("valgrind is not here: apt-get install valgrind".to_owned()));
        }
        other => other?,
    };
    // Valgrind does not support all instructions of every processor.
    if let Some(signal) = output.status.signal() {
        return Ok(Err(format!("valgrind ends with signal {signal} here")));
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let collected = said.lines().find_map(|line| line.split("Collected :").nth(1));
    match collected.map(|count| count.trim().parse()) {
        Some(Ok(count)) if output.status.success() => Ok(Ok(count)),
        _ => Err(format!("the probe under callgrind failed:\n{said}").into()),
    }
}
