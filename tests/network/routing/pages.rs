//! The manual's pages on one switch, on leaf and spine, and on two providers.

use super::fabric::Fabric;
use crate::rig::{CLIENT, NODES, PROGRAM, SERVER, TIMEOUT, WAIT, can_use};
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};

const ALL: [&str; 3] = ["n1", "n2", "n3"];
const AS_CLIENT: &str = "ip addr add 10.0.0.7/24 dev eth0; ip route add default via 10.0.0.1";
const METRICS: &str = "127.0.0.1:9001";
const AS_SERVER: &str = "ip addr add 203.0.113.7 dev lo";

fn blocks(page: &'static str, language: &str) -> Vec<&'static str> {
    page.split(&format!("```{language}\n"))
        .skip(1)
        .map(|it| it.split_once("```").unwrap().0)
        .collect()
}

impl Fabric {
    fn until_reached(&self, address: &str) {
        self.until(CLIENT, &format!("ping -nc1 -W1 {address}"), " time=", 1);
    }

    /// Returns both ends of a connection to a host.
    fn connect(&self, from: &str, to: &str, address: &str) -> [TcpStream; 2] {
        let listener = self.rig.inside(to, || TcpListener::bind("0.0.0.0:443")).unwrap();
        let address = format!("{address}:443").parse().unwrap();
        let client = self.rig.inside(from, || TcpStream::connect_timeout(&address, TIMEOUT));
        [client.unwrap(), listener.accept().unwrap().0]
    }
}

fn talk([client, server]: &[TcpStream; 2]) {
    for (mut from, mut to) in [(client, server), (server, client)].repeat(20) {
        to.set_read_timeout(Some(TIMEOUT)).unwrap();
        from.write_all(b"x").unwrap();
        to.read_exact(&mut [0]).unwrap();
    }
}

/// Returns the nodes that the switch outside has had the shared address at, in their order.
fn holders(fabric: &Fabric) -> Vec<String> {
    let log = fabric.rig.run(NODES, "cat fdb");
    let known = fabric.rig.run(SERVER, "ip neigh show 192.0.2.10");
    let line = format!("{} dev ", known.split(' ').nth(4).unwrap());
    let mut all =
        Vec::from_iter(log.lines().filter_map(|it| Some(it.strip_prefix(&line)?[..2].to_owned())));
    all.dedup();
    all
}

#[test]
fn one_switch_sees_one_move_for_each_failover_also_if_backups_forward() {
    const PAGE: &str = include_str!("../../../docs/one-switch.md");
    if !can_use(&["bridge", "ping", "sysctl"]) {
        return;
    }
    let mut fabric = Fabric::new(3);
    for (node, port) in ALL.into_iter().flat_map(|it| [(it, "eth1"), (it, "eth2")]) {
        fabric.cable(node, port, NODES, &format!("{node}-{port}"));
    }
    fabric.sh(NODES, blocks(PAGE, "sh")[0]);
    fabric.plug(CLIENT, "eth0", "inside");
    fabric.plug(SERVER, "eth0", "outside");
    fabric.sh(CLIENT, AS_CLIENT);
    fabric.sh(SERVER, &format!("{AS_SERVER}; ip addr add 192.0.2.1/24 dev eth0"));
    fabric.spawn("monitor", NODES, "exec stdbuf -oL bridge monitor fdb >fdb");
    fabric.rig.pipes = 2;
    // A busy host must cause no failover.
    fabric.start(&format!("{}[router]\npoll-ms = 300", blocks(PAGE, "toml")[0]));
    fabric.until_said("neighbours", "candidate", 0);
    fabric.until_said("bgp", "has no BGP peers", 3);
    let kept = fabric.connect(CLIENT, SERVER, "203.0.113.7");
    let before = holders(&fabric);
    let first = before.last().unwrap();

    // Each node in turn gets the client's frames, as with ECMP, and forwards them in the kernel.
    let known = fabric.rig.run(CLIENT, "ip neigh show 10.0.0.1");
    let gateway = known.split(' ').nth(4).unwrap();
    for node in ALL {
        let entry = format!("{gateway} dev {node}-eth1 master");
        fabric.sh(NODES, &format!("bridge fdb replace {entry} static sticky"));
        fabric.sh(SERVER, "ip neigh flush dev eth0");
        talk(&kept);
        fabric.sh(NODES, &format!("bridge fdb del {entry}"));
    }
    assert_eq!(holders(&fabric), before);

    let after_moves = |fabric: &Fabric, moves| {
        let all = WAIT
            .every_ms(50)
            .until_answer(|| holders(fabric), |it| it.len() >= before.len() + moves);
        talk(&kept);
        assert_eq!(holders(fabric).len(), before.len() + moves);
        all.last().unwrap().clone()
    };
    fabric.sh(NODES, &format!("ip link set {first}-eth1 down"));
    after_moves(&fabric, 1);
    fabric.sh(NODES, &format!("ip link set {first}-eth1 up"));
    fabric.until_said(&format!("neighbours --only {first}"), "backup", 2);
    let second = after_moves(&fabric, 1);
    // The port keeps its carrier.
    fabric.sh(NODES, &format!("ip link set {second}-eth1 nomaster"));
    after_moves(&fabric, 2);
    fabric.until_said("status --json", "\"ports_blocked\": 1", 1);
    fabric.sh(NODES, &format!("ip link set {second}-eth1 master inside"));
    fabric.until_said("status", "passes no frames", 0);
    let third = after_moves(&fabric, 2);
    fabric.ask(&format!("drain {third} --withdraw"));
    fabric.running.remove(&after_moves(&fabric, 3));
    assert_ne!(after_moves(&fabric, 4), third);
}

#[test]
fn a_node_that_starts_behind_a_blocked_port_is_reported_and_gets_no_traffic() {
    const PAGE: &str = include_str!("../../../docs/one-switch.md");
    if !can_use(&["bridge", "ping", "sysctl"]) {
        return;
    }
    let mut fabric = Fabric::new(4);
    for node in ["n1", "n2", "n3", "n4"] {
        for port in ["eth1", "eth2"] {
            fabric.cable(node, port, NODES, &format!("{node}-{port}"));
        }
    }
    fabric.sh(NODES, blocks(PAGE, "sh")[0]);
    // The page's script connects only three nodes.
    fabric.sh(NODES, "ip link set n4-eth2 master outside");
    fabric.plug(SERVER, "eth0", "outside");
    fabric.sh(SERVER, "ip addr add 192.0.2.1/24 dev eth0");
    // No host is inside, as in the untagged VLAN of a trunk.
    let tables = blocks(PAGE, "toml")[0];
    fabric.start(&format!("metrics = '{METRICS}'\n{tables}[router]\npoll-ms = 300"));
    fabric.until_said("status", "passes no frames", 1);
    let is_active_outside = |fabric: &Fabric, node: &str| {
        let said = fabric.ask(&format!("neighbours --only {node}"));
        said.lines().any(|it| it.contains("outside") && it.contains("active"))
    };
    WAIT.until("n4 yields", || !is_active_outside(&fabric, "n4"));

    // The last healthy node hears nothing inside either, but must not yield to n4.
    fabric.sh(NODES, "ip link set n2-eth1 down; ip link set n3-eth1 down");
    fabric.until_said("status", "do not reach each other on inside", 1);
    fabric.until_said("status --json", "\"ports_blocked\": 1", 0);
    assert!(is_active_outside(&fabric, "n1") && !is_active_outside(&fabric, "n4"));
    let ready = |node, option: &str| {
        fabric.rig.attempt(node, &format!("{PROGRAM} ready --metrics {METRICS} {option}")).1
    };
    assert!(ready("n1", "--to-stop").contains("lacks a link, such as `inside`"));

    fabric.plug(CLIENT, "eth0", "inside");
    fabric.sh(CLIENT, AS_CLIENT);
    fabric.until_reached("192.0.2.1");
    fabric.until_said("status", "passes no frames", 1);
    assert!(ready("n1", "--to-stop").contains("lacks a link, such as `inside`"));
    assert!(!ready("n4", "--to-stop").contains("lacks a link"));
    assert!(ready("n4", "").contains("passes no frames"));

    fabric.sh(NODES, "ip link set n4-eth1 master inside");
    fabric.until_said("status", "passes no frames", 0);
}

#[test]
fn a_healthy_node_keeps_its_traffic_beside_backups_that_only_receive() {
    const PAGE: &str = include_str!("../../../docs/one-switch.md");
    if !can_use(&["bridge", "sysctl"]) {
        return;
    }
    let mut fabric = Fabric::new(3);
    for (node, port) in ALL.into_iter().flat_map(|it| [(it, "eth1"), (it, "eth2")]) {
        fabric.cable(node, port, NODES, &format!("{node}-{port}"));
    }
    fabric.sh(NODES, blocks(PAGE, "sh")[0]);
    let tables = blocks(PAGE, "toml")[0];
    fabric.start(&format!("metrics = '{METRICS}'\n{tables}[router]\npoll-ms = 300"));
    fabric.until_said("neighbours", "candidate", 0);
    let is_active = |node: &&str| {
        let said = fabric.ask(&format!("neighbours --only {node}"));
        said.lines().any(|it| it.contains("inside") && it.contains("active"))
    };
    let active = ALL.into_iter().find(is_active).unwrap();
    // A locked port of a bridge passes no frame from an unknown address.
    for node in ALL.into_iter().filter(|it| *it != active) {
        let port = format!("dev {node}-eth1");
        fabric.sh(NODES, &format!("bridge link set {port} learning off locked on"));
        fabric.sh(NODES, &format!("ip link set {port} type bridge_slave fdb_flush"));
    }
    fabric.until_said("status", "do not reach each other on inside", 1);
    let to_stop = format!("{PROGRAM} ready --to-stop --metrics {METRICS}");
    fabric.until(active, &to_stop, "lacks a link, such as `inside`", 1);
    fabric.until_said("status --json", "\"ports_blocked\": 1", 0);
}

#[test]
fn leaves_use_the_nodes_over_unnumbered_and_point_to_point_links() {
    const PAGE: &str = include_str!("../../../docs/leaf-and-spine.md");
    if !can_use(&["vtysh", "bird", "ping", "sysctl"]) {
        return;
    }
    let mut fabric = Fabric::new(3);
    ["leaf", "border"].into_iter().for_each(|it| fabric.host(it));
    for (node, number) in ALL.into_iter().zip(1..) {
        fabric.cable(node, "eth1", "leaf", &format!("swp{number}"));
        fabric.cable(node, "eth2", "border", &format!("swp{number}"));
        fabric.sh("border", &format!("ip addr add 192.0.2.{number}0/31 dev swp{number}"));
    }
    fabric.cable(CLIENT, "eth0", "leaf", "hosts");
    fabric.cable(SERVER, "eth0", "border", "spine");
    fabric.sh(CLIENT, AS_CLIENT);
    fabric.sh("leaf", "ip addr add 10.0.0.1/24 dev hosts");
    fabric.sh("border", "ip addr add 10.255.0.8/31 dev spine; ip route add default via 10.255.0.9");
    fabric.sh(SERVER, "ip addr add 10.255.0.9/31 dev eth0; ip route add default via 10.255.0.8");
    fabric.sh(SERVER, AS_SERVER);
    fabric.frr("leaf", blocks(PAGE, "text")[0]);
    fabric.frr("border", blocks(PAGE, "text")[1]);
    let tables = blocks(PAGE, "toml");
    fabric.start(tables[0]);
    let until_hops = |fabric: &Fabric, inside, outside| {
        fabric.until("leaf", "ip route show default", "via inet6 fe80::", inside);
        fabric.until("border", "ip route show 198.51.100.0/28", "via 192.0.2.", outside);
    };
    until_hops(&fabric, 3, 3);
    let kept = fabric.connect(CLIENT, SERVER, "203.0.113.7");
    fabric.until(CLIENT, "ping -nc1 -W1 -t2 203.0.113.7", "From 192.0.2.", 1);

    fabric.ask("drain n3 --withdraw --no-wait");
    fabric.ask("bgp shut inside --only n2");
    until_hops(&fabric, 1, 1);
    talk(&kept);
    fabric.until_said("bgp unshut 192.0.2.10", "in force are [\"inside --only n2\"]", 1);
    fabric.until_said("bgp shut inside --only n9", "no running node \"n9\"", 1);
    fabric.ask("undrain n3");
    fabric.ask("bgp unshut inside");
    fabric.ask("bgp clear 192.0.2.10");
    fabric.until_said("bgp --json", "\"sessions-established\": 2", 2);
    until_hops(&fabric, 3, 3);

    // The far peer also announces its own address, which must not resolve through itself.
    let far = "router id 10.255.0.9; protocol static { ipv4;
        route 10.255.0.9/32 blackhole; route 203.0.113.0/24 blackhole; route 9.0.0.0/8 blackhole; }
        protocol bgp { local 10.255.0.9 as 65009; neighbor range 10.255.0.0/29 as 65001; multihop;
        ipv4 { import none; export all; }; }";
    fabric.bird(SERVER, far);
    let text = tables.concat().replace("\"pools\"", "'pools', \"10.255.0.${NUMBER}/32\"");
    fabric.configure(1, &text.replace("\"all\"", "'deny 9.0.0.0/8 path ^65009$', 'all'"));
    fabric.ask("reload");
    fabric.until_said("routes --only n1", "outside 10.255.0.9 up yes", 2);
    fabric.until_said("routes --refused", "the rule `deny 9.0.0.0/8 path ^65009$`", 1);
    for node in &ALL[1..] {
        fabric.ask(&format!("bgp shut outside --only {node}"));
    }
    until_hops(&fabric, 1, 1);
    talk(&kept);
}

#[test]
fn two_providers_share_the_hosts_and_a_dead_one_loses_its_mappings() {
    const PAGE: &str = include_str!("../../../docs/two-providers.md");
    if !can_use(&["ping", "sysctl"]) {
        return;
    }
    let mut fabric = Fabric::new(3);
    for (port, switch) in [("eth1", "inside"), ("eth2", "fibre"), ("eth3", "cable")] {
        ALL.into_iter().for_each(|node| fabric.plug(node, port, switch));
    }
    fabric.plug(CLIENT, "eth0", "inside");
    fabric.sh(CLIENT, AS_CLIENT);
    for (provider, script) in ["fibre", "cable"].into_iter().zip(blocks(PAGE, "sh")) {
        fabric.host(provider);
        fabric.plug(provider, "eth0", provider);
        fabric.sh(provider, &format!("{script}{AS_SERVER}"));
    }
    let tables = blocks(PAGE, "toml")[0];
    fabric.start(tables);
    fabric.until_reached("203.0.113.7");
    for (provider, address) in [("fibre", "198.51.100.8"), ("cable", "198.19.0.8")] {
        fabric.sh(provider, "ip route change $(ip route | grep /28) src 203.0.113.7");
        talk(&fabric.connect(provider, CLIENT, address));
    }

    fabric.sh(CLIENT, "for it in $(seq 100 149); do ip addr add 10.0.0.$it/24 dev eth0; done");
    let on_cable = |port: u16| {
        let send =
            |host| UdpSocket::bind(format!("10.0.0.{host}:{port}"))?.send_to(b"x", "203.0.113.7:9");
        let list = || {
            fabric.rig.inside(CLIENT, || (100..150).for_each(|it| drop(send(it))));
            Vec::from_iter(fabric.ask("nat mappings --limit 1000").split_whitespace()).join(" ")
        };
        let all = WAIT.until_answer(list, |it| it.matches(&format!(":{port} -> ")).count() == 50);
        all.matches(&format!(":{port} -> 198.19.")).count()
    };
    let share = on_cable(5000);
    assert!((8..=12).contains(&share), "{share}");
    fabric.write("chain", &format!("{}backup = true", &tables[tables.find("[chain]").unwrap()..]));
    fabric.sh(NODES, "sed 's/attachment = .cable/&s/' chain >typo");
    fabric.until_said("config diff typo", "no node has the attachment \"cables\"", 1);
    fabric.ask("config apply chain");
    assert_eq!(on_cable(5002), 0);

    // The gateway still answers ARP.
    let [mut cut, _far] = fabric.connect(CLIENT, "fibre", "203.0.113.7");
    fabric.sh("fibre", "ip addr del 203.0.113.7/32 dev lo");
    cut.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(cut.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    fabric.until_said("nat mappings --limit 1000", ":5000 -> 198.51.", 0);
    assert_eq!(on_cable(5000), 50);
    talk(&fabric.connect(CLIENT, "cable", "203.0.113.7"));
}
