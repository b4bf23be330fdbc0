//! Changes the members of a group.
//!
//! **Invariant:** A group has at most two lists of voters and [`GROUP_NODES_MAX`] members, because
//! messages and files refuse more. Tests:
//! `a_change_out_of_a_joint_configuration_writes_at_most_two_lists`,
//! `a_group_takes_no_learner_that_its_messages_refuse`.

use super::convert::{Group, StoredGroup};
use super::{Replica, Types};
use crate::consensus::{ChangeError, GROUP_NODES_MAX};
use crate::types::NodeId;
use openraft::alias::LogIdOf;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode, EntryPayload};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Returns the joint configuration that leads from an unfinished one to other voters.
///
/// The library would add `goal` as a third list. Both configurations have the newer list, so their
/// majorities overlap.
fn next_joint(present: &Group, goal: &BTreeSet<u64>) -> Option<Group> {
    let [older, newer] = present.get_joint_config().as_slice() else { return None };
    let lists = || vec![newer.clone(), goal.clone()];
    (goal != older && goal != newer)
        .then(|| Group::new_with_defaults(lists(), present.non_write_voter_ids()))
}

/// Refuses a change if another one has followed the group that it was checked against.
fn still_at(group: Option<LogIdOf<Types>>) -> [Precondition<Types>; 1] {
    [Precondition::LastMembershipLogId { last_membership_log_id: group }]
}

impl Replica {
    /// Returns the newest group in the log. The library's metrics may still show an older one.
    async fn group(&self) -> Result<Arc<StoredGroup>, ChangeError> {
        let group = self.raft.with_raft_state(|it| it.membership_state.effective().clone()).await;
        group.map_err(|error| self.change_error(error.into()))
    }

    /// Adds a member without a vote. Returns before the member has caught up.
    pub(crate) async fn add_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        if node == NodeId(0) {
            return Err(ChangeError::Other("the ids of nodes begin at 1".to_string()));
        }
        let group = self.group().await?;
        let size = group.nodes().filter(|(id, _)| **id != node.0).count() + 1;
        if size > GROUP_NODES_MAX {
            return Err(ChangeError::Size(size));
        }
        let added = ChangeMembers::AddNodes([(node.0, EmptyNode::default())].into());
        let changed = self.raft.change_membership_if(added, true, still_at(*group.log_id())).await;
        changed.map(|_| ()).map_err(|error| self.change_error(error))
    }

    /// Sets the voters. A voter that is not in the list leaves the group.
    pub(crate) async fn change_voters(&self, voters: &[NodeId]) -> Result<(), ChangeError> {
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        if voters.is_empty() || voters.len() > GROUP_NODES_MAX {
            return Err(ChangeError::Size(voters.len()));
        }
        // Only members may become voters: commits would wait for a voter that has not caught up.
        let group = self.group().await?;
        if let Some(stranger) = voters.iter().find(|id| group.get_node(id).is_none()) {
            return Err(ChangeError::NotMember(NodeId(*stranger)));
        }
        if self.leading().is_some() && !voters.contains(&self.node.0) {
            return Err(ChangeError::RemovesLeader);
        }
        let mut at = *group.log_id();
        if let Some(joint) = next_joint(group.membership(), &voters) {
            let written = self.raft.append_membership(joint, EntryPayload::Blank, still_at(at));
            at = Some(written.await.map_err(|error| self.change_error(error))?.log_id);
        }
        let changed = self.raft.change_membership_if(voters, false, still_at(at)).await;
        changed.map(|_| ()).map_err(|error| self.change_error(error))
    }

    /// Removes a member that has no vote.
    pub(crate) async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        let removed = ChangeMembers::RemoveNodes(BTreeSet::from([node.0]));
        let changed = self.raft.change_membership(removed, false).await;
        changed.map(|_| ()).map_err(|error| self.change_error(error))
    }

    fn change_error(&self, error: RaftError<Types, ClientWriteError<Types>>) -> ChangeError {
        let error = match error {
            RaftError::APIError(error) => error,
            RaftError::Fatal(error) => return ChangeError::Other(error.to_string()),
        };
        match error {
            ClientWriteError::ForwardToLeader(forward) => {
                ChangeError::NotLeader(self.other_leader(&forward))
            }
            ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_),
            )
            | ClientWriteError::PreconditionFailed(_) => ChangeError::InProgress,
            ClientWriteError::ChangeMembershipError(ChangeMembershipError::LearnerNotFound(
                missing,
            )) => ChangeError::NotMember(NodeId(missing.node_id)),
            other => ChangeError::Other(other.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::convert::members;
    use super::super::voting_tests::{OWNER, VOTER, voter_of};
    use super::*;
    use crate::net::messages::Members;
    use crate::types::Term;
    use openraft::storage::RaftLogReader;

    const LEARNER: u64 = 9;

    /// Returns a leader that has found a joint configuration. All members agree with it.
    async fn successor(older: &[u64], newer: &[u64]) -> Replica {
        let nodes = BTreeSet::from_iter([older, newer, &[LEARNER]].concat());
        let configs = vec![older.to_vec(), newer.to_vec()];
        let replica = voter_of(Members { configs, nodes: Vec::from_iter(nodes.clone()) }, 0).await;
        nodes.iter().for_each(|node| replica.absent.add(NodeId(*node), Term(1)));
        let mut watch = replica.watch();
        replica.replace_leader(Term(1), NodeId(OWNER)).await;
        while !replica.leading().is_some_and(|it| it.caught_up) {
            assert!(watch.anything_changed().await);
        }
        replica
    }

    /// Returns the groups in a replica's log.
    async fn groups(replica: &Replica) -> Vec<Members> {
        let entries = replica.log.clone().try_get_log_entries(..).await.unwrap();
        let groups = entries.iter().filter_map(|entry| match &entry.payload {
            EntryPayload::Membership(group) => Some(members(group)),
            _ => None,
        });
        groups.collect()
    }

    #[tokio::test]
    async fn a_change_out_of_a_joint_configuration_writes_at_most_two_lists() {
        let me = VOTER.0;
        for (what, newer, goal, entries) in [
            ("the change ends", [1, me, 4], vec![1, me, 4], 1),
            ("the change is undone", [1, me, 4], vec![1, me, 3], 1),
            ("the earlier leader leaves", [1, me, 4], vec![me, 3, 4], 2),
            ("a learner replaces it", [1, me, 4], vec![me, 4, LEARNER], 2),
            ("the majority is lost", [1, me, 4], vec![me], 2),
            ("the leader is only in the older list", [1, 3, 4], vec![me], 2),
        ] {
            let replica = successor(&[1, me, 3], &newer).await;
            let voters: Vec<NodeId> = goal.iter().copied().map(NodeId).collect();
            assert_eq!(replica.change_voters(&voters).await, Ok(()), "{what}");
            let written = groups(&replica).await.split_off(1);
            assert!(written.iter().all(|it| it.configs.len() <= 2), "{what}: {written:?}");
            assert_eq!(written.len(), entries, "{what}: {written:?}");
            let nodes = Vec::from_iter(BTreeSet::from_iter(goal.iter().copied().chain([LEARNER])));
            assert_eq!(written.last(), Some(&Members { configs: vec![goal], nodes }), "{what}");
            replica.stop().await;
        }
    }

    #[tokio::test]
    async fn a_group_takes_no_learner_that_its_messages_refuse() {
        let newer = Vec::from_iter((1..=GROUP_NODES_MAX as u64).filter(|node| *node != LEARNER));
        let replica = successor(&[OWNER, VOTER.0], &newer).await;
        let refused = replica.add_learner(NodeId(100)).await;
        assert_eq!(refused, Err(ChangeError::Size(GROUP_NODES_MAX + 1)));
        assert_eq!(replica.add_learner(NodeId(LEARNER)).await, Ok(()), "it is a member already");
        assert_eq!(replica.remove_learner(NodeId(LEARNER)).await, Ok(()));
        assert!(matches!(replica.add_learner(NodeId(0)).await, Err(ChangeError::Other(_))));
        assert_eq!(replica.add_learner(NodeId(100)).await, Ok(()));
        assert_eq!(groups(&replica).await.last().unwrap().nodes.len(), GROUP_NODES_MAX);
        replica.stop().await;
    }
}
