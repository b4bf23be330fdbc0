//! Tests of plans and of automatic rebalancing, on a model of a cluster and of its traffic.

use super::*;
use crate::planning::test_cluster::{Cluster, Dice};

/// Returns a measurement in which `packets` gives the rate of a slot of the node with an id.
fn measure(cluster: &Cluster, mut packets: impl FnMut(u64) -> f64) -> Measurement {
    let map = &cluster.map;
    let mut measured = Measurement::new(map, 1 << 20, map.flow_shards());
    for (load, shard) in measured.slots.iter_mut().zip(&map.slot_to_shard) {
        let owner = map.shards[usize::from(*shard)].preferred;
        *load = SlotLoad { packets_per_s: packets(owner.0), entries: 100 };
    }
    measured
}

/// Returns the load in which the second node has three times the packets of each other one.
fn one_hot_node(cluster: &Cluster, dice: &mut Dice) -> Measurement {
    measure(cluster, |node| (0.5 + dice.share()) * if node == 2 { 3000.0 } else { 1000.0 })
}

fn plan(cluster: &Cluster, measured: &Measurement) -> RebalancePlan {
    plan_rebalance(&cluster.map, &cluster.preferences, measured).unwrap()
}

/// Returns a load in which each slot is up to `share` higher or lower.
fn with_noise(measured: &Measurement, share: f64, dice: &mut Dice) -> Measurement {
    let mut noisy = measured.clone();
    for slot in &mut noisy.slots {
        slot.packets_per_s *= 1.0 + share * (2.0 * dice.share() - 1.0);
    }
    noisy
}

#[test]
fn a_node_with_three_times_the_load_is_evened_out_once_and_as_predicted() {
    for (nodes, shards) in [(2, 2), (3, 3), (3, 8), (5, 7), (16, 16), (64, 64)] {
        let (mut cluster, dice) = (Cluster::new(nodes, shards, 0, 1), &mut Dice(2));
        let measured = one_hot_node(&cluster, dice);
        let first = plan(&cluster, &measured);
        assert!(first.busiest_now().unwrap() > 1.4, "{nodes} nodes");
        assert!(first.busiest_expected().unwrap() < 1.1, "{:?}", first.nodes);
        cluster.rebalance(&first);
        let second = plan(&cluster, &measured);
        for (before, after) in first.nodes.iter().zip(&second.nodes) {
            assert_eq!(before.expected, after.now);
            assert!(
                after.now.entries * nodes as u64 <= 1024 * 125,
                "entries are even too: {after:?}"
            );
        }
        assert!(second.is_empty() && second.notes.is_empty(), "{second:?}");
        assert!(plan(&cluster, &with_noise(&measured, 0.05, dice)).is_empty(), "{nodes} nodes");
    }
}

#[test]
fn without_traffic_entries_are_evened_out_and_an_even_cluster_stays() {
    let cluster = Cluster::new(3, 3, 0, 1);
    let mut measured = measure(&cluster, |_| 0.01);
    assert!(plan(&cluster, &measured).is_empty());
    measured.slots.iter_mut().step_by(3).for_each(|slot| slot.entries = 400);
    let plan = plan(&cluster, &measured);
    assert_eq!(plan.busiest_now(), None);
    assert!(plan.nodes.iter().all(|node| node.expected.entries < 1024 * 200 / 3 * 11 / 10));
}

#[test]
fn a_node_without_a_shard_gets_a_new_one_if_all_nodes_have_a_table_for_it() {
    let mut cluster = Cluster::new(4, 3, 0, 1);
    let mut measured = Measurement::new(&cluster.map, 64, 3);
    let without_table = plan(&cluster, &measured);
    assert!(without_table.is_empty() && without_table.notes[0].contains("Raise `tables`"));
    measured.tables = 8;
    let grows = plan(&cluster, &measured);
    assert_eq!(grows.new_shards, [4]);
    assert!(grows.nodes.iter().all(|node| (230..280).contains(&node.expected.slots)), "{grows:?}");
    cluster.rebalance(&grows);
    assert_eq!(grows.check(&cluster.map, &cluster.preferences), Ok(()), "it may be repeated");
}

#[test]
fn a_whole_shard_changes_its_owner_if_that_saves_moves() {
    let cluster = Cluster::new(3, 6, 0, 1);
    let plan = plan(&cluster, &one_hot_node(&cluster, &mut Dice(1)));
    assert_eq!(plan.handovers.iter().map(|it| &*it.from).next(), Some("n2"), "{plan:?}");
}

#[test]
fn no_table_is_filled_and_an_indivisible_load_is_named() {
    let cluster = Cluster::new(3, 3, 0, 1);
    let mut measured = one_hot_node(&cluster, &mut Dice(1));
    measured.capacity = 45_000;
    let limited = plan(&cluster, &measured);
    for to in 1..=3 {
        let arriving = limited.moves.iter().filter(|moves| moves.to == to);
        let slots = 342 + arriving.map(|moves| moves.slots.len()).sum::<usize>();
        assert!(slots * 100 <= 36_100, "{slots} slots in shard {to}");
    }
    assert!(!limited.is_empty() && limited.notes[0].contains("80 % full"), "{limited:?}");

    let mut measured = measure(&cluster, |_| 1000.0);
    measured.slots[7].packets_per_s = 2_000_000.0;
    let plan = plan(&cluster, &measured);
    assert!(plan.notes[0].starts_with("Slot 7 alone has 2.0 times"), "{:?}", plan.notes);
    assert!(plan.busiest_expected().unwrap() < 2.0);
}

#[test]
fn a_plan_for_another_cluster_is_refused() {
    type Edit = fn(&mut RebalancePlan);
    let mut cluster = Cluster::new(3, 3, 0, 1);
    let good = plan(&cluster, &one_hot_node(&cluster, &mut Dice(1)));
    let edits: [Edit; 8] = [
        |plan| plan.moves[0].to = 0,
        |plan| plan.moves[0].to = 4,
        |plan| plan.moves[0].from = 9,
        |plan| plan.moves[0].slots.push(1024),
        |plan| plan.moves.push(plan.moves[0].clone()),
        |plan| plan.owners[0] = "n9".to_owned(),
        |plan| plan.owners.push("n1".to_owned()),
        |plan| plan.owners.truncate(2),
    ];
    for (at, edit) in edits.iter().enumerate() {
        let mut wrong = good.clone();
        edit(&mut wrong);
        assert_eq!(
            wrong.check(&cluster.map, &cluster.preferences),
            Err(Obstacle::Outdated),
            "{at}"
        );
    }
    cluster.preferences.drained.insert("n1".to_owned());
    assert_eq!(good.check(&cluster.map, &cluster.preferences), Err(Obstacle::Outdated));
}

/// Runs rounds of automatic rebalancing, and returns those in which the cluster rebalanced.
fn run_rounds(
    cluster: &mut Cluster,
    rounds: u32,
    mut load: impl FnMut(u32, &Cluster) -> Measurement,
) -> Vec<u32> {
    let mut automatic = Automatic::default();
    let acts = |round: &u32| {
        let measured = automatic.begin_round().then(|| load(*round, cluster));
        let plan =
            measured.and_then(|it| automatic.observe(&cluster.map, &cluster.preferences, it));
        plan.inspect(|plan| cluster.rebalance(plan)).is_some()
    };
    (1..=rounds).filter(acts).collect()
}

#[test]
fn noise_moves_nothing_and_a_lasting_overload_is_ended_for_good() {
    for seed in 0..3 {
        let (mut cluster, dice) = (Cluster::new(5, 5, 0, seed), &mut Dice(seed));
        let (even, hot) = (measure(&cluster, |_| 1000.0), one_hot_node(&cluster, dice));
        let acted = run_rounds(&mut cluster, 200, |round, _| {
            let mut measured = with_noise(if round <= 40 { &even } else { &hot }, 0.9, dice);
            // In each round another slot has a burst of half a node's packets.
            measured.slots[dice.below(1024)].packets_per_s += 100_000.0;
            measured
        });
        // Some of the moved slots only seemed to be the largest, so one correction may follow.
        assert!(matches!(acted[..], [41..=46] | [41..=46, _]), "seed {seed}: {acted:?}");
        let left = plan(&cluster, &hot).busiest_now().unwrap();
        assert!(left <= 1.25, "seed {seed}: a node is still overloaded, with {left}");
    }
}

#[test]
fn a_load_that_changes_its_node_is_not_chased() {
    let mut cluster = Cluster::new(3, 3, 0, 1);
    let hot =
        |cluster: &Cluster, hot| measure(cluster, |node| if node == hot { 30.0 } else { 10.0 });
    let flaps = run_rounds(&mut cluster, 20, |round, it| hot(it, u64::from(1 + round / 2 % 2)));
    assert!(flaps.is_empty(), "{flaps:?}");
    // The load follows the first node, whichever slots it has.
    let follows = run_rounds(&mut cluster, 170, |_, it| hot(it, 1));
    assert_eq!(follows, [3, 16, 39, 82, 165], "each pause is twice as long");
}
