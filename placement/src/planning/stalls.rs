//! The record of nodes with stalled pipes, and the choice of those that are suspected.
//!
//! Such a node still answers, so the failure detector would keep it alive. The node lists itself,
//! and the detector suspects it until it takes itself off the list. It is not declared dead for
//! that, because its replicas work.
//!
//! **Invariant:** Stalls never make half of the members suspected. If so many stall, the cause is
//! probably the traffic, and the others would stall too. Test:
//! `stalled_and_silent_members_together_stay_a_minority`.

use crate::map::{Map, MemberState};
use crate::system::records::{RecordChange, Records};
use nearstate_store::NodeId;

/// The key of the record. Its value has the ids, in the order of the reports.
const KEY: &str = "transient/load/stalled";

/// Returns the nodes that ask for traffic to stay away, the earliest first.
#[must_use]
pub fn listed(records: &Records) -> Vec<NodeId> {
    records.get::<Vec<u64>>(KEY).into_iter().flatten().map(NodeId).collect()
}

/// Returns the change that puts a node on the list or takes it off, if one is needed. It also
/// removes nodes that are gone.
#[must_use]
pub fn report(records: &Records, map: &Map, node: NodeId, is_listed: bool) -> Option<RecordChange> {
    let mut nodes = listed(records);
    if nodes.contains(&node) == is_listed {
        return None;
    }
    nodes.retain(|other| *other != node && map.state_of(*other).is_live());
    nodes.extend(is_listed.then_some(node));
    let ids: Vec<u64> = nodes.iter().map(|node| node.0).collect();
    let change = RecordChange::new().expect(KEY, records.revision_of(KEY));
    Some(if ids.is_empty() { change.delete(KEY) } else { change.put(KEY, &ids) })
}

/// Whether a node is in a group that must shrink before its leaving members can go. A group shrinks
/// only to members that are alive, and its state matters more than a few seconds of traffic.
pub(super) fn must_take_over(map: &Map, node: NodeId) -> bool {
    let leaves = |id: &&NodeId| map.state_of(**id) == MemberState::Leaving;
    let mut groups = map.shards.iter().map(|it| &it.replicas).filter(|it| it.contains(&node));
    groups.any(|replicas| replicas.iter().filter(leaves).count() * 2 >= replicas.len())
}

/// Returns the listed nodes to suspect. Of the members that take packets, the detector hears
/// `heard`, and `silent` others are suspected anyway.
pub(super) fn to_suspect(listed: &[NodeId], heard: &[NodeId], silent: usize) -> Vec<NodeId> {
    let minority = (heard.len() + silent).saturating_sub(1) / 2;
    let stalled = listed.iter().copied().filter(|node| heard.contains(node));
    stalled.take(minority.saturating_sub(silent)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_and_silent_members_together_stay_a_minority() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        for (listed, heard, silent, suspected) in [
            (&[1][..], &[1][..], 0, &[][..]),
            (&[1], &[1, 2], 0, &[]),
            (&[2], &[1, 2, 3], 0, &[2]),
            (&[3, 1, 2], &[1, 2, 3], 0, &[3]),
            (&[2], &[1, 2], 1, &[]),
            (&[9, 4, 2, 1], &[1, 2, 3, 4, 5], 0, &[4, 2]),
            (&[4, 2], &[1, 2, 3, 4], 1, &[4]),
        ] {
            assert_eq!(to_suspect(&ids(listed), &ids(heard), silent), ids(suspected), "{listed:?}");
        }
    }
}
