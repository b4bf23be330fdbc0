//! The files of shared regions.
//!
//! The process that creates a file keeps it locked for its whole life, so an unlocked file belongs
//! to a process that has ended. Such a file is removed only if its first word identifies it as a
//! region, or if it holds only zeroes. Any other file of that name stays.

use super::own_files::{self, NO_LINK};
use super::region::{RegionError, io_error};
use rustix::fs::{FlockOperation, OFlags, flock};
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Attempts to create a file. Between creation and lock, another process may take the file for an
/// abandoned one and remove it.
const CREATE_ATTEMPTS: u32 = 8;
/// Bytes that are read at a time.
const PIECE_BYTES: usize = 64 << 10;

/// The result of removing an abandoned file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// The file was abandoned and is gone.
    Removed,
    /// A running process uses the file.
    InUse,
    /// The file is not a region, or cannot be removed.
    Foreign,
}

/// Creates and locks a file. Replaces an abandoned file with the same `magic`.
///
/// # Errors
/// If another file has the name, or a system call fails.
pub(crate) fn create(path: &Path, magic: u64) -> Result<File, RegionError> {
    for _ in 0..CREATE_ATTEMPTS {
        let mut options = OpenOptions::new();
        let made = options.read(true).write(true).create_new(true).mode(0o600).open(path);
        let file = match made {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => match remove(path, magic) {
                Removal::Removed => continue,
                Removal::InUse => return Err(RegionError::Exists(path.to_owned())),
                Removal::Foreign => return Err(RegionError::Foreign(path.to_owned())),
            },
            Err(error) => return Err(io_error("create", path, error)),
        };
        // Waits for a process that checks whether the file is abandoned.
        flock(&file, FlockOperation::LockExclusive)
            .map_err(|errno| io_error("lock", path, errno.into()))?;
        if own_files::is_at(&file, path) {
            return Ok(file);
        }
    }
    Err(RegionError::Exists(path.to_owned()))
}

/// Removes a region with this `magic` if the process that created it has ended.
pub(crate) fn remove(path: &Path, magic: u64) -> Removal {
    // Without NONBLOCK, opening a named pipe would block this process.
    let flags = NO_LINK | OFlags::NONBLOCK.bits() as i32;
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(path);
    let file = match opened {
        Ok(file) if file.metadata().is_ok_and(|found| found.is_file()) => file,
        // Another process removed the file first.
        Err(error) if error.kind() == ErrorKind::NotFound => return Removal::Removed,
        _ => return Removal::Foreign,
    };
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        return Removal::InUse;
    }
    // The removal goes by name, and the name may belong to another file by now.
    if !own_files::is_at(&file, path) {
        return Removal::Removed;
    }
    let may_go = is_region(&file, magic).unwrap_or(false);
    if may_go && std::fs::remove_file(path).is_ok() { Removal::Removed } else { Removal::Foreign }
}

/// Whether a file begins with `magic` or holds only zeroes. A process that is killed while it
/// creates a region leaves a file of zeroes.
fn is_region(mut file: &File, magic: u64) -> io::Result<bool> {
    let mut piece = vec![0; PIECE_BYTES];
    let mut is_first = true;
    loop {
        let length = file.read(&mut piece)?;
        let read = &piece[..length];
        if is_first && read.starts_with(&magic.to_ne_bytes()) {
            return Ok(true);
        }
        if length == 0 || read.iter().any(|byte| *byte != 0) {
            return Ok(length == 0);
        }
        is_first = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;
    use std::sync::atomic::{AtomicUsize, Ordering};

    const MAGIC: u64 = 0x1122_3344_5566_7788;

    #[test]
    fn only_abandoned_regions_are_replaced() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("region");
        let cases: [(&[u8], bool); 5] = [
            (b"", true),
            (&[0; 3 * PIECE_BYTES], true),
            (&[&MAGIC.to_ne_bytes()[..], b"what it held"].concat(), true),
            (b"my notes", false),
            (&[&[0; 2 * PIECE_BYTES][..], b"a disk's image"].concat(), false),
        ];
        for (bytes, is_replaced) in cases {
            std::fs::write(&path, bytes).unwrap();
            let made = create(&path, MAGIC);
            assert_eq!(made.is_ok(), is_replaced, "{made:?}");
            if made.is_err() {
                assert!(matches!(made, Err(RegionError::Foreign(_))), "{made:?}");
                assert_eq!(std::fs::read(&path).unwrap(), bytes);
            } else {
                // The file stays locked while it is open.
                assert!(matches!(create(&path, MAGIC), Err(RegionError::Exists(_))));
            }
        }
    }

    #[test]
    fn links_directories_and_devices_are_not_replaced() {
        let root = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| root.path().join(name));
        std::fs::write(&file, MAGIC.to_ne_bytes()).unwrap();
        symlink(&file, &link).unwrap();
        for path in [&link, root.path(), Path::new("/dev/null")] {
            assert!(matches!(create(path, MAGIC), Err(RegionError::Foreign(_))), "{path:?}");
            assert!(path.symlink_metadata().is_ok(), "{path:?}");
        }
        assert!(file.exists());
    }

    #[test]
    fn a_created_file_belongs_to_one_process_while_others_create_and_remove() {
        const ROUNDS: usize = 200;
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("region");
        let made = AtomicUsize::new(0);
        let done = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    for _ in 0..ROUNDS {
                        if let Ok(file) = create(&path, MAGIC) {
                            assert!(own_files::is_at(&file, &path), "a locked file was removed");
                            made.fetch_add(1, Ordering::SeqCst);
                            std::fs::remove_file(&path).unwrap();
                        }
                    }
                    done.fetch_add(1, Ordering::SeqCst);
                });
            }
            scope.spawn(|| {
                while done.load(Ordering::SeqCst) < 2 {
                    remove(&path, MAGIC);
                }
            });
        });
        assert!(made.load(Ordering::SeqCst) > 0);
    }
}
