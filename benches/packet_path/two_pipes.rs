//! Measures whether two packet threads of one node disturb each other.
//!
//! Two threads run at the same time. In turn they use the table of one owner, and a separate table
//! for each without a store. The ratio of both speeds does not depend on whether the processors
//! share a core.

use crate::measured::CHUNKS;
use crate::rows::Rows;
use nearstate_lab::packet_path::cluster::{Cluster, RemoteWay};
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::loopback::{Loopback, open, push_all};
use nearstate_lab::packet_path::tables::{baseline, shape};
use nearstate_lab::packet_path::traffic::{Traffic, shuffled};
use nearstate_nf_node::state_access::StateAccess;
use nearstate_store::host::clock;
use std::error::Error;
use std::sync::Barrier;
use std::time::Instant;

const NAME: &str = "nat44_two_pipes";
/// Flows of each thread.
const FLOWS: u32 = 1 << 16;

/// Measures the rows of this file.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Box<dyn Error>> {
    if !rows.report.wants(NAME) {
        return Ok(());
    }
    if std::thread::available_parallelism()?.get() < 2 {
        rows.report.skip(NAME.to_owned(), "needs two processors".to_owned());
        return Ok(());
    }
    let directory = Rows::directory()?;
    let path = |name: &str| directory.path().join(name);
    let flows = shuffled(2 * FLOWS);
    let traffic: Vec<Traffic> =
        flows.chunks(FLOWS as usize).map(|flows| NAT44.packets(flows)).collect();
    let (chain, shared_shape) = NAT44.chain(2 * FLOWS, shape(path("shared")))?;
    let cluster = Cluster::start(&shared_shape, 1)?;
    let mut shared = Vec::new();
    let mut separate = Vec::new();
    for (client, traffic) in (1..).zip(&traffic) {
        let access = cluster.owner_access(RemoteWay::Mapped)?.0;
        let mut loopback =
            Loopback::of_client(client, &chain, access, shared_shape.capacity, clock::boot_now);
        open(&mut loopback, traffic, 0, traffic.len());
        shared.push(loopback);
        let (chain, shape) = NAT44.chain(2 * FLOWS, shape(path(&client.to_string())))?;
        let mut loopback =
            Loopback::new(&chain, baseline(&shape)?, shape.capacity, clock::boot_now);
        open(&mut loopback, traffic, 0, traffic.len());
        separate.push(loopback);
    }
    let count = if rows.report.quick() { 1 << 18 } else { 1 << 21 };
    let chunks: [[f64; 2]; CHUNKS] = core::array::from_fn(|_| {
        [mpps(&mut shared, &traffic, count), mpps(&mut separate, &traffic, count)]
    });
    let speeds = [0, 1].map(|which| chunks.map(|chunk| chunk[which]));
    drop(shared);
    cluster.stop();
    let [shared, separate] = speeds.map(|mut speeds| {
        speeds.sort_by(f64::total_cmp);
        speeds[CHUNKS / 2]
    });
    let row = |suffix| format!("{NAME}{suffix}");
    rows.figure(&row("_baseline_mpps"), separate, "Mpps", "two threads, a table for each");
    rows.figure(&row("_mpps"), shared, "Mpps", "two threads of one owner");
    rows.figure(&row("_of_baseline"), shared / separate, "", "");
    Ok(())
}

/// Sends packets through both pipes at the same time. Returns millions of packets per second of
/// both together.
fn mpps<S: StateAccess + Send>(
    pipes: &mut [Loopback<S>],
    traffic: &[Traffic],
    count: usize,
) -> f64 {
    let start = Barrier::new(pipes.len());
    let push = |pipe: &mut Loopback<S>, traffic: &Traffic| {
        start.wait();
        let began = Instant::now();
        push_all(pipe, traffic, 0, count);
        count as f64 / began.elapsed().as_secs_f64() / 1e6
    };
    std::thread::scope(|scope| {
        let pairs = pipes.iter_mut().zip(traffic);
        let threads: Vec<_> =
            pairs.map(|(pipe, traffic)| scope.spawn(|| push(pipe, traffic))).collect();
        threads.into_iter().map(|thread| thread.join().expect("it sends all packets")).sum()
    })
}
