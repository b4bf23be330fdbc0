//! The steerer's BPF programs on real interfaces.

use crate::ports::line_with;
use crate::rig::{CLIENT, NODES, PROGRAM, Rig, Running, SERVER, TARGET, can_use};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufReader, Read};
use std::process::{ChildStderr, ChildStdout, Stdio};

const PING: &str = "ping -n -c 3 -i 0.2 -W 5 10.66.0.2";
const ONE_PING: &str = "ping -n -c 1 -W 5 10.66.0.2";

/// Connects the second link of each host to a router, which shares the namespace of the nodes.
fn add_router(rig: &Rig) {
    rig.run(NODES, "sysctl -qw net.ipv4.ip_forward=1");
    add_addresses(rig, CLIENT);
    add_addresses(rig, SERVER);
    // The other end of a veth takes frames of XDP only with this, or with a program of its own.
    rig.run(SERVER, "ethtool -K n2 gro on");
    rig.run(CLIENT, PING);
}

/// Sets the addresses and the route of the link between a host and the router.
fn add_addresses(rig: &Rig, host: &str) {
    let (near, interface, far) = if host == CLIENT { (55, "in2", 66) } else { (66, "out2", 55) };
    rig.run(host, &format!("ip addr replace 10.{near}.0.2/24 dev n2"));
    rig.run(host, &format!("ip route replace 10.{far}.0.0/24 via 10.{near}.0.1 dev n2"));
    rig.run(NODES, &format!("ip addr replace 10.{near}.0.1/24 dev {interface}"));
}

/// Returns the number of steered packets in a steerer's counts.
fn steered(counts: &str) -> u64 {
    let count = |name| counts.split_whitespace().find_map(|word| word.strip_prefix(name));
    let count = |name| count(name).unwrap().parse::<u64>().unwrap();
    count("steered=") + count("by-old-map=")
}

/// A steerer on the router.
struct Steerer {
    process: Running,
    output: BufReader<ChildStdout>,
    warnings: BufReader<ChildStderr>,
}

impl Steerer {
    fn start(rig: &Rig, flags: &str) -> Self {
        Self::with_links(rig, &format!("--from in2 --to n1=out2 {flags}"))
    }

    fn with_links(rig: &Rig, flags: &str) -> Self {
        let steer = format!("{PROGRAM} steer {flags}");
        let mut command = rig.command(NODES, &steer);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let warnings = BufReader::new(child.stderr.take().unwrap());
        let (process, output) = Running::with_output(child, &steer);
        Self { process, output, warnings }
    }

    /// Waits for a line with these words on standard error.
    fn says(&mut self, words: &str) {
        line_with(&mut self.warnings, words);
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
        rig.ask("config apply new.toml");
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
    let shown = rig.ask("config show --json");
    let version = serde_json::from_str::<serde_json::Value>(&shown).unwrap()["version"].as_u64();
    let mut followed = || {
        let line = line_with(&mut steerer.output, "of the settings");
        line.split(' ').find_map(|word| word.parse::<u64>().ok())
    };
    while followed() < Some(version.unwrap()) {}
    let counts = steerer.end();
    assert_eq!(steered(&counts), 203, "{counts}");
}

#[test]
fn a_steerer_leaves_packets_to_the_routes_while_a_link_of_the_owner_is_down() {
    if !can_use(&["ping", "sysctl", "ethtool"]) {
        return;
    }
    let rig = Rig::new(2);
    let _node = rig.form("af-packet");
    add_router(&rig);
    let mut steerer = Steerer::start(&rig, &format!("{TARGET} --side inside"));
    rig.run(NODES, "ip link set out1 down");
    steerer.says("no packets to node `n1`: it has an interface down");
    rig.run(CLIENT, ONE_PING);
    rig.run(NODES, "ip link set out1 up");
    steerer.says("now steers packets to node `n1`");

    rig.run(SERVER, "ip link set n2 down");
    steerer.says("no packets to node `n1`: `out2` is down or has no carrier");
    rig.run(SERVER, "ip link set n2 up");
    add_addresses(&rig, SERVER);
    steerer.says("now steers packets to node `n1`");
    rig.run(NODES, ONE_PING);
    rig.run(CLIENT, ONE_PING);
    assert_eq!(steered(&steerer.end()), 1);
}

#[test]
fn a_steerer_follows_interfaces_that_are_created_again() {
    if !can_use(&["ping", "sysctl", "ethtool"]) {
        return;
    }
    let rig = Rig::new(2);
    let node = rig.form("af-packet");
    add_router(&rig);
    for flags in ["", "--in-driver"] {
        let mut steerer = Steerer::start(&rig, &format!("{TARGET} --side inside {flags}"));
        for (host, name, packets) in
            [(SERVER, "out2", "to node `n1`"), (CLIENT, "in2", "from `in2`")]
        {
            rig.run(NODES, &format!("ip link delete {name}"));
            steerer.says("is missing");
            let router = node.child.id();
            rig.run(host, &format!("ip link add n2 up type veth peer name {name} netns {router}"));
            rig.run(host, "ethtool -K n2 gro on");
            rig.run(NODES, &format!("ip link set {name} up"));
            add_addresses(&rig, host);
            steerer.says(&format!("now steers packets {packets}"));
            // The router of this test needs the address of its next hop, which is no node.
            rig.run(NODES, ONE_PING);
            rig.run(CLIENT, ONE_PING);
        }
        assert_eq!(steered(&steerer.end()), 2, "{flags}");
    }
}

#[test]
fn a_steerer_warns_of_flags_that_steer_nothing() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let rig = Rig::new(2);
    let _node = rig.form("af-packet");
    rig.run(NODES, "ip tuntap add name tunnel mode tun");
    let flags = format!("{TARGET} --side inside --from tunnel --to nx=out2");
    let mut steerer = Steerer::with_links(&rig, &flags);
    steerer.says("from `tunnel`: the interface has no Ethernet headers");
    steerer.says("to node `nx`: no member has this name");
    steerer.says("give --to n1=INTERFACE");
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
