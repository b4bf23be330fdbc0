//! Reports the contents and the damage of a stopped node's files, without changing them.
//!
//! It uses the decoding of a normal start. [`verify_files`] works on the given bytes only.

use super::format::Identity;
use super::recovery::{Damage, RecoveryError, Replay, SegmentFacts, latest_run};
use super::snapshot_file::{self, SnapshotHead};
use super::writer::check_snapshot;
use super::{DiskError, SEGMENT_BYTES_MAX};
use crate::host::files::ReadFiles;
use crate::host::world;
use crate::types::{LogIndex, NodeId, Term};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// Whether a node can start with the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The files are intact.
    Whole,
    /// The files are intact except for an incomplete write at the end of the log. The next start
    /// removes these bytes. They were never acknowledged.
    TornTail(u64),
    /// The files cannot be used.
    Unusable(RecoveryError),
    /// The directory holds no files.
    Empty,
}

/// Facts about the newest snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFacts {
    /// The last log entry that the snapshot contains.
    pub last: Option<LogIndex>,
    /// Bytes of the snapshot's content.
    pub bytes: u64,
}

/// Facts about the files of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardReport {
    /// The directory's name.
    pub name: String,
    /// The owner of the files, if they name it.
    pub identity: Option<Identity>,
    /// The segments that were read, in order.
    pub segments: Vec<SegmentFacts>,
    /// The newest snapshot.
    pub snapshot: Option<SnapshotFacts>,
    /// The last vote: its term and candidate.
    pub vote: Option<(Term, NodeId)>,
    /// The first entry in the log.
    pub first: Option<LogIndex>,
    /// The last entry in the log.
    pub last: Option<LogIndex>,
    /// The last entry that the replica knew to be committed.
    pub committed: Option<LogIndex>,
    /// Whether the replica can start with its files.
    pub verdict: Verdict,
}

/// Facts about all replicas in a node's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// One report for each shard, sorted by name.
    pub shards: Vec<ShardReport>,
}

impl Report {
    /// Returns whether all replicas can start.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        let usable =
            |shard: &ShardReport| matches!(shard.verdict, Verdict::Whole | Verdict::TornTail(_));
        self.shards.iter().all(usable)
    }
}

/// Checks a node's log directory, [`super::DiskConfig::directory`].
///
/// # Errors
/// If the directory cannot be read, or a running process uses it.
pub fn verify(directory: &Path) -> Result<Report, DiskError> {
    let mut shards = Vec::new();
    for name in world::names(directory)? {
        let path = directory.join(&name);
        if !world::has_replica(&path) {
            continue;
        }
        let Some(mut files) = world::open_to_inspect(&path)? else {
            return Err(DiskError::InUse(path));
        };
        let names = files.list()?;
        shards.push(inspect(name, &mut files, &names));
    }
    shards.sort_by(|one, two| one.name.cmp(&two.name));
    Ok(Report { shards })
}

/// Checks the files of one replica, given by name.
#[must_use]
pub fn verify_files(name: &str, files: &BTreeMap<String, Vec<u8>>) -> ShardReport {
    let names: Vec<String> = files.keys().cloned().collect();
    inspect(name.to_owned(), &mut FilesInMemory(files), &names)
}

fn inspect(name: String, files: &mut impl ReadFiles, names: &[String]) -> ShardReport {
    let mut replay = Replay::new(None);
    let mut snapshot = None;
    let usable = read(files, names, &mut replay, &mut snapshot);
    let torn = replay.segments.last().map_or(0, |facts| facts.torn);
    let verdict = match usable {
        Err(error) => Verdict::Unusable(error),
        Ok(()) if replay.segments.is_empty() => Verdict::Empty,
        Ok(()) if torn > 0 => Verdict::TornTail(torn),
        Ok(()) => Verdict::Whole,
    };
    let state = replay.state;
    ShardReport {
        name,
        identity: replay.identity(),
        snapshot: snapshot.map(|(head, content)| SnapshotFacts {
            last: head.last_log.map(|at| LogIndex(at.index)),
            bytes: content.len() as u64,
        }),
        vote: state.vote.map(|vote| (Term(vote.term), NodeId(vote.node))),
        first: (state.first < state.next()).then_some(LogIndex(state.first)),
        last: state.last.map(|at| LogIndex(at.index)),
        committed: state.committed.map(|at| LogIndex(at.index)),
        segments: replay.segments,
        verdict,
    }
}

/// The head and the content of a snapshot.
type Snapshot = (SnapshotHead, Vec<u8>);

/// Reads everything that a replica's files hold.
pub(crate) fn read_all(
    files: &mut impl ReadFiles,
) -> Result<(Replay, Option<Snapshot>), DiskError> {
    let mut replay = Replay::new(None);
    let mut snapshot = None;
    let names = files.list()?;
    read(files, &names, &mut replay, &mut snapshot)?;
    Ok((replay, snapshot))
}

fn read(
    files: &mut impl ReadFiles,
    names: &[String],
    replay: &mut Replay,
    snapshot: &mut Option<Snapshot>,
) -> Result<(), RecoveryError> {
    let run = latest_run(names);
    for (place, number) in run.iter().enumerate() {
        let file = super::recovery::segment_name(*number);
        let unreadable = |_| Damage::File { file: file.clone(), what: "it cannot be read" };
        let bytes = files.read(&file, SEGMENT_BYTES_MAX).map_err(unreadable)?;
        replay.segment(*number, &bytes, place + 1 == run.len())?;
    }
    let newest = match snapshot_file::read_newest(files, names, replay.identity()) {
        Ok(newest) => newest,
        Err(DiskError::Recovery(error)) => return Err(error),
        Err(other) => {
            tracing::warn!(error = %other, "a snapshot cannot be read");
            let file = "the newest snapshot".to_owned();
            return Err(Damage::File { file, what: "it cannot be read" }.into());
        }
    };
    *snapshot = newest.map(|(_, head, content)| (head, content));
    if run.is_empty() && snapshot.is_none() {
        return Ok(());
    }
    replay.finish()?;
    check_snapshot(&replay.state, snapshot.as_ref().map(|(head, _)| head))
}

/// Files in memory, for reading only.
struct FilesInMemory<'a>(&'a BTreeMap<String, Vec<u8>>);

impl ReadFiles for FilesInMemory<'_> {
    fn list(&mut self) -> io::Result<Vec<String>> {
        Ok(self.0.keys().cloned().collect())
    }

    fn read(&mut self, name: &str, most: u64) -> io::Result<Vec<u8>> {
        match self.0.get(name) {
            Some(bytes) if bytes.len() as u64 > most => Err(io::ErrorKind::FileTooLarge.into()),
            Some(bytes) => Ok(bytes.clone()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }
}
