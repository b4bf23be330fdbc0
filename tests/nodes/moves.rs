//! Moves slots between shards, and kills an owner that takes part. The moves complete, every flow
//! keeps its external endpoint, no port leaks, and all replicas are equal.

use crate::process::{Node, form, join, start};
use crate::sender::Sender;
use nearstate_placement::{Map, MovePhase};
use nearstate_store::{Endpoint, Epoch, ShardId};
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use std::collections::BTreeMap;

/// Number of inside hosts. Each has its own slot.
const HOSTS: u8 = 60;
const FLOWS_OF_HOST: u16 = 3;
const SOURCE: ShardId = ShardId(1);
const TARGET: ShardId = ShardId(2);
/// Number of slots of the source shard.
const SLOTS: u16 = 32;
/// Number of slots that have moved when the node is killed.
const BEFORE: usize = 5;

type Seen = BTreeMap<(u8, u16), Endpoint>;

/// Sends a packet of each flow through a node. Returns the external endpoints.
fn send(node: &Node) -> Seen {
    let mut sender = Sender::new(node);
    let flows = (1..=HOSTS).flat_map(|host| (0..FLOWS_OF_HOST).map(move |flow| (host, flow)));
    let inside = |(host, flow)| Endpoint::v4([10, 0, 0, host], 2000 + flow);
    flows.map(|flow| (flow, sender.external_of(inside(flow)))).collect()
}

/// Checks that every entry is in the shard that the map assigns to its slot.
fn check_that_entries_follow_the_map(node: &Node, map: &Map) {
    let mut entries = 0;
    for shard in [SOURCE, TARGET] {
        let (_, said) = node.json(&format!("store scan --shard {} --limit 10000", shard.0));
        assert_eq!(said["is_all"], true);
        for entry in said["entries"].as_array().unwrap() {
            let slot = entry["slot"].as_u64().unwrap() as usize;
            assert_eq!(map.slot_to_shard[slot], shard.0, "{entry:#}");
            entries += 1;
        }
    }
    let flows = usize::from(HOSTS) * usize::from(FLOWS_OF_HOST);
    assert_eq!(entries, 3 * flows, "each flow has three entries");
}

/// Orders the move of all slots of the source, and kills the owner of a shard meanwhile.
fn kill_owner_of(shard: ShardId) {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let mut nodes = vec![start(directory, "n1.toml", &form(directory))];
    for name in ["n2", "n3"] {
        let config = join(directory, name, &nodes[0].listen);
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    let owner = |map: &Map, shard: ShardId| map.shards[usize::from(shard.0)].owner.map(|o| o.0);
    nodes[0].map_with(Epoch(0), |map| {
        let one = owner(map, SOURCE);
        let two = owner(map, TARGET);
        let settled = map.shards.iter().all(|s| s.owner.map(|o| o.0) == Some(s.preferred));
        settled && one != two && map.shards.iter().all(|shard| shard.replicas.len() == 3)
    });
    nodes[0].replicas_agree(3);
    let flows = send(&nodes[0]);

    let ordered = nodes[0].run(&format!("slots move --from 1 --count {SLOTS} --to 2 --no-wait"));
    assert!(ordered.status.success(), "{ordered:?}");
    let map = nodes[0].map_with(Epoch(0), |map| {
        let first = map.moves.first();
        let is_switching = first.is_some_and(|first| first.phase == MovePhase::Switching);
        is_switching && map.moves.len() <= usize::from(SLOTS) - BEFORE
    });
    let victim = nodes.iter().position(|node| Some(node.id) == owner(&map, shard)).unwrap();
    let mut victim = nodes.remove(victim);
    assert_eq!(victim.end_by(Signal::KILL), None);
    let left = nodes[0].map_with(Epoch(0), |_| true).moves.len();
    assert!(left > 0, "it was killed in the middle");
    let config = join(directory, &victim.name, &nodes[0].listen);
    nodes.push(start(directory, &format!("{}.toml", victim.name), &config));
    loop {
        assert_eq!(send(&nodes[1]), flows, "flows keep their addresses while their slots move");
        if nodes[0].map_with(Epoch(0), |_| true).moves.is_empty() {
            break;
        }
    }
    let map = nodes[0].map_with(Epoch(0), |map| map.moves.is_empty());
    assert!(map.slot_to_shard.iter().all(|shard| *shard == TARGET.0), "all have arrived");
    let ports = nodes[0].replicas_agree(3);
    assert_eq!(ports, flows.len() as u64, "a port for each flow, in use just once");
    check_that_entries_follow_the_map(&nodes[0], &map);
    for node in &nodes {
        assert_eq!(send(node), flows, "through {}", node.name);
    }
}

#[test]
fn slots_arrive_although_the_owner_of_their_source_is_killed() {
    kill_owner_of(SOURCE);
}

#[test]
fn slots_arrive_although_the_owner_of_their_target_is_killed() {
    kill_owner_of(TARGET);
}

#[test]
fn entries_keep_their_idle_times_when_their_slot_moves() {
    let scratch = tempfile::tempdir().unwrap();
    let node = start(scratch.path(), "n1.toml", &form(scratch.path()));
    let mut sender = Sender::new(&node);
    let [silent, later] = [2000, 2001].map(|port| Endpoint::v4([10, 0, 0, 1], port));
    let idle_ms = || {
        let (_, found) = node.json(&format!("store get udp {silent}"));
        found["entries"].as_array()?.iter().find_map(|entry| entry["idle_ms"].as_u64())
    };
    sender.external_of(silent);
    WAIT.until("the mapping is idle", || idle_ms() > Some(4000));
    // A source measures idle times up to the last entry of its log.
    sender.external_of(later);
    for moves in ["--from 1 --count 32 --to 2", "--from 2 --count 64 --to 1"] {
        let moved = node.run(&format!("slots move {moves}"));
        assert!(moved.status.success(), "{moved:?}");
    }
    let after_ms = WAIT.until_some("the owner knows the mapping", idle_ms);
    assert!(after_ms > 3000, "{after_ms} ms");
}
