//! Measures cold starts: the time until a replica has a million entries again, from its own files
//! and from its peers.

use crate::replica::{ARGUMENT, Cluster};
use crate::report::Report;
use nearstate_store::NodeId;
use nearstate_store::host::clock;
use nearstate_test_rig::process::ReplicaProcess;
use std::error::Error;

const FROM_SNAPSHOT: &str = "start_snapshot_1m_s";
const FROM_PEER: &str = "start_peer_1m_s";
const ENTRIES: u32 = 1_000_000;
/// The table becomes four fifths full.
const CAPACITY: u32 = ENTRIES / 4 * 5;

/// Measures the rows of this file.
pub(crate) fn run(report: &mut Report) -> Result<(), Box<dyn Error>> {
    if report.wants(FROM_SNAPSHOT) {
        report.row(FROM_SNAPSHOT, from_files()?, "s");
    }
    if report.wants(FROM_PEER) {
        report.row(FROM_PEER, from_peer()?, "s");
    }
    Ok(())
}

/// Restarts a process that reads its snapshot and the rest of its log from disk.
fn from_files() -> Result<f64, Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let told = [CAPACITY.to_string(), directory.path().display().to_string()];
    let mut before = ReplicaProcess::start(ARGUMENT, NodeId(1), &told)?;
    before.ask("form 1 1")?;
    before.ask("owner 1")?;
    before.ask(&format!("create {ENTRIES} 1"))?;
    drop(before);
    let began = clock::boot_now();
    let mut again = ReplicaProcess::start(ARGUMENT, NodeId(1), &told)?;
    let ended: u64 = again.ask(&format!("caught-up {ENTRIES}"))?.parse()?;
    Ok((ended - began.0) as f64 / 1e9)
}

/// Starts a process that becomes a voter with all entries, without other writes.
fn from_peer() -> Result<f64, Box<dyn Error>> {
    let mut cluster = Cluster::form(CAPACITY)?;
    let owner = cluster.owner()?;
    cluster.replicas[owner].ask(&format!("create {ENTRIES} 1"))?;
    let dead = (owner + 1) % 3;
    let dead = cluster.replicas.remove(dead);
    let old = dead.id.0;
    drop(dead);
    let began = clock::boot_now();
    let new = cluster.join()?;
    cluster.introduce()?;
    let mut newcomer = cluster.replicas.pop().ok_or("it was pushed just now")?;
    let owner = cluster.owner()?;
    cluster.replicas[owner].send(&format!("replace {old} {new}"))?;
    newcomer.send(&format!("caught-up {ENTRIES}"))?;
    cluster.replicas[owner].receive()?;
    let ended: u64 = newcomer.receive()?.parse()?;
    Ok((ended - began.0) as f64 / 1e9)
}
