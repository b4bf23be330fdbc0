//! Checks that a joining node fits the cluster: its level, its settings and its timing.

use crate::config::shared_settings::{JoiningLevel, SharedSettings};
use crate::service::changes::timing_change::admit_timing;
use crate::service::messages::refusal::Refusal;
use crate::service::state::node_state::NodeState;

/// Checks the node with this name and these hashes of its settings. Returns the level that it
/// knows.
pub(super) async fn check(
    state: &NodeState,
    name: &str,
    pairs: Vec<(String, u64)>,
) -> Result<u32, Refusal> {
    let (joining, mut theirs) = SharedSettings::split_level(pairs);
    let level = joining.map_or(0, |joining| joining.level);
    let needed = state.cluster.view.settings().level;
    if level < needed {
        return Err(Refusal::for_good(format!(
            "the cluster is at level {needed}, and this node knows none above {level}: install \
             the release of the other nodes (if it has that one, start it again: the level has \
             just risen)"
        )));
    }
    let mut ours = state.profile.settings.clone();
    if needed > 0 {
        ours = ours.without_own_choices();
        theirs = theirs.without_own_choices();
    }
    if let Some(keys) = ours.differences(&theirs) {
        return Err(Refusal::for_good(format!(
            "of its settings {keys} differ from the cluster's: all nodes need the same, or this \
             one would process packets differently (only firewall rules and the load balancer's \
             services may differ, while a change goes from node to node)"
        )));
    }
    if let Some(JoiningLevel { timing, .. }) = joining.filter(|_| needed > 0) {
        admit_timing(state, name, timing).await?;
    }
    Ok(level)
}
