//! A replica in a separate process, and its requests.
//!
//! The child runs a store with one flow shard on the runtime of a node. It measures with the boot
//! clock, which all processes of a host share.

use crate::{commits, remote};
use nearstate_store::disk::{DiskConfig, Durability};
use nearstate_store::host::clock;
use nearstate_store::server::driver::{Store, StoreConfig, runtime};
use nearstate_store::{NodeId, ShardId, SlotSet, TableReader};
use nearstate_test_rig::process::{self, ReplicaProcess};
use nearstate_test_rig::stores::{FlowShard, TestStore};
use nearstate_test_rig::{Failure, child};
use std::sync::Arc;
use std::time::Duration;

/// The first argument of a replica's process.
pub(crate) const ARGUMENT: &str = "--replica";
/// The shard of all replicas.
pub(crate) const SHARD: ShardId = ShardId(1);
/// Number of slots, all of which belong to the shard.
pub(crate) const SLOTS: u32 = 1024;

pub(crate) const CLUSTER: u64 = 0xbe;

/// Child: a store and the state of its clients.
pub(crate) struct ReplicaServer {
    pub(crate) store: Arc<Store>,
    pub(crate) node: NodeId,
    pub(crate) reader: TableReader,
    /// Number of links so far; each is a separate client.
    pub(crate) links: u64,
}

impl ReplicaServer {
    /// Returns the client number for the next link.
    pub(crate) fn next_client(&mut self) -> u64 {
        self.links += 1;
        self.node.0 << 16 | self.links
    }
}

/// Runs a replica's process. Its arguments are the node id, the capacity, and a directory if its
/// log must survive a restart.
pub(crate) fn run(mut arguments: impl Iterator<Item = String>) -> Result<(), Failure> {
    let mut number =
        || -> Result<u64, Failure> { Ok(arguments.next().ok_or("a number is missing")?.parse()?) };
    let node = NodeId(number()?);
    let capacity = u32::try_from(number()?)?;
    // Files belong to one nonce, so a process that reuses them needs the same nonce.
    let (durability, life) = match arguments.next() {
        Some(directory) => (Durability::Disk(DiskConfig::new(directory.into())), 1),
        None => (Durability::Memory, node.0 * 7 + u64::from(std::process::id())),
    };
    let runtime = runtime()?;
    let config = StoreConfig { durability, ..StoreConfig::new(CLUSTER, node, life) };
    let (setup, reader) = FlowShard::new(&config, SHARD, capacity, SlotSet::all(SLOTS)).setup();
    let TestStore { store, address } = runtime.block_on(TestStore::start(config, vec![setup]));
    let mut server = ReplicaServer { store: store.clone(), node, reader, links: 0 };
    child::serve(&runtime, &store, address, &mut |word, rest| {
        serve(&mut server, &runtime, word, rest)
    })?;
    runtime.shutdown_background();
    Ok(())
}

fn serve(
    server: &mut ReplicaServer,
    runtime: &tokio::runtime::Runtime,
    word: &str,
    rest: &str,
) -> Result<String, Failure> {
    match word {
        "replace" => {
            let [old, new] = child::node_ids(rest)?[..] else {
                return Err("replace OLD NEW".into());
            };
            runtime.block_on(replace(server, old, new))
        }
        "caught-up" => {
            let count: u64 = rest.parse()?;
            while server.reader.entries() < count {
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(clock::boot_now().0.to_string())
        }
        // Returns the client number for the next link.
        "client" => Ok((server.node.0 << 16 | (server.links + 1)).to_string()),
        "read" => remote::read(server, runtime, rest),
        "create" => commits::create(server, runtime, rest),
        "latency" => commits::latency(server, runtime, rest),
        "first" => commits::first(server, runtime),
        "cpu" => Ok(cpu_us()?.to_string()),
        _ => Err(format!("unknown request {word}").into()),
    }
}

/// Replaces a dead node with a new one. Returns when the new node is a voter.
async fn replace(server: &ReplicaServer, old: NodeId, new: NodeId) -> Result<String, Failure> {
    server.store.add_learner(SHARD, new).await?;
    let caught_up = child::wait_for(&server.store, SHARD, |status| {
        let at = |id| status.matched.iter().find(|(node, _)| *node == id).and_then(|(_, at)| *at);
        at(new).is_some_and(|at| Some(at) >= status.applied)
    });
    let voters = caught_up.await?.voters;
    let voters = voters.into_iter().filter(|node| *node != old).chain([new]).collect();
    server.store.change_voters(SHARD, voters).await?;
    Ok("ok".into())
}

/// Returns the processor time that this process has used.
fn cpu_us() -> Result<u64, Failure> {
    // Each thread has a file that begins with its processor time in nanoseconds.
    let mut total = 0;
    for task in std::fs::read_dir("/proc/self/task")? {
        let text = std::fs::read_to_string(task?.path().join("schedstat"))?;
        total += text.split(' ').next().unwrap_or("0").parse::<u64>()?;
    }
    Ok(total / 1000)
}

/// The replicas of a cluster.
pub(crate) struct Cluster {
    pub(crate) replicas: Vec<ReplicaProcess>,
    capacity: u32,
    next_id: u64,
}

impl Cluster {
    /// Starts three replicas of one shard, and waits until one owns it.
    pub(crate) fn form(capacity: u32) -> Result<Self, Failure> {
        let replicas = process::start_group(ARGUMENT, &[capacity.to_string()], &[SHARD])?;
        let next_id = replicas.len() as u64 + 1;
        let mut cluster = Self { replicas, capacity, next_id };
        cluster.owner()?;
        Ok(cluster)
    }

    /// Starts a replica with a new id, which has no peers yet.
    pub(crate) fn join(&mut self) -> Result<u64, Failure> {
        let id = self.next_id;
        self.replicas.push(ReplicaProcess::start(
            ARGUMENT,
            NodeId(id),
            &[self.capacity.to_string()],
        )?);
        self.next_id += 1;
        Ok(id)
    }

    /// Tells all replicas the addresses of the others.
    pub(crate) fn introduce(&mut self) -> Result<(), Failure> {
        process::introduce(&mut self.replicas)
    }

    /// Waits until all replicas report the same owner. Returns its position in the list.
    pub(crate) fn owner(&mut self) -> Result<usize, Failure> {
        Ok(process::owner(&mut self.replicas, SHARD)?.0)
    }
}
