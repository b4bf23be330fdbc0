//! Records of one process, in a separate file.
//!
//! Each call appends its records with one system call before the process continues. Records of a
//! killed process stay in the page cache. An interrupted call ends at a page boundary, which is
//! also a record boundary. Times are those of the host's boot clock. A process in a time namespace
//! subtracts the offset of its clock.

use nearstate::store::host::clock::boot_now;
use nearstate::store::{NodeId, Time};
use nearstate_sim::evidence::{History, Record, Scribe, WORDS};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

const BYTES: usize = WORDS * 8;

/// File with the clock offsets of a process.
const OFFSETS: &str = "/proc/self/timens_offsets";

/// The record file of a process.
#[derive(Debug)]
pub(crate) struct RecordFile {
    file: File,
    /// How far this process's boot clock is ahead of the host's.
    ahead_ns: i128,
    /// Number of operations whose result a client knows.
    told: AtomicU64,
}

impl RecordFile {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create_new(true).open(path)?;
        Ok(Self { file, ahead_ns: ahead_ns()?, told: AtomicU64::new(0) })
    }

    pub(crate) fn told(&self) -> u64 {
        self.told.load(Ordering::Relaxed)
    }
}

/// Reads the offset of the boot clock. The file has a line per clock, with seconds and nanoseconds.
fn ahead_ns() -> io::Result<i128> {
    let offsets = match std::fs::read_to_string(OFFSETS) {
        Ok(offsets) => offsets,
        // A kernel without such namespaces.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(error),
    };
    let mut words = offsets.split_whitespace().skip_while(|word| *word != "boottime").skip(1);
    let mut number = || words.next().and_then(|word| word.parse::<i128>().ok());
    let ahead = number().zip(number()).map(|(seconds, ns)| seconds * 1_000_000_000 + ns);
    ahead.ok_or_else(|| io::Error::other(format!("{OFFSETS} says {offsets:?}")))
}

impl Scribe for RecordFile {
    fn look(&self) -> (Time, Time) {
        let now = boot_now();
        let common = i128::from(now.0) - self.ahead_ns;
        (now, Time(u64::try_from(common).expect("the host's clock shows a time")))
    }

    /// # Panics
    /// If the file cannot be written, because an incomplete history proves nothing.
    fn write(&self, records: &[Record]) {
        let mut bytes = Vec::with_capacity(records.len() * BYTES);
        for record in records {
            for word in record.to_words() {
                bytes.extend_from_slice(&word.to_le_bytes());
            }
            if matches!(record, Record::Answered { .. } | Record::Read(_)) {
                self.told.fetch_add(1, Ordering::Relaxed);
            }
        }
        (&self.file).write_all(&bytes).expect("there is room for records");
    }
}

/// The record file of one process of a node. Node 0 is the test itself.
pub(crate) fn path_of(directory: &Path, node: NodeId, life: u64) -> PathBuf {
    directory.join(format!("{}.{life}.records", node.0))
}

/// All records of a file, in the order in which they were written.
fn read(path: &Path) -> io::Result<Vec<Record>> {
    let bytes = std::fs::read(path)?;
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, format!("{path:?}: no record"));
    let (records, _cut_short) = bytes.as_chunks::<BYTES>();
    records
        .iter()
        .map(|bytes| {
            let mut words = [0; WORDS];
            for (word, bytes) in words.iter_mut().zip(bytes.as_chunks::<8>().0) {
                *word = u64::from_le_bytes(*bytes);
            }
            Record::of_words(words).ok_or_else(invalid)
        })
        .collect()
}

/// Combines all records of a directory.
pub(crate) fn history(directory: &Path) -> io::Result<History> {
    // The processes of a node, in their order.
    let mut lives = BTreeMap::new();
    for file in std::fs::read_dir(directory)? {
        let path = file?.path();
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        let Some((node, life)) = stem.split_once('.') else { continue };
        let (Ok(node), Ok(life)) = (node.parse(), life.parse::<u64>()) else { continue };
        lives.insert((NodeId(node), life), path);
    }
    let mut history = History::default();
    for ((node, _), path) in lives {
        history.add(node, &read(&path)?);
    }
    Ok(history)
}

#[test]
fn records_are_read_as_written_and_an_incomplete_one_is_left_out() {
    use nearstate::store::{LogIndex, Outcome, Refusal, ShardId, Term, Version};
    use nearstate_sim::evidence::{Action, KeyNumber, OpId, ReadRecord, Seen, Way};
    let at = Time(5);
    let op = OpId::new(7, 9);
    let key = KeyNumber(77);
    let term = Term(3);
    let shard = ShardId(2);
    let index = LogIndex(11);
    let version = Version(6);
    let mut all = vec![
        Record::Received { at, payload: u64::MAX },
        Record::Applied { at, shard, index, term, payload: 4 },
        Record::Entered { at, shard, index },
        Record::Hashed { shard, index, hash: 12 },
        Record::Owner { at, shard, term },
        Record::Leader { at, shard, term, leader: NodeId(8) },
        Record::Promoted { at, node: NodeId(8) },
        Record::Final { key, op, version },
        Record::FinalEnd { shard, applied: index, entries: 1 },
        Record::Answered { at, op, outcome: None },
        Record::Expired { op, key, version },
        Record::Ended { op, key, version },
        Record::Given { key, port: 6 },
    ];
    for outcome in [
        Outcome::Committed(index),
        Outcome::ConditionFailed(1),
        Outcome::Refused(Refusal::PoolEmpty),
        Outcome::Elsewhere(shard),
    ] {
        all.push(Record::Answered { at, op, outcome: Some(outcome) });
        all.push(Record::Decided { op, outcome });
    }
    for action in [
        Action::Put,
        Action::Create,
        Action::Swap(op, version),
        Action::Delete,
        Action::Free(op, version),
        Action::Expire(version),
        Action::End(version),
    ] {
        all.push(Record::Invoked { at, op, key, action });
    }
    for way in Way::ALL {
        for seen in [Seen::Nothing, Seen::Entry(op, version), Seen::Nonsense] {
            all.push(Record::Read(ReadRecord {
                from: at,
                to: Time(6),
                key,
                shard,
                way,
                seen,
                term,
            }));
        }
    }
    let directory = tempfile::tempdir().unwrap();
    let path = path_of(directory.path(), NodeId(1), 1);
    RecordFile::create(&path).unwrap().write(&all);
    assert_eq!(read(&path).unwrap(), all);
    let bytes = std::fs::read(&path).unwrap();
    std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    assert_eq!(read(&path).unwrap(), all[..all.len() - 1]);
}
