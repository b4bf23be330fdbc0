//! Creates a node's replicas of flow shards, for simulated and for real processes. Everything is
//! production code except the machine, which records its input.

use crate::client::{CLUSTER, WINDOW_KEYS, key_at};
use crate::evidence::follower_checks::Witness;
use crate::evidence::{Contents, Record, Recorder, RecordingMachine, SLOTS, shard_of, writer_of};
use core::time::Duration;
use nearstate_store::consensus::{ChangeError, Role};
use nearstate_store::server::driver::{RegionAddress, ShardSetup, Store};
use nearstate_store::{
    Entry, LeaseCell, LogIndex, Machine, NodeId, Region, RegionIdentity, ShardId, SlotId, SlotSet,
    Table, TableExport, TableReader, Term,
};
use std::path::PathBuf;
use std::sync::Arc;
use thiserror::Error;

/// The local replica of a shard, as pipes see it.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Reads the replica's table.
    pub reader: TableReader,
    /// The lease that says until when reads are current.
    pub lease: Arc<LeaseCell>,
}

/// Time limit for a new replica to catch up, after which the change is tried again.
const CATCH_UP: Duration = Duration::from_secs(10);

/// Errors when a replica is created.
#[derive(Debug, Error)]
pub enum ReplicaError {
    /// Its memory region cannot be created.
    #[error(transparent)]
    Region(#[from] nearstate_store::RegionError),
    /// Its table cannot be created.
    #[error(transparent)]
    Table(#[from] nearstate_store::TableError),
}

/// The memory of a replica.
#[derive(Clone, Debug)]
pub struct Memory {
    /// The file that other processes may map.
    pub path: PathBuf,
    /// Capacity of the table in entries.
    pub capacity: u32,
}

/// Creates a replica of a shard. Returns its setup for the store, and the view for clients.
///
/// # Errors
/// Fails if there is no memory for it.
pub fn replica(
    (shard, node): (ShardId, NodeId),
    memory: Memory,
    contents: &Contents,
    recorder: &Recorder,
) -> Result<(ShardSetup, Replica), ReplicaError> {
    exported_replica((shard, node), memory, contents, recorder, None, None)
}

/// Does [`replica`] for a table that a kernel path may read through `export`. `witness` gets
/// its changes.
pub(crate) fn exported_replica(
    (shard, node): (ShardId, NodeId),
    Memory { path, capacity }: Memory,
    contents: &Contents,
    recorder: &Recorder,
    export: Option<TableExport>,
    witness: Option<Witness>,
) -> Result<(ShardSetup, Replica), ReplicaError> {
    let region = Region::create_shared(&path, Table::bytes_for(capacity)?)?;
    let identity = RegionIdentity { cluster: CLUSTER, shard };
    let hash_key = 0x5eed + node.0 * 64 + u64::from(shard.0);
    let table =
        Table::format_exported(Arc::new(region), identity, capacity, hash_key, export.clone())?;
    let reader = table.reader();
    let generation = table.generation_cell();
    let mut slots = SlotSet::none(SLOTS);
    let held = (0..SLOTS as u16).map(SlotId).filter(|slot| shard_of(*slot) == shard);
    held.for_each(|slot| slots.insert(slot));
    let machine = RecordingMachine::new(shard, (table, slots), contents, recorder.clone());
    let lease = Arc::new(LeaseCell::exported(export));
    let owner = recorder.clone();
    let setup = ShardSetup {
        id: shard,
        machine: Box::new(machine.with_witness(witness)),
        check: RecordingMachine::check,
        reads: Some(Arc::new(reader.clone())),
        region: Some(RegionAddress { path }),
        lease: lease.clone(),
        generation: Some(Arc::new(move |term| {
            // 0: the node no longer owns the shard.
            if term != 0 {
                let (_, at) = owner.look();
                let term = Term(term);
                owner.write(&[Record::Owner { at, shard, term }]);
            }
            generation.set(term);
        })),
    };
    Ok((setup, Replica { reader, lease }))
}

/// Records the leader of a shard whenever it changes.
pub async fn watch_leader(store: Arc<Store>, shard: ShardId, recorder: Recorder) {
    let Some(mut watch) = store.watch(shard) else { return };
    let mut last = None;
    loop {
        let (term, leader) = {
            let status = watch.borrow_and_update();
            (status.term, status.leader)
        };
        if let Some(leader) = leader.filter(|leader| last != Some((term, *leader))) {
            last = Some((term, leader));
            let (_, at) = recorder.look();
            recorder.write(&[Record::Leader { at, shard, term, leader }]);
        }
        if watch.changed().await.is_err() {
            return;
        }
    }
}

/// Replaces a lost node by a new one in a shard's group, if this node leads the group. Repeated
/// calls are allowed.
///
/// # Errors
/// Fails if another node leads, if the group is already changing, or if the new node does not catch
/// up.
pub async fn replace(
    store: &Store,
    shard: ShardId,
    (old, new): (NodeId, NodeId),
) -> Result<(), ChangeError> {
    let status = store.status(shard).ok_or(ChangeError::NoSuchShard(shard))?;
    if status.role != Role::Leader {
        return Err(ChangeError::NotLeader(status.leader));
    }
    if !status.voters.contains(&old) {
        return Ok(());
    }
    if !status.learners.contains(&new) && !status.voters.contains(&new) {
        store.add_learner(shard, new).await?;
    }
    let mut watch = store.watch(shard).ok_or(ChangeError::NoSuchShard(shard))?;
    let caught_up = watch.wait_for(|status| {
        let at = status.matched.iter().find(|(node, _)| *node == new).and_then(|(_, at)| *at);
        at.is_some_and(|at| Some(at) >= status.applied) || status.role != Role::Leader
    });
    let caught_up = tokio::time::timeout(CATCH_UP, caught_up).await;
    let status = caught_up.map_err(|_| ChangeError::Timeout)?;
    let voters = status.map_err(|_| ChangeError::NoSuchShard(shard))?.voters.clone();
    if !voters.contains(&old) {
        // Another leader has replaced the node in the meantime.
        return Ok(());
    }
    let voters = voters.into_iter().filter(|node| *node != old && *node != new).chain([new]);
    store.change_voters(shard, voters.collect()).await
}

/// Returns the contents of a table for all keys that clients have used, after the entry `applied`.
///
/// # Errors
/// Fails if a value was not written by a client.
pub fn held(
    (shard, applied): (ShardId, LogIndex),
    reader: &TableReader,
) -> Result<Vec<Record>, String> {
    let mut records = Vec::new();
    let mut found = 0;
    // Stops after a long run of unused keys.
    let mut number = 0;
    let mut unused = 0;
    while found < reader.entries() && unused < 1000 * WINDOW_KEYS {
        let key = key_at(number);
        (number, unused) = (number + 1, unused + 1);
        let entry = reader.holds(key.slot()).then(|| reader.get(&key.key())).flatten();
        let Some(Entry { value, version, .. }) = entry else { continue };
        let op = writer_of(&value, key).ok_or_else(|| format!("{key} holds an invalid value"))?;
        records.push(Record::Final { key, op, version });
        (found, unused) = (found + 1, 0);
    }
    records.push(Record::FinalEnd { shard, applied, entries: reader.entries() });
    Ok(records)
}
