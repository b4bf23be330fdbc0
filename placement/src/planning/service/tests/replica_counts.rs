//! Tests of another number of replicas in a running cluster.

use super::*;

impl Cluster {
    fn want_replicas(&self, replicas_wanted: u16) {
        let mut world = self.world.lock().unwrap();
        let before = world.machine.map().clone();
        let epoch = Epoch(before.epoch.0 + 1);
        let map = Map { replicas_wanted, epoch, ..before.clone() };
        let reply = world.apply(&SystemCommand::SetMap { expected: before.epoch, map });
        assert_eq!(reply, SystemReply::Done(epoch));
    }

    fn map(&self) -> Map {
        self.world.lock().unwrap().machine.map().clone()
    }

    /// Asserts that every group has this many live voters and no learner, that replicas are spread
    /// evenly, and that the map no longer changes.
    fn assert_replicas(&mut self, count: usize) {
        let before = self.map();
        self.turns(20);
        assert_eq!(self.map(), before, "the map no longer changes");
        let world = self.world.lock().unwrap();
        for group in &world.groups {
            assert_eq!(group.voters.len(), count, "{before:?}");
            assert!(group.voters.is_subset(&world.up) && group.learners.is_empty());
        }
        let flow = || world.groups.iter().skip(1);
        let kept = world.up.iter().map(|id| flow().filter(|g| g.voters.contains(id)).count());
        let kept: Vec<usize> = kept.collect();
        assert!(kept.iter().max().unwrap() - kept.iter().min().unwrap() <= 1, "{kept:?}");
        world.owner_names();
    }
}

fn cluster_of(nodes: usize, shards: u16) -> Cluster {
    let mut cluster = Cluster::form(shards);
    for number in 2..=nodes {
        cluster.join(&format!("n{number}"));
    }
    cluster.turns(200);
    cluster
}

#[test]
fn shards_get_as_many_replicas_as_are_wanted_and_keep_their_owners() {
    let mut cluster = cluster_of(5, 5);
    let owners = |map: &Map| map.shards.iter().map(|shard| shard.owner).collect::<Vec<_>>();
    let before = owners(&cluster.map());
    for count in [5, 3, 4, 2, 5, 2, 3] {
        cluster.want_replicas(count);
        cluster.turns(200);
        cluster.assert_replicas(count.into());
        assert_eq!(owners(&cluster.map()), before, "{count} replicas");
    }
    cluster.want_replicas(7);
    cluster.turns(200);
    cluster.assert_replicas(5);
    cluster.join("n6");
    cluster.turns(200);
    cluster.assert_replicas(6);
}

#[test]
fn the_second_replica_is_given_up_once_all_nodes_know_that_rule() {
    let mut cluster = cluster_of(3, 3);
    cluster.want_replicas(1);
    cluster.turns(200);
    cluster.assert_replicas(2);
    let epoch = cluster.map().epoch;
    let raised = cluster.world.lock().unwrap().apply(&SystemCommand::raise_level(1, epoch));
    assert_eq!(raised, SystemReply::Done(epoch));
    cluster.turns(200);
    cluster.assert_replicas(1);
    cluster.want_replicas(3);
    cluster.turns(200);
    cluster.assert_replicas(3);
}

#[test]
fn a_shard_gives_up_its_dead_replica_before_a_living_one() {
    let mut cluster = cluster_of(5, 5);
    cluster.want_replicas(5);
    cluster.turns(200);
    let dead = cluster.kill("n4");
    cluster.turns(5);
    cluster.want_replicas(4);
    cluster.turns(200);
    cluster.assert_replicas(4);
    assert_eq!(cluster.map().state_of(dead), MemberState::Retired);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn any_sequence_of_counts_and_single_failures_ends_with_the_wanted_replicas(
        shards in 3_u16..8,
        nodes in 4_usize..7,
        steps in proptest::collection::vec((3_u16..8, 0_usize..6, 0_u32..60, 0_u32..60), 1..5),
    ) {
        let mut cluster = cluster_of(nodes, shards);
        let mut last = 3;
        for (count, victim, before, after) in steps {
            cluster.want_replicas(count);
            cluster.turns(before);
            let victim = format!("n{}", victim % nodes + 1);
            cluster.kill(&victim);
            cluster.turns(after);
            cluster.join(&victim);
            cluster.turns(300);
            last = count;
        }
        cluster.assert_replicas(usize::from(last).min(nodes));
    }
}
