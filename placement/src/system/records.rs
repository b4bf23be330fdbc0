//! Records: small values under keys, which the system shard stores for the services of a cluster.
//!
//! Tokens, failure domains and drains are records. The system shard does not interpret them, so a
//! new kind of record needs no new format. Every node follows all records, so services write them
//! on events, and never periodically.
//!
//! A cluster that starts with a backup gets its records, except those with keys that begin with
//! `transient/`. Such records describe the members of one cluster, or work under way.
//!
//! **Invariant:** A change takes effect as a whole or not at all, and only if each record that it
//! expects is unchanged. Test: `a_refused_change_writes_nothing`.

use crate::archive::{DecodeError, limit};
use crate::limits::COUNTED_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::ops::Bound;
use thiserror::Error;

/// The level from which a cluster has records.
pub const RECORDS_LEVEL: u32 = 2;
/// Number of records. All replicas must refuse the same changes, so the limits of this file may
/// change only with a new level.
pub const RECORDS_MAX: usize = 4096;
/// Bytes of a key.
pub const KEY_BYTES_MAX: usize = 256;
/// Bytes of a value, as JSON text.
pub const VALUE_BYTES_MAX: usize = 16 << 10;
/// Bytes of all records, as JSON text. They fit into one message.
pub const RECORDS_BYTES_MAX: usize = 768 << 10;
/// Bytes of a change, as JSON text. It fits into one log entry.
pub const CHANGE_BYTES_MAX: usize = 192 << 10;
/// Writes of a change. A write may walk all records, on the thread that also renews leases.
pub const WRITES_MAX: usize = 32;

/// The beginning of the keys that end with their cluster.
const TRANSIENT: &str = "transient/";
/// Most bytes that the JSON text of a record has besides its key and value.
const FRAMING_BYTES: usize = 48;
/// Digits of the revision in the key of an appended record. They make keys sort by age.
const APPENDED_DIGITS: usize = 15;
/// The beginning of every encoded change.
const CHANGE_BEGINS: &[u8] = br#"{"change-records":"#;

/// A value as its writer has encoded it. All replicas keep the same text.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
struct Json(Box<RawValue>);

impl Json {
    fn of(value: &impl Serialize) -> Self {
        Self(serde_json::value::to_raw_value(value).expect("plain values can be written as JSON"))
    }

    fn read<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_str(self.0.get()).ok()
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get()
    }
}

impl Eq for Json {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The revision that wrote the value.
    revision: u64,
    value: Json,
}

/// All records of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Records {
    revision: u64,
    records: BTreeMap<String, Record>,
}

/// Conditions and writes that take effect together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[must_use]
pub struct RecordChange {
    expected: BTreeMap<String, u64>,
    writes: Vec<Write>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Write {
    Put { key: String, value: Json },
    Delete { key: String },
    Append { prefix: String, value: Json, keep: usize },
}

/// A change as it stands in the log, and in the message of a client.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Command<C> {
    ChangeRecords(C),
}

/// Why a change of records was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RecordRefusal {
    /// The level of the cluster is too low.
    #[error(
        "the cluster cannot store this yet: run `nearstate upgrade confirm` once all nodes run \
         this release"
    )]
    LevelTooLow,
    /// A record that the change expects has changed. Holds its key.
    #[error("the record {0:?} has changed meanwhile: repeat the operation")]
    Changed(String),
    /// A key, a value or the whole change exceeds its limit.
    #[error("a name or text is too long to be stored: shorten it")]
    TooLarge,
    /// The change has more than [`WRITES_MAX`] writes.
    #[error("a change may write {WRITES_MAX} records at most: divide it")]
    TooManyWrites,
    /// The records would exceed their number or their bytes.
    #[error("the cluster has no room for more records: revoke tokens that are no longer used")]
    Full,
}

impl Records {
    /// Number of changes so far. Newer records of a cluster have a higher revision.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the revision that wrote a record, or 0 if there is none.
    #[must_use]
    pub fn revision_of(&self, key: &str) -> u64 {
        self.records.get(key).map_or(0, |record| record.revision)
    }

    /// Returns the value of a record. Returns `None` if there is none, or it has another type.
    #[must_use]
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        self.records.get(key)?.value.read()
    }

    /// Returns the values of this type below a prefix, in order, with the rest of their keys.
    pub fn under<'a, T: DeserializeOwned>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, T)> {
        self.range(prefix).filter_map(|(rest, record)| Some((rest, record.value.read()?)))
    }

    fn range<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Record)> {
        let from = self.records.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(key, record)| Some((key.strip_prefix(prefix)?, record)))
    }

    /// Returns the records for a new cluster that starts with a backup of these.
    #[must_use]
    pub fn lasting(&self) -> Self {
        let mut lasting = self.clone();
        lasting.records.retain(|key, _| !key.starts_with(TRANSIENT));
        lasting
    }

    /// Applies a change, and returns the new revision.
    ///
    /// # Errors
    /// If an expected record has changed, or a limit is exceeded. Nothing has changed then.
    pub fn apply(&mut self, change: &RecordChange) -> Result<u64, RecordRefusal> {
        if change.writes.len() > WRITES_MAX {
            return Err(RecordRefusal::TooManyWrites);
        }
        let mut expected = change.expected.iter();
        if let Some((key, _)) = expected.find(|(key, was)| self.revision_of(key) != **was) {
            return Err(RecordRefusal::Changed(key.clone()));
        }
        let mut next = Self { revision: self.revision + 1, records: self.records.clone() };
        change.writes.iter().for_each(|write| next.write(write));
        next.check_limits()?;
        *self = next;
        Ok(self.revision)
    }

    fn write(&mut self, write: &Write) {
        let revision = self.revision;
        match write {
            Write::Put { key, value } => {
                self.records.insert(key.clone(), Record { revision, value: value.clone() });
            }
            Write::Delete { key } => drop(self.records.remove(key)),
            Write::Append { prefix, value, keep } => {
                let key = format!("{prefix}{revision:0APPENDED_DIGITS$}");
                self.records.insert(key, Record { revision, value: value.clone() });
                let surplus = self.range(prefix).count().saturating_sub(*keep);
                let keys = self.range(prefix).map(|(rest, _)| format!("{prefix}{rest}"));
                for oldest in keys.take(surplus).collect::<Vec<_>>() {
                    self.records.remove(&oldest);
                }
            }
        }
    }

    fn check_limits(&self) -> Result<(), RecordRefusal> {
        let mut bytes = 0;
        for (key, record) in &self.records {
            let value_bytes = record.value.0.get().len();
            if key.len() > KEY_BYTES_MAX || value_bytes > VALUE_BYTES_MAX {
                return Err(RecordRefusal::TooLarge);
            }
            bytes += Json::of(key).0.get().len() + value_bytes + FRAMING_BYTES;
        }
        if self.records.len() > RECORDS_MAX || bytes > RECORDS_BYTES_MAX {
            return Err(RecordRefusal::Full);
        }
        Ok(())
    }

    /// Checks records that come from another node or from a file.
    ///
    /// # Errors
    /// If they exceed a limit, or have revisions that no cluster reaches.
    pub fn validate(&self) -> Result<(), DecodeError> {
        let is_known = |record: &Record| (1..=self.revision).contains(&record.revision);
        if self.revision > COUNTED_MAX || !self.records.values().all(is_known) {
            return Err(DecodeError::Inconsistent("a revision is impossible".to_owned()));
        }
        let too_large = |_| DecodeError::Inconsistent("the records exceed a limit".to_owned());
        self.check_limits().map_err(too_large)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain values can be written as JSON")
    }

    pub(super) fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        let records: Self = decode(text, RECORDS_BYTES_MAX + FRAMING_BYTES)?;
        records.validate()?;
        Ok(records)
    }
}

fn decode<T: DeserializeOwned>(text: &[u8], bytes_max: usize) -> Result<T, DecodeError> {
    limit("bytes of a text", text.len(), bytes_max)?;
    serde_json::from_slice(text).map_err(|error| DecodeError::Inconsistent(error.to_string()))
}

impl RecordChange {
    /// Begins a change without conditions and writes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the condition that a record still has this revision. 0 expects that there is none.
    pub fn expect(mut self, key: impl Into<String>, revision: u64) -> Self {
        self.expected.insert(key.into(), revision);
        self
    }

    /// Writes a record.
    pub fn put(mut self, key: impl Into<String>, value: &impl Serialize) -> Self {
        self.writes.push(Write::Put { key: key.into(), value: Json::of(value) });
        self
    }

    /// Removes a record, if there is one.
    pub fn delete(mut self, key: impl Into<String>) -> Self {
        self.writes.push(Write::Delete { key: key.into() });
        self
    }

    /// Adds a record to the list below a prefix, and keeps the newest `keep` of that list. The key
    /// ends with the new revision, so a change can add only one record to a list.
    pub fn append(mut self, prefix: &str, value: &impl Serialize, keep: usize) -> Self {
        self.writes.push(Write::Append { prefix: prefix.to_owned(), value: Json::of(value), keep });
        self
    }

    /// Whether a second copy adds nothing: it appends to no list, or the first ends a condition.
    #[doc(hidden)]
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        let ends_condition = |write: &Write| match write {
            Write::Put { key, .. } => self.expected.contains_key(key),
            Write::Delete { key } => self.expected.get(key).is_some_and(|revision| *revision > 0),
            Write::Append { .. } => false,
        };
        let appends = |write: &Write| matches!(write, Write::Append { .. });
        self.writes.iter().any(ends_condition) || !self.writes.iter().any(appends)
    }

    /// Whether a log entry or message is a change of records, and not another command.
    #[must_use]
    pub fn is_one(payload: &[u8]) -> bool {
        payload.starts_with(CHANGE_BEGINS)
    }

    /// Encodes the change for the log or the network. No log may get it below [`RECORDS_LEVEL`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let command = Command::ChangeRecords(self);
        serde_json::to_vec(&command).expect("plain values can be written as JSON")
    }

    /// Decodes a change.
    ///
    /// # Errors
    /// If the text is no change, or is longer than [`CHANGE_BYTES_MAX`].
    pub fn decode(text: &[u8]) -> Result<Self, DecodeError> {
        decode(text, CHANGE_BYTES_MAX).map(|Command::ChangeRecords(change)| change)
    }

    pub(super) fn encode_reply(reply: &Result<u64, RecordRefusal>) -> Vec<u8> {
        serde_json::to_vec(reply).expect("plain values can be written as JSON")
    }

    /// Decodes the system shard's reply to a change: the new revision, or the refusal.
    #[must_use]
    pub fn decode_reply(text: &[u8]) -> Option<Result<u64, RecordRefusal>> {
        decode(text, CHANGE_BYTES_MAX).ok()
    }
}

#[cfg(test)]
mod tests;
