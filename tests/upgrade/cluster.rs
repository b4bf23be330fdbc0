//! Three nodes with a directory and an address each, as on three hosts. An operator upgrades them
//! one by one, as `docs/changes.md` says, and accidents kill them.

use crate::process::{Node, PROGRAM, Starting, TIMEOUT, command_of, form, join, own_address};
use crate::traffic::Traffic;
use nearstate_placement::messages::api::Request;
use nearstate_store::{Epoch, ShardId};
use rustix::process::Signal;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Instant;

const NODES: u16 = 3;
/// Port of the first node. Each test has an address of its own.
const FIRST_PORT: u16 = 15_300;

/// Directories, addresses and durability of the nodes.
struct Hosts {
    scratch: tempfile::TempDir,
    address: String,
    durability: &'static str,
}

impl Hosts {
    fn listen(&self, host: u16) -> String {
        format!("{}:{}", self.address, FIRST_PORT + host)
    }

    /// The configuration of a node for the first release. The node keeps it over the upgrade.
    fn config(&self, host: u16, directory: &Path) -> String {
        let others = (1..=NODES).filter(|other| *other != host).map(|other| self.listen(other));
        let others = others.map(|other| format!("\"{other}\"")).collect::<Vec<_>>().join(", ");
        let config = if host == 1 {
            form(directory).replace("shards = 2", &format!("shards = 2, seeds = [{others}]"))
        } else {
            join(directory, &format!("n{host}"), "?").replace("\"?\"", &others)
        };
        let config = config.replace("127.0.0.1:0", &self.listen(host));
        let durability = format!("durability = \"{}\"", self.durability);
        let known = |line: &&str| !line.trim_start().starts_with("state-directory");
        let lines = config.lines().filter(known).collect::<Vec<_>>().join("\n");
        lines.replacen("start =", &format!("{durability}\nstart ="), 1)
    }

    fn start(&self, host: u16, program: &Path) -> Node {
        self.spawn(host, program).ready()
    }

    fn spawn(&self, host: u16, program: &Path) -> Starting {
        let directory = self.scratch.path().join(host.to_string());
        std::fs::create_dir_all(&directory).unwrap();
        let file = format!("n{host}.toml");
        let mut command = command_of(program, &directory, &file, &self.config(host, &directory));
        command.env("STATE_DIRECTORY", &directory);
        Starting::new(&directory, &file, command)
    }
}

/// The running nodes, each with its program.
pub(crate) struct Cluster {
    hosts: Hosts,
    nodes: Vec<(Node, PathBuf)>,
    traffic: Traffic,
}

impl Cluster {
    /// Starts three nodes of this program.
    pub(crate) fn start(program: &Path, durability: &'static str) -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let hosts = Hosts { scratch, address: own_address(), durability };
        let start = |host| (hosts.start(host, program), program.to_owned());
        let nodes: Vec<_> = (1..=NODES).map(start).collect();
        let traffic = Traffic::start();
        nodes.iter().for_each(|(node, _)| traffic.node_up(node));
        Self { hosts, nodes, traffic }
    }

    /// Waits until the next node may restart, by the rule that `docs/changes.md` gives.
    fn settle(&self) {
        let node = &self.nodes[0].0;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let (is_well, status) = node.json("status");
            if is_well && status["shards_short_of_replicas"] == json!([]) {
                return;
            }
            assert!(Instant::now() < deadline, "{status:#}");
            // Waits for a newer map, up to the timeout.
            node.try_ask(&Request::GetMap { newer_than: Epoch(u64::MAX - 1), wait_ms: 100 });
        }
    }

    /// Begins new flows in the present state of the cluster, and waits until all flows have gone
    /// on. Checks that all replicas are equal. Prints the longest gap since the last call.
    pub(crate) fn check(&self, event: &str, new_flows: u16) {
        self.settle();
        self.traffic.begin(new_flows);
        let round = self.traffic.round();
        self.nodes[0].0.replicas_agree(NODES.into());
        println!(
            "{event}: longest gap {} ms, {} packets sent again, {} flows",
            round.longest_gap_ms, round.repeated, round.flows
        );
    }

    /// Kills the owner of a shard and starts the same program again. Returns the name of the node.
    pub(crate) fn kill_owner(&mut self, shard: ShardId) -> String {
        let map =
            self.nodes[0].0.map_with(Epoch(0), |map| map.shard(shard).unwrap().owner.is_some());
        let (owner, _) = map.shard(shard).unwrap().owner.unwrap();
        let at = self.nodes.iter().position(|(node, _)| node.id == owner).expect("it runs");
        let program = self.nodes[at].1.clone();
        assert_eq!(self.restart(at, Signal::KILL, &program), None);
        self.nodes[at].0.name.clone()
    }

    /// Ends a node in good order, and starts the present program in its place.
    pub(crate) fn upgrade(&mut self, at: usize) {
        assert_eq!(self.restart(at, Signal::TERM, Path::new(PROGRAM)), Some(0));
    }

    /// Confirms the upgrade, after which no node can return to the release. Returns whether the
    /// cluster accepts that.
    pub(crate) fn confirm(&self) -> bool {
        self.nodes[0].0.run("upgrade confirm").status.success()
    }

    pub(crate) fn refusal_of_an_edge(&self) -> String {
        let file = self.hosts.scratch.path().join("edge.toml");
        std::fs::write(&file, "as = 65000\naddress = '10.255.0.1'").unwrap();
        let output = self.nodes[0].0.run(&format!("edge apply {}", file.display()));
        String::from_utf8(output.stderr).unwrap()
    }

    /// Removes half of the NAT's addresses, so that ports have to pass between slots. Returns the
    /// error of the command.
    pub(crate) fn remove_addresses(&self) -> Result<(), String> {
        let file = self.hosts.scratch.path().join("settings.toml");
        let node = &self.nodes[0].0;
        let shown = node.printed("config show");
        std::fs::write(&file, shown.replace("198.19.0.0/28", "198.19.0.0/29")).unwrap();
        let output = node.run(&format!("config apply {}", file.display()));
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8(output.stderr).unwrap())
        }
    }

    /// Ends a node by a signal, and starts a program in its place. Returns the exit code.
    fn restart(&mut self, at: usize, signal: Signal, program: &Path) -> Option<i32> {
        let node = &mut self.nodes[at].0;
        let code = node.end_by(signal);
        self.traffic.node_down(node.id);
        let node = self.hosts.start(at as u16 + 1, program);
        self.traffic.node_up(&node);
        self.nodes[at] = (node, program.to_owned());
        code
    }

    /// Kills all nodes, and starts these programs. A cluster in memory loses its flows.
    pub(crate) fn restart_all(self, programs: [&Path; NODES as usize]) -> Self {
        let Self { hosts, nodes, traffic } = self;
        traffic.end();
        drop(nodes);
        let starting = Vec::from_iter((1..).zip(programs).map(|(at, it)| hosts.spawn(at, it)));
        let nodes = starting.into_iter().map(Starting::ready).zip(programs.map(Path::to_owned));
        let nodes = Vec::from_iter(nodes);
        let traffic = Traffic::start();
        nodes.iter().for_each(|(node, _)| traffic.node_up(node));
        Self { hosts, nodes, traffic }
    }

    pub(crate) fn founder(&self) -> &Node {
        &self.nodes[0].0
    }

    /// Adds lines to the settings.
    pub(crate) fn add_settings(&self, lines: &str) {
        let file = self.hosts.scratch.path().join("settings.toml");
        let shown = self.founder().printed("config show");
        std::fs::write(&file, format!("{shown}\n{lines}\n")).unwrap();
        self.founder().printed(&format!("config apply {}", file.display()));
    }

    /// Checks that no flow has lost its external endpoint.
    pub(crate) fn end(self) {
        self.traffic.end();
    }
}
