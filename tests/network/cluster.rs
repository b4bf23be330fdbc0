//! Three nodes are one gateway, and two of them after a failure.

use crate::gateway;
use crate::rig::{CLIENT, DEFAULT_TIMING, NODES, Rig, Running, SEED, SERVER, WAIT, can_use};
use nearstate_test_rig::node_file;
use nearstate_test_rig::stall::StalledPipe;
use nearstate_test_rig::wait::eventually;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::{Duration, Instant};

/// Size of a download: large enough for a kill in the middle.
const FILE_BYTES: usize = 16_000_000;
const FOLLOWED_BYTES: usize = 500_000;
/// A slot follows after 5 s, and later on a busy host.
const FOLLOW_MAX: Duration = Duration::from_secs(30);

/// Waits until the cluster's status meets a condition.
#[track_caller]
pub(crate) fn until(rig: &Rig, is_so: impl Fn(&serde_json::Value) -> bool) {
    WAIT.every_ms(50).until_ok(|| {
        let (_, said) = rig.try_ask("status --json");
        if serde_json::from_str(&said).is_ok_and(|status| is_so(&status)) {
            Ok(())
        } else {
            Err(said)
        }
    });
}

/// Waits until every shard has three voters.
pub(crate) fn until_whole(rig: &Rig) {
    until(rig, |status| {
        let nodes = status["nodes"].as_array().map_or(&[][..], Vec::as_slice);
        let nodes: Vec<_> = nodes.iter().filter(|node| node["state"] != "left").collect();
        let shards =
            |node: &serde_json::Value| node["shards"].as_array().cloned().unwrap_or_default();
        let is_whole =
            |shard: serde_json::Value| shard["voters"].as_array().is_some_and(|all| all.len() == 3);
        nodes.len() == 3
            && nodes.iter().all(|node| {
                let shards = shards(node);
                !shards.is_empty() && shards.into_iter().all(is_whole)
            })
    });
}

/// Downloads and later connections survive the death of a node, with remote reads and with packets
/// that are forwarded to the owner.
#[test]
fn downloads_survive_the_death_of_a_node() {
    if !can_use(&["ping", "curl", "python3", "sysctl"]) {
        return;
    }
    for remote in ["read", "forward"] {
        outlives_a_node(remote);
    }
}

fn outlives_a_node(remote: &'static str) {
    let mut rig = Rig::new(3);
    rig.timing = DEFAULT_TIMING;
    rig.remote = remote;
    let _first = rig.form("auto");
    let join = &node_file::join(SEED);
    let mut others = [2, 3].map(|node| rig.start(NODES, &rig.configure(node, "auto", join)));
    until_whole(&rig);
    std::fs::write(rig.directory.path().join("file"), vec![7; FILE_BYTES]).unwrap();
    let _server = rig.start(SERVER, "python3 -u -m http.server --bind :: 8000");
    let fetch = |name: usize| {
        // Only a download that stands still fails. Unoptimized nodes on a busy host are slow.
        let limits = "--speed-limit 1 --speed-time 60 --limit-rate 4M";
        format!("curl -sSf {limits} -o got{name} http://192.0.2.9:8000/file")
    };
    // Several downloads, so that each node has some.
    let downloads = (0..8).map(|name| rig.command(CLIENT, &fetch(name)).spawn().unwrap());
    let downloads: Vec<_> = downloads.collect();
    let has_begun = |name| {
        let file = rig.directory.path().join(format!("got{name}"));
        file.metadata().is_ok_and(|file| file.len() > FILE_BYTES as u64 / 10)
    };
    WAIT.every_ms(10).until("the downloads do not begin", || (0..8).all(has_begun));
    if remote == "forward" {
        // One node may own all flows of the host. The other nodes forward packets to it then.
        until(&rig, |status| {
            let nodes = status["nodes"].as_array().map_or(&[][..], Vec::as_slice);
            nodes.iter().any(|node| node["counters"]["forwarded"].as_u64() > Some(0))
        });
    }
    let host = gateway::offer(&rig);
    others[1].child.kill().unwrap();
    rig.steer(&[1, 2]);
    // The mapping works, whichever node has answered the PCP request.
    gateway::is_called(&rig, &host);
    for (name, mut download) in downloads.into_iter().enumerate() {
        assert!(download.wait().unwrap().success(), "download {name} broke");
        let got = rig.directory.path().join(format!("got{name}")).metadata().unwrap();
        assert_eq!(got.len(), FILE_BYTES as u64);
    }
    rig.run(CLIENT, "ping -n -c 20 -i 0.01 -W 5 192.0.2.9");
}

/// With `remote = "auto"`, the slot of a busy host moves to the node that gets its packets.
#[test]
fn slots_follow_their_packets() {
    if !can_use(&["ping", "curl", "python3", "sysctl"]) {
        return;
    }
    let mut rig = Rig::new(3);
    rig.timing = DEFAULT_TIMING;
    rig.remote = "auto";
    let _first = rig.form("auto");
    let join = &node_file::join(SEED);
    let _others = [2, 3].map(|node| rig.start(NODES, &rig.configure(node, "auto", join)));
    until_whole(&rig);
    rig.run(CLIENT, "ping -n -c 1 -w 20 192.0.2.9");
    // The nodes have the ids 1 to 3, and each owns one shard. All flows of the host are in one
    // slot, and so in one shard.
    let slots = |node: u64| {
        let said = rig.ask("slots --json");
        let said: serde_json::Value = serde_json::from_str(&said).unwrap();
        let shards = said["shards"].as_array().unwrap().iter();
        let owned = shards.filter(|shard| shard["owner"].as_u64() == Some(node));
        owned.map(|shard| shard["count"].as_u64().unwrap()).sum::<u64>()
    };
    std::fs::write(rig.directory.path().join("file"), vec![7; FOLLOWED_BYTES]).unwrap();
    let _server = rig.start(SERVER, "python3 -u -m http.server --bind :: 8000");
    // Short downloads give steady traffic. Socket buffers would swallow much of a long one at once.
    let fetch = "curl -sSf --max-time 60 --limit-rate 2M -o got http://192.0.2.9:8000/file";
    let follows = |node: u64| {
        let before = slots(node);
        let began = Instant::now();
        rig.steer(&[node as usize]);
        while began.elapsed() < FOLLOW_MAX && slots(node) <= before {
            rig.run(CLIENT, fetch);
        }
        slots(node) > before
    };
    // One of the two nodes is not the owner.
    assert!(follows(1) || follows(2), "no slot has moved");
}

/// Returns the node to which the client's switch sends packets for the gateway.
fn spoke_last(rig: &Rig) -> usize {
    port_of_gateway(rig).unwrap()
}

fn port_of_gateway(rig: &Rig) -> Option<usize> {
    let neighbour = rig.run(CLIENT, "ip neigh show 10.0.0.1");
    let gateway = neighbour.split_whitespace().find(|word| word.len() == 17).unwrap();
    let ports = rig.run(CLIENT, "bridge fdb show br lan");
    let port = ports.lines().find(|line| line.starts_with(gateway))?;
    (1..=3).find(|node| port.contains(&format!("dev n{node} ")))
}

/// Waits until a node does not answer the client's question for the gateway's address.
fn until_hidden(rig: &Rig, node: usize) {
    let set_learning = |setting: &str| {
        for other in (1..=3).filter(|other| *other != node) {
            rig.run(CLIENT, &format!("bridge link set dev n{other} learning {setting}"));
        }
    };
    let ask = || {
        rig.run(CLIENT, "ip link set lan type bridge fdb_flush");
        rig.run(CLIENT, "ip neigh flush dev lan");
        rig.attempt(CLIENT, "ping -n -c 2 -i 0.1 -w 3 10.0.0.1").0
    };
    // The switch then learns the address only from that node, whichever answer comes last.
    set_learning("off");
    // A node that hides after its answer swallows the pings, because the switch learns no other.
    until(rig, |_| ask() && port_of_gateway(rig).is_none());
    set_learning("on");
    until(rig, |_| ask());
}

/// A switch sends all packets to the port on which it saw the gateway's address last. When that
/// node fails, another node announces the address.
#[test]
fn a_switch_learns_another_node_when_one_fails() {
    if !can_use(&["ping", "sysctl", "bridge", "python3"]) {
        return;
    }
    let mut rig = Rig::new(3);
    rig.timing = DEFAULT_TIMING;
    rig.pipes = 2;
    rig.switch(3);
    let first = rig.form("af-packet");
    let join = &node_file::join(SEED);
    let others = [2, 3].map(|node| rig.start(NODES, &rig.configure(node, "af-packet", join)));
    let mut nodes: Vec<_> = [first].into_iter().chain(others).collect();
    until_whole(&rig);
    rig.run(CLIENT, "ping -n -c 1 -w 20 192.0.2.9");
    // Only an announcement of a node is fast enough: the host asks again after most of a minute.
    let is_mended = || rig.run(CLIENT, "ping -n -c 1 -i 0.1 -w 10 192.0.2.9");
    // A node with a stalled packet thread counts as failed.
    for pipe in 0..rig.pipes {
        let stalled = spoke_last(&rig);
        let stall = StalledPipe::numbered(&nodes[stalled - 1].child, pipe).unwrap();
        until(&rig, |_| spoke_last(&rig) != stalled);
        is_mended();
        until_hidden(&rig, stalled);
        assert_ne!(spoke_last(&rig), stalled);
        drop(stall);
        until(&rig, |status| (0..3).all(|node| status["nodes"][node]["state"] == "alive"));
    }
    // So does a live node without a working link.
    let cut_off = spoke_last(&rig);
    rig.run(NODES, &format!("ip link set out{cut_off} down"));
    is_mended();
    assert_ne!(spoke_last(&rig), cut_off);
    rig.run(NODES, &format!("ip link set out{cut_off} up"));
    nodes[spoke_last(&rig) - 1].child.kill().unwrap();
    is_mended();
}

#[test]
fn a_founder_waits_for_a_silent_address_of_a_name_for_all_nodes() {
    if !can_use(&["sysctl", "unshare", "mount"]) {
        return;
    }
    let rig = Rig::new(1);
    let node = rig.configure(1, "af-packet", "{ form = { shards = 1, seeds = ['all:7001'] } }");
    let script = format!("mount --bind hosts /etc/hosts && exec {node} 2>&1");
    for (name, text) in [("hosts", "127.0.0.1 all\n127.0.0.2 all\n"), ("script", &script)] {
        std::fs::write(rig.directory.path().join(name), text).unwrap();
    }
    let silent = rig.inside(NODES, || TcpListener::bind("127.0.0.2:7001").unwrap());
    let mut command = rig.command(NODES, "unshare --mount sh script");
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let _node = Running { child: child.into(), line: String::new() };
    let mut lines = output.lines().map(Result::unwrap);
    let first = lines.find(|line| line.starts_with("ready ") || line.contains("127.0.0.2:7001"));
    assert!(first.as_ref().is_some_and(|line| !line.starts_with("ready ")), "{first:?}");
    drop(silent);
    assert!(lines.any(|line| line.starts_with("ready ")));
}

#[test]
fn a_reload_of_the_router_fails_while_a_packet_thread_stalls() {
    if !can_use(&["sysctl", "python3"]) {
        return;
    }
    let rig = Rig::new(1);
    let node = rig.form("af-packet");
    rig.edit(1, |text| text.replace("1400", "1300"));
    let reload = || rig.try_ask("reload");
    let until = |is_done: bool, words: &str| {
        eventually(|| match reload() {
            (done, said) if done == is_done && said.contains(words) => Ok(()),
            (_, said) => Err(said),
        });
    };
    let stall = StalledPipe::of(&node.child).unwrap();
    until(false, "has stalled");
    drop(stall);
    until(true, "router.outside.mtu");
}
