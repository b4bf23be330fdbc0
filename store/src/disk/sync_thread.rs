//! The thread that writes and syncs a replica's log. It syncs all waiting records at once.
//!
//! Records that arrive during a sync are written together in the next one. So the disk syncs as
//! often as it can, and each entry waits for at most two syncs. The thread also reserves room
//! before it is needed, and detects when a full disk has room again.

#![expect(clippy::disallowed_methods, reason = "the edge: a thread, and blocking file work")]

use super::format::{Identity, Record};
use super::recovery::latest_run;
use super::snapshot_file::{SnapshotHead, SnapshotWriter};
use super::writer::{Recovered, WriteFailure, Writer};
use super::{
    Counts, DiskConfig, DiskError, DurableState, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, count,
};
use crate::host::files::{AnyFiles, Files, ReadFiles, is_full};
use crate::host::lock::lock;
use crate::host::world::{self, Next};
use crate::mutant::{self, Mutant};
use core::task::Waker;
use core::time::Duration;
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::{Notify, oneshot, watch};

/// Bytes of records that may wait in the queue. Above this limit, callers wait.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// Interval at which a full disk is checked for room.
const FULL_RETRY: Duration = Duration::from_millis(100);

/// Called when the records are on the disk, or when they never will be.
pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

struct Job {
    records: Vec<Record>,
    /// `None` if no caller waits for these records, so they need no immediate sync.
    done: Option<Done>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    bytes: usize,
    closing: bool,
    /// The error, if the disk failed.
    failed: Option<String>,
    ended: bool,
}

struct Shared {
    queue: Mutex<Queue>,
    /// Signals that jobs were taken or that the thread has ended.
    taken: Notify,
    full: watch::Sender<bool>,
    counts: Counts,
    identity: Identity,
    /// The state at the last sync.
    durable_state: Mutex<DurableState>,
}

/// The log of one replica. Clones refer to the same log.
#[derive(Clone)]
pub(crate) struct DiskLog {
    shared: Arc<Shared>,
    /// Wakes the log's thread.
    thread: Waker,
}

/// The snapshots of one replica. Clones refer to the same snapshots.
#[derive(Clone)]
pub(crate) struct DiskSnapshots {
    /// `None` after the directory was released.
    writer: Arc<Mutex<Option<SnapshotWriter<AnyFiles>>>>,
    counts: Counts,
    closed: Arc<AtomicBool>,
}

/// The log and the snapshots of a replica, and their contents at the start.
pub(crate) struct Opened {
    pub(crate) log: DiskLog,
    pub(crate) snapshots: DiskSnapshots,
    pub(crate) recovered: Recovered,
}

/// Opens a replica's directory, reads its files, and starts its thread.
pub(crate) fn open(
    config: &DiskConfig,
    identity: Identity,
    counts: &Counts,
) -> Result<Opened, DiskError> {
    let DiskConfig { must_exist, segment_bytes, .. } = *config;
    if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment_bytes) {
        return Err(DiskError::SegmentBytes(segment_bytes));
    }
    let path = config.shard_directory(identity.shard);
    if must_exist && !world::has_replica(&path) {
        return Err(DiskError::Lost(path));
    }
    let Some([mut directory, snapshots]) = world::directory(&path)? else {
        return Err(DiskError::InUse(path));
    };
    if must_exist && latest_run(&directory.list()?).is_empty() {
        return Err(DiskError::Lost(path));
    }
    open_in([directory, snapshots], identity, segment_bytes, counts)
}

/// Creates the log of a further shard of a node that keeps its identity. An existing log stays as
/// it is.
///
/// # Errors
/// If the log cannot be written, or belongs to another node.
pub fn create_log(config: &DiskConfig, identity: Identity) -> Result<(), DiskError> {
    let path = config.shard_directory(identity.shard);
    let Some([log, _]) = world::directory(&path)? else { return Err(DiskError::InUse(path)) };
    Writer::open(log, identity, config.segment_bytes).map(drop)
}

/// Opens a directory that this process has locked, with one handle for the log and one for the
/// snapshots.
pub(crate) fn open_in(
    [log, snapshots]: [AnyFiles; 2],
    identity: Identity,
    segment_bytes: u64,
    counts: &Counts,
) -> Result<Opened, DiskError> {
    let (writer, recovered) = Writer::open(log, identity, segment_bytes)?;
    if recovered.torn > 0 {
        let shard = identity.shard;
        let bytes = recovered.torn;
        tracing::info!(%shard, bytes, "removed an incomplete record");
    }
    let writing = SnapshotWriter::new(snapshots, identity, recovered.snapshot_number);
    let durable_state =
        DurableState::of(&recovered.state, recovered.snapshot.as_ref().map(|(head, _)| head));
    let log = start_thread(writer, durable_state, identity, counts)?;
    let snapshots = DiskSnapshots {
        writer: Arc::new(Mutex::new(Some(writing))),
        counts: counts.clone(),
        closed: Arc::default(),
    };
    Ok(Opened { log, snapshots, recovered })
}

/// Starts the thread of a log.
fn start_thread<F: Files>(
    writer: Writer<F>,
    durable_state: DurableState,
    identity: Identity,
    counts: &Counts,
) -> io::Result<DiskLog> {
    let running = LogThread::new(writer, durable_state, identity, counts);
    let shared = running.shared.clone();
    let mut running = Some(running);
    let name = format!("log-{}", identity.shard.0);
    let turn = move || {
        let turned = running.as_mut().map_or(Ok(Next::End), LogThread::turn);
        if let Ok(next @ (Next::Turn | Next::Wait(_))) = turned {
            return next;
        }
        if let Some(running) = running.take() {
            running.end(turned.err());
        }
        Next::End
    };
    let thread = world::repeat(name, Box::new(turn))?;
    Ok(DiskLog { shared, thread })
}

fn queued_bytes(records: &[Record]) -> usize {
    let weigh = |record: &Record| match record {
        Record::Entry(super::Entry { body: super::Body::Payload(bytes), .. }) => 64 + bytes.len(),
        _ => 64,
    };
    records.iter().map(weigh).sum()
}

fn failure(why: &str) -> io::Error {
    io::Error::other(format!("the log's disk has failed ({why}): the replica has stopped"))
}

impl DiskLog {
    /// Waits until the queue has room.
    pub(crate) async fn room(&self) -> io::Result<()> {
        loop {
            let taken = self.shared.taken.notified();
            {
                let queue = lock(&self.shared.queue);
                if let Some(why) = &queue.failed {
                    return Err(failure(why));
                }
                if queue.bytes < QUEUE_BYTES_MAX {
                    return Ok(());
                }
            }
            taken.await;
        }
    }

    /// Queues records. `done` is called from another thread once the records are on the disk.
    pub(crate) fn put(&self, records: Vec<Record>, done: Option<Done>) {
        let mut queue = lock(&self.shared.queue);
        let refusal = match (&queue.failed, queue.closing) {
            (Some(why), _) => Some(failure(why)),
            (None, true) => Some(io::Error::other("the log has been closed")),
            (None, false) => None,
        };
        if let Some(refusal) = refusal {
            drop(queue);
            if let Some(done) = done {
                done(Err(refusal));
            }
            return;
        }
        queue.bytes += queued_bytes(&records);
        queue.jobs.push_back(Job { records, done });
        drop(queue);
        self.thread.wake_by_ref();
    }

    /// Queues records and waits until they are on the disk.
    pub(crate) async fn put_and_wait(&self, records: Vec<Record>) -> io::Result<()> {
        let (done, synced) = oneshot::channel();
        self.put(records, Some(Box::new(move |result| drop(done.send(result)))));
        synced.await.unwrap_or_else(|_| Err(io::Error::other("the log's thread has ended")))
    }

    /// Returns the vote and the log end of the last sync.
    pub(crate) fn durable_state(&self) -> DurableState {
        *lock(&self.shared.durable_state)
    }

    /// Returns whether the disk has no room for new entries.
    pub(crate) fn is_full(&self) -> bool {
        *self.shared.full.borrow()
    }

    /// Counts a request that was refused because the disk is full.
    pub(crate) fn count_refused(&self) {
        count(&self.shared.counts.refused_full);
    }

    /// Returns a receiver that follows [`DiskLog::is_full`].
    pub(crate) fn watch_full(&self) -> watch::Receiver<bool> {
        self.shared.full.subscribe()
    }

    /// Writes the queued records and ends the thread. When this returns, the directory is released.
    pub(crate) async fn close(&self) {
        lock(&self.shared.queue).closing = true;
        self.thread.wake_by_ref();
        loop {
            let taken = self.shared.taken.notified();
            if lock(&self.shared.queue).ended {
                return;
            }
            taken.await;
        }
    }
}

impl DiskSnapshots {
    /// Reserves room for a snapshot. Returns `false`, and counts it, if the disk has too little.
    pub(crate) async fn reserve(&self, bytes: usize) -> io::Result<bool> {
        let there = self.run_in_background(move |writer| writer.reserve(bytes)).await?;
        if !there {
            count(&self.counts.snapshots_put_off);
        }
        Ok(there)
    }

    /// Saves a snapshot as the newest one. Waits for room if the disk is full.
    pub(crate) async fn save(&self, head: SnapshotHead, content: Arc<Vec<u8>>) -> io::Result<()> {
        let head = Arc::new(head);
        loop {
            let head = head.clone();
            let content = content.clone();
            let saved = self.run_in_background(move |writer| writer.save(&head, &content)).await;
            match saved {
                Err(error) if is_full(&error) && !self.closed.load(Ordering::SeqCst) => {
                    count(&self.counts.snapshots_put_off);
                    tokio::time::sleep(FULL_RETRY).await;
                }
                other => return other,
            }
        }
    }

    /// Ends all waiting for room.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
    }

    /// Releases the directory after the current write.
    pub(crate) async fn release(&self) {
        let writer = self.writer.clone();
        let released = world::compute(async move { drop(lock(&writer).take()) });
        if let Err(error) = released.await {
            tracing::error!(%error, "the snapshot writer did not end normally");
        }
    }

    async fn run_in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut SnapshotWriter<AnyFiles>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let writer = self.writer.clone();
        let done = world::compute(async move {
            match &mut *lock(&writer) {
                Some(writer) => work(writer),
                None => Err(io::Error::other("the snapshots have been closed")),
            }
        });
        done.await?
    }
}

/// The state of the log's thread.
struct LogThread<F> {
    shared: Arc<Shared>,
    writer: Writer<F>,
    /// Records that were taken from the queue but not written, because the disk is full.
    records: VecDeque<Record>,
    /// Callbacks for the next sync.
    waiting: VecDeque<Done>,
    /// Whether records were written that a caller waits for.
    is_written: bool,
    closing: bool,
}

impl<F: Files> LogThread<F> {
    fn new(
        writer: Writer<F>,
        durable_state: DurableState,
        identity: Identity,
        counts: &Counts,
    ) -> Self {
        let shared = Arc::new(Shared {
            queue: Mutex::default(),
            taken: Notify::new(),
            full: watch::Sender::new(false),
            counts: counts.clone(),
            identity,
            durable_state: Mutex::new(durable_state),
        });
        Self {
            shared,
            writer,
            records: VecDeque::new(),
            waiting: VecDeque::new(),
            is_written: false,
            closing: false,
        }
    }

    /// Ends the log. Notifies all waiting callers, with the reason if the disk failed.
    fn end(mut self, failed: Option<io::Error>) {
        let failed = failed.map(|error| {
            let shard = self.shared.identity.shard;
            tracing::error!(%shard, %error, "the disk failed: this replica stops");
            count(&self.shared.counts.failures);
            error.to_string()
        });
        let jobs = {
            let mut queue = lock(&self.shared.queue);
            queue.closing = true;
            queue.bytes = 0;
            queue.failed = failed.clone();
            core::mem::take(&mut queue.jobs)
        };
        let why = failed.unwrap_or_else(|| "it was closed".to_owned());
        for done in self.waiting.drain(..).chain(jobs.into_iter().filter_map(|job| job.done)) {
            done(Err(failure(&why)));
        }
        let Self { shared, writer, .. } = self;
        // Dropping the writer releases the directory's lock.
        drop(writer);
        lock(&shared.queue).ended = true;
        shared.taken.notify_waiters();
    }

    /// Syncs the written records, or writes the queued ones.
    fn turn(&mut self) -> io::Result<Next> {
        if self.is_written {
            self.is_written = false;
            match self.writer.sync() {
                Err(_) if mutant::is(Mutant::SwallowsSyncError) => {}
                synced => synced?,
            }
            *lock(&self.shared.durable_state) = self.writer.durable_state();
            count(&self.shared.counts.syncs);
            self.waiting.drain(..).for_each(|done| done(Ok(())));
            return Ok(if self.closing { Next::End } else { Next::Turn });
        }
        let has_spare = self.maintain_segments()?;
        self.closing = self.take();
        match self.writer.write(&mut self.records) {
            // Only after a write: a disk may have room for a file and still refuse writes to it.
            Ok(()) => self.set_full(!has_spare),
            Err(WriteFailure::Broken(error)) => return Err(error),
            Err(WriteFailure::Full) => {
                self.set_full(true);
                return Ok(if self.closing { Next::End } else { Next::Wait(Some(FULL_RETRY)) });
            }
        }
        if self.closing {
            // Marks a normal end. Recovery works without this record too.
            let mut last = VecDeque::from([Record::Closed]);
            if let Err(WriteFailure::Broken(error)) = self.writer.write(&mut last) {
                return Err(error);
            }
        }
        if mutant::is(Mutant::AnswersBeforeSync) {
            self.waiting.drain(..).for_each(|done| done(Ok(())));
        }
        self.is_written = !self.waiting.is_empty() || self.closing;
        let again = self.writer.lacks_spare().then_some(FULL_RETRY);
        Ok(if self.is_written { Next::Turn } else { Next::Wait(again) })
    }

    /// Takes all queued jobs. Returns whether the log is closing. If records are left over from a
    /// full disk, they are written first and no jobs are taken.
    fn take(&mut self) -> bool {
        let mut queue = lock(&self.shared.queue);
        if !self.records.is_empty() {
            return queue.closing;
        }
        for job in queue.jobs.drain(..) {
            self.records.extend(job.records);
            self.waiting.extend(job.done);
        }
        queue.bytes = 0;
        let closing = queue.closing;
        drop(queue);
        self.shared.taken.notify_waiters();
        closing
    }

    /// Removes old segments and creates a spare one. Returns whether there was room for it.
    fn maintain_segments(&mut self) -> io::Result<bool> {
        self.writer.remove_old()?;
        self.writer.make_spare()
    }

    fn set_full(&self, full: bool) {
        let changed =
            self.shared.full.send_if_modified(|was| core::mem::replace(was, full) != full);
        if !changed {
            return;
        }
        let shard = self.shared.identity.shard;
        let counts = &self.shared.counts;
        if full {
            count(&counts.became_full);
            tracing::warn!(%shard, "the disk is full: writes are refused until there is room");
        } else {
            count(&counts.healed);
            tracing::info!(%shard, "the disk has room again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::model_disk::ModelDisk;
    use crate::disk::tests::{IDENTITY, entry};

    fn log(disk: &ModelDisk, counts: &Counts) -> DiskLog {
        let (writer, _) = Writer::open(disk.clone(), IDENTITY, 4096).unwrap();
        start_thread(writer, DurableState::default(), IDENTITY, counts).unwrap()
    }

    #[tokio::test]
    async fn a_failed_sync_stops_the_log_and_is_never_retried() {
        let disk = ModelDisk::new(1);
        let counts = Counts::default();
        let log = log(&disk, &counts);
        log.put_and_wait(vec![entry(1, 0, 10)]).await.unwrap();
        disk.lock().sync_failures = 100;
        let failed = log.put_and_wait(vec![entry(1, 1, 10)]).await.unwrap_err();
        assert!(failed.to_string().contains("has failed"), "{failed}");
        // The disk would report success for this entry without having written it.
        disk.lock().sync_failures = 0;
        assert!(log.put_and_wait(vec![entry(1, 2, 10)]).await.is_err());
        assert!(log.room().await.is_err());
        assert_eq!(counts.failures.load(Ordering::Relaxed), 1);
        assert_eq!(counts.syncs.load(Ordering::Relaxed), 1);
        log.close().await;
    }

    #[tokio::test]
    async fn records_that_wait_for_room_are_written_once_there_is_some() {
        let disk = ModelDisk::new(1);
        let counts = Counts::default();
        disk.lock().room = 3 * 4096;
        let log = log(&disk, &counts);
        let mut index = 0;
        while !log.is_full() {
            log.put_and_wait(vec![entry(1, index, 500)]).await.unwrap();
            index += 1;
        }
        // These records exceed the last segment: they wait, and none is lost.
        let more: Vec<Record> = (index..index + 20).map(|index| entry(1, index, 500)).collect();
        let waiting = tokio::spawn({
            let log = log.clone();
            async move { log.put_and_wait(more).await }
        });
        let mut full = log.watch_full();
        disk.lock().room = 1 << 20;
        full.wait_for(|full| !full).await.unwrap();
        waiting.await.unwrap().unwrap();
        assert_eq!(counts.healed.load(Ordering::Relaxed), 1);
        log.close().await;
        let (_, found) = Writer::open(disk, IDENTITY, 4096).unwrap();
        assert_eq!(found.entries.len() as u64, index + 20);
    }

    #[test]
    fn a_disk_that_reserves_files_but_refuses_writes_is_reported_full_once() {
        let disk = ModelDisk::new(1);
        let counts = Counts::default();
        disk.lock().reserves = false;
        let (writer, _) = Writer::open(disk.clone(), IDENTITY, 4096).unwrap();
        let mut running = LogThread::new(writer, DurableState::default(), IDENTITY, &counts);
        disk.lock().room = 0;
        let job = Job { records: vec![entry(1, 0, 500)], done: None };
        lock(&running.shared.queue).jobs.push_back(job);
        for _ in 0..3 {
            assert!(matches!(running.turn(), Ok(Next::Wait(Some(_)))));
        }
        assert!(*running.shared.full.borrow());
        assert_eq!(counts.became_full.load(Ordering::Relaxed), 1);
        disk.lock().room = 1 << 20;
        assert!(running.turn().is_ok());
        assert!(!*running.shared.full.borrow());
        assert_eq!(counts.healed.load(Ordering::Relaxed), 1);
    }

    #[tokio::test]
    async fn callers_that_wait_on_a_full_log_are_notified_when_it_closes() {
        let disk = ModelDisk::new(1);
        let counts = Counts::default();
        disk.lock().room = 2 * 4096;
        let log = log(&disk, &counts);
        let more: Vec<Record> = (0..40).map(|index| entry(1, index, 500)).collect();
        let waiting = log.put_and_wait(more);
        let close = async {
            log.watch_full().wait_for(|full| *full).await.unwrap();
            log.close().await;
        };
        let (told, ()) = futures::future::join(waiting, close).await;
        assert!(told.is_err());
        assert_eq!(counts.failures.load(Ordering::Relaxed), 0);
    }
}
