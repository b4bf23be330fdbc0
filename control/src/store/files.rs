//! Checks whether stopped nodes can start with their files.

use super::StoreError;
use super::stopped::node_directories;
use nearstate_store::LogIndex;
use nearstate_store::disk::{self, SegmentFacts, ShardReport, Verdict};
use serde::Serialize;
use std::path::Path;

/// The check of the node directories in a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FilesReport {
    /// The nodes, sorted by their directories.
    pub nodes: Vec<NodeFiles>,
}

impl FilesReport {
    /// Whether every node can start with its files.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.nodes.iter().all(|node| node.is_usable)
    }
}

/// The files of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodeFiles {
    /// The node's directory.
    pub directory: String,
    /// Whether all its replicas can start.
    pub is_usable: bool,
    /// Its replicas, sorted by name.
    pub shards: Vec<ReplicaFiles>,
}

/// The files of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicaFiles {
    /// Name of the replica's directory, such as `shard-1`.
    pub shard: String,
    /// Whether the replica can start.
    pub state: FilesState,
    /// What is wrong, unless the files are whole.
    pub why: Option<String>,
    /// Id of the node that wrote the files, if they name it.
    pub node: Option<u64>,
    /// Index of the first log entry.
    pub first: Option<u64>,
    /// Index of the last log entry.
    pub last: Option<u64>,
    /// Index of the last log entry that the replica knew to be committed.
    pub committed: Option<u64>,
    /// Index of the last log entry in the newest snapshot.
    pub snapshot_last: Option<u64>,
    /// Size of the newest snapshot.
    pub snapshot_bytes: Option<u64>,
    /// Term of the last vote.
    pub term: Option<u64>,
    /// The files of the log, in their order.
    pub segments: Vec<LogSegment>,
}

/// The state of a replica's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FilesState {
    /// The files are intact.
    Whole,
    /// The log ends in a write that was never acknowledged. The next start cuts it off.
    Torn,
    /// The files cannot be used.
    Damaged,
    /// The directory has no log.
    Empty,
}

/// One file of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LogSegment {
    /// Name of the file.
    pub file: String,
    /// Its size without a torn end.
    pub bytes: u64,
    /// Number of its whole records.
    pub records: u64,
    /// Size of its torn end.
    pub torn_bytes: u64,
}

impl ReplicaFiles {
    fn new(report: ShardReport) -> Self {
        let number = |index: Option<LogIndex>| index.map(|index| index.0);
        let (state, why) = match report.verdict {
            Verdict::Whole => (FilesState::Whole, None),
            Verdict::TornTail(bytes) => {
                (FilesState::Torn, Some(format!("{bytes} bytes at the end are torn")))
            }
            Verdict::Unusable(error) => (FilesState::Damaged, Some(error.to_string())),
            Verdict::Empty => (FilesState::Empty, Some("no log was found".to_owned())),
        };
        let segment = |SegmentFacts { file, bytes, records, torn, .. }| LogSegment {
            file,
            bytes,
            records,
            torn_bytes: torn,
        };
        Self {
            shard: report.name,
            state,
            why,
            node: report.identity.map(|identity| identity.node.0),
            first: number(report.first),
            last: number(report.last),
            committed: number(report.committed),
            snapshot_last: report.snapshot.and_then(|snapshot| number(snapshot.last)),
            snapshot_bytes: report.snapshot.map(|snapshot| snapshot.bytes),
            term: report.vote.map(|(term, _)| term.0),
            segments: report.segments.into_iter().map(segment).collect(),
        }
    }
}

/// Checks a node's directory `CLUSTER.NAME.disk`, or all of them in a directory. It blocks the
/// thread while it reads the files, and changes none.
///
/// # Errors
/// If the directory has no logs or cannot be read, or a running node uses it.
pub fn verify_files(directory: &Path) -> Result<FilesReport, StoreError> {
    let found = node_directories(directory)
        .map_err(|source| StoreError::Directory { directory: directory.to_owned(), source })?;
    let mut nodes = Vec::new();
    for node in found {
        let report = disk::verify(&node)
            .map_err(|source| StoreError::Logs { directory: directory.to_owned(), source })?;
        if !report.shards.is_empty() {
            nodes.push(NodeFiles {
                directory: node.display().to_string(),
                is_usable: report.is_usable(),
                shards: report.shards.into_iter().map(ReplicaFiles::new).collect(),
            });
        }
    }
    if nodes.is_empty() {
        return Err(StoreError::NoLogs(directory.to_owned()));
    }
    Ok(FilesReport { nodes })
}
