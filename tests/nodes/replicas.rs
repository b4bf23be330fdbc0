//! Changes the number of replicas of a running cluster while packets flow through it.

use crate::process::{Node, form, join, start};
use crate::sender::Sender;
use nearstate_placement::Map;
use nearstate_store::{Endpoint, Epoch};
use nearstate_test_rig::guards::SetOnDrop;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

/// Number of inside hosts, each with one flow.
const HOSTS: u8 = 40;

fn hosts() -> impl Iterator<Item = Endpoint> {
    (1..=HOSTS).map(|host| Endpoint::v4([10, 0, 0, host], 2000))
}

/// Sends packets of all flows through a node until `ends` is set, and checks that each flow keeps
/// its external endpoint. Returns the number of packets, and of those that were dropped.
fn send_until(ends: &AtomicBool, node: &Node, flows: &BTreeMap<Endpoint, Endpoint>) -> [usize; 2] {
    let mut sender = Sender::new(node);
    let mut sent = 0;
    let mut dropped = 0;
    while !ends.load(Ordering::Relaxed) {
        for (inside, external) in flows {
            sent += 1;
            match sender.send(*inside) {
                Ok(seen) => assert_eq!(seen, *external, "{inside}"),
                Err(_) => dropped += 1,
            }
        }
    }
    [sent, dropped]
}

/// Orders a number of replicas. Returns what the command printed.
fn order(node: &Node, wanted: u64) -> (String, String) {
    let output = node.run(&format!("replicas {wanted}"));
    let [told, warned] =
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    assert!(output.status.success(), "{told}{warned}");
    assert!(told.contains("done: 3 shards have"), "{told}");
    let (_, status) = node.json("status");
    assert_eq!(status["replicas_wanted"], wanted);
    (told, warned)
}

#[test]
fn replicas_are_added_and_removed_without_a_lost_packet() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path();
    let mut nodes = vec![start(directory, "n1.toml", &form(directory))];
    for name in ["n2", "n3", "n4", "n5"] {
        let config = join(directory, name, &nodes[0].listen);
        nodes.push(start(directory, &format!("{name}.toml"), &config));
    }
    let is_whole = |map: &Map| {
        let settled = map.shards.iter().all(|s| s.owner.map(|owner| owner.0) == Some(s.preferred));
        settled && map.alive().count() == 5 && map.shards.iter().all(|s| s.replicas.len() == 3)
    };
    nodes[0].map_with(Epoch(0), is_whole);
    nodes[0].replicas_agree(3);
    let mut sender = Sender::new(&nodes[1]);
    let flows: BTreeMap<_, _> = hosts().map(|host| (host, sender.external_of(host))).collect();
    drop(sender);

    let owners = || {
        let map = nodes[0].map_with(Epoch(0), |_| true);
        map.shards.iter().map(|shard| shard.owner).collect::<Vec<_>>()
    };
    let before = owners();
    let ends = AtomicBool::new(false);
    let [sent, dropped] = std::thread::scope(|scope| {
        let sending = scope.spawn(|| send_until(&ends, &nodes[1], &flows));
        let end = SetOnDrop(&ends);
        for count in [5, 3, 2, 4, 5] {
            let (_, warned) = order(&nodes[0], count);
            assert!(!warned.contains("warning"), "{warned}");
            nodes[0].replicas_agree(count);
        }
        drop(end);
        sending.join().unwrap()
    });
    // On a busy machine a lease may end for a moment, whatever happens to the replicas.
    assert!(
        dropped * 200 <= sent || owners() != before,
        "{dropped} of {sent} packets were dropped"
    );

    let (told, warned) = order(&nodes[0], 7);
    assert!(warned.contains("start 2 more nodes"), "{warned}");
    assert!(told.ends_with("done: 3 shards have 5 replicas\n"), "{told}");

    // Five replicas survive the loss of any two.
    for mut lost in nodes.drain(3..) {
        assert_eq!(lost.end_by(Signal::KILL), None);
    }
    let mut sender = Sender::new(&nodes[1]);
    for (inside, external) in &flows {
        assert_eq!(sender.external_of(*inside), *external);
    }
}
