//! Decides from the members in each map when this node's router must announce its addresses.

use nearstate_placement::{Map, MemberState};
use nearstate_store::NodeId;
use std::collections::BTreeSet;

/// The members in the last map.
#[derive(Debug, Default)]
pub(crate) struct DepartedNodes {
    alive: BTreeSet<NodeId>,
    /// These still forward. Below level 3 each of their packets draws the switch back to them.
    leaving: BTreeSet<NodeId>,
}

impl DepartedNodes {
    /// Records a map. Returns whether this node's router must announce its addresses: a member is
    /// gone since the last map, or this node is the only member in the first map. A node that is
    /// not alive itself must not draw traffic.
    pub(crate) fn update(&mut self, map: &Map, me: NodeId) -> bool {
        let leaving = map.members.iter().filter(|member| member.state == MemberState::Leaving);
        let now = Self {
            alive: map.alive().map(|member| member.id).collect(),
            leaving: leaving.map(|member| member.id).collect(),
        };
        let before = core::mem::replace(self, now);
        let begins_alone = before.alive.is_empty() && self.alive.len() == 1;
        let has_all =
            before.alive.is_subset(&self.alive) && before.leaving.is_subset(&self.leaving);
        self.alive.contains(&me) && (begins_alone || !has_all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::Member;

    fn map(alive: &[u64]) -> Map {
        let member = |id: &u64| Member {
            id: NodeId(*id),
            name: format!("n{id}"),
            address: ([127, 0, 0, 1], 7000).into(),
            ports: vec!["eth0".to_owned()],
            state: MemberState::Alive,
        };
        Map { members: alive.iter().map(member).collect(), ..Map::unformed() }
    }

    #[test]
    fn a_router_announces_itself_if_it_starts_alone_or_a_member_is_gone() {
        let mut first = DepartedNodes::default();
        for (alive, expected) in
            [(&[1][..], true), (&[1], false), (&[1, 2], false), (&[1], true), (&[1], false)]
        {
            assert_eq!(first.update(&map(alive), NodeId(1)), expected, "{alive:?}");
        }
        let joins = DepartedNodes::default().update(&map(&[1, 2]), NodeId(1));
        assert!(!joins, "the other one has the address");
    }

    #[test]
    fn a_router_announces_itself_again_once_a_leaving_member_has_stopped_forwarding() {
        use MemberState::{Alive, Leaving, Left};
        let mut departed = DepartedNodes::default();
        let mut map = map(&[1, 2]);
        let announces = [Alive, Leaving, Leaving, Left, Left].map(|state| {
            map.members[1].state = state;
            departed.update(&map, NodeId(1))
        });
        assert_eq!(announces, [false, true, false, true, false]);
    }

    #[test]
    fn a_node_that_is_not_alive_announces_nothing() {
        let mut departed = DepartedNodes::default();
        for alive in [&[2][..], &[1, 2, 3], &[2, 3], &[2]] {
            assert!(!departed.update(&map(alive), NodeId(1)), "{alive:?}");
        }
    }
}
