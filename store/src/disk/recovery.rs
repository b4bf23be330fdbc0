//! Restores the log from the bytes of its segments, or reports where they are damaged.
//!
//! Segments are read in order. Each starts where the previous one ended, so only the last one may
//! end in the middle of a record. A bad record there is a **torn tail** if a crash interrupted its
//! write: it was never acknowledged, and it is cut off. It is **damage** if a later record proves
//! that the bad one had been on the disk. Damage is never repaired here: the replica must not start
//! with it (promise P6).
//!
//! Memory use is bounded by the size of the input.

use super::format::{
    ALIGNMENT, BODY_BYTES_MAX, BadHeader, BadRecord, Entry, FORMAT_VERSION, Header, Identity,
    LogState, RECORD_HEAD, Record, check, decode,
};
use core::fmt;
use std::collections::VecDeque;
use thiserror::Error;

/// Damage that makes files unusable.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Damage {
    /// A record in the middle of the log is damaged.
    #[error("{file}, byte {at}: {what}; the file is damaged")]
    Record {
        /// The file.
        file: String,
        /// The record's offset in the file.
        at: u64,
        /// Description of the damage.
        what: &'static str,
    },
    /// A file as a whole is damaged.
    #[error("{file}: {what}")]
    File {
        /// The file.
        file: String,
        /// Description of the damage.
        what: &'static str,
    },
    /// A required file is missing.
    #[error("{0} is missing")]
    Missing(String),
}

/// Reasons why files cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecoveryError {
    /// The files are damaged.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// Another version of the program wrote the files.
    #[error(
        "{file} has format version {found}, this program reads {FORMAT_VERSION}: start the version \
         that wrote it"
    )]
    Version {
        /// The file.
        file: String,
        /// The version in the file.
        found: u32,
    },
    /// The files belong to another node, cluster, shard or incarnation.
    #[error(
        "{file} belongs to {} and {} of cluster {:#x}, incarnation {:#x}: give this \
         node its own directory, or an empty one",
        found.node, found.shard, found.cluster, found.life
    )]
    Foreign {
        /// The file.
        file: String,
        /// The owner of the file.
        found: Identity,
    },
}

/// Facts about one segment that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentFacts {
    /// The segment's file.
    pub file: String,
    /// The segment's number.
    pub number: u64,
    /// Bytes of the segment, without a torn tail.
    pub bytes: u64,
    /// Whole records in the segment.
    pub records: u64,
    /// The largest index of an entry that was written to the segment.
    pub last_index: Option<u64>,
    /// Bytes of a torn tail.
    pub torn: u64,
}

/// Reads segments in order and applies their records.
#[derive(Debug)]
pub(crate) struct Replay {
    /// The expected owner of the files, once known.
    identity: Option<Identity>,
    pub(crate) state: LogState,
    pub(crate) entries: VecDeque<Entry>,
    /// The index of the first of `entries`, or of the next entry if there is none.
    first_held: u64,
    /// The serial of the next record; `None` before the first segment.
    pub(crate) serial: Option<u64>,
    pub(crate) segments: Vec<SegmentFacts>,
}

/// Returns the file name of a segment.
pub(crate) fn segment_name(number: u64) -> String {
    format!("log-{number:016x}.segment")
}

/// Returns the number of a segment from its file name, or `None` for other files.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-")?.strip_suffix(".segment")?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    (segment_name(number) == name).then_some(number)
}

/// Returns the numbers of the valid segments: the longest run without a gap up to the last one. A
/// crash may have undone the removal of older ones in part.
pub(crate) fn latest_run(names: &[String]) -> Vec<u64> {
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| segment_number(name)).collect();
    numbers.sort_unstable();
    let gap = numbers.windows(2).rposition(|pair| pair[1] - pair[0] != 1);
    numbers.split_off(gap.map_or(0, |at| at + 1))
}

impl Replay {
    /// Returns an empty replay. Without an identity it accepts that of the first file.
    pub(crate) fn new(identity: Option<Identity>) -> Self {
        Self {
            identity,
            state: LogState::default(),
            entries: VecDeque::new(),
            first_held: 0,
            serial: None,
            segments: Vec::new(),
        }
    }

    pub(crate) const fn identity(&self) -> Option<Identity> {
        self.identity
    }

    /// Reads the next segment. `last` tells that no other one follows, so its tail may be torn.
    pub(crate) fn segment(
        &mut self,
        number: u64,
        bytes: &[u8],
        last: bool,
    ) -> Result<(), RecoveryError> {
        let file = segment_name(number);
        let header = self.header(number, bytes)?;
        let seed = header.seed();
        let mut at = super::format::HEADER_BYTES;
        let mut facts =
            SegmentFacts { file, number, bytes: 0, records: 0, last_index: None, torn: 0 };
        let mut serial = header.first_serial;
        while at < bytes.len() {
            let damage = |what| Damage::Record { file: facts.file.clone(), at: at as u64, what };
            let (place, record, length) = match decode(seed, &bytes[at..]) {
                Ok(read) => read,
                Err(BadRecord::Content(what)) => return Err(damage(what).into()),
                Err(BadRecord::Cut | BadRecord::Checksum) if !last => {
                    return Err(
                        damage("the record is incomplete, but newer segments follow").into()
                    );
                }
                Err(BadRecord::Cut | BadRecord::Checksum) => {
                    if known_durable(seed, &bytes[at..], serial) {
                        return Err(
                            damage("the record is incomplete, but newer records follow").into()
                        );
                    }
                    facts.torn = (bytes.len() - at) as u64;
                    break;
                }
            };
            if place.serial != serial {
                return Err(damage("the record has a wrong serial number").into());
            }
            if let Record::Entry(entry) = &record {
                facts.last_index = facts.last_index.max(Some(entry.at.index));
            }
            self.take(record, facts.records == 0).map_err(damage)?;
            (at, serial, facts.records) = (at + length, serial + 1, facts.records + 1);
        }
        if facts.records == 0 {
            let what = "its first record is missing";
            return Err(Damage::File { file: facts.file, what }.into());
        }
        facts.bytes = at as u64;
        self.serial = Some(serial);
        self.segments.push(facts);
        Ok(())
    }

    fn header(&mut self, number: u64, bytes: &[u8]) -> Result<Header, RecoveryError> {
        let file = segment_name(number);
        let header = match Header::decode(bytes) {
            Ok(header) => header,
            Err(BadHeader::Version(found)) => return Err(RecoveryError::Version { file, found }),
            Err(BadHeader::Damaged(what)) => return Err(Damage::File { file, what }.into()),
        };
        if *self.identity.get_or_insert(header.identity) != header.identity {
            return Err(RecoveryError::Foreign { file, found: header.identity });
        }
        if header.number != number {
            let what = "it is another segment under this name";
            return Err(Damage::File { file, what }.into());
        }
        // This check also detects a segment that was cut at the end of a record.
        if self.serial.is_some_and(|serial| serial != header.first_serial) {
            let what = "it does not begin where the one before it ends";
            return Err(Damage::File { file, what }.into());
        }
        Ok(header)
    }

    fn take(&mut self, record: Record, opens: bool) -> Result<(), &'static str> {
        if opens != matches!(record, Record::Base(_)) {
            return Err("the log's state must be the first record of a segment and no other");
        }
        if let Record::Base(base) = &record {
            if self.serial.is_some() && *base != self.state {
                return Err("it contradicts the segment before it");
            }
            if self.serial.is_none() {
                self.first_held = base.next();
            }
        }
        self.state.apply(&record)?;
        match record {
            Record::Entry(entry) => {
                let index = entry.at.index;
                if index < self.first_held || self.entries.is_empty() {
                    self.entries.clear();
                    self.first_held = index;
                }
                self.entries.truncate((index - self.first_held) as usize);
                self.entries.push_back(entry);
            }
            Record::Truncate(_) => {
                let next = self.state.next();
                self.entries.truncate(next.saturating_sub(self.first_held) as usize);
                self.first_held = self.first_held.min(next);
            }
            Record::Purge(_) => self.drop_purged(),
            Record::Base(_) | Record::Vote(_) | Record::Committed(_) | Record::Closed => {}
        }
        Ok(())
    }

    fn drop_purged(&mut self) {
        let first = self.state.first;
        let gone = first.saturating_sub(self.first_held).min(self.entries.len() as u64);
        self.entries.drain(..gone as usize);
        self.first_held = self.first_held.max(first);
    }

    /// Checks that no entry is missing.
    pub(crate) fn finish(&mut self) -> Result<(), Damage> {
        self.drop_purged();
        let first = self.state.first;
        let next = self.state.next();
        let held = self.entries.len() as u64;
        if self.serial.is_none() {
            return Err(Damage::Missing("the first segment".to_owned()));
        }
        if held != next - first || (held > 0 && self.first_held != first) {
            return Err(Damage::Missing(format!("a segment with entries from {first} on")));
        }
        Ok(())
    }
}

/// Returns whether a later whole record proves that record `serial` was on the disk. Records of the
/// same interrupted write prove nothing about each other.
fn known_durable(seed: u32, bytes: &[u8], serial: u64) -> bool {
    let smallest = RECORD_HEAD.next_multiple_of(ALIGNMENT);
    let most = serial.saturating_add((bytes.len() / smallest) as u64);
    let mut at = ALIGNMENT;
    while let Some(rest) = bytes.get(at..).filter(|rest| rest.len() >= smallest) {
        let word = |from: usize| rest[from..].first_chunk().map(|word| u64::from_le_bytes(*word));
        let plausible = word(8).is_some_and(|found| (serial..=most).contains(&found))
            && u32::from_le_bytes([rest[0], rest[1], rest[2], rest[3]]) as usize <= BODY_BYTES_MAX;
        match plausible.then(|| check(seed, rest)) {
            Some(Ok((place, _))) if place.durable > serial => return true,
            Some(Ok((_, length))) => at += length,
            _ => at += ALIGNMENT,
        }
    }
    false
}

impl fmt::Display for SegmentFacts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, bytes, records, torn, .. } = self;
        write!(f, "{file}: {records} records in {bytes} bytes")?;
        if *torn > 0 {
            write!(f, ", {torn} bytes of a torn tail")?;
        }
        Ok(())
    }
}
