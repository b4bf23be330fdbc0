//! Changes the members of a group.
//!
//! **Invariant:** A group has at most two lists of voters, because messages and files of all releases
//! refuse more. Test: `a_change_out_of_a_joint_configuration_writes_at_most_two_lists`.

use super::convert::Group;
use super::{Replica, Types};
use crate::consensus::{ChangeError, GROUP_NODES_MAX};
use crate::types::{NodeId, Time};
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode, EntryPayload};
use std::collections::BTreeSet;

type WriteFailure = RaftError<Types, ClientWriteError<Types>>;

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

impl Replica {
    /// Adds a member without a vote. Returns before the member has caught up.
    pub(crate) async fn add_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        let added = self.raft.add_learner(node.0, EmptyNode::default(), false).await;
        added.map(|_| ()).map_err(|error| self.change_error(error))
    }

    /// Sets the voters. A voter that is not in the list leaves the group.
    pub(crate) async fn change_voters(&self, voters: &[NodeId]) -> Result<(), ChangeError> {
        let voters: BTreeSet<u64> = voters.iter().map(|node| node.0).collect();
        if voters.is_empty() || voters.len() > GROUP_NODES_MAX {
            return Err(ChangeError::Size(voters.len()));
        }
        // Only members may become voters: commits would wait for a voter that has not caught up.
        let status = self.status(Time(0));
        let is_member =
            |id: &u64| status.voters.iter().chain(&status.learners).any(|node| node.0 == *id);
        if let Some(stranger) = voters.iter().find(|id| !is_member(id)) {
            return Err(ChangeError::NotMember(NodeId(*stranger)));
        }
        if self.leading().is_some() && !voters.contains(&self.node.0) {
            return Err(ChangeError::RemovesLeader);
        }
        self.replace_voters(voters).await.map_err(|error| self.change_error(error))
    }

    /// Takes the group to these voters, also out of a joint configuration of an earlier leader.
    async fn replace_voters(&self, voters: BTreeSet<u64>) -> Result<(), WriteFailure> {
        let present = self.raft.with_raft_state(|it| it.membership_state.effective().clone());
        let present = present.await?;
        // Another caller may begin a change between these steps.
        let still = |at| [Precondition::LastMembershipLogId { last_membership_log_id: at }];
        let mut at = *present.log_id();
        if let Some(joint) = next_joint(present.membership(), &voters) {
            let written = self.raft.append_membership(joint, EntryPayload::Blank, still(at));
            at = Some(written.await?.log_id);
        }
        self.raft.change_membership_if(voters, false, still(at)).await.map(|_| ())
    }

    /// Removes a member that has no vote.
    pub(crate) async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        let removed = ChangeMembers::RemoveNodes(BTreeSet::from([node.0]));
        let changed = self.raft.change_membership(removed, false).await;
        changed.map(|_| ()).map_err(|error| self.change_error(error))
    }

    fn change_error(&self, error: WriteFailure) -> ChangeError {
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

    /// Returns a leader whose predecessor has left a joint configuration. All members agree with it.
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
}
