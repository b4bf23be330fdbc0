//! Runs the stores of two nodes in this process, configured as in `nearstate node`.
//!
//! Each flow shard has one voter, which owns it, so commits need no network; `new_flows` measures
//! commits with three replicas. Shard 1 belongs to the first node. Shard 2, if there is one,
//! belongs to the second. A node reads the other's table as any node does: with a read lease
//! through its own mapping, over TCP, or by network card. Pipes use all of that through
//! [`ClusterAccess`]. For reads at a follower, the first node can be a second voter of shard 2.

use super::tables::Shape;
use nearstate_packet_path::nf::entry_rules::FunctionRules;
use nearstate_packet_path::state::cluster::{ClusterAccess, LocalShard};
use nearstate_store::flow::{FlowMachine, FlowMachineConfig};
use nearstate_store::host::clock;
use nearstate_store::link::PipeLink;
use nearstate_store::link::owner_reads::OwnerReads;
use nearstate_store::link::rdma::Cards;
use nearstate_store::server::driver::{
    AppHandler, RegionAddress, ShardSetup, Store, StoreConfig, runtime,
};
use nearstate_store::{
    Doorbell, LeaseCell, Machine as _, NodeId, Region, RegionIdentity, ShardId, SlotId, SlotMap,
    SlotSet, Table, TableReader,
};
use std::error::Error;
use std::future::Future;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const CLUSTER: u64 = 0xbe4c;
/// The first flow shard.
pub const SHARD: ShardId = ShardId(1);
/// Capacity of tables that stay empty.
const CAPACITY_MIN: u32 = 64;
/// Time limit for an election and a read grant. Only a bug can exceed it.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The stores of both nodes, with their runtime.
pub struct Cluster {
    runtime: Runtime,
    nodes: [Node; 2],
}

/// The store of a node.
pub struct Node {
    pub store: Arc<Store>,
    pub address: SocketAddr,
    /// Its tables of the flow shards, in their order.
    tables: Vec<LocalShard>,
    slots: SlotMap,
}

/// How a pipe reads the tables of the other node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteWay {
    /// In mapped memory.
    Mapped,
    /// By asking over TCP.
    Asked,
    /// By network card.
    Card,
}

/// Handles application requests, of which these nodes get none.
struct NoRequests;

impl AppHandler for NoRequests {
    fn handle(
        &self,
        _: Option<NodeId>,
        _: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = Vec<u8>> + Send>> {
        Box::pin(async { Vec::new() })
    }
}

/// Returns the flow shard of a slot: the shards take turns.
pub const fn shard_of(slot: SlotId, shards: u16) -> ShardId {
    ShardId(1 + slot.0 % shards)
}

impl Cluster {
    /// Starts both nodes with one or two flow shards, and waits until each shard has its owner.
    pub fn start(shape: &Shape, shards: u16) -> Result<Self, Box<dyn Error>> {
        Self::start_with(shape, shards, false)
    }

    /// Does [`Cluster::start`]. If `follows`, the first node also has a replica of shard 2.
    pub fn start_with(shape: &Shape, shards: u16, follows: bool) -> Result<Self, Box<dyn Error>> {
        let runtime = runtime()?;
        let nodes = runtime.block_on(async {
            let capacities = |node| -> Vec<u32> {
                let is_used = |shard| shard == node || follows && node == 1;
                let of = |shard| if is_used(shard) { shape.capacity } else { CAPACITY_MIN };
                (1..=shards).map(of).collect()
            };
            let nodes = [
                Node::start(NodeId(1), 1, shape, &capacities(1)).await?,
                Node::start(NodeId(2), 1, shape, &capacities(2)).await?,
            ];
            nodes[0].store.set_peers(&[(NodeId(2), nodes[1].address)]);
            nodes[1].store.set_peers(&[(NodeId(1), nodes[0].address)]);
            for (shard, Node { store, .. }) in (1..=shards).map(ShardId).zip(&nodes) {
                let follower = (follows && shard != SHARD).then_some(NodeId(1));
                let voters: Vec<NodeId> = follower.into_iter().chain([store.node()]).collect();
                store.initialize(shard, &voters).await?;
                let mut status = store.watch(shard).ok_or("the shard is there")?;
                let owns = status.wait_for(|status| status.owns(clock::boot_now()));
                tokio::time::timeout(PATIENCE, owns).await??;
            }
            Ok::<_, Box<dyn Error>>(nodes)
        })?;
        Ok(Self { runtime, nodes })
    }

    /// Returns the access of the first node, which owns shard 1, and its doorbell.
    pub fn owner_access(
        &self,
        way: RemoteWay,
    ) -> Result<(ClusterAccess, Arc<Doorbell>), Box<dyn Error>> {
        self.access(&self.nodes[0], way)
    }

    /// Returns an access that reads each shard in place, as its owner does, and its doorbell.
    pub fn access_of_both(&self) -> Result<(ClusterAccess, Arc<Doorbell>), Box<dyn Error>> {
        let bell = Arc::new(Doorbell::new()?);
        let owned = self.nodes.iter().enumerate().filter_map(|(at, node)| node.tables.get(at));
        let owned: Vec<LocalShard> = owned.cloned().collect();
        Ok((self.nodes[0].access_over(&owned, &self.runtime, bell.clone(), RemoteWay::Asked), bell))
    }

    /// Whether the second node still leads shard 2. With two voters, the first could replace it.
    pub fn has_first_owners(&self) -> bool {
        let store = &self.nodes[1].store;
        store.status(ShardId(2)).is_some_and(|status| status.leader == Some(store.node()))
    }

    /// Returns the access of the second node, which reads shard 1 in the memory of the first.
    pub fn reader_access(&self) -> Result<ClusterAccess, Box<dyn Error>> {
        Ok(self.access(&self.nodes[1], RemoteWay::Mapped)?.0)
    }

    /// Lets both nodes read each other by network card.
    pub fn use_card(&self, card: &Arc<dyn Cards>) {
        let _inside = self.runtime.enter();
        for node in &self.nodes {
            let tables = (1..).map(ShardId).zip(node.tables.iter().map(|own| own.reader.clone()));
            node.store.use_cards(card.clone(), tables.collect());
        }
    }

    /// Waits for the read leases of mapped tables, and returns the access.
    fn access(
        &self,
        node: &Node,
        way: RemoteWay,
    ) -> Result<(ClusterAccess, Arc<Doorbell>), Box<dyn Error>> {
        let bell = Arc::new(Doorbell::new()?);
        let mut link = node.link(&self.runtime, bell.clone());
        let until = Instant::now() + PATIENCE;
        for shard in (1..).map(ShardId).take(node.tables.len()) {
            let is_elsewhere = u64::from(shard.0) != node.store.node().0;
            while way == RemoteWay::Mapped
                && is_elsewhere
                && link.grant(shard).is_none_or(|grant| grant.valid_until() <= clock::boot_now())
            {
                assert!(Instant::now() < until, "the owner grants no read lease");
                std::thread::yield_now();
            }
        }
        Ok((node.access(&self.runtime, bell.clone(), way), bell))
    }

    pub fn stop(self) {
        self.runtime.block_on(async {
            for node in self.nodes.iter().rev() {
                node.store.shutdown().await;
            }
        });
    }
}

impl Node {
    /// Starts the store of a node, which has no peers yet, with tables of these capacities for the
    /// flow shards.
    pub async fn start(
        id: NodeId,
        threads: usize,
        shape: &Shape,
        capacities: &[u32],
    ) -> Result<Self, Box<dyn Error>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let shards = capacities.len() as u16;
        let mut setups = vec![];
        let mut tables = vec![];
        for (shard, capacity) in (1..).map(ShardId).zip(capacities) {
            let (setup, table) = start_shard(id, shard, shape, shards, *capacity)?;
            setups.push(setup);
            tables.push(table);
        }
        let config = StoreConfig::new(CLUSTER, id, 1000 + id.0).on_threads(threads);
        let store = Store::start(config, listener, setups, Arc::new(NoRequests)).await?;
        let slots =
            SlotMap::new((0..shape.slots as u16).map(|slot| shard_of(SlotId(slot), shards).0));
        Ok(Self { store, address, tables, slots })
    }

    /// Creates a pipe's link to the store. Completions ring the doorbell.
    fn link(&self, runtime: &Runtime, bell: Arc<Doorbell>) -> PipeLink {
        let _inside = runtime.enter();
        self.store.pipe_link(self.store.node().0 << 16, bell)
    }

    /// Returns the capacity of the first table.
    pub fn capacity(&self) -> u32 {
        self.tables[0].reader.capacity()
    }

    /// Returns the first table.
    pub fn table(&self) -> &TableReader {
        &self.tables[0].reader
    }

    /// Creates the access to the flow shards for a pipe with this doorbell.
    pub fn access(&self, runtime: &Runtime, bell: Arc<Doorbell>, way: RemoteWay) -> ClusterAccess {
        self.access_over(&self.tables, runtime, bell, way)
    }

    fn access_over(
        &self,
        tables: &[LocalShard],
        runtime: &Runtime,
        bell: Arc<Doorbell>,
        way: RemoteWay,
    ) -> ClusterAccess {
        let local: Vec<_> = [None].into_iter().chain(tables.iter().cloned().map(Some)).collect();
        let link = self.link(runtime, bell.clone());
        let _inside = runtime.enter();
        let reads = self.store.read_link(bell.clone());
        let maps = way == RemoteWay::Mapped;
        let cards = if way == RemoteWay::Card { self.store.card_reads(bell) } else { None };
        let remote = OwnerReads::new(CLUSTER, local.len(), reads, maps).with_cards(cards);
        ClusterAccess::new(self.slots.clone(), local, link, remote)
    }
}

/// Creates the table of a shard at a node, and the setup of its replica.
fn start_shard(
    id: NodeId,
    shard: ShardId,
    shape: &Shape,
    shards: u16,
    capacity: u32,
) -> Result<(ShardSetup, LocalShard), Box<dyn Error>> {
    let path = shape.region.with_extension(format!("{}-{}", id.0, shard.0));
    let region = Region::create_shared(&path, Table::bytes_for(capacity)?)?;
    let identity = RegionIdentity { cluster: CLUSTER, shard };
    let table = Table::format(Arc::new(region), identity, capacity, 0x5eed)?;
    let reader = table.reader();
    let generation = table.generation_cell();
    let mut slots = SlotSet::none(shape.slots);
    let all = (0..shape.slots as u16).map(SlotId);
    all.filter(|slot| shard_of(*slot, shards) == shard).for_each(|slot| slots.insert(slot));
    let lease = Arc::new(LeaseCell::none());
    let machine = FlowMachine::new(FlowMachineConfig { table, slots, pools: shape.pools.clone() })
        .with_rules(Arc::new(FunctionRules::default()));
    let setup = ShardSetup {
        id: shard,
        machine: Box::new(machine),
        check: FlowMachine::check,
        reads: Some(Arc::new(reader.clone())),
        region: Some(RegionAddress { path }),
        lease: lease.clone(),
        generation: Some(Arc::new(move |term| generation.set(term))),
    };
    Ok((setup, LocalShard { reader, lease }))
}
