//! Whole and fragmented datagrams of a flow keep their order through a node.

use crate::rig::{CLIENT, Rig, SERVER, can_use};

/// Both hosts send numbered datagrams of three lengths, and check the order of those that arrive.
/// The sender fragments the longest ones, and over IPv4 the node fragments the next too.
const EXCHANGE: &str = r"
import socket, struct, sys
ROUNDS, FLOWS = 10, 6
IP_MTU_DISCOVER, IP_PMTUDISC_DONT, IPV6_MTU = 10, 0, 24
def make(family):
    s = socket.socket(family, socket.SOCK_DGRAM)
    s.settimeout(20)
    s.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_PMTUDISC_DONT)
    if family == socket.AF_INET6:
        s.setsockopt(socket.IPPROTO_IPV6, IPV6_MTU, 1280)
    return s
lengths = [3000, 50, 1450, 50] * 3
def send(s, to):
    for number, length in enumerate(lengths):
        s.sendto(struct.pack('I', number) + bytes(length), to)
def receive(s):
    got = [s.recvfrom(9000) for _ in lengths]
    return [struct.unpack_from('I', datagram)[0] for datagram, _ in got], got[0][1]
if len(sys.argv) == 1:
    s = make(socket.AF_INET6)
    s.bind(('::', 7000))
    print('ready', flush=True)
    while True:
        order, client = receive(s)
        send(s, client)
        s.sendto(bytes(order), client)
for host in sys.argv[1:] * FLOWS:
    s = make(socket.AF_INET6 if ':' in host else socket.AF_INET)
    for _ in range(ROUNDS):
        send(s, (host, 7000))
        back, there = receive(s)[0], list(s.recv(99))
        assert there == back == list(range(len(lengths))), (host, there, back)
";

#[test]
fn datagrams_keep_their_order_with_one_packet_thread_and_with_several() {
    if !can_use(&["python3", "ping", "sysctl"]) {
        return;
    }
    for pipes in [1, 3] {
        let mut rig = Rig::new(1);
        rig.pipes = pipes;
        let _node = rig.form("af-packet");
        let hosts = ["192.0.2.9", "2001:db8:2::9"];
        for host in hosts {
            rig.run(CLIENT, &format!("ping -n -c 1 -w 10 {host}"));
        }
        std::fs::write(rig.directory.path().join("exchange.py"), EXCHANGE).unwrap();
        let _server = rig.start(SERVER, "python3 exchange.py");
        rig.run(CLIENT, &format!("python3 exchange.py {}", hosts.join(" ")));
    }
}
