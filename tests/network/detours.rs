//! Nodes on one segment send frames to the Ethernet address of their owner.

use crate::cluster::{until, until_whole};
use crate::rig::{
    CLIENT, DEFAULT_TIMING, NODES, Rig, Running, SERVER, TIMEOUT, can_use, form_or_join,
};
use serde_json::Value;
use std::time::Instant;

const FILE_BYTES: usize = 8_000_000;
const PINGS: u64 = 20;

/// Three nodes between two switches. The hosts choose a node by its own Ethernet address.
struct Segment {
    nodes: Vec<Running>,
    _server: Running,
    rig: Rig,
}

fn mac(host: &str, node: usize) -> String {
    format!("06:00:00:00:0{}:0{node}", u8::from(host == SERVER))
}

impl Segment {
    fn new(timing: Option<&'static str>) -> Option<Self> {
        if !can_use(&["ping", "curl", "python3", "sysctl", "nft"]) {
            return None;
        }
        let mut rig = Rig::new(3);
        rig.timing = timing.unwrap_or(rig.timing);
        rig.switch(3);
        let start = |node: usize| {
            let command = rig.configure(node, "af-packet", &form_or_join(node, 3));
            rig.edit(node, |mut text| {
                for (table, host) in [("[router.inside]", CLIENT), ("[router.outside]", SERVER)] {
                    let line = format!("node-mac = '{}'", mac(host, node));
                    text = text.replace(table, &format!("{table}\n{line}"));
                }
                let rules = "'reject out tcp to any port 9', 'allow out any'";
                text.replace("\"allow out any\"", rules) + "\n[remote]\nreplica-reads = false\n"
            });
            rig.start(NODES, &command)
        };
        let nodes = (1..=3).map(start).collect();
        until_whole(&rig);
        std::fs::write(rig.directory.path().join("file"), vec![7; FILE_BYTES]).unwrap();
        let _server = rig.start(SERVER, "python3 -u -m http.server --bind :: 8000");
        Some(Self { nodes, _server, rig })
    }

    fn set_detours(&self, is_on: bool) {
        let text = std::fs::read_to_string(self.rig.directory.path().join("n1.toml")).unwrap();
        let text = text.replace("[chain]", &format!("[chain]\ndetours = {is_on}"));
        std::fs::write(self.rig.directory.path().join("new.toml"), text).unwrap();
        self.rig.ask("config apply new.toml");
    }

    /// Lets both hosts send all packets to one node.
    fn enter_at(&self, node: usize) {
        for (host, gateway) in [(CLIENT, "10.0.0.1"), (SERVER, "192.0.2.2")] {
            let to = mac(host, node);
            self.rig.run(host, &format!("ip neigh replace {gateway} lladdr {to} dev lan"));
        }
    }

    /// Returns a counter of each node.
    fn counts(&self, name: &str) -> [u64; 3] {
        let (_, said) = self.rig.try_ask("status --json");
        let status: Value = serde_json::from_str(&said).unwrap();
        [0, 1, 2].map(|node| status["nodes"][node]["counters"][name].as_u64().unwrap_or(0))
    }

    /// Pings the server through a node. Returns the detours that each node has sent and received.
    fn ping(&self, node: usize) -> [[u64; 3]; 2] {
        let counts = || ["detoured", "detours_received"].map(|name| self.counts(name));
        self.enter_at(node);
        let before = counts();
        let ping = format!("ping -n -c {PINGS} -i 0.002 -w 20 192.0.2.9");
        let said = self.rig.run(CLIENT, &ping);
        assert!(said.contains("ttl=63") && !said.contains("ttl=62"), "{said}");
        let after = counts();
        [0, 1].map(|kind| [0, 1, 2].map(|node| after[kind][node] - before[kind][node]))
    }

    /// Pings through the nodes until one of them sends so many packets on a detour, and a single
    /// node gets them all. Returns both nodes.
    fn until_detours(&self, packets: u64) -> [usize; 2] {
        let began = Instant::now();
        for node in (1..=3).cycle() {
            let [sent, received] = self.ping(node);
            assert_eq!(sent.iter().sum::<u64>(), sent[node - 1], "no frame takes a second detour");
            let owner = received.iter().position(|count| *count == packets);
            if let Some(owner) = owner.filter(|_| sent[node - 1] == packets) {
                return [node, owner + 1];
            }
            assert!(began.elapsed() < TIMEOUT, "{sent:?} {received:?}");
        }
        unreachable!("the cycle has no end")
    }

    fn download(&self, rate: &str) -> std::process::Child {
        let url = "http://192.0.2.9:8000/file";
        let fetch = format!("curl -sSf --max-time 60 --limit-rate {rate} -o got {url}");
        self.rig.command(CLIENT, &fetch).spawn().unwrap()
    }

    fn finish(&self, mut download: std::process::Child) {
        assert!(download.wait().unwrap().success(), "the download broke");
        let got = std::fs::read(self.rig.directory.path().join("got")).unwrap();
        assert!(got == vec![7; FILE_BYTES]);
    }
}

#[test]
fn detours_follow_the_setting_and_carry_downloads_and_resets() {
    let Some(segment) = Segment::new(None) else { return };
    assert!((1..=3).all(|node| segment.ping(node) == [[0; 3]; 2]));
    segment.set_detours(true);
    let [entry, owner] = segment.until_detours(2 * PINGS);
    let passed = segment.counts("packets_in")[entry - 1];
    segment.finish(segment.download("1G"));
    assert!(segment.counts("detours_received")[owner - 1] > FILE_BYTES as u64 / 1500);
    assert!(segment.counts("packets_in")[entry - 1] < passed + 100);
    let (_, said) = segment.rig.attempt(CLIENT, "curl -sSv --max-time 20 http://192.0.2.9:9/");
    assert!(said.contains("refused"), "the owner's reset takes the route: {said}");
    let download = segment.download("4M");
    segment.set_detours(false);
    segment.finish(download);
    until(&segment.rig, |_| segment.ping(entry) == [[0; 3]; 2]);
}

#[test]
fn a_side_that_filters_the_owners_address_gets_no_detours() {
    let Some(segment) = Segment::new(None) else { return };
    let members = [1, 2, 3].map(|node| mac(SERVER, node)).join(", ");
    let rules = format!(
        "table bridge filter {{\nchain forward {{\ntype filter hook forward priority 0\n\
         ether daddr {{ {members} }} drop\n}}\n}}\n"
    );
    std::fs::write(segment.rig.directory.path().join("rules"), rules).unwrap();
    let (is_filtered, _) = segment.rig.attempt(SERVER, "nft -f rules");
    for node in (1..=3).filter(|_| !is_filtered) {
        // Without filters for bridges, isolated ports do the same.
        segment.rig.run(SERVER, &format!("ip link set n{node} type bridge_slave isolated on"));
    }
    segment.set_detours(true);
    let [entry, _] = segment.until_detours(PINGS);
    segment.finish(segment.download("1G"));
    assert!(segment.ping(entry)[0][entry - 1] < 2 * PINGS);
}

#[test]
fn a_download_survives_the_death_of_the_owner_behind_its_detour() {
    let Some(mut segment) = Segment::new(Some(DEFAULT_TIMING)) else { return };
    segment.set_detours(true);
    let [entry, owner] = segment.until_detours(2 * PINGS);
    let before = segment.counts("detoured")[entry - 1];
    let download = segment.download("2M");
    until(&segment.rig, |_| segment.counts("detoured")[entry - 1] > before + 100);
    segment.nodes[owner - 1].child.kill().unwrap();
    segment.finish(download);
    // The socket's buffer may have held the rest of the first one.
    segment.finish(segment.download("1G"));
}
