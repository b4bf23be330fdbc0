//! Namespaces, links and programs of one test. They are removed when the test ends, also after a
//! failure. The next test removes the remains of a killed one.

use nearstate_test_rig::command::ip;
use nearstate_test_rig::guards::KillOnDrop;
use nearstate_test_rig::node_file::{self, NodeFile};
use nearstate_test_rig::wait::Wait;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use rustix::time::Timespec;
use std::io::{BufRead, BufReader};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The program under test. The gate names the optimized one, which keeps its leases on a busy host.
pub(crate) const PROGRAM: &str = match option_env!("NEARSTATE_PROGRAM") {
    Some(named) => named,
    None => env!("CARGO_BIN_EXE_nearstate"),
};
/// Prefix of all namespaces. The process id and the number of the rig follow.
const PREFIX: &str = "nearstate-test-";
/// Namespaces of the inside host and of the outside host.
pub(crate) const CLIENT: &str = "client";
pub(crate) const SERVER: &str = "server";
/// Namespace of all nodes, which communicate over its loopback interface.
pub(crate) const NODES: &str = "nodes";
/// The address of the first node, through which the others join.
pub(crate) const SEED: &str = "127.0.0.1:7001";
/// The flags that lead a command to the first node.
pub(crate) const TARGET: &str = "--node 127.0.0.1:7001 --cluster network";
/// Leases that outlast the pauses of a busy host. When one lapses, commands find no owner.
pub(crate) const LONG_LEASES: &str = "timing = { heartbeat-ms = 30, election-min-ms = 500, \
                                      election-max-ms = 700, lease-ms = 400 }";
/// For tests of leases and of failovers.
pub(crate) const DEFAULT_TIMING: &str = "";
/// Limit of waits and of sockets. Even on a busy host only a hang reaches it.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const WAIT: Wait = Wait::up_to(TIMEOUT);

static RIGS: AtomicU32 = AtomicU32::new(0);

/// Whether a test that uses these programs in namespaces can run. If not, it is reported as
/// skipped.
pub(crate) fn can_use(programs: &[&str]) -> bool {
    nearstate_test_needs::root() && nearstate_test_needs::programs(&[&["ip"], programs].concat())
}

/// Returns the value of `start`: node 1 forms a cluster with so many shards, and others join it.
pub(crate) fn form_or_join(node: usize, shards: u16) -> String {
    if node == 1 { node_file::form(shards) } else { node_file::join(SEED) }
}

/// See the module's text.
pub(crate) struct Rig {
    prefix: String,
    /// The key `remote` of the chain: what a node does with a packet whose state another node owns.
    pub(crate) remote: &'static str,
    /// Number of packet threads of each node.
    pub(crate) pipes: usize,
    /// The nodes' line with `timing`.
    pub(crate) timing: &'static str,
    pub(crate) directory: tempfile::TempDir,
}

impl Drop for Rig {
    fn drop(&mut self) {
        remove_all(&self.prefix);
    }
}

/// Removes all namespaces with this prefix.
fn remove_all(prefix: &str) {
    let list = Command::new("ip").args(["netns", "list"]).output().unwrap();
    let list = String::from_utf8_lossy(&list.stdout).into_owned();
    for name in list.lines().filter_map(|line| line.split_whitespace().next()) {
        if name.starts_with(prefix) {
            let _ = Command::new("ip").args(["netns", "delete", name]).output();
        }
    }
}

/// Removes the namespaces of killed tests.
fn remove_orphans() {
    let list = Command::new("ip").args(["netns", "list"]).output().unwrap();
    for line in String::from_utf8_lossy(&list.stdout).lines() {
        let Some(rest) = line.strip_prefix(PREFIX) else { continue };
        let process = rest.split('-').next().unwrap_or_default();
        if !Path::new("/proc").join(process).exists() {
            remove_all(&format!("{PREFIX}{process}-"));
        }
    }
}

impl Rig {
    /// Creates a client and a server with a link to each node. The nodes' ends are `in1`, `out1`
    /// and so on, and the other ends `n1` and so on.
    pub(crate) fn new(nodes: usize) -> Self {
        // Two queues are enough for nodes with several packet threads.
        Self::with_queues(nodes, 2)
    }

    /// Does the same with this number of queues in each interface.
    pub(crate) fn with_queues(nodes: usize, queues: usize) -> Self {
        let queues = format!("numtxqueues {queues} numrxqueues {queues}");
        let number = RIGS.fetch_add(1, Ordering::Relaxed);
        remove_orphans();
        let prefix = format!("{PREFIX}{}-{number}-", std::process::id());
        let directory = tempfile::tempdir().unwrap();
        let rig = Self { prefix, remote: "read", pipes: 1, timing: LONG_LEASES, directory };
        for host in [CLIENT, SERVER, NODES] {
            rig.add_host(host);
            rig.run(host, "ip link set lo up");
            // Replies may arrive over another link.
            rig.run(host, "sysctl -qw net.ipv4.conf.all.rp_filter=0");
            rig.run(host, "sysctl -qw net.ipv4.conf.default.rp_filter=0");
            rig.run(host, "sysctl -qw net.ipv4.fib_multipath_hash_policy=1");
        }
        for node in 1..=nodes {
            for (host, side, v4, v6) in [
                (CLIENT, "in", "10.0.0.7/24", "2001:db8:1::7/64"),
                (SERVER, "out", "192.0.2.9/24", "2001:db8:2::9/64"),
            ] {
                let there = rig.name(host);
                let here = rig.name(NODES);
                let cable = format!(
                    "link add n{node} netns {there} {queues} type veth peer name {side}{node} \
                     netns {here} {queues}"
                );
                ip(&cable);
                rig.run(host, &format!("ip addr add {v4} dev n{node} noprefixroute"));
                rig.run(host, &format!("ip addr add {v6} dev n{node} nodad noprefixroute"));
                rig.run(host, &format!("ip link set n{node} up"));
                rig.run(NODES, &format!("ip link set {side}{node} up"));
            }
        }
        // An inside host with a static external address.
        rig.run(CLIENT, "ip addr add 10.0.0.8/32 dev lo");
        if nodes > 0 {
            rig.steer(&(1..=nodes).collect::<Vec<_>>());
        }
        rig
    }

    /// Routes the packets of client and server to these nodes, all packets of a flow to one node.
    pub(crate) fn steer(&self, nodes: &[usize]) {
        for (host, to, gateway) in [
            (CLIENT, "0.0.0.0/0", "10.0.0.1"),
            (CLIENT, "::/0", "2001:db8:1::1"),
            (SERVER, "198.19.0.0/16", "192.0.2.2"),
            (SERVER, "2001:db8:1::/64", "2001:db8:2::2"),
        ] {
            let hop = |node: &usize| format!(" nexthop via {gateway} dev n{node} onlink");
            let hops: String = nodes.iter().map(hop).collect();
            self.run(host, &format!("ip route replace {to}{hops}"));
        }
    }

    /// Puts a switch between each host and the nodes.
    pub(crate) fn switch(&self, nodes: usize) {
        for (host, own, to, gateway) in [
            (CLIENT, "10.0.0.7/24", "0.0.0.0/0", "10.0.0.1"),
            (SERVER, "192.0.2.9/24", "198.19.0.0/16", "192.0.2.2"),
        ] {
            self.run(host, "ip link add lan type bridge");
            self.run(host, "ip link set lan up");
            for node in 1..=nodes {
                self.run(host, &format!("ip addr flush dev n{node}"));
                self.run(host, &format!("ip link set n{node} master lan"));
            }
            self.run(host, &format!("ip addr add {own} dev lan"));
            self.run(host, &format!("ip route replace {to} via {gateway} dev lan"));
        }
    }

    /// Creates the namespace of a host, without links. The rig removes it with all others.
    pub(crate) fn add_host(&self, host: &str) {
        ip(&format!("netns add {}", self.name(host)));
    }

    /// The name of a host's namespace.
    pub(crate) fn name(&self, host: &str) -> String {
        format!("{}{host}", self.prefix)
    }

    /// Calls a function in the namespace of a host. The sockets that it opens stay there.
    pub(crate) fn inside<T: Send>(&self, host: &str, work: impl FnOnce() -> T + Send) -> T {
        let namespace = std::fs::File::open(Path::new("/run/netns").join(self.name(host))).unwrap();
        let work = || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        };
        std::thread::scope(|scope| scope.spawn(work).join().unwrap())
    }

    /// A command that runs on a host.
    pub(crate) fn command(&self, host: &str, words: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(host)]).args(words.split_whitespace());
        command.current_dir(self.directory.path()).stdin(Stdio::null());
        command.env("NEARSTATE_LOG", "warn,openraft=off");
        command
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn run(&self, host: &str, words: &str) -> String {
        let mut command = self.command(host, words);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{command:?}: {}", said(&output));
        said(&output)
    }

    /// Runs a command. Returns whether it succeeded, and its output.
    pub(crate) fn attempt(&self, host: &str, words: &str) -> (bool, String) {
        let output = self.command(host, words).output().unwrap();
        (output.status.success(), said(&output))
    }

    /// Runs a command of the program against the first node. It must succeed.
    pub(crate) fn ask(&self, words: &str) -> String {
        self.run(NODES, &format!("{PROGRAM} {words} {TARGET}"))
    }

    /// Runs a command of the program against the first node, as [`Self::attempt`] does.
    pub(crate) fn try_ask(&self, words: &str) -> (bool, String) {
        self.attempt(NODES, &format!("{PROGRAM} {words} {TARGET}"))
    }

    /// Starts a program, and waits for its first line. Dropping the result kills the program.
    pub(crate) fn start(&self, host: &str, words: &str) -> Running {
        let child = self.command(host, words).stdout(Stdio::piped()).spawn().unwrap();
        Running::of(child, words)
    }

    /// Writes the configuration of a node with this kind of port, and returns its command.
    pub(crate) fn configure(&self, node: usize, kind: &str, start: &str) -> String {
        let Self { remote, pipes, timing, .. } = self;
        let rest = format!(
            r#"
            pipes = {pipes}
            {timing}
            [router.inside]
            addresses = ["10.0.0.1/24", "2001:db8:1::1/64"]
            [router.outside]
            addresses = ["192.0.2.2/24", "2001:db8:2::2/64"]
            routes = ["default via 192.0.2.9", "default via 2001:db8:2::9"]
            mtu = 1400
            [chain]
            functions = ["firewall", "nat"]
            remote = "{remote}"
            inside = ["10.0.0.0/24", "2001:db8:1::/64"]
            [chain.nat]
            addresses = ["198.19.0.0/28"]
            [[chain.nat.static]]
            external = "198.19.1.1"
            inside = "10.0.0.8"
            [chain.firewall]
            rules = ["allow out any", "allow in udp", "allow in icmp"]
            "#
        );
        let name = format!("n{node}");
        let config = NodeFile {
            listen: format!("127.0.0.1:700{node}"),
            table_capacity: 4096,
            port: format!(r#"{{ kind = "{kind}", inside = "in{node}", outside = "out{node}" }}"#),
            rest: &rest,
            ..NodeFile::new("network", &name, self.directory.path(), start)
        };
        std::fs::write(self.directory.path().join(format!("{name}.toml")), config.to_string())
            .unwrap();
        format!("{PROGRAM} node --config {name}.toml")
    }

    /// Changes the text of a node's configuration file.
    pub(crate) fn edit(&self, node: usize, change: impl FnOnce(String) -> String) {
        let file = self.directory.path().join(format!("n{node}.toml"));
        std::fs::write(&file, change(std::fs::read_to_string(&file).unwrap())).unwrap();
    }

    /// Replaces the end of a node's configuration file, from `[chain]` on.
    pub(crate) fn replace_chain(&self, node: usize, tables: &str) {
        self.edit(node, |text| [text.split_once("[chain]").unwrap().0, tables].concat());
    }

    /// Starts a node that forms a cluster.
    pub(crate) fn form(&self, kind: &str) -> Running {
        let node = self.start(NODES, &self.configure(1, kind, &node_file::form(3)));
        assert!(node.line.starts_with("ready "), "{}", node.line);
        node
    }
}

/// A running program. Dropping this kills it.
pub(crate) struct Running {
    pub(crate) child: KillOnDrop,
    /// First line of its output.
    pub(crate) line: String,
}

impl Running {
    pub(crate) fn of(child: Child, words: &str) -> Self {
        Self::with_output(child, words).0
    }

    /// Waits for the first line, and returns also the reader of the following lines.
    pub(crate) fn with_output(mut child: Child, words: &str) -> (Self, BufReader<ChildStdout>) {
        let mut line = String::new();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "it says nothing: {words}");
        (Self { child: KillOnDrop(child), line }, output)
    }

    /// Waits up to a minute until the program ends, and returns whether it succeeded.
    pub(crate) fn outcome(&mut self) -> bool {
        let process = Pid::from_child(&self.child);
        let process = pidfd_open(process, PidfdFlags::empty()).unwrap();
        let limit = Timespec { tv_sec: 60, tv_nsec: 0 };
        let ended = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&limit)).unwrap();
        assert!(ended == 1, "it goes on for a minute: {}", self.line);
        self.child.wait().unwrap().success()
    }
}

fn said(output: &Output) -> String {
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    format!("{out}{err}")
}
