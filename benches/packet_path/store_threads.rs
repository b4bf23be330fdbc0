//! Measures how the rate of new flows grows with the threads of a store.
//!
//! One node owns two shards without other replicas. Its store has one thread, or one for each
//! shard. The packet thread needs a processor too, so the gain shows fully from three processors
//! on.

use crate::rows::Rows;
use nearstate_lab::packet_path::cluster::{Node, PATIENCE, RemoteWay};
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::loopback::{Loopback, open};
use nearstate_lab::packet_path::tables::shape;
use nearstate_lab::packet_path::traffic::shuffled;
use nearstate_nf_node::pipe::PARKED_MAX;
use nearstate_store::host::clock;
use nearstate_store::server::driver::runtime;
use nearstate_store::{Doorbell, NodeId, ShardId};
use std::error::Error;
use std::sync::Arc;

const NAME: &str = "nat44_new_store_threads";
/// Number of runs for each number of threads; the result is their median.
const RUNS: usize = 5;

/// Measures the rows of this file.
pub(crate) fn run(rows: &mut Rows) -> Result<(), Box<dyn Error>> {
    if !rows.report.wants(NAME) {
        return Ok(());
    }
    let flows = if rows.report.quick() { 1 << 16 } else { 1 << 18 };
    let mut times = [vec![], vec![]];
    for _ in 0..RUNS {
        for (threads, times) in (1..).zip(&mut times) {
            times.push(ns_per_flow(threads, flows)?);
        }
    }
    for (threads, mut times) in (1..).zip(times) {
        times.sort_by(f64::total_cmp);
        rows.opened(&format!("{NAME}_{threads}"), times[RUNS / 2], "new flows, two shards");
    }
    Ok(())
}

fn ns_per_flow(threads: usize, flows: u32) -> Result<f64, Box<dyn Error>> {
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
    let ns = open(&mut pipe, &traffic, 0, traffic.len());
    drop(pipe);
    runtime.block_on(node.store.shutdown());
    Ok(ns)
}
