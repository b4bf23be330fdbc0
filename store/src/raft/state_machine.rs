//! Applies committed entries to the shard's machine, and creates and installs its snapshots.
//!
//! The library calls `apply` from one task, so one writer applies entries in order. Snapshots are
//! taken in between ([`super::snapshots`]). No snapshot is installed while another one is taken. A
//! durable replica's snapshot is on the disk before the library learns of it. Without room on the
//! disk the snapshot is postponed. If a machine panics, its state is unreliable: the replica stops
//! and reports an error.
//!
//! **Invariant:** Nothing long runs on the store's runtime thread, because heartbeats must
//! continue. Snapshots are taken and installed on other threads. An installation may take a second.

use super::convert::{self, StoredGroup};
use super::replica_reads::ReplicaReads;
use super::shard_time::ShardTime;
use super::snapshots::{Applied, Content, SnapshotInProgress, Source};
use super::{Replica, Types};
use crate::consensus::{Compaction, LOGGED_BYTES};
use crate::disk::{DiskSnapshots, SnapshotHead};
use crate::flow::FlowMachine;
use crate::flow::machine::{Machine, Reply};
use crate::flow::move_steps::{LargeTakenOut, TakeOut, TakenOut};
use crate::flow::upkeep::{Upkeep, UpkeepClock};
use crate::host::clock::boot_now;
use crate::host::lock::lock;
use crate::host::world::compute;
use crate::net::messages::Position;
use crate::types::{LogIndex, Term};
use futures::{Stream, StreamExt};
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

/// Applies an entry, and turns a panic into an error. The library does not notice the end of its
/// task, and the replica would otherwise appear to be alive.
fn apply(
    machine: &mut dyn Machine,
    index: LogIndex,
    term: Term,
    payload: &[u8],
) -> Result<Reply, io::Error> {
    let applied = catch_unwind(AssertUnwindSafe(|| {
        machine.enter(index, term);
        machine.apply(index, payload)
    }));
    applied.map_err(|_| io::Error::other(format!("the shard's machine failed at entry {index}")))
}

/// The shard's machine as the library uses it.
pub(crate) struct StateMachine {
    source: Source,
    current: Current,
    disk: Option<DiskSnapshots>,
    time: Arc<ShardTime>,
    reads: Option<Arc<ReplicaReads>>,
}

/// The newest snapshot.
type Current = Arc<Mutex<Option<SnapshotOf<Types, Content>>>>;

impl StateMachine {
    pub(crate) fn new(machine: Box<dyn Machine>, time: Arc<ShardTime>) -> Self {
        let group = StoredGroup::default();
        let applied = Applied { machine, last: None, group, logged: 0, snapshot: 0 };
        let applied = Arc::new(Mutex::new(applied));
        let (turn, taking, installing) = Default::default();
        let source = Source { applied, turn, taking, installing };
        Self { source, current: Arc::default(), disk: None, time, reads: None }
    }

    /// Adds the steps for reads at followers.
    pub(super) fn with_reads(self, reads: Option<Arc<ReplicaReads>>) -> Self {
        Self { reads, ..self }
    }

    /// Returns access to the machine for periodic work.
    pub(crate) fn handle(&self) -> MachineHandle {
        MachineHandle { source: self.source.clone() }
    }

    /// Returns a machine with its snapshots on disk, starting with the newest one. `None` means
    /// that the snapshot contains an invalid group.
    pub(crate) fn on_disk(
        machine: Box<dyn Machine>,
        time: Arc<ShardTime>,
        disk: DiskSnapshots,
        newest: Option<(SnapshotHead, Vec<u8>)>,
    ) -> Option<Self> {
        let newest = match newest {
            None => None,
            Some((head, bytes)) => {
                let group = convert::group(&head.members)?;
                let meta = SnapshotMetaOf::<Types> {
                    last_log_id: head.last_log.map(convert::log_id),
                    last_membership: StoredGroup::new(head.members_at.map(convert::log_id), group),
                };
                Some(SnapshotOf::<Types, _> { meta, snapshot: Content::InMemory(Arc::new(bytes)) })
            }
        };
        let current = Arc::new(Mutex::new(newest));
        Some(Self { current, disk: Some(disk), ..Self::new(machine, time) })
    }
}

/// Access to the machine between two entries.
pub(crate) struct MachineHandle {
    pub(super) source: Source,
}

impl MachineHandle {
    /// Runs [`Machine::upkeep`]. Returns `false` if the machine was busy.
    pub(crate) fn upkeep(&self, clock: &UpkeepClock, work: &mut Upkeep) -> bool {
        match self.source.applied.try_lock() {
            Ok(mut applied) => applied.machine.upkeep(clock, work),
            // The machine has panicked. This was reported, and the replica stops.
            Err(_) => return false,
        }
        true
    }

    /// Returns whether a snapshot is due, and restarts the count of logged bytes if so.
    pub(crate) fn take_due(&self, compaction: &Compaction) -> bool {
        let Ok(mut applied) = self.source.applied.try_lock() else { return false };
        let is_due = compaction.is_due(applied.logged, applied.snapshot);
        if is_due {
            applied.logged = 0;
        }
        is_due
    }

    /// Runs `inspect` on the machine between two entries. This runs on another thread, because it
    /// may take long, and commits wait meanwhile. Returns `None` if the machine has stopped.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&dyn Machine) -> T + Send + 'static,
    ) -> Option<(LogIndex, T)> {
        let applied = self.source.applied.clone();
        let turn = self.source.turn.clone();
        let turn = turn.lock_owned().await;
        let looked = compute(async move {
            let _turn = turn;
            let applied = applied.lock().ok()?;
            let index = applied.last.map_or(0, |last| last.index);
            Some((LogIndex(index), inspect(applied.machine.as_ref())))
        });
        looked.await.ok()?
    }

    /// Runs several [`Machine::take_out`] requests between the same two entries. This runs on
    /// another thread, because the machine may be locked for a snapshot. Each request is short, so
    /// `turn` is not locked: entries would wait for the thread to start. Returns `None` if the
    /// machine has stopped.
    pub(crate) async fn take_out<const N: usize>(
        &self,
        asks: [TakeOut; N],
    ) -> Option<[TakenOut; N]> {
        let applied = self.source.applied.clone();
        let taken = compute(async move {
            let mut applied = applied.lock().ok()?;
            Some(asks.map(|ask| applied.machine.take_out(ask)))
        });
        taken.await.ok()?
    }
}

impl Replica {
    /// Reads in the flow machine between two entries, on the caller's thread. `read` must be short.
    /// Returns `None` for another machine, or one that has stopped or installs a snapshot.
    pub(crate) async fn read_flows<T>(&self, read: impl FnOnce(&FlowMachine) -> T) -> Option<T> {
        let source = &self.machine.source;
        drop(source.installing.try_lock().ok()?);
        let _turn = source.turn.lock().await;
        source.applied.lock().ok()?.machine.flows().map(read)
    }

    /// Runs [`Machine::take_out_large`] between two entries.
    pub(crate) async fn take_out_large(&self) -> LargeTakenOut {
        let source = &self.machine.source;
        let _turn = source.turn.lock().await;
        source.applied.lock().map_or(LargeTakenOut::Lost, |mut it| it.machine.take_out_large())
    }
}

fn head(meta: &SnapshotMetaOf<Types>) -> SnapshotHead {
    SnapshotHead {
        last_log: meta.last_log_id.as_ref().map(convert::position),
        members_at: meta.last_membership.log_id().as_ref().map(convert::position),
        members: convert::members(meta.last_membership.membership()),
    }
}

/// Creates a snapshot for the library.
pub(crate) struct Builder {
    meta: SnapshotMetaOf<Types>,
    /// The snapshot that is being written to the disk; `None` without a disk.
    begun: Option<(SnapshotInProgress, DiskSnapshots)>,
    source: Source,
    current: Current,
}

impl Builder {
    /// Reserves memory and disk room for the snapshot. Returns the reason if there is not enough.
    async fn make_room(&mut self) -> Result<(), String> {
        let Some((begun, disk)) = &mut self.begun else { return Ok(()) };
        begun.make_room().map_err(|error| error.to_string())?;
        match disk.reserve(begun.bytes()).await {
            Ok(true) => Ok(()),
            Ok(false) => Err("there is no room for it on the disk".into()),
            Err(error) => Err(format!("its file cannot be created: {error}")),
        }
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Content;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Content>, io::Error> {
        if let Some((begun, disk)) = self.begun.take() {
            let (meta, bytes) = begun.take().await?;
            disk.save(head(&meta), Arc::new(bytes)).await?;
        }
        let snapshot = Content::Deferred(self.source.clone());
        let made = SnapshotOf::<Types, _> { meta: self.meta.clone(), snapshot };
        *lock(&self.current) = Some(made.clone());
        Ok(made)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Content;
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>), io::Error> {
        let applied = lock(&self.source.applied);
        Ok((applied.last, applied.group.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let position = convert::position(&entry.log_id);
            if let Some(reads) = &self.reads {
                let payload = match &entry.payload {
                    EntryPayload::Normal(payload) => Some(&payload.0[..]),
                    _ => None,
                };
                reads.before_applying(LogIndex(position.index), payload).await;
            }
            let reply = {
                let _turn = self.source.turn.lock().await;
                let mut applied = lock(&self.source.applied);
                applied.last = Some(entry.log_id);
                match entry.payload {
                    EntryPayload::Blank => Reply::None,
                    EntryPayload::Normal(payload) => {
                        let term = Term(**entry.log_id.committed_leader_id());
                        let index = LogIndex(entry.log_id.index);
                        applied.logged += LOGGED_BYTES + payload.0.len() as u64;
                        let reply = apply(applied.machine.as_mut(), index, term, &payload.0)?;
                        self.time.applied(applied.machine.time_ms(), boot_now());
                        reply
                    }
                    EntryPayload::Membership(group) => {
                        applied.group = StoredGroup::new(Some(entry.log_id), group);
                        Reply::None
                    }
                }
            };
            self.reads.iter().for_each(|reads| reads.after_applying(position));
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let source = self.source.clone();
        let current = self.current.clone();
        let Some(disk) = self.disk.clone() else {
            return Builder { meta: source.defer().await, begun: None, source, current };
        };
        let taking = source.taking.clone().lock_owned().await;
        let begun = source.begin(taking).await;
        lock(&source.applied).reset_logged_bytes(begun.bytes());
        Builder { meta: begun.meta.clone(), begun: Some((begun, disk)), source, current }
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if !force && self.disk.is_some() && self.source.taking.try_lock().is_err() {
            // Waiting here would delay entries until the other snapshot is complete.
            tracing::debug!("a snapshot is postponed: another one is being taken");
            return None;
        }
        let mut builder = self.get_snapshot_builder().await;
        match builder.make_room().await {
            Ok(()) => Some(builder),
            Err(_) if force => Some(builder),
            Err(why) => {
                tracing::warn!(why, "a snapshot is postponed");
                if let Some((begun, _)) = builder.begun {
                    begun.give_up().await;
                }
                None
            }
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: Content,
    ) -> Result<(), io::Error> {
        let (meta, bytes) = snapshot.take(meta).await?;
        let _taking = self.source.taking.lock().await;
        if let Some(reads) = &self.reads {
            reads.before_installing().await;
        }
        let at_hand = lock(&self.current).as_ref().is_some_and(|at_hand| at_hand.meta == meta);
        let applied = self.source.applied.clone();
        let time = self.time.clone();
        let of = meta.clone();
        let content = bytes.clone();
        let installing = self.source.installing.clone().lock_owned().await;
        let turn = self.source.turn.clone().lock_owned().await;
        let installed = compute(async move {
            let _held = (turn, installing);
            let mut applied = lock(&applied);
            applied.machine.install(&content).map_err(io::Error::other)?;
            applied.reset_logged_bytes(content.len());
            time.installed(applied.machine.time_ms());
            (applied.last, applied.group) = (of.last_log_id, of.last_membership);
            Ok::<_, io::Error>(())
        });
        installed.await??;
        let last =
            meta.last_log_id.as_ref().map_or(Position { term: 0, index: 0 }, convert::position);
        self.reads.iter().for_each(|reads| reads.after_applying(last));
        if let Some(disk) = self.disk.as_ref().filter(|_| !at_hand) {
            disk.save(head(&meta), bytes).await?;
        }
        let snapshot = Content::Deferred(self.source.clone());
        *lock(&self.current) = Some(SnapshotOf::<Types, _> { meta, snapshot });
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, Content>>, io::Error> {
        Ok(lock(&self.current).clone())
    }
}
