//! Leaders that have not learned of their successor.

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
