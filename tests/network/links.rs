//! Links that change while a node runs, stacked interfaces, frames above 64 KB, and frames that the
//! kernel drops.

use crate::cluster::until;
use crate::gateway::downloads_from;
use crate::ports::{FORM, SERVERS, TAPS, behind_taps, counters, line_with, with_log};
use crate::rig::{CLIENT, NODES, Rig, Running, SERVER, WAIT, can_use};
use nearstate_nf_node::frame::{Burst, FramePool};
use nearstate_nf_node::port::Port;
use nearstate_nf_node::port::link::{LinkKind, LinkPort};
use rustix::process::{Pid, Signal, kill_process};
use std::net::UdpSocket;

/// Runs a command on the client until its output has these words.
fn until_client_sees(rig: &Rig, command: &str, words: &str) {
    WAIT.until_ok(|| {
        // The client would remember the path's MTU.
        rig.run(CLIENT, "ip route flush cache");
        let (_, said) = rig.attempt(CLIENT, command);
        if said.contains(words) { Ok(()) } else { Err(format!("{command}: {said}")) }
    });
}

/// Starts a node with this kind of port. Returns also the prefix of its interfaces' names.
fn node_of(kind: &str) -> (Rig, Running, &'static str) {
    if kind == "tap" {
        let (rig, node) = behind_taps(TAPS);
        return (rig, node, "tap-");
    }
    let rig = Rig::new(1);
    let node = rig.start(NODES, &rig.configure(1, kind, FORM));
    (rig, node, "")
}

/// Changes the MTU of the outside interface, for which the configuration has `mtu = 1400`.
pub(crate) fn follows_the_mtu(rig: &Rig, outside: &str) {
    let ping = |bytes: usize| format!("ping -n -M do -c 1 -W 0.5 -s {} 192.0.2.9", bytes - 28);
    for (link, expected) in [(1300, 1300), (1500, 1400)] {
        rig.run(NODES, &format!("ip link set {outside} mtu {link}"));
        until_client_sees(rig, &ping(1450), &format!("mtu = {expected}"));
        until_client_sees(rig, &ping(expected), " 1 received");
    }
}

#[test]
fn each_kind_of_port_follows_the_mtu() {
    if !can_use(&["ping", "sysctl"]) {
        return;
    }
    for kind in ["af-packet", "af-xdp", "tap"] {
        let (rig, _node, prefix) = node_of(kind);
        follows_the_mtu(&rig, &format!("{prefix}out1"));
    }
}

#[test]
fn a_configured_mtu_above_that_of_the_link_causes_a_warning() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    rig.run(NODES, "ip link set out1 mtu 1399");
    let (node, mut log) = with_log(&rig, &rig.configure(1, "af-packet", FORM));
    // The node warns before it is ready. Its end also ends the search in its log.
    drop(node);
    let warning = line_with(&mut log, "has no effect above the link's MTU of 1399");
    assert!(warning.contains("`router.outside.mtu` is 1400"), "{warning}");
}

#[test]
fn a_frame_that_is_too_long_for_the_other_end_holds_up_no_others() {
    if !can_use(&["ping", "sysctl"]) {
        return;
    }
    let (rig, _node, _) = node_of("af-packet");
    rig.run(SERVER, "ip link set n1 mtu 1280");
    let short = "ping -n -c 1 -w 20 192.0.2.9";
    rig.run(CLIENT, short);
    assert!(!rig.attempt(CLIENT, "ping -n -c 1 -W 0.1 -s 1350 192.0.2.9").0);
    rig.run(CLIENT, short);
    until(&rig, |status| status["nodes"][0]["counters"]["port_losses"] == 1);
    let status = rig.ask("status");
    assert!(status.contains("lost at the port: 1"), "{status}");
}

#[test]
fn a_lost_carrier_is_reported_and_its_return_is_announced() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    let (_node, mut log) = with_log(&rig, &rig.configure(1, "af-packet", FORM));
    rig.run(CLIENT, "ip link set n1 down");
    assert!(line_with(&mut log, "has no carrier").contains("in1"));
    until(&rig, |status| status["nodes"][0]["counters"]["interfaces_down"] == 1);
    // The client asks for no address, so it can learn the gateway's only from an announcement.
    rig.run(CLIENT, "sysctl -qw net.ipv4.conf.n1.arp_accept=1");
    rig.run(CLIENT, "ip link set n1 up");
    line_with(&mut log, "the interface is up");
    until_client_sees(&rig, "ip neigh show 10.0.0.1", "lladdr");
    until(&rig, |status| status["nodes"][0]["counters"]["interfaces_down"] == 0);
}

/// A busy packet thread reads its socket before it has seen the socket's error.
#[test]
fn long_frames_stay_in_step_after_an_interface_was_down() {
    const SEND: &str = "import socket, sys\ns = socket.socket(type=socket.SOCK_DGRAM)\n\
        size = int(sys.argv[1])\ns.setsockopt(socket.IPPROTO_UDP, 103, size)\n\
        s.sendto(bytes(8 * size), ('192.0.2.9', 7))";
    if !can_use(&["python3", "sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    std::fs::write(rig.directory.path().join("send.py"), SEND).unwrap();
    let mut port = rig.inside(NODES, || LinkPort::open(LinkKind::Packet, ["in1", "out1"]).unwrap());
    rig.run(CLIENT, "ip neigh add 10.0.0.1 lladdr 02:00:00:00:00:01 dev n1");
    rig.run(CLIENT, "python3 send.py 1000");
    rig.run(CLIENT, "python3 send.py 700");
    rig.run(NODES, "ip link set in1 down");
    rig.run(NODES, "ip link set in1 up");
    let mut pool = FramePool::new(64);
    let mut burst = Burst::new();
    let mut lengths = Vec::new();
    while port.receive(&mut pool, &mut burst) > 0 {
        for frame in burst.drain(..) {
            lengths.push(frame.len);
            pool.give(frame);
        }
    }
    // Shorter frames are messages of IPv6.
    lengths.retain(|length| *length > 500);
    assert_eq!(lengths, [[1042; 8], [742; 8]].concat());
}

#[test]
fn frames_above_64_kb_pass() {
    // Sets `gso_max_size` and `gso_ipv4_max_size`, which older versions of `ip` do not know.
    const ALLOW: &str = "import socket, struct\n\
        body = struct.pack('BxHiII', 0, 0, socket.if_nametoindex('n1'), 0, 0)\n\
        body += b''.join(struct.pack('HHI', 8, kind, 524280) for kind in (41, 63))\n\
        s = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)\n\
        s.send(struct.pack('IHHII', 16 + len(body), 16, 5, 1, 0) + body)\n\
        assert s.recv(999)[16:20] == bytes(4)";
    if !can_use(&["curl", "python3", "sysctl"]) {
        return;
    }
    let (rig, _node, _) = node_of("auto");
    std::fs::write(rig.directory.path().join("allow.py"), ALLOW).unwrap();
    rig.run(SERVER, "python3 allow.py");
    // The first frames are long only if the windows allow that.
    rig.run(SERVER, "ip route change 198.19.0.0/16 via 192.0.2.2 dev n1 onlink initcwnd 1000");
    downloads_from(&rig, &SERVERS);
    let counters = counters(&rig);
    let is_refusal = |name: &str| {
        ["drop:bad-", "drop:frame-", "drop:not-segmented"].iter().any(|it| name.starts_with(it))
    };
    let mut all = counters.as_object().unwrap().iter();
    assert!(all.all(|(name, count)| !is_refusal(name) || count == 0), "{counters:#}");
}

#[test]
fn a_bridge_gets_packet_sockets() {
    if !can_use(&["ping", "sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    for step in ["set in1 down", "set in1 name member", "add in1 up type bridge"] {
        rig.run(NODES, &format!("ip link {step}"));
    }
    rig.run(NODES, "ip link set member up master in1");
    let (_node, mut log) = with_log(&rig, &rig.configure(1, "auto", FORM));
    let reason = line_with(&mut log, "packet sockets replace XDP sockets");
    assert!(reason.contains("gets its frames from other interfaces"), "{reason}");
    rig.run(CLIENT, "ping -n -c 1 -w 20 192.0.2.9");
}

#[test]
fn frames_that_the_kernel_drops_are_counted_once() {
    const SENT: u64 = 6000;
    if !can_use(&["ping", "sysctl"]) {
        return;
    }
    for kind in ["af-packet", "af-xdp", "tap"] {
        let (rig, node, _) = node_of(kind);
        rig.run(CLIENT, "ping -n -c 1 -w 20 192.0.2.9");
        let socket = rig.inside(CLIENT, || UdpSocket::bind("10.0.0.7:0").unwrap());
        let process = Pid::from_child(&node.child);
        kill_process(process, Signal::STOP).unwrap();
        for _ in 0..SENT {
            socket.send_to(b"?", "192.0.2.9:9").unwrap();
        }
        kill_process(process, Signal::CONT).unwrap();
        let seen = |counters: &serde_json::Value| {
            ["port_losses", "packets_in"].map(|name| counters[name].as_u64().unwrap_or(0))
        };
        until(&rig, |status| seen(&status["nodes"][0]["counters"]).iter().sum::<u64>() >= SENT);
        let counters = counters(&rig);
        let [lost, received] = seen(&counters);
        // Hosts also send some messages of their own.
        assert!(lost > 0 && lost + received < SENT + 200, "{kind}: {counters:#}");
        assert_eq!(counters["empty_fill_rings"].as_u64() > Some(0), kind == "af-xdp");
    }
}
