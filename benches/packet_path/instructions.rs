//! Counts the instructions per packet. Neither load nor clock rate affects this figure, so the gate
//! can enforce a limit.
//!
//! The program runs itself under callgrind twice, with different numbers of packets or new flows.
//! The difference of both counts, divided by the difference in packets, excludes all one-time work.
//!
//! Packets take the same path as in the other rows, over the baseline. The clock stands still,
//! because reading it is not part of a packet and callgrind cannot run every clock. At its owner
//! the store only adds a check of the lease.

use crate::interface::{BEHIND, FIREWALL, LIMITED};
use crate::report::Report;
use nearstate_lab::packet_path::function::{Function, NAT44};
use nearstate_lab::packet_path::loopback::{Loopback, open, push_all};
use nearstate_lab::packet_path::tables::{Shape, baseline};
use nearstate_lab::packet_path::traffic::shuffled;
use nearstate_nf_node::frame::BURST_MAX;
use nearstate_store::Time;
use std::error::Error;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

/// The first argument of a probe process.
pub(crate) const PROBE: &str = "--probe";
/// Flows and packets of the shorter and of the longer probe.
const PACKETS: [[u32; 2]; 2] = [[FLOWS, FEW], [FLOWS, 9 * FEW]];
const NEW_FLOWS: [[u32; 2]; 2] = [[FLOWS, 0], [9 * FLOWS, 0]];
const FLOWS: u32 = 1 << 10;
const FEW: u32 = 64 * BURST_MAX as u32;
/// Allowed instructions per packet of each function: the measured number, plus up to a tenth for
/// other compilers.
const EACH_MAX: [(&str, f64); 5] =
    [("nat44", 410.0), ("nat64", 670.0), ("firewall", 395.0), ("firewall6", 450.0), ("lb", 410.0)];
/// Allowed instructions for a new flow through NAT44, including its mapping.
const NEW_MAX: f64 = 6_250.0;

fn standing_still() -> Time {
    Time(1_000_000_000)
}

/// Opens flows of a function and sends packets of the first [`FLOWS`], for callgrind to count.
pub(crate) fn probe(
    function: &Function,
    shape: Shape,
    [flows, packets]: [u32; 2],
) -> Result<(), Box<dyn Error>> {
    // All probes build the same packets, so that their construction is not counted.
    let most = NEW_FLOWS[1][0];
    let numbers = shuffled(most);
    let (first, others) = numbers.split_at(FLOWS as usize);
    let traffic = function.packets(first);
    let others = function.packets(others);
    let (chain, shape) = function.chain(most, shape)?;
    let mut loopback = Loopback::new(&chain, baseline(&shape)?, shape.capacity, standing_still);
    // One packet creates a limiter's bucket. Rivals would wait for a retry, which needs the clock.
    push_all(&mut loopback, &traffic, 0, 1);
    push_all(&mut loopback, &traffic, 0, traffic.len());
    open(&mut loopback, &others, 0, flows.saturating_sub(FLOWS) as usize);
    push_all(&mut loopback, &traffic, 0, packets as usize);
    Ok(())
}

/// Counts the instructions of each function and compares them with its limit.
///
/// # Errors
/// Fails if a function exceeds its limit. Where callgrind does not run, the rows are skipped with a
/// message.
pub(crate) fn hold(report: &mut Report, functions: &[Function]) -> Result<(), Box<dyn Error>> {
    let each = functions.iter().map(|function| {
        let name = format!("{}_instructions", function.name);
        let most = EACH_MAX.iter().find(|(of, _)| *of == function.name);
        (name, function, PACKETS, most.expect("each function has a limit").1)
    });
    let new = ("nat44_new_instructions".to_owned(), NAT44, NEW_FLOWS, NEW_MAX);
    // These rows are for comparisons, and have no limit.
    let compared = [
        (LIMITED, "", PACKETS),
        (BEHIND, "", PACKETS),
        (FIREWALL, "_new", NEW_FLOWS),
        (BEHIND, "_new", NEW_FLOWS),
    ];
    let compared = compared.map(|(function, kind, probes)| {
        (format!("{}{kind}_instructions", function.name), function, probes, f64::INFINITY)
    });
    let mut over = vec![];
    for (name, function, [few, many], most) in each.chain([new]).chain(compared) {
        if !report.wants(&name) {
            continue;
        }
        let counted = match (count(function, few)?, count(function, many)?) {
            (Ok(few), Ok(many)) => (many - few) as f64,
            (Err(reason), _) | (_, Err(reason)) => {
                report.skip(name, reason);
                continue;
            }
        };
        let more = many.iter().sum::<u32>() - few.iter().sum::<u32>();
        let each = counted / f64::from(more);
        report.row(&name, each, "instructions");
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
    function: &Function,
    [flows, packets]: [u32; 2],
) -> Result<Result<u64, String>, Box<dyn Error>> {
    let run = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg(std::env::current_exe()?)
        .args([PROBE, function.name, &flows.to_string(), &packets.to_string()])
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
