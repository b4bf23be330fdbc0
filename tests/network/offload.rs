//! Frames that hosts leave unfinished for a network card: those of tunnels, and those that the
//! kernel cannot describe to packet sockets.

use crate::gateway::downloads_from;
use crate::rig::{CLIENT, NODES, Rig, SERVER, can_use};

/// Plays a virtual machine at its TAP interface. It pings the gateway, sends a datagram that its
/// card is to fragment (UFO, which the kernel cannot describe to packet sockets), and pings again.
const GUEST: &str = r"
import fcntl, os, select, socket, struct, subprocess, sys, time
TUNSETIFF, TAP, NO_PI, VNET_HDR = 0x400454ca, 0x0002, 0x1000, 0x4000
wire = os.open('/dev/net/tun', os.O_RDWR)
fcntl.ioctl(wire, TUNSETIFF, struct.pack('16sH22x', b'guest', TAP | NO_PI | VNET_HDR))
subprocess.run(['ip', 'link', 'set', 'guest', 'up'], check=True)
print('ready', flush=True)
OWN, HOST, GATEWAY = bytes([2, 0, 0, 0, 0, 9]), bytes([10, 0, 0, 9]), bytes([10, 0, 0, 1])

def checksum(data):
    total = sum(struct.unpack(f'!{len(data) // 2}H', data))
    while total >> 16:
        total = (total & 0xffff) + (total >> 16)
    return ~total & 0xffff

def ip(protocol, payload, to=GATEWAY):
    head = struct.pack('!BBHHHBB', 0x45, 0, 20 + len(payload), 1, 0, 64, protocol)
    return head + struct.pack('!H', checksum(head + bytes(2) + HOST + to)) + HOST + to + payload

def ask(frame, is_answer):
    # Repeats the question until an answer comes.
    until = time.monotonic() + 50
    while time.monotonic() < until:
        os.write(wire, bytes(10) + frame)
        while select.select([wire], [], [], 0.2)[0]:
            heard = os.read(wire, 70000)[10:]
            if is_answer(heard):
                return heard
    sys.exit('the gateway is silent')

arp = struct.pack('!HHBBH', 1, 0x800, 6, 4, 1) + OWN + HOST + bytes(6) + GATEWAY
found = ask(b'\xff' * 6 + OWN + b'\x08\x06' + arp, lambda heard: heard[12:14] == b'\x08\x06')
ethernet = found[6:12] + OWN + b'\x08\x00'
ping = struct.pack('!BBHHH', 8, 0, checksum(struct.pack('!BBHHH', 8, 0, 0, 7, 1)), 7, 1)
pongs = lambda heard: heard[12:14] == b'\x08\x00' and heard[23] == 1 and heard[34] == 0
ask(ethernet + ip(1, ping), pongs)
datagram = struct.pack('!HHHH', 4000, 53, 3008, 0) + bytes(3000)
UFO = 3
left_to_card = struct.pack('=BBHHHH', 1, UFO, 42, 1480, 34, 6)
os.write(wire, left_to_card + ethernet + ip(17, datagram, bytes([192, 0, 2, 9])))
ask(ethernet + ip(1, ping), pongs)
";

#[test]
fn one_frame_that_the_kernel_cannot_describe_stops_no_interface() {
    if !can_use(&["python3", "sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    std::fs::write(rig.directory.path().join("guest.py"), GUEST).unwrap();
    let mut guest = rig.start(NODES, "python3 guest.py");
    let command = rig.configure(1, "af-packet", "{ form = { slots = 64, shards = 1 } }");
    rig.edit(1, |text| text.replace("inside = \"in1\"", "inside = \"guest\""));
    let node = rig.start(NODES, &command);
    assert!(node.line.starts_with("ready "), "{}", node.line);
    assert!(guest.outcome(), "it is not answered any more");
}

/// Downloads through VXLAN tunnels between a host behind the gateway and one outside. Both hosts
/// leave segmentation and inner checksums to the card.
fn tunnels_pass(kind: &str) {
    if !can_use(&["curl", "python3", "sysctl"]) {
        return;
    }
    let rig = Rig::new(1);
    let node = rig.form(kind);
    assert!(node.line.starts_with("ready "), "{}", node.line);
    // 10.0.0.8 has a static external address.
    for (host, own, local, remote) in [
        (CLIENT, "172.16.0.1/24", "10.0.0.8", "192.0.2.9"),
        (SERVER, "172.16.0.2/24", "192.0.2.9", "198.19.1.1"),
    ] {
        for (number, checksum) in [(1, "udpcsum"), (2, "noudpcsum")] {
            let link = format!("vx{number}");
            let port = 4788 + number;
            rig.run(
                host,
                &format!(
                    "ip link add {link} type vxlan id {number} local {local} remote {remote} \
                     dstport {port} {checksum}"
                ),
            );
            let own = own.replace("16", &format!("{}", 15 + number));
            rig.run(host, &format!("ip addr add {own} dev {link}"));
            rig.run(host, &format!("ip link set {link} mtu 1300 up"));
        }
    }
    downloads_from(&rig, &["172.16.0.2", "172.17.0.2"]);
}

#[test]
fn tunnels_of_containers_pass_through_packet_sockets() {
    tunnels_pass("af-packet");
}

#[test]
fn tunnels_of_containers_pass_through_xdp_sockets() {
    tunnels_pass("af-xdp");
}
