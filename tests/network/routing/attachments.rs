//! Interfaces come and go while packets flow, and new flows of a NAT leave a dead uplink.

use crate::cluster::until;
use crate::ports::{FORM, counters};
use crate::rig::{CLIENT, NODES, Rig, SERVER, TIMEOUT, WAIT, can_use};
use std::collections::BTreeSet;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

const LAB: &str = "[[router.attachment]]\nname = 'lab'\nzone = 'inside'\ninterface = 'in2'\n\
                   addresses = ['10.0.5.1/24']\n";
const PROVIDER: &str = "[[router.attachment]]\nname = 'second'\nzone = 'outside'\n\
    interface = 'out2'\naddresses = ['198.51.100.2/24']\nroutes = ['default via 198.51.100.9']\n";
const UPLINKS: &str = "[[chain.uplink]]\nattachment = 'outside'\naddresses = ['198.19.0.0/16']\n\
                       [[chain.uplink]]\nattachment = 'second'\naddresses = ['198.18.0.0/16']\n";
/// An address behind both providers.
const FAR: &str = "203.0.113.9";

/// Writes the node's configuration with a change, and returns its command.
fn configure(rig: &Rig, kind: &str, change: impl Fn(String) -> String) -> String {
    let command = rig.configure(1, kind, FORM);
    rig.edit(1, |text| change(text.replace("10.0.0.0/24", "10.0.0.0/16")));
    command
}

/// A client and its server.
struct Talk {
    client: UdpSocket,
    server: UdpSocket,
}

impl Talk {
    fn new(rig: &Rig, client: &str, server: &str) -> Self {
        let server = rig.inside(SERVER, || UdpSocket::bind((server, 0)).unwrap());
        let client = rig.inside(CLIENT, || UdpSocket::bind((client, 0)).unwrap());
        client.connect(server.local_addr().unwrap()).unwrap();
        Self { client, server }
    }

    /// Sends a datagram there and back. Returns the source that the server has seen.
    fn exchange(&self, timeout: Duration) -> Option<IpAddr> {
        self.client.set_read_timeout(Some(timeout)).unwrap();
        self.server.set_read_timeout(Some(timeout)).unwrap();
        self.client.send(b"?").ok()?;
        let (_, from) = self.server.recv_from(&mut [0]).ok()?;
        self.server.send_to(b"!", from).ok()?;
        self.client.recv(&mut [0]).ok().map(|_| from.ip())
    }

    fn until_passing(&self) -> IpAddr {
        WAIT.until_some("nothing passes", || self.exchange(Duration::from_millis(300)))
    }
}

/// Gives the client an address on the second cable, which its packets from there take.
fn wire_lab(rig: &Rig) {
    rig.run(CLIENT, "ip addr flush dev n2");
    rig.run(CLIENT, "ip addr add 10.0.5.7/24 dev n2");
    rig.run(CLIENT, "ip route replace default via 10.0.5.1 table 5");
}

fn change_interfaces(rig: &Rig, kind: &str) {
    let reload = |more: &str| {
        configure(rig, kind, |text| text + more);
        rig.try_ask("reload")
    };
    let (is_good, said) = reload(&LAB.replace("in2", "in9"));
    assert!(!is_good && said.contains("there is no interface `in9`"), "{said}");
    let (is_good, said) = reload(LAB);
    assert!(is_good && !said.contains("restart"), "{said}");
    let talk = Talk::new(rig, "10.0.5.7", "192.0.2.9");
    talk.until_passing();

    rig.run(NODES, "ip link del in2");
    until(rig, |status| status["nodes"][0]["counters"]["interfaces_down"] == 1);
    let (queues, there) = ("numtxqueues 2 numrxqueues 2", rig.name(CLIENT));
    rig.run(
        NODES,
        &format!("ip link add in2 up {queues} type veth peer n2 {queues} netns {there}"),
    );
    rig.run(CLIENT, "ip link set n2 up");
    wire_lab(rig);
    assert!(reload(LAB).0);
    talk.until_passing();

    assert!(reload("").0);
    assert_eq!(talk.exchange(Duration::from_millis(300)), None);
    let link = rig.run(NODES, "ip -details link show in2");
    assert!(link.contains("promiscuity 0") && !link.contains("xdp"), "{link}");
}

#[test]
fn interfaces_come_and_go_and_other_flows_lose_no_packet() {
    if !can_use(&["sysctl", "ethtool"]) {
        return;
    }
    for kind in ["auto", "af-xdp"] {
        let mut rig = Rig::new(2);
        rig.pipes = 2;
        rig.steer(&[1]);
        wire_lab(&rig);
        rig.run(CLIENT, "ip rule add from 10.0.5.7 table 5");
        let _node = rig.start(NODES, &configure(&rig, kind, |text| text));
        let steady = Talk::new(&rig, "10.0.0.7", "192.0.2.9");
        steady.until_passing();
        std::thread::scope(|scope| {
            let changes = scope.spawn(|| change_interfaces(&rig, kind));
            while !changes.is_finished() {
                assert!(steady.exchange(TIMEOUT).is_some(), "{kind}: {}", counters(&rig));
                std::thread::sleep(Duration::from_millis(2));
            }
        });
    }
}

/// Returns the second bytes of the external addresses that new flows of many hosts get.
fn pools_in_use(rig: &Rig) -> BTreeSet<u8> {
    let pool = |host: u8| match Talk::new(rig, &format!("10.0.0.{host}"), FAR).until_passing() {
        IpAddr::V4(source) => source.octets()[1],
        other => panic!("{other}"),
    };
    (64..128).map(pool).collect()
}

#[test]
fn new_flows_avoid_the_pool_of_an_uplink_that_is_down() {
    if !can_use(&["sysctl"]) {
        return;
    }
    let both_pools =
        |text: String| text.replace("[\"198.19.0.0/28\"", "[\"198.18.0.1\", \"198.19.0.0/28\"");
    for is_added_later in [false, true] {
        let rig = Rig::new(2);
        rig.steer(&[1]);
        rig.run(CLIENT, "ip route add local 10.0.0.64/26 dev lo");
        rig.run(SERVER, &format!("ip addr add {FAR} dev lo"));
        rig.run(SERVER, "ip addr flush dev n2");
        rig.run(SERVER, "ip addr add 198.51.100.9/24 dev n2");
        rig.run(SERVER, "ip route add 198.18.0.0/16 via 198.51.100.2");
        // The providers accept only their own addresses.
        rig.run(SERVER, "sysctl -qw net.ipv4.conf.all.rp_filter=1");
        let change = |text| if is_added_later { text } else { both_pools(text) + UPLINKS };
        let _node = rig.start(NODES, &configure(&rig, "auto", |text| change(text) + PROVIDER));
        if is_added_later {
            let shown = rig.ask("config show");
            std::fs::write(rig.directory.path().join("new"), both_pools(shown) + UPLINKS).unwrap();
            rig.ask("config apply new");
        }
        let until_down = |count: u64| {
            until(&rig, |status| {
                status["nodes"][0]["counters"]["interfaces_down"].as_u64().unwrap_or(0) == count
            });
        };
        for (link, left) in [("out2", 19), ("out1", 18)] {
            rig.run(NODES, &format!("ip link set {link} down"));
            until_down(1);
            assert_eq!(pools_in_use(&rig), [left].into(), "without {link}");
            rig.run(NODES, &format!("ip link set {link} up"));
            until_down(0);
        }
    }
}
