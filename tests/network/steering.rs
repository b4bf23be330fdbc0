//! The steerer's BPF programs on real interfaces.

use crate::ports::line_with;
use crate::rig::{CLIENT, NODES, PROGRAM, Rig, Running, SERVER, can_use};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufReader, Read};
use std::process::{ChildStdout, Stdio};

const TARGET: &str = "--node 127.0.0.1:7001 --cluster network";
const PING: &str = "ping -n -c 3 -i 0.2 -W 5 10.66.0.2";

/// Connects the second link of each host to a router, which shares the namespace of the nodes.
fn add_router(rig: &Rig) {
    rig.run(NODES, "sysctl -qw net.ipv4.ip_forward=1");
    for (host, own, router, interface, far) in [
        (CLIENT, "10.55.0.2", "10.55.0.1", "in2", "10.66.0.0/24"),
        (SERVER, "10.66.0.2", "10.66.0.1", "out2", "10.55.0.0/24"),
    ] {
        rig.run(host, &format!("ip addr add {own}/24 dev n2"));
        rig.run(host, &format!("ip route add {far} via {router} dev n2"));
        rig.run(NODES, &format!("ip addr add {router}/24 dev {interface}"));
    }
    // The other end of a veth takes frames of XDP only with this, or with a program of its own.
    rig.run(SERVER, "ethtool -K n2 gro on");
    rig.run(CLIENT, PING);
}

/// A steerer on the router.
struct Steerer {
    process: Running,
    output: BufReader<ChildStdout>,
}

impl Steerer {
    fn start(rig: &Rig, flags: &str) -> Self {
        let steer = format!("{PROGRAM} steer --from in2 --to n1=out2 {flags}");
        let child = rig.command(NODES, &steer).stdout(Stdio::piped()).spawn().unwrap();
        let (process, output) = Running::with_output(child, &steer);
        Self { process, output }
    }

    /// Ends the steerer, and returns the rest of its output, with its counts.
    fn end(mut self) -> String {
        kill_process(Pid::from_child(&self.process.child), Signal::TERM).unwrap();
        let mut counts = String::new();
        self.output.read_to_string(&mut counts).unwrap();
        counts
    }
}

/// Runs a command on the client while the router has a steerer. Returns the steerer's counts.
fn steer_during(rig: &Rig, flags: &str, command: &str) -> String {
    let steerer = Steerer::start(rig, &format!("--config n1.toml --side inside {flags}"));
    rig.run(CLIENT, command);
    steerer.end()
}

#[test]
fn a_steerer_without_a_configuration_follows_the_settings_and_loses_no_packet() {
    if !can_use(&["ping", "sysctl", "ethtool"]) {
        return;
    }
    let rig = Rig::new(2);
    let node = rig.form("af-packet");
    add_router(&rig);
    let mut steerer = Steerer::start(&rig, &format!("{TARGET} --side outside"));
    line_with(&mut steerer.output, "steering by version 1 of the settings");
    let config = std::fs::read_to_string(rig.directory.path().join("n1.toml")).unwrap();
    let apply = |addresses: &str| {
        let changed = config.replace("198.19.0.0/28", addresses);
        std::fs::write(rig.directory.path().join("new.toml"), changed).unwrap();
        rig.run(NODES, &format!("{PROGRAM} config apply new.toml {TARGET}"));
    };
    std::thread::scope(|scope| {
        let pings = scope.spawn(|| rig.run(CLIENT, "ping -nq -c 200 -i 0.005 -W 5 10.66.0.2"));
        apply("198.19.0.0/27");
        line_with(&mut steerer.output, "of the settings");
        let pings = pings.join().unwrap();
        assert!(pings.contains(" 200 received"), "{pings}");
    });

    // The steerer outlasts a silent cluster.
    let signal = |signal| kill_process(Pid::from_child(&node.child), signal).unwrap();
    signal(Signal::STOP);
    rig.run(CLIENT, PING);
    signal(Signal::CONT);
    apply("198.19.0.0/26");
    let shown = rig.run(NODES, &format!("{PROGRAM} config show --json {TARGET}"));
    let version = serde_json::from_str::<serde_json::Value>(&shown).unwrap()["version"].as_u64();
    let mut followed = || {
        let line = line_with(&mut steerer.output, "of the settings");
        line.split(' ').find_map(|word| word.parse::<u64>().ok())
    };
    while followed() < Some(version.unwrap()) {}
    let counts = steerer.end();
    let count = |name| counts.split_whitespace().find_map(|word| word.strip_prefix(name));
    let count = |name| count(name).unwrap().parse::<u64>().unwrap();
    assert_eq!(count("steered=") + count("by-old-map="), 203, "{counts}");
}

#[test]
fn packets_steered_in_the_driver_come_out_of_the_interface_that_leads_to_the_node() {
    if !can_use(&["ping", "sysctl", "ethtool"]) {
        return;
    }
    let rig = Rig::new(2);
    let _node = rig.form("af-packet");
    add_router(&rig);
    let counts = steer_during(&rig, "--in-driver", PING);
    assert!(counts.contains("steered=3 "), "{counts}");
    assert!(!rig.run(NODES, "ip -d link show out2").contains("xdp"), "nothing is left");
}

/// The kernel must get such a frame, because only it tells the sender the size of the link.
#[test]
fn a_long_frame_is_left_to_the_kernel_if_its_segments_are_too_long_for_the_link() {
    if !can_use(&["ping", "sysctl", "ethtool", "socat"]) {
        return;
    }
    let rig = Rig::new(2);
    let _node = rig.form("af-packet");
    add_router(&rig);
    // Option 103 is UDP_SEGMENT: the frame has four segments, each an IP packet of 1,428 bytes.
    let send = "socat -u -b 5600 OPEN:/dev/zero,readbytes=5600 \
                UDP:10.66.0.2:9,mtudiscover=2,setsockopt-int=17:103:1400";
    for (mtu, is_steered) in [(1428, true), (1427, false)] {
        rig.run(NODES, &format!("ip link set out2 mtu {mtu}"));
        let counts = steer_during(&rig, "", send);
        assert_eq!(counts.contains("steered=0 "), !is_steered, "MTU {mtu}: {counts}");
    }
    let route = rig.run(CLIENT, "ip route get 10.66.0.2");
    assert!(route.contains("mtu 1427"), "{route}");
}
