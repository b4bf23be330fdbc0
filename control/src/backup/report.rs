//! Describes what a backup contains.

use super::BackupError;
use crate::numbers;
use nearstate_placement::messages::backup_file::{BackupFacts, ShardFacts};
use nearstate_store::ShardId;
use serde::Serialize;
use std::time::{Duration, UNIX_EPOCH};

/// RFC 3339 has no form for years after 9999.
const TIME_MS_MAX: u64 = 250_000_000_000_000;

/// The content of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BackupReport {
    /// Name of the cluster.
    pub cluster: String,
    /// Lineage of the cluster, as 16 hexadecimal digits.
    pub lineage: String,
    /// When the backup began, in the form of RFC 3339.
    pub time: String,
    /// Number of slots.
    pub slots: u32,
    /// The flow shards.
    pub shards: Vec<BackupShard>,
    #[serde(skip)]
    settings: Option<String>,
}

/// The state of one flow shard in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BackupShard {
    /// The shard.
    #[serde(serialize_with = "numbers::shard")]
    pub shard: ShardId,
    /// Index of the last log entry that the state contains.
    pub log_index: u64,
    /// Number of its slots.
    pub slots: usize,
    /// Number of its entries.
    pub entries: u64,
    /// Size of the state.
    pub bytes: u64,
}

impl BackupReport {
    pub(super) fn new(facts: &BackupFacts) -> Self {
        let time_ms = if facts.time_ms < TIME_MS_MAX { facts.time_ms } else { 0 };
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time_ms));
        let shard = |shard: &ShardFacts| BackupShard {
            shard: ShardId(shard.shard),
            log_index: shard.log_index,
            slots: shard.slots.len(),
            entries: shard.entries,
            bytes: shard.bytes,
        };
        Self {
            cluster: facts.cluster.clone(),
            lineage: format!("{:016x}", facts.lineage),
            time: time.to_string(),
            slots: facts.slots,
            shards: facts.shards.iter().map(shard).collect(),
            settings: facts.settings.newest().map(|newest| newest.document.clone()),
        }
    }

    /// Number of entries in all shards.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.shards.iter().map(|shard| shard.entries).sum()
    }

    /// The cluster's newest settings, as `[chain]` of a configuration.
    ///
    /// # Errors
    /// If the cluster was of release 0.1.0, which has no such settings.
    pub fn settings(&self) -> Result<&str, BackupError> {
        self.settings.as_deref().ok_or(BackupError::NoSettings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_time_in_a_file_has_a_text() {
        let time = |time_ms| BackupReport::new(&BackupFacts { time_ms, ..Default::default() }).time;
        assert_eq!(time(86_400_999), "1970-01-02T00:00:00Z");
        assert!(time(TIME_MS_MAX - 1).starts_with("9892-"));
        assert_eq!(time(u64::MAX), "1970-01-01T00:00:00Z");
    }
}
