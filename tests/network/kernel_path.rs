//! Known flows stay in the kernel, and nothing leaves there that a packet thread would not send.

use crate::cluster::until;
use crate::gateway::downloads_from;
use crate::ports::{FORM, SERVERS, counters, line_with, with_log};
use crate::rig::{
    CLIENT, DEFAULT_TIMING, NODES, PROGRAM, Rig, Running, SERVER, TARGET, TIMEOUT, can_use,
};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

/// The kernel forwards a packet within its sender's system call, so this is much.
const SILENCE: Duration = Duration::from_millis(50);
/// More than the default lease, and less than the deadline of a packet thread.
const LEASE: Duration = Duration::from_millis(100);

/// Prints the number of tcx programs at an interface. With more arguments it first attaches one
/// that returns this action, `first` or `last`, and keeps it.
const TCX: &str = r"
import ctypes, signal, socket, struct, sys
libc, interface, INGRESS = ctypes.CDLL(None), socket.if_nametoindex(sys.argv[1]), 46
buffer = lambda data: ctypes.create_string_buffer(data, 128)
def bpf(command, layout, *values):
    attributes = buffer(struct.pack(layout, *values))
    result = libc.syscall(321, command, attributes, 64)
    assert result >= 0, command
    return result, attributes
if len(sys.argv) > 2:
    code, terms = buffer(struct.pack('IiIi', 0xb7, int(sys.argv[2]), 0x95, 0)), buffer(b'MIT')
    program, _ = bpf(5, 'IIQQ', 3, 2, ctypes.addressof(code), ctypes.addressof(terms))
    bpf(28, 'IIII', program, interface, INGRESS, 8 if sys.argv[3] == 'first' else 0)
print(struct.unpack_from('I', bpf(16, 'II', interface, INGRESS)[1], 24)[0], flush=True)
if len(sys.argv) > 2:
    signal.pause()
";

/// Sends frames of a protocol that no part of the kernel takes.
const LLDP: &str = r"
import socket
s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
s.bind(('n1', 0))
for _ in range(50):
    s.send(bytes.fromhex('0180c200000e 020000000007 88cc') + bytes(50))
";

/// Makes a rig, unless the machine cannot have a kernel path.
fn rig() -> Option<Rig> {
    let programs = ["python3", "sysctl", "curl", "ping", "ethtool", "setpriv", "unshare"];
    (can_use(&programs) && nearstate_test_needs::tcx()).then(|| {
        let rig = Rig::new(1);
        std::fs::write(rig.directory.path().join("tcx.py"), TCX).unwrap();
        rig
    })
}

/// Starts a node behind a command such as `unshare`.
fn node(rig: &Rig, wrapper: &str) -> Running {
    rig.start(NODES, &format!("{wrapper} {}", rig.configure(1, "auto", FORM)))
}

fn count(rig: &Rig, name: &str) -> u64 {
    counters(rig)[name].as_u64().unwrap_or(0)
}

fn programs(rig: &Rig) -> [String; 2] {
    ["in1", "out1"].map(|link| rig.run(NODES, &format!("python3 tcx.py {link}")).trim().to_owned())
}

fn signal(node: &Running, signal: Signal) {
    let process = Pid::from_child(&node.child);
    kill_process(process, signal).unwrap();
    if signal == Signal::STOP {
        waitid(WaitId::Pid(process), WaitIdOptions::STOPPED).unwrap();
    }
}

/// A UDP flow from the client to the server.
struct Flow {
    client: UdpSocket,
    server: UdpSocket,
}

impl Flow {
    fn open(rig: &Rig, server: &str) -> Self {
        let server = rig.inside(SERVER, || UdpSocket::bind(format!("{server}:0")).unwrap());
        let to = server.local_addr().unwrap();
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let client = rig.inside(CLIENT, || UdpSocket::bind(any).unwrap());
        client.connect(to).unwrap();
        Self { client, server }
    }

    /// Returns the number in the next datagram, and its source.
    fn receive(&self, timeout: Duration) -> Option<(u32, SocketAddr)> {
        let mut number = [0; 4];
        self.server.set_read_timeout(Some(timeout)).unwrap();
        let (_, from) = self.server.recv_from(&mut number).ok()?;
        Some((u32::from_be_bytes(number), from))
    }

    fn send(&self, number: u32) {
        self.client.send(&number.to_be_bytes()).unwrap();
    }

    /// Checks that datagrams arrive, each of them once.
    fn passes(&self) {
        for number in 0..20 {
            self.send(number);
            assert_eq!(self.receive(TIMEOUT).map(|(number, _)| number), Some(number));
        }
        assert_eq!(self.receive(SILENCE), None);
    }

    /// Sends datagrams until the kernel forwards them.
    fn move_into_kernel(&self, rig: &Rig) {
        let (began, before) = (Instant::now(), count(rig, "kernel_packets"));
        while count(rig, "kernel_packets") < before + 20 {
            assert!(began.elapsed() < TIMEOUT, "{:#}", counters(rig));
            self.passes();
        }
    }

    fn explain(&self, rig: &Rig) -> String {
        let (from, to) = (self.client.local_addr().unwrap(), self.server.local_addr().unwrap());
        rig.ask(&format!("explain udp {from} {to}"))
    }
}

#[test]
fn known_flows_stay_in_the_kernel_and_operators_see_that() {
    let Some(rig) = rig() else { return };
    let _node = node(&rig, "");
    downloads_from(&rig, &SERVERS);
    let flow = Flow::open(&rig, SERVERS[0]);
    flow.send(0);
    flow.receive(TIMEOUT).unwrap();
    let said = flow.explain(&rig);
    assert!(said.contains("kernel    no node has a line"), "{said}");
    flow.move_into_kernel(&rig);
    // On a busy host the lease may lapse for a moment.
    let mut tries = core::iter::repeat_with(|| (flow.passes(), flow.explain(&rig)).1).take(20);
    let said = tries.find(|said| said.contains("forwards it in the kernel")).unwrap();
    assert!(said.contains("as 198.19.0.") && said.contains("to the next hop "), "{said}");
    let all = counters(&rig);
    let [kernel, sent] = ["kernel_packets", "packets_out"].map(|name| all[name].as_u64().unwrap());
    assert!(kernel > 100 && kernel < sent, "{all:#}");
    let said = rig.ask("status");
    assert!(said.contains("in the kernel: "), "{said}");
}

#[test]
fn a_rebalance_measures_the_packets_that_stay_in_the_kernel() {
    let Some(rig) = rig() else { return };
    let _node = node(&rig, "");
    let flow = Flow::open(&rig, SERVERS[0]);
    flow.move_into_kernel(&rig);
    let counts = || ["kernel_packets", "packets_out"].map(|name| count(&rig, name));
    let before = counts();
    let plan = std::thread::scope(|scope| {
        let command = format!("{PROGRAM} rebalance --dry-run --measure 1 --json {TARGET}");
        let rig = &rig;
        let planning = scope.spawn(move || rig.run(NODES, &command));
        while !planning.is_finished() {
            flow.passes();
        }
        planning.join().unwrap()
    });
    let after = counts();
    let [in_kernel, all] = [0, 1].map(|at| after[at] - before[at]);
    let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
    let measured = plan["nodes"][0]["now"]["packets_per_s"].as_u64().unwrap();
    // The measurement has lasted a second or longer.
    assert!(all - in_kernel < measured && measured <= all, "{measured}; {in_kernel} of {all}");
}

#[test]
fn nothing_leaves_or_stays_attached_after_the_end_of_a_node() {
    let Some(mut rig) = rig() else { return };
    rig.timing = DEFAULT_TIMING;
    // The kernel's own clock would find every lease of this node valid.
    let node = node(&rig, "unshare --time --boottime 100000");
    let flows = SERVERS.map(|server| Flow::open(&rig, server));
    flows.iter().for_each(|flow| flow.move_into_kernel(&rig));
    assert_eq!(programs(&rig), ["1", "1"]);
    signal(&node, Signal::STOP);
    std::thread::sleep(LEASE);
    flows.iter().for_each(|flow| flow.send(7));
    flows.iter().for_each(|flow| assert_eq!(flow.receive(SILENCE), None));
    signal(&node, Signal::CONT);
    for flow in &flows {
        assert_eq!(flow.receive(TIMEOUT).unwrap().0, 7, "it has waited for the packet thread");
        flow.move_into_kernel(&rig);
    }
    drop(node);
    flows.iter().for_each(|flow| flow.send(8));
    flows.iter().for_each(|flow| assert_eq!(flow.receive(SILENCE), None));
    assert_eq!(programs(&rig), ["0", "0"]);
}

#[test]
fn datagrams_keep_their_order_while_their_flow_moves_into_the_kernel() {
    let Some(mut rig) = rig() else { return };
    rig.pipes = 2;
    let _node = node(&rig, "");
    // Linux reorders the packets that have waited for a neighbour.
    SERVERS.iter().for_each(|server| Flow::open(&rig, server).passes());
    // A sender that changes its processor can overtake itself on any virtual link.
    let mut processor = CpuSet::new();
    processor.set(sched_getcpu());
    sched_setaffinity(None, &processor).unwrap();
    for server in SERVERS.repeat(10) {
        let flow = Flow::open(&rig, server);
        // Each arrival releases the next datagram, so the flow has a queue in the packet thread.
        let mut sent = 0;
        for number in 0..400 {
            while sent < number + 1 + (400 - number) / 16 {
                flow.send(sent);
                sent += 1;
            }
            // On a slow machine the queue stands for so long that the gate opens regardless.
            let arrived = flow.receive(TIMEOUT).unwrap().0;
            let is_explained = || count(&rig, "kernel_overtakings") > 0;
            assert!(arrived == number || is_explained(), "{server}: {:#}", counters(&rig));
        }
    }
    assert!(count(&rig, "kernel_packets") > 0);
}

#[test]
fn flows_in_the_kernel_follow_the_mtu_and_the_next_hop() {
    let Some(rig) = rig() else { return };
    let _node = node(&rig, "");
    let flow = Flow::open(&rig, SERVERS[0]);
    flow.move_into_kernel(&rig);
    rig.run(SERVER, "ip link set n1 address 02:00:00:00:77:77");
    // The server's request tells the node its new address.
    rig.run(SERVER, "ping -n -c 1 -w 10 198.19.1.1");
    flow.move_into_kernel(&rig);

    rig.run(NODES, "ip link set out1 mtu 1300");
    let began = Instant::now();
    // The socket reports the node's ICMP error.
    while flow.client.send(&[0; 1350]).is_ok() && flow.client.take_error().unwrap().is_none() {
        assert!(began.elapsed() < TIMEOUT);
        flow.receive(SILENCE);
    }
    let route = rig.run(CLIENT, "ip route get 192.0.2.9");
    assert!(route.contains("mtu 1300"), "{route}");
}

/// The inner checksum of these packets is partial, and the outer one complete.
#[test]
fn tunnels_of_local_senders_keep_their_checksums() {
    let Some(rig) = rig() else { return };
    let _node = node(&rig, "");
    for command in [
        "link add tunnel type vxlan id 5 remote 192.0.2.9 dstport 4789 udpcsum",
        "link set tunnel up",
        "addr add 172.16.0.1/24 dev tunnel",
        "neigh add 172.16.0.2 lladdr 02:00:00:00:00:0b dev tunnel",
    ] {
        rig.run(CLIENT, &format!("ip {command}"));
    }
    // The kernel completes the inner checksum, as a card would, and the server verifies both.
    rig.run(NODES, "ethtool -K out1 tx off");
    rig.run(SERVER, "ethtool -K n1 rx off");
    let server = rig.inside(SERVER, || UdpSocket::bind("192.0.2.9:4789").unwrap());
    server.set_read_timeout(Some(TIMEOUT)).unwrap();
    let client = rig.inside(CLIENT, || UdpSocket::bind("0.0.0.0:0").unwrap());
    let mut packet = [0; 2000];
    let mut exchange = |number| {
        let text = format!("datagram {number}");
        client.send_to(text.as_bytes(), "172.16.0.2:9").unwrap();
        let mut is_it = || {
            let length = server.recv(&mut packet).unwrap();
            packet[..length].ends_with(text.as_bytes())
        };
        // The tunnel also carries the client's neighbour discovery.
        while !is_it() {}
    };
    let began = Instant::now();
    while count(&rig, "kernel_packets") < 20 {
        assert!(began.elapsed() < TIMEOUT, "{:#}", counters(&rig));
        (0..20).for_each(&mut exchange);
    }
}

#[test]
fn other_programs_on_an_interface_neither_stop_nor_double_packets() {
    let Some(rig) = rig() else { return };
    // This one lets no later program run.
    let _earlier = rig.start(NODES, "python3 tcx.py in1 0 first");
    let (_node, mut log) = with_log(&rig, &rig.configure(1, "auto", FORM));
    let _later = rig.start(NODES, "python3 tcx.py in1 0 last");
    let flow = Flow::open(&rig, SERVERS[0]);
    flow.move_into_kernel(&rig);

    let _in_front = rig.start(NODES, "python3 tcx.py in1 0 first");
    assert!(line_with(&mut log, "the kernel path has ended").contains("in1"));
    until(&rig, |status| status["nodes"][0]["kernel_path"] == "displaced");
    assert_eq!(programs(&rig), ["3", "0"]);
    flow.passes();
    let said = rig.ask("status");
    assert!(said.contains("no kernel path"), "{said}");
}

#[test]
fn a_node_without_the_path_says_why_and_forwards() {
    let Some(rig) = rig() else { return };
    let rights = |list| format!("setpriv --bounding-set=-all,+dac_override,{list}");
    let status = || rig.ask("status --json");
    for (wrapper, setting, state) in [
        // The rights of the systemd unit.
        (rights("+net_raw,+net_admin,+bpf,+perfmon,+ipc_lock"), "", "on"),
        (rights("+net_raw"), "", "permission"),
        (String::new(), "kernel-path = false\n", "setting"),
    ] {
        let command = rig.configure(1, "af-packet", FORM);
        rig.edit(1, |text| format!("{setting}{text}"));
        let mut node = rig.start(NODES, &format!("{wrapper} {command}"));
        assert!(status().contains(&format!(r#""kernel_path": "{state}""#)), "{}", status());
        let flow = Flow::open(&rig, SERVERS[0]);
        if state == "on" {
            flow.move_into_kernel(&rig)
        } else {
            flow.passes()
        }
        assert_eq!(programs(&rig), [if state == "on" { "1" } else { "0" }; 2]);
        signal(&node, Signal::TERM);
        assert!(node.outcome());
        assert_eq!(programs(&rig), ["0", "0"]);
    }
}

#[test]
fn frames_of_other_protocols_are_no_losses() {
    let Some(rig) = rig() else { return };
    let _node = node(&rig, "");
    std::fs::write(rig.directory.path().join("lldp.py"), LLDP).unwrap();
    rig.run(CLIENT, "python3 lldp.py");
    let uptime_ms = |status: &serde_json::Value| status["nodes"][0]["uptime_ms"].as_u64();
    let said = rig.ask("status --json");
    let sent_ms = uptime_ms(&serde_json::from_str(&said).unwrap()).unwrap();
    // The node reads the kernel's count once a second.
    until(&rig, |status| uptime_ms(status) > Some(sent_ms + 2500));
    assert_eq!(count(&rig, "port_losses"), 0);
}
