//! Detects whether this node is isolated from the other members. Another node should then take its
//! packets.
//!
//! An isolated node has contact with at most half of the live members, so its shards have other
//! owners or none. If the other members have all died, no other router can take the packets, and
//! this one continues. A node that is suspected for a stall leaves its addresses to the others too.

use super::leaderless_shards::has_contact;
use crate::pipe::driver::Announcer;
use crate::service::state::system_view::SystemView;
use core::future::pending;
use nearstate_placement::planning::service::Wake;
use nearstate_placement::planning::stalls;
use nearstate_placement::{Map, MemberState};
use nearstate_store::host::clock::boot_now;
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, ShardId, Time};

/// Longest time between two checks.
const CHECK_INTERVAL_MS: u64 = 500;
/// An owner that hands its shard over has spoken within this time.
const SILENT_MS: u64 = 100;

/// Counts the live members that this node has contact with, including itself.
pub(crate) fn count_contacts(
    map: &Map,
    me: NodeId,
    now: Time,
    contacts: &[(NodeId, Time)],
) -> usize {
    let members = map.members.iter().filter(|member| member.state.is_live());
    members.filter(|member| member.id == me || has_contact(member.id, now, contacts)).count()
}

/// Whether this node has contact with at most half of the live members.
pub(crate) fn is_isolated(map: &Map, me: NodeId, now: Time, contacts: &[(NodeId, Time)]) -> bool {
    let all = map.members.iter().filter(|member| member.state.is_live()).count();
    count_contacts(map, me, now, contacts) * 2 <= all
}

/// Announces the shared addresses when this node replaces a silent owner of the system shard.
///
/// The map shows that member as suspected only later, and a switch may still send to its port.
pub(crate) async fn announce_takeovers(store: &Store, view: &SystemView, announcer: &Announcer) {
    let me = Some(store.node());
    let Some(mut status) = store.watch(ShardId::SYSTEM) else { return pending().await };
    while status.wait_for(|it| it.leader != me).await.is_ok()
        && status.wait_for(|it| it.leader == me).await.is_ok()
    {
        let before = view.map().shard(ShardId::SYSTEM).and_then(|it| Some(it.owner?.0));
        let contact = store.peer_contacts().into_iter().find(|(node, _)| Some(*node) == before);
        if contact.is_some_and(|(_, last)| last.plus_ms(SILENT_MS) < boot_now()) {
            announcer.announce();
        }
    }
    pending().await
}

/// Tells the node's router whether the node is isolated or stalled. Ends when the node does.
pub(crate) async fn watch(store: &Store, view: &SystemView, me: NodeId, announcer: &Announcer) {
    let mut is_stalled = false;
    loop {
        let seen = view.changes();
        // The suspicion outlasts the node's place on the list.
        is_stalled = view.map().state_of(me) == MemberState::Suspected
            && (is_stalled || stalls::listed(&view.records()).contains(&me));
        announcer.set_stalled(is_stalled);
        announcer.set_cut_off(is_isolated(&view.map(), me, boot_now(), &store.peer_contacts()));
        if view.wait(seen, CHECK_INTERVAL_MS).await == Wake::Stop {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::Member;

    #[test]
    fn a_node_without_contact_to_a_majority_is_isolated() {
        let member = |(id, state): (u64, MemberState)| Member {
            id: NodeId(id),
            name: format!("n{id}"),
            address: ([127, 0, 0, 1], 1).into(),
            ports: Vec::new(),
            state,
        };
        let now = Time::from_ms(10_000);
        let is_so = |states: &[MemberState], heard: &[u64]| {
            let members = (1..).zip(states.iter().copied()).map(member).collect();
            let contacts: Vec<_> =
                heard.iter().map(|id| (NodeId(*id), Time::from_ms(9_500))).collect();
            let map = Map { members, ..Map::unformed() };
            is_isolated(&map, NodeId(1), now, &contacts)
        };
        use MemberState::{Alive, Dead, Suspected};
        assert!(!is_so(&[Alive], &[]), "it is the only member");
        assert!(!is_so(&[Alive; 3], &[2, 3]) && !is_so(&[Alive; 3], &[3]));
        assert!(is_so(&[Alive; 3], &[]) && is_so(&[Alive, Suspected, Suspected], &[]));
        assert!(!is_so(&[Alive, Dead, Dead], &[]), "the others are dead");
        assert!(is_so(&[Alive; 5], &[2]) && !is_so(&[Alive; 5], &[2, 3]));
    }
}
