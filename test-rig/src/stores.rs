//! Starts real stores on loopback, and waits for their owners.
//!
//! The functions panic if the machine lacks memory or a port.

use crate::TIMEOUT;
use futures::future::BoxFuture;
use nearstate_store::consensus::Timing;
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::{
    AppHandler, ShardSetup, StartError, Store, StoreConfig, StoreStart,
};
use nearstate_store::{
    FlowMachine, FlowMachineConfig, LeaseCell, Machine, NodeId, PoolSpec, Region, RegionIdentity,
    ShardId, SlotSet, Table, TableReader,
};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

/// A timing under which owners keep their leases on a busy machine.
pub const PATIENT_TIMING: Timing = Timing {
    heartbeat_ms: 50,
    election_min_ms: 300,
    election_max_ms: 450,
    lease_ms: 450,
    lease_margin_ms: 50,
};

/// Returns the default configuration of a node. Each of its processes has the same nonce.
pub fn config(cluster: u64, node: u64) -> StoreConfig {
    StoreConfig::new(cluster, NodeId(node), node * 1000 + 1)
}

/// Returns the setup of a shard that offers no reads.
pub fn shard<M: Machine>(id: ShardId, machine: M) -> ShardSetup {
    ShardSetup {
        id,
        machine: Box::new(machine),
        check: M::check,
        reads: None,
        region: None,
        lease: Arc::new(LeaseCell::none()),
        generation: None,
    }
}

/// An empty flow shard, with its table in private memory.
#[derive(Debug)]
pub struct FlowShard {
    /// The shard and its cluster.
    pub identity: RegionIdentity,
    /// Number of entries that fit into the table.
    pub capacity: u32,
    /// Key of the table's hash.
    pub hash_key: u64,
    /// The slots with which the shard begins.
    pub slots: SlotSet,
    /// The pools of its ports.
    pub pools: Vec<PoolSpec>,
}

impl FlowShard {
    /// Describes a shard without pools. Its replicas on different nodes have different hash keys.
    pub fn new(store: &StoreConfig, shard: ShardId, capacity: u32, slots: SlotSet) -> Self {
        let identity = RegionIdentity { cluster: store.cluster, shard };
        let hash_key = store.node.0 << 16 | u64::from(shard.0);
        Self { identity, capacity, hash_key, slots, pools: Vec::new() }
    }

    /// Returns the setup of the shard, and the reader of its table.
    pub fn setup(self) -> (ShardSetup, TableReader) {
        self.setup_with(|machine| machine)
    }

    /// Does the same with a machine that a test has adapted or wrapped.
    pub fn setup_with<M: Machine>(
        self,
        adapt: impl FnOnce(FlowMachine) -> M,
    ) -> (ShardSetup, TableReader) {
        let Self { identity, capacity, hash_key, slots, pools } = self;
        let bytes = Table::bytes_for(capacity).expect("the capacity is valid");
        let region = Region::anonymous(bytes).expect("the machine has memory for the table");
        let table = Table::format(Arc::new(region), identity, capacity, hash_key);
        let table = table.expect("the region fits the table");
        let reader = table.reader();
        let generation = table.generation_cell();
        let machine = FlowMachine::new(FlowMachineConfig { table, slots, pools });
        let setup = ShardSetup {
            reads: Some(Arc::new(reader.clone())),
            generation: Some(Arc::new(move |term| generation.set(term))),
            ..shard(identity.shard, adapt(machine))
        };
        (setup, reader)
    }
}

/// Answers the messages of the crates above the store with nothing.
struct NoApp;

impl AppHandler for NoApp {
    fn handle(&self, _: Option<NodeId>, _: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(core::future::ready(Vec::new()))
    }
}

/// A running store.
#[derive(Clone, Debug)]
pub struct TestStore {
    /// The store.
    pub store: Arc<Store>,
    /// The address on which it listens.
    pub address: SocketAddr,
}

impl TestStore {
    /// Starts a store that has no application above it, and no peers yet.
    pub async fn start(config: impl Into<StoreStart>, shards: Vec<ShardSetup>) -> Self {
        Self::try_start(config, shards, Arc::new(NoApp)).await.expect("the store starts")
    }

    /// Starts a store with this application.
    ///
    /// # Errors
    /// If the store refuses its configuration or its files.
    pub async fn try_start(
        config: impl Into<StoreStart>,
        shards: Vec<ShardSetup>,
        app: Arc<dyn AppHandler>,
    ) -> Result<Self, StartError> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let address = listener.local_addr().expect("a bound socket has an address");
        let store = Store::start(config, listener, shards, app).await?;
        Ok(Self { store, address })
    }
}

/// Returns whether a store owns a shard now.
pub fn owns(store: &Store, shard: ShardId) -> bool {
    store.status(shard).is_some_and(|status| status.owns(boot_now()))
}

/// Tells each store the addresses of all. Returns their ids.
pub fn introduce<'a>(stores: impl Iterator<Item = (&'a Store, SocketAddr)> + Clone) -> Vec<NodeId> {
    let book: Vec<_> = stores.clone().map(|(store, address)| (store.node(), address)).collect();
    stores.for_each(|(store, _)| store.set_peers(&book));
    book.into_iter().map(|(id, _)| id).collect()
}

/// Waits until `found` returns something.
pub async fn until<T>(mut found: impl FnMut() -> Option<T>) -> T {
    let search = async {
        loop {
            match found() {
                Some(found) => return found,
                None => tokio::task::yield_now().await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, search).await.expect("the condition was never met")
}
