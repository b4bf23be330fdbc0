//! The steerer's BPF programs on real interfaces.

use crate::rig::{CLIENT, NODES, PROGRAM, Rig, Running, SERVER, can_use};
use rustix::process::{Pid, Signal, kill_process};
use std::io::Read;
use std::process::Stdio;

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

/// Runs a command on the client while the router has a steerer. Returns the steerer's counts.
fn steer_during(rig: &Rig, flags: &str, command: &str) -> String {
    let steer = "steer --config n1.toml --side inside --from in2 --to n1=out2";
    let steer = format!("{PROGRAM} {steer} {flags}");
    let child = rig.command(NODES, &steer).stdout(Stdio::piped()).spawn().unwrap();
    let (steerer, mut output) = Running::with_output(child, &steer);
    rig.run(CLIENT, command);
    kill_process(Pid::from_child(&steerer.child), Signal::TERM).unwrap();
    let mut counts = String::new();
    output.read_to_string(&mut counts).unwrap();
    counts
}

#[test]
fn packets_steered_in_the_driver_come_out_of_the_interface_that_leads_to_the_node() {
    if !can_use(&["ping", "sysctl", "clang", "ethtool"]) {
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
    if !can_use(&["ping", "sysctl", "clang", "ethtool", "socat"]) {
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
