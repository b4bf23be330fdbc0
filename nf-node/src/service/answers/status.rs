//! Reports the status of a node and of its replicas.

use super::counts::NodeCounts;
use crate::service::state::control::group_status;
use crate::service::state::feature::StatusCounts;
use crate::service::state::node_state::NodeState;
use nearstate_placement::messages::api::{ShardRole, ShardStatus, StatusReport};
use nearstate_store::host::clock::boot_now;
use nearstate_store::{LogIndex, ShardId, TableReader, Time};
use std::sync::atomic::Ordering;

/// Returns the status of this node, with these counts.
pub(super) fn report(state: &NodeState, counts: &NodeCounts) -> StatusReport {
    let NodeState { profile, cluster, .. } = state;
    let now = boot_now();
    let mut all = StatusCounts(counts.named());
    state.features.iter().for_each(|feature| feature.status(state, &mut all));
    let StatusCounts(mut counters) = all;
    let faults = [
        ("settings_unsaved", &state.has_unsaved_settings),
        ("settings_unusable", &state.has_unusable_settings),
        ("host_forwards", &state.is_bypassed),
    ];
    let faults = faults.into_iter().filter(|(_, is_present)| is_present.load(Ordering::Relaxed));
    counters.extend(faults.map(|(name, _)| (name.to_owned(), 1)));
    if cluster.preferences().drained.contains(&profile.name) {
        counters.push(("drained".to_owned(), 1));
    }
    counters.extend(state.pools_version().map(|version| ("pools_version".to_owned(), version)));
    let waiting = state.waiting_pools.load(std::sync::atomic::Ordering::Relaxed);
    counters.extend((waiting > 0).then(|| ("waiting_pools".to_owned(), waiting)));
    counters.extend(replica_leases(state).map(|name| (name, 1)));
    // A report has room for fewer counters than a router has gateways. So these come last.
    counters.sort_by_key(|(name, _)| name.starts_with("next_hop_silent:"));
    StatusReport {
        node: cluster.me,
        name: profile.name.clone(),
        incarnation: cluster.me.0,
        uptime_ms: now.since_ns(profile.started) / 1_000_000,
        map_epoch: cluster.view.map().epoch,
        shards: of_shards(state, now),
        counters,
        members: cluster.view.member_ages(),
    }
}

/// Names the shards of which this node holds a replica lease, or is refused one.
fn replica_leases(state: &NodeState) -> impl Iterator<Item = String> {
    let store = state.cluster.store();
    state.tables.shards().filter_map(move |shard| match store.as_ref()?.replica_leases(shard)? {
        leases if leases.is_refused => Some(format!("replica_lease_refused:{}", shard.0)),
        leases => leases.is_held.then(|| format!("replica_lease_held:{}", shard.0)),
    })
}

/// Returns the status of all replicas of this node.
pub(crate) fn of_shards(state: &NodeState, now: Time) -> Vec<ShardStatus> {
    state.tables.shards().filter_map(|shard| of_shard(state, now, shard)).collect()
}

/// Returns the status of this node's replica of a shard.
pub(super) fn of_shard(state: &NodeState, now: Time, shard: ShardId) -> Option<ShardStatus> {
    let me = state.cluster.me;
    let store = state.cluster.store()?;
    let mut status = store.status(shard)?;
    if !store.has_part(shard) {
        // This node has left the group, so the members that it knows are outdated.
        status.voters.clear();
        status.learners.clear();
    }
    let applied = status.applied.unwrap_or(LogIndex(0));
    let lease_left_ms = (status.lease_until.since_ns(now) / 1_000_000) as u32;
    let group = group_status(me, now, status);
    let role = if group.is_owner {
        ShardRole::Owner
    } else if group.is_leader() {
        ShardRole::Leader
    } else if group.voters.contains(&me) {
        ShardRole::Follower
    } else if group.learners.contains(&me) {
        ShardRole::Learner
    } else {
        ShardRole::None
    };
    let reader = state.tables.0.get(usize::from(shard.0))?.as_ref().map(|view| &view.reader);
    let others = group.voters.iter().chain(&group.learners).filter(|id| **id != me);
    let lag = if group.is_leader() {
        others.map(|id| (*id, group.lag(*id).unwrap_or(u64::MAX))).collect()
    } else {
        Vec::new()
    };
    Some(ShardStatus {
        shard,
        role,
        term: group.term,
        leader: group.leader,
        applied,
        last_log: group.last,
        lease_left_ms,
        entries: reader.map_or(0, TableReader::entries),
        capacity: store.entries_max(shard).unwrap_or(0).into(),
        voters: group.voters,
        changing: group.is_changing,
        lag,
    })
}
