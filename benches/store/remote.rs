//! Measures reads of another node's entries over TCP. They are posted as by a pipe, many at a time,
//! and the owner answers them under its lease.
//!
//! The reader is a thread in a follower's process. Its store cannot map the owner's region, so
//! every read goes to the owner. Keys are drawn uniformly, and every read must find its entry.

use crate::commits::{flow_key, slot_of};
use crate::reads::{SEED, draw};
use crate::replica::{Cluster, ReplicaServer, SHARD};
use crate::report::Report;
use nearstate_store::KeyHash;
use nearstate_store::host::clock;
use nearstate_store::host::doorbell::Doorbell;
use nearstate_store::link::LINK_CAPACITY;
use nearstate_store::link::remote_read::RemoteReads as _;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

const ROW: &str = "tcp_read_mops";
const ENTRIES: u64 = 1_000_000;
/// Capacity of the tables.
const CAPACITY: u32 = 2_000_000;
/// Timeout of a read, which only a bug can reach.
const DEADLINE_MS: u64 = 30_000;
/// Number of polls before the reader waits, as in a pipe.
const IDLE_ROUNDS: u32 = 64;

type Failure = Box<dyn Error>;

/// Reads `COUNT` random entries of the flows 1 to `ENTRIES` that `CLIENT` created. Returns the
/// duration in nanoseconds.
pub(crate) fn read(
    server: &mut ReplicaServer,
    runtime: &tokio::runtime::Runtime,
    rest: &str,
) -> Result<String, Failure> {
    let numbers: Result<Vec<u64>, _> = rest.split(' ').map(str::parse).collect();
    let [count, client, entries] = numbers?[..] else {
        return Err("read COUNT CLIENT ENTRIES".into());
    };
    let bell = Arc::new(Doorbell::new()?);
    let mut reads = {
        let _inside = runtime.enter();
        server.store.read_link(bell.clone())
    };
    let mut state = SEED;
    let mut posted = 0;
    let mut done = 0;
    let mut idle = 0;
    let began = Instant::now();
    while done < count {
        let now = clock::boot_now();
        while posted < count && posted - done < LINK_CAPACITY as u64 {
            let serial = 1 + draw(&mut state, entries);
            posted += 1;
            let of = (SHARD, slot_of(serial));
            let key = flow_key(client, serial);
            let times = (now, now.plus_ms(DEADLINE_MS));
            reads.post(posted, of, (&key, KeyHash::UNKNOWN), times)?;
        }
        reads.flush(now);
        let seen = bell.count();
        let before = done;
        while let Some(answer) = reads.poll() {
            answer.found?.0.ok_or("an entry is missing")?;
            done += 1;
        }
        idle = if done == before { idle + 1 } else { 0 };
        if idle >= IDLE_ROUNDS {
            bell.wait(seen, Duration::from_secs(1));
        }
    }
    Ok(began.elapsed().as_nanos().to_string())
}

/// Measures the row of this file.
pub(crate) fn run(report: &mut Report) -> Result<(), Failure> {
    if !report.wants(ROW) {
        return Ok(());
    }
    let (entries, count) = if report.quick() { (50_000, 200_000) } else { (ENTRIES, 5_000_000) };
    let mut cluster = Cluster::form(CAPACITY)?;
    let owner = cluster.owner()?;
    let client = cluster.replicas[owner].ask("client")?;
    cluster.replicas[owner].ask(&format!("create {entries} 1"))?;
    let reader = (owner + 1) % cluster.replicas.len();
    let mut took = Vec::new();
    // The first run is the warm-up.
    for count in [count / 10, count] {
        let said = cluster.replicas[reader].ask(&format!("read {count} {client} {entries}"))?;
        took.push(said.parse::<f64>()?);
    }
    report.row(ROW, count as f64 * 1e3 / took[1], "Mops");
    Ok(())
}
