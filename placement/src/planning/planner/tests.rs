//! Property tests of the planner: for any legal map and any facts, the plan keeps the rules, and
//! planning again changes nothing. `tests/golden` shows what plans look like.

use super::*;
use crate::system::check::{Violation, check_map, check_step};
use nearstate_store::{Epoch, Term};
use proptest::prelude::*;

const MEMBERS: u64 = 7;

fn any_member(id: u64) -> impl Strategy<Value = Member> {
    use MemberState::{Alive, Dead, Leaving, Left, Retired, Suspected};
    let states =
        vec![Alive, Alive, Alive, Alive, Alive, Suspected, Leaving, Left, Dead, Dead, Retired];
    let kinds = (proptest::sample::select(states), 0..4_u8, 0..4_u8);
    kinds.prop_map(move |(state, name, kind)| Member {
        id: NodeId(id),
        name: format!("n{name}"),
        address: ([127, 0, 0, 1], 1).into(),
        // Some members replay captures.
        ports: if kind == 0 { vec![] } else { vec!["ring".to_owned()] },
        state,
    })
}

fn any_nodes(most: usize) -> impl Strategy<Value = Vec<NodeId>> {
    let all: Vec<NodeId> = (1..=MEMBERS).map(NodeId).collect();
    proptest::sample::subsequence(all, 1..=most)
}

fn any_shard(number: u16) -> impl Strategy<Value = (ShardPlacement, Option<ShardFact>)> {
    let shard = ShardId(number);
    let owner = proptest::option::of((1..=MEMBERS).prop_map(|id| (NodeId(id), Term(1))));
    let placement = (any_nodes(5), any::<proptest::sample::Index>(), owner).prop_map(
        move |(replicas, preferred, owner)| {
            let preferred = *preferred.get(&replicas);
            ShardPlacement { shard, replicas, preferred, owner }
        },
    );
    let lag = proptest::collection::vec((1..=MEMBERS, 0_u64..130), 0..4);
    (placement, any_nodes(5), lag, 0..4_u8).prop_map(move |(placement, odd, lag, kind)| {
        // Most groups match the map, some differ from it, and some are unknown.
        let voters = if kind == 0 { odd } else { placement.replicas.clone() };
        let lag = lag.into_iter().map(|(id, lag)| (NodeId(id), lag)).collect();
        let leader = voters.first().copied();
        let said_by_leader = kind != 1;
        let missed = placement.replicas.iter().copied().filter(|_| kind == 2).collect();
        let fact = ShardFact { shard, leader, said_by_leader, voters, lag, missed };
        (placement, (kind != 3).then_some(fact))
    })
}

fn any_world() -> impl Strategy<Value = (Map, Vec<ShardFact>)> {
    let members: Vec<_> = (1..=MEMBERS).map(any_member).collect();
    let shards: Vec<_> = (0..5_u16).map(any_shard).collect();
    (members, shards, 1_u16..5).prop_map(|(members, shards, replicas_wanted)| {
        let (shards, facts): (Vec<_>, Vec<_>) = shards.into_iter().unzip();
        let map = Map {
            epoch: Epoch(9),
            lineage: 1,
            slots: 4,
            replicas_wanted,
            slot_to_shard: vec![1, 2, 3, 4],
            moves: vec![],
            shards,
            members,
        };
        (map, facts.into_iter().flatten().collect())
    })
}

fn any_preferences() -> impl Strategy<Value = Preferences> {
    use proptest::collection::{btree_map, btree_set, vec};
    let name = || (0..4_u8).prop_map(|number| format!("n{number}"));
    let parts = (btree_map(name(), "[ab]", 0..5), btree_set(name(), 0..3), vec(name(), 0..5));
    parts.prop_map(|(domains, drained, owners)| {
        let nodes = (0..4).map(|number| format!("n{number}")).collect();
        let chosen = crate::planning::preferences::ChosenOwners { nodes, owners };
        Preferences { domains, drained, chosen, rebalance_interval_s: None, speaker: None }
    })
}

/// Makes a random map legal: retired members and those with a name in use become dead.
fn legal(mut map: Map) -> Map {
    let mut names = std::collections::BTreeSet::new();
    for member in &mut map.members {
        let twice = member.state.is_live() && !names.insert(member.name.clone());
        if twice || member.state == MemberState::Retired {
            member.state = MemberState::Dead;
        }
    }
    map
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]

    #[test]
    fn plans_keep_the_rules_and_planning_again_changes_nothing(
        (map, facts) in any_world(),
        level in 0..3_u32,
        preferences in any_preferences(),
    ) {
        // Only clusters of level 2 have preferences.
        let preferences = if level < 2 { Preferences::default() } else { preferences };
        let plan = |map: &Map, facts, policy| plan_with(map, facts, policy, &preferences);
        let map = legal(map);
        let late = |v: &Violation| matches!(v, Violation::PreferredDead(..));
        prop_assert!(check_map(&map).iter().all(late));
        let policy = PlanPolicy { level, ..PlanPolicy::default() };
        let Some(next) = plan(&map, &facts, &policy).next else { return Ok(()) };
        prop_assert_eq!(check_step(&map, &next), vec![]);
        // Steps may have waited for a recalled replica, and then for a plan without other changes.
        let mut last = next.clone();
        for _ in 0..2 {
            let Some(later) = plan(&last, &facts, &policy).next else { break };
            prop_assert_eq!(check_step(&last, &later), vec![]);
            last = later;
        }
        prop_assert_eq!(plan(&last, &facts, &policy).next, None);
        let takes_packets = |id: &NodeId| map.member(*id).is_some_and(|m| !m.replays_capture());
        let has_host = map.alive().any(|member| takes_packets(&member.id));
        for (before, after) in map.shards.iter().zip(&next.shards) {
            let mut newcomers = after.replicas.iter().filter(|id| !before.replicas.contains(id));
            // A voter that was to make room for a lost newcomer stays: see the step `recall`.
            let voted = facts.iter().find(|fact| fact.shard == after.shard);
            let voted = |id: &NodeId| voted.is_some_and(|fact| fact.voters.contains(id));
            prop_assert!(!has_host || newcomers.all(|id| takes_packets(id) || voted(id)));
            let to = after.preferred;
            let moved = before.preferred != to;
            let forced = map.state_of(before.preferred).is_gone();
            let fact = facts.iter().find(|fact| fact.shard == after.shard);
            let ready = fact.is_some_and(|fact| {
                let behind = fact.lag.iter().find(|(node, _)| *node == to);
                fact.voters.contains(&to) && behind.is_none_or(|(_, lag)| *lag <= 64)
            });
            prop_assert!(!moved || forced || ready, "{} goes to {} too early", after.shard, to);
        }
    }
}

/// One of two replicas was removed with `nearstate forget`. The other one goes on alone, and gets a
/// second replica as soon as a node is available.
#[test]
fn a_replica_that_went_on_alone_gets_a_second_one_in_place_of_the_lost_one() {
    let mut map = crate::map::tests::sample();
    map.replicas_wanted = 2;
    map.members[1].state = MemberState::Dead;
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let next = |map: &Map, voters: &[u64]| {
        let fact = |placement: &ShardPlacement| ShardFact {
            shard: placement.shard,
            leader: Some(NodeId(1)),
            said_by_leader: true,
            voters: ids(voters),
            lag: vec![],
            missed: vec![],
        };
        let facts: Vec<ShardFact> = map.shards.iter().map(fact).collect();
        plan(map, &facts, &PlanPolicy::default()).next.expect("something is to be done")
    };
    for shard in &mut map.shards {
        (shard.replicas, shard.preferred, shard.owner) = (ids(&[1, 2]), NodeId(1), None);
    }
    let joined = next(&map, &[1]);
    assert!(joined.shards.iter().all(|shard| shard.replicas == ids(&[1, 2, 3])), "{joined:?}");
    let whole = next(&joined, &[1, 3]);
    assert!(whole.shards.iter().all(|shard| shard.replicas == ids(&[1, 3])), "{whole:?}");
}

/// A node was lost before its first replica could vote, and has joined again. The old replica
/// stays,
/// and the new node gets one in the next plan. Together the two changes would take two of three
/// replicas, which the rules forbid.
#[test]
fn a_recalled_replica_and_one_that_moves_are_changed_in_two_plans() {
    let mut map = crate::map::tests::sample();
    for (id, state) in [(4, MemberState::Dead), (5, MemberState::Alive)] {
        let member = Member { id: NodeId(id), name: "n4".into(), ..map.members[0].clone() };
        map.members.push(Member { state, ..member });
    }
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let fact = |placement: &ShardPlacement| ShardFact {
        shard: placement.shard,
        leader: Some(placement.preferred),
        said_by_leader: true,
        voters: ids(&[1, 2, 3]),
        lag: vec![],
        missed: vec![],
    };
    let facts: Vec<ShardFact> = map.shards.iter().map(fact).collect();
    map.shards[1].replicas = ids(&[1, 2, 4]);
    let next = |map: &Map| {
        let next = plan(map, &facts, &PlanPolicy::default()).next.expect("something is to be done");
        assert_eq!(check_step(map, &next), vec![]);
        next
    };
    let recalled = next(&map);
    assert_eq!(recalled.shards[1].replicas, ids(&[1, 2, 3]));
    let moved = next(&recalled);
    assert!(moved.shards.iter().any(|shard| shard.replicas.contains(&NodeId(5))), "{moved:?}");
}

/// Two replicas were wanted, and the map gave up a living one just after another had died unseen.
#[test]
fn a_voter_that_the_group_needs_for_its_majority_returns_to_the_map() {
    let mut map = crate::map::tests::sample();
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let fact = |placement: &ShardPlacement| ShardFact {
        shard: placement.shard,
        leader: Some(NodeId(1)),
        said_by_leader: true,
        voters: ids(&[1, 2, 3]),
        lag: vec![],
        missed: vec![],
    };
    let facts: Vec<ShardFact> = map.shards.iter().map(fact).collect();
    (map.replicas_wanted, map.members[1].state) = (2, MemberState::Dead);
    for placement in &mut map.shards {
        (placement.replicas, placement.preferred) = (ids(&[1, 2]), NodeId(1));
    }
    for expected in [&[1, 2, 3][..], &[1, 3]] {
        let next = plan(&map, &facts, &PlanPolicy::default()).next.expect("a change is needed");
        assert_eq!(check_step(&map, &next), vec![]);
        assert!(next.shards.iter().all(|shard| shard.replicas == ids(expected)), "{next:?}");
        map = next;
    }
}

/// Replicas were ordered and cancelled again, and the node of a new one died before it could vote.
/// Its place in the map has to go first: the group would keep another voter for it.
#[test]
fn a_lost_newcomer_leaves_the_map_before_a_surplus_voter_does() {
    let mut map = crate::map::tests::sample();
    for id in [4, 5] {
        let name = format!("n{id}");
        map.members.push(Member { id: NodeId(id), name, ..map.members[0].clone() });
    }
    map.members[4].state = MemberState::Dead;
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    map.shards.iter_mut().for_each(|shard| shard.replicas = ids(&[1, 2, 3, 4, 5]));
    let fact = |placement: &ShardPlacement| ShardFact {
        shard: placement.shard,
        leader: Some(placement.preferred),
        said_by_leader: true,
        voters: ids(&[1, 2, 3, 4]),
        lag: vec![],
        missed: vec![],
    };
    let facts: Vec<ShardFact> = map.shards.iter().map(fact).collect();
    let next = |map: &Map| {
        let next = plan(map, &facts, &PlanPolicy::default()).next.expect("something is to be done");
        assert_eq!(check_step(map, &next), vec![]);
        next
    };
    let whole = next(&map);
    assert!(whole.shards.iter().all(|shard| shard.replicas == ids(&[1, 2, 3, 4])), "{whole:?}");
    let shrunk = next(&whole);
    assert!(shrunk.shards.iter().all(|shard| shard.replicas.len() == 3), "{shrunk:?}");
}
