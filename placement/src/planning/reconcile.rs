//! Decides what the leader of a shard's group does next so that the group matches the map.
//!
//! **Invariant:** The map states the aim, and each leader changes its group until it matches. A
//! leader takes one action at a time, and decides the next one from the status after it. Test:
//! `any_group_reaches_any_wanted_set_of_living_nodes`.
//!
//! **Invariant:** No replica votes before it has caught up. Only this module ensures it. Test:
//! `a_newcomer_that_stopped_is_waited_for_and_never_votes`.
//!
//! **Invariant:** No shard is handed to a replica that has not caught up. Only this module ensures
//! it. Test: `a_voter_that_is_behind_is_not_handed_the_shard`.
//!
//! **Invariant:** A replaced voter votes until its replacement does. Test:
//! `a_replaced_voter_votes_until_its_replacement_does`.
//!
//! **Invariant:** A leader with a map that is older than its group changes nothing. Test:
//! `a_leader_with_a_map_from_before_a_replica_joined_changes_nothing`.
//!
//! **Invariant:** A leader keeps a shard that the planner is about to leave with it.
//! `MemberPreferences::stays_with` decides this for both. Otherwise they would undo each other's
//! changes for ever.
//! Test: `no_leader_hands_a_shard_to_a_node_that_the_planner_no_longer_prefers`.
//!
//! The decision is pure. A dead voter is removed only by a change to a set of voters of which a
//! majority has caught up.

use crate::map::{Map, MemberState};
use crate::planning::preferences::Preferences;
use core::fmt;
use nearstate_store::{LogIndex, NodeId, ShardId, Term, Time};

/// Largest number of log entries that a learner may be behind and still become a voter.
pub const VOTER_LAG_MAX: u64 = 128;
/// Largest number of log entries that a voter may be behind and still be handed the shard.
pub const OWNER_LAG_MAX: u64 = 64;

/// Longest silence of a node that may be handed a shard. The matched log index does not say whether
/// the node still runs, and a handover to a stopped node costs an election.
pub const HANDOVER_SILENCE_MS_MAX: u64 = 200;

/// Status of a shard's group, as one of its nodes sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// The shard.
    pub shard: ShardId,
    /// The node that reports the status.
    pub me: NodeId,
    /// The current term.
    pub term: Term,
    /// The leader, if this node knows it.
    pub leader: Option<NodeId>,
    /// Whether this node owns the shard: it leads the group and holds the lease.
    pub is_owner: bool,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The learners.
    pub learners: Vec<NodeId>,
    /// The last log index at which each other replica is known to match. Only the leader knows.
    pub matched: Vec<(NodeId, LogIndex)>,
    /// The last index of this node's log.
    pub last: LogIndex,
    /// Whether a membership change is under way.
    pub is_changing: bool,
}

impl GroupStatus {
    /// Whether this node leads the group.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.me)
    }

    /// How many log entries a replica is behind. `None` if the leader never heard from it.
    #[must_use]
    pub fn lag(&self, node: NodeId) -> Option<u64> {
        if node == self.me {
            return Some(0);
        }
        let (_, matched) = self.matched.iter().find(|(id, _)| *id == node)?;
        Some(self.last.0.saturating_sub(matched.0))
    }

    /// Whether the group keeps its majority, and with it its state, if a node never comes back.
    /// Only a leader can tell. During a membership change the group may need every voter.
    #[must_use]
    pub fn can_spare(&self, node: NodeId, map: &Map) -> bool {
        self.can_spare_with(node, map, &[])
    }

    /// The same with members that are suspected only for stalled pipes. Their replicas work.
    pub(super) fn can_spare_with(&self, node: NodeId, map: &Map, stalled: &[NodeId]) -> bool {
        let works = |id: &NodeId| map.state_of(*id) == MemberState::Alive || stalled.contains(id);
        let alive = self.voters.iter().filter(|id| **id != node && works(id)).count();
        let keeps_majority = !self.is_changing && alive * 2 > self.voters.len();
        self.is_leader() && (keeps_majority || !self.voters.contains(&node))
    }

    fn lag_is_within(&self, node: NodeId, lag_max: u64) -> bool {
        self.lag(node).is_some_and(|lag| lag <= lag_max)
    }
}

/// An action of a group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupAction {
    /// Adds a node as a learner.
    AddLearner(NodeId),
    /// Makes these nodes the voters.
    ChangeVoters(Vec<NodeId>),
    /// Hands the shard to this voter.
    TransferLeader(NodeId),
    /// Removes a learner that the map does not want.
    RemoveLearner(NodeId),
    /// Does nothing, for this reason.
    Nothing(Waiting),
}

/// Why the leader does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// The group matches the map.
    Settled,
    /// Another node leads, or no leader is known.
    NotLeader,
    /// The map has no such shard.
    NoSuchShard,
    /// Another leader has given the group a replica that joined after this map was made.
    OldMap,
    /// A membership change is half done, and too few of the new voters have caught up to finish it.
    Changing,
    /// This wanted replica is too far behind the end of the log.
    CatchUp(NodeId),
    /// No majority of the wanted voters has caught up.
    Majority,
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settled => f.write_str("the group matches the map"),
            Self::NotLeader => f.write_str("this node does not lead the group"),
            Self::NoSuchShard => f.write_str("the map has no such shard"),
            Self::OldMap => f.write_str("this node waits for a newer map"),
            Self::Changing => f.write_str("a change is under way"),
            Self::CatchUp(node) => write!(f, "{node} is catching up"),
            Self::Majority => f.write_str("no majority of the wanted voters has caught up"),
        }
    }
}

/// Decides the next action of this node for a shard, in a cluster without preferences.
#[must_use]
pub fn next_action(map: &Map, status: &GroupStatus) -> GroupAction {
    next_action_with(map, status, &Preferences::default())
}

/// Decides the next action of this node for a shard.
pub(super) fn next_action_with(
    map: &Map,
    status: &GroupStatus,
    preferences: &Preferences,
) -> GroupAction {
    let Some(placement) = map.shard(status.shard) else {
        return GroupAction::Nothing(Waiting::NoSuchShard);
    };
    if !status.is_leader() {
        return GroupAction::Nothing(Waiting::NotLeader);
    }
    // Ids rise. The old map would remove the newcomer, and perhaps the majority with it.
    let last = map.members.last().map_or(NodeId(0), |member| member.id);
    if status.voters.iter().chain(&status.learners).any(|node| *node > last) {
        return GroupAction::Nothing(Waiting::OldMap);
    }
    // The planner will make this node the preferred owner in its next plan.
    let stays = status.me != placement.preferred
        && preferences.of_members(map).stays_with(map, placement, status.me);
    let preferred = if stays { status.me } else { placement.preferred };
    let group = Group { map, status, wanted: &placement.replicas, preferred };
    if status.is_changing {
        return group.finish_change();
    }
    // The handover comes before changes of the group: taking a shard from a suspected node must not
    // wait until a new replica has caught up.
    group
        .transfer()
        .or_else(|| group.add_learner())
        .or_else(|| group.change_voters())
        .or_else(|| group.remove_learner())
        .unwrap_or_else(|| GroupAction::Nothing(group.waits_for()))
}

/// Whether this node may take an action now, given when each peer was last heard from. A shard is
/// handed only to a node that was heard from just now. Of new voters a majority must have been
/// heard from: they decide from the moment at which the change is in the log, and the change could
/// not be undone.
#[must_use]
pub fn may_act(action: &GroupAction, me: NodeId, now: Time, contacts: &[(NodeId, Time)]) -> bool {
    let is_recent = |node: &&NodeId| {
        let heard = contacts.iter().find(|(peer, _)| peer == *node);
        **node == me || heard.is_some_and(|(_, at)| now <= at.plus_ms(HANDOVER_SILENCE_MS_MAX))
    };
    match action {
        GroupAction::TransferLeader(to) => is_recent(&to),
        GroupAction::ChangeVoters(voters) => {
            voters.iter().filter(is_recent).count() * 2 > voters.len()
        }
        _ => true,
    }
}

struct Group<'a> {
    map: &'a Map,
    status: &'a GroupStatus,
    wanted: &'a [NodeId],
    preferred: NodeId,
}

impl Group<'_> {
    fn is_alive(&self, node: NodeId) -> bool {
        self.map.state_of(node) == MemberState::Alive
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.status.voters.contains(&node)
    }

    fn transfer(&self) -> Option<GroupAction> {
        let to = self.preferred;
        let ready = to != self.status.me
            && self.is_voter(to)
            && self.is_alive(to)
            && self.status.lag_is_within(to, OWNER_LAG_MAX);
        ready.then_some(GroupAction::TransferLeader(to))
    }

    fn add_learner(&self) -> Option<GroupAction> {
        let known = |node: &NodeId| self.is_voter(*node) || self.status.learners.contains(node);
        let missing = self.wanted.iter().find(|node| !known(node) && self.is_alive(**node));
        missing.map(|node| GroupAction::AddLearner(*node))
    }

    /// The voters that are possible now: wanted nodes that vote already or have caught up, and this
    /// node while it leads. `None` while a live wanted node is still catching up: one change then
    /// adds all of them, and the group never has an unwanted size. A suspected newcomer does not
    /// replace a voter yet.
    fn target(&self) -> Option<Vec<NodeId>> {
        let mut target = Vec::new();
        for &node in self.wanted {
            // A learner that has just left still looks up to date, and would never vote.
            let is_ready =
                self.map.state_of(node).is_live() && self.status.lag_is_within(node, VOTER_LAG_MAX);
            if self.is_voter(node) || is_ready {
                target.push(node);
            } else if self.is_alive(node) {
                return None;
            }
        }
        let late = self.wanted.len() - target.len();
        // An unwanted voter that is only silent stays as well: it has all entries.
        let leaves =
            |node: &&NodeId| !self.wanted.contains(node) && self.map.state_of(**node).is_live();
        target.extend(self.status.voters.iter().filter(leaves).take(late));
        if !target.contains(&self.status.me) {
            target.push(self.status.me);
        }
        target.sort_unstable();
        Some(target)
    }

    fn change_voters(&self) -> Option<GroupAction> {
        let target = self.target()?;
        let mut voters = self.status.voters.clone();
        voters.sort_unstable();
        (target != voters && self.has_majority(&target) && self.may_shrink_to(&target))
            .then_some(GroupAction::ChangeVoters(target))
    }

    /// The log of the system shard grows slowly, so a voter that takes no part any longer stays
    /// within [`VOTER_LAG_MAX`]. It may also still be heard, as with outdated files. So that shard
    /// shrinks only to voters of which a majority has all entries.
    fn may_shrink_to(&self, target: &[NodeId]) -> bool {
        let complete = target.iter().filter(|node| self.status.lag_is_within(**node, 0));
        self.status.shard != ShardId::SYSTEM
            || target.len() >= self.status.voters.len()
            || complete.count() * 2 > target.len()
    }

    /// Finishes a membership change that an earlier leader began. Such a change has two steps
    /// (Raft, section 6), and the group has taken the first. A node takes one action at a time for
    /// a shard, so the node that began the change no longer leads and will not finish it. Any new
    /// change finishes the old one. If the wanted voters are not possible yet, the change only
    /// removes dead ones.
    fn finish_change(&self) -> GroupAction {
        let stays = |node: &NodeId| *node == self.status.me || self.is_alive(*node);
        let living = || self.status.voters.iter().copied().filter(stays).collect();
        let target = self.target().unwrap_or_else(living);
        if self.has_majority(&target) {
            GroupAction::ChangeVoters(target)
        } else {
            GroupAction::Nothing(Waiting::Changing)
        }
    }

    fn has_majority(&self, target: &[NodeId]) -> bool {
        let ready = target.iter().filter(|node| self.status.lag_is_within(**node, VOTER_LAG_MAX));
        ready.count() * 2 > target.len()
    }

    fn remove_learner(&self) -> Option<GroupAction> {
        let surplus = self.status.learners.iter().find(|node| !self.wanted.contains(node));
        surplus.map(|node| GroupAction::RemoveLearner(*node))
    }

    fn waits_for(&self) -> Waiting {
        let late = |node: &NodeId| !self.is_voter(*node) && self.is_alive(*node);
        if let Some(node) = self.wanted.iter().copied().find(late) {
            return Waiting::CatchUp(node);
        }
        let mut wanted = self.wanted.to_vec();
        let mut voters = self.status.voters.clone();
        wanted.sort_unstable();
        voters.sort_unstable();
        if self.preferred != self.status.me && self.is_alive(self.preferred) {
            Waiting::CatchUp(self.preferred)
        } else if voters == wanted {
            Waiting::Settled
        } else {
            Waiting::Majority
        }
    }
}

#[cfg(test)]
mod tests;
