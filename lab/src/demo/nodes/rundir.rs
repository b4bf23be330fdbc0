//! The directory of one run, with the rings, regions and configurations of its nodes.
//!
//! A killed demo cannot remove its directory, so the next demo does it. Each run holds a lock on a
//! file in its directory. A directory with an unlocked file is an orphan and is removed.
//! Directories without this file are not touched.

use nearstate_store::host::own_files::{self, PRIVATE};
use rustix::fs::{FlockOperation, flock};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tempfile::{Builder, TempDir};

/// Directory in shared memory, where rings need no disk.
const SHARED_MEMORY: &str = "/dev/shm";
/// Prefix of the names of all run directories.
const PREFIX: &str = "nearstate-demo-";
/// The file that is locked while the run lives.
const LOCK: &str = "lock";
/// Number of attempts, because another demo may remove a directory before its file is locked.
const TRIES: u32 = 3;

/// A run's directory. Dropping it removes the directory.
#[derive(Debug)]
pub(crate) struct RunDirectory {
    directory: TempDir,
    _lock: File,
}

impl RunDirectory {
    /// The path of the directory.
    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Removes the directory.
    pub(crate) fn close(self) -> io::Result<()> {
        self.directory.close()
    }
}

/// Creates a directory that only this user can enter, in shared memory if possible. Removes the
/// directories of dead demos first.
pub(crate) fn make() -> io::Result<RunDirectory> {
    let shared = Path::new(SHARED_MEMORY);
    let ordinary = std::env::temp_dir();
    for parent in [shared, &ordinary] {
        remove_orphans(parent);
    }
    if shared.is_dir()
        && let Ok(directory) = make_in(shared)
    {
        return Ok(directory);
    }
    make_in(&ordinary)
}

fn make_in(parent: &Path) -> io::Result<RunDirectory> {
    let prefix = format!("{PREFIX}{}-", std::process::id());
    for _ in 0..TRIES {
        let mut builder = Builder::new();
        builder.prefix(&prefix).permissions(Permissions::from_mode(0o700));
        let directory = builder.tempdir_in(parent)?;
        if let Some(lock) = lock_new(&directory.path().join(LOCK)) {
            return Ok(RunDirectory { directory, _lock: lock });
        }
    }
    Err(io::Error::other("other demos remove the new directory again and again"))
}

/// Creates and locks the file. Returns `None` if another demo found the file unlocked and removed
/// it as an orphan.
fn lock_new(path: &Path) -> Option<File> {
    let file = File::create_new(path).ok()?;
    flock(&file, FlockOperation::NonBlockingLockExclusive).ok()?;
    let mine = file.metadata().ok()?;
    let there = std::fs::metadata(path).ok()?;
    (mine.ino() == there.ino()).then_some(file)
}

/// Removes the run directories whose demos are dead.
fn remove_orphans(parent: &Path) {
    for directory in run_directories(parent) {
        let Ok(file) = File::open(directory.join(LOCK)) else { continue };
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok() {
            // Another demo may have removed it already, and directories of other users cannot be
            // removed.
            let _ = std::fs::remove_dir_all(&directory);
        }
    }
}

fn run_directories(parent: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(parent) else { return Vec::new() };
    let is_run = |entry: &std::fs::DirEntry| {
        entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
    };
    entries.flatten().filter(is_run).map(|entry| entry.path()).collect()
}

/// Copies the logs of all nodes to the output directory.
pub(crate) fn keep_logs(directory: &Path, out: &Path) -> std::io::Result<()> {
    for life in std::fs::read_dir(directory)? {
        let life = life?;
        let log = life.path().join("log");
        if log.is_file() {
            let name = format!("{}.log", life.file_name().to_string_lossy());
            own_files::write(&out.join(name), PRIVATE, &std::fs::read(log)?)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_of_each_start_of_a_node_is_copied() {
        let run = make().unwrap();
        let out = make().unwrap();
        for life in ["n1.1", "n1.2"] {
            std::fs::create_dir(run.path().join(life)).unwrap();
            std::fs::write(run.path().join(life).join("log"), life).unwrap();
        }
        keep_logs(run.path(), out.path()).unwrap();
        assert_eq!(std::fs::read(out.path().join("n1.2.log")).unwrap(), b"n1.2");
        let kept = std::fs::read_dir(out.path()).unwrap().flatten();
        let kept = kept.filter(|file| file.path().extension().is_some_and(|end| end == "log"));
        assert_eq!(kept.count(), 2);
    }

    #[test]
    fn only_this_user_can_enter_the_directory_and_it_is_removed_at_the_end() {
        let directory = make().unwrap();
        let path = directory.path().to_owned();
        std::fs::write(path.join("ring"), b"x").unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        drop(directory);
        assert!(!path.exists());
    }

    #[test]
    fn only_directories_of_dead_demos_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let living = make_in(parent.path()).unwrap();
        let dead = parent.path().join(format!("{PREFIX}1-dead"));
        let strange = parent.path().join(format!("{PREFIX}2-without-a-lock"));
        for directory in [&dead, &strange] {
            std::fs::create_dir(directory).unwrap();
            std::fs::write(directory.join("n1.toml"), b"x").unwrap();
        }
        std::fs::write(dead.join(LOCK), b"").unwrap();
        remove_orphans(parent.path());
        assert!(!dead.exists() && strange.exists());
        assert!(living.path().exists(), "its lock is held");
    }
}
