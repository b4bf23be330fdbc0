//! Tests of the planner with domains, drains and chosen owners, on the model.

use super::*;
use crate::planning::forecast::settled_map;
use crate::planning::rebalance::{Measurement, plan_rebalance};

const NODES: usize = 64;
const DOMAINS: usize = 4;

impl Cluster {
    fn names(&self) -> Vec<String> {
        self.map.alive().map(|member| member.name.clone()).collect()
    }

    fn any_name(&mut self) -> String {
        let mut names = self.names();
        names.swap_remove(self.dice.below(names.len()))
    }

    /// Starts a node again without its memory, in its old domain.
    fn restart(&mut self, name: &str) {
        self.kill(&[name.to_owned()]);
        self.join(name, None);
    }

    fn rebalance_random_load(&mut self) -> RebalancePlan {
        let mut measured = Measurement::new(&self.map, 1 << 20, self.map.flow_shards());
        for (load, shard) in measured.slots.iter_mut().zip(&self.map.slot_to_shard) {
            load.packets_per_s = self.dice.share() * f64::from(1000 + shard % 3 * 1000);
        }
        let plan = plan_rebalance(&self.map, &self.preferences, &measured).unwrap();
        self.rebalance(&plan);
        plan
    }

    /// Lets a whole domain fail, and its nodes return after the cluster has repaired itself.
    fn lose_a_domain(&mut self) {
        let lost = format!("d{}", self.dice.below(DOMAINS));
        let mut names = self.names();
        names.retain(|name| self.preferences.domains[name] == lost);
        self.kill(&names);
        self.assert_settles_well();
        names.iter().for_each(|name| self.join(name, None));
    }

    /// Drains a node. Only its replicas are copied, and the preview tells where they go.
    fn drain_one(&mut self) {
        let name = self.any_name();
        self.preferences.drained.insert(name);
        let (before, expected) = (self.copies, settled_map(&self.map, &self.preferences));
        self.settle();
        assert!(self.copies - before <= 12, "{} replicas were copied", self.copies - before);
        let drained = self.map.alive().filter(|it| self.preferences.drained.contains(&it.name));
        let is_free = |id| expected.shards.iter().all(|shard| !shard.replicas.contains(&id));
        assert!(drained.map(|member| member.id).all(is_free));
    }
}

fn run_large_cluster(seed: u64) {
    let mut cluster = Cluster::new(NODES - 2, NODES as u16, DOMAINS, seed);
    cluster.assert_settles_well();
    let mut events: Vec<usize> = (0..9).collect();
    while !events.is_empty() {
        let event = events.swap_remove(cluster.dice.below(events.len()));
        println!("seed {seed}: event {event}");
        let name = cluster.any_name();
        match event {
            0 | 1 => cluster.join(&format!("new{event}"), Some(format!("d{event}"))),
            2 => cluster.kill(&[name]),
            3 => cluster.restart(&name),
            4 => cluster.lose_a_domain(),
            5 => cluster.drain_one(),
            6 => {
                // A node dies in the middle of a drain, which then ends early.
                cluster.preferences.drained.insert(name.clone());
                (0..cluster.dice.below(6)).for_each(|_| _ = cluster.step());
                let victim = cluster.any_name();
                cluster.kill(&[victim]);
                cluster.preferences.drained.remove(&name);
            }
            7 => _ = cluster.preferences.domains.insert(name, "d0".to_owned()),
            _ => _ = cluster.rebalance_random_load(),
        }
        cluster.assert_settles_well();
        let most = cluster.map.alive().map(|member| cluster.map.owned_by(member.id)).max();
        assert!(most <= Some(3), "one node owns {most:?} shards");
    }
}

#[test]
fn a_cluster_of_64_nodes_keeps_its_rules_and_settles_after_each_event() {
    run_large_cluster(0);
}

#[test]
#[ignore = "long: .ci/long seeds"]
fn many_clusters_of_64_nodes_keep_their_rules_and_settle() {
    (1..=20).for_each(run_large_cluster);
}

#[test]
fn small_clusters_settle_with_any_number_of_replicas_domains_and_drained_nodes() {
    for seed in 0..60 {
        let mut cluster = Cluster::new(8, 6, seed as usize % 5, seed);
        for _ in 0..6 {
            let name = cluster.any_name();
            match cluster.dice.below(4) {
                0 => cluster.map.replicas_wanted = 1 + cluster.dice.below(4) as u16,
                1 => _ = cluster.preferences.drained.pop_first(),
                2 => _ = cluster.rebalance_random_load(),
                _ => _ = cluster.preferences.drained.insert(name),
            }
            cluster.settle();
        }
        cluster.map.replicas_wanted = 3;
        cluster.preferences.drained.clear();
        cluster.assert_settles_well();
    }
}

#[test]
fn a_drained_node_keeps_only_the_replicas_that_no_other_node_can_take() {
    let mut cluster = Cluster::new(3, 3, 0, 1);
    cluster.preferences.drained.insert("n1".to_owned());
    cluster.assert_settles_well();
    cluster.restart("n1");
    cluster.assert_settles_well();
    cluster.join("n4", None);
    cluster.assert_settles_well();
    cluster.preferences.drained.clear();
    cluster.assert_settles_well();
    let n1 = cluster.map.live_member_named("n1").unwrap().id;
    assert!(cluster.groups.iter().any(|group| group.voters.contains(&n1)), "it takes work again");
}

#[test]
fn a_suspected_node_can_be_drained() {
    let mut cluster = Cluster::new(5, 5, 0, 1);
    cluster.set_state("n2", MemberState::Suspected);
    cluster.preferences.drained.insert("n2".to_owned());
    cluster.assert_settles_well();
}

#[test]
fn the_only_replica_of_a_shard_leaves_a_drained_node() {
    let mut cluster = Cluster::new(3, 3, 0, 1);
    cluster.map.replicas_wanted = 1;
    cluster.assert_settles_well();
    cluster.preferences.drained.extend(["n1", "n2"].map(str::to_owned));
    cluster.assert_settles_well();
    assert_eq!(cluster.owners(), ["n3"; 3]);
}

#[test]
fn chosen_owners_return_after_a_restart_and_give_way_to_a_new_node() {
    let mut cluster = Cluster::new(5, 8, 3, 1);
    cluster.preferences.chosen.nodes = cluster.names().into_iter().collect();
    let owners = ["n1", "n1", "n1", "n1", "n5", "n4", "n3", "n2"].map(str::to_owned);
    cluster.preferences.chosen.owners = owners.to_vec();
    for name in ["n1", "n2", "n5"] {
        cluster.assert_settles_well();
        assert_eq!(cluster.owners(), owners, "although n1 has more shards than the others");
        cluster.restart(name);
    }
    cluster.join("n6", None);
    cluster.assert_settles_well();
    assert!(cluster.owners().contains(&"n6".to_owned()), "{:?}", cluster.owners());
}

#[test]
fn the_chosen_speaker_owns_the_system_shard_whenever_it_takes_work() {
    let mut cluster = Cluster::new(5, 8, 3, 1);
    let speaker = |cluster: &mut Cluster| {
        cluster.assert_settles_well();
        cluster.map.member(cluster.map.shards[0].preferred).unwrap().name.clone()
    };
    // Two of the nodes first need a replica.
    for name in cluster.names() {
        cluster.preferences.speaker = Some(name.clone());
        assert_eq!(speaker(&mut cluster), name);
        cluster.preferences.drained.insert(name.clone());
        assert_ne!(speaker(&mut cluster), name);
        cluster.preferences.drained.clear();
        cluster.restart(&name);
        assert_eq!(speaker(&mut cluster), name);
    }
}
