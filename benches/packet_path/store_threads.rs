//! Measures how the rate of new flows grows with the threads of a store.
//!
//! One node owns two shards without other replicas. Its store has one thread, or one for each
//! shard. The packet thread needs a processor too, so the gain shows fully from three processors
//! on. The same node also measures what NAT records cost.

use crate::rows::Rows;
use nearstate_lab::packet_path::cluster::{Node, PATIENCE, RemoteWay};
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::loopback::{Loopback, open};
use nearstate_lab::packet_path::tables::shape;
use nearstate_lab::packet_path::traffic::shuffled;
use nearstate_nf_node::config::nat_records::NatRecordsConfig;
use nearstate_nf_node::nat_records::record_alone;
use nearstate_nf_node::pipe::PARKED_MAX;
use nearstate_store::host::clock;
use nearstate_store::server::driver::runtime;
use nearstate_store::{Doorbell, NodeId, ShardId};
use std::error::Error;
use std::sync::Arc;

const NAME: &str = "nat44_new_store_threads";
const RECORDS: &str = "nat44_new_records_ratio";
const RECORD_RUNS: usize = 15;
/// Number of runs for each number of threads; the result is their median.
const RUNS: usize = 5;

/// Measures the rows of this file.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Box<dyn Error>> {
    let flows = if rows.report.quick() { 1 << 16 } else { 1 << 18 };
    if rows.report.wants(RECORDS) {
        records(rows, flows)?;
    }
    if !rows.report.wants(NAME) {
        return Ok(());
    }
    let mut times = [vec![], vec![]];
    for _ in 0..RUNS {
        for (threads, times) in (1..).zip(&mut times) {
            times.push(ns_per_flow(threads, flows, false)?);
        }
    }
    for (threads, mut times) in (1..).zip(times) {
        times.sort_by(f64::total_cmp);
        rows.opened(&format!("{NAME}_{threads}"), times[RUNS / 2], "new flows, two shards");
    }
    Ok(())
}

/// Opens flows without and with records in turn. Each host opens 50, and gets a block.
fn records(rows: &mut Rows, flows: u32) -> Result<(), Box<dyn Error>> {
    let mut pairs = Vec::new();
    for _ in 0..RECORD_RUNS {
        pairs.push((ns_per_flow(1, flows, false)?, ns_per_flow(1, flows, true)?));
    }
    pairs.sort_by(|one, other| (one.0 / one.1).total_cmp(&(other.0 / other.1)));
    let (without, with) = pairs[RECORD_RUNS / 2];
    let beside = format!("{with:>12.1} {:>9} new flows, of the rate without records", "");
    rows.figure(RECORDS, without / with, "ratio", &beside);
    Ok(())
}

fn ns_per_flow(threads: usize, flows: u32, records: bool) -> Result<f64, Box<dyn Error>> {
    let directory = Rows::directory()?;
    let (chain, shape) = NAT44.chain(flows, shape(directory.path().join(NAME)))?;
    let runtime = runtime()?;
    let node = runtime.block_on(async {
        let node = Node::start(NodeId(1), threads, &shape, &[shape.capacity; 2]).await?;
        for shard in [1, 2].map(ShardId) {
            node.store.initialize(shard, &[NodeId(1)]).await?;
            let mut status = node.store.watch(shard).ok_or("the shard is there")?;
            let owns = status.wait_for(|status| status.owns(clock::boot_now()));
            tokio::time::timeout(PATIENCE, owns).await??;
        }
        Ok::<_, Box<dyn Error>>(node)
    })?;
    let bell = Arc::new(Doorbell::new()?);
    let access = node.access(&runtime, bell.clone(), RemoteWay::Mapped);
    let pipe = Loopback::new(&chain, access, shape.capacity, clock::boot_now);
    // A pipe parks no more packets of one shard.
    let mut pipe = pipe.with_bell(bell).with_window(PARKED_MAX / 2);
    let traffic = NAT44.packets(&shuffled(flows));
    let recorder = records.then(|| {
        let store = node.store.clone();
        let chain = chain.clone();
        let config = NatRecordsConfig::new(directory.path().join("records"), 1);
        let (rounds, round) = std::sync::mpsc::channel();
        let on_round = move || rounds.send(()).unwrap_or(());
        let task = runtime
            .spawn(async move { record_alone(&store, 2, chain.chain(), &config, on_round).await });
        round.recv().map(|()| task)
    });
    let recorder = recorder.transpose()?;
    let mut ns = open(&mut pipe, &traffic, 0, traffic.len());
    if let Some(task) = recorder {
        // The last lines count in full, although a node writes them beside its packets.
        let began = clock::boot_now();
        task.abort();
        drop(runtime.block_on(task));
        ns += clock::boot_now().since_ns(began) as f64 / traffic.len() as f64;
    }
    drop(pipe);
    runtime.block_on(node.store.shutdown());
    Ok(ns)
}
