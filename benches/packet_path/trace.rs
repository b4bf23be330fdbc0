//! Real traffic: sends a capture through NAT44 repeatedly, with two changes.
//!
//! The sender of a flow's first packet counts as inside. Answers in the capture are addressed to
//! that host, but behind a NAT they must go to its external endpoint. So each measured path first
//! processes the capture packet by packet, and answers are readdressed to the endpoint that it
//! chose ([`learn`]).
//!
//! Fragments are left out, since repeated fragments would mostly measure waiting.
//!
//! The capture is not part of the project. It is read from the directory in `NEARSTATE_TRACES`, or
//! from `../shared/traces`.

use crate::measured::{Candidate, Measured, measure};
use crate::rows::Rows;
use nearstate_lab::packet_path::cluster::{Cluster, RemoteWay};
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::loopback::{Loopback, Push as _};
use nearstate_lab::packet_path::tables::{baseline, shape};
use nearstate_lab::packet_path::traffic::Traffic;
use nearstate_nf_node::packet::parse;
use nearstate_nf_node::packet::rewrite;
use nearstate_nf_node::port::capture_port::{CaptureReader, SideRule};
use nearstate_nf_node::state_access::{Access, StateAccess};
use nearstate_nf_node::{CounterSnapshot, DropReason};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Endpoint;
use nearstate_store::host::clock;
use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};

/// Table size for this number of flows, as in the middle row of uniform flows.
const FLOWS: u32 = 1 << 16;
const NAME: &str = "nat44_trace";
const CAPTURE: &str = "enterprise-mix.pcap";

/// Measures the rows of the capture.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Box<dyn Error>> {
    if !rows.report.wants(NAME) {
        return Ok(());
    }
    let path = place();
    if !path.exists() {
        let reason = format!("{} is not here; NEARSTATE_TRACES names a directory", path.display());
        rows.report.skip(format!("{NAME}_mpps"), reason);
        return Ok(());
    }
    let (capture, fragments) = load(&path)?;
    let packets = capture.len();
    println!("    {CAPTURE}: {packets} packets a loop, {fragments} fragments left out");
    let directory = Rows::directory()?;
    let (chain, shape) = NAT44.chain(FLOWS, shape(directory.path().join(NAME)))?;
    let mut baseline = Loopback::new(&chain, baseline(&shape)?, shape.capacity, clock::boot_now);
    let of_baseline = learn(&mut baseline, &capture);
    let cluster = Cluster::start(&shape, 1)?;
    let mut local = Loopback::new(
        &chain,
        cluster.owner_access(RemoteWay::Mapped)?.0,
        shape.capacity,
        clock::boot_now,
    );
    let of_local = learn(&mut local, &capture);
    let learned = local.counts();
    let mut candidates = [
        Candidate::new(("_baseline", "baseline"), &mut baseline, &of_baseline, Access::Local),
        Candidate::new(("", "owner-local"), &mut local, &of_local, Access::Local),
    ];
    let loops = if rows.report.quick() { 1 } else { 8 };
    let measured = measure(&mut candidates, loops * packets);
    rows.goodput(NAME, &measured);
    tell(packets, &measured, &local.counts(), &learned);
    drop(local);
    cluster.stop();
    assert!(measured.iter().all(|one| one.allocations == 0.0), "the packet path allocates");
    Ok(())
}

fn place() -> PathBuf {
    let beside = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../shared/traces");
    std::env::var_os("NEARSTATE_TRACES").map_or_else(beside, PathBuf::from).join(CAPTURE)
}

/// Reads the packets of a capture with their sides. Returns the number of omitted fragments as
/// well.
fn load(path: &Path) -> Result<(Traffic, usize), Box<dyn Error>> {
    let mut rule = SideRule::first_sender();
    let mut traffic = Traffic::default();
    let mut fragments = 0;
    for packet in CaptureReader::open(path)? {
        let packet = packet?;
        if packet.is_cut_short() {
            return Err("the capture holds packets that it cuts short".into());
        }
        match parse(&packet.bytes) {
            Err(DropReason::Fragment) => fragments += 1,
            _ => traffic.push(rule.side_of(&packet.bytes), &packet.bytes),
        }
    }
    Ok((traffic, fragments))
}

/// Sends a capture through a path, packet by packet. Returns the capture for the measurement, with
/// answers addressed to the external endpoints that this path chose.
fn learn<S: StateAccess>(loopback: &mut Loopback<S>, capture: &Traffic) -> Traffic {
    let mut external: BTreeMap<(u8, Endpoint), Endpoint> = BTreeMap::new();
    let mut traffic = Traffic::default();
    for number in 0..capture.len() {
        let (side, bytes) = capture.frame(number);
        let mut bytes = bytes.to_vec();
        let parsed = parse(&bytes);
        if let (Side::Outside, Ok(parsed)) = (side, &parsed) {
            let inside = (parsed.tuple.protocol, parsed.tuple.destination);
            if let Some(to) = external.get(&inside) {
                let tuple = FlowTuple { destination: *to, ..parsed.tuple };
                rewrite::apply(&mut bytes, parsed, &tuple);
            }
        }
        traffic.push(side, &bytes);
        let passed = loopback.push(&traffic, number, 1);
        if let (Side::Inside, Ok(parsed), 1) = (side, parsed, passed.left)
            && let Ok(left) = parse(&loopback.last(bytes.len()))
        {
            external.insert((parsed.tuple.protocol, parsed.tuple.source), left.tuple.source);
        }
    }
    traffic
}

/// Prints what happened to the packets of one loop at the owner.
fn tell(packets: usize, measured: &[Measured], now: &CounterSnapshot, learned: &CounterSnapshot) {
    let Some(local) = measured.iter().find(|one| one.row.0.is_empty()) else { return };
    let each = |share: f64| share * packets as f64;
    println!(
        "    of {packets} packets a loop {:.0} leave; {:.0} change state that is committed first",
        each(local.left),
        each(local.commits)
    );
    let mut reasons: Vec<_> = now
        .drop_reasons()
        .map(|(reason, count)| (count - learned.drops(reason), reason.name()))
        .collect();
    reasons.sort_unstable_by(|a, b| b.cmp(a));
    let of_all = reasons.iter().map(|(count, _)| *count).sum::<u64>() as f64;
    let said = reasons.iter().map(|(count, name)| {
        format!("{name} {:.0}", *count as f64 / of_all * each(1.0 - local.left))
    });
    println!("    dropped a loop: {}", said.collect::<Vec<_>>().join(", "));
}
