//! Creates a replica's snapshots from its machine.
//!
//! **Invariant:** A snapshot is the machine's state at one log index, and commits do not wait for
//! it. It starts between two entries. Another thread then reads it in pieces between later entries.
//! Test: `a_machine_agrees_with_the_model_and_with_its_replicas`.
//!
//! The library requires a snapshot before it removes log entries. Only members that are too far
//! behind for the log need its contents, which is rare. So no replica keeps a snapshot in memory:
//! the library gets a *deferred* snapshot, and the contents are read when a member needs them. They
//! may be newer than the deferred snapshot says. A durable replica's snapshot on disk serves its
//! own restart.

use super::convert::{self, StoredGroup};
use super::library_config::KEEP_LOGS;
use super::{Replica, Types};
use crate::flow::machine::{Machine, SnapshotBegun};
use crate::host::lock::lock;
use crate::host::world::compute;
use crate::net::messages::{Ballot, Members, Position};
use crate::types::LogIndex;
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf};
use openraft::async_runtime::watch::WatchReceiver;
use std::io;
use std::sync::{Arc, Mutex};

/// Most bytes of the log entries that are kept after a snapshot.
const KEEP_BYTES: usize = 64 << 20;

/// A machine, and the last entry that it has applied.
pub(super) struct Applied {
    pub(super) machine: Box<dyn Machine>,
    pub(super) last: Option<LogIdOf<Types>>,
    pub(super) group: StoredGroup,
    /// Bytes logged since the last snapshot.
    pub(super) logged: u64,
    /// Bytes of the last snapshot.
    pub(super) snapshot: u64,
}

impl Applied {
    fn meta(&self) -> SnapshotMetaOf<Types> {
        SnapshotMetaOf::<Types> { last_log_id: self.last, last_membership: self.group.clone() }
    }

    /// Records a snapshot of this size, and restarts the count of logged bytes.
    pub(super) const fn reset_logged_bytes(&mut self, bytes: usize) {
        (self.logged, self.snapshot) = (0, bytes as u64);
    }
}

pub(super) type Turn = Arc<tokio::sync::Mutex<()>>;

/// Access to the machine for taking snapshots.
#[derive(Clone)]
pub(crate) struct Source {
    /// Locked by the task that applies entries, or on its behalf. Periodic work locks it for short
    /// steps and never waits for it.
    pub(super) applied: Arc<Mutex<Applied>>,
    /// Locked before `applied` by every long operation, so that the task that applies entries never
    /// blocks its thread.
    pub(super) turn: Turn,
    /// Locked while a snapshot is taken or installed.
    pub(super) taking: Turn,
    /// Locked while a snapshot is installed, for readers that can ask another replica.
    pub(super) installing: Turn,
}

/// The contents of a snapshot.
#[derive(Clone)]
pub(crate) enum Content {
    /// Contents in memory.
    InMemory(Arc<Vec<u8>>),
    /// A deferred snapshot: the contents are read from the machine when they are needed.
    Deferred(Source),
}

impl Content {
    /// Returns the contents with their description. They may be newer than `meta`.
    pub(super) async fn take(
        &self,
        meta: &SnapshotMetaOf<Types>,
    ) -> Result<(SnapshotMetaOf<Types>, Arc<Vec<u8>>), io::Error> {
        let (taken, bytes) = match self {
            Self::InMemory(bytes) => return Ok((meta.clone(), bytes.clone())),
            Self::Deferred(source) => source.begin_with_room().await?.take().await?,
        };
        assert!(taken.last_log_id >= meta.last_log_id, "no machine goes back");
        Ok((taken, Arc::new(bytes)))
    }
}

impl Source {
    /// Starts a snapshot between two entries.
    pub(super) async fn begin(&self, taking: SnapshotGuard) -> SnapshotInProgress {
        let _turn = self.turn.lock().await;
        let mut applied = lock(&self.applied);
        let (taken, left) = match applied.machine.begin_snapshot() {
            SnapshotBegun::Whole(snapshot) => (snapshot, 0),
            SnapshotBegun::InPieces(bytes) => (Vec::new(), bytes),
        };
        SnapshotInProgress { meta: applied.meta(), taken, left, source: self.clone(), taking }
    }

    /// Starts a snapshot, and allocates the memory for all of it.
    async fn begin_with_room(&self) -> Result<SnapshotInProgress, io::Error> {
        let taking = self.taking.clone().lock_owned().await;
        let mut begun = self.begin(taking).await;
        if let Err(error) = begun.make_room() {
            begun.give_up().await;
            return Err(error);
        }
        Ok(begun)
    }

    /// Returns the description of a deferred snapshot, and restarts the count of logged bytes.
    pub(super) async fn defer(&self) -> SnapshotMetaOf<Types> {
        let _turn = self.turn.lock().await;
        let mut applied = lock(&self.applied);
        let bytes = applied.machine.snapshot_bytes();
        applied.reset_logged_bytes(bytes);
        applied.meta()
    }
}

/// Held while a snapshot is taken.
pub(super) type SnapshotGuard = tokio::sync::OwnedMutexGuard<()>;

/// A snapshot that is being taken.
pub(super) struct SnapshotInProgress {
    pub(super) meta: SnapshotMetaOf<Types>,
    /// The bytes read so far.
    taken: Vec<u8>,
    /// Bytes still to be read.
    left: usize,
    source: Source,
    taking: SnapshotGuard,
}

impl SnapshotInProgress {
    /// Returns the size of the whole snapshot.
    pub(super) const fn bytes(&self) -> usize {
        self.taken.len() + self.left
    }

    /// Allocates memory for the remaining bytes.
    pub(super) fn make_room(&mut self) -> Result<(), io::Error> {
        self.taken.try_reserve_exact(self.left).map_err(io::Error::other)
    }

    /// Reads all pieces on another thread. The machine applies entries between them.
    pub(super) async fn take(self) -> Result<(SnapshotMetaOf<Types>, Vec<u8>), io::Error> {
        let Self { meta, mut taken, left, source, taking } = self;
        if left == 0 {
            return Ok((meta, taken));
        }
        let all = compute(async move {
            // Runs to the end even if the caller has gone: the next snapshot would otherwise get
            // these pieces.
            let _taking = taking;
            // Pieces go into a small buffer that is reused. Writing to new memory is slow, and
            // would keep the machine locked for longer.
            let mut piece = Vec::new();
            loop {
                let is_more = {
                    let _turn = source.turn.lock().await;
                    lock(&source.applied).machine.snapshot_piece(&mut piece)
                };
                taken.append(&mut piece);
                if !is_more {
                    return taken;
                }
                tokio::task::yield_now().await;
            }
        });
        Ok((meta, all.await?))
    }

    /// Cancels the snapshot.
    pub(super) async fn give_up(self) {
        let _turn = self.source.turn.lock().await;
        lock(&self.source.applied).machine.give_up_snapshot();
    }
}

/// The position of the first state of a group that starts with one.
const FIRST: Position = Position { term: 1, index: 0 };

impl Replica {
    /// Makes a snapshot if the log has become long enough. Removes kept entries that are too large
    /// together, because the library only counts them.
    pub(crate) async fn compact(&self) {
        // An error means that the group has stopped, which is reported elsewhere.
        if self.machine.take_due(&self.compaction) {
            let _ = self.raft.trigger().snapshot().await;
        }
        let snapshot = self.raft.data_metrics().borrow_watched().snapshot;
        let excess = snapshot.and_then(|last| self.log.excess(last.index, KEEP_LOGS, KEEP_BYTES));
        if let Some(upto) = excess {
            let _ = self.raft.trigger().purge_log(upto).await;
        }
    }

    /// Copies the machine's state between two log entries. Returns `None` if `is_current` does not
    /// hold right after that moment.
    pub(crate) async fn copy_state(
        &self,
        is_current: impl FnOnce() -> bool,
    ) -> Result<Option<(LogIndex, Vec<u8>)>, io::Error> {
        let begun = self.machine.source.begin_with_room().await?;
        if !is_current() {
            begun.give_up().await;
            return Ok(None);
        }
        let (meta, state) = begun.take().await?;
        Ok(Some((LogIndex(meta.last_log_id.map_or(0, |last| last.index)), state)))
    }

    /// Forms the group with this node as its only member, and with this first state.
    ///
    /// The group's log starts after a snapshot, like that of a member that was far behind. So later
    /// members get the state too.
    pub(crate) async fn start_from(&self, state: Vec<u8>) -> Result<(), String> {
        if self.last_log().is_some() {
            return Err("the group exists already".to_owned());
        }
        let me = vec![self.node.0];
        let members = Members { configs: vec![me.clone()], nodes: me };
        let group = convert::group(&members).ok_or("a voter is not a member")?;
        let at = Some(convert::log_id(FIRST));
        let meta = SnapshotMetaOf::<Types> {
            last_log_id: at,
            last_membership: StoredGroup::new(at, group),
        };
        let snapshot =
            SnapshotOf::<Types, _> { meta, snapshot: Content::InMemory(Arc::new(state)) };
        // A snapshot needs a leader that sends it. No node has this id, so the group elects this
        // node next.
        let sender = Ballot { term: FIRST.term, node: 0, committed: true };
        let installed = self.raft.install_full_snapshot(convert::vote(&sender), snapshot).await;
        installed.map(drop).map_err(|error| error.to_string())
    }
}
