//! Both ends of a connection get a reset when an operator ends it, whichever way and in any chain.

use crate::cluster::until_whole;
use crate::rig::{CLIENT, NODES, Rig, Running, SERVER, TIMEOUT, can_use, form_or_join};
use nearstate_test_rig::wait::eventually;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

const NAT: &str = "[chain.nat]\naddresses = ['198.19.0.0/28']\n";
const FORWARD: &str =
    "static = [{ protocol = 'tcp', external = '198.19.1.1:80', inside = '10.0.0.7:7000' }]\n";
const PLAIN: &str = "198.19.0.80:80";
const HIDING: &str = "198.19.0.81:80";

/// The sockets of the client and of the server.
pub(crate) struct Connection(pub(crate) [TcpStream; 2]);

impl Connection {
    pub(crate) fn open(rig: &Rig, host: &str, to: &str, listener: &TcpListener) -> Self {
        let client = rig.inside(host, || TcpStream::connect_timeout(&to.parse().unwrap(), TIMEOUT));
        let connection = Self([client.unwrap(), listener.accept().unwrap().0]);
        connection.0.iter().for_each(|end| end.set_read_timeout(Some(TIMEOUT)).unwrap());
        connection.talk();
        connection
    }

    pub(crate) fn talk(&self) {
        let [client, server] = &self.0;
        for (mut from, mut to) in [(client, server), (server, client)] {
            from.write_all(b"?").unwrap();
            to.read_exact(&mut [0]).unwrap();
        }
    }

    /// The arguments of `nearstate end`.
    pub(crate) fn name(&self) -> String {
        format!("tcp {} {}", self.0[0].local_addr().unwrap(), self.0[0].peer_addr().unwrap())
    }

    /// The same, as the log of the server has them.
    fn name_at_server(&self) -> String {
        let [client, server] = [self.0[1].peer_addr(), self.0[1].local_addr()]
            .map(|end| end.map(|it| SocketAddr::new(it.ip().to_canonical(), it.port())).unwrap());
        format!("tcp {client} {server}")
    }

    pub(crate) fn until_reset(self) {
        for (at, mut end) in self.0.into_iter().enumerate() {
            let read = end.read(&mut [0]).map_err(|error| error.kind());
            assert_eq!(read, Err(ErrorKind::ConnectionReset), "end {at}: {end:?}");
        }
    }
}

struct Site {
    nodes: Vec<Running>,
    /// Those of the inside host and of the outside host.
    listeners: [TcpListener; 2],
    rig: Rig,
}

impl Site {
    fn start(nodes: usize, chain: &str) -> Self {
        let mut rig = Rig::new(nodes);
        rig.pipes = 2;
        let start = |node| {
            let command = rig.configure(node, "af-packet", &form_or_join(node, 1));
            rig.replace_chain(node, chain);
            rig.start(NODES, &command)
        };
        let nodes = (1..=nodes).map(start).collect();
        let listen = |host| rig.inside(host, || TcpListener::bind("[::]:7000").unwrap());
        Self { nodes, listeners: [CLIENT, SERVER].map(listen), rig }
    }

    fn outbound(&self, to: &str) -> Connection {
        Connection::open(&self.rig, CLIENT, to, &self.listeners[1])
    }

    fn to_inside(&self, host: &str, to: &str) -> Connection {
        Connection::open(&self.rig, host, to, &self.listeners[0])
    }

    fn run(&self, words: &str) -> String {
        self.rig.ask(words)
    }

    fn end(&self, connection: Connection) {
        self.run(&format!("end {}", connection.name()));
        connection.until_reset();
    }

    fn end_from_server(&self, connection: Connection) {
        self.run(&format!("end {}", connection.name_at_server()));
        connection.until_reset();
    }

    fn apply(&self, chain: &str, flags: &str) {
        std::fs::write(self.rig.directory.path().join("new"), chain).unwrap();
        self.run(&format!("config apply new {flags}"));
    }
}

fn service(address: &str, keys: &str) -> String {
    format!(
        "[[chain.load_balancer.service]]\nprotocol = 'tcp'\naddress = '{address}'\n\
         backends = [{{ endpoint = '10.0.0.7:7000' }}]\n{keys}\n"
    )
}

fn services() -> [String; 2] {
    [service(PLAIN, ""), service(HIDING, "source_nat = '10.0.0.1'")]
}

#[test]
fn idle_connections_through_a_nat_are_reset_also_after_a_kill() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let chain = |rules: &str| {
        format!(
            "[chain]\nfunctions = ['firewall', 'ips', 'nat', 'nat64']\n\
             ips.rules = ['drop tcp any any -> any any (content:\"never\"; sid:1;)']\n\
             nat64 = {{ prefix = '2001:db8:64::/96', addresses = ['198.19.2.1'] }}\n\
             firewall = {{ rules = [{rules}], tcp_window = {{}} }}\n{NAT}{FORWARD}"
        )
    };
    let mut site = Site::start(3, &chain("'allow in tcp port 7000'"));
    until_whole(&site.rig);
    let targets = ["192.0.2.9:7000", "[2001:db8:2::9]:7000", "[2001:db8:64::c000:209]:7000"];
    let [single, of_host] = [(); 2].map(|()| targets.map(|to| site.outbound(to)));
    let [revoked, hairpin] = [SERVER, CLIENT].map(|host| site.to_inside(host, "198.19.1.1:80"));
    single.into_iter().chain([hairpin]).for_each(|connection| site.end(connection));
    site.apply(&chain(""), "--and-open-flows");
    revoked.until_reset();
    site.rig.steer(&[1, 2]);
    site.nodes.pop();
    of_host.iter().for_each(Connection::talk);
    for host in ["10.0.0.7", "2001:db8:1::7"] {
        site.run(&format!("end --host {host}"));
    }
    of_host.into_iter().for_each(Connection::until_reset);
}

#[test]
fn connections_end_by_their_external_names_and_with_their_forward() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let [web, other, third] = ["198.19.1.1:80", "198.19.1.1:8080", "198.19.1.2:80"];
    let chain = |forwards: &[&str]| {
        let row =
            |it| format!("{{ protocol = 'tcp', external = '{it}', inside = '10.0.0.7:7000' }},");
        format!(
            "[chain]\nfunctions = ['firewall', 'nat']\nfirewall.rules = ['allow in tcp']\n\
             nat = {{ addresses = ['198.19.0.1'], static = [{}] }}\n",
            String::from_iter(forwards.iter().map(row))
        )
    };
    let site = Site::start(1, &chain(&[web]));
    let outbound = site.outbound("192.0.2.9:7000");
    let [named, of_host] = [(); 2].map(|()| site.to_inside(SERVER, web));
    site.end(named);
    site.run("end --host 198.19.0.1");
    outbound.until_reset();
    of_host.talk();
    site.run("end --host 198.19.1.1");
    of_host.until_reset();

    let staying = site.to_inside(SERVER, web);
    site.apply(&chain(&[web, other, third]), "");
    let [named, removed] = [other, third].map(|to| site.to_inside(SERVER, to));
    site.end(named);
    site.end_from_server(site.to_inside(CLIENT, other));
    site.apply(&chain(&[web]), "");
    removed.until_reset();
    staying.talk();
    let hairpin = site.to_inside(CLIENT, web);
    site.apply(&chain(&[other]), "");
    let new = site.to_inside(SERVER, other);
    [staying, hairpin].into_iter().for_each(Connection::until_reset);
    new.talk();

    // The entries of these connections lie in all shards, which end them one after the other.
    site.apply(&chain(&[web, other]), "");
    let hairpins = [(); 16].map(|()| site.to_inside(CLIENT, other));
    site.run("end --host 198.19.1.1");
    hairpins.into_iter().for_each(Connection::until_reset);
}

#[test]
fn hosts_that_ignore_the_first_probe_are_reset_by_the_second() {
    if !can_use(&["sysctl", "nft"]) {
        return;
    }
    let site = Site::start(1, &format!("[chain]\nfunctions = ['firewall', 'nat']\n{NAT}"));
    let connection = site.outbound("192.0.2.9:7000");
    let table = "table ip once { chain in { type filter hook input priority 0; \
                 tcp flags == ack tcp ackseq 0 \
                 limit rate 1/hour burst 1 packets counter drop; }; }\n";
    std::fs::write(site.rig.directory.path().join("table"), table).unwrap();
    let hosts = [CLIENT, SERVER];
    hosts.iter().for_each(|host| drop(site.rig.run(host, "nft -f table")));
    site.end(connection);
    for host in hosts {
        assert!(site.rig.run(host, "nft list table ip once").contains("counter packets 1 "));
    }
}

#[test]
fn a_nat_without_a_firewall_resets_both_ends_at_the_next_segment() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let site = Site::start(1, &format!("[chain]\nfunctions = ['nat']\n{NAT}"));
    let connection = site.outbound("192.0.2.9:7000");
    site.run("end --host 10.0.0.7");
    (&connection.0[0]).write_all(b"?").unwrap();
    connection.until_reset();
}

#[test]
fn connections_of_a_balancer_are_reset_by_end_and_with_their_service_or_backend() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let limit = "firewall.rules = ['allow in tcp']\nfirewall.limit = [{ name = 'few', \
                 match = 'in tcp', per = 'all', connections = 2 }]\n";
    for (functions, keys) in [("'load-balancer'", ""), ("'firewall', 'load-balancer'", limit)] {
        let chain = |services: &[String]| {
            format!("[chain]\nfunctions = [{functions}]\n{keys}{}", services.concat())
        };
        let site = Site::start(1, &chain(&services()));
        for (host, to) in [(SERVER, PLAIN), (SERVER, HIDING), (CLIENT, PLAIN), (CLIENT, HIDING)] {
            site.end(site.to_inside(host, to));
            site.end_from_server(site.to_inside(host, to));
        }
        let [staying, removed] = [PLAIN, HIDING].map(|to| site.to_inside(SERVER, to));
        site.apply(&chain(&services()[..1]), "");
        removed.until_reset();
        staying.talk();
        let of_inside = site.to_inside(CLIENT, PLAIN);
        site.apply(&chain(&services()[..1]).replace("10.0.0.7", "10.0.0.8"), "");
        [staying, of_inside].into_iter().for_each(Connection::until_reset);
        let _open = [(); 2].map(|()| site.to_inside(SERVER, PLAIN));
    }
}

#[test]
fn connections_from_one_port_to_two_services_end_one_by_one() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let chain = |addresses: &[&str]| {
        let services = addresses.iter().map(|it| service(it, "source_nat = '10.0.0.200'"));
        let head = "[chain]\nfunctions = ['firewall', 'load-balancer']\n\
                    firewall.rules = ['allow in tcp']\n";
        services.fold(head.to_owned(), |text, service| text + &service)
    };
    let third = "198.19.0.82:80";
    let site = Site::start(1, &chain(&[PLAIN, HIDING, third]));
    std::fs::write(
        site.rig.directory.path().join("range"),
        "net.ipv4.ip_local_port_range = 40000 40000",
    )
    .unwrap();
    site.rig.run(SERVER, "sysctl -qp range");
    let [first, second, last] = [PLAIN, HIDING, third].map(|to| site.to_inside(SERVER, to));
    site.end(second);
    site.apply(&chain(&[third]), "");
    first.until_reset();
    last.talk();
    site.apply(&chain(&[third]).replace("10.0.0.200", "10.0.0.201"), "");
    last.until_reset();
    let last = site.to_inside(SERVER, third);
    site.apply(&(chain(&[]) + &service(PLAIN, "")), "");
    last.until_reset();
}

#[test]
fn a_packet_without_a_route_gets_an_error_and_opens_no_flow() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let site = Site::start(1, &format!("[chain]\nfunctions = ['firewall', 'nat']\n{NAT}"));
    site.rig.edit(1, |text| text.replace("\"default via 192.0.2.9\", ", ""));
    eventually(|| match site.rig.try_ask("reload") {
        (true, _) => Ok(()),
        (false, said) => Err(said),
    });
    let refused = site.rig.inside(CLIENT, || TcpStream::connect("203.0.113.1:80"));
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::NetworkUnreachable);
    assert!(!site.run("store scan --shard 1").contains("10.0.0.7"));
    let _open = site.outbound("192.0.2.9:7000");
    assert!(site.run("store scan --shard 1").contains("10.0.0.7"));
}
