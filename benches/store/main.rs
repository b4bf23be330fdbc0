//! Measures the store: reads in place and from other processes, commits on three replicas,
//! failover, cold starts, and slot moves. Other stores are measured in the same run for comparison.
//!
//! Replicas run in separate processes, which this program starts from its own file (`replica`). All
//! of them and all clients share this machine's cores.
//!
//! `cargo bench --bench store [-- --quick] [--only commit] [--json FILE]`

#[path = "../report/mod.rs"]
mod report;

mod commits;
mod failover;
mod lines;
mod moves;
mod other_stores;
mod reads;
mod remote;
mod replica;
mod starts;

use report::{Aim, Options, Report};
use std::error::Error;

const AIMS: &[(&str, Aim)] = &[
    ("local_read_1m_mops", Aim::AtLeast(30.0)),
    ("local_read_10m_mops", Aim::AtLeast(20.0)),
    ("shm_read_1m_mops", Aim::AtLeast(10.0)),
    ("tcp_read_mops", Aim::AtLeast(1.0)),
    ("commit_3r_kops", Aim::AtLeast(500.0)),
    ("commit_p50_us", Aim::AtMost(150.0)),
    ("commit_p99_us", Aim::AtMost(1_000.0)),
    ("bytes_per_flow", Aim::AtMost(256.0)),
    ("failover_p50_ms", Aim::AtMost(50.0)),
    ("failover_p99_ms", Aim::AtMost(150.0)),
    ("slot_move_hold_p99_ms", Aim::AtMost(5.0)),
    ("start_snapshot_1m_s", Aim::AtMost(1.0)),
    ("start_peer_1m_s", Aim::AtMost(2.0)),
];

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1).peekable();
    if arguments.next_if(|first| first == replica::ARGUMENT).is_some() {
        return replica::run(arguments);
    }
    if arguments.next_if(|first| first == moves::ARGUMENT).is_some() {
        return moves::serve(arguments);
    }
    if arguments.next_if(|first| first == reads::OWNER_ARGUMENT).is_some() {
        return reads::own(arguments);
    }
    let options = Options::read("store", &[], arguments);
    let mut report = Report::begin(
        options,
        "3 replicas in 3 processes, loopback TCP, durability memory, default timing; a flow is one \
         entry of 40 + 64 bytes, made on the condition that it is absent",
    )
    .with_aims(AIMS);
    lines::run(&mut report)?;
    reads::run(&mut report)?;
    remote::run(&mut report)?;
    commits::run(&mut report)?;
    starts::run(&mut report)?;
    failover::run(&mut report)?;
    moves::run(&mut report)?;
    other_stores::run(&mut report)?;
    report.finish()
}
