//! Nodes that replay a capture. They end with the capture, so no shard may depend on them.

use crate::life::settled;
use crate::process::{Node, TIMEOUT, command, form, join, ready, start};
use nearstate_placement::MemberState;
use nearstate_placement::messages::api::Request;
use nearstate_store::{Epoch, NodeId};
use rustix::process::Signal;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Instant;

/// A capture without packets.
fn header() -> Vec<u8> {
    [0xa1b2_c3d4_u32, 0x0004_0002, 0, 0, 65_535, 1].map(u32::to_ne_bytes).concat()
}

/// Changes a configuration, so that the node replays the directory's `in.pcap`.
fn replaying(directory: &Path, name: &str, config: &str) -> String {
    let place = directory.display();
    let shm = format!("kind = \"shm\", path = \"{place}/{name}.ring\", ring = 64");
    assert!(config.contains(&shm), "{config}");
    let pcap = format!(
        "kind = \"pcap\", input = \"{place}/in.pcap\", inside_output = \"{place}/inside.pcap\", \
         outside_output = \"{place}/outside.pcap\""
    );
    config.replace(&shm, &pcap)
}

fn durable(config: &str) -> String {
    config.replacen("[chain]\n", "durability = \"disk\"\n        [chain]\n", 1)
}

/// Runs a node with a capture without packets. The node ends as soon as it has joined.
fn replay(directory: &Path, name: &str, config: &str) -> Output {
    std::fs::write(directory.join("in.pcap"), header()).unwrap();
    let config = replaying(directory, name, config);
    command(directory, &format!("{name}.toml"), &config).output().unwrap()
}

/// Waits until all shards have exactly these voters.
fn only_voters(node: &Node, wanted: &[NodeId]) {
    let deadline = Instant::now() + TIMEOUT;
    // The groups may follow after the last change of the map.
    while !node.status().unwrap().shards.iter().all(|shard| shard.voters == wanted) {
        assert!(Instant::now() < deadline, "other nodes still vote");
        node.try_ask(&Request::GetMap { newer_than: Epoch(u64::MAX - 1), wait_ms: 100 });
    }
}

#[test]
fn a_node_that_shut_down_is_listed_as_left_and_logs_no_warning() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    let _others = ["n2", "n3"].map(|name| {
        start(directory, &format!("{name}.toml"), &join(directory, name, &first.listen))
    });
    settled(&first, 3);
    let ended = replay(directory, "n4", &join(directory, "n4", &first.listen));
    let said = String::from_utf8(ended.stdout);
    let log = String::from_utf8(ended.stderr);
    let said = said.unwrap();
    let log = log.unwrap();
    assert!(ended.status.success() && said.contains("in.pcap\n"), "{said}{log}");
    assert!(log.contains("left the cluster") && !log.contains("WARN"), "{log}");
    // No shard has it as a member any more, but its state is still `left`, not `dead`.
    first.map_with(Epoch(0), |map| map.state_of(NodeId(4)) == MemberState::Departed);
    let status = first.printed("status");
    let line = status.lines().find(|line| line.starts_with("n4 (id 4)")).expect("it is shown");
    assert!(line.contains("  left "), "{status}");
}

#[test]
fn a_single_node_continues_after_a_durable_one_has_replayed_its_capture() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &durable(&form(directory)));
    for round in 2..4 {
        // The second time the node finds its old files, and joins as a new member.
        let ended = replay(directory, "n2", &durable(&join(directory, "n2", &first.listen)));
        assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
        first.map_with(Epoch(0), |map| map.state_of(NodeId(round)) == MemberState::Departed);
        only_voters(&first, &[first.id]);
    }
}

#[test]
fn a_node_gets_no_vote_while_it_replays_a_capture() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let first = start(directory, "n1.toml", &form(directory));
    // The pipe stays open, so the capture does not end.
    let pipe = directory.join("in.pcap");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut capture = File::options().read(true).write(true).open(pipe).unwrap();
    capture.write_all(&header()).unwrap();
    let config = replaying(directory, "n2", &join(directory, "n2", &first.listen));
    let mut player = start(directory, "n2.toml", &config);
    let third = start(directory, "n3.toml", &join(directory, "n3", &first.listen));
    only_voters(&first, &[first.id, third.id]);
    assert_eq!(player.end_by(Signal::KILL), None);
    first.map_with(Epoch(0), |map| !map.state_of(player.id).is_live());
    only_voters(&third, &[first.id, third.id]);
}

#[test]
fn a_founder_that_replays_a_capture_hands_over_to_a_node_with_a_packet_port() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    // A single node replays its capture and ends. Its next start forms a new cluster.
    let alone = replay(directory, "n1", &form(directory));
    assert!(alone.status.success(), "{}", String::from_utf8_lossy(&alone.stderr));
    let pipe = directory.join("in.pcap");
    std::fs::remove_file(&pipe).unwrap();
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let mut capture = File::options().read(true).write(true).open(pipe).unwrap();
    capture.write_all(&header()).unwrap();
    let config = replaying(directory, "n1", &form(directory));
    let player =
        ready(directory, "n1.toml", command(directory, "n1.toml", &config).spawn().unwrap());
    let second = start(directory, "n2.toml", &join(directory, "n2", &player.listen));
    only_voters(&second, &[second.id]);
    drop(player);
    second.map_with(Epoch(0), |map| !map.state_of(NodeId(1)).is_live());
    only_voters(&second, &[second.id]);
}
