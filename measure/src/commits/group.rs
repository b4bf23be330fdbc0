//! Three replicas of one shard in this process. Each has its own runtime, and they talk over TCP.

use super::client::{Client, OPEN_FLOWS, wait};
use crate::Failure;
use crate::packet_path::cluster::{Node, PATIENCE, SHARD};
use crate::packet_path::tables::shape;
use nearstate_store::host::clock;
use nearstate_store::server::driver::runtime;
use nearstate_store::{Doorbell, NodeId};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// Number of clients whose links stay full while the rate is measured.
const CLIENTS: u32 = 4;
/// The flows of all clients fill about half of a table.
const CAPACITY: u32 = 2 * CLIENTS * OPEN_FLOWS;
/// Time for the followers to get their leases. It outlasts the owner's first two refusals.
const LEASE_WAIT: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(1);

/// A store and the threads that run it.
struct Replica {
    node: Node,
    runtime: Runtime,
}

/// See the module documentation.
pub struct Group {
    replicas: Vec<Replica>,
    bell: Arc<Doorbell>,
    /// Number of clients so far.
    clients: u64,
}

/// Returns the first result of `look` within a time.
fn within<T>(time: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    while began.elapsed() < time {
        if let Some(found) = look() {
            return Some(found);
        }
        std::thread::sleep(POLL);
    }
    None
}

impl Group {
    pub fn start() -> Result<Self, Failure> {
        // No other process maps the tables, so their files can go at once.
        let directory = tempfile::tempdir_in("/dev/shm")?;
        let shape = shape(directory.path().join("table"));
        let start = |id| -> Result<Replica, Failure> {
            let runtime = runtime()?;
            let node = runtime.block_on(Node::start(id, 1, &shape, &[CAPACITY]))?;
            Ok(Replica { node, runtime })
        };
        let replicas = NODES.into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
        directory.close()?;
        let all: Vec<_> =
            NODES.into_iter().zip(replicas.iter().map(|it| it.node.address)).collect();
        for Replica { node, runtime } in &replicas {
            let _inside = runtime.enter();
            let others = all.iter().copied().filter(|(id, _)| *id != node.store.node());
            node.store.set_peers(&others.collect::<Vec<_>>());
        }
        replicas[0].runtime.block_on(replicas[0].node.store.initialize(SHARD, &NODES))?;
        Ok(Self { replicas, bell: Arc::new(Doorbell::new()?), clients: 0 })
    }

    /// Waits for an owner, and returns its position.
    fn owner(&self) -> Result<usize, Failure> {
        let owns = |replica: &Replica| {
            replica.node.store.status(SHARD).is_some_and(|status| status.owns(clock::boot_now()))
        };
        let owner = within(PATIENCE, || self.replicas.iter().position(owns));
        Ok(owner.ok_or("the replicas elect no owner; end other programs")?)
    }

    /// Whether both followers have a replica lease now.
    pub fn has_holders(&self) -> bool {
        let leases = self.replicas.iter().filter_map(|it| it.node.store.replica_leases(SHARD));
        leases.filter(|leases| leases.is_held).count() == NODES.len() - 1
    }

    /// Makes the followers ask for leases, as their first read does, and waits for these.
    pub fn get_leases(&self) -> Result<(), Failure> {
        self.owner()?;
        // The caller counts the measurements without holders.
        let _ = within(LEASE_WAIT, || {
            self.replicas.iter().for_each(|it| it.node.table().want_replica_lease());
            self.has_holders().then_some(())
        });
        Ok(())
    }

    fn client(&mut self, at: usize) -> Client {
        self.clients += 1;
        let Replica { node, runtime } = &self.replicas[at];
        let number = node.store.node().0 << 16 | self.clients;
        let _inside = runtime.enter();
        Client::new(node.store.pipe_link(number, self.bell.clone()), number)
    }

    /// Commits one transaction after the other at the owner. Returns their microseconds.
    pub fn one_by_one(&mut self, count: usize) -> Result<Vec<f64>, Failure> {
        let mut clients = [self.client(self.owner()?)];
        let commit = |_| {
            let began = Instant::now();
            assert!(clients[0].submit(), "the link is empty");
            wait(&mut clients, &self.bell)?;
            Ok(began.elapsed().as_secs_f64() * 1e6)
        };
        (0..count).map(commit).collect()
    }

    /// Commits at the owner with full links. Returns the commits per second after the first fifth.
    pub fn rate(&mut self, count: u64) -> Result<f64, Failure> {
        let owner = self.owner()?;
        let mut clients: Vec<Client> = (0..CLIENTS).map(|_| self.client(owner)).collect();
        let mut commit = |count: u64| -> Result<f64, Failure> {
            let began = Instant::now();
            let mut submitted = 0;
            let mut done = 0;
            while done < count {
                for client in &mut clients {
                    while submitted < count && client.submit() {
                        submitted += 1;
                    }
                }
                done += wait(&mut clients, &self.bell)?;
            }
            Ok(count as f64 / began.elapsed().as_secs_f64())
        };
        commit(count / 5)?;
        commit(count - count / 5)
    }

    /// Ends the owner's tasks and connections without a farewell. Returns the milliseconds until
    /// another replica has committed a change.
    pub fn kill_owner(&mut self) -> Result<f64, Failure> {
        let Replica { node, runtime } = self.replicas.remove(self.owner()?);
        let mut clients: Vec<Client> = (0..self.replicas.len()).map(|at| self.client(at)).collect();
        let began = Instant::now();
        // This returns when no task of the store is left.
        drop(runtime);
        drop(node);
        for client in &mut clients {
            client.skip_inserts();
            assert!(client.submit(), "the link is empty");
        }
        wait(&mut clients, &self.bell)?;
        Ok(began.elapsed().as_secs_f64() * 1e3)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // Tasks and stores refer to each other, and would keep the tables.
        for Replica { node, runtime } in &self.replicas {
            runtime.block_on(node.store.shutdown());
        }
    }
}
