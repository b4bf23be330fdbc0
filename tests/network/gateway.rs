//! One node is the gateway between a client and a server, for each kind of port.

use crate::rig::{CLIENT, NODES, Rig, Running, SERVER, can_use};

/// Size of the file on the server.
const BYTES: usize = 5_000_000;

/// A UDP echo server.
const ECHO: &str = r"
import socket
s = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
s.bind(('::', 7000))
print('ready', flush=True)
while True:
    s.sendto(*s.recvfrom(9000))
";
/// Sends datagrams of many lengths, the last ones as fragments, and expects each one back.
const ASK: &str = r"
import socket, sys
host = sys.argv[1]
s = socket.socket(socket.AF_INET6 if ':' in host else socket.AF_INET, socket.SOCK_DGRAM)
s.settimeout(10)
s.connect((host, 7000))
for n in [*range(100), 1300, 3000]:
    s.send(bytes(n))
    assert s.recv(9000) == bytes(n), n
";

/// Pings the gateway 3,000 times while its process is stopped, and expects every reply.
const PAUSE: &str = r"
import os, signal, socket, struct, sys
process, count = int(sys.argv[1]), 3000
s = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
SO_RCVBUFFORCE = 33
s.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
s.settimeout(10)
s.connect(('10.0.0.1', 0))
os.kill(process, signal.SIGSTOP)
for number in range(count):
    total = 0x0800 + 7 + number
    checksum = ~(total + (total >> 16)) & 0xffff
    s.send(struct.pack('!BBHHH', 8, 0, checksum, 7, number))
os.kill(process, signal.SIGCONT)
answered = {s.recv(100)[26:28] for _ in range(count)}
assert len(answered) == count, len(answered)
";

/// Listens on a port, requests a mapping for it from the gateway (RFC 6887), prints the external
/// endpoint, and greets every client.
const OFFER: &str = r"
import socket, struct
host, gateway = '10.0.0.7', '10.0.0.1'
server = socket.create_server((host, 8080))
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.settimeout(10)
s.bind((host, 0))
s.connect((gateway, 5351))
mapped = lambda address: bytes(10) + bytes([255, 255]) + socket.inet_aton(address)
s.send(struct.pack('!BBHI', 2, 1, 0, 600) + mapped(host)
       + b'twelve bytes' + struct.pack('!BxxxHH', 6, 8080, 0) + mapped('0.0.0.0'))
answer = s.recv(1100)
version, opcode, result, lifetime = struct.unpack('!BBxBI', answer[:8])
assert (version, opcode, result, lifetime) == (2, 0x81, 0, 600), answer
print(socket.inet_ntoa(answer[56:60]), struct.unpack('!H', answer[42:44])[0], flush=True)
while True:
    server.accept()[0].sendall(b'welcome')
";
const CALL: &str = r"
import socket, sys
s = socket.create_connection((sys.argv[1], int(sys.argv[2])), 10)
print(s.recv(7).decode())
";

/// Checks pings, downloads, datagrams and traceroutes in both directions, over IPv4 and IPv6,
/// through a node with this kind of port and this number of packet threads.
fn serves_as_gateway(kind: &str, pipes: usize) {
    if !can_use(&["ping", "traceroute", "tracepath", "curl", "python3", "sysctl"]) {
        return;
    }
    let mut rig = Rig::new(1);
    rig.pipes = pipes;
    let node = rig.form(kind);
    for link in ["in1", "out1"] {
        // A network card drops frames for other addresses unless it is in promiscuous mode.
        let said = rig.run(NODES, &format!("ip -d link show {link}"));
        assert!(said.contains("promiscuity ") && !said.contains("promiscuity 0"), "{said}");
    }
    for to in ["10.0.0.1", "192.0.2.2", "192.0.2.9", "2001:db8:1::1", "2001:db8:2::9"] {
        rig.run(CLIENT, &format!("ping -n -c 3 -i 0.01 -W 5 {to}"));
    }
    // On a busy host the node may wait for a processor. Packets that arrive meanwhile are not lost.
    std::fs::write(rig.directory.path().join("pause.py"), PAUSE).unwrap();
    rig.run(CLIENT, &format!("python3 pause.py {}", node.child.id()));
    // The packet is longer than the MTU of the server's link, and is fragmented on its way.
    rig.run(CLIENT, "ping -n -M dont -s 1450 -c 1 -W 5 192.0.2.9");
    let (fits, said) = rig.attempt(CLIENT, "ping -n -M do -s 1450 -c 1 -W 5 192.0.2.9");
    assert!(!fits && said.contains("mtu = 1400"), "{said}");
    for to in ["192.0.2.9", "2001:db8:2::9"] {
        let said = rig.run(CLIENT, &format!("tracepath -n -m 4 {to}"));
        assert!(said.contains("pmtu 1400") && said.contains("reached"), "{said}");
    }
    traces_both_ways(&rig);
    downloads(&rig);
    exchanges_datagrams(&rig);
    // The mapping also opens the firewall.
    is_called(&rig, &offer(&rig));
    if pipes > 1 {
        all_threads_got_packets(&rig, pipes);
    }
    // The kernel undoes the settings of a killed node.
    drop(node);
    for link in ["in1", "out1"] {
        let said = rig.run(NODES, &format!("ip -d link show {link}"));
        assert!(said.contains("promiscuity 0"), "{said}");
    }
}

/// Checks that the packets were divided among the threads of the node.
fn all_threads_got_packets(rig: &Rig, pipes: usize) {
    let said = rig.ask("status --json");
    let status: serde_json::Value = serde_json::from_str(&said).unwrap();
    let counters = &status["nodes"][0]["counters"];
    let all = counters["packets_in"].as_u64().unwrap();
    let of_threads = (0..pipes).map(|pipe| counters[format!("pipe:{pipe}:packets_in")].as_u64());
    let of_threads: Vec<u64> = of_threads.map(Option::unwrap).collect();
    assert!(of_threads.iter().all(|packets| *packets > 0), "{of_threads:?}");
    let in_kernel = counters["kernel_packets"].as_u64().unwrap_or(0);
    assert_eq!(of_threads.iter().sum::<u64>() + in_kernel, all, "{of_threads:?}");
}

/// Starts an inside host that offers a service through a PCP mapping.
pub(crate) fn offer(rig: &Rig) -> Running {
    for (name, text) in [("offer.py", OFFER), ("call.py", CALL)] {
        std::fs::write(rig.directory.path().join(name), text).unwrap();
    }
    let host = rig.start(CLIENT, "python3 offer.py");
    assert!(host.line.starts_with("198.19.0."), "{}", host.line);
    host
}

/// Checks that the outside host can connect to this service.
pub(crate) fn is_called(rig: &Rig, host: &Running) {
    let call = format!("python3 call.py {}", host.line.trim());
    assert_eq!(rig.run(SERVER, &call).trim(), "welcome");
}

fn traces_both_ways(rig: &Rig) {
    for (from, to, gateway) in [
        (CLIENT, "192.0.2.9", "10.0.0.1"),
        (CLIENT, "2001:db8:2::9", "2001:db8:1::1"),
        (SERVER, "2001:db8:1::7", "2001:db8:2::2"),
        // Through the NAT, to a host with a static external address.
        (SERVER, "198.19.1.1", "192.0.2.2"),
    ] {
        let said = rig.run(from, &format!("traceroute -n -q 1 -m 3 -w 5 {to}"));
        let hops: Vec<_> =
            said.lines().skip(1).filter_map(|line| line.split_whitespace().nth(1)).collect();
        assert_eq!(hops, [gateway, to], "{said}");
    }
}

/// Downloads a file over IPv4 and IPv6. The kernel sends long segments with partial checksums.
fn downloads(rig: &Rig) {
    downloads_from(rig, &["192.0.2.9", "[2001:db8:2::9]"]);
}

/// Downloads a file from each of these addresses of the server.
pub(crate) fn downloads_from(rig: &Rig, hosts: &[&str]) {
    let bytes: Vec<u8> = (0..BYTES).map(|at| (at * at) as u8).collect();
    std::fs::write(rig.directory.path().join("file"), &bytes).unwrap();
    let server = "python3 -u -m http.server --bind :: 8000";
    let _server = rig.start(SERVER, server);
    for host in hosts {
        let fetch = "curl --silent --show-error --fail --max-time 60 --output got";
        rig.run(CLIENT, &format!("{fetch} http://{host}:8000/file"));
        let got = std::fs::read(rig.directory.path().join("got")).unwrap();
        assert!(got == bytes, "{} of {BYTES} bytes from {host}", got.len());
    }
}

fn exchanges_datagrams(rig: &Rig) {
    for (name, text) in [("echo.py", ECHO), ("ask.py", ASK)] {
        std::fs::write(rig.directory.path().join(name), text).unwrap();
    }
    let _server = rig.start(SERVER, "python3 echo.py");
    for host in ["192.0.2.9", "2001:db8:2::9"] {
        rig.run(CLIENT, &format!("python3 ask.py {host}"));
    }
}

/// Jumbo frames pass through packet sockets. XDP sockets do not support them.
#[test]
fn packets_of_nine_thousand_bytes_pass() {
    if !can_use(&["ping", "curl", "python3", "sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    for (host, link) in [(CLIENT, "n1"), (SERVER, "n1"), (NODES, "in1"), (NODES, "out1")] {
        rig.run(host, &format!("ip link set {link} mtu 9000"));
    }
    let form = "{ form = { slots = 64, shards = 1 } }";
    let refused = rig.configure(1, "af-xdp", form);
    let (started, told) = rig.attempt(NODES, &refused);
    assert!(!started && told.contains("use `kind = \"af-packet\"`"), "{told}");
    let command = rig.configure(1, "auto", form);
    rig.edit(1, |text| text.replace("mtu = 1400", ""));
    let node = rig.start(NODES, &command);
    assert!(node.line.starts_with("ready "), "{}", node.line);
    for to in ["192.0.2.9", "2001:db8:2::9"] {
        rig.run(CLIENT, &format!("ping -n -M do -s 8900 -c 3 -i 0.01 -W 5 {to}"));
    }
    downloads(&rig);
}

/// The neighbours remember the Ethernet address of the gateway that was there before, and would ask
/// again only after most of a minute.
#[test]
fn a_gateway_takes_the_place_of_another_at_once() {
    if !can_use(&["ping", "sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    // Addresses of the gateway, and what each host reaches by them.
    let remembered = [
        (CLIENT, "10.0.0.1", "10.0.0.1"),
        (CLIENT, "2001:db8:1::1", "2001:db8:1::1"),
        (SERVER, "192.0.2.2", "198.19.1.1"),
        (SERVER, "2001:db8:2::2", "2001:db8:1::7"),
    ];
    for (host, gateway, _) in remembered {
        let old = format!("ip neigh replace {gateway} lladdr 02:00:00:00:00:99 dev n1");
        rig.run(host, &format!("{old} nud reachable"));
    }
    let _node = rig.form("af-packet");
    for (host, _, to) in remembered {
        rig.run(host, &format!("ping -n -c 1 -i 0.1 -w 5 {to}"));
    }
}

#[test]
fn through_packet_sockets() {
    serves_as_gateway("af-packet", 1);
}

#[test]
fn through_xdp_sockets() {
    serves_as_gateway("af-xdp", 1);
}

#[test]
fn through_packet_sockets_of_two_threads() {
    serves_as_gateway("af-packet", 2);
}

#[test]
fn through_xdp_sockets_of_two_threads() {
    serves_as_gateway("af-xdp", 2);
}
