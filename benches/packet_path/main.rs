//! Measures the cost of a packet for each network function: over a plain table, at the owner of the
//! state, and at a node that reads the owner's memory.
//!
//! Packets go from memory through `Pipe`, the loop that a node runs, and back to a frame pool
//! (`loopback`). The pipe has one core, and the stores' threads use another. The rows owner-local
//! and remote-shm use the production access to a cluster, with its leases and grants (`cluster`).
//!
//! Each kind of traffic has its own file: 64-byte packets of uniform flows (`uniform`), new flows
//! (`new_flows`), three packet lengths (`imix`), IPv6 and fragments (`packet_kinds`), a capture
//! (`trace`), and frames that wait in the ring of a port (`ports`). `interface` has the rate
//! limiter, and a function behind the public interface. `routed` adds the router, and compares a
//! provider edge with it (`edge`).
//!
//! `cargo bench --bench packet_path [-- --quick] [--only nat44_64k] [--json FILE]`. With
//! `--instructions` it counts instructions per packet instead, and fails if they exceed their limit
//! (`instructions`).

mod allocations;
mod calibration;
mod edge;
mod gateway;
mod imix;
mod instructions;
mod interface;
mod measured;
mod memory;
mod new_flows;
mod packet_kinds;
mod ports;
mod replica;
#[path = "../report/mod.rs"]
mod report;
mod routed;
mod rows;
mod rules;
mod stopped_clock;
mod store_threads;
mod trace;
mod two_pipes;
mod uniform;
mod upkeep;

use measured::CHUNKS;
use nearstate_lab::packet_path::function::{FUNCTIONS, NAT44};
use nearstate_lab::packet_path::tables::SLOTS;
use nearstate_nf_node::frame::BURST_MAX;
use report::{Options, Report};
use rows::Rows;
use std::error::Error;
use uniform::{LARGEST, SIZES};

/// The option that counts instructions instead of time.
const INSTRUCTIONS: (&str, &str) =
    ("--instructions", "count instructions a packet instead, and fail if they are too many");

fn main() -> Result<(), Box<dyn Error>> {
    nearstate_nf_node::extension::register(&interface::OWN_FIREWALL)?;
    let mut arguments = std::env::args().skip(1).peekable();
    if arguments.next_if(|first| first == replica::ARGUMENT).is_some() {
        return replica::run(arguments);
    }
    if arguments.next_if(|first| first == instructions::PROBE).is_some() {
        return instructions::probe(arguments);
    }
    if arguments.next_if(|first| first == ports::ARGUMENT).is_some() {
        return ports::probe(arguments);
    }
    let options = Options::read("packet_path", &[INSTRUCTIONS], arguments);
    let counts = options.has(INSTRUCTIONS.0);
    let settings = format!(
        "64-byte UDP packets, uniform flows unless a row says otherwise, bursts of {BURST_MAX}, \
         {SLOTS} slots, tables filled to 80 % of their capacity, one core, median of {CHUNKS} \
         chunks, the ways of each chunk in turn"
    );
    let mut report = Report::begin(options, &settings);
    if counts {
        instructions::hold(&mut report)?;
        return report.finish();
    }
    upkeep::check()?;
    let mut rows = Rows::begin(report);
    calibration::run(&mut rows, "line_before_ns")?;
    for function in &FUNCTIONS {
        for (size, flows) in SIZES {
            uniform::run(&mut rows, function, size, flows)?;
        }
    }
    two_pipes::run(&mut rows)?;
    packet_kinds::run(&mut rows)?;
    new_flows::run(&mut rows)?;
    store_threads::run(&mut rows)?;
    rules::run(&mut rows)?;
    interface::run(&mut rows)?;
    imix::run(&mut rows)?;
    ports::run(&mut rows)?;
    routed::run(&mut rows)?;
    trace::run(&mut rows)?;
    uniform::run(&mut rows, NAT44, LARGEST.0, LARGEST.1)?;
    calibration::run(&mut rows, "line_after_ns")?;
    rows.report.finish()
}
