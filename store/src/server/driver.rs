//! The store of one node: its shards, its connections, and its interface for the program.
//!
//! The machines decide about state. A node that is not yet in a shard's group starts the shard
//! empty, and waits until the leader adds it. It has a new id, unless its log is on disk.
//!
//! **Invariant:** A returning replica takes part only when all leases are over that its last
//! process may have promised to respect, by voting for no other candidate.

#![expect(clippy::disallowed_methods, reason = "starts the tasks of the store")]

use super::serve::Server;
pub use super::shard_start::StoreStart;
use super::shard_start::{open_all, start_shards};
use super::shard_threads::ShardThreads;
pub use super::start_error::StartError;
use crate::consensus::{
    CallError, ChangeError, Compaction, PAYLOAD_BYTES_MAX, ProposeError, ShardStatus, Timing,
};
use crate::disk::{Counts, DiskCounts, Durability, Opened};
use crate::flow::machine::{Machine, PayloadError, Reply};
use crate::host::doorbell::Doorbell;
use crate::host::world::Bound;
use crate::link::rdma::card_room::CardRoom;
use crate::link::remote_read::LinkReads;
use crate::link::seen_notes::run_note_sender;
use crate::link::slot_map::SlotMap;
use crate::link::{LinkContext, PipeLink, run_link};
use crate::net::cluster_key::ClusterKey;
use crate::net::messages::{APP_BYTES_MAX, NotServed, Request, Response};
use crate::net::refusal_counts::RefusalCounts;
use crate::net::transport::{Identity, Transport};
use crate::payload::Payload;
use crate::raft::WriteError;
use crate::shard::Shard;
use crate::shard::lease::LeaseCell;
pub use crate::shard::local_reads::{LocalReads, RegionAddress};
use crate::shard::periodic_work::UpkeepCounts;
use crate::types::{NodeId, ShardId, Time};
use core::net::SocketAddr;
use core::time::Duration;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::{fmt, io};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Largest number of shards of one node.
pub const SHARDS_MAX: usize = 65;
/// Default timeout of a proposal.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between two attempts to find a shard's owner, if no event ends it earlier.
const RETRY: Duration = Duration::from_millis(10);

/// Worker threads of [`runtime`]. With two, the tasks of a commit change threads and take twice the
/// processor time. So [`StoreConfig::on_threads`] adds runtimes instead. Long computations run on
/// the runtime's blocking threads.
const WORKERS: usize = 1;
/// Time after which an idle blocking thread ends. Tasks wake these threads in turn, so with the
/// default of 10 s a few tasks a second would keep all threads of the largest burst for ever.
pub(super) const IDLE_THREAD_KEPT: Duration = Duration::from_millis(200);

/// Returns the runtime that stores are designed for. Nodes and benchmarks use it.
///
/// # Errors
/// If the system cannot start threads.
pub fn runtime() -> io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(WORKERS).thread_keep_alive(IDLE_THREAD_KEPT).enable_all().build()
}

/// The settings of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The cluster's number. Connections with other clusters are refused.
    pub cluster: u64,
    /// A random number drawn when the cluster was formed. It distinguishes clusters with one name.
    /// 0 means unknown, and is not checked.
    pub lineage: u64,
    /// This node's id. It must never have been used before, unless its logs are here.
    pub node: NodeId,
    /// The timing of heartbeats and elections.
    pub timing: Timing,
    /// The node's incarnation: a random number that a node keeps as long as it keeps its logs.
    pub nonce: u64,
    /// Whether logs survive the end of the process.
    pub durability: Durability,
    /// When logs are replaced by snapshots.
    pub compaction: Compaction,
    /// The cluster's key. Without one, connections are not encrypted.
    pub key: Option<ClusterKey>,
}

impl StoreConfig {
    /// Returns settings with the default timing, in memory, without a lineage or key.
    #[must_use]
    pub fn new(cluster: u64, node: NodeId, nonce: u64) -> Self {
        let timing = Timing::default();
        let durability = Durability::Memory;
        let compaction = Compaction::default();
        Self { cluster, lineage: 0, node, timing, nonce, durability, compaction, key: None }
    }

    /// Returns a start that spreads the shards over this many threads, including the caller's.
    #[must_use]
    pub const fn on_threads(self, threads: usize) -> StoreStart {
        StoreStart { config: self, threads, on_probation: false, grants_replica_leases: true }
    }

    /// Opens the files of a shard if the store is durable.
    pub(super) fn open(
        &self,
        shard: ShardId,
        counts: &Counts,
    ) -> Result<Option<Opened>, StartError> {
        let Durability::Disk(disk) = &self.durability else { return Ok(None) };
        let Self { cluster, lineage, node, nonce: life, .. } = *self;
        let identity = crate::disk::Identity { cluster, lineage, life, node, shard };
        let opened = crate::disk::open(disk, identity, counts);
        opened.map(Some).map_err(|source| StartError::Disk { shard, source })
    }
}

/// Serves the messages of the crates above the store.
pub trait AppHandler: Send + Sync + 'static {
    /// Answers a message from a node, or from a client (`None`). Called on a connection's task, so
    /// it must not block before it returns the future.
    fn handle(&self, from: Option<NodeId>, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>>;

    /// Returns a short refusal for a caller that cannot get this answer because of its size.
    #[doc(hidden)]
    fn refusal_in_place_of(&self, _answer: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

/// A shard with the parts that the store uses.
pub struct ShardSetup {
    /// The shard's id.
    pub id: ShardId,
    /// The machine that applies the shard's log.
    pub machine: Box<dyn Machine>,
    /// [`Machine::check`] of the machine's type.
    pub check: fn(&[u8]) -> Result<(), PayloadError>,
    /// Reads of the shard's table, if it has one.
    pub reads: Option<Arc<dyn LocalReads>>,
    /// The location where other processes can map the table, if they can.
    pub region: Option<RegionAddress>,
    /// The cell that publishes the shard's lease.
    pub lease: Arc<LeaseCell>,
    /// Called with the term when this node becomes the owner, before the lease starts, and with 0
    /// when it no longer is.
    pub generation: Option<Arc<dyn Fn(u64) + Send + Sync>>,
}

/// The store of one node.
pub struct Store {
    pub(crate) config: StoreConfig,
    pub(crate) transport: Arc<Transport>,
    pub(crate) shards: Arc<BTreeMap<ShardId, Arc<Shard>>>,
    // Connections hold a weak reference, so the server ends with the store.
    _server: Arc<Server>,
    pub(crate) tasks: Mutex<Vec<JoinHandle<()>>>,
    disk: Counts,
    slots: Arc<OnceLock<SlotMap>>,
    pub(crate) cards: Arc<CardRoom>,
    _threads: ShardThreads,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Store {
    /// Starts all shards and accepts connections.
    ///
    /// Returns a boxed future, so that the consensus library is compiled once, with this crate, and
    /// not with every program that starts a store.
    ///
    /// # Errors
    /// If a setting is invalid or a shard does not start.
    pub fn start(
        start: impl Into<StoreStart>,
        listener: impl Bound + 'static,
        shards: Vec<ShardSetup>,
        app: Arc<dyn AppHandler>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Self::start_boxed(start.into(), Box::new(listener), shards, app)
    }

    fn start_boxed(
        start: StoreStart,
        listener: Box<dyn Bound>,
        shards: Vec<ShardSetup>,
        app: Arc<dyn AppHandler>,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Box::pin(Self::start_all(start, listener, shards, app))
    }

    async fn start_all(
        start: StoreStart,
        listener: Box<dyn Bound>,
        shards: Vec<ShardSetup>,
        app: Arc<dyn AppHandler>,
    ) -> Result<Arc<Self>, StartError> {
        let config = start.config.clone();
        config.timing.validate()?;
        if config.node.0 == 0 {
            return Err(StartError::NodeId);
        }
        let given = shards.len();
        let ids: std::collections::BTreeSet<ShardId> = shards.iter().map(|s| s.id).collect();
        if given == 0 || given > SHARDS_MAX || ids.len() != given {
            return Err(StartError::Shards(given));
        }
        let StoreConfig { cluster, lineage, node, nonce, .. } = config;
        let transport =
            Transport::new(Identity { cluster, lineage, node, nonce, key: config.key.clone() });
        let disk = Counts::default();
        let threads = ShardThreads::start(start.threads.min(given));
        let opened = open_all(&config, shards, &disk).await?;
        let (shards, mut tasks) = start_shards(&start, opened, &transport, &threads).await?;
        let shards = Arc::new(shards);
        let cards: Arc<CardRoom> = Arc::default();
        let names = transport.names.clone();
        let server = Arc::new(Server {
            shards: shards.clone(),
            app,
            cards: cards.clone(),
            names,
            grants_replica_leases: start.grants_replica_leases,
        });
        let serve: std::sync::Weak<Server> = Arc::downgrade(&server);
        drop(transport.run(listener, serve)?);
        let slots: Arc<OnceLock<SlotMap>> = Arc::default();
        let context = LinkContext {
            node,
            shards: shards.clone(),
            transport: transport.clone(),
            slots: slots.clone(),
            cards: cards.clone(),
        };
        for shard in shards.values() {
            if shard.maps_regions() {
                tasks.push(tokio::spawn(context.clone().grant_loop(shard.clone())));
            }
            let following = shard.replica.reads.as_ref().map(|it| it.table.following().clone());
            let kept = following.map(|it| context.clone().replica_loop(shard.clone(), it));
            tasks.extend(kept.map(tokio::spawn));
            if matches!(config.durability, Durability::Disk(_)) {
                tasks.push(tokio::spawn(context.clone().hand_over_when_full(shard.clone())));
            }
        }
        let (tasks, _server, _threads) = (Mutex::new(tasks), server, threads);
        Ok(Arc::new(Self {
            config,
            transport,
            shards,
            _server,
            tasks,
            disk,
            slots,
            cards,
            _threads,
        }))
    }

    /// Returns the disk counters of this node. All are zero without a disk.
    #[must_use]
    pub fn disk_counts(&self) -> &DiskCounts {
        &self.disk
    }

    /// Returns whether this node refuses writes of a shard because its disk is full.
    #[must_use]
    pub fn disk_is_full(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.replica.disk_is_full())
    }

    /// Returns this node's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.config.node
    }

    /// Replaces the address book. Nodes missing from the new one are retired, and their ids
    /// refused.
    pub fn set_peers(&self, addresses: &[(NodeId, SocketAddr)]) {
        self.transport.set_peers(addresses);
    }

    /// Replaces the names by which the log calls nodes.
    pub fn set_node_names(&self, names: BTreeMap<NodeId, String>) {
        self.transport.names.set(names);
    }

    /// Forms a shard's group. Repeated calls have no effect. Call it on any voter, with equal
    /// lists.
    ///
    /// # Errors
    /// If this node is not among the voters.
    pub async fn initialize(&self, shard: ShardId, voters: &[NodeId]) -> Result<(), ChangeError> {
        self.shard_to_change(shard)?.replica.initialize(voters).await
    }

    /// Writes a payload to a shard's log, on this node or through the owner. Returns the machine's
    /// reply once the owner has applied the payload.
    ///
    /// # Errors
    /// After [`ProposeError::Unknown`] the payload may still take effect, after other errors not.
    pub async fn propose(&self, shard: ShardId, payload: Vec<u8>) -> Result<Reply, ProposeError> {
        self.propose_within(shard, payload, TIMEOUT).await
    }

    /// Writes a payload like [`Store::propose`], with a timeout.
    ///
    /// # Errors
    /// After [`ProposeError::Unknown`] the payload may still take effect, after other errors not.
    pub async fn propose_within(
        &self,
        shard: ShardId,
        payload: Vec<u8>,
        timeout: Duration,
    ) -> Result<Reply, ProposeError> {
        let shard = self.shards.get(&shard).ok_or(ProposeError::NoSuchShard(shard))?;
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(ProposeError::TooLarge(payload.len()));
        }
        let aligned = Payload::copy_of(&payload);
        shard.replica.check(&aligned)?;
        let request = Request::Propose(shard.id, payload);
        let deadline = Instant::now() + timeout;
        let mut refusal = ProposeError::NoOwner;
        loop {
            let moved = shard.moved.notified();
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(refusal);
            }
            let tried = match self.context().target(shard) {
                Some(leader) if leader == self.config.node => {
                    let write = shard.write(aligned.clone());
                    written(tokio::time::timeout(left, write).await.ok())
                }
                Some(leader) => {
                    let answer = self.transport.call(leader, &request, left).await;
                    shard.view.learn(leader, answer.as_ref());
                    proposed(answer)
                }
                None => None,
            };
            match tried {
                // A node with room on its disk may take over before the deadline.
                Some(Err(ProposeError::DiskFull)) => refusal = ProposeError::DiskFull,
                Some(result) => return result,
                None => {}
            }
            tokio::select! {
                () = moved => {}
                () = tokio::time::sleep(RETRY.min(left)) => {}
            }
        }
    }

    pub(crate) fn context(&self) -> LinkContext {
        let shards = self.shards.clone();
        let transport = self.transport.clone();
        let slots = self.slots.clone();
        let cards = self.cards.clone();
        LinkContext { node: self.config.node, shards, transport, slots, cards }
    }

    /// Sets the map of slots to shards, by which links retry requests for a moved slot. Only the
    /// first call has an effect. The caller must keep the map current.
    pub fn follow_slots(&self, slots: SlotMap) {
        self.slots.get_or_init(|| slots);
    }

    /// Creates the link of one packet thread. `client` is the first half of its transaction ids.
    /// The bell is rung when there are completions. Must be called inside the runtime.
    #[must_use]
    pub fn pipe_link(&self, client: u64, bell: Arc<Doorbell>) -> PipeLink {
        tracing::debug!(client, "made the link of a pipe");
        let tables = self.shards.values().filter_map(|shard| shard.parts.reads.as_ref());
        let entries = tables.map(|table| table.capacity() as usize).sum();
        let (link, queues, notes) = PipeLink::new(&self.shards, entries);
        let link_task = tokio::spawn(run_link(self.context(), queues, bell.clone()));
        let note_task = tokio::spawn(run_note_sender(self.context(), notes, bell));
        crate::host::lock::lock(&self.tasks).extend([link_task, note_task]);
        link
    }

    /// Creates a link for reads only.
    #[must_use]
    pub fn read_link(&self, bell: Arc<Doorbell>) -> LinkReads {
        // A link for reads records no packets, so it has no notes to send.
        let (link, queues, _) = PipeLink::new(&self.shards, 0);
        crate::host::lock::lock(&self.tasks).push(tokio::spawn(run_link(
            self.context(),
            queues,
            bell,
        )));
        LinkReads::new(link)
    }

    /// Sends a request to another node's [`AppHandler`], and waits for the response.
    ///
    /// # Errors
    /// If there is no response in time.
    pub async fn call(
        &self,
        node: NodeId,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        if request.len() > APP_BYTES_MAX {
            return Err(CallError::TooLarge(request.len()));
        }
        match self.transport.call(node, &Request::App(request), timeout).await? {
            Response::App(bytes) => Ok(bytes),
            Response::NotServed(reason) => Err(CallError::Refused(reason.to_string())),
            _ => Err(CallError::Garbage("unexpected response".into())),
        }
    }

    /// Returns for each peer the time of the last received bytes, which is 0 if there were none.
    #[must_use]
    pub fn peer_contacts(&self) -> Vec<(NodeId, Time)> {
        self.transport.contacts()
    }

    /// Whether this node has a connection to another one.
    #[must_use]
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.transport.connection(node).is_some()
    }

    /// Returns a receiver that changes when a connection to a node begins or ends.
    #[must_use]
    pub fn connection_changes(&self) -> tokio::sync::watch::Receiver<u64> {
        self.transport.connection_changes()
    }

    /// Returns the counts of refusals, by this node and of its connections by other nodes.
    #[must_use]
    pub fn refusals(&self) -> &RefusalCounts {
        self.transport.refusals()
    }

    /// Returns the state of a shard's group as this node knows it.
    #[must_use]
    pub fn status(&self, shard: ShardId) -> Option<ShardStatus> {
        Some(self.shards.get(&shard)?.status())
    }

    /// Returns the counters of this node's periodic work as the owner of a shard.
    #[must_use]
    pub fn upkeep_counts(&self, shard: ShardId) -> Option<UpkeepCounts> {
        Some(self.shards.get(&shard)?.upkeep.read())
    }

    /// Returns a receiver that follows [`Store::status`]. Log positions lag by up to 100 ms.
    #[must_use]
    pub fn watch(&self, shard: ShardId) -> Option<watch::Receiver<ShardStatus>> {
        Some(self.shards.get(&shard)?.subscribe())
    }

    /// Adds a node to a shard's group as a learner, which copies the log and has no vote. It may
    /// still be catching up afterwards (see [`ShardStatus::matched`]). Only the leader can do this.
    ///
    /// # Errors
    /// If this node does not lead, or during another membership change.
    pub async fn add_learner(&self, shard: ShardId, node: NodeId) -> Result<(), ChangeError> {
        self.shard_to_change(shard)?.replica.add_learner(node).await
    }

    /// Sets the voters of a shard's group. A voter that is not in the list leaves the group. Only
    /// the leader can do this, and it cannot remove itself.
    ///
    /// # Errors
    /// If this node does not lead, a node is no member, or another membership change is running.
    pub async fn change_voters(
        &self,
        shard: ShardId,
        voters: Vec<NodeId>,
    ) -> Result<(), ChangeError> {
        self.shard_to_change(shard)?.replica.change_voters(&voters).await
    }

    /// Removes a learner from a shard's group. Only the leader can do this.
    ///
    /// # Errors
    /// If this node does not lead, the other is a voter, or another membership change is running.
    pub async fn remove_learner(&self, shard: ShardId, node: NodeId) -> Result<(), ChangeError> {
        self.shard_to_change(shard)?.replica.remove_learner(node).await
    }

    /// Hands a shard over to another voter. All leases end first, and commits continue until then.
    /// When this returns, this node no longer leads in the term of the call. Normally the other
    /// node leads. If it failed to take over, the voters have elected another leader (see the
    /// status).
    ///
    /// # Errors
    /// If this node does not lead, if the other node does not vote, or if the leadership was
    /// already offered in this term. [`ChangeError::Timeout`] means that no node has taken over
    /// yet. This node then has no lease and sends nothing in this term until the voters elect a
    /// leader, which may still be the other node.
    pub async fn transfer_leader(&self, shard: ShardId, to: NodeId) -> Result<(), ChangeError> {
        let shard = self.shard_to_change(shard)?;
        let leads = shard.replica.leading().is_some() && to != self.config.node;
        // The other node is asked first, so that the lease does not end for nothing.
        if leads
            && shard.status().voters.contains(&to)
            && self.context().can_lead(shard, to).await == Some(false)
        {
            return Err(ChangeError::NotReady(to));
        }
        shard.transfer(to).await
    }

    fn shard_to_change(&self, shard: ShardId) -> Result<&Arc<Shard>, ChangeError> {
        self.shards.get(&shard).ok_or(ChangeError::NoSuchShard(shard))
    }

    /// Marks this node as leaving, so that refusals by other nodes are not logged.
    pub fn expect_refusals(&self) {
        self.transport.expect_refusals();
    }

    /// Stops all groups, connections and tasks.
    pub async fn shutdown(&self) {
        self.transport.stop();
        for shard in self.shards.values() {
            shard.replica.stop().await;
        }
        let tasks = core::mem::take(&mut *crate::host::lock::lock(&self.tasks));
        for task in &tasks {
            task.abort();
        }
        futures::future::join_all(tasks).await;
        for shard in self.shards.values() {
            shard.end_lease();
        }
        self.cards.revoke_tables();
    }
}

/// Converts the result of a proposal on this node; `answer` is `None` after a timeout. Returns
/// `None` if the proposal certainly had no effect.
fn written(answer: Option<Result<Reply, WriteError>>) -> Option<Result<Reply, ProposeError>> {
    match answer {
        Some(Ok(reply)) => Some(Ok(reply)),
        Some(Err(WriteError::NotLeader(_))) => None,
        Some(Err(WriteError::DiskFull)) => Some(Err(ProposeError::DiskFull)),
        _ => Some(Err(ProposeError::Unknown)),
    }
}

/// Converts the result of a proposal at another node. Returns `None` if it had no effect.
fn proposed(answer: Result<Response, CallError>) -> Option<Result<Reply, ProposeError>> {
    match answer {
        Ok(Response::Proposed(reply)) => Some(Ok(reply.into())),
        Ok(Response::NotServed(
            NotServed::NotOwner(_) | NotServed::Busy | NotServed::NoSuchShard,
        ))
        | Err(CallError::Unreachable(_) | CallError::Busy) => None,
        Ok(Response::NotServed(NotServed::DiskFull)) => Some(Err(ProposeError::DiskFull)),
        _ => Some(Err(ProposeError::Unknown)),
    }
}
