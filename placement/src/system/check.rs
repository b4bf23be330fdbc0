//! Rules for a map, and for the step from one map to the next.
//!
//! The rules follow from the meaning of a map. They share no code with the planner, so a mistake in
//! the planner is not repeated here. Tests apply them to every map, and the system machine refuses
//! maps that break them.
//!
//! **Invariant:** A member that is leaving, left, departed, dead or retired is never alive again.
//! Test: `a_leaving_member_never_comes_back`.

use crate::map::{Map, Member, MemberState, ShardPlacement};
use crate::moves::{MovePhase, SlotMove};
use crate::system::settings::LEVEL;
use nearstate_store::{Epoch, NodeId, ShardId, SlotId};
use std::collections::BTreeSet;
use thiserror::Error;

/// A broken rule, and where it is broken.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Violation {
    /// A part exceeds its limit, or refers to something that does not exist.
    #[error("{0}")]
    Malformed(String),
    /// The map has no lineage, so the cluster cannot be told from another one of its name.
    #[error("a cluster has a lineage, drawn when it is formed")]
    NoLineage,
    /// The lineage changed. It is fixed when the cluster is formed.
    #[error("the map is of lineage {1:016x}, not {0:016x}: another cluster's of the same name")]
    LineageChanged(u64, u64),
    /// The number of slots is not a power of two.
    #[error("{0} slots are not a power of two")]
    SlotCount(u32),
    /// A slot belongs to the system shard, which has no slots, or to no shard.
    #[error("{0} belongs to {1}, which is not a flow shard")]
    NoFlowShard(SlotId, ShardId),
    /// A shard has no replica.
    #[error("{0} has no replica")]
    NoReplica(ShardId),
    /// A shard has two replicas on one node.
    #[error("{0} has {1} twice among its replicas")]
    ReplicaTwice(ShardId, NodeId),
    /// A shard has a replica on a node that is not a current member.
    #[error("{0} has a replica at {1}, which is not a member")]
    ReplicaNoMember(ShardId, NodeId),
    /// The preferred owner has no replica of the shard.
    #[error("{0} should be owned by {1}, which has no replica of it")]
    PreferredNoReplica(ShardId, NodeId),
    /// The preferred owner is dead although a live replica exists.
    #[error("{0} should be owned by {1}, which is dead, and a live replica exists")]
    PreferredDead(ShardId, NodeId),
    /// The reported owner is not a member.
    #[error("{0} has the reported owner {1}, which is not a member")]
    OwnerNoMember(ShardId, NodeId),
    /// A member has the id 0, which no node gets.
    #[error("0 is not a valid node id")]
    IdZero,
    /// Two live members have one name.
    #[error("two live members are called {0}")]
    NameTwice(String),
    /// The epoch did not rise.
    #[error("{1} does not come after {0}")]
    EpochNotRising(Epoch, Epoch),
    /// The number of slots changed, or shards vanished. New shards have one replica and no owner.
    #[error("the number of slots changed, or shards vanished or were not added as empty ones")]
    ShapeChanged,
    /// A slot changed its shard, but not by the switch of the move that was under way.
    #[error("{0} changed its shard")]
    SlotMoved(SlotId),
    /// A move contradicts the map or another move, or its phase is impossible.
    #[error("move {0} contradicts the map or another move")]
    BrokenMove(u64),
    /// A member vanished from the map without being retired.
    #[error("{0} vanished without being retired")]
    MemberVanished(NodeId),
    /// A member changed its name, or a former member its address or ports.
    #[error("{0} changed its name, or moved after it was gone")]
    MemberChanged(NodeId),
    /// A member went back to an earlier state. Dead is permanent (P6).
    #[error("{0} went from {1} to {2}")]
    Resurrected(NodeId, MemberState, MemberState),
    /// A new member's id is not above all earlier ids.
    #[error("{0} is a new member, but its id is not above all earlier ids")]
    IdReused(NodeId),
    /// A shard lost more than a minority of its replicas in one step.
    #[error("{0} lost {1} of its {2} replicas in one step")]
    TooManyRemoved(ShardId, usize, usize),
    /// The term of the reported owner fell.
    #[error("the reported term of {0} fell")]
    TermFell(ShardId),
}

/// Returns all rules that a map breaks.
#[must_use]
pub fn check_map(map: &Map) -> Vec<Violation> {
    let mut found = Vec::new();
    if let Err(error) = map.validate() {
        // The other rules need lookups that succeed.
        return vec![Violation::Malformed(error.to_string())];
    }
    if !map.is_formed() {
        return found;
    }
    if map.lineage == 0 {
        found.push(Violation::NoLineage);
    }
    if !map.slots.is_power_of_two() {
        found.push(Violation::SlotCount(map.slots));
    }
    for (slot, &shard) in map.slot_to_shard.iter().enumerate() {
        if shard == ShardId::SYSTEM.0 {
            found.push(Violation::NoFlowShard(SlotId(slot as u16), ShardId(shard)));
        }
    }
    for shard in &map.shards {
        check_shard(map, shard, &mut found);
    }
    check_members(&map.members, &mut found);
    check_moves(map, &mut found);
    found
}

fn check_moves(map: &Map, found: &mut Vec<Violation>) {
    let mut slots = BTreeSet::new();
    for (place, order) in map.moves.iter().enumerate() {
        let lies_in = map.slot_to_shard[usize::from(order.slot.0)];
        let should = if order.phase == MovePhase::Dropping { order.to } else { order.from };
        let waits = place == 0 || order.phase == MovePhase::Copying;
        let shards = order.from != order.to && order.to != ShardId::SYSTEM;
        let once = slots.insert(order.slot);
        if lies_in != should.0 || !waits || !shards || !once || order.number == 0 {
            found.push(Violation::BrokenMove(order.number));
        }
    }
}

fn check_shard(map: &Map, shard: &ShardPlacement, found: &mut Vec<Violation>) {
    let id = shard.shard;
    let is_member = |node: NodeId| map.members.iter().any(|m| m.id == node && !m.state.is_past());
    let mut seen = BTreeSet::new();
    for &replica in &shard.replicas {
        if !seen.insert(replica) {
            found.push(Violation::ReplicaTwice(id, replica));
        }
        if !is_member(replica) {
            found.push(Violation::ReplicaNoMember(id, replica));
        }
    }
    if seen.is_empty() {
        found.push(Violation::NoReplica(id));
    }
    if !seen.contains(&shard.preferred) {
        found.push(Violation::PreferredNoReplica(id, shard.preferred));
    }
    let dead = |node: &NodeId| {
        let gone = |m: &Member| m.state.is_gone();
        map.members.iter().any(|m| m.id == *node && gone(m))
    };
    if dead(&shard.preferred) && !seen.iter().all(dead) {
        found.push(Violation::PreferredDead(id, shard.preferred));
    }
    if let Some((owner, _)) = shard.owner
        && !is_member(owner)
    {
        found.push(Violation::OwnerNoMember(id, owner));
    }
}

fn check_members(members: &[Member], found: &mut Vec<Violation>) {
    let mut names = BTreeSet::new();
    for member in members {
        if member.id == NodeId(0) {
            found.push(Violation::IdZero);
        }
        let live = matches!(
            member.state,
            MemberState::Alive | MemberState::Suspected | MemberState::Leaving
        );
        if live && !names.insert(&member.name) {
            found.push(Violation::NameTwice(member.name.clone()));
        }
    }
}

/// Returns all rules that the step from `old` to `new` breaks, including those of `new` itself.
#[must_use]
pub fn check_step(old: &Map, new: &Map) -> Vec<Violation> {
    check_step_at(LEVEL, old, new)
}

/// Returns all rules that a step breaks in a cluster of this level. All replicas of the system
/// shard have to judge a step alike, so a rule changes only with a new level.
pub(crate) fn check_step_at(level: u32, old: &Map, new: &Map) -> Vec<Violation> {
    let mut found = check_map(new);
    if new.epoch <= old.epoch {
        found.push(Violation::EpochNotRising(old.epoch, new.epoch));
    }
    if !old.is_formed() {
        return found;
    }
    if old.lineage != new.lineage {
        found.push(Violation::LineageChanged(old.lineage, new.lineage));
    }
    let has_same_shards = old.shards.len() == new.shards.len() || level > 0 && grows(old, new);
    if old.slot_to_shard.len() != new.slot_to_shard.len() || !has_same_shards {
        found.push(Violation::ShapeChanged);
        return found;
    }
    let slots = old.slot_to_shard.iter().zip(&new.slot_to_shard).enumerate();
    for (slot, (before, after)) in slots.filter(|(_, (before, after))| before != after) {
        let slot = SlotId(slot as u16);
        let switched = |old: &&SlotMove| {
            let is_this = (old.slot, old.from.0, old.to.0) == (slot, *before, *after);
            is_this && old.phase == MovePhase::Switching
        };
        let switched = old.moves.first().filter(switched);
        let goes_on = |old: &SlotMove| {
            new.moves.first() == Some(&SlotMove { phase: MovePhase::Dropping, ..*old })
        };
        if !switched.is_some_and(goes_on) {
            found.push(Violation::SlotMoved(slot));
        }
    }
    for (before, after) in old.shards.iter().zip(&new.shards) {
        if level > 0 && begins_again(before, old) {
            continue;
        }
        let wants_one = level > 0 && new.replicas_wanted == 1;
        check_shard_step(before, after, &old.members, wants_one, &mut found);
    }
    check_member_step(old, new, &mut found);
    found
}

/// Whether the new map has all shards of the old one, and further ones without any state.
fn grows(old: &Map, new: &Map) -> bool {
    let added = new.shards.get(old.shards.len()..).unwrap_or_default();
    !added.is_empty() && added.iter().all(|it| it.owner.is_none() && it.replicas.len() == 1)
}

/// Whether a shard may begin again on other nodes: it never had an owner or a slot, and all nodes
/// with a replica are gone.
fn begins_again(shard: &ShardPlacement, map: &Map) -> bool {
    shard.shard != ShardId::SYSTEM
        && shard.owner.is_none()
        && !map.slot_to_shard.contains(&shard.shard.0)
        && shard.replicas.iter().all(|node| map.state_of(*node).is_gone())
}

fn check_shard_step(
    old: &ShardPlacement,
    new: &ShardPlacement,
    members: &[Member],
    wants_one: bool,
    found: &mut Vec<Violation>,
) {
    let removed = old.replicas.iter().filter(|node| !new.replicas.contains(node));
    let is = |node: &NodeId, state| members.iter().any(|m| m.id == *node && m.state == state);
    let are_alive = |nodes: &[NodeId]| nodes.iter().all(|node| is(node, MemberState::Alive));
    // A leaving node still lives and agrees to its removal, and so does the second of two replicas
    // if only one is wanted. All remaining replicas have to be alive.
    let is_agreed = are_alive(&new.replicas)
        && (removed.clone().any(|node| is(node, MemberState::Leaving))
            || wants_one && old.replicas.len() == 2 && are_alive(&old.replicas));
    let removed = removed.count();
    if removed > 0 && removed * 2 >= old.replicas.len() && !is_agreed {
        found.push(Violation::TooManyRemoved(new.shard, removed, old.replicas.len()));
    }
    if let (Some((_, before)), Some((_, after))) = (old.owner, new.owner)
        && after < before
    {
        found.push(Violation::TermFell(new.shard));
    }
}

fn check_member_step(old: &Map, new: &Map, found: &mut Vec<Violation>) {
    for before in &old.members {
        let Some(after) = new.members.iter().find(|member| member.id == before.id) else {
            if !before.state.is_past() {
                found.push(Violation::MemberVanished(before.id));
            }
            continue;
        };
        // A durable member may return at another address, and with other ports.
        let has_moved = (before.address, &before.ports) != (after.address, &after.ports);
        if before.name != after.name || has_moved && !before.state.is_live() {
            found.push(Violation::MemberChanged(before.id));
        }
        // A leaving node does not come back either: it has stopped taking packets.
        let rank = |state| match state {
            MemberState::Alive | MemberState::Suspected => 0,
            MemberState::Leaving => 1,
            MemberState::Dead | MemberState::Left => 2,
            MemberState::Retired | MemberState::Departed => 3,
        };
        // The final state of a member does not change afterwards.
        let is_rewritten = rank(before.state) >= 2
            && after.state != before.state
            && after.state != before.state.retired();
        if rank(after.state) < rank(before.state) || is_rewritten {
            found.push(Violation::Resurrected(before.id, before.state, after.state));
        }
    }
    let highest = old.members.iter().map(|member| member.id).max().unwrap_or_default();
    for after in &new.members {
        let known = old.members.iter().any(|member| member.id == after.id);
        if !known && after.id <= highest {
            found.push(Violation::IdReused(after.id));
        }
    }
}

/// Asserts that a map proposed by our own planner breaks no rule.
///
/// # Panics
/// If the map breaks a rule. The planner then has a fault, and stopping is better than spreading
/// the map.
pub fn assert_step(old: &Map, new: &Map) {
    let found = check_step(old, new);
    assert!(found.is_empty(), "the planner produced a map that breaks rules: {found:?}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::tests::sample;
    use nearstate_store::Term;

    type Edit = fn(&mut Map);

    #[test]
    fn the_sample_keeps_all_rules() {
        assert_eq!(check_map(&sample()), vec![]);
        assert_eq!(check_map(&Map::unformed()), vec![]);
    }

    #[test]
    fn each_rule_of_a_map_is_found_broken() {
        use Violation as V;
        let s = ShardId(1);
        let n = NodeId(2);
        let cases: Vec<(Edit, Violation)> = vec![
            (|m| m.slot_to_shard[3] = 0, V::NoFlowShard(SlotId(3), ShardId(0))),
            (|m| m.shards[1].replicas = vec![n2(), n2()], V::ReplicaTwice(s, n)),
            (|m| m.shards[1].replicas.push(NodeId(9)), V::ReplicaNoMember(s, NodeId(9))),
            (|m| m.shards[1].preferred = NodeId(9), V::PreferredNoReplica(s, NodeId(9))),
            (|m| m.members[1].state = MemberState::Dead, V::PreferredDead(s, n)),
            (|m| m.members[1].state = MemberState::Retired, V::ReplicaNoMember(s, n)),
            (|m| m.shards[1].owner = Some((NodeId(9), Term(1))), V::OwnerNoMember(s, NodeId(9))),
            (|m| m.moves.push(order(0, 1, 1)), V::BrokenMove(1)),
            (|m| m.moves.push(order(0, 1, 0)), V::BrokenMove(1)),
            (|m| m.moves.push(order(0, 2, 1)), V::BrokenMove(1)),
            (
                |m| m.moves = vec![order(0, 1, 2), SlotMove { number: 2, ..order(0, 1, 2) }],
                V::BrokenMove(2),
            ),
            (|m| m.members[0].id = NodeId(0), V::IdZero),
            (|m| m.members[1].name = "n1".into(), V::NameTwice("n1".into())),
            (
                |m| {
                    m.slots = 7;
                    m.slot_to_shard.pop();
                },
                V::SlotCount(7),
            ),
        ];
        for (edit, expected) in cases {
            let mut map = sample();
            edit(&mut map);
            let found = check_map(&map);
            assert!(found.contains(&expected), "{expected} is not in {found:?}");
        }
    }

    fn order(slot: u16, from: u16, to: u16) -> SlotMove {
        let from = ShardId(from);
        let to = ShardId(to);
        SlotMove { number: 1, slot: SlotId(slot), from, to, phase: MovePhase::Copying }
    }

    fn n2() -> NodeId {
        NodeId(2)
    }

    #[test]
    fn each_rule_of_a_step_is_found_broken() {
        use Violation as V;
        let s = ShardId(1);
        let cases: Vec<(Edit, Violation)> = vec![
            (|m| m.epoch = Epoch(5), V::EpochNotRising(Epoch(5), Epoch(5))),
            (|m| m.slot_to_shard[0] = 2, V::SlotMoved(SlotId(0))),
            (|m| drop(m.shards.pop()), V::Malformed(String::new())),
            (|m| m.members[2].name = "other".into(), V::MemberChanged(NodeId(3))),
            (|m| drop(m.members.remove(2)), V::MemberVanished(NodeId(3))),
            (|m| m.shards[1].replicas = vec![n2()], V::TooManyRemoved(s, 2, 3)),
            (|m| m.shards[1].owner = Some((n2(), Term(0))), V::TermFell(s)),
        ];
        for (edit, expected) in cases {
            let mut map = sample();
            map.epoch = Epoch(6);
            edit(&mut map);
            let found = check_step(&sample(), &map);
            let hit = match &expected {
                V::Malformed(_) => matches!(found[0], V::Malformed(_)),
                other => found.contains(other),
            };
            assert!(hit, "{expected} is not in {found:?}");
        }
    }

    #[test]
    fn one_of_two_replicas_is_removed_only_if_one_is_wanted_and_both_live() {
        let mut old = sample();
        old.shards[1].replicas = vec![NodeId(2), NodeId(3)];
        let mut new = Map { epoch: Epoch(6), ..old.clone() };
        new.shards[1].replicas = vec![NodeId(2)];
        let broken = vec![Violation::TooManyRemoved(ShardId(1), 1, 2)];
        assert_eq!(check_step(&old, &new), broken, "three are wanted");
        new.replicas_wanted = 1;
        assert_eq!(check_step(&old, &new), vec![]);
        assert_eq!(check_step_at(0, &old, &new), broken, "release 0.1.0 refuses it");
        old.members[2].state = MemberState::Suspected;
        new.members[2].state = MemberState::Suspected;
        assert_eq!(check_step(&old, &new), broken, "the shard may need the silent replica");
    }

    #[test]
    fn a_leaving_member_never_comes_back() {
        use MemberState as M;
        let step = |from: M, to: M| {
            let mut old = sample();
            let mut new = sample();
            new.epoch = Epoch(6);
            old.members[2].state = from;
            new.members[2].state = to;
            let found = check_step(&old, &new);
            found.contains(&Violation::Resurrected(NodeId(3), from, to))
        };
        for (from, to) in [
            (M::Alive, M::Leaving),
            (M::Leaving, M::Left),
            (M::Leaving, M::Dead),
            (M::Left, M::Departed),
            (M::Dead, M::Retired),
        ] {
            assert!(!step(from, to), "{from} may become {to}");
        }
        for (from, to) in [
            (M::Leaving, M::Alive),
            (M::Leaving, M::Suspected),
            (M::Left, M::Leaving),
            (M::Left, M::Alive),
            (M::Left, M::Dead),
            (M::Dead, M::Left),
            (M::Retired, M::Left),
            (M::Departed, M::Left),
            (M::Left, M::Retired),
            (M::Dead, M::Departed),
            (M::Retired, M::Departed),
        ] {
            assert!(step(from, to), "{from} may not become {to}");
        }
    }

    #[test]
    fn dead_members_stay_dead_and_ids_are_never_reused() {
        let mut old = sample();
        old.members[2].state = MemberState::Dead;
        let mut new = sample();
        new.epoch = Epoch(6);
        let dead = MemberState::Dead;
        let alive = MemberState::Alive;
        assert!(check_step(&old, &new).contains(&Violation::Resurrected(NodeId(3), dead, alive)));
        old.members.remove(1);
        assert!(check_step(&old, &new).contains(&Violation::IdReused(NodeId(2))));
    }
}
