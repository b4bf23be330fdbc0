//! A simulated host: runs one process of the cluster on its own runtime, with its own clocks.
//!
//! The runtime has one thread, and its time moves only when the simulation advances it. A process
//! runs until it has nothing left to do at that moment; then others run. So everything between two
//! waits happens at once, unless the process is *held up*: any read of the clock may be preceded by
//! a delay of any length, as for a real process.
//!
//! This module decides nothing about faults: its random generator does.

use crate::dice::{Dice, mix};
use crate::log;
use crate::world::faults::{HoldUps, draw_ns};
use crate::world::network::{HostId, Network};
use core::cell::{Cell, RefCell};
use core::net::SocketAddr;
use core::pin::pin;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use nearstate_store::disk::model_disk::ModelDisk;
use nearstate_store::host::files::{AnyFiles, ReadFiles as _};
use nearstate_store::host::world::{self, Stream, World};
use nearstate_store::{ClusterKey, Time};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::task::Wake;
use tokio::runtime::Runtime;

/// Start value and drift of a host's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockRate {
    /// Clock value at the start of the simulation.
    pub(crate) origin: Time,
    /// Drift in parts per million; negative: the clock is slow.
    pub(crate) drift_ppm: i64,
}

impl ClockRate {
    /// Converts true time to the host's clock.
    pub(crate) fn shows(self, truth: Time) -> Time {
        let elapsed = i128::from(truth.0);
        let shown = elapsed + elapsed * i128::from(self.drift_ppm) / 1_000_000;
        self.origin.plus_ns(shown as u64)
    }
}

/// The parts of a host that outlive its processes.
#[derive(Clone, Debug)]
pub(crate) struct Hardware {
    pub(crate) rate: ClockRate,
    pub(crate) disk: Disk,
    /// Contents of the key file.
    pub(crate) key: Option<ClusterKey>,
    /// Whether the host has release 0.1.0.
    pub(crate) is_old: bool,
}

/// Mount point of the file system in memory, which is empty after a power loss.
pub(crate) const MEMORY: &str = "/dev/shm";

type Directories = BTreeMap<PathBuf, ModelDisk>;

#[derive(Debug)]
struct Storage {
    dice: Dice,
    directories: Directories,
    /// The last complete backup of all directories on disk, and the next backup, which is in
    /// progress.
    copies: [Directories; 2],
    /// Completion time of the last backup.
    copied: Time,
    /// Number of boots.
    boots: u64,
}

/// The file systems of a host: one model disk for each directory. Clones share the same disk.
#[derive(Clone, Debug)]
pub(crate) struct Disk(Rc<RefCell<Storage>>);

impl Disk {
    pub(crate) fn new(seed: u64) -> Self {
        let dice = Dice::new(seed);
        let directories = Directories::new();
        let copies = Default::default();
        let storage = Storage { dice, directories, copies, copied: Time(0), boots: 0 };
        Self(Rc::new(RefCell::new(storage)))
    }

    fn directory(&self, path: &Path, make: bool) -> Option<AnyFiles> {
        let Storage { dice, directories, .. } = &mut *self.0.borrow_mut();
        if make && !directories.contains_key(path) {
            directories.insert(path.to_owned(), ModelDisk::new(dice.word()));
        }
        directories.get(path).map(|disk| Box::new(disk.clone()) as AnyFiles)
    }

    /// Calls a closure for each directory.
    pub(crate) fn each(&self, work: impl FnMut(&ModelDisk)) {
        self.0.borrow().directories.values().for_each(work);
    }

    /// Simulates a power loss and a reboot.
    pub(crate) fn crash(&self) {
        self.0.borrow_mut().boots += 1;
        self.empty_memory();
        self.each(ModelDisk::crash);
    }

    /// Deletes all files in memory.
    pub(crate) fn empty_memory(&self) {
        self.0.borrow_mut().directories.retain(|path, _| !path.starts_with(MEMORY));
    }

    /// Continues a backup of the disk. It copies all missing directories, or only one, as tools do
    /// that copy files one by one during writes.
    pub(crate) fn back_up(&self, now: Time, all: bool) {
        let Storage { directories, copies: [copy, next], copied, .. } = &mut *self.0.borrow_mut();
        let is_missing = |path: &Path| !path.starts_with(MEMORY) && !next.contains_key(path);
        let missing = directories.iter().filter(|(path, _)| is_missing(path));
        let missing = missing.map(|(path, disk)| (path.clone(), disk.clone()));
        let mut missing: Vec<_> = missing.collect();
        if !all {
            missing.truncate(1);
        }
        if missing.is_empty() {
            // The backup is complete; the next one begins.
            (*copy, *copied) = (core::mem::take(next), now);
        }
        next.extend(missing.into_iter().map(|(path, disk)| (path, disk.copy())));
    }

    /// Returns whether a complete backup existed at that time.
    pub(crate) fn has_copy(&self, then: Time) -> bool {
        let Storage { copies: [copy, _], copied, .. } = &*self.0.borrow();
        !copy.is_empty() && *copied <= then
    }

    /// Replaces the contents of the disk with the last complete backup.
    pub(crate) fn restore(&self) {
        let Storage { directories, copies: [copy, _], .. } = &mut *self.0.borrow_mut();
        directories.retain(|path, _| path.starts_with(MEMORY));
        directories.extend(copy.iter().map(|(path, disk)| (path.clone(), disk.copy())));
    }

    /// See [`world::names`].
    fn names(&self, path: &Path) -> Option<Vec<String>> {
        let directories = &self.0.borrow().directories;
        let mut names = directories.get(path)?.clone().list().ok()?;
        let below = directories.keys().filter(|other| other.parent() == Some(path));
        let below = below.filter_map(|other| other.file_name()?.to_str());
        names.extend(below.map(str::to_owned));
        Some(names)
    }

    /// Removes a directory and everything below it, and returns both.
    fn take_directory(&self, path: &Path) -> Vec<(PathBuf, ModelDisk)> {
        let directories = &mut self.0.borrow_mut().directories;
        directories.extract_if(.., |other, _| other.starts_with(path)).collect()
    }

    fn rename_directory(&self, from: &Path, to: &Path) {
        for (path, disk) in self.take_directory(from) {
            let below = path.strip_prefix(from).expect("it is below");
            // `join` with an empty path would add a slash at the end.
            let path = if below == Path::new("") { to.to_owned() } else { to.join(below) };
            self.0.borrow_mut().directories.insert(path, disk);
        }
    }

    /// Flips a bit in each of the node's own directories. It leaves the parent directory with the
    /// cluster's marks intact: without a valid mark a node waits for its administrator.
    pub(crate) fn damage(&self) {
        let directories = &self.0.borrow().directories;
        let is_own =
            |path: &Path| !path.starts_with(MEMORY) && path.parent() != Some(Path::new("/"));
        let own = directories.iter().filter(|(path, _)| is_own(path));
        own.for_each(|(_, disk)| _ = disk.damage());
    }

    /// Deletes everything on the disk.
    pub(crate) fn wipe(&self) {
        self.0.borrow_mut().directories.clear();
    }
}

/// Shortest hold-up that is logged: half a lease.
const WORTH_TELLING_NS: u64 = 20_000_000;

/// The host as the store sees it.
pub(crate) struct Machine {
    id: HostId,
    rate: ClockRate,
    /// Network and disk; `None` once the process has ended.
    attached: RefCell<Option<(Network, Disk)>>,
    /// True time. It is ahead of the simulation's if the process was held up while it ran.
    now: Cell<Time>,
    background_tasks: RefCell<Vec<BackgroundTask>>,
    hold_ups: Cell<HoldUps>,
    dice: RefCell<Dice>,
}

impl Machine {
    /// Reads the host's clock, after a random hold-up.
    fn look(&self) -> Time {
        let HoldUps { one_of, longest_ns } = self.hold_ups.get();
        if one_of > 0 {
            let mut dice = self.dice.borrow_mut();
            if dice.below(one_of) == 0 {
                self.hold_up(draw_ns(&mut dice, 1_000..=longest_ns));
            }
        }
        self.rate.shows(self.now.get())
    }

    /// Advances the time while the process does nothing.
    fn hold_up(&self, ns: u64) {
        let before = self.rate.shows(self.now.get());
        self.move_to(self.now.get().plus_ns(ns));
        let passed = self.rate.shows(self.now.get()).since_ns(before);
        advance(Duration::from_nanos(passed));
        if ns >= WORTH_TELLING_NS {
            log::held_up(ns);
        }
    }

    fn move_to(&self, now: Time) {
        self.now.set(now);
        self.attached(|network, _| network.set_now(now));
        log::set_now(now);
    }

    fn attached<T>(&self, work: impl FnOnce(&Network, &Disk) -> T) -> T {
        let attached = self.attached.borrow();
        let (network, disk) = attached.as_ref().expect("the process has not ended");
        work(network, disk)
    }
}

/// Detaches network, disk and background tasks from the machine when its process ends.
struct Detach(&'static Machine);

impl Drop for Detach {
    fn drop(&mut self) {
        self.0.background_tasks.take();
        self.0.attached.take();
    }
}

/// Advances the runtime's clock immediately.
fn advance(by: Duration) {
    if tokio::runtime::Handle::try_current().is_ok() {
        // The first poll advances the clock. Later polls would only yield to other tasks.
        let _ = pin!(tokio::time::advance(by)).poll(&mut Context::from_waker(Waker::noop()));
    }
}

impl World for Machine {
    fn boot_now(&self) -> Time {
        self.look()
    }

    /// Returns a wall clock that jumps by up to two days every few seconds and differs between
    /// hosts. So a simulation fails if correctness depends on wall clocks.
    fn wall_ms(&self) -> u64 {
        let shown_ms = self.rate.shows(self.now.get()).as_ms();
        let jump_ms = mix(self.rate.origin.0 ^ (shown_ms / WALL_STANDS_MS)) % WALL_JUMP_MS;
        WALL_MS + shown_ms + jump_ms
    }

    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Stream>> {
        self.attached(|network, _| network.connect(self.id, to))
    }

    fn compute(&self, work: BoxFuture<'static, ()>) {
        self.background_tasks.borrow_mut().push(BackgroundTask::new(work));
    }

    fn directory(&self, path: &Path, make: bool) -> Option<AnyFiles> {
        self.attached(|_, disk| disk.directory(path, make))
    }

    fn names(&self, path: &Path) -> Option<Vec<String>> {
        self.attached(|_, disk| disk.names(path))
    }

    fn rename_directory(&self, from: &Path, to: &Path) {
        self.attached(|_, disk| disk.rename_directory(from, to));
    }

    fn remove_directory(&self, path: &Path) {
        self.attached(|_, disk| drop(disk.take_directory(path)));
    }

    fn random(&self) -> u64 {
        self.dice.borrow_mut().word()
    }

    fn is_in_memory(&self, path: &Path) -> bool {
        path.starts_with(MEMORY)
    }

    fn boot_id(&self) -> String {
        self.attached(|_, disk| format!("{:?} {}", self.id, disk.0.borrow().boots))
    }
}

/// 2026-01-01.
const WALL_MS: u64 = 1_767_225_600_000;
/// Time between two jumps of a wall clock.
const WALL_STANDS_MS: u64 = 3_000;
/// Largest jump of a wall clock: two days.
const WALL_JUMP_MS: u64 = 2 * 24 * 3600 * 1000;

/// Detects that the runtime has nothing left to do.
#[derive(Default)]
struct Idle {
    parked: AtomicBool,
    waker: AtomicWaker,
    /// Number of polled tasks since the process was resumed.
    steps: AtomicU64,
    /// Source location of a task that never becomes idle.
    endless_task: OnceLock<String>,
}

/// Number of polls at one moment after which a process counts as an endless loop.
#[cfg(tokio_unstable)]
const STEPS_MAX: u64 = 10_000;

impl Idle {
    fn park(&self) {
        self.parked.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    async fn wait(&self) {
        self.parked.store(false, Ordering::SeqCst);
        self.steps.store(0, Ordering::SeqCst);
        futures::future::poll_fn(|context| {
            self.waker.register(context.waker());
            if self.parked.load(Ordering::SeqCst) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        if let Some(begun) = self.endless_task.get() {
            panic!("a process never comes to rest: see what was begun at {begun}");
        }
    }

    /// Counts a poll, and stops a process that would never become idle.
    #[cfg(tokio_unstable)]
    fn count(&self, task: &core::panic::Location<'_>) {
        if self.steps.fetch_add(1, Ordering::SeqCst) > STEPS_MAX {
            self.endless_task.get_or_init(|| task.to_string());
            self.park();
        }
    }
}

/// A simulated host with a process; see the module documentation.
pub(crate) struct Host {
    machine: &'static Machine,
    runtime: Runtime,
    idle: Arc<Idle>,
    /// Current value of the runtime's clock.
    shown: Time,
    /// Declared after the runtime, so that it is dropped later.
    detach: Detach,
}

impl Host {
    /// Starts a process.
    pub(crate) fn begin(id: HostId, hardware: &Hardware, seed: u64, network: Network) -> Self {
        let Hardware { rate, disk, .. } = hardware.clone();
        let now = log::now();
        let idle = Arc::new(Idle::default());
        let parks = idle.clone();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).on_thread_park(move || parks.park());
        #[cfg(tokio_unstable)]
        builder.on_before_task_poll({
            let idle = idle.clone();
            move |task| idle.count(task.spawned_at())
        });
        #[cfg(tokio_unstable)]
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        let runtime = builder.build().expect("a runtime of one thread needs nothing");
        let machine = Machine {
            id,
            rate,
            attached: RefCell::new(Some((network, disk))),
            now: Cell::new(now),
            background_tasks: RefCell::default(),
            hold_ups: Cell::new(HoldUps::NEVER),
            dice: RefCell::new(Dice::new(seed)),
        };
        // Tasks may outlive every owner except the thread, so the machine is leaked. It is small.
        let machine: &'static Machine = Box::leak(Box::new(machine));
        Self { machine, runtime, idle, shown: rate.shows(now), detach: Detach(machine) }
    }

    /// Runs a closure as this process.
    pub(crate) fn inside<T>(&self, work: impl FnOnce() -> T) -> T {
        let _runtime = self.runtime.enter();
        world::enter(self.machine, work)
    }

    /// Sets how the process is held up from now on.
    pub(crate) fn hold_up(&self, hold_ups: HoldUps, seed: u64) {
        self.machine.hold_ups.set(hold_ups);
        *self.machine.dice.borrow_mut() = Dice::new(seed);
    }

    /// Returns the host's clock.
    pub(crate) fn shown(&self) -> Time {
        self.machine.rate.shows(self.machine.now.get())
    }

    /// Converts true time to the host's clock, even while the process is paused.
    pub(crate) fn shown_at(&self, now: Time) -> Time {
        self.machine.rate.shows(now)
    }

    /// Runs the process until it has nothing left to do. Returns the time until which it was busy.
    pub(crate) fn run(&mut self, now: Time) -> Time {
        let now = now.max(self.machine.now.get());
        self.machine.move_to(now);
        let shown = self.machine.rate.shows(now);
        let passed = Duration::from_nanos(shown.since_ns(self.shown));
        let idle = self.idle.clone();
        world::enter(self.machine, || {
            self.runtime.block_on(async {
                if !passed.is_zero() {
                    tokio::time::advance(passed).await;
                }
                idle.wait().await;
            });
        });
        let busy_until = self.machine.now.get();
        self.shown = self.machine.rate.shows(busy_until);
        busy_until
    }

    /// Takes the background tasks that the process has started since the last call.
    pub(crate) fn take_background_tasks(&self) -> Vec<BackgroundTask> {
        core::mem::take(&mut *self.machine.background_tasks.borrow_mut())
    }

    /// Ends the process at once, and drops its other data with `rest`.
    pub(crate) fn end(self, rest: impl FnOnce()) {
        let Self { machine, runtime, detach, .. } = self;
        world::enter(machine, || {
            drop(runtime);
            rest();
        });
        drop(detach);
    }
}

/// A background task of a process, which does not run on its runtime.
pub(crate) struct BackgroundTask {
    work: BoxFuture<'static, ()>,
    woken: Arc<Woken>,
}

/// Whether the task was woken.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl BackgroundTask {
    fn new(work: BoxFuture<'static, ()>) -> Self {
        Self { work, woken: Arc::new(Woken(AtomicBool::new(true))) }
    }

    /// Returns whether the task can continue.
    pub(crate) fn is_woken(&self) -> bool {
        self.woken.0.load(Ordering::SeqCst)
    }

    /// Polls the task. Returns whether it is done.
    pub(crate) fn go_on(&mut self) -> bool {
        self.woken.0.store(false, Ordering::SeqCst);
        let waker = Waker::from(self.woken.clone());
        self.work.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::host::files::Files as _;

    fn write(disk: &Disk, path: &str, bytes: &[u8]) {
        let mut files = disk.directory(Path::new(path), true).unwrap();
        files.create("file", 0).unwrap();
        files.write("file", 0, bytes).unwrap();
        files.sync("file").unwrap();
        files.sync_names().unwrap();
    }

    fn read(disk: &Disk, path: &str) -> Option<Vec<u8>> {
        disk.directory(Path::new(path), false)?.read("file", 100).ok()
    }

    #[test]
    fn a_power_loss_clears_memory_and_a_backup_restores_old_files() {
        let disk = Disk::new(1);
        let memory = format!("{MEMORY}/node");
        for path in ["/logs", "/logs/own", &memory] {
            write(&disk, path, b"old");
        }
        disk.back_up(Time(1), true);
        assert!(!disk.has_copy(Time(1)), "the backup is not known to be complete");
        disk.back_up(Time(2), true);
        assert!(disk.has_copy(Time(2)) && !disk.has_copy(Time(1)));
        for path in ["/logs", "/logs/own", &memory] {
            write(&disk, path, b"new");
        }
        disk.restore();
        assert_eq!(read(&disk, "/logs/own").unwrap(), b"old");
        assert_eq!(read(&disk, &memory).unwrap(), b"new");
        write(&disk, "/logs/own", b"newer");
        disk.crash();
        assert_eq!((read(&disk, &memory), read(&disk, "/logs").unwrap()), (None, b"old".to_vec()));
        disk.restore();
        assert_eq!(
            read(&disk, "/logs/own").unwrap(),
            b"old",
            "restored files are separate from the backup"
        );
    }
}
