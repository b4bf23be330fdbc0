//! The settings of the consensus library for one replica.

use super::{ReplicaSetup, repeat_period};
use crate::consensus::Timing;
use openraft::{Config, SnapshotPolicy, StepDownPolicy};

/// Largest number of log entries kept after a snapshot, for followers that are slightly behind.
pub(super) const KEEP_LOGS: u64 = 1_000;

pub(super) fn of(setup: &ReplicaSetup) -> Result<Config, openraft::ConfigError> {
    let Timing { heartbeat_ms, election_min_ms, election_max_ms, .. } = setup.timing;
    Config {
        cluster_name: setup.shard.to_string(),
        // Heartbeats are sent on request only (see [`crate::shard::heartbeat`]).
        enable_tick: false,
        // The library passes this interval to its requests as their timeout (see `call_timeout`).
        heartbeat_interval: heartbeat_ms.max(repeat_period(&setup.timing).as_millis() as u64),
        election_timeout_min: election_min_ms,
        election_timeout_max: election_max_ms,
        install_snapshot_timeout: 10_000,
        max_payload_entries: crate::net::messages::ENTRIES_MAX as u64,
        replication_lag_threshold: setup.compaction.entries.saturating_mul(2).max(KEEP_LOGS),
        // [`Replica::compact`] also applies the limit in bytes, which the library does not count.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(setup.compaction.entries),
        max_in_snapshot_log_to_keep: KEEP_LOGS.min(setup.compaction.entries),
        purge_batch_size: 64,
        api_channel_size: Some(4096),
        // A single voter would elect itself before its probation begins.
        enable_elect: false,
        enable_pre_vote: Some(true),
        broadcast_submitted_on_append: Some(true),
        // A restarted leader must not continue in its old term. Followers may have entries of that
        // term that never reached its own disk, and it would write different ones at their
        // positions.
        enable_leader_restore: Some(false),
        // If a follower has lost log entries, the leader sends them again instead of stopping.
        allow_log_reversion: Some(true),
        // A removed leader would otherwise hand over by itself, without waiting for its lease.
        // `change_voters` never removes a node that leads.
        removed_leader_step_down: StepDownPolicy::Never,
        backoff: Some("20ms".to_string()),
        ..Config::default()
    }
    .validate()
}
