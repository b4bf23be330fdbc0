//! A node finds its next hops among Linux hosts: slow ones, many, proxies, and those that fail.

use crate::cluster;
use crate::rig::{CLIENT, NODES, Rig, Running, SERVER, WAIT, can_use};
use nearstate_test_rig::node_file;
use serde_json::{Value, json};

/// Receives this number of datagrams. Those of a sender's socket must arrive in their order.
const RECEIVE: &str = r"
import socket, sys
s = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
SO_RCVBUFFORCE = 33
s.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
s.settimeout(20)
s.bind(('::', 7000))
print('ready', flush=True)
numbers = [s.recv(65000)[0] for _ in range(int(sys.argv[1]))]
assert numbers == sorted(numbers), numbers
";
/// Sends some datagrams of a length to each address of a network.
const SEND: &str = r"
import ipaddress, socket, sys
network, count, length = ipaddress.ip_network(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
s = socket.socket(socket.AF_INET if network.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM)
for host in network:
    for number in range(count):
        s.sendto(bytes([number]) * length, (str(host), 7000))
";

/// Lets the server answer for the addresses of `lo` once it has ignored a request for this one.
const HESITATE: &str = r"
import pathlib, socket, sys
s = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x806))
print('ready', flush=True)
while s.recv(100)[24:28] != socket.inet_aton(sys.argv[1]):
    pass
pathlib.Path('/proc/sys/net/ipv4/conf/n1/arp_ignore').write_text('0')
";

const ROUTES: &str = r#""default via 192.0.2.9", "default via 2001:db8:2::9""#;

fn rig(pipes: usize) -> Option<Rig> {
    can_use(&["ping", "python3", "sysctl"]).then(|| {
        let mut rig = Rig::new(1);
        rig.pipes = pipes;
        for (name, text) in [("receive.py", RECEIVE), ("send.py", SEND), ("hesitate.py", HESITATE)]
        {
            std::fs::write(rig.directory.path().join(name), text).unwrap();
        }
        rig
    })
}

/// Starts a node with the usual configuration, in which some texts are replaced.
fn form(rig: &Rig, changes: &[(&str, &str)]) -> Running {
    let command = rig.configure(1, "auto", &node_file::form(1));
    rig.edit(1, |mut text| {
        for (from, to) in changes {
            assert!(text.contains(from), "the test replaces nothing: {from}");
            text = text.replace(from, to);
        }
        text
    });
    let log = std::fs::File::create(rig.directory.path().join("log")).unwrap();
    let mut node = rig.command(NODES, &command);
    node.env("NEARSTATE_LOG", "info").stdout(std::process::Stdio::piped()).stderr(log);
    Running::of(node.spawn().unwrap(), &command)
}

/// Waits until the status of the node fulfils a condition.
fn until(rig: &Rig, holds: impl Fn(&Value) -> bool) {
    cluster::until(rig, |status| holds(&status["nodes"][0]));
}

fn pings(rig: &Rig, targets: &[&str]) {
    for to in targets {
        rig.run(CLIENT, &format!("ping -n -c 1 -W 10 {to}"));
    }
}

#[test]
fn a_burst_to_many_unknown_neighbours_arrives() {
    let Some(rig) = rig(2) else { return };
    rig.run(SERVER, "ip route add local 100.64.4.0/22 dev lo");
    let add = |host| format!("addr add 2001:db8:2::1:{host:x}/128 dev n1 nodad\n");
    std::fs::write(rig.directory.path().join("hosts"), String::from_iter((0..256).map(add)))
        .unwrap();
    rig.run(SERVER, "ip -batch hosts");
    let _node = form(&rig, &[("\"192.0.2.2/24\"", "\"192.0.2.2/24\", \"100.64.8.1/10\"")]);
    // The client itself keeps only a few packets while it looks for its gateway.
    pings(&rig, &["10.0.0.1", "2001:db8:1::1"]);
    for (network, hosts) in [("100.64.4.0/22", 1024), ("2001:db8:2::1:0/120", 256)] {
        let mut server = rig.start(SERVER, &format!("python3 receive.py {hosts}"));
        rig.run(CLIENT, &format!("python3 send.py {network} 1 10"));
        assert!(server.outcome(), "{network}");
    }
}

/// The neighbour answers only a repeated request, long after the lease of the packets has ended.
#[test]
fn fragments_wait_for_a_slow_neighbour_in_their_order() {
    let Some(rig) = rig(1) else { return };
    let _node = form(&rig, &[("mtu = 1400", "")]);
    rig.run(SERVER, "sysctl -qw net.ipv4.conf.all.arp_ignore=0 net.ipv4.conf.n1.arp_ignore=1");
    rig.run(SERVER, "ip addr add 192.0.2.50/32 dev lo");
    let mut neighbour = rig.start(SERVER, "python3 hesitate.py 192.0.2.50");
    let mut server = rig.start(SERVER, "python3 receive.py 3");
    // The client's Linux reorders the packets that have waited for its gateway.
    pings(&rig, &["10.0.0.1"]);
    rig.run(CLIENT, "python3 send.py 192.0.2.50 3 30000");
    assert!(server.outcome() && neighbour.outcome());
}

/// Calico gives a container a single address, and a gateway that exists only by proxy ARP.
#[test]
fn a_gateway_outside_the_own_network_answers_by_proxy() {
    let Some(rig) = rig(2) else { return };
    for command in [
        "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.n1.proxy_arp=1",
        "sysctl -qw net.ipv4.neigh.n1.proxy_delay=0",
        "ip link add far type veth peer name farther",
        "ip link set far up",
        "ip route add 169.254.1.1 dev far",
        "ip addr add fe80::1/64 dev n1 nodad",
    ] {
        rig.run(SERVER, command);
    }
    let routes = r#""default via 169.254.1.1", "default via fe80::1""#;
    let _node = form(&rig, &[(ROUTES, routes), ("2.2/24", "2.2/32"), ("2::2/64", "2::2/128")]);
    pings(&rig, &["192.0.2.9", "2001:db8:2::9"]);
}

#[test]
fn a_link_that_delivers_one_ethernet_address_works() {
    let mac = "mac = \"02:00:00:00:07:07\"";
    for (pipes, keys) in [(2, mac.to_owned()), (1, format!("{mac}\nnode-{mac}"))] {
        let Some(rig) = rig(pipes) else { return };
        rig.run(NODES, "ip link add one link out1 address 02:00:00:00:07:07 type macvlan");
        rig.run(NODES, "ip link set one up");
        let _node = form(&rig, &[("\"out1\"", "\"one\""), ("mtu = 1400", &keys)]);
        pings(&rig, &["192.0.2.9", "2001:db8:2::9"]);
    }
}

#[test]
fn a_static_neighbour_and_a_network_in_the_reserved_block_work() {
    let Some(rig) = rig(1) else { return };
    rig.run(CLIENT, "ip addr add 240.0.0.5/32 dev lo");
    rig.run(CLIENT, "ip link set n1 address 02:00:00:00:00:07");
    let inside = "[router.inside]\nroutes = [\"240.0.0.0/16 via 10.9.9.9 onlink\"]\n\
                  neighbours = [\"10.9.9.9 at 02:00:00:00:00:07\"]";
    let _node = form(&rig, &[("[router.inside]", inside), ("10.0.0.0/24", "240.0.0.0/16")]);
    pings(&rig, &["-I 240.0.0.5 192.0.2.9"]);
}

#[test]
fn a_silent_gateway_is_passed_over_and_reported_until_it_answers() {
    let Some(rig) = rig(2) else { return };
    rig.run(SERVER, "ip addr add 203.0.113.7/32 dev lo");
    let _node = form(&rig, &[(ROUTES, &format!("\"default via 192.0.2.3\", {ROUTES}"))]);
    pings(&rig, &["203.0.113.7"]);
    let silent = json!([{ "side": "outside", "address": "192.0.2.3" }]);
    until(&rig, |node| node["silent_next_hops"] == silent);
    let said = rig.ask("status");
    assert!(said.contains("no answer from next hop 192.0.2.3 (outside)"), "{said}");
    let said = rig.try_ask("explain udp 10.0.0.7:9 203.0.113.7:9").1;
    assert!(said.contains("the gateway 192.0.2.3 does not answer"), "{said}");
    rig.run(SERVER, "ip addr add 192.0.2.3/32 dev n1");
    let logged = |words: &str| {
        let log = std::fs::read_to_string(rig.directory.path().join("log")).unwrap();
        log.lines().filter(|line| line.contains(words) && line.contains("192.0.2.3")).count()
    };
    until(&rig, |node| node["silent_next_hops"] == json!([]) && logged("answers again") == 1);
    assert_eq!(logged("does not answer"), 1);
}

#[test]
fn the_status_names_a_node_that_drops_traffic_for_lack_of_a_route() {
    let Some(rig) = rig(1) else { return };
    let _node = form(&rig, &[(ROUTES, r#""default via 2001:db8:2::9""#)]);
    let strict = || rig.try_ask("status --strict --json");
    let is_named = |said: &str| said.contains("packets a second as no-route");
    let send_and_ask = || {
        rig.run(CLIENT, "python3 send.py 203.0.113.0/25 2 64");
        strict()
    };
    let (is_good, said) = WAIT.until_answer(send_and_ask, |(_, said)| is_named(said));
    assert!(!is_good, "{said}");
    WAIT.until_answer(strict, |(_, said)| !is_named(said));
}
