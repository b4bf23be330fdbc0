//! A store with one flow shard that holds all slots: the replicated table for programs that need no
//! more of Nearstate.
//!
//! It sets up the parts that a node sets up for each of its shards, and adds calls that wait:
//! commit, read and watch. State is kept in memory, so a restarted process is a new node with a new
//! id. Packet paths, which never wait, use a [`TableReader`] and a [`Store::pipe_link`] instead.

#![expect(clippy::disallowed_methods, reason = "binds a socket and waits")]

use super::awaited::RETRY;
pub use super::awaited::Unanswered;
use super::driver::{AppHandler, ShardSetup, StartError, Store, StoreConfig};
use crate::Entry;
use crate::consensus::ChangeError;
use crate::flow::machine::Machine;
use crate::flow::{FlowMachine, FlowMachineConfig};
use crate::host::clock::boot_now;
use crate::host::region::{Region, RegionError};
use crate::key::Key;
use crate::shard::lease::LeaseCell;
use crate::slot_set::{BadSlotCount, SlotSet};
use crate::table::Table;
use crate::table::reader::{RegionIdentity, TableError, TableReader};
use crate::transaction::{Condition, Outcome, Transaction, TransactionId, Write};
use crate::types::{NodeId, ShardId, SlotId, Version};
use core::net::SocketAddr;
use core::sync::atomic::{AtomicU64, Ordering};
use futures::future::BoxFuture;
use std::io;
use std::sync::Arc;
use thiserror::Error;
use tokio::time::sleep;

/// The shard of an embedded store.
pub const SHARD: ShardId = ShardId(1);
/// The shard always holds all slots, so reads may name any slot.
const ANY_SLOT: SlotId = SlotId(0);
/// The client number of embedded stores among the clients of their node (see
/// [`TransactionId::client`]).
const CLIENT: u64 = 0x7fff;
const _: () = assert!(
    CLIENT < crate::shard::periodic_work::CLIENT - SHARD.0 as u64,
    "the shard's upkeep uses another client number"
);

/// The settings of an embedded store. Slots, capacity and cluster must be equal on all replicas.
#[derive(Clone, Debug)]
pub struct EmbeddedConfig {
    /// The cluster, this replica's id, and the timing.
    pub store: StoreConfig,
    /// Number of slots in the cluster, a power of two.
    pub slots: u32,
    /// Number of entries that fit into the table.
    pub capacity: u32,
}

/// Reasons why an embedded store does not start.
#[derive(Debug, Error)]
pub enum EmbeddedError {
    /// The store cannot listen on the address.
    #[error("cannot listen on {address}: {source}; choose another address, or port 0 for any")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The number of slots is invalid.
    #[error(transparent)]
    Slots(#[from] BadSlotCount),
    /// The table cannot be created.
    #[error(transparent)]
    Table(#[from] TableError),
    /// There is no memory for the table.
    #[error(transparent)]
    Region(#[from] RegionError),
    /// The store does not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Embedded stores do not support files.
    #[error("an embedded store is kept in memory: set durability to memory")]
    Durable,
}

/// One replica of an embedded store.
#[derive(Debug)]
pub struct Embedded {
    store: Arc<Store>,
    reader: TableReader,
    address: SocketAddr,
    serials: AtomicU64,
}

fn stopped(error: Unanswered) -> ChangeError {
    ChangeError::Other(error.to_string())
}

/// Answers messages of the crates above the store, which do not exist here.
struct NoApp;

impl AppHandler for NoApp {
    fn handle(&self, _: Option<NodeId>, _: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(core::future::ready(Vec::new()))
    }
}

impl EmbeddedConfig {
    /// Returns settings with the default timing. The node id must never have been used before.
    #[must_use]
    pub fn new(cluster: u64, node: NodeId, capacity: u32) -> Self {
        let nonce = boot_now().0 ^ u64::from(std::process::id()) << 32;
        Self { store: StoreConfig::new(cluster, node, nonce), slots: 1024, capacity }
    }

    /// Starts a replica that listens on this address. It has no connections until
    /// [`Embedded::meet`] names the other replicas, and serves nothing until [`Embedded::form`] has
    /// formed its group.
    ///
    /// # Errors
    /// If the address, the memory or a setting cannot be used.
    pub async fn start(self, listen: SocketAddr) -> Result<Embedded, EmbeddedError> {
        if !matches!(self.store.durability, crate::disk::Durability::Memory) {
            return Err(EmbeddedError::Durable);
        }
        SlotSet::check_count(self.slots)?;
        let failed = |source| EmbeddedError::Listen { address: listen, source };
        let listener = std::net::TcpListener::bind(listen).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let region = Region::anonymous(Table::bytes_for(self.capacity)?)?;
        let identity = RegionIdentity { cluster: self.store.cluster, shard: SHARD };
        // The seed differs for each process, so that clients cannot predict colliding keys.
        let table = Table::format(Arc::new(region), identity, self.capacity, self.store.nonce)?;
        let reader = table.reader();
        let generation = table.generation_cell();
        let slots = SlotSet::all(self.slots);
        let machine = FlowMachine::new(FlowMachineConfig { table, slots, pools: Vec::new() });
        let setup = ShardSetup {
            id: SHARD,
            machine: Box::new(machine),
            check: FlowMachine::check,
            reads: Some(Arc::new(reader.clone())),
            region: None,
            lease: Arc::new(LeaseCell::none()),
            generation: Some(Arc::new(move |term| generation.set(term))),
        };
        let store = Store::start(self.store, listener, vec![setup], Arc::new(NoApp)).await?;
        Ok(Embedded { store, reader, address, serials: AtomicU64::new(0) })
    }
}

impl Embedded {
    /// Returns this replica's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.store.node()
    }

    /// Returns the address that this replica listens on.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the reader of this replica's table, which does not check the lease.
    #[must_use]
    pub const fn reader(&self) -> &TableReader {
        &self.reader
    }

    /// Returns the underlying store, for all functions that are not offered here.
    #[must_use]
    pub const fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Sets the addresses of the other replicas.
    pub fn meet(&self, others: &[(NodeId, SocketAddr)]) {
        let me = self.node();
        let addresses: Vec<_> = others.iter().copied().filter(|(node, _)| *node != me).collect();
        self.store.set_peers(&addresses);
    }

    /// Forms the group. Repeated calls have no effect. Every voter may be called, with the same
    /// list.
    ///
    /// # Errors
    /// If this replica is not among the voters.
    pub async fn form(&self, voters: &[NodeId]) -> Result<(), ChangeError> {
        self.store.initialize(SHARD, voters).await
    }

    /// Forms a group of replicas in one process. Names the replicas to each other, and waits until
    /// all know the owner and its lease has started. Returns the owner.
    ///
    /// # Errors
    /// If there are no replicas, or one has stopped.
    pub async fn form_all(replicas: &[Self]) -> Result<NodeId, ChangeError> {
        let addresses: Vec<_> = replicas.iter().map(|one| (one.node(), one.address)).collect();
        let voters: Vec<_> = addresses.iter().map(|(node, _)| *node).collect();
        for replica in replicas {
            replica.meet(&addresses);
        }
        let first = replicas.first().ok_or(ChangeError::Size(0))?;
        first.form(&voters).await?;
        loop {
            let mut owners = Vec::new();
            for replica in replicas {
                owners.push(replica.owner().await.map_err(stopped)?);
            }
            // The answers differ if there was an election in between.
            if owners.iter().all(|owner| *owner == owners[0]) {
                return Ok(owners[0]);
            }
            sleep(RETRY).await;
        }
    }

    /// Waits until this replica knows an owner. If it is the owner itself, waits until its lease
    /// has started.
    ///
    /// # Errors
    /// If the replica has stopped.
    pub async fn owner(&self) -> Result<NodeId, Unanswered> {
        let mut statuses = self.store.watch(SHARD).ok_or(Unanswered::Stopped)?;
        loop {
            let status = statuses.borrow_and_update().clone();
            match status.leader {
                Some(leader) if leader != self.node() || status.owns(boot_now()) => {
                    return Ok(leader);
                }
                _ => statuses.changed().await.map_err(|_| Unanswered::Stopped)?,
            }
        }
    }

    /// Returns whether this replica is the owner and has a lease.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.store.status(SHARD).is_some_and(|status| status.owns(boot_now()))
    }

    /// Commits writes on keys of one slot if the conditions hold, on this replica or through the
    /// owner. Retries use the same id, so the writes take effect at most once.
    ///
    /// # Errors
    /// If no owner answers in time. The writes may still take effect.
    ///
    /// # Panics
    /// If there are more conditions or writes than fit into a transaction.
    pub async fn commit(
        &self,
        slot: SlotId,
        conditions: impl IntoIterator<Item = Condition>,
        writes: impl IntoIterator<Item = Write>,
    ) -> Result<Outcome, Unanswered> {
        let serial = self.serials.fetch_add(1, Ordering::Relaxed) + 1;
        let transaction = Transaction {
            id: TransactionId { client: self.node().0 << 16 | CLIENT, serial },
            slot,
            conditions: conditions.into_iter().collect(),
            writes: writes.into_iter().collect(),
        };
        self.store.commit(SHARD, &transaction).await
    }

    /// Reads the current value of an entry (linearizable). Reads in place under this replica's
    /// lease, or asks the owner.
    ///
    /// # Errors
    /// If no owner answers in time.
    pub async fn read(&self, key: &Key) -> Result<Option<Entry>, Unanswered> {
        self.store.read(SHARD, ANY_SLOT, key).await
    }

    /// Reads an entry in place, within a few tens of nanoseconds. The value is current if this
    /// replica is the owner before and after the read ([`Embedded::is_owner`]). Otherwise it may be
    /// older.
    #[must_use]
    pub fn peek(&self, key: &Key) -> Option<Entry> {
        self.reader.get(key)
    }

    /// Waits until this replica holds another version of an entry than `from` (`None` means
    /// absent). Returns the entry. Followers learn of commits through the log and check up to ten
    /// times a second. Of several changes in quick succession, only the last may be seen.
    ///
    /// # Errors
    /// If the replica has stopped.
    pub async fn changed(
        &self,
        key: &Key,
        from: Option<Version>,
    ) -> Result<Option<Entry>, Unanswered> {
        let mut statuses = self.store.watch(SHARD).ok_or(Unanswered::Stopped)?;
        loop {
            // The status is marked as seen before the read, so that a change after the read is
            // noticed.
            statuses.borrow_and_update();
            let found = self.peek(key);
            if found.map(|entry| entry.version) != from {
                return Ok(found);
            }
            statuses.changed().await.map_err(|_| Unanswered::Stopped)?;
        }
    }

    /// Stops the replica.
    pub async fn shutdown(&self) {
        self.store.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;
    use crate::batch::encode_batch;
    use crate::host::clock::wall_ms;
    use crate::limits::TIME_MS_MAX;
    use crate::transaction::{Batch, Fill};

    fn put(key: Key, number: u64) -> [Write; 1] {
        [Write::put(key, Value([number; 8]))]
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn any_replica_commits_once_reads_the_newest_value_and_sees_changes() {
        let mut replicas = Vec::new();
        for node in (1..=3).map(NodeId) {
            let config = EmbeddedConfig::new(0xe2, node, 100);
            replicas.push(config.start("127.0.0.1:0".parse().unwrap()).await.unwrap());
        }
        let owner = Embedded::form_all(&replicas).await.unwrap();
        assert_eq!(replicas.iter().filter(|one| one.node() == owner).count(), 1);
        let key = Key([9, 1, 2, 3, 4]);
        assert_eq!(replicas[0].read(&key).await, Ok(None));
        let mut version = None;
        for (number, replica) in (0..).zip(&replicas) {
            let condition = version.map_or(Condition::Absent(key), |v| Condition::Version(key, v));
            let done = replica.commit(SlotId(3), [condition], put(key, number)).await.unwrap();
            assert!(matches!(done, Outcome::Committed(_)), "{done:?}");
            let late = replica.commit(SlotId(3), [condition], put(key, 99)).await.unwrap();
            assert_eq!(late, Outcome::ConditionFailed(0), "the condition held once");
            for reader in &replicas {
                let seen = reader.changed(&key, version).await.unwrap().unwrap();
                assert_eq!(seen.value, Value([number; 8]));
                assert_eq!(reader.read(&key).await, Ok(Some(seen)));
            }
            version = replica.peek(&key).map(|entry| entry.version);
        }
        for replica in &replicas {
            replica.shutdown().await;
        }
    }

    #[tokio::test]
    async fn unsupported_settings_are_refused_at_the_start() {
        let mut config = EmbeddedConfig::new(0xe2, NodeId(1), 100);
        let disk = crate::disk::DiskConfig::new("/nowhere".into());
        config.store.durability = crate::disk::Durability::Disk(disk);
        let started = config.start("127.0.0.1:0".parse().unwrap()).await;
        assert!(matches!(started, Err(EmbeddedError::Durable)));
        for slots in [0, 3, 1000, 65_537, 1 << 17, u32::MAX] {
            let config = EmbeddedConfig { slots, ..EmbeddedConfig::new(0xe2, NodeId(1), 100) };
            let error = config.start("127.0.0.1:0".parse().unwrap()).await.unwrap_err();
            assert!(matches!(error, EmbeddedError::Slots(_)), "{error}");
            assert!(error.to_string().contains("a power of two from 1 to 65536"), "{error}");
        }
        let config = EmbeddedConfig { slots: 65_536, ..EmbeddedConfig::new(0xe2, NodeId(1), 100) };
        let most = config.start("127.0.0.1:0".parse().unwrap()).await.unwrap();
        most.shutdown().await;
    }
    /// The owner's own expiry proposals use another client number than its commits.
    #[tokio::test(flavor = "multi_thread")]
    async fn commits_continue_after_an_entry_has_expired() {
        let config = EmbeddedConfig::new(0xe3, NodeId(1), 100);
        let replicas = [config.start("127.0.0.1:0".parse().unwrap()).await.unwrap()];
        Embedded::form_all(&replicas).await.unwrap();
        let brief = Key([9, 1, 2, 3, 4]);
        let lasting = Key([9, 1, 2, 3, 5]);
        let write =
            Write::Put { key: brief, value: Value([1; 8]), fill: Fill::default(), ttl_s: 1 };
        let done = replicas[0].commit(SlotId(3), [], [write]).await.unwrap();
        let Outcome::Committed(_) = done else { panic!("{done:?}") };
        let version = replicas[0].peek(&brief).map(|entry| entry.version);
        assert_eq!(replicas[0].changed(&brief, version).await, Ok(None), "it expires");
        let done = replicas[0].commit(SlotId(3), [], put(lasting, 2)).await;
        assert!(matches!(done, Ok(Outcome::Committed(_))), "{done:?}");
    }

    /// The proposer's time must not count, because entries would expire by it.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_owner_sets_the_time_of_log_entries() {
        let config = EmbeddedConfig::new(0xe4, NodeId(1), 100);
        let replicas = [config.start("127.0.0.1:0".parse().unwrap()).await.unwrap()];
        Embedded::form_all(&replicas).await.unwrap();
        let store = replicas[0].store();
        let shard = store.shards.get(&SHARD).unwrap();
        let ahead_ms = wall_ms() + 1_000_000_000;
        let of = |time_ms| encode_batch(&Batch { time_ms, ..Batch::default() });
        store.propose(SHARD, of(ahead_ms)).await.unwrap();
        assert!((1..ahead_ms).contains(&shard.replica.time().read(boot_now())));
        assert!(FlowMachine::check(&of(TIME_MS_MAX)).is_ok());
        assert!(FlowMachine::check(&of(TIME_MS_MAX + 1)).is_err(), "no shard's time is that late");
    }
}
