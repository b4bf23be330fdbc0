//! Launches nodes as processes of this machine that outlive their orchestrator.
//!
//! Each node has a directory with a lock file. The node inherits the lock as its standard input,
//! so the kernel holds it exactly as long as the node runs. The file has the pid and the start time
//! of the process. A signal goes through a pidfd, after a check of both, so it never reaches a
//! process that has got the same pid.

#![expect(clippy::disallowed_methods, reason = "the edge: processes are started here")]

use super::host::{Action, Ending, HostError, Instance, Listing, NodePaths, Order, Resources};
use super::process::exit_of;
use crate::executor::log_tail;
use core::time::Duration;
use nearstate_store::host::own_files::{self, PRIVATE};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

const LOCK: &str = "lock";
const CONFIG: &str = "node.toml";
const LOG: &str = "log";
/// The directory that is emptied for each start.
const FILES: &str = "files";
/// The directory of a durable node's logs.
const LASTING: &str = "data";
/// Tries to take a lock. Another orchestrator holds it for a moment while it lists the nodes.
const LOCK_TRIES: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(5);
/// Bytes of a lock file that are read.
const ID_BYTES_MAX: u64 = 64;

/// How processes are launched.
#[derive(Clone, Debug)]
pub(crate) struct ProcessLaunch {
    /// The parent of the nodes' directories. It belongs to one host of one cluster.
    pub(crate) directory: PathBuf,
    pub(crate) program: PathBuf,
    /// Arguments before `node --config FILE`.
    pub(crate) arguments: Vec<String>,
}

impl ProcessLaunch {
    pub(super) fn paths(&self, name: &str, key_file: Option<&Path>) -> NodePaths {
        let node = self.directory.join(name);
        NodePaths {
            directory: node.join(FILES),
            lasting_directory: node.join(LASTING),
            key_file: key_file.map(Path::to_owned),
        }
    }
}

/// The launcher of processes.
pub(crate) struct ProcessHost {
    launch: ProcessLaunch,
    /// The nodes that this process has started, by instance id. It has to read their exit status.
    children: BTreeMap<String, Child>,
}

impl ProcessHost {
    pub(super) const fn new(launch: ProcessLaunch) -> Self {
        Self { launch, children: BTreeMap::new() }
    }

    pub(super) fn list(&mut self) -> Result<Listing, HostError> {
        let directory = self.launch.directory.clone();
        own_files::make_directory(&directory).map_err(HostError::file(&directory))?;
        let mut instances = Vec::new();
        for entry in fs::read_dir(&directory).map_err(HostError::file(&directory))? {
            let name = entry.map_err(HostError::file(&directory))?.file_name();
            instances.extend(self.instance(&name.to_string_lossy())?);
        }
        self.children.retain(|id, child| {
            matches!(child.try_wait(), Ok(None)) || instances.iter().any(|it| it.id == *id)
        });
        Ok(Listing { resources: resources()?, instances })
    }

    fn instance(&mut self, name: &str) -> Result<Option<Instance>, HostError> {
        let directory = self.launch.directory.join(name);
        let path = directory.join(LOCK);
        let Some(Lock { id, is_held }) = Lock::read(&path).map_err(HostError::file(&path))? else {
            return Ok(None);
        };
        let status = self.children.get_mut(&id).map(|child| child.try_wait().ok().flatten());
        // A child closes its files a moment before it has an exit status.
        let runs = is_held || status == Some(None);
        let exit = status.flatten().map(exit_of);
        let ending = (!runs).then(|| Ending { exit, log_tail: log_tail(&directory.join(LOG)) });
        Ok(Some(Instance { name: name.to_owned(), id, ending }))
    }

    pub(super) async fn execute(&mut self, order: &Order) -> Result<(), HostError> {
        let directory = self.launch.directory.join(&order.name);
        match &order.action {
            Action::Start(config) => self.start(&directory, config).await,
            Action::Stop(id) => signal(&directory, id, Signal::TERM),
            Action::Kill(id) => signal(&directory, id, Signal::KILL),
            Action::Remove(_) => {
                let path = directory.join(LOCK);
                let _lock = take_lock(&path).await?;
                remove_files(&directory)?;
                fs::remove_file(&path).map_err(HostError::file(&path))
            }
        }
    }

    async fn start(&mut self, directory: &Path, config: &str) -> Result<(), HostError> {
        own_files::make_directory(directory).map_err(HostError::file(directory))?;
        let [lock_path, config_path, log_path] = [LOCK, CONFIG, LOG].map(|it| directory.join(it));
        let mut lock = take_lock(&lock_path).await?;
        own_files::empty(&lock).map_err(HostError::file(&lock_path))?;
        remove_files(directory)?;
        own_files::write(&config_path, PRIVATE, config.as_bytes())
            .map_err(HostError::file(&config_path))?;
        let log = || own_files::open_log(&log_path).map_err(HostError::file(&log_path));
        let program = &self.launch.program;
        let child = Command::new(program)
            .args(&self.launch.arguments)
            .args(["node", "--config"])
            .arg(&config_path)
            // The node must not speak for the orchestrator's service, nor get its Ctrl-C.
            .env_remove("NOTIFY_SOCKET")
            .process_group(0)
            .stdin(lock.try_clone().map_err(HostError::file(&lock_path))?)
            .stdout(log()?)
            .stderr(log()?)
            .spawn()
            .map_err(|source| HostError::Spawn { program: program.clone(), source })?;
        let id = instance_id(Pid::from_child(&child)).unwrap_or_default();
        self.children.insert(id.clone(), child);
        lock.write_all(id.as_bytes()).map_err(HostError::file(&lock_path))
    }
}

/// What a lock file tells.
struct Lock {
    id: String,
    is_held: bool,
}

impl Lock {
    fn read(path: &Path) -> io::Result<Option<Self>> {
        let file = match File::open(path) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(None);
            }
            file => file?,
        };
        let is_held = match file.try_lock_shared() {
            Ok(()) => false,
            Err(TryLockError::WouldBlock) => true,
            Err(TryLockError::Error(error)) => return Err(error),
        };
        let mut id = Vec::new();
        file.take(ID_BYTES_MAX).read_to_end(&mut id)?;
        Ok(Some(Self { id: String::from_utf8_lossy(&id).into_owned(), is_held }))
    }
}

async fn take_lock(path: &Path) -> Result<File, HostError> {
    let file = own_files::open(path, PRIVATE).map_err(HostError::file(path))?;
    for _ in 0..LOCK_TRIES {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_PAUSE).await,
            Err(TryLockError::Error(error)) => return Err(HostError::file(path)(error)),
        }
    }
    Err(HostError::Locked(path.to_owned()))
}

/// Removes the tables and marks of an ended process.
fn remove_files(directory: &Path) -> Result<(), HostError> {
    let files = directory.join(FILES);
    match fs::remove_dir_all(&files) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(HostError::file(&files)(error)),
        _ => Ok(()),
    }
}

/// Returns the pid and the start time of a process, which no other process of this boot shares.
fn instance_id(pid: Pid) -> Option<String> {
    /// Position of the start time among the fields after the program's name; see proc(5).
    const START_TIME: usize = 19;
    let pid = pid.as_raw_nonzero();
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let started = stat.rsplit_once(") ")?.1.split(' ').nth(START_TIME)?;
    Some(format!("{pid} {started}"))
}

fn signal(directory: &Path, id: &str, signal: Signal) -> Result<(), HostError> {
    let path = directory.join(LOCK);
    let lock = Lock::read(&path).map_err(HostError::file(&path))?;
    if !lock.is_some_and(|lock| lock.is_held && lock.id == id) {
        return Ok(());
    }
    let pid = id.split(' ').next().and_then(|pid| pid.parse::<u32>().ok());
    let pid = pid.and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
    let process = pid.and_then(|pid| {
        // The pidfd comes first: if the start time fits afterwards, it belongs to that process.
        let process = pidfd_open(pid, PidfdFlags::empty());
        (instance_id(pid)? == id).then_some(process)
    });
    let process = process.ok_or(HostError::Locked(path))?;
    match process.and_then(|process| pidfd_send_signal(process, signal)) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(HostError::Signal(error.into())),
    }
}

fn resources() -> Result<Resources, HostError> {
    let path = Path::new("/proc/meminfo");
    let text = fs::read_to_string(path).map_err(HostError::file(path))?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"));
    let memory_kib: u64 = total.and_then(|total| total.trim().parse().ok()).unwrap_or(0);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Ok(Resources { cores: cores as f64, memory_mib: memory_kib >> 10 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::Exit;
    use std::os::unix::process::ExitStatusExt;

    fn host(directory: &Path) -> ProcessHost {
        let arguments = ["-c", "echo hello; exec sleep 60"].map(str::to_owned).to_vec();
        let directory = directory.to_owned();
        ProcessHost::new(ProcessLaunch { directory, program: "/bin/sh".into(), arguments })
    }

    fn order(action: Action) -> Order {
        Order { name: "a".to_owned(), action }
    }

    #[tokio::test]
    async fn a_second_launcher_finds_the_node_and_can_end_it_but_not_start_it_again() {
        let directory = tempfile::tempdir().unwrap();
        let [mut first, mut second] = [host(directory.path()), host(directory.path())];
        let start = order(Action::Start(String::new()));
        first.execute(&start).await.unwrap();
        let found = second.list().unwrap().instances.remove(0);
        assert_eq!((&*found.name, found.ending), ("a", None));
        assert!(matches!(second.execute(&start).await, Err(HostError::Locked(_))));

        second.execute(&order(Action::Kill(found.id.clone()))).await.unwrap();
        first.children.get_mut(&found.id).unwrap().wait().unwrap();
        let ending = first.list().unwrap().instances.remove(0).ending;
        assert_eq!(ending.unwrap().exit, Some(Exit::Signal(9)));
        second.execute(&order(Action::Remove(found.id))).await.unwrap();
        assert_eq!(first.list().unwrap().instances, []);
    }

    #[tokio::test]
    async fn a_process_that_is_not_the_node_gets_no_signal() {
        let directory = tempfile::tempdir().unwrap();
        let mut other = Command::new("sleep").arg("60").spawn().unwrap();
        let path = directory.path().join("a").join(LOCK);
        fs::create_dir(path.parent().unwrap()).unwrap();
        let mut host = host(directory.path());

        // After a restart of the machine, even pid and start time may be the same.
        let same = instance_id(Pid::from_child(&other)).unwrap();
        fs::write(&path, &same).unwrap();
        host.execute(&order(Action::Kill(same))).await.unwrap();

        // A child of the node still has the lock, and the node's pid is in other hands.
        let earlier = format!("{} 1", other.id());
        fs::write(&path, &earlier).unwrap();
        let _lock = take_lock(&path).await.unwrap();
        let refused = host.execute(&order(Action::Kill(earlier))).await;
        assert!(matches!(refused, Err(HostError::Locked(_))));

        rustix::process::kill_process(Pid::from_child(&other), Signal::TERM).unwrap();
        assert_eq!(other.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
    }
}
