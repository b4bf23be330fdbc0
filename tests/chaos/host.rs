//! A simulated host, which outlives the processes of a node: a small disk that can be filled, and a
//! boot clock of its own.
//!
//! Both are Linux namespaces, each kept by a separate process. The disk is a file system in memory
//! that only the keeper has mounted. The test reaches it through the keeper's root directory.
//! Without the permission for namespaces, the faults of disks and clocks are left out.

use nearstate_test_rig::Failure;
use nearstate_test_rig::guards::KillOnDrop;
use std::fs::OpenOptions;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Bytes of a disk: far more than logs and snapshots take.
const DISK_BYTES: u64 = 48 << 20;
/// Name of the file that fills a disk.
const BALLAST: &str = "ballast";

/// A process that keeps a namespace until this is dropped.
struct Keeper(KillOnDrop);

impl Keeper {
    /// Starts the process. Returns `None` without the permission for namespaces.
    fn start(unshare: &[&str], first: &str) -> Result<Option<Self>, Failure> {
        let child = Command::new("unshare")
            .args(unshare)
            .args(["sh", "-c", &format!("{first} && echo ready && read -r _")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let mut keeper = match child {
            Ok(child) => Self(KillOnDrop(child)),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let said = keeper.0.stdout.take().ok_or("no standard output")?;
        let mut line = String::new();
        BufReader::new(said).read_line(&mut line)?;
        Ok((line == "ready\n").then_some(keeper))
    }

    /// Directory of the process in /proc.
    fn facts(&self) -> PathBuf {
        format!("/proc/{}", self.0.id()).into()
    }
}

/// See the module documentation.
pub(crate) struct Disk {
    path: PathBuf,
    _keeper: Keeper,
}

impl Disk {
    /// Creates an empty disk. Returns `None` without the permission for namespaces.
    pub(crate) fn new() -> Result<Option<Self>, Failure> {
        let mount = format!("mount -t tmpfs -o size={DISK_BYTES} small /tmp");
        // Other users than root may be root in a user namespace.
        for unshare in [&["--mount"][..], &["--map-root-user", "--mount"]] {
            if let Some(keeper) = Keeper::start(unshare, &mount)? {
                let path = keeper.facts().join("root/tmp");
                return Ok(Some(Self { path, _keeper: keeper }));
            }
        }
        Ok(None)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Fills the disk completely.
    pub(crate) fn fill(&self) -> io::Result<()> {
        let path = self.path.join(BALLAST);
        let mut ballast = OpenOptions::new().create(true).append(true).open(path)?;
        loop {
            match ballast.write_all(&[0; 1 << 16]) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Frees the space again.
    pub(crate) fn free(&self) -> io::Result<()> {
        std::fs::remove_file(self.path.join(BALLAST))
    }
}

/// See the module documentation.
pub(crate) struct Clock(Keeper);

impl Clock {
    /// Creates a boot clock and a monotonic clock that are this many seconds ahead. Returns `None`
    /// without the permission for namespaces.
    pub(crate) fn ahead(seconds: i64) -> Result<Option<Self>, Failure> {
        let seconds = seconds.to_string();
        let unshare = ["--time", "--boottime", &seconds, "--monotonic", &seconds];
        Ok(Keeper::start(&unshare, "true")?.map(Self))
    }

    /// The command that runs a program with this clock.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let time = self.0.facts().join("ns/time_for_children");
        let mut command = Command::new("nsenter");
        command.arg(format!("--time={}", time.display())).arg(program);
        command
    }
}
