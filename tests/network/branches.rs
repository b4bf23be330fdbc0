//! The example of a gateway with NAT, balancer, source NAT and a range of forwarded ports.

use crate::cluster::{until, until_whole};
use crate::gateway;
use crate::ports::counters;
use crate::rig::{CLIENT, NODES, PROGRAM, Rig, Running, SERVER, TARGET, can_use, form_or_join};
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

const EXAMPLE: &str = include_str!("../../examples/gateway-balancer.toml");
const TIMEOUT: Duration = Duration::from_secs(30);
const WEB: &str = "198.19.0.1:80";
const WITH_SOURCE_NAT: &str = "198.19.0.2:8000";

/// Returns the chain of the example, with the addresses that the rig routes.
fn example() -> String {
    EXAMPLE[EXAMPLE.find("[chain]").unwrap()..].replace("198.51.100.", "198.19.0.")
}

/// The hosts of the example, with a TCP server on each side.
struct Site {
    nodes: Vec<Running>,
    backends: TcpListener,
    internet: TcpListener,
    rig: Rig,
}

impl Site {
    fn new(nodes: usize, chain: &str) -> Option<Self> {
        let rig = can_use(&["sysctl", "python3", "ping", "ethtool"]).then(|| Rig::new(nodes))?;
        for host in [11, 12, 21, 30] {
            rig.run(CLIENT, &format!("ip addr add 10.0.0.{host}/32 dev lo"));
        }
        // This backend has no route beyond its own network.
        rig.run(CLIENT, "ip rule add from 10.0.0.21 to 192.0.2.0/24 unreachable");
        let start = |node| {
            let command = rig.configure(node, "af-packet", &form_or_join(node, 3));
            rig.replace_chain(node, chain);
            rig.start(NODES, &command)
        };
        let nodes = (1..=nodes).map(start).collect();
        let listen = |host| rig.inside(host, || TcpListener::bind("0.0.0.0:8080").unwrap());
        Some(Self { nodes, backends: listen(CLIENT), internet: listen(SERVER), rig })
    }

    fn connect(&self, host: &str, to: &str) -> Connection {
        let connect = || TcpStream::connect_timeout(&to.parse().unwrap(), TIMEOUT).expect(to);
        let client = self.rig.inside(host, connect);
        let listener = if to.starts_with("192.") { &self.internet } else { &self.backends };
        let (server, seen) = listener.accept().unwrap();
        Connection { client, server, seen }
    }

    fn socket(&self, host: &str, address: &str) -> UdpSocket {
        let socket = self.rig.inside(host, || UdpSocket::bind(address).unwrap());
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket
    }

    fn command(&self, words: &str) -> String {
        self.rig.ask(words)
    }

    fn apply(&self, chain: &str) -> String {
        std::fs::write(self.rig.directory.path().join("new.toml"), chain).unwrap();
        self.command("config apply new.toml")
    }

    /// Waits until the first packet of a flow from outside would reach this inside endpoint.
    fn until_served(&self, protocol: &str, external: &str, inside: &str) {
        let explain = format!("explain {protocol} 192.0.2.9:9 {external} --side outside");
        let explain = format!("{PROGRAM} {explain} {TARGET}");
        until(&self.rig, |_| self.rig.attempt(NODES, &explain).1.contains(inside));
    }
}

struct Connection {
    client: TcpStream,
    server: TcpStream,
    /// The client as the server sees it.
    seen: SocketAddr,
}

impl Connection {
    /// Sends data in both directions. The smaller MTU outside makes the sender need an ICMP error.
    fn talk(&self) {
        let data: Vec<u8> = (0..20_000_u32).map(|at| (at * at) as u8).collect();
        for (mut from, mut to) in [(&self.client, &self.server), (&self.server, &self.client)] {
            from.write_all(&data).unwrap();
            let mut got = vec![0; data.len()];
            to.set_read_timeout(Some(TIMEOUT)).unwrap();
            to.read_exact(&mut got).unwrap();
            assert!(got == data, "{}", self.seen);
        }
    }
}

/// Sends a datagram and its answer. Returns the client as the server sees it.
fn exchange(client: &UdpSocket, to: &str, server: &UdpSocket, bytes: usize) -> SocketAddr {
    let mut buffer = vec![7; bytes];
    client.connect(to).unwrap();
    client.send(&buffer).unwrap();
    let (length, seen) = server.recv_from(&mut buffer).expect(to);
    server.send_to(&buffer[..length], seen).unwrap();
    assert_eq!(client.recv(&mut buffer).expect(to), bytes);
    seen
}

#[test]
fn connections_of_both_branches_survive_the_death_of_a_node() {
    let Some(mut site) = Site::new(3, &example()) else { return };
    until_whole(&site.rig);
    let mut open = Vec::new();
    for (host, to, seen, count) in [
        (SERVER, WEB, "192.0.2.9:", 24),
        (SERVER, WITH_SOURCE_NAT, "10.0.0.1:", 6),
        (CLIENT, WEB, "198.19.0.1:", 3),
        (CLIENT, WITH_SOURCE_NAT, "10.0.0.1:", 3),
        (CLIENT, "192.0.2.9:8080", "198.19.0.", 3),
    ] {
        for connection in (0..count).map(|_| site.connect(host, to)) {
            assert!(connection.seen.to_string().starts_with(seen), "{to}: {}", connection.seen);
            open.push(connection);
        }
    }
    let servers: BTreeSet<_> = open.iter().map(|it| it.server.local_addr().unwrap()).collect();
    assert_eq!(servers.len(), 4, "{servers:?}");
    open.iter().for_each(Connection::talk);
    site.nodes.pop();
    site.rig.steer(&[1, 2]);
    open.iter().for_each(Connection::talk);
}

#[test]
fn source_nat_serves_fragments_errors_the_kernel_path_and_operators() {
    let Some(site) = Site::new(1, &example()) else { return };
    for link in ["in1", "out1"] {
        // The hosts then verify the checksums of forwarded packets.
        site.rig.run(NODES, &format!("ethtool -K {link} tx off"));
    }
    let connection = site.connect(SERVER, WITH_SOURCE_NAT);
    until(&site.rig, |_| {
        (0..20).for_each(|_| connection.talk());
        counters(&site.rig)["kernel_packets"].as_u64() > Some(200) || !nearstate_test_needs::tcx()
    });
    let client = connection.client.local_addr().unwrap();
    let seen = connection.seen;
    for ends in [format!("{client} {WITH_SOURCE_NAT}"), format!("{seen} 10.0.0.21:8080")] {
        let said = site.command(&format!("explain tcp {ends}"));
        assert!(said.contains(&format!("sees client {client} as {seen}")), "{said}");
        assert!(said.contains("it is established") && !said.contains("dropped"), "{said}");
    }
    let flows = site.command("watch flows --once --json");
    assert!(flows.contains(&seen.to_string()) && flows.contains(WITH_SOURCE_NAT), "{flows}");

    let client = site.socket(SERVER, "192.0.2.9:0");
    let backend = site.socket(CLIENT, "10.0.0.21:5300");
    exchange(&client, "198.19.0.2:53", &backend, 4000);
    drop(backend);
    // A child that another test has just forked keeps the socket open for a moment.
    client.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    until(&site.rig, |_| {
        let answer = client.send(b"closed").and_then(|_| client.recv(&mut [0]));
        answer.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    });

    // The address still belongs to the router.
    site.rig.run(CLIENT, "ping -n -c 1 -W 5 10.0.0.1");
    drop((site.backends, connection));
    gateway::is_called(&site.rig, &gateway::offer(&site.rig));
}

#[test]
fn a_running_nat_gets_a_balancer_and_ranges_of_ports() {
    let whole = example().replace("10.0.0.21:5300", "10.0.0.11:5300");
    let (nat, _) = whole.split_once("[[chain.nat.static]]").unwrap();
    let Some(site) = Site::new(1, &nat.replace(", \"load-balancer\"", "")) else { return };
    let early = site.connect(CLIENT, "192.0.2.9:8080");
    let backend = site.socket(CLIENT, "10.0.0.11:5300");
    let remote = site.socket(SERVER, "192.0.2.9:123");
    let mapped = exchange(&backend, "192.0.2.9:123", &remote, 100);

    // The range ends at the port of that mapping, so it must wait for the mapping's end.
    let range = format!("{}:{}-{}", mapped.ip(), mapped.port() - 99, mapped.port());
    let said = site.apply(&whole.replace("198.19.0.3:5000-5099", &range));
    assert!(said.contains("load-balancer: added"), "{said}");
    site.until_served("tcp", WITH_SOURCE_NAT, "10.0.0.21:8080");
    for connection in [early, site.connect(SERVER, WEB), site.connect(SERVER, WITH_SOURCE_NAT)] {
        connection.talk();
    }
    assert_eq!(exchange(&backend, "192.0.2.9:123", &remote, 100), mapped);
    assert!(site.command("nat pools --json").contains(&range));

    site.command("end udp 10.0.0.11:5300");
    for step in [0, 50, 99] {
        let inside = format!("10.0.0.30:{}", 6099 - step);
        let external = format!("{}:{}", mapped.ip(), mapped.port() - step);
        // The ports lie in several blocks, and each block's slot takes the range by itself.
        site.until_served("udp", &external, &inside);
        exchange(&remote, &external, &site.socket(CLIENT, &inside), 100);
    }
}
