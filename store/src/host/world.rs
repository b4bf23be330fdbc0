//! The host of a store: clocks, connections, directories, and threads for long computations.
//!
//! A process has one host. A simulation replaces the host for the code that one thread runs
//! [inside](enter). The same code then runs with another clock and another network. Nothing here
//! decides anything.

#![expect(clippy::disallowed_methods, reason = "only this module accesses the host")]

use super::directory::{Directory, LOCK};
use super::files::{AnyFiles, ReadFiles as _};
use super::own_files;
use crate::types::Time;
use core::cell::Cell;
use core::fmt;
use core::net::SocketAddr;
#[cfg(debug_assertions)]
use core::sync::atomic::AtomicI64;
use core::sync::atomic::{AtomicI32, Ordering};
use core::task::Waker;
use core::time::Duration;
use futures::future::BoxFuture;
use rustix::fs::statfs;
use rustix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::task::Wake;
use std::time::UNIX_EPOCH;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

/// Both directions of a connection.
pub struct Stream {
    /// Bytes from the other end.
    pub read: Box<dyn AsyncRead + Send + Unpin>,
    /// Bytes to the other end.
    pub write: Box<dyn AsyncWrite + Send + Unpin>,
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").finish_non_exhaustive()
    }
}

/// The lowest descriptor of new connections; 0 for any.
static DESCRIPTOR_MIN: AtomicI32 = AtomicI32::new(0);

/// Gives all further connections of this process descriptors from `lowest` on, while any are free.
#[doc(hidden)]
pub fn use_descriptors_from(lowest: i32) {
    DESCRIPTOR_MIN.store(lowest, Ordering::Relaxed);
}

fn with_high_descriptor(stream: TcpStream) -> TcpStream {
    let lowest @ 1.. = DESCRIPTOR_MIN.load(Ordering::Relaxed) else { return stream };
    let copy = rustix::io::fcntl_dupfd_cloexec(&stream, lowest).ok();
    copy.and_then(|it| TcpStream::from_std(it.into()).ok()).unwrap_or(stream)
}

impl Stream {
    fn tcp(stream: TcpStream) -> Self {
        let stream = with_high_descriptor(stream);
        // Otherwise a small frame may wait for the acknowledgement of the previous one.
        let _ = stream.set_nodelay(true);
        let (read, write) = stream.into_split();
        Self { read: Box::new(read), write: Box::new(write) }
    }
}

/// Accepts incoming connections.
pub trait Listener: Send {
    /// Accepts the next connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>>;

    /// Accepts the next connection. Also returns the address of the other end, if known.
    fn accept_from(&mut self) -> BoxFuture<'_, io::Result<(Stream, Option<SocketAddr>)>> {
        let accepted = self.accept();
        Box::pin(async { Ok((accepted.await?, None)) })
    }
}

impl Listener for TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async { Ok(self.accept_from().await?.0) })
    }

    fn accept_from(&mut self) -> BoxFuture<'_, io::Result<(Stream, Option<SocketAddr>)>> {
        Box::pin(async {
            let (stream, caller) = TcpListener::accept(self).await?;
            Ok((Stream::tcp(stream), Some(caller)))
        })
    }
}

/// A listener that is bound but does not accept connections yet.
pub trait Bound: Send {
    /// Starts to accept connections. Must be called inside the runtime.
    ///
    /// # Errors
    /// If a system call fails.
    fn listen(self: Box<Self>) -> io::Result<Box<dyn Listener>>;
}

impl Bound for std::net::TcpListener {
    fn listen(self: Box<Self>) -> io::Result<Box<dyn Listener>> {
        self.set_nonblocking(true)?;
        Ok(Box::new(TcpListener::from_std(*self)?))
    }
}

/// A listener that already accepts connections, handed over to another component.
impl Bound for Box<dyn Listener> {
    fn listen(self: Box<Self>) -> io::Result<Box<dyn Listener>> {
        Ok(*self)
    }
}

/// A simulated host.
pub trait World {
    /// The host's time since boot; see [`super::clock::boot_now`].
    fn boot_now(&self) -> Time;
    /// The host's wall clock; see [`super::clock::wall_ms`].
    fn wall_ms(&self) -> u64;
    /// Connects to another host.
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Stream>>;
    /// Starts a computation outside the runtime.
    fn compute(&self, work: BoxFuture<'static, ()>);
    /// Opens a directory of the host's disk for one process. `None` if it does not exist and `make`
    /// is false.
    fn directory(&self, path: &Path, make: bool) -> Option<AnyFiles>;
    /// Lists a directory; see [`names`]. `None` if it does not exist.
    fn names(&self, path: &Path) -> Option<Vec<String>>;
    /// Renames a directory; see [`rename_directory`].
    fn rename_directory(&self, from: &Path, to: &Path);
    /// Removes a directory; see [`remove_directory`].
    fn remove_directory(&self, path: &Path);
    /// Draws a random number; see [`random`].
    fn random(&self) -> u64;
    /// Whether a directory is lost when the host restarts; see [`is_in_memory`].
    fn is_in_memory(&self, _path: &Path) -> bool {
        false
    }
    /// Identifies the host's current boot; see [`boot_id`].
    fn boot_id(&self) -> String {
        String::new()
    }
}

thread_local! {
    static SIMULATED: Cell<Option<&'static dyn World>> = const { Cell::new(None) };
}

/// Runs `work` on a simulated host.
pub fn enter<T>(host: &'static dyn World, work: impl FnOnce() -> T) -> T {
    /// Restores the previous host, also after a panic.
    struct Restore(Option<&'static dyn World>);
    impl Drop for Restore {
        fn drop(&mut self) {
            SIMULATED.set(self.0);
        }
    }
    let _restore = Restore(SIMULATED.replace(Some(host)));
    work()
}

#[inline]
pub(crate) fn boot_now() -> Time {
    match SIMULATED.get() {
        None => Time(nanoseconds(ClockId::Boottime)),
        Some(host) => host.boot_now(),
    }
}

pub(crate) fn wall_ms() -> u64 {
    match SIMULATED.get() {
        None => host_wall_ms().saturating_add_signed(wall_ahead_ms()),
        Some(host) => host.wall_ms(),
    }
}

/// Asks the C library, as the log does. So libfaketime moves all wall clocks of a process alike.
fn host_wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

#[cfg(debug_assertions)]
static WALL_AHEAD_MS: AtomicI64 = AtomicI64::new(0);

/// Sets this process's wall clock ahead of the system's clock, which other processes use too. For
/// tests with real processes; does nothing in a release.
pub fn set_wall_ahead_ms(ahead_ms: i64) {
    #[cfg(debug_assertions)]
    WALL_AHEAD_MS.store(ahead_ms, Ordering::Relaxed);
    #[cfg(not(debug_assertions))]
    let _ = ahead_ms;
}

fn wall_ahead_ms() -> i64 {
    #[cfg(debug_assertions)]
    return WALL_AHEAD_MS.load(Ordering::Relaxed);
    #[cfg(not(debug_assertions))]
    0
}

fn nanoseconds(clock: ClockId) -> u64 {
    let now = clock_gettime(clock);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    seconds.saturating_mul(1_000_000_000).saturating_add(u64::try_from(now.tv_nsec).unwrap_or(0))
}

/// Connects to a node.
pub(crate) async fn connect(to: SocketAddr) -> io::Result<Stream> {
    match SIMULATED.get().map(|host| host.connect(to)) {
        None => Ok(Stream::tcp(TcpStream::connect(to).await?)),
        Some(connecting) => connecting.await,
    }
}

/// Whether this thread runs a simulated host.
#[must_use]
pub fn is_simulated() -> bool {
    SIMULATED.get().is_some()
}

/// Starts a long computation outside the runtime's own thread.
///
/// # Errors
/// If the computation panicked or the runtime ends.
pub fn compute<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = io::Result<T>> + Send {
    let (sender, done) = oneshot::channel();
    // The caller may have dropped the receiver.
    let work = async { drop(sender.send(work.await)) };
    match SIMULATED.get() {
        None => {
            let runtime = tokio::runtime::Handle::current();
            drop(tokio::task::spawn_blocking(move || runtime.block_on(work)));
        }
        Some(host) => host.compute(Box::pin(work)),
    }
    async {
        done.await
            .map_err(|_| io::Error::other("a background computation panicked or was cancelled"))
    }
}

/// Draws an unpredictable random number.
///
/// # Errors
/// If a system call fails.
pub fn random() -> io::Result<u64> {
    if let Some(host) = SIMULATED.get() {
        return Ok(host.random());
    }
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

/// Whether a directory is lost when the host restarts. Returns `false` if it cannot be determined.
#[must_use]
pub fn is_in_memory(path: &Path) -> bool {
    /// The kernel's numbers of tmpfs and ramfs.
    const MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];
    match SIMULATED.get() {
        Some(host) => host.is_in_memory(path),
        // The number has 32 bits; its type differs between architectures.
        None => statfs(path).is_ok_and(|found| MEMORY.contains(&(found.f_type as u32))),
    }
}

/// Identifies the host's current boot: the text changes with every start. Empty if unknown.
#[must_use]
pub fn boot_id() -> String {
    match SIMULATED.get() {
        Some(host) => host.boot_id(),
        None => {
            let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
            id.unwrap_or_default().trim().to_owned()
        }
    }
}

/// Opens a directory of files that belongs to no replica. Creates it only if `make` is true.
///
/// # Errors
/// If a system call fails.
pub fn files(path: &Path, make: bool) -> io::Result<AnyFiles> {
    if let Some(host) = SIMULATED.get() {
        return host.directory(path, make).ok_or_else(|| io::ErrorKind::NotFound.into());
    }
    if make {
        own_files::make_directory(path)?;
    }
    Ok(Box::new(Directory::unlocked(path)))
}

/// Lists the files and directories in a directory.
///
/// # Errors
/// If a system call fails; `NotFound` if the directory does not exist.
pub fn names(path: &Path) -> io::Result<Vec<String>> {
    match SIMULATED.get() {
        None => Directory::unlocked(path).list(),
        Some(host) => host.names(path).ok_or_else(|| io::ErrorKind::NotFound.into()),
    }
}

/// Renames a directory durably.
///
/// # Errors
/// If a system call fails, or the new name exists.
pub fn rename_directory(from: &Path, to: &Path) -> io::Result<()> {
    if let Some(host) = SIMULATED.get() {
        host.rename_directory(from, to);
        return Ok(());
    }
    std::fs::rename(from, to)?;
    to.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

/// Removes a directory with its content. A missing directory is no error.
///
/// # Errors
/// If a system call fails.
pub fn remove_directory(path: &Path) -> io::Result<()> {
    if let Some(host) = SIMULATED.get() {
        host.remove_directory(path);
        return Ok(());
    }
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Whether a replica has or had this directory. Replicas create the lock file first.
pub(crate) fn has_replica(path: &Path) -> bool {
    match SIMULATED.get() {
        None => path.join(LOCK).exists(),
        Some(host) => host.directory(path, false).is_some(),
    }
}

/// Opens a replica's directory for inspection. `Ok(None)` if a process uses the directory.
pub(crate) fn open_to_inspect(path: &Path) -> io::Result<Option<AnyFiles>> {
    match SIMULATED.get() {
        None => {
            Ok(Directory::lock_to_inspect(path)?.map(|directory| Box::new(directory) as AnyFiles))
        }
        Some(host) => Ok(host.directory(path, false)),
    }
}

/// Opens a directory for this process only, with two handles, and creates it if it is missing.
/// `Ok(None)` if another process uses it.
pub(crate) fn directory(path: &Path) -> io::Result<Option<[AnyFiles; 2]>> {
    if let Some(host) = SIMULATED.get() {
        let handles = [host.directory(path, true), host.directory(path, true)];
        let [Some(first), Some(second)] = handles else { return Ok(None) };
        return Ok(Some([first, second]));
    }
    let Some(directory) = Directory::lock(path)? else { return Ok(None) };
    let second = directory.another_handle();
    Ok(Some([Box::new(directory), Box::new(second)]))
}

/// What a thread does after a turn.
#[derive(Clone, Copy, Debug)]
pub enum Next {
    /// Runs another turn at once.
    Turn,
    /// Runs another turn after a wake-up, or after this time.
    Wait(Option<Duration>),
    /// Ends.
    End,
}

/// Runs `turn` repeatedly on a thread of its own. Returns a waker for that thread.
///
/// # Errors
/// If the system cannot start a thread.
pub fn repeat(name: String, mut turn: Box<dyn FnMut() -> Next + Send>) -> io::Result<Waker> {
    if let Some(host) = SIMULATED.get() {
        let bell = Arc::new(TaskWaker::default());
        let rung = bell.clone();
        host.compute(Box::pin(async move {
            loop {
                match turn() {
                    Next::Turn => tokio::task::yield_now().await,
                    Next::Wait(None) => rung.0.notified().await,
                    // The next turn follows a wake-up and a timeout alike.
                    Next::Wait(Some(most)) => drop(timeout(most, rung.0.notified()).await),
                    Next::End => return,
                }
            }
        }));
        return Ok(bell.into());
    }
    let thread = std::thread::Builder::new().name(name).spawn(move || {
        loop {
            match turn() {
                Next::Turn => {}
                Next::Wait(None) => std::thread::park(),
                Next::Wait(Some(most)) => std::thread::park_timeout(most),
                Next::End => return,
            }
        }
    })?;
    Ok(Arc::new(ThreadWaker(thread.thread().clone())).into())
}

/// Wakes a repeated task of a simulated host.
#[derive(Default)]
struct TaskWaker(Notify);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Wakes a parked thread.
struct ThreadWaker(std::thread::Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
