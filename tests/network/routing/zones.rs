//! `examples/dmz.toml` passes the same connections as Linux with nftables and the same policy.

use super::trunk::switch;
use crate::rig::{NODES, PROGRAM, Rig, Running, WAIT, can_use};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// A host with its address and its gateway. Its cable has the host's name at the gateway.
struct Host(&'static str, &'static str, &'static str);

const HOSTS: [Host; 4] = [
    Host("office", "10.0.0.5", "10.0.0.1"),
    Host("dmz", "203.0.113.80", "203.0.113.1"),
    Host("guest", "10.0.20.7", "10.0.20.1"),
    Host("far", "192.0.2.1", "192.0.2.2"),
];
const POLICY: &str = "table ip gateway {
    chain forward {
        type filter hook forward priority 0; policy drop
        ct state established,related accept
        oifname dmz ip daddr 203.0.113.80 tcp dport { 80, 443 } accept
        iifname office oifname dmz accept
        iifname dmz ip daddr 10.0.0.5 tcp dport 5432 accept
        iifname dmz oifname far tcp dport { 53, 123, 443 } accept
        iifname guest oifname far tcp dport 25 reject with tcp reset
        iifname { office, guest } oifname far accept
    }
    chain leaving {
        type nat hook postrouting priority 100
        iifname { office, guest } oifname far snat to 198.51.100.1
    }
}
";
/// With no argument, tells each client its address and sends full segments. Otherwise connects to
/// all ports of the given hosts at once.
const PEER: &str = r"
import concurrent.futures, socket, sys, threading
PORTS = [22, 25, 80, 443, 5432]
def serve(listener):
    while True:
        client, (address, _) = listener.accept()
        with client:
            client.sendall(address.encode().ljust(50000))
def connect(to):
    try:
        with socket.create_connection(to, timeout=3) as s:
            seen = s.makefile().read()
            return f'{len(seen)} bytes, translated: {seen.strip() != s.getsockname()[0]}'
    except OSError as error:
        return type(error).__name__
if sys.argv[1:]:
    all = [(host, port) for host in sys.argv[1:] for port in PORTS]
    for to, outcome in zip(all, concurrent.futures.ThreadPoolExecutor(20).map(connect, all)):
        print(to, outcome)
else:
    for port in PORTS:
        threading.Thread(target=serve, args=[socket.create_server(('', port))]).start()
    print('ready', flush=True)
";

/// The hosts with their servers, around a gateway that is not set up yet.
struct Site {
    running: Vec<Running>,
    rig: Rig,
}

impl Site {
    fn new() -> Self {
        let rig = Rig::new(0);
        std::fs::write(rig.directory.path().join("peer.py"), PEER).unwrap();
        let mut running = Vec::new();
        for Host(name, address, gateway) in HOSTS {
            let space = rig.name(name);
            rig.add_host(name);
            rig.run(NODES, &format!("ip link add {name} up type veth peer name e netns {space}"));
            rig.run(name, &format!("ip addr add {address}/24 dev e"));
            rig.run(name, "ip link set e up");
            rig.run(name, &format!("ip route add default via {gateway}"));
            // The switch completes no checksums.
            rig.run(name, "ethtool -K e tx off");
            running.push(rig.start(name, "python3 peer.py"));
        }
        Self { running, rig }
    }

    fn with_linux(self) -> Self {
        for Host(name, _, gateway) in HOSTS {
            self.rig.run(NODES, &format!("ip addr add {gateway}/24 dev {name}"));
        }
        std::fs::write(self.rig.directory.path().join("policy"), POLICY).unwrap();
        self.rig.run(NODES, "nft -f policy");
        self.rig.run(NODES, "sysctl -qw net.ipv4.ip_forward=1");
        self
    }

    fn with_switch(mut self, vlans: &[(&str, u16)]) -> Self {
        self.running.extend(switch(&self.rig, vlans));
        self
    }

    /// Starts a node with the example, in which some texts are replaced.
    fn with_node(mut self, changes: &[(&str, &str)]) -> Self {
        let directory = self.rig.directory.path();
        let mut text = include_str!("../../../examples/dmz.toml").to_owned();
        let own = [("/dev/shm/nearstate", directory.to_str().unwrap())];
        for (from, to) in own.iter().chain(changes) {
            assert!(text.contains(from), "the test replaces nothing: {from}");
            text = text.replace(from, to);
        }
        std::fs::write(directory.join("n1.toml"), format!("{}\n{text}", self.rig.timing)).unwrap();
        self.running.push(self.rig.start(NODES, &format!("{PROGRAM} node --config n1.toml")));
        self
    }

    /// Returns what becomes of the connections from each host to all others.
    fn outcomes(&self) -> String {
        let start = |Host(name, ..): Host| {
            let others = HOSTS.iter().filter(|other| other.0 != name).map(|other| other.1);
            let mut client = self.rig.command(name, "python3 peer.py");
            (name, client.args(others).stdout(Stdio::piped()).spawn().unwrap())
        };
        let said = HOSTS.map(start).map(|(name, client)| {
            let said = String::from_utf8(client.wait_with_output().unwrap().stdout).unwrap();
            format!("from {name}:\n{said}")
        });
        said.concat()
    }

    fn count(&self, name: &str) -> u64 {
        let status = format!("{PROGRAM} status --json --node 127.0.0.1:7001 --cluster dmz");
        let status = self.rig.attempt(NODES, &status).1;
        let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
        status["nodes"][0]["counters"][name].as_u64().unwrap_or(0)
    }

    /// On a busy machine a connection may fail for lack of time, so the test tries again.
    fn until(&self, holds: impl Fn(&str) -> bool) -> String {
        WAIT.until_answer(|| self.outcomes(), |outcomes| holds(outcomes))
    }
}

#[test]
fn the_example_of_a_dmz_passes_what_nftables_passes() {
    if !can_use(&["nft", "python3", "ethtool", "ovs-vswitchd", "sysctl"]) {
        return;
    }
    let is_complete = |outcomes: &str| outcomes.matches("50000 bytes").count() == 20;
    let expected = Site::new().with_linux().until(is_complete);
    let as_it_is = Site::new().with_switch(&[("office", 1), ("dmz", 10), ("guest", 20)]);
    // Long frames of the far host get their tags from a packet thread.
    as_it_is.rig.run("far", "ethtool -K e tx on tso on");
    let changes = [("\"eth0\"", "\"far\""), ("cluster =", "kernel-path = false\ncluster =")];
    let as_it_is = as_it_is.with_node(&changes);
    as_it_is.until(|outcomes| outcomes == expected);
    assert!(as_it_is.count("long_frames") > 0);
    assert_eq!(as_it_is.count("port_losses"), 0);
    drop(as_it_is);
    // Both sides share the trunk, and the guests have an interface of their own.
    let one_armed = Site::new().with_switch(&[("office", 1), ("dmz", 10), ("far", 99)]);
    let changes = [
        ("\"eth0\"", "\"eth1\""),
        ("[router.outside]\n", "[router.outside]\nvlan = 99\n"),
        ("interface = \"inside\"\nvlan = 20", "interface = \"guest\""),
    ];
    one_armed.with_node(&changes).until(|outcomes| outcomes == expected);
}

#[test]
fn tshark_finds_the_right_tags_and_checksums_also_from_the_kernel_path() {
    if !can_use(&["python3", "ethtool", "ovs-vswitchd", "sysctl", "dumpcap", "tshark"])
        || !nearstate_test_needs::tcx()
    {
        return;
    }
    // The office has no tag, so the node adds, replaces and removes tags.
    let site = Site::new().with_switch(&[("office", 1), ("dmz", 10), ("guest", 20), ("far", 99)]);
    let outside = "[router.outside]\nvlan = 99\n";
    let site = site.with_node(&[("\"eth0\"", "\"eth1\""), ("[router.outside]\n", outside)]);
    let file = std::fs::File::create(site.rig.directory.path().join("frames")).unwrap();
    let mut capture = site.rig.command(NODES, "dumpcap -q -i trunk -f inbound -w -");
    let child = capture.stdout(file).stderr(Stdio::piped()).spawn().unwrap();
    let mut capture = Running { child: child.into(), line: "dumpcap".to_owned() };
    let mut said = BufReader::new(capture.child.stderr.take().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().starts_with("File:")), "it captures");
    site.until(|it| it.matches("50000 bytes").count() == 20 && site.count("kernel_packets") > 200);
    kill_process(Pid::from_child(&capture.child), Signal::TERM).unwrap();
    assert!(capture.outcome());
    let fields = "-T fields -e ip.dst -e vlan.id -e ip.checksum.status -e tcp.checksum.status";
    let checks = "-o ip.check_checksum:TRUE -o tcp.check_checksum:TRUE";
    let mut judge =
        site.rig.command(NODES, &format!("tshark -n -r frames -Y tcp {fields} {checks}"));
    let judged = String::from_utf8(judge.output().unwrap().stdout).unwrap();
    let good = |(to, vlan)| format!("{to}\t{vlan}\t1\t1");
    let vlans =
        [("10.0.0.5", ""), ("203.0.113.80", "10"), ("10.0.20.7", "20"), ("192.0.2.1", "99")];
    assert_eq!(judged.lines().map(str::to_owned).collect::<BTreeSet<_>>(), vlans.map(good).into());
}
