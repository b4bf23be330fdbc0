//! An empty file with the time of the last lost records, for the node's next process.
//!
//! Lines that wait for the disk count as lost, because the process may end at any time. The file
//! needs no block, so a full disk takes it.

use super::files::Archive;
use super::line::Utc;
use core::time::Duration;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

#[derive(Debug)]
pub(super) struct LossMark {
    path: PathBuf,
    /// The time of the file, if it exists.
    at: Option<Utc>,
}

impl LossMark {
    pub(super) fn read(archive: &Archive) -> Self {
        let path = archive.own("loss");
        let modified = fs::metadata(&path).and_then(|it| it.modified()).ok();
        let since_epoch = modified.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        Self { path, at: since_epoch.map(|it| Utc(it.as_millis() as u64)) }
    }

    pub(super) const fn at(&self) -> Option<Utc> {
        self.at
    }

    /// Sets the time, or removes the file. After a failure the next call tries again.
    pub(super) fn set(&mut self, at: Option<Utc>) {
        if at != self.at && self.store(at).is_ok() {
            self.at = at;
        }
    }

    fn store(&self, at: Option<Utc>) -> io::Result<()> {
        let Some(at) = at else {
            return match fs::remove_file(&self.path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
        };
        File::create(&self.path)?.set_modified(UNIX_EPOCH + Duration::from_millis(at.0))
    }
}
