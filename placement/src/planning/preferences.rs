//! What operators have told the planner: failure domains, drained nodes, and chosen owners.
//!
//! The records of the system shard store all of it by the names of nodes, so it outlives their
//! restarts. Without any preference the planner only counts shards and replicas.
//!
//! **Invariant:** The owners that a rebalance has chosen hold only while every node that takes work
//! was part of it. So a new node gets shards without an operator. Test:
//! `chosen_owners_return_after_a_restart_and_give_way_to_a_new_node`.

use crate::map::{Map, Member, MemberState, ShardPlacement};
use crate::system::records::{RecordChange, Records};
use nearstate_store::{NodeId, ShardId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes of a domain's name, as of a label in Kubernetes.
pub const DOMAIN_BYTES_MAX: usize = 63;

/// Prefix of the records with the domain of each node.
const DOMAINS: &str = "transient/placement/domains/";
/// Prefix of the records that mark nodes as drained.
const DRAINED: &str = "placement/drained/";
/// Prefix of the records that let drained nodes attract no traffic.
const WITHDRAWN: &str = "placement/withdrawn/";
/// Key of the record with the [`ChosenOwners`].
const OWNERS: &str = "transient/placement/owners";
/// Key of the record with the name of the chosen owner of the system shard.
const SPEAKER: &str = "placement/speaker";
/// Key of the record with the seconds between two measurements of automatic rebalancing.
const AUTOMATIC: &str = "placement/automatic";

/// All preferences of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Preferences {
    /// The failure domain of each node that names one.
    pub domains: BTreeMap<String, String>,
    /// The drained nodes.
    pub drained: BTreeSet<String>,
    /// The result of the last rebalance.
    pub chosen: ChosenOwners,
    /// Seconds between two measurements, if the cluster rebalances by itself.
    pub rebalance_interval_s: Option<u32>,
    /// The node that should own the system shard, and so speak for a provider edge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub speaker: Option<String>,
}

/// The owners for which a rebalance has divided the slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ChosenOwners {
    /// The nodes that took work then.
    pub nodes: BTreeSet<String>,
    /// The owner of each flow shard, from shard 1 on.
    pub owners: Vec<String>,
}

impl Preferences {
    /// Reads the preferences in the records.
    #[must_use]
    pub fn read(records: &Records) -> Self {
        let domains = records.under(DOMAINS).map(|(node, domain)| (node.to_owned(), domain));
        Self {
            domains: domains.collect(),
            drained: records.under::<bool>(DRAINED).map(|(node, _)| node.to_owned()).collect(),
            chosen: records.get(OWNERS).unwrap_or_default(),
            rebalance_interval_s: records.get(AUTOMATIC),
            speaker: records.get(SPEAKER),
        }
    }

    /// Returns the change that records a node's domain. `None` if it is recorded already.
    ///
    /// The change also removes the domain of a node that the map has forgotten, so the records do
    /// not grow with ever new names.
    #[must_use]
    pub fn set_domain(&self, map: &Map, node: &str, domain: Option<&str>) -> Option<RecordChange> {
        if self.domains.get(node).map(String::as_str) == domain {
            return None;
        }
        let is_forgotten = |name: &&String| map.members.iter().all(|it| it.name != **name);
        let forgotten = self.domains.keys().filter(|name| *name != node).find(is_forgotten);
        let change = set(&format!("{DOMAINS}{node}"), domain);
        Some(forgotten.into_iter().fold(change, |all, name| all.delete(format!("{DOMAINS}{name}"))))
    }

    /// Returns the change that drains a node, or ends its drain.
    pub fn set_drained(node: &str, is_drained: bool) -> RecordChange {
        let change = set(&format!("{DRAINED}{node}"), is_drained.then_some(true));
        if is_drained { change } else { change.delete(format!("{WITHDRAWN}{node}")) }
    }

    /// Returns the change that drains a node, and lets it withdraw its routes.
    #[doc(hidden)]
    pub fn set_withdrawn(node: &str) -> RecordChange {
        Self::set_drained(node, true).put(format!("{WITHDRAWN}{node}"), &true)
    }

    /// Whether a node must attract no traffic. The `undrain` of any release ends that.
    #[doc(hidden)]
    pub fn is_withdrawn(records: &Records, node: &str) -> bool {
        [DRAINED, WITHDRAWN].iter().all(|it| records.get(&format!("{it}{node}")) == Some(true))
    }

    /// Returns the change that records the owners of a rebalance.
    pub fn set_chosen(chosen: &ChosenOwners) -> RecordChange {
        set(OWNERS, Some(chosen))
    }

    /// Returns the change that starts automatic rebalancing, or ends it.
    pub fn set_rebalance_interval(interval_s: Option<u32>) -> RecordChange {
        set(AUTOMATIC, interval_s)
    }

    /// Returns the change that chooses the owner of the system shard, or ends that choice.
    pub fn set_speaker(node: Option<&str>) -> RecordChange {
        set(SPEAKER, node)
    }

    /// Members that take work, or do so again when they are no longer suspected.
    pub fn workers<'a>(&self, map: &'a Map) -> impl Iterator<Item = &'a Member> {
        let stays = |it: &&Member| matches!(it.state, MemberState::Alive | MemberState::Suspected);
        let staying = map.members.iter().filter(stays);
        staying.filter(|it| !it.is_visitor() && !self.drained.contains(&it.name))
    }

    /// The chosen owners that take work, by shard. Empty while the choice does not hold.
    #[must_use]
    pub fn chosen_owners<'a>(&self, map: &'a Map) -> BTreeMap<ShardId, &'a Member> {
        let ChosenOwners { nodes, owners } = &self.chosen;
        if !self.workers(map).all(|member| nodes.contains(&member.name)) {
            return BTreeMap::new();
        }
        let workers: BTreeMap<_, _> = self.workers(map).map(|it| (&it.name, it)).collect();
        let shards = (1..=map.flow_shards()).map(ShardId).zip(owners);
        shards.filter_map(|(shard, name)| Some((shard, *workers.get(name)?))).collect()
    }

    /// Translates the names to the members of a map.
    pub(super) fn of_members(&self, map: &Map) -> MemberPreferences<'_> {
        let domain = |member: &Member| Some((member.id, self.domains.get(&member.name)?.as_str()));
        let drained = map.members.iter().filter(|member| self.drained.contains(&member.name));
        let speakers = self.workers(map).filter(|it| self.speaker.as_ref() == Some(&it.name));
        let speakers = speakers.map(|member| (ShardId::SYSTEM, member));
        let chosen = self.chosen_owners(map).into_iter().chain(speakers);
        let chosen = chosen.filter(|(_, member)| member.state == MemberState::Alive);
        MemberPreferences {
            domains: map.members.iter().filter_map(domain).collect(),
            drained: drained.map(|member| member.id).collect(),
            chosen: chosen.map(|(shard, member)| (shard, member.id)).collect(),
        }
    }
}

fn set(key: &str, value: Option<impl Serialize>) -> RecordChange {
    match value {
        Some(value) => RecordChange::new().put(key, &value),
        None => RecordChange::new().delete(key),
    }
}

/// The preferences for the members of one map.
pub(super) struct MemberPreferences<'a> {
    domains: BTreeMap<NodeId, &'a str>,
    drained: BTreeSet<NodeId>,
    chosen: BTreeMap<ShardId, NodeId>,
}

impl MemberPreferences<'_> {
    pub(super) fn is_drained(&self, node: NodeId) -> bool {
        self.drained.contains(&node)
    }

    /// The chosen owner of a shard, if it is alive and not drained.
    pub(super) fn chosen(&self, shard: ShardId) -> Option<NodeId> {
        self.chosen.get(&shard).copied()
    }

    /// Number of other nodes in a node's domain. A node without a domain fails alone.
    pub(super) fn neighbours(&self, node: NodeId, among: &[NodeId]) -> usize {
        let Some(domain) = self.domains.get(&node) else { return 0 };
        among.iter().filter(|it| **it != node && self.domains.get(it) == Some(domain)).count()
    }

    /// How fit a replica is to own its shard: a drained node is the least, the chosen one the most.
    pub(super) fn fitness(&self, shard: ShardId, node: NodeId) -> u8 {
        u8::from(!self.is_drained(node)) + u8::from(self.chosen(shard) == Some(node))
    }

    /// Whether a shard stays with its leader although the map prefers another replica: the leader
    /// is fitter, or as fit and owns fewer shards. The planner then prefers the leader, and the
    /// leader waits for that map (see [`crate::planning::reconcile`]).
    pub(super) fn stays_with(&self, map: &Map, shard: &ShardPlacement, leader: NodeId) -> bool {
        let rank = |node| (self.fitness(shard.shard, node), core::cmp::Reverse(map.owned_by(node)));
        leader != shard.preferred
            && shard.replicas.contains(&leader)
            && map.state_of(leader) == MemberState::Alive
            && rank(leader) > rank(shard.preferred)
    }
}
