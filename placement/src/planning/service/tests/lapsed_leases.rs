//! Leaders without a lease: for a moment, or because they have not learned of their successor.

use super::*;

#[test]
fn a_removed_leader_that_hears_nothing_believes_the_map_and_leaves_its_group() {
    let mut cluster = Cluster::form(3);
    let shards = [1, 2, 3].map(ShardId);
    let statuses = shards.map(|shard| cluster.control(NodeId(1)).status(shard).unwrap());
    for name in ["n2", "n3", "n4", "n5"] {
        cluster.join(name);
    }
    cluster.turns(300);
    let control = cluster.control(NodeId(1));
    let old = statuses.into_iter().find(|it| control.status(it.shard).is_none()).unwrap();
    let shard = old.shard;
    assert!(old.is_leader());
    cluster.world.lock().unwrap().deposed = Some(GroupStatus { is_owner: false, ..old });

    let groups = block_on(gather(&control, &control.map()));
    assert_ne!(groups[usize::from(shard.0)].as_ref().unwrap().me, control.me);
    block_on(group_turn(&control, shard));
    assert_eq!(control.status(shard), None);
}

#[test]
fn a_lapsing_lease_does_not_reset_the_failure_detector() {
    let mut cluster = Cluster::form(3);
    cluster.join("n2");
    cluster.join("n3");
    cluster.turns(60);
    let dead = cluster.kill("n3");
    for turn in 0..200 {
        cluster.world.lock().unwrap().lapsed = turn % 2 == 0;
        cluster.turns(1);
    }
    assert_eq!(cluster.world.lock().unwrap().machine.map().state_of(dead), MemberState::Dead);
}
