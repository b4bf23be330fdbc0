//! New flows through NAT44: every packet is the first of its flow and creates a mapping.
//!
//! There are two measurements. One uses the baseline on one core. The other uses the owner of a
//! shard with three replicas in separate processes (`replica`), which share this machine's cores.
//! There a packet leaves once a majority has committed its mapping.

use crate::allocations;
use crate::replica::ARGUMENT;
use crate::rows::Rows;
use nearstate_lab::packet_path::cluster::SHARD;
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::loopback::{Loopback, open};
use nearstate_lab::packet_path::tables::{baseline, shape};
use nearstate_lab::packet_path::traffic::shuffled;
use nearstate_store::host::clock;
use nearstate_test_rig::process;
use std::error::Error;

const BASELINE: &str = "nat44_new_baseline_mops";
const KOPS: &str = "nat44_new_3r_kops";
const P50: &str = "nat44_new_3r_p50_us";
const P99: &str = "nat44_new_3r_p99_us";
/// Number of runs over the baseline; the result is their median.
const FILLS: usize = 5;
/// Number of flows for the warm-up: the first commits grow buffers and touch new pages.
const FIRST: usize = 500;

type Failure = Box<dyn Error>;

/// Measures the rows of this file.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Failure> {
    if rows.report.wants(BASELINE) {
        over_baseline(rows)?;
    }
    if rows.report.wants_any(&[KOPS, P50, P99]) {
        replicated(rows)?;
    }
    Ok(())
}

/// Opens flows in an empty table until it is four fifths full, several times.
fn over_baseline(rows: &mut Rows) -> Result<(), Failure> {
    let flows: u32 = if rows.report.quick() { 1 << 17 } else { 1 << 20 };
    let traffic = NAT44.packets(&shuffled(flows));
    let mut times = [0.0; FILLS];
    let mut allocated = 0;
    for time in &mut times {
        let directory = Rows::directory()?;
        let (chain, shape) = NAT44.chain(flows, shape(directory.path().join("new")))?;
        let mut loopback =
            Loopback::new(&chain, baseline(&shape)?, shape.capacity, clock::boot_now);
        let before = allocations::of_this_thread();
        *time = open(&mut loopback, &traffic, 0, traffic.len());
        allocated += allocations::of_this_thread() - before;
    }
    times.sort_by(f64::total_cmp);
    let ns = times[FILLS / 2];
    let allocated = allocated as f64 / (FILLS * traffic.len()) as f64;
    let beside = format!("{ns:>12.1} {allocated:>9.3} new flows, baseline, its pools included");
    rows.figure(BASELINE, 1e3 / ns, "M flows/s", &beside);
    rows.report.keep("nat44_new_baseline_allocs", allocated, "1/packet");
    Ok(())
}

/// Opens flows at the owner of three replicas.
fn replicated(rows: &mut Rows) -> Result<(), Failure> {
    let (many, singles) = if rows.report.quick() { (50_000, 2_000) } else { (1_000_000, 20_000) };
    let flows = u32::try_from(FIRST + singles + many / 10 + many)?;
    let mut replicas = process::start_group(ARGUMENT, &[flows.to_string()], &[SHARD])?;
    let (owner, _) = process::owner(&mut replicas, SHARD)?;
    let owner = &mut replicas[owner];
    owner.ask(&format!("one-by-one {FIRST}"))?;
    let said = owner.ask(&format!("one-by-one {singles}"))?;
    let [p50, p99] = numbers(&said)?;
    owner.ask(&format!("open {}", many / 10))?;
    let said = owner.ask(&format!("open {many}"))?;
    let [ns, allocated] = numbers(&said)?;
    let beside = format!("{ns:>12.1} {allocated:>9.3} new flows, owner of three replicas");
    rows.figure(KOPS, 1e6 / ns, "k flows/s", &beside);
    rows.report.keep("nat44_new_3r_allocs", allocated, "1/packet");
    let alone = "from a port to a port, one packet under way";
    rows.figure(P50, p50 / 1e3, "us", &format!("{:>22} {alone}", ""));
    rows.figure(P99, p99 / 1e3, "us", &format!("{:>22} {alone}", ""));
    Ok(())
}

fn numbers(said: &str) -> Result<[f64; 2], Failure> {
    let (one, other) = said.split_once(' ').ok_or("two numbers are wanted")?;
    Ok([one.parse()?, other.parse()?])
}
