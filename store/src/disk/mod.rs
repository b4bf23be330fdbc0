//! Durability `disk`: the log, the votes and the snapshots of a replica in files.
//!
//! **Invariant:** Everything that a replica acknowledges was synced to the disk before. Test:
//! `acknowledged_records_survive_crashes_in_a_thousand_seeds`.
//!
//! Records of all kinds go into one log, in the order in which they happened ([`format`]). One
//! thread for each replica writes them and syncs all waiting records together (`sync_thread`,
//! `writer`). Snapshots are separate files (`snapshot_file`). A restarted replica reads its files
//! (`recovery`) and is the same voter as before. `verify` and `stopped` read the files without
//! changing them. Damaged files are never served: the node rejoins under a new id (promise P6), and
//! [`set_aside`] keeps the files for the operator.
//!
//! A full disk is not a failure. The replica refuses entries and hands over its leadership, and
//! continues when there is room.
//!
//! All files but `sync_thread` do no I/O themselves. Tests run them on [`model_disk`], a model of a
//! disk that loses unsynced data in a crash.

mod durable_state;
pub(crate) mod format;
pub mod model_disk;
pub(crate) mod recovery;
pub(crate) mod snapshot_file;
mod sync_thread;
pub(crate) mod verify;
mod writer;

#[cfg(test)]
mod tests;

// Module paths of earlier releases, which programs may use.
#[doc(hidden)]
pub use crate::host::files as layer;

#[doc(hidden)]
pub use crate::server::{StoppedError, StoppedReplica};
#[doc(hidden)]
pub use durable_state::DurableState as Kept;
pub use durable_state::DurableState;
pub use format::{FORMAT_VERSION, Identity};
pub use recovery::{Damage, RecoveryError, SegmentFacts};
pub use verify::{Report, ShardReport, SnapshotFacts, Verdict, verify, verify_files};

pub(crate) use format::{Body, Entry, LogState, Record};
pub(crate) use snapshot_file::SnapshotHead;
pub use sync_thread::create_log;
#[cfg(test)]
pub(crate) use sync_thread::open_in;
pub(crate) use sync_thread::{DiskLog, DiskSnapshots, Opened, open};
pub(crate) use writer::Recovered;

use crate::consensus::SNAPSHOT_BYTES_MAX;
use crate::host::world;
use crate::types::ShardId;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use thiserror::Error;

/// Default size of a log segment in bytes. Each replica reserves twice as much.
pub const SEGMENT_BYTES: u64 = 8 << 20;
/// Largest segment that is written or read.
pub const SEGMENT_BYTES_MAX: u64 = 64 << 20;
/// Smallest segment. It must hold the records that are waiting when the disk becomes full.
pub const SEGMENT_BYTES_MIN: u64 = 64 << 10;
/// Largest snapshot file.
const SNAPSHOT_FILE_BYTES_MAX: u64 = SNAPSHOT_BYTES_MAX as u64 + (64 << 10);
/// Largest number of directories that may be set aside under one name.
const ASIDE_MAX: u32 = 1000;

/// Whether a replica's log survives the end of its process.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub enum Durability {
    /// Logs are kept in memory. A process that ends loses its log, and its node id is never reused.
    #[default]
    Memory,
    /// Logs are kept in files.
    Disk(DiskConfig),
}

/// Location and size of log files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskConfig {
    /// A directory for this node only. It contains one directory for each shard.
    pub directory: PathBuf,
    /// Whether the logs must exist, because the node id was used before. A missing log is then
    /// lost.
    pub must_exist: bool,
    /// Bytes of a segment.
    pub segment_bytes: u64,
}

impl DiskConfig {
    /// Returns a configuration for this directory. Missing logs are created.
    #[must_use]
    pub const fn new(directory: PathBuf) -> Self {
        Self { directory, must_exist: false, segment_bytes: SEGMENT_BYTES }
    }

    /// Returns the directory of one shard's replica.
    #[must_use]
    pub fn shard_directory(&self, shard: ShardId) -> PathBuf {
        self.directory.join(shard.to_string())
    }
}

/// Reasons why a log cannot be opened.
#[derive(Debug, Error)]
pub enum DiskError {
    /// The files cannot be used.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// Another process uses the directory.
    #[error("{0} is in use by another process: give each node its own directory")]
    InUse(PathBuf),
    /// The log does not exist but must.
    #[error("{0} contains no log, but this node's id was used before: the log is lost")]
    Lost(PathBuf),
    /// The disk has no room for the first segment.
    #[error("no room for a log segment of {0} bytes: free some space, or use another directory")]
    NoRoom(u64),
    /// The configured segment size is out of range.
    #[error(
        "a segment size of {0} bytes is out of range: {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}"
    )]
    SegmentBytes(u64),
    /// The system reported an error.
    #[error("disk error: {0}")]
    Io(#[from] io::Error),
}

impl DiskError {
    /// Returns whether this replica's log is lost. The node must then rejoin under a new id.
    #[must_use]
    pub const fn is_loss(&self) -> bool {
        matches!(self, Self::Lost(_) | Self::Recovery(RecoveryError::Damaged(_)))
    }
}

/// Disk events of all replicas of a node.
#[derive(Debug, Default)]
pub struct DiskCounts {
    /// Syncs of log segments.
    pub syncs: AtomicU64,
    /// Requests that were refused because the disk was full.
    pub refused_full: AtomicU64,
    /// Times that a disk became full.
    pub became_full: AtomicU64,
    /// Times that a full disk had room again.
    pub healed: AtomicU64,
    /// Snapshots that were postponed because the disk had no room.
    pub snapshots_put_off: AtomicU64,
    /// Replicas that were stopped because the disk failed.
    pub failures: AtomicU64,
}

impl DiskCounts {
    /// Returns the counters with their names.
    #[must_use]
    pub fn named(&self) -> [(&'static str, u64); 6] {
        [
            ("disk_syncs", &self.syncs),
            ("disk_refused_full", &self.refused_full),
            ("disk_became_full", &self.became_full),
            ("disk_healed", &self.healed),
            ("disk_snapshots_put_off", &self.snapshots_put_off),
            ("disk_failures", &self.failures),
        ]
        .map(|(name, counter)| (name, counter.load(Ordering::Relaxed)))
    }
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Renames a directory with damaged files, so that an operator can inspect them. Returns the new
/// path.
///
/// # Errors
/// If the system reports an error, or too many directories were set aside already.
pub fn set_aside(directory: &Path) -> io::Result<PathBuf> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy().into_owned();
    for number in 1..=ASIDE_MAX {
        let suffix = if number == 1 { String::new() } else { format!("-{number}") };
        let aside = directory.with_file_name(format!("{name}.damaged{suffix}"));
        if world::names(&aside).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return world::rename_directory(directory, &aside).map(|()| aside);
        }
    }
    Err(io::Error::other(format!(
        "{ASIDE_MAX} directories were set aside beside {}: remove some",
        directory.display()
    )))
}

/// The disk counters of a node, shared by its replicas.
pub(crate) type Counts = Arc<DiskCounts>;
