//! Finds the shards that would not survive the loss of one failure domain.

use super::status::ClusterStatus;
use nearstate_placement::planning::preferences::Preferences;
use nearstate_placement::{Map, ShardPlacement};
use nearstate_store::{NodeId, ShardId};
use std::collections::BTreeMap;

/// Number of shards that a sentence names.
const SHARDS_NAMED: usize = 6;

impl ClusterStatus {
    /// Says which domains hold a majority of a shard, and which nodes name none. Empty if no member
    /// names a domain.
    #[must_use]
    pub fn placement_warnings(&self) -> Vec<String> {
        domain_warnings(&self.map, &self.preferences, |placement| self.voters(placement.shard))
    }
}

/// Returns the warnings for shards with these voters.
pub(crate) fn domain_warnings(
    map: &Map,
    preferences: &Preferences,
    voters_of: impl Fn(&ShardPlacement) -> Vec<NodeId>,
) -> Vec<String> {
    let (named, unnamed): (Vec<_>, Vec<_>) =
        map.hosts().map(|it| &*it.name).partition(|name| preferences.domains.contains_key(*name));
    if named.is_empty() {
        return Vec::new();
    }
    let domain = |node: &NodeId| preferences.domains.get(&map.member(*node)?.name);
    let mut held: BTreeMap<&String, Vec<ShardId>> = BTreeMap::new();
    for placement in &map.shards {
        let voters = voters_of(placement);
        let domains = || voters.iter().filter_map(domain);
        let has_majority =
            |one: &&String| domains().filter(|it| it == one).count() * 2 > voters.len();
        if let Some(domain) = domains().find(has_majority) {
            held.entry(domain).or_default().push(placement.shard);
        }
    }
    let majorities = held.iter().map(|(domain, shards)| {
        format!(
            "The domain {domain} holds a majority of the replicas of {}: if it fails, these \
             shards stop. To survive that, a cluster needs three replicas, and three domains with \
             nodes that are not drained.",
            shard_list(shards)
        )
    });
    let without = (!unnamed.is_empty()).then(|| {
        format!(
            "No `domain` is configured for {}. The cluster assumes that such a node fails alone.",
            unnamed.join(", ")
        )
    });
    majorities.chain(without).collect()
}

/// Names the first shards of a list, and counts the others.
pub(crate) fn shard_list(shards: &[ShardId]) -> String {
    let names: Vec<String> = shards.iter().take(SHARDS_NAMED).map(ToString::to_string).collect();
    match shards.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}
