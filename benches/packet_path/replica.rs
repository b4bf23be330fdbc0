//! A replica in a separate process: a node's store and, at the owner, a pipe that opens new flows.

use crate::allocations;
use crate::rows::Rows;
use hdrhistogram::Histogram;
use nearstate_lab::packet_path::cluster::{Node, RemoteWay};
use nearstate_lab::packet_path::function::NAT44;
use nearstate_lab::packet_path::loopback::{Loopback, open};
use nearstate_lab::packet_path::tables::{Shape, shape};
use nearstate_lab::packet_path::traffic::{Traffic, shuffled};
use nearstate_nf_node::pipe::SteeredChain;
use nearstate_nf_node::state::cluster::ClusterAccess;
use nearstate_store::host::clock;
use nearstate_store::server::driver::runtime;
use nearstate_store::{Doorbell, NodeId};
use nearstate_test_rig::{Failure, child};
use std::sync::Arc;
use tokio::runtime::Runtime;

/// The first argument of a replica's process.
pub(crate) const ARGUMENT: &str = "--replica";

struct ReplicaServer<'a> {
    runtime: &'a Runtime,
    node: Node,
    chain: SteeredChain,
    flows: u32,
    /// Opens flows; created with the first request.
    opener: Option<Opener>,
}

/// Opens new flows in order, each of them once.
struct Opener {
    loopback: Loopback<ClusterAccess>,
    traffic: Traffic,
    next: usize,
}

/// Runs a replica's process. Its arguments are the node id and the number of flows.
pub(crate) fn run(mut arguments: impl Iterator<Item = String>) -> Result<(), Failure> {
    let mut number =
        || -> Result<u64, Failure> { Ok(arguments.next().ok_or("a number is missing")?.parse()?) };
    let id = NodeId(number()?);
    let flows = u32::try_from(number()?)?;
    let directory = Rows::directory()?;
    let empty: Shape = shape(directory.path().join(format!("replica-{}", id.0)));
    let (chain, shape) = NAT44.chain(flows, empty)?;
    let runtime = runtime()?;
    let node = runtime.block_on(Node::start(id, 1, &shape, &[shape.capacity]))?;
    // No other process maps the region. Without a name its memory is freed when this process is
    // killed.
    directory.close()?;
    let store = node.store.clone();
    let mut server = ReplicaServer { runtime: &runtime, node, chain, flows, opener: None };
    child::serve(&runtime, &store, server.node.address, &mut |word, rest| {
        server.serve(word, rest)
    })?;
    runtime.shutdown_background();
    Ok(())
}

impl ReplicaServer<'_> {
    fn serve(&mut self, word: &str, rest: &str) -> Result<String, Failure> {
        match word {
            "open" => self.opener()?.open(rest.parse()?),
            "one-by-one" => self.opener()?.one_by_one(rest.parse()?),
            _ => Err(format!("unknown request {word}").into()),
        }
    }

    fn opener(&mut self) -> Result<&mut Opener, Failure> {
        if self.opener.is_none() {
            let bell = Arc::new(Doorbell::new()?);
            let access = self.node.access(self.runtime, bell.clone(), RemoteWay::Mapped);
            let loopback =
                Loopback::new(&self.chain, access, self.node.capacity(), clock::boot_now)
                    .with_bell(bell);
            let traffic = NAT44.packets(&shuffled(self.flows));
            self.opener = Some(Opener { loopback, traffic, next: 0 });
        }
        Ok(self.opener.as_mut().expect("it was just made"))
    }
}

impl Opener {
    /// Opens `count` flows, with as many pending requests as the store accepts. Returns the
    /// nanoseconds and the allocations of this thread per flow.
    fn open(&mut self, count: usize) -> Result<String, Failure> {
        let before = allocations::of_this_thread();
        let ns = self.flows(count)?;
        let allocated = allocations::of_this_thread() - before;
        Ok(format!("{ns} {}", allocated as f64 / count as f64))
    }

    /// Opens `count` flows one after the other. Returns the median and the 99th percentile of the
    /// nanoseconds from a packet's arrival until it leaves.
    fn one_by_one(&mut self, count: usize) -> Result<String, Failure> {
        let mut times = Histogram::<u64>::new(3)?;
        for _ in 0..count {
            times.record(self.flows(1)? as u64)?;
        }
        Ok(format!("{} {}", times.value_at_quantile(0.5), times.value_at_quantile(0.99)))
    }

    fn flows(&mut self, count: usize) -> Result<f64, Failure> {
        if self.next + count > self.traffic.len() {
            return Err("no flows are left".into());
        }
        let ns = open(&mut self.loopback, &self.traffic, self.next, count);
        self.next += count;
        Ok(ns)
    }
}
