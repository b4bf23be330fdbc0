//! Upgrades a provider edge with two customers and a tenant with a NAT, between three BIRD routers.
//!
//! No router loses its session, and the reflector keeps every route with its label. A connection
//! between the customers and one through the NAT stay open. At every stage a customer announces a
//! further route, the operator adds a tenant, and the speaker is killed.

use crate::process::TIMEOUT;
use crate::release;
use crate::rig::{CLIENT, NODES, PROGRAM, Rig, Running, SERVER, can_use};
use crate::trunk::{connect, switch};
use nearstate_placement::system::settings::LEVEL;
use nearstate_test_rig::node_file;
use nearstate_test_rig::wait::WAIT;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};

const TARGET: &str = "--node 127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 --cluster network";
const EDGE: &str = "as = 65000\naddress = '10.255.0.1'\n[[peer]]\naddress = '192.0.2.9'\n\
                    as = 65000\nlocal = '192.0.2.2'\nfamilies = ['vpnv4']\n";
const BIRD: &str = "log stderr all; protocol device {}\n";
const SESSION: &str = "direct; debug { events }; connect delay time 1; connect retry time 1;";
/// The hosts of the customers. Number N, from 1, has VLAN 100 + N and the network 10.N.0.0/24.
const CUSTOMERS: [&str; 2] = ["red", "blue"];
/// The host of the tenant with a NAT, and its external address.
const TENANT: &str = "acme";
const EXTERNAL: &str = "198.19.7.1";
const TENANT_VLAN: u16 = 100;

/// Repeats a look until it succeeds. The error says what the last one has seen.
#[track_caller]
fn until<T, E: Debug>(mut look: impl FnMut() -> Result<T, E>) -> T {
    WAIT.every_ms(200).until_ok(|| look().map_err(|seen| format!("{seen:#?}")))
}

fn tenant_file(name: &str, vlan: u16, external: &str) -> String {
    format!(
        "name = '{name}'\n[quota]\nentries = 200\n[router.inside]\nvlan = {vlan}\n\
         addresses = ['10.0.0.1/24']\n[chain]\nfunctions = ['firewall', 'nat']\n\
         nat.addresses = ['{external}']\n"
    )
}

fn customer_file(number: usize) -> String {
    format!(
        "name = '{}'\n[router.inside]\nvlan = 10{number}\naddresses = ['10.{number}.0.1/24']\n\
         [vpn]\ndistinguisher = '65000:{number}'\ntargets = ['65000:1']\n\
         shared-targets = ['65000:1']\n[[peer]]\naddress = '10.{number}.0.2'\nas = 6510{number}\n\
         accept = ['all']\nannounce = ['all']\n",
        CUSTOMERS[number - 1]
    )
}

/// The router of a customer announces 172.(15 + N).K.0/24, for each K below `routes`.
fn customer_router(number: usize, routes: usize) -> String {
    let route = |at| format!("route 172.{}.{at}.0/24 blackhole; ", 15 + number);
    format!(
        "{BIRD}router id 10.{number}.0.2;\nprotocol static {{ ipv4; {} }}\n\
         protocol bgp edge {{ local as 6510{number}; neighbor 10.{number}.0.1 as 65000; {SESSION}\n\
         ipv4 {{ import all; export all; }}; }}\n",
        String::from_iter((0..routes).map(route))
    )
}

fn reflector() -> String {
    format!(
        "{BIRD}router id 192.0.2.9;\nvpn4 table vpn4s;\n\
         protocol bgp edge {{ local as 65000; neighbor 192.0.2.2 as 65000; {SESSION}\n\
         vpn4 mpls {{ import all; export none; gateway recursive; }}; }}\n"
    )
}

/// Both ends of a TCP connection.
struct Connection([TcpStream; 2]);

impl Connection {
    /// Connects one host to an address of another.
    fn open(rig: &Rig, from: &str, to: &str, address: &str) -> Self {
        let listener = rig.inside(to, || TcpListener::bind((address, 0)).unwrap());
        let server = listener.local_addr().unwrap();
        let client = until(|| rig.inside(from, || TcpStream::connect_timeout(&server, TIMEOUT)));
        Self([client, listener.accept().unwrap().0])
    }

    /// Sends a text in both directions.
    fn carry(&self, text: &str) {
        let [client, server] = &self.0;
        for (mut from, mut to) in [(client, server), (server, client)] {
            let mut arrived = vec![0; text.len()];
            from.write_all(text.as_bytes()).unwrap();
            to.set_read_timeout(Some(TIMEOUT)).unwrap();
            to.read_exact(&mut arrived).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(arrived, text.as_bytes());
        }
    }
}

/// The nodes, each with its program, and the network around them.
struct Provider {
    nodes: Vec<(Running, PathBuf)>,
    /// The switch and the routers.
    daemons: Vec<Running>,
    connections: Vec<Connection>,
    /// The number of routes that the first customer announces.
    routes: usize,
    /// The routes and labels that the reflector has had so far.
    reflected: BTreeSet<String>,
    durability: &'static str,
    rig: Rig,
}

/// Puts the hosts of the tenants into their VLANs, on the inside switch of three nodes.
fn wire(rig: &Rig) -> Vec<Running> {
    rig.switch(3);
    let hosts = [TENANT, CUSTOMERS[0], CUSTOMERS[1]];
    for (number, host) in hosts.iter().enumerate() {
        rig.add_host(host);
        connect(rig, host, host, "e", &format!("10.{number}.0.2"));
        rig.run(host, "ip link set lo up");
        rig.run(host, &format!("ip route add default via 10.{number}.0.1"));
    }
    // Only a route from BGP leads to this address.
    rig.run(CUSTOMERS[1], "ip addr add 172.17.0.1/32 dev lo");
    let daemons = switch(rig, &Vec::from_iter(hosts.into_iter().zip(TENANT_VLAN..)));
    rig.run(NODES, &format!("ip link set eth1 netns {}", rig.name(CLIENT)));
    rig.run(CLIENT, "ip link set eth1 up master lan");
    daemons
}

impl Provider {
    /// Sets everything up with the program of a release.
    fn start(released: &Path, durability: &'static str) -> Self {
        let rig = Rig::new(3);
        let mut provider = Self {
            nodes: Vec::new(),
            daemons: wire(&rig),
            connections: Vec::new(),
            routes: 1,
            reflected: BTreeSet::new(),
            durability,
            rig,
        };
        for at in 0..3 {
            provider.nodes.push((provider.start_node(at, released), released.to_owned()));
        }
        provider.until_whole();
        provider.apply(released, "edge", EDGE);
        provider.apply(released, "tenant", &tenant_file(TENANT, TENANT_VLAN, EXTERNAL));
        provider.start_router(SERVER, &reflector());
        for (number, host) in (1..).zip(CUSTOMERS) {
            provider.apply(released, "tenant", &customer_file(number));
            provider.start_router(host, &customer_router(number, 1));
        }
        provider.until_routes_agree();
        let between = Connection::open(&provider.rig, CUSTOMERS[0], CUSTOMERS[1], "172.17.0.1");
        let translated = Connection::open(&provider.rig, TENANT, SERVER, "192.0.2.9");
        assert_eq!(translated.0[1].peer_addr().unwrap().ip().to_string(), EXTERNAL);
        provider.connections = vec![between, translated];
        provider
    }

    fn file(&self, name: &str) -> PathBuf {
        self.rig.directory.path().join(name)
    }

    fn start_node(&self, at: usize, program: &Path) -> Running {
        let seeds = "seeds = ['127.0.0.1:7002', '127.0.0.1:7003']";
        let form = node_file::form(2).replace("shards", &format!("{seeds}, shards"));
        let start = if at == 0 { form } else { node_file::join("127.0.0.1:7001") };
        let start = format!("{start}\ndurability = '{}'", self.durability);
        let command = self.rig.configure(at + 1, "af-packet", &start);
        self.rig.start(NODES, &command.replace(PROGRAM, program.to_str().unwrap()))
    }

    fn start_router(&mut self, host: &str, config: &str) {
        std::fs::write(self.file(&format!("{host}.conf")), config).unwrap();
        let log = std::fs::File::create(self.file(&format!("{host}.log"))).unwrap();
        let mut bird = self.rig.command(host, &format!("bird -f -c {host}.conf -s {host}.ctl"));
        self.daemons
            .push(Running { child: bird.stderr(log).spawn().unwrap().into(), line: host.into() });
    }

    /// Applies the file of the edge or of a tenant, with the command of this program.
    fn apply(&self, program: &Path, kind: &str, text: &str) {
        std::fs::write(self.file("applied.toml"), text).unwrap();
        self.rig.run(NODES, &format!("{} {kind} apply applied.toml {TARGET}", program.display()));
    }

    /// Repeats a command until it succeeds with a wanted answer.
    #[track_caller]
    fn ask(&self, words: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let mut command = self.rig.command(NODES, &format!("{PROGRAM} {words} --json {TARGET}"));
        until(|| {
            let output = command.output().unwrap();
            let said = serde_json::from_slice(&output.stdout).ok();
            said.filter(|said| output.status.success() && is_wanted(said)).ok_or(output)
        })
    }

    /// Waits until the next node may restart, by the rule that `docs/changes.md` gives.
    fn until_whole(&self) {
        self.ask("status", |status| status["shards_short_of_replicas"] == json!([]));
    }

    /// Returns the routes that a router has from the edge, each with its label if it has one.
    fn routes_at(&self, host: &str) -> BTreeSet<String> {
        let words = format!("birdc -s {host}.ctl show route table all protocol edge all");
        let said = self.rig.attempt(host, &words).1;
        let mut routes: Vec<String> = Vec::new();
        for line in said.lines() {
            if let Some((prefix, _)) = line.split_once("/24 ").filter(|_| !line.starts_with('\t')) {
                routes.push(prefix.to_owned());
            } else if let Some(label) = line.strip_prefix("\tBGP.mpls_label_stack:") {
                routes.last_mut().unwrap().push_str(label);
            }
        }
        routes.into_iter().collect()
    }

    /// Waits until the reflector and the second customer have all routes. Checks that no route has
    /// lost its label, and no router its session.
    fn until_routes_agree(&mut self) {
        let has = |host: &str, wanted: usize| {
            let routes = self.routes_at(host);
            let learned = routes.iter().filter(|route| route.contains("172.")).count();
            if learned == wanted { Ok(routes) } else { Err((host.to_owned(), routes)) }
        };
        until(|| has(CUSTOMERS[0], 1));
        until(|| has(CUSTOMERS[1], self.routes));
        let reflected = until(|| has(SERVER, self.routes + 1));
        assert!(reflected.iter().all(|route| route.contains(" 1000")), "{reflected:#?}");
        assert!(reflected.is_superset(&self.reflected), "{reflected:#?} {:#?}", self.reflected);
        self.reflected = reflected;
        for host in [SERVER, CUSTOMERS[0], CUSTOMERS[1]] {
            let log = std::fs::read_to_string(self.file(&format!("{host}.log"))).unwrap();
            let sessions = ["established", "closed"].map(|it| format!("BGP session {it}"));
            assert_eq!(sessions.map(|line| log.matches(&line).count()), [1, 0], "{host}: {log}");
        }
    }

    /// Checks that the connections go on, and that the sessions carry a new route.
    fn check(&mut self, event: &str) {
        self.connections.iter().for_each(|connection| connection.carry(event));
        self.routes += 1;
        let host = CUSTOMERS[0];
        std::fs::write(self.file(&format!("{host}.conf")), customer_router(1, self.routes))
            .unwrap();
        self.rig.run(host, &format!("birdc -s {host}.ctl configure"));
        self.until_routes_agree();
        self.until_whole();
        println!("{}: {event}: {} routes", self.durability, self.reflected.len());
    }

    /// Adds a tenant, and waits until the cluster serves it beside the others.
    fn add_tenant(&self, stage: u16) {
        let name = format!("stage{stage}");
        let file = tenant_file(&name, 200 + stage, &format!("198.19.8.{}", 1 + stage));
        self.apply(Path::new(PROGRAM), "tenant", &file);
        self.ask(&format!("tenant show {name}"), |_| true);
    }

    /// Ends a node by a signal, and starts a program in its place.
    fn restart(&mut self, at: usize, signal: Signal, program: &Path) {
        let node = &mut self.nodes[at].0;
        kill_process(Pid::from_child(&node.child), signal).unwrap();
        assert_eq!(node.outcome(), signal == Signal::TERM);
        self.connections.iter().for_each(|connection| connection.carry("two nodes serve"));
        self.nodes[at] = (self.start_node(at, program), program.to_owned());
    }

    /// Hands the sessions to a node, and kills it.
    fn kill_as_speaker(&mut self, at: usize) {
        let name = format!("n{}", at + 1);
        self.rig.run(NODES, &format!("{PROGRAM} edge move {name} {TARGET}"));
        self.ask("edge sessions", |sessions| sessions["speaker"] == name);
        let program = self.nodes[at].1.clone();
        self.restart(at, Signal::KILL, &program);
        self.check(&format!("the speaker {name} is killed"));
    }

    fn confirm(&self) -> bool {
        self.rig.attempt(NODES, &format!("{PROGRAM} upgrade confirm {TARGET}")).0
    }
}

/// Upgrades from a release that knows the levels up to this one.
fn upgrade(commit: &str, level: u32, durability: &'static str) {
    if !can_use(&["bird", "birdc", "ovs-vswitchd", "ethtool"]) {
        return;
    }
    let Some(released) = release::program(commit) else { return };
    let mut provider = Provider::start(&released, durability);
    provider.check("the released program");
    for at in 0..3 {
        assert!(level == LEVEL || !provider.confirm(), "a node still runs the release");
        provider.restart(at, Signal::TERM, Path::new(PROGRAM));
        provider.check(&format!("n{} is upgraded", at + 1));
        provider.add_tenant(at as u16);
        // First a node of this build dies as the speaker, and then one of the release.
        provider.kill_as_speaker([0, 2, 1][at]);
    }
    assert!(provider.confirm(), "all nodes are upgraded");
    provider.ask("upgrade status", |status| status["level"] == LEVEL);
    provider.check("the upgrade is confirmed");
    provider.add_tenant(3);
    provider.kill_as_speaker(0);
}

#[test]
#[ignore = "long: .ci/long upgrades"]
fn an_edge_of_dd67f521_in_memory_keeps_its_sessions_routes_and_tenants() {
    upgrade("dd67f521", 2, "memory");
}

#[test]
#[ignore = "long: .ci/long upgrades"]
fn a_durable_edge_of_dd67f521_keeps_its_sessions_routes_and_tenants() {
    upgrade("dd67f521", 2, "disk");
}
