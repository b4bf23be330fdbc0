//! A durable cluster with all kinds of functions, a tenant and a provider edge, and flows in it.

use crate::process::{CLUSTER, Node, TIMEOUT, command_of, own_address, ready};
use crate::tenants::edge::{EDGE, RED};
use crate::tenants::rig::{HOST, Left, SERVER, Wire, tenant};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::PacketBuilder;
use nearstate_nf_node::packet::headers::tcp::flags::{ACK, PSH, SYN};
use nearstate_placement::Side;
use nearstate_store::Endpoint;
use nearstate_test_rig::command::output_of;
use nearstate_test_rig::node_file;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

/// The VLAN of the tenant `t7`.
pub(super) const VLAN: u16 = 7;
/// A client outside, and the two services of the balancer.
pub(super) const VISITOR: Endpoint = Endpoint::v4([192, 0, 2, 1], 5000);
pub(super) const SERVICES: [Endpoint; 2] =
    [Endpoint::v4([198, 19, 1, 1], 4500), Endpoint::v4([198, 19, 1, 2], 4500)];
/// The signature 1 drops a stream with both of these parts.
pub(super) const HALVES: [&[u8]; 2] = [b"first half, ", b"second half"];

/// No test reads the frames of the routers themselves, and a full ring stalls the packet thread.
const RING: usize = 16_384;
const ROUTER: &str = r#"
[router.inside]
addresses = ["10.0.0.1/24"]
mac = "02:00:00:00:00:02"
neighbours = ["10.0.0.5 at 02:00:00:00:00:05"]
routes = ["10.0.1.0/24 via 10.0.0.5"]
[router.outside]
addresses = ["192.0.2.2/24"]
node-addresses = ["192.0.2.1NUMBER"]
mac = "02:00:00:00:00:02"
routes = ["default via 192.0.2.1"]
neighbours = ["192.0.2.1 at 02:00:00:00:00:01"]
[router.bgp]
as = 65001
peer = [{ address = "192.0.2.1", as = 65000, announce = ["pools"] }]
"#;
const TIMEOUTS: &str = "[chain.timeouts]\nudp_s = 3600\n";
const CHAIN: &str = r#"
[chain]
functions = [
  "classifier", "rate-limiter", "meter", "firewall", "ips", "nat", "load-balancer", "ftp",
  "feedback",
]
inside = ["10.0.0.0/16"]
detours = true
nat.addresses = ["198.19.0.0/28"]
classifier.class = [{ name = "web", match = ["out udp port 443"] }]
rate_limiter.limit = [{ name = "web", class = "web", rate = "800 Mbit/s" }]
load_balancer.table_size = 1009
meter.per = "inside-host"
feedback.mode = "act"
set = [{ name = "blocked", elements = ["198.51.100.0/24"] }, { name = "loaded", elements = [] }]
ips.rules = [
  'drop tcp any any -> any any (msg:"Both"; content:"first half, second half"; sid:1;)',
]
[chain.firewall]
rules = ["deny out any to @blocked name blocked", "allow in udp port 4500", "allow out any"]
limit = [{ name = "hosts", match = "out udp", per = "source", connections = 100 }]
[[chain.load_balancer.service]]
protocol = "udp"
address = "198.19.1.1:4500"
backends = [{ endpoint = "10.0.1.1:4500", weight = 7 }, { endpoint = "10.0.1.3:4500", weight = 0 }]
[[chain.load_balancer.service]]
protocol = "udp"
address = "198.19.1.2:4500"
source_nat = "198.19.1.9"
backends = [{ endpoint = "10.0.1.2:4500" }]
"#;

/// The running nodes. All their paths are relative, and what they store is in `stored`.
pub(super) struct Site {
    pub(super) nodes: Vec<Node>,
    pub(super) directory: tempfile::TempDir,
    /// The program of the commands.
    pub(super) program: PathBuf,
}

impl Site {
    pub(super) fn new(program: &Path) -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { nodes: Vec::new(), directory, program: program.to_owned() }
    }

    /// Starts a further node, with more arguments.
    pub(super) fn start(&mut self, program: &Path, arguments: &[&str]) {
        let number = self.nodes.len() + 1;
        let first = self.nodes.first();
        let start = first.map_or_else(|| node_file::form(2), |seed| node_file::join(&seed.listen));
        let config = format!(
            "cluster = '{CLUSTER}'\nname = 'n{number}'\nlisten = '{}:7701'\ndirectory = 'run'\n\
             log-directory = 'stored'\nstate-directory = 'stored'\n\
             durability = 'disk'\ntable-capacity = 4096\n\
             start = {start}\n\
             port = {{ kind = 'shm', path = 'n{number}.ring', ring = {RING} }}\n\
             timing = {{ heartbeat-ms = 100, election-min-ms = 900, election-max-ms = 1200, \
             lease-ms = 800 }}\n\
             nat-records = {{ directory = 'records-{number}', retention-days = 7 }}\n\
             {}{CHAIN}{TIMEOUTS}",
            own_address(),
            ROUTER.replace("NUMBER", &number.to_string()),
        );
        let file = format!("n{number}.toml");
        let directory = self.directory.path();
        let mut command = command_of(program, directory, &file, &config);
        let child = command.args(arguments).current_dir(directory).spawn().unwrap();
        self.nodes.push(ready(directory, &file, child));
    }

    /// Writes a file for a command.
    pub(super) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.directory.path().join(name), text).unwrap();
    }

    pub(super) fn command(&self, words: &str) -> Command {
        let mut command = self.nodes[0].command_of(&self.program, words);
        command.current_dir(self.directory.path());
        command
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, words: &str) -> String {
        output_of(&mut self.command(words))
    }

    /// Replaces parts of the settings, one after the other.
    fn change(&self, parts: &[(&str, &str)]) {
        let mut text = self.run("config show");
        for (from, to) in parts {
            assert!(text.contains(from), "{from:?} is not in {text}");
            text = text.replace(from, to);
        }
        self.write("settings.toml", &text);
        self.run("config apply settings.toml --note changed");
    }

    /// Adds the tenants and the edge, opens flows, and then changes the settings.
    pub(super) fn fill(&self) {
        let limited = tenant(VLAN).replace("[quota]", "[quota]\npackets_per_s = 100000");
        self.write("t7.toml", &(limited + TIMEOUTS));
        self.write("edge.toml", EDGE);
        self.write("red.toml", RED);
        self.write("loaded.txt", "203.0.113.64/26\n");
        for words in [
            "edge apply edge.toml",
            "tenant apply t7.toml red.toml --note first",
            "sets load loaded loaded.txt",
            "token create shop --role operator --expires 3650d",
            "token create guest --role reader --tenant t7 --expires 3650d",
        ] {
            self.run(words);
        }
        let mut wire = Wire::new(&self.nodes[0]);
        wire.exchange(0);
        wire.exchange(VLAN);
        for service in SERVICES {
            wire.deliver(Side::Outside, 0, VISITOR, service);
        }
        let external = pass(&mut wire, Side::Inside, &segment().flags(SYN)).unwrap().tuple.source;
        let accepted = PacketBuilder::tcp(SERVER, external).flags(SYN | ACK).ack(1);
        pass(&mut wire, Side::Outside, &accepted).unwrap();
        pass(&mut wire, Side::Inside, &half(0)).unwrap();
        // Only its stored entry now leads a flow to its backend.
        let weights = [("weight = 0", "weight = 1"), ("weight = 7", "weight = 0")];
        self.change(&[weights[0], weights[1], ("198.19.0.0/28", "198.19.0.0/27")]);
    }
}

fn segment() -> PacketBuilder {
    PacketBuilder::tcp(HOST, SERVER)
}

/// Returns the segment of the inspected connection with one of [`HALVES`].
pub(super) fn half(number: usize) -> PacketBuilder {
    let before = HALVES[..number].concat().len() as u32;
    segment().flags(PSH | ACK).seq(1 + before).ack(1).payload(HALVES[number])
}

/// Sends a packet of the cluster's own chain, again while its shard has no owner.
pub(super) fn pass(
    wire: &mut Wire,
    side: Side,
    packet: &PacketBuilder,
) -> Result<Left, DropReason> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match wire.pass_packet(side, 0, packet.clone()) {
            Err(DropReason::StoreUnavailable) if Instant::now() < deadline => {}
            outcome => return outcome,
        }
    }
}
