//! Stalls the packet thread of a node, while its store goes on answering. Traffic leaves the node
//! and returns, and no flow is lost.

use super::records::change;
use super::watch::{client_of, lines};
use crate::process::{Node, command, form, join, ready, start};
use crate::sender::Sender;
use nearstate_placement::planning::stalls;
use nearstate_placement::system::records::RecordChange;
use nearstate_placement::{Map, MemberState, SteeringTable};
use nearstate_store::{Endpoint, Epoch, NodeId, SlotId};
use nearstate_test_rig::node_file;
use nearstate_test_rig::stall::StalledPipe;
use nearstate_test_rig::wait::WAIT;
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{File, read_to_string};
use std::net::SocketAddr;
use std::process::Output;

const HOSTS: u8 = 40;

/// A flow, with the external endpoint of its first packet.
struct Flow {
    inside: Endpoint,
    external: Endpoint,
    slot: SlotId,
}

fn open_flows(node: &Node) -> Vec<Flow> {
    let mut sender = Sender::new(node);
    for host in 1..=HOSTS {
        sender.external_of(Endpoint::v4([10, 0, 0, host], 4000));
    }
    let end = |text: &Value| {
        let end: SocketAddr = text.as_str().unwrap().parse().unwrap();
        Endpoint::new(end.ip(), end.port())
    };
    let flow = |flow: &Value| Flow {
        inside: end(&flow["source"]),
        external: end(&flow["external"]),
        slot: SlotId(flow["slot"].as_u64().unwrap() as u16),
    };
    let listed =
        WAIT.until_answer(|| lines(node, "flows --once"), |all| all.len() == usize::from(HOSTS));
    listed.iter().map(flow).collect()
}

/// Returns the node to which a steerer with this map sends each flow.
fn targets(map: &Map, flows: &[Flow]) -> Vec<NodeId> {
    let table = SteeringTable::compile(map);
    flows.iter().map(|flow| table.owner_of(flow.slot).unwrap()).collect()
}

/// Steers a packet of each flow by the map. Each must leave with its external endpoint.
fn steer(map: &Map, nodes: &[Node], flows: &[Flow]) {
    let targets = targets(map, flows);
    for node in nodes.iter().filter(|node| targets.contains(&node.id)) {
        let mut sender = Sender::new(node);
        for (flow, _) in flows.iter().zip(&targets).filter(|(_, target)| **target == node.id) {
            assert_eq!(sender.external_of(flow.inside), flow.external, "through {}", node.name);
        }
    }
}

fn is_even(map: &Map) -> bool {
    let owners = map.shards.iter().map(|it| it.owner.map(|owner| owner.0));
    let is_settled = owners.clone().eq(map.shards.iter().map(|it| Some(it.preferred)));
    is_settled && map.alive().count() == 3 && owners.skip(1).collect::<BTreeSet<_>>().len() == 3
}

#[test]
fn traffic_leaves_a_node_with_a_stalled_pipe_and_returns_without_the_loss_of_a_flow() {
    if !nearstate_test_needs::root() || !nearstate_test_needs::programs(&["python3"]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = form(directory).replace(&node_file::form(2), &node_file::form(3));
    let mut nodes = vec![start(directory, "n1.toml", &first)];
    for name in ["n2", "n3"] {
        let config = join(directory, name, &nodes[0].listen);
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    nodes[0].replicas_agree(3);
    let flows = open_flows(&nodes[0]);
    let map = nodes[0].map_with(Epoch(0), is_even);
    // This node must suspect itself, and the next owner of the system shard must agree.
    let victim = nodes.iter().find(|node| node.id == map.shards[0].preferred).unwrap();
    assert!(targets(&map, &flows).contains(&victim.id));

    let stall = StalledPipe::of(&victim.child).unwrap();
    let map = victim.map_with(map.epoch, |map| {
        let has_other_owners = map.shards.iter().all(|it| it.owner.unwrap().0 != victim.id);
        has_other_owners && map.state_of(victim.id) == MemberState::Suspected
    });
    assert!(!targets(&map, &flows).contains(&victim.id));
    steer(&map, &nodes, &flows);
    let says_so = |status: &Output| {
        String::from_utf8_lossy(&status.stdout).contains("has stalled, so traffic is steered away")
    };
    let status = WAIT.until_answer(|| victim.run("status"), says_so);
    assert_eq!(status.status.code(), Some(1));
    let load = || {
        let report = lines(victim, &format!("top --once node={}", victim.name)).pop();
        report.map(|report| report["load"]["nodes"][0].clone()).unwrap_or_default()
    };
    WAIT.until_answer(load, |load| load["is_stalled"] == true && load["suspicions"] != 0);

    drop(stall);
    let map = victim.map_with(map.epoch, is_even);
    assert!(targets(&map, &flows).contains(&victim.id));
    steer(&map, &nodes, &flows);
    let is_counted = |load: &Value| load["wrong_suspicions"] == load["suspicions"];
    WAIT.until_answer(load, |load| load["is_stalled"] == false && is_counted(load));
    assert_eq!(victim.replicas_agree(3), u64::from(HOSTS), "no flow has got a second port");
}

#[test]
fn a_stalled_node_waits_for_room_in_the_records_and_ends_on_a_signal() {
    if !nearstate_test_needs::root() || !nearstate_test_needs::programs(&["python3"]) {
        return;
    }
    let scratch = tempfile::tempdir().unwrap();
    let (directory, log) = (scratch.path(), scratch.path().join("log"));
    let mut command = command(directory, "n1.toml", &form(directory));
    let child = command.stderr(File::create(&log).unwrap()).spawn().unwrap();
    let mut node = ready(directory, "n1.toml", child);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let write = |writes| runtime.block_on(change(&node, writes));
    let mut keys = (0..).map(|key: u32| key.to_string());
    for bytes in [16_000, 2_000, 200, 0] {
        while write(RecordChange::new().put(keys.next().unwrap(), &"x".repeat(bytes))).is_ok() {}
    }
    let warnings = || read_to_string(&log).unwrap().matches("cannot report the stall").count();
    let _stall = StalledPipe::of(&node.child).unwrap();
    WAIT.until_answer(warnings, |count| *count > 0);
    write(RecordChange::new().delete("none")).unwrap();
    write(RecordChange::new().delete("0")).unwrap();
    let listed = || stalls::listed(&runtime.block_on(client_of(&node).records()).unwrap());
    WAIT.until_answer(listed, |listed| *listed == [node.id]);
    assert_eq!(warnings(), 1);

    node.signal(Signal::TERM);
    let ended = WAIT.until_answer(|| node.child.try_wait().unwrap(), Option::is_some);
    assert!(ended.unwrap().success());
}
