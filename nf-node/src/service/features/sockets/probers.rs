//! Chooses the members that contact servers.

use crate::service::state::cluster::Cluster;
use nearstate_store::NodeId;
use std::collections::BTreeMap;

/// Nodes that probe. Two of three are a majority while one is dead or cut off.
pub(super) const PROBERS: usize = 3;

/// Returns the members that probe: the oldest that are alive, from as many domains as possible.
pub(crate) fn probers(cluster: &Cluster) -> Vec<NodeId> {
    let map = cluster.view.map();
    let preferences = cluster.preferences();
    let mut seen = BTreeMap::new();
    let mut ranked = Vec::new();
    for member in map.hosts() {
        let older_in_domain = seen.entry(preferences.domains.get(&member.name)).or_insert(0);
        ranked.push((*older_in_domain, member.id));
        *older_in_domain += 1;
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, node)| node).take(PROBERS).collect()
}
