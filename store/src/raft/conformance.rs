//! Runs the consensus library's conformance tests on the log and the state machine, in memory and
//! on disk. Also tests recovery after a power failure.

use super::snapshots::Content;
use super::{LogStore, StateMachine, Types, convert};
use crate::disk::model_disk::ModelDisk;
use crate::disk::{self, DiskConfig, Identity};
use crate::flow::machine::{Machine, PayloadError, Reply, SnapshotBegun, SnapshotError};
use crate::host::files::AnyFiles;
use crate::net::messages::{Ballot, Position};
use crate::types::{LogIndex, NodeId, ShardId};
use openraft::alias::{EntryOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError, StorageHelper};
use std::sync::Arc;

/// A machine that counts applied entries.
struct Count(u64);

impl Machine for Count {
    fn check(_: &[u8]) -> Result<(), PayloadError> {
        Ok(())
    }

    fn apply(&mut self, _: LogIndex, _: &[u8]) -> Reply {
        self.0 += 1;
        Reply::None
    }

    fn begin_snapshot(&mut self) -> SnapshotBegun {
        SnapshotBegun::Whole(self.0.to_le_bytes().to_vec())
    }

    fn install(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        let bytes = snapshot.try_into().map_err(|_| SnapshotError::Damaged("not a number"))?;
        self.0 = u64::from_le_bytes(bytes);
        Ok(())
    }

    fn state_hash(&self) -> u64 {
        self.0
    }
}

struct Builder;

impl StoreBuilder<Types, LogStore, StateMachine> for Builder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<Types>> {
        let machine = StateMachine::new(Box::new(Count(0)), Arc::default());
        Ok(((), LogStore::default(), machine))
    }
}

/// Builds stores on disk, in a directory that is removed with the test.
struct DiskBuilder;

impl StoreBuilder<Types, LogStore, StateMachine, tempfile::TempDir> for DiskBuilder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<Types>> {
        let directory = tempfile::tempdir().unwrap();
        let config = DiskConfig {
            segment_bytes: disk::SEGMENT_BYTES_MIN,
            ..DiskConfig::new(directory.path().to_owned())
        };
        let opened = disk::open(&config, IDENTITY, &disk::Counts::default()).unwrap();
        let (log, machine) = stores(opened);
        Ok((directory, log, machine))
    }
}

const IDENTITY: Identity =
    Identity { cluster: 1, lineage: 1, life: 1, node: NodeId(1), shard: ShardId(1) };

fn stores(opened: disk::Opened) -> (LogStore, StateMachine) {
    let disk::Opened { log, snapshots, recovered } = opened;
    let disk::Recovered { state, entries, snapshot, .. } = recovered;
    let log = LogStore::on_disk(log, &state, entries, Count::check).unwrap();
    let machine = StateMachine::on_disk(Box::new(Count(0)), Arc::default(), snapshots, snapshot);
    (log, machine.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_on_disk_passes_the_suite() {
    Suite::test_all(DiskBuilder).await.unwrap();
}

#[tokio::test]
async fn log_and_state_machine_pass_the_suite() {
    Suite::test_all(Builder).await.unwrap();
}

/// A follower's last entries come from an earlier leader and contradict the snapshot that it
/// receives. They must be removed before the snapshot is saved.
#[tokio::test]
async fn a_snapshot_never_coexists_with_entries_that_it_contradicts() {
    let position = |term, index| convert::log_id(Position { term, index });
    let open = |disk: &ModelDisk| {
        let handles = [Box::new(disk.clone()) as AnyFiles, Box::new(disk.clone())];
        let counts = disk::Counts::default();
        stores(disk::open_in(handles, IDENTITY, disk::SEGMENT_BYTES_MIN, &counts).unwrap())
    };
    for seed in 0..30 {
        let disk = ModelDisk::new(seed);
        let (mut log, mut machine) = open(&disk);
        log.save_vote(&convert::vote(&Ballot { term: 2, node: 2, committed: true })).await.unwrap();
        let entry =
            |index| EntryOf::<Types> { log_id: position(1, index), payload: EntryPayload::Blank };
        log.blocking_append((0..20).map(entry)).await.unwrap();
        log.truncate_after(Some(position(1, 9))).await.unwrap();
        let meta = SnapshotMetaOf::<Types> {
            last_log_id: Some(position(2, 15)),
            last_membership: StoredMembershipOf::<Types>::default(),
        };
        let content = Content::InMemory(Arc::new(9_u64.to_le_bytes().to_vec()));
        machine.install_snapshot(&meta, content).await.unwrap();

        let disk = disk.copy();
        disk.crash();
        let (mut log, mut machine) = open(&disk);
        let state = StorageHelper::new(&mut log, &mut machine).with_id(1).get_initial_state().await;
        assert_eq!(state.unwrap().log_ids.last(), Some(&position(2, 15)), "seed {seed}");
    }
}

#[tokio::test]
async fn the_entries_that_are_kept_after_a_snapshot_are_limited_in_bytes() {
    let mut log = LogStore::default();
    let entry = |index| EntryOf::<Types> {
        log_id: convert::log_id(Position { term: 1, index }),
        payload: EntryPayload::Normal(crate::payload::Payload::copy_of(&[0; 100])),
    };
    log.blocking_append((0..20).map(entry)).await.unwrap();
    assert_eq!(log.excess(10, 4, 500), None, "the library removes older entries");
    assert_eq!(log.excess(15, 10, 399), Some(12));
    assert_eq!(log.excess(15, 10, 399), None, "once for each snapshot");
}
