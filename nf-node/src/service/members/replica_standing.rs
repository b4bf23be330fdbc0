//! Tells whether the replicas of this node count for their shards, and whether these need them.

use super::leaderless_shards::has_contact;
use crate::service::state::control::{Control, group_status};
use crate::service::state::node_state::NodeState;
use futures::future::join_all;
use nearstate_placement::MemberState;
use nearstate_placement::planning::reconcile::{GroupStatus, VOTER_LAG_MAX};
use nearstate_placement::planning::service::ClusterControl;
use nearstate_store::host::clock::boot_now;
use nearstate_store::{LogIndex, NodeId, ShardId};

/// Returns why a shard would lose its majority, or a feature would fail, if the node ended now.
pub(crate) async fn obstacles_to_stop(state: &NodeState) -> Vec<String> {
    let cluster = &state.cluster;
    let Some(store) = cluster.store() else { return Vec::new() };
    let control = Control { me: cluster.me, store, view: cluster.view.clone() };
    let map = cluster.view.map();
    let contacts = control.store.peer_contacts();
    let is_there = |id: NodeId| {
        map.state_of(id) == MemberState::Alive && has_contact(id, boot_now(), &contacts)
    };
    // The map may not list a voter yet, or no longer.
    let own = map.shards.iter().map(|it| it.shard).filter(|it| control.store.has_part(*it));
    let shards = own.map(async |shard| {
        let obstacle = Replica::read(&control, shard).await.need_for(cluster.me, is_there)?;
        Some(format!("{shard}: {obstacle}"))
    });
    let features = join_all(state.features.iter().map(|it| it.obstacles_to_stop(state)));
    let (shards, features) = futures::future::join(join_all(shards), features).await;
    shards.into_iter().flatten().chain(features.concat()).collect()
}

/// What is known about a replica of this node.
#[derive(Default)]
pub(crate) struct Replica {
    /// The status of the group at its leader. Only the leader knows how far replicas are behind.
    at_leader: Option<GroupStatus>,
    /// Whether this node hears a majority of the voters. A leader keeps its role without one.
    hears_majority: bool,
    /// Entries that the replica has in its log, but not in its table yet.
    unapplied: u64,
    /// Whether it withholds its vote until other nodes have confirmed its files.
    is_on_probation: bool,
}

impl Replica {
    pub(crate) async fn read(control: &Control, shard: ShardId) -> Self {
        let Some(own) = control.store.status(shard) else { return Self::default() };
        let [last, applied] = [own.last_log, own.applied].map(|at| at.unwrap_or(LogIndex(0)).0);
        let own = group_status(control.me, boot_now(), own);
        let told = if own.is_leader() { Some(own) } else { control.ask_status(shard).await };
        let at_leader = told.filter(GroupStatus::is_leader);
        let voters = at_leader.as_ref().map_or(&[][..], |group| &group.voters);
        let contacts = control.store.peer_contacts();
        let is_heard =
            |id: &&NodeId| **id == control.me || has_contact(**id, boot_now(), &contacts);
        Self {
            hears_majority: voters.iter().filter(is_heard).count() * 2 > voters.len(),
            at_leader,
            unapplied: last.saturating_sub(applied),
            is_on_probation: control.store.is_on_probation(shard),
        }
    }

    /// Returns why the shard needs this replica now.
    fn need_for(&self, me: NodeId, is_there: impl Fn(NodeId) -> bool) -> Option<&'static str> {
        let Some(group) = &self.at_leader else { return Some("no leader answers") };
        if !group.voters.contains(&me) {
            return None;
        }
        if group.is_changing {
            return Some("its voters are changing");
        }
        let is_close = |id: NodeId| group.lag(id).is_some_and(|lag| lag <= VOTER_LAG_MAX);
        let others =
            group.voters.iter().filter(|id| **id != me && is_there(**id) && is_close(**id));
        (others.count() * 2 <= group.voters.len()).then_some(match group.voters.len() {
            0..=2 => "no majority of its voters would remain, because it has fewer than three",
            _ => "no majority of its voters would remain",
        })
    }

    /// Returns why the replica would not count if another node ended now.
    pub(crate) fn obstacle(&self, me: NodeId) -> Option<&'static str> {
        let Some(group) = &self.at_leader else { return Some("no leader answers") };
        if !self.hears_majority {
            return Some("no majority answers");
        }
        if self.is_on_probation || !group.voters.contains(&me) {
            return Some("the replica does not vote yet");
        }
        let is_close = |lag: u64| lag.max(self.unapplied) <= VOTER_LAG_MAX;
        (!group.lag(me).is_some_and(is_close)).then_some("the replica is catching up")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_store::Term;

    #[test]
    fn a_replica_counts_once_it_votes_and_has_caught_up() {
        let [leader, me] = [NodeId(1), NodeId(2)];
        let replica = |voters: &[NodeId], matched: Option<u64>| Replica {
            at_leader: Some(GroupStatus {
                shard: ShardId(1),
                me: leader,
                term: Term(1),
                leader: Some(leader),
                is_owner: true,
                voters: voters.to_vec(),
                learners: Vec::new(),
                matched: Vec::from_iter(matched.map(|at| (me, LogIndex(at)))),
                last: LogIndex(1_000),
                is_changing: false,
            }),
            hears_majority: true,
            ..Replica::default()
        };
        let good = || replica(&[leader, me], Some(990));
        assert_eq!(good().obstacle(me), None);
        for (replica, expected) in [
            (Replica::default(), "no leader answers"),
            (Replica { hears_majority: false, ..good() }, "no majority answers"),
            (replica(&[leader], Some(1_000)), "the replica does not vote yet"),
            (Replica { is_on_probation: true, ..good() }, "the replica does not vote yet"),
            (replica(&[leader, me], None), "the replica is catching up"),
            (replica(&[leader, me], Some(500)), "the replica is catching up"),
            (Replica { unapplied: 500, ..good() }, "the replica is catching up"),
        ] {
            assert_eq!(replica.obstacle(me), Some(expected));
        }
    }
}
