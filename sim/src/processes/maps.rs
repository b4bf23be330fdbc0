//! Collects all versions of the map from the replicas of the system shard, and checks them.
//!
//! M1: an epoch has the same map in all replicas, and each replica only advances to later epochs.
//! M2: each map follows from the previous one by an allowed step. M3: the node that a map names as
//! a shard's owner in a term was the leader of that term.
//!
//! [`flaw`] also checks the final map, with criteria that the planner does not share.

use crate::evidence::{History, Violation};
use crate::log;
use crate::words;
use nearstate_placement::moves::MovePhase;
use nearstate_placement::planning::difference::MapDifference;
use nearstate_placement::system::check;
use nearstate_placement::{Map, MemberState};
use nearstate_store::{Epoch, NodeId, ShardId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maps of one cluster.
type Versions = BTreeMap<Epoch, Arc<Map>>;

#[derive(Default)]
struct Known {
    /// The maps of all clusters, by the cluster's number.
    clusters: BTreeMap<u8, Versions>,
    /// The last epoch of each process.
    last: BTreeMap<u64, Epoch>,
    broken: Vec<Violation>,
}

/// The collected maps; see the module documentation. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Maps(Arc<Mutex<Known>>);

fn violation(property: &'static str, text: String) -> Violation {
    Violation { property, text }
}

impl Maps {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the newest map of the newest cluster.
    pub(crate) fn newest(&self) -> Arc<Map> {
        let known = self.known();
        let newest = known.clusters.last_key_value();
        let newest = newest.and_then(|(_, versions)| versions.last_key_value());
        newest.map_or_else(|| Map::unformed().into(), |(_, map)| map.clone())
    }

    /// Returns the number of the newest cluster; 0 if there is none.
    pub(crate) fn cluster(&self) -> u8 {
        self.known().clusters.last_key_value().map_or(0, |(cluster, _)| *cluster)
    }

    /// Records the new map of a process.
    pub(crate) fn note(&self, life: u64, map: &Arc<Map>) {
        let known = &mut *self.known();
        let epoch = map.epoch;
        let (_, node) = log::here();
        let versions = known.clusters.entry(log::cluster_of(map.lineage)).or_default();
        let before = known.last.insert(life, epoch);
        if before.is_some_and(|before| before > epoch) {
            let text =
                format!("{node} went to {epoch} after {before}", before = words::optional(before));
            known.broken.push(violation("M1", text));
        }
        if let Some(other) = versions.get(&epoch) {
            if other != map {
                let text = format!("{node} has another {epoch}: {}", difference(other, map));
                known.broken.push(violation("M1", text));
            }
            return;
        }
        if let Some((_, old)) = versions.range(..epoch).next_back() {
            log::note(format!("{epoch}: {}", difference(old, map)));
        }
        versions.insert(epoch, map.clone());
    }

    /// Counts the slots that moved to another shard.
    pub(crate) fn moved(&self) -> u64 {
        let known = self.known();
        let switched = |(old, new): &(&Arc<Map>, &Arc<Map>)| {
            let phase = |map: &Map| map.moves.first().map(|order| (order.number, order.phase));
            phase(old) != phase(new) && phase(new).is_some_and(|(_, p)| p == MovePhase::Dropping)
        };
        let steps = |versions: &Versions| {
            versions.values().zip(versions.values().skip(1)).filter(switched).count()
        };
        known.clusters.values().map(steps).sum::<usize>() as u64
    }

    /// Checks all maps against the histories of their clusters.
    pub(crate) fn judge(&self, histories: &BTreeMap<u8, History>) -> Vec<Violation> {
        let known = self.known();
        let mut found = known.broken.clone();
        for (cluster, versions) in &known.clusters {
            let history = histories.get(cluster);
            found.extend(history.into_iter().flat_map(|history| judge(versions, history)));
        }
        found
    }
}

fn judge(versions: &Versions, history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    for (old, new) in versions.values().zip(versions.values().skip(1)) {
        // The preferred owner may be a dead node until the planner has noticed its death.
        let broken = check::check_step(old, new).into_iter();
        let broken = broken.filter(|b| !matches!(b, check::Violation::PreferredDead(..)));
        found.extend(broken.map(|broken| violation("M2", format!("{}: {broken}", new.epoch))));
    }
    let leaders: BTreeMap<_, NodeId> = history.leaders().collect();
    let owners = versions.values().flat_map(|map| {
        let owner = map.shards.iter().filter_map(|s| Some((s.shard, s.owner?)));
        owner.map(move |(shard, owner)| (map.epoch, shard, owner))
    });
    for (epoch, shard, (node, term)) in owners {
        let leader = leaders.get(&(shard, term)).copied().unwrap_or(node);
        if leader != node {
            let text =
                format!("{epoch} names {node} as owner of {shard} in {term}, but {leader} led it");
            found.push(violation("M3", text));
        }
    }
    found
}

fn difference(old: &Map, new: &Map) -> String {
    MapDifference::between(old, new).to_string().trim_end().replace('\n', "; ")
}

/// Describes why a map is not complete, or returns `None`.
pub(crate) fn flaw(map: &Map, replicas: usize) -> Option<String> {
    let alive: Vec<NodeId> = map.alive().map(|member| member.id).collect();
    let odd = map.members.iter().find(|m| m.state != MemberState::Alive && !m.state.is_past());
    if let Some(odd) = odd {
        return Some(format!("{} is {}", odd.label(), odd.state));
    }
    if let Some(order) = map.moves.first() {
        return Some(format!("{} is moving", order.slot));
    }
    for shard in &map.shards {
        let owner = shard.owner.map(|(node, _)| node);
        let live = shard.replicas.iter().filter(|node| alive.contains(node)).count();
        if live != replicas.min(alive.len()) || live != shard.replicas.len() {
            return Some(format!("{} has {live} live replicas", shard.shard));
        }
        if owner != Some(shard.preferred) {
            return Some(format!(
                "{} has the owner {owner}, not {}",
                shard.shard,
                shard.preferred,
                owner = words::optional(owner)
            ));
        }
    }
    None
}

/// Describes why nodes differ in their numbers of shards or replicas, or returns `None`.
pub(crate) fn unevenness(map: &Map) -> Option<String> {
    let alive: Vec<NodeId> = map.alive().map(|member| member.id).collect();
    let flow = || map.shards.iter().filter(|shard| shard.shard != ShardId::SYSTEM);
    let uneven = |what: &str, count: &dyn Fn(NodeId) -> usize| {
        let counts: Vec<usize> = alive.iter().map(|node| count(*node)).collect();
        let is_even = counts.iter().max() <= counts.iter().min().map(|least| least + 1).as_ref();
        (!is_even).then(|| {
            format!(
                "{what} are uneven: {counts} of {alive}",
                counts = words::list(&counts),
                alive = words::list(&alive)
            )
        })
    };
    uneven("owners", &|node| flow().filter(|shard| shard.preferred == node).count()).or_else(|| {
        uneven("replicas", &|node| flow().filter(|s| s.replicas.contains(&node)).count())
    })
}
