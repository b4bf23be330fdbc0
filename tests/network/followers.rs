//! Under plain ECMP and without shared memory, followers serve known flows from their replicas.

use crate::cluster::{until, until_whole};
use crate::rig::{
    CLIENT, NODES, PROGRAM, Rig, Running, SERVER, TARGET, TIMEOUT, can_use, form_or_join,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};

/// Flows to this port have the shortest lifetime.
const DNS_SERVER: &str = "192.0.2.9:53";
/// With so many flows, each of two followers almost certainly gets some.
const FLOWS: usize = 24;
/// Packets of each flow in one round.
const ROUND: u64 = 10;

/// Three nodes with one flow shard, and one-way UDP flows through them.
struct Site {
    nodes: Vec<Running>,
    server: UdpSocket,
    clients: Vec<UdpSocket>,
    /// The external endpoint of each flow.
    mapped: Vec<SocketAddr>,
    /// Packets that each flow has sent after its first one.
    sent: std::cell::Cell<u64>,
    rig: Rig,
}

impl Site {
    fn new(has_kernel_path: bool) -> Self {
        let rig = Rig::new(3);
        let start = |node: usize| {
            let command = rig.configure(node, "af-packet", &form_or_join(node, 1));
            let keys = format!("shared-memory-reads = false\nkernel-path = {has_kernel_path}");
            rig.edit(node, |text| format!("{keys}\n{text}\n[chain.timeouts]\ndns_s = 10\n"));
            rig.start(NODES, &command)
        };
        let nodes = (1..=3).map(start).collect();
        until_whole(&rig);
        let server = rig.inside(SERVER, || UdpSocket::bind(DNS_SERVER).unwrap());
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (clients, mapped, sent) = Default::default();
        let mut site = Self { nodes, server, clients, mapped, sent, rig };
        site.clients = (0..FLOWS).map(|_| site.client()).collect();
        site.mapped = site.clients.iter().map(|client| site.pass(client)).collect();
        site
    }

    fn client(&self) -> UdpSocket {
        self.rig.inside(CLIENT, || UdpSocket::bind("10.0.0.7:0").unwrap())
    }

    /// Sends one datagram, and returns the source with which it arrives.
    fn pass(&self, client: &UdpSocket) -> SocketAddr {
        client.send_to(b"?", DNS_SERVER).unwrap();
        self.server.recv_from(&mut [0; 8]).unwrap().1
    }

    /// Sends packets of all flows, and checks that each has kept its mapping.
    fn round(&self) {
        for (client, mapped) in self.clients.iter().zip(&self.mapped) {
            (0..ROUND).for_each(|_| assert_eq!(self.pass(client), *mapped));
        }
        self.sent.set(self.sent.get() + ROUND);
    }

    fn text(&self, words: &str) -> String {
        let output = self.rig.command(NODES, &format!("{PROGRAM} {words} {TARGET}")).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.text(&format!("{words} --json"))).unwrap()
    }

    /// Returns the owner's copy of a flow's mapping, if it has one.
    fn entry(&self, client: &UdpSocket) -> Option<Value> {
        let mut report = self.json(&explain(client));
        let mut entries = report["entries"].as_array_mut().unwrap().drain(..);
        entries.find(|entry| entry["kind"] == "nat-out" && entry["ttl_s"].is_number())
    }

    /// Sends rounds through the followers until both have their lease and the counters of a round
    /// meet a condition. Returns the followers.
    fn until_round(&self, is_so: impl Fn(&dyn Fn(&str) -> u64) -> bool) -> Vec<usize> {
        let followers = std::cell::RefCell::new(Vec::new());
        until(&self.rig, |before| {
            let now: Vec<_> =
                (1..=3).filter(|it| replica(before, *it)["role"] != "owner").collect();
            self.rig.steer(&now);
            self.round();
            let after = self.json("status");
            let sum = |status: &Value, name: &str| -> u64 {
                now.iter().filter_map(|it| status["nodes"][it - 1]["counters"][name].as_u64()).sum()
            };
            followers.replace(now.clone());
            now.len() == 2
                && now.iter().all(|node| replica(&after, *node)["replica_lease"] == "held")
                && is_so(&|name| sum(&after, name).saturating_sub(sum(before, name)))
        });
        followers.take()
    }

    /// Checks that the flows outlive a younger one without packets, and that the owner counts them.
    fn assert_owner_learns_of_packets(&self) {
        let idle = self.client();
        self.pass(&idle);
        let version = self.entry(&self.clients[0]).unwrap()["version"].take();
        assert!(self.entry(&idle).is_some());
        until(&self.rig, |_| {
            self.round();
            self.entry(&idle).is_none()
        });
        let sent = self.sent.get();
        until(&self.rig, |_| {
            let entry = self.entry(&self.clients[0]).unwrap();
            assert_eq!(entry["version"], version, "{entry:#}");
            entry["packets"].as_u64() >= Some(sent)
        });
    }

    /// Checks that connections open, although their changes need each holder's acknowledgement.
    fn assert_connections_outlast(&self, fault: Signal) {
        // Commands ask n1, which is never the later follower.
        let victim = self.until_round(|_| true)[1];
        kill_process(Pid::from_child(&self.nodes[victim - 1].child), fault).unwrap();
        let others: Vec<_> = (1..=3).filter(|node| *node != victim).collect();
        self.rig.steer(&others);
        let listener = self.rig.inside(SERVER, || TcpListener::bind("192.0.2.9:0").unwrap());
        let to = listener.local_addr().unwrap();
        for _ in 0..10 {
            let client = self.rig.inside(CLIENT, || TcpStream::connect_timeout(&to, TIMEOUT));
            client.unwrap().write_all(b"hello").unwrap();
            let (mut accepted, mut got) = (listener.accept().unwrap().0, String::new());
            accepted.set_read_timeout(Some(TIMEOUT)).unwrap();
            accepted.read_to_string(&mut got).unwrap();
            assert_eq!(got, "hello");
        }
        self.round();
        let status = self.json("status");
        assert!(status["nodes"][victim - 1]["counters"].is_null(), "{status:#}");
        assert_eq!(status["replicas_present"], 2, "{status:#}");
    }

    /// Sends rounds until a command prints all these words.
    fn until_said(&self, command: &str, all: &[&str]) {
        until(&self.rig, |_| {
            self.round();
            let said = self.text(command).split_whitespace().collect::<Vec<_>>().join(" ");
            all.iter().all(|words| said.contains(words))
        });
    }
}

fn explain(client: &UdpSocket) -> String {
    format!("explain udp {} {DNS_SERVER}", client.local_addr().unwrap())
}

/// Returns a node's replica of the flow shard.
fn replica(status: &Value, node: usize) -> &Value {
    let shards = status["nodes"][node - 1]["shards"].as_array();
    shards.into_iter().flatten().find(|it| it["shard"] == 1).unwrap_or(&Value::Null)
}

#[test]
fn pipes_of_followers_serve_known_flows_and_a_paused_one_stops_no_new_flow() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let site = Site::new(false);
    let packets = FLOWS as u64 * ROUND;
    site.until_round(|rise| rise("replica_reads") >= packets && rise("access:remote_tcp") == 0);
    site.until_said("status", &["% at its replica", "replica lease held by n"]);
    site.until_said("watch top --once", &["% at its replica"]);
    let ways = ["serves it as the owner", "serves it from its own replica"];
    site.until_said(&explain(&site.clients[0]), &ways);
    site.until_said(&explain(&site.client()), &["only the owner can tell that a key is absent"]);
    site.assert_owner_learns_of_packets();
    site.assert_connections_outlast(Signal::STOP);
}

#[test]
fn kernels_of_followers_serve_known_flows_and_a_killed_one_stops_no_new_flow() {
    if !can_use(&["sysctl"]) || !nearstate_test_needs::tcx() {
        return;
    }
    let site = Site::new(true);
    let packets = FLOWS as u64 * ROUND;
    site.until_round(|rise| rise("kernel_packets") >= packets && rise("replica_reads") >= packets);
    site.until_said(&explain(&site.clients[0]), &["in the kernel under its replica lease"]);
    site.assert_owner_learns_of_packets();
    site.assert_connections_outlast(Signal::KILL);
}
