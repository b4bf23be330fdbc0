//! Detects shards that have a replica on this node and no leader.
//!
//! A group without a quorum does nothing, and reports nothing either. So this node logs a warning
//! after a while, and another message when the shard has a leader again. It tells joining nodes at
//! once. It repairs nothing.

use crate::service::state::system_view::SystemView;
use nearstate_placement::Map;
use nearstate_placement::planning::service::Wake;
use nearstate_store::consensus::{Role, ShardStatus};
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, ShardId, Time};
use std::collections::BTreeMap;

/// How long a shard may have no leader before the warning. This is far longer than an election.
const WARN_AFTER_MS: u64 = 3_000;
/// A peer without contact for this long counts as silent.
const CONTACT_TIMEOUT_MS: u64 = 1_000;
/// Longest time between two checks.
const CHECK_INTERVAL_MS: u64 = 500;
/// What an operator can do, for the log and for joining nodes.
const REMEDY: &str = "start the other nodes again; with durability \"disk\" they return with \
    their state; if that is lost for good, `nearstate forget` continues with what is left";

/// Whether this node had contact with a peer just now.
pub(crate) fn has_contact(peer: NodeId, now: Time, contacts: &[(NodeId, Time)]) -> bool {
    contacts.iter().any(|(id, at)| *id == peer && now <= at.plus_ms(CONTACT_TIMEOUT_MS))
}

/// The voters of a shard, and those that answer.
struct Quorum {
    voters: Vec<NodeId>,
    answering: Vec<NodeId>,
}

impl Quorum {
    /// Returns the voters of a shard, and those that this node had contact with just now.
    fn of(status: &ShardStatus, me: NodeId, now: Time, contacts: &[(NodeId, Time)]) -> Self {
        let answers = |id: &NodeId| *id == me || has_contact(*id, now, contacts);
        let answering = status.voters.iter().copied().filter(answers).collect();
        Self { voters: status.voters.clone(), answering }
    }

    fn is_majority(&self) -> bool {
        self.answering.len() * 2 > self.voters.len()
    }

    fn describe(&self, map: &Map) -> String {
        let names = |ids: &[NodeId]| ids.iter().map(|id| map.label(*id)).collect::<Vec<_>>();
        let of = names(&self.voters).join(", ");
        let heard = names(&self.answering).join(", ");
        if self.is_majority() {
            return format!("of {of} a majority answers ({heard}), but it has elected no leader");
        }
        format!("of {of} only {heard} answers")
    }
}

/// Whether this node should know the leader. A replica that was removed from its group gets no more
/// messages, not even about its removal.
fn is_watched(status: &ShardStatus, map: &Map, me: NodeId) -> bool {
    let is_wanted = map.shard(status.shard).is_some_and(|shard| shard.replicas.contains(&me));
    is_wanted && status.voters.contains(&me) && status.role != Role::Stopped
}

/// Whether this node leads the shard and has its lease, or has contact with the leader.
fn has_leader(status: &ShardStatus, me: NodeId, now: Time, contacts: &[(NodeId, Time)]) -> bool {
    match status.leader {
        Some(leader) if leader == me => status.owns(now),
        Some(leader) => has_contact(leader, now, contacts),
        None => false,
    }
}

/// Returns why no node can join now: as this node sees it, the system shard has no quorum.
pub(crate) fn no_majority(store: &Store, map: &Map, me: NodeId) -> Option<String> {
    let status = store.status(ShardId::SYSTEM)?;
    let now = boot_now();
    let contacts = store.peer_contacts();
    let quorum = Quorum::of(&status, me, now, &contacts);
    let is_lost = is_watched(&status, map, me)
        && !has_leader(&status, me, now, &contacts)
        && !quorum.is_majority();
    is_lost.then(|| {
        let words = quorum.describe(map);
        format!("this node runs, but its cluster has no majority: {words}; {REMEDY}")
    })
}

/// Changes since the last check.
#[derive(Debug, Default, PartialEq, Eq)]
struct Changes {
    /// Shards that have had no leader for too long.
    leaderless: Vec<ShardId>,
    /// Reported shards that have a leader again.
    recovered: Vec<ShardId>,
}

/// The shards without a leader: since when, and whether that was logged.
#[derive(Default)]
struct LeaderlessShards {
    shards: BTreeMap<ShardId, (Time, bool)>,
}

impl LeaderlessShards {
    /// Records whether each of these shards has a leader. Forgets all other shards.
    fn observe(&mut self, now: Time, shards: &[(ShardId, bool)]) -> Changes {
        let mut changes = Changes::default();
        self.shards.retain(|known, _| shards.iter().any(|(shard, _)| shard == known));
        for &(shard, has_leader) in shards {
            if has_leader {
                if let Some((_, true)) = self.shards.remove(&shard) {
                    changes.recovered.push(shard);
                }
                continue;
            }
            let (since, told) = self.shards.entry(shard).or_insert((now, false));
            if !*told && now >= since.plus_ms(WARN_AFTER_MS) {
                *told = true;
                changes.leaderless.push(shard);
            }
        }
        changes
    }
}

/// Logs shards that have no leader. Ends when the node does.
pub(crate) async fn watch(store: &Store, view: &SystemView, me: NodeId) {
    let mut leaderless = LeaderlessShards::default();
    loop {
        let now = boot_now();
        let contacts = store.peer_contacts();
        let here = (0..).map(ShardId).map_while(|shard| store.status(shard));
        let map = view.map();
        let here = here.filter(|status| is_watched(status, &map, me));
        let here: Vec<ShardStatus> = here.collect();
        let led = here.iter().map(|status| (status.shard, has_leader(status, me, now, &contacts)));
        let changes = leaderless.observe(now, &led.collect::<Vec<_>>());
        let first = here.iter().find(|status| changes.leaderless.contains(&status.shard));
        if let Some(first) = first {
            let quorum = Quorum::of(first, me, now, &contacts).describe(&view.map());
            let shards = names(&changes.leaderless);
            tracing::warn!(%shards, %quorum, "these shards have no leader: {REMEDY}");
        }
        if !changes.recovered.is_empty() {
            tracing::info!(shards = %names(&changes.recovered), "these shards have a leader again");
        }
        if view.wait(view.changes(), CHECK_INTERVAL_MS).await == Wake::Stop {
            return;
        }
    }
}

/// Lists shards for the log.
pub(crate) fn names(shards: &[ShardId]) -> String {
    shards.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::map::ShardPlacement;
    use nearstate_store::Term;

    const ME: NodeId = NodeId(1);

    fn status(leader: Option<NodeId>, lease_until: Time) -> ShardStatus {
        ShardStatus {
            shard: ShardId(0),
            role: if leader == Some(ME) { Role::Leader } else { Role::Follower },
            leader,
            term: Term(3),
            last_log: None,
            applied: None,
            voters: vec![ME, NodeId(2), NodeId(3)],
            learners: vec![],
            matched: vec![],
            changing: false,
            lease_until,
        }
    }

    #[test]
    fn a_leader_counts_only_with_its_lease_or_recent_contact() {
        let now = Time::from_ms(100_000);
        let heard = [(NodeId(2), Time::from_ms(99_500)), (NodeId(3), Time::from_ms(98_000))];
        for (leader, lease_until, expected) in [
            (Some(ME), Time::from_ms(100_020), true),
            (Some(ME), Time::from_ms(99_999), false),
            (Some(NodeId(2)), Time(0), true),
            (Some(NodeId(3)), Time(0), false),
            (None, Time(0), false),
        ] {
            let status = status(leader, lease_until);
            assert_eq!(
                has_leader(&status, ME, now, &heard),
                expected,
                "{leader:?}, {lease_until:?}"
            );
        }
        let quorum = |heard| Quorum::of(&status(None, Time(0)), ME, now, heard).is_majority();
        assert!(quorum(&heard) && !quorum(&heard[1..]));
    }

    #[test]
    fn a_missing_leader_and_its_return_are_each_reported_once() {
        let mut leaderless = LeaderlessShards::default();
        let mut look = |ms, led: bool| {
            let changes = leaderless.observe(Time::from_ms(ms), &[(ShardId(2), led)]);
            (changes.leaderless.len(), changes.recovered.len())
        };
        assert_eq!([look(0, true), look(100, false), look(600, true)], [(0, 0); 3], "an election");
        assert_eq!([look(1_000, false), look(3_999, false)], [(0, 0); 2]);
        assert_eq!([look(4_000, false), look(60_000, false)], [(1, 0), (0, 0)]);
        assert_eq!([look(60_100, true), look(60_200, true)], [(0, 1), (0, 0)]);
        // The replica moves away and returns: the time without a leader starts again.
        assert_eq!(look(60_300, false), (0, 0));
        assert_eq!(leaderless.observe(Time::from_ms(61_000), &[]), Changes::default());
        let changes = leaderless.observe(Time::from_ms(70_000), &[(ShardId(2), false)]);
        assert_eq!(changes, Changes::default());
    }

    #[test]
    fn a_replica_that_the_map_has_removed_is_not_watched() {
        let mut map = Map::unformed();
        let shard = ShardId(0);
        let preferred = NodeId(2);
        let replicas = vec![ME, NodeId(2), NodeId(3)];
        map.shards = vec![ShardPlacement { shard, replicas, preferred, owner: None }];
        let here = status(None, Time(0));
        assert!(is_watched(&here, &map, ME));
        map.shards[0].replicas.remove(0);
        assert!(!is_watched(&here, &map, ME), "its group sends it nothing any more");
    }
}
