//! Tests of groups with a member that is suspected only because its pipes have stalled.

use super::*;

fn map_of(cluster: &Cluster) -> Map {
    cluster.world.lock().unwrap().machine.map().clone()
}

/// Returns five nodes, and the replicas of a flow shard. The first replica has stalled pipes.
fn with_a_stall() -> (Cluster, [NodeId; 3]) {
    let mut cluster = Cluster::form(5);
    for name in ["n2", "n3", "n4", "n5"] {
        cluster.join(name);
    }
    cluster.turns(200);
    let map = map_of(&cluster);
    let replicas: [NodeId; 3] = map.shards[1].replicas.clone().try_into().unwrap();
    let mut records = Records::default();
    records.apply(&stalls::report(&records, &map, replicas[0], true).unwrap()).unwrap();
    cluster.world.lock().unwrap().records = Arc::new(records);
    cluster.turns(20);
    assert_eq!(map_of(&cluster).state_of(replicas[0]), MemberState::Suspected);
    (cluster, replicas)
}

fn kill(cluster: &mut Cluster, node: NodeId) {
    cluster.kill(&map_of(cluster).member(node).unwrap().name);
}

#[test]
fn a_dead_replica_beside_a_stalled_one_is_replaced_and_the_stalled_node_can_then_end() {
    let (mut cluster, [stalled, dead, _]) = with_a_stall();
    kill(&mut cluster, dead);
    cluster.turns(200);
    assert_eq!(map_of(&cluster).state_of(dead), MemberState::Retired);
    assert_eq!(map_of(&cluster).state_of(stalled), MemberState::Suspected);
    kill(&mut cluster, stalled);
    cluster.turns(200);
    cluster.assert_settled(3);
}

#[test]
fn a_stalled_member_that_falls_silent_counts_for_no_majority() {
    let (mut cluster, [stalled, other, _]) = with_a_stall();
    kill(&mut cluster, stalled);
    kill(&mut cluster, other);
    cluster.turns(200);
    assert!([stalled, other].iter().all(|node| map_of(&cluster).state_of(*node).is_live()));
}

#[test]
fn a_group_shrinks_to_its_stalled_member_if_the_others_leave() {
    let (mut cluster, [stalled, leaving @ ..]) = with_a_stall();
    for id in leaving {
        let state = MemberState::Leaving;
        cluster.world.lock().unwrap().apply(&SystemCommand::SetMember { id, state });
    }
    // With two more members the stalled one is a minority.
    cluster.join("n6");
    cluster.join("n7");
    cluster.turns(60);
    let voters = cluster.world.lock().unwrap().groups[1].voters.clone();
    assert!(voters.contains(&stalled) && voters.is_disjoint(&leaving.into()), "{voters:?}");
}
