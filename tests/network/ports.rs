//! Long frames and several packet threads at each kind of port, and changes of their queues.

use crate::gateway::downloads_from;
use crate::rig::{CLIENT, NODES, Rig, Running, SERVER, WAIT, can_use};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

pub(crate) const FORM: &str = "{ form = { slots = 64, shards = 1 } }";
pub(crate) const SERVERS: [&str; 2] = ["192.0.2.9", "[2001:db8:2::9]"];
pub(crate) const TAPS: &str = r#"kind = "tap", inside = "tap-in1", outside = "tap-out1""#;

pub(crate) fn counters(rig: &Rig) -> Value {
    let said = rig.ask("status --json");
    serde_json::from_str::<Value>(&said).unwrap()["nodes"][0]["counters"].take()
}

/// Starts a node, and returns also its log.
pub(crate) fn with_log(rig: &Rig, command: &str) -> (Running, BufReader<impl Read + use<>>) {
    let mut node = rig.command(NODES, command);
    node.env("NEARSTATE_LOG", "info,openraft=off").stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = node.spawn().unwrap();
    let log = BufReader::new(child.stderr.take().unwrap());
    (Running::of(child, command), log)
}

/// Waits for the next line of the log with these words.
pub(crate) fn line_with(log: &mut impl BufRead, words: &str) -> String {
    let found = log.lines().map(Result::unwrap).find(|line| line.contains(words));
    found.unwrap_or_else(|| panic!("the node has ended without saying: {words}"))
}

/// Downloads over both IP versions, and checks that most segments passed in long frames.
fn segments_stay_together(rig: &Rig) {
    downloads_from(rig, &SERVERS);
    let counters = counters(rig);
    let count = |name: &str| counters[name].as_u64().unwrap();
    assert!(count("long_frames") > 10, "{counters:#}");
    assert!(count("packets_in") > 4 * count("long_frames"), "each segment counts: {counters:#}");
    assert!(count("bytes_out") > 800 * count("packets_out"), "{counters:#}");
}

#[test]
fn virtual_links_get_packet_sockets_that_carry_long_frames() {
    if !can_use(&["curl", "python3", "sysctl", "ethtool"]) {
        return;
    }
    // The client's link takes long frames, or the kernel has to cut them.
    for offloads in ["on", "off"] {
        let rig = Rig::new(1);
        rig.run(NODES, &format!("ethtool -K in1 tso {offloads} tx {offloads}"));
        let (_node, mut log) = with_log(&rig, &rig.configure(1, "auto", FORM));
        let reason = line_with(&mut log, "packet sockets replace XDP sockets");
        assert!(reason.contains("veth") && reason.contains("in one piece"), "{reason}");
        segments_stay_together(&rig);
    }
}

#[test]
fn tap_interfaces_carry_long_frames_for_two_threads() {
    if !can_use(&["curl", "python3", "sysctl"]) {
        return;
    }
    let (rig, _node) = behind_taps(TAPS);
    segments_stay_together(&rig);
    both_threads_get_packets(&rig);
}

#[test]
#[cfg(feature = "dpdk")]
fn dpdk_devices_get_a_queue_for_each_thread_and_follow_their_link() {
    if !can_use(&["curl", "ping", "python3", "sysctl"]) {
        return;
    }
    let eal = "--no-huge -m 256 --no-pci --no-shconf --no-telemetry \
               --vdev=net_tap0,iface=tap-in1 --vdev=net_tap1,iface=tap-out1";
    let eal: Vec<_> = eal.split(' ').collect();
    let port =
        format!(r#"kind = "dpdk", eal = {eal:?}, inside = "net_tap0", outside = "net_tap1""#);
    let (rig, _node) = behind_taps(&port);
    downloads_from(&rig, &SERVERS);
    both_threads_get_packets(&rig);
    crate::links::follows_the_mtu(&rig, "tap-out1");
    for (state, down) in [("down", 1), ("up", 0)] {
        rig.run(NODES, &format!("ip link set tap-in1 {state}"));
        crate::cluster::until(&rig, |all| all["nodes"][0]["counters"]["interfaces_down"] == down);
    }
}

/// Starts a node with two threads, and bridges the TAP interfaces that its port creates.
pub(crate) fn behind_taps(port: &str) -> (Rig, Running) {
    let mut rig = Rig::new(1);
    rig.pipes = 2;
    let command = rig.configure(1, "", FORM);
    rig.edit(1, |text| text.replace(r#"kind = "", inside = "in1", outside = "out1""#, port));
    let node = rig.start(NODES, &command);
    for (number, side) in ["in1", "out1"].into_iter().enumerate() {
        // DPDK gives the kernel's end the node's address, and a bridge would keep such frames.
        rig.run(NODES, &format!("ip link set tap-{side} address 02:00:00:00:99:0{number}"));
        rig.run(NODES, &format!("ip link add lan-{side} up type bridge"));
        rig.run(NODES, &format!("ip link set {side} master lan-{side}"));
        rig.run(NODES, &format!("ip link set tap-{side} up master lan-{side}"));
    }
    (rig, node)
}

fn both_threads_get_packets(rig: &Rig) {
    many_flows_pass(rig);
    let counters = counters(rig);
    for pipe in 0..2 {
        assert!(counters[format!("pipe:{pipe}:packets_in")].as_u64() > Some(0), "{counters:#}");
    }
}

/// Exchanges a datagram in each of so many flows that every queue gets one.
fn many_flows_pass(rig: &Rig) {
    const ECHO: &str = "import socket\ns = socket.socket(type=socket.SOCK_DGRAM)\n\
        s.bind(('', 7))\nprint('ready', flush=True)\nwhile True: s.sendto(*s.recvfrom(9))";
    // Packet sockets spread UDP by its addresses.
    const ASK: &str = "import socket\nfor n in range(64):\n \
        s = socket.socket(type=socket.SOCK_DGRAM)\n s.settimeout(20)\n \
        s.bind((f'10.0.0.{128 + n}', 0))\n \
        s.sendto(b'?', ('192.0.2.9', 7))\n s.recv(9)";
    for (name, text) in [("echo.py", ECHO), ("ask.py", ASK)] {
        std::fs::write(rig.directory.path().join(name), text).unwrap();
    }
    let _server = rig.start(SERVER, "python3 echo.py");
    rig.run(CLIENT, "ip route replace local 10.0.0.128/26 dev lo");
    rig.run(CLIENT, "python3 ask.py");
}

#[test]
fn missing_queues_are_reported_and_a_new_one_is_served() {
    if !can_use(&["python3", "sysctl", "ethtool"]) {
        return;
    }
    let mut rig = Rig::new(1);
    rig.pipes = 3;
    rig.run(CLIENT, "ethtool -L n1 tx 1");
    rig.run(NODES, "ethtool -L in1 rx 1 tx 1");
    let (_node, mut log) = with_log(&rig, &rig.configure(1, "af-xdp", FORM));
    line_with(&mut log, "fewer packet threads than `pipes` names");
    assert_eq!(counters(&rig)["pipes_without_queue"], 2);

    rig.run(NODES, "ethtool -L in1 rx 2");
    rig.run(CLIENT, "ethtool -L n1 tx 2");
    line_with(&mut log, "the interface has a new receive queue");
    many_flows_pass(&rig);
    let counters = counters(&rig);
    assert_eq!([&counters["queues_added"], &counters["queues_undrained"]], [1, 0]);
}

#[test]
fn all_queues_of_a_large_card_are_served() {
    if !can_use(&["python3", "sysctl"]) {
        return;
    }
    let mut rig = Rig::with_queues(1, 24);
    rig.pipes = 2;
    let (_node, mut log) = with_log(&rig, &rig.configure(1, "af-xdp", FORM));
    let line = line_with(&mut log, "XDP sockets opened");
    assert!(line.contains("queues=24"), "{line}");
    both_threads_get_packets(&rig);
}

#[test]
fn a_new_queue_that_no_thread_drains_is_reported() {
    if !can_use(&["sysctl", "ethtool", "prlimit"]) {
        return;
    }
    let rig = Rig::new(1);
    rig.run(CLIENT, "ethtool -L n1 tx 1");
    rig.run(NODES, "ethtool -L in1 rx 1 tx 1");
    let (node, mut log) = with_log(&rig, &rig.configure(1, "af-xdp", FORM));
    // The node may map 12 MiB more, and another socket needs 20.
    let process = node.child.id();
    let pages = std::fs::read_to_string(format!("/proc/{process}/statm")).unwrap();
    let pages: u64 = pages.split(' ').next().unwrap().parse().unwrap();
    rig.run(NODES, &format!("prlimit --pid {process} --as={}:", pages * 4096 + (12 << 20)));
    rig.run(NODES, "ethtool -L in1 rx 2");
    let line = line_with(&mut log, "no packet thread drains this new receive queue");
    assert!(line.contains("in1"), "{line}");
    rig.run(NODES, &format!("prlimit --pid {process} --as=unlimited:"));
    // The packet thread counts it with its next check of the port.
    WAIT.until_answer(|| counters(&rig), |counters| counters["queues_undrained"] == 1);
}

#[test]
fn more_threads_than_processors_are_reported_and_all_work() {
    if !can_use(&["python3", "sysctl", "taskset"]) {
        return;
    }
    let mut rig = Rig::new(1);
    rig.pipes = 2;
    let processor = rustix::thread::sched_getcpu();
    let node = rig.configure(1, "af-packet", FORM);
    let (_node, mut log) = with_log(&rig, &format!("taskset -c {processor} {node}"));
    line_with(&mut log, "more packet threads than processors");
    assert_eq!(counters(&rig)["pipes_without_processor"], 1);
    both_threads_get_packets(&rig);
}
