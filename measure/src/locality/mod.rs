//! The pipes of `nearstate bench locality`, one for each way to remote state.

mod distance;
mod path;

pub use path::{Flow, Path};

use crate::Failure;
use crate::packet_path::cluster::{Cluster, RemoteWay, shard_of};
use crate::packet_path::loopback::Loopback;
use crate::packet_path::tables::{Shape, baseline};
use distance::Distant;
use nearstate_packet_path::pipe::{DetourPair, SteeredChain};
use nearstate_packet_path::state_access::StateAccess;
use nearstate_store::host::clock;
use nearstate_store::{Doorbell, ShardId, SlotId};
use std::sync::Arc;

/// Most packets under way while the speed is measured.
pub const WINDOW: usize = 1024;

/// Creates the pipe of a function without a store.
pub fn without_store(chain: &SteeredChain, shape: &Shape) -> Result<Box<dyn Path>, Failure> {
    let path = Loopback::new(chain, baseline(shape)?, shape.capacity, clock::boot_now);
    Ok(Box::new(path.with_window(WINDOW)))
}

/// Creates pipes at the first node of a cluster.
pub struct Pipes<'a> {
    pub chain: &'a SteeredChain,
    pub shape: &'a Shape,
    pub cluster: &'a Cluster,
    pub shards: u16,
}

impl Pipes<'_> {
    /// Creates a pipe that reads remote state in this way, or in its own replica.
    pub fn reading(&self, way: RemoteWay, has_replica: bool) -> Result<Box<dyn Path>, Failure> {
        let (access, bell) = self.cluster.owner_access(way)?;
        Ok(Box::new(self.over(access.with_replica_reads(has_replica), bell)))
    }

    /// Creates a pipe with an emulated network card, of which each read takes this long.
    pub fn at_distance(&self, distance_ns: u64) -> Result<Box<dyn Path>, Failure> {
        let (access, bell) = self.cluster.owner_access(RemoteWay::Mapped)?;
        Ok(Box::new(self.over(Distant::new(access, distance_ns, WINDOW), bell)))
    }

    /// Creates a pipe that does the work of both nodes: in a cluster, each node has both roles.
    pub fn with_detours(&self) -> Result<Box<dyn Path>, Failure> {
        let shard = |slot| shard_of(SlotId(slot), self.shards).0;
        let shards: Vec<u16> = (0..self.shape.slots as u16).map(shard).collect();
        let detours = DetourPair::new(&shards, ShardId(self.shards))?;
        let (access, bell) = self.cluster.access_of_both()?;
        Ok(Box::new(self.over(access, bell).with_detours(detours)))
    }

    fn over<S: StateAccess>(&self, access: S, bell: Arc<Doorbell>) -> Loopback<S> {
        // The pipe remembers flows of all shards.
        let capacity = self.shape.capacity * u32::from(self.shards);
        let path = Loopback::new(self.chain, access, capacity, clock::boot_now);
        path.with_bell(bell).with_window(WINDOW)
    }
}
