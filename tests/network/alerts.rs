//! Each shipped alert rule fires in a real Prometheus at its real fault, and no other rule does.
//!
//! A new rule needs a function that causes its fault, and a line in `faults!`.

use crate::prometheus::{Prometheus, RULES, metrics_address};
use crate::rig::{CLIENT, NODES, PROGRAM, Rig, Running, SERVER, can_use};
use nearstate_test_rig::node_file;
use nearstate_test_rig::stall::StalledPipe;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::time::Duration;

/// The longest `for` of a rule that the long tests sit out.
const PATIENCE: Duration = Duration::from_secs(60);
/// With long timeouts, owners keep their shards on a busy machine.
const TIMING: &str = "timing = { heartbeat-ms = 100, election-min-ms = 1500, \
                      election-max-ms = 2000, lease-ms = 1000 }";
const TARGET: &str = "--node 127.0.0.1:7001 --cluster network --key-file cluster.key";
/// A port without a server in the namespace of the nodes.
const CLOSED_PORT: &str = "127.0.0.1:9";
/// Names a file of alerts in a directory that does not exist.
const NO_ALERT_FILE: (&str, &str) = ("cluster =", "alerts-file = 'missing/eve.json'\ncluster =");
/// Lets followers read their own replicas, instead of the owner's memory.
const NO_SHARED_MEMORY: (&str, &str) = ("cluster =", "shared-memory-reads = false\ncluster =");
const OWN_ADDRESS: (&str, &str) = ("mtu =", "node-addresses = ['192.0.2.11']\nmtu =");
const OWN_MAC: (&str, &str) = ("mtu =", "mac = '02:00:00:00:00:02'\nmtu =");
const UPLINK: (&str, &str) = (
    "[chain.nat]",
    "[[chain.uplink]]\nattachment = 'outside'\naddresses = ['198.19.0.0/16']\n[chain.nat]",
);
const PEER: &str =
    "[router.bgp]\nas = 65001\n[[router.bgp.peer]]\naddress = '192.0.2.9'\nas = 65000\n";
const BIRD: &str = "router id 192.0.2.9; protocol device {} protocol bgp node { multihop; \
    local as 65000; neighbor 192.0.2.11 as 65001; connect delay time 1; \
    ipv4 { import all; export none; }; }";
/// Sends one UDP packet of each of some flows, from up to 4,000 hosts in turn.
const SEND_FLOWS: &str = "
import socket, sys, time
for flow in range(int(sys.argv[1])):
    host = flow % 4000
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.bind((f'10.0.{128 + host // 250}.{1 + host % 250}', 0))
        sender.sendto(b'?', ('192.0.2.9', 9))
    time.sleep(0.002)
";
/// Sends more packets of one flow than the ring of an interface has room for.
const SEND_BURST: &str = "
import socket
sender = socket.socket(type=socket.SOCK_DGRAM)
for _ in range(50000):
    sender.sendto(b'?', ('192.0.2.9', 9))
";

/// Makes a long test of each fault. The fault raises exactly the alerts in its line.
macro_rules! faults {
    ($($fault:ident($setup:expr) => $alerts:expr;)*) => {
        const TESTED: &[&[&str]] = &[$(&$alerts),*];

        mod fire_at {
            use super::*;
            $(
                #[test]
                #[ignore = "long: .ci/long programs"]
                fn $fault() {
                    check(&$setup, super::$fault, &$alerts, PATIENCE);
                }
            )*
        }
    };
}

faults! {
    traffic_in_a_healthy_cluster(THREE) => [];
    one_node_down(THREE) => ["NodeDown", "ReplicaMissing"];
    two_nodes_down(THREE) => ["NodeDown", "ReplicaMissing", "ShardWithoutLeader"];
    all_nodes_down(THREE) => ["NodeDown", "AllNodesDown"];
    a_replica_behind(THREE) => ["NodeDown", "ReplicaMissing", "ReplicaLagging"];
    a_follower_that_delays_writes(THREE.with(&[NO_SHARED_MEMORY])) => ["FollowerRefused"];
    a_full_table(ONE.with(&[("= 65536", "= 64")])) => ["TableNearlyFull", "FlowsRefused"];
    exhausted_ports(ONE.with(&[("0.0/28", "0.0/32")])) => ["PortsNearlyUsed", "FlowsRefused"];
    a_full_disk(ONE) => ["DiskFull"];
    a_link_down(ONE) => ["InterfaceDown"];
    a_stalled_pipe(ONE) => ["PipeStalled"];
    a_dead_backend(BALANCER) => ["BackendDown"];
    a_service_without_live_backends(BALANCER) => ["BackendDown", "ServiceDown"];
    a_drained_service(BALANCER) => ["Problem"];
    a_backend_out_of_reach(BALANCER) => ["ProbesFailing"];
    a_silent_gateway(ONE) => ["NextHopSilent"];
    settings_that_cannot_be_saved(ONE) => ["SettingsUnsaved"];
    a_host_that_forwards(ONE.with(&[OWN_MAC])) => ["SettingsNotEnforced"];
    alerts_that_cannot_be_written(ONE.with(&[NO_ALERT_FILE])) => ["AlertFileFailing"];
    frames_lost_before_the_node(ONE) => ["FramesLost"];
    a_second_cluster(ONE.with(&[("1 }", "1, seeds = [\"127.0.0.1:7002\"] }")])) => ["OtherCluster"];
    an_unfinished_key_change(ONE) => ["KeyChangeUnfinished"];
    a_peer_without_bgp(ONE.with(&[OWN_ADDRESS])) => ["BgpSessionDown", "NotAnnouncing"];
    a_flapping_session(ONE.with(&[OWN_ADDRESS])) => ["BgpSessionFlapping"];
    a_crowded_edge_without_its_reflector(ONE) => ["EdgeSessionDown", "LabelsNearlyUsed"];
    a_gateway_without_bfd(ONE.with(&[OWN_ADDRESS, UPLINK])) => ["BfdDown", "UplinkDown"];
    an_address_in_use(ONE.with(&[OWN_ADDRESS])) => ["AddressConflict"];
}

fn traffic_in_a_healthy_cluster(cluster: &mut Cluster) {
    cluster.send_flows(500);
    // No rule was even pending since the cluster became whole.
    cluster.prometheus.until("min(nearstate_uptime_seconds) > 60");
    assert_eq!(cluster.prometheus.query("last_over_time(ALERTS[30s])"), [""; 0]);
    assert_eq!(cluster.prometheus.query("count(nearstate_shard_entries > 0) == 3").len(), 1);
}

fn one_node_down(cluster: &mut Cluster) {
    cluster.kill(cluster.owner());
    cluster.prometheus.until(r#"count(nearstate_members{state="alive"} == 2) == 2"#);
    cluster.prometheus.until("count(nearstate_shard_owned == 1) == 2 and count(up == 0) == 2");
    assert_eq!(cluster.prometheus.query("nearstate_replica_lag_entries > 1000"), [""; 0]);
}

fn two_nodes_down(cluster: &mut Cluster) {
    cluster.kill(2);
    cluster.kill(3);
    cluster.prometheus.until(
        r#"max(nearstate_shard_has_leader) == 0 and max(nearstate_shard_voters) == 1
           and max(nearstate_members{state="alive"}) == 1"#,
    );
}

fn all_nodes_down(cluster: &mut Cluster) {
    (1..=3).for_each(|node| cluster.kill(node));
}

fn a_replica_behind(cluster: &mut Cluster) {
    let owner = cluster.owner();
    cluster.rig.steer(&[owner]);
    cluster.signal(owner % 3 + 1, Signal::STOP);
    // Flows that begin at the same time share a log entry.
    let is_behind = (0..10).any(|_| {
        cluster.send_flows(1500);
        !cluster.prometheus.query("nearstate_replica_lag_entries > 1000").is_empty()
    });
    assert!(is_behind);
}

fn a_follower_that_delays_writes(cluster: &mut Cluster) {
    let is_refused_often = (0..60).any(|_| {
        let owner = cluster.owner();
        let follower = owner % 3 + 1;
        cluster.rig.steer(&[follower]);
        // Packets make the follower ask for a lease, for longer than these refusals last.
        cluster.send_flows(3);
        let instance = metrics_address(follower);
        cluster
            .prometheus
            .until(&format!("nearstate_replica_lease_held{{instance='{instance}'}} == 1"));
        cluster.rig.steer(&[owner]);
        cluster.signal(follower, Signal::STOP);
        // The server's reset changes an entry, which waits for the end of the follower's lease.
        cluster.rig.attempt(CLIENT, "curl -s --noproxy * --max-time 5 http://192.0.2.9:9/");
        cluster.signal(follower, Signal::CONT);
        !cluster.prometheus.query("ALERTS{alertname='NearstateFollowerRefused'}").is_empty()
    });
    assert!(is_refused_often);
}

fn a_full_table(cluster: &mut Cluster) {
    cluster.send_flows(200);
}

fn exhausted_ports(cluster: &mut Cluster) {
    // Each host takes one of the address's 1,008 port blocks.
    cluster.send_flows(2000);
}

/// The node starts again, with its state on a small disk that only it sees.
fn a_full_disk(cluster: &mut Cluster) {
    cluster.nodes.clear();
    let directory = cluster.rig.directory.path();
    // The node forms a new cluster, which the mark of the old one would prevent.
    std::fs::remove_file(directory.join("network.n1.formed")).unwrap();
    let logs = format!("durability = 'disk'\nlog-directory = '{}/small'\n", directory.display());
    cluster.rig.edit(1, |config| logs + &config);
    let script = format!(
        "mkdir small && mount -t tmpfs -o size=200m,mode=700 small small && \
         exec {PROGRAM} node --config n1.toml"
    );
    std::fs::write(directory.join("script"), script).unwrap();
    cluster.nodes.push(cluster.rig.start(NODES, "unshare --mount sh script"));
    let small = format!("/proc/{}/cwd/small", cluster.nodes[0].child.id());
    assert!(!cluster.rig.attempt(NODES, &format!("dd if=/dev/zero of={small}/other bs=1M")).0);
    // A log has reserved room. Flows would fill the table first, so large files of a tenant do it.
    let refusal = (0..500).find_map(|version| {
        let tenant = format!(
            "# {}{version}\nname = 'a'\nquota.entries = 400\nchain.functions = ['firewall']\n\
             addresses = ['10.7.0.0/24']\n\
             router.inside = {{ vlan = 7, addresses = ['10.7.0.1/24'] }}",
            "x".repeat(60_000)
        );
        std::fs::write(directory.join("tenant"), tenant).unwrap();
        let (is_applied, said) =
            cluster.rig.attempt(NODES, &format!("{PROGRAM} tenant apply tenant {TARGET}"));
        (!is_applied).then_some(said)
    });
    let (_, status) = cluster.rig.attempt(NODES, &format!("{PROGRAM} status {TARGET}"));
    assert!(status.contains("its disk is full"), "{refusal:?} {status}");
}

fn a_link_down(cluster: &mut Cluster) {
    cluster.rig.run(NODES, "ip link set out1 down");
}

fn a_stalled_pipe(cluster: &mut Cluster) {
    cluster.stall = Some(StalledPipe::of(&cluster.nodes[0].child).unwrap());
}

fn a_dead_backend(cluster: &mut Cluster) {
    cluster.check_backends(&[CLOSED_PORT, &metrics_address(1)]);
}

fn a_service_without_live_backends(cluster: &mut Cluster) {
    cluster.check_backends(&[CLOSED_PORT]);
}

fn a_drained_service(cluster: &mut Cluster) {
    cluster.serve_by("{ endpoint = '127.0.0.1:9', weight = 0 }", "");
    cluster.prometheus.until(r#"nearstate_problems{severity="critical", subject="services"} == 1"#);
}

fn a_backend_out_of_reach(cluster: &mut Cluster) {
    // The nodes' host has no route to the inside host.
    cluster.check_backends(&["10.0.0.7:80"]);
}

fn a_silent_gateway(cluster: &mut Cluster) {
    cluster.rig.run(SERVER, "ip link set n1 arp off");
}

fn settings_that_cannot_be_saved(cluster: &mut Cluster) {
    let directory = cluster.rig.directory.path();
    let change = |from: &str, to: &str| {
        let shown = cluster.rig.run(NODES, &format!("{PROGRAM} config show {TARGET}"));
        std::fs::write(directory.join("edited"), shown.replace(from, to)).unwrap();
        cluster.rig.run(NODES, &format!("{PROGRAM} config apply edited {TARGET}"));
    };
    change("allow in udp", "allow in tcp");
    let mut paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let saved = paths.find(|path| path.to_str().unwrap().ends_with(".settings.toml")).unwrap();
    std::fs::create_dir(saved.with_extension("toml.tmp")).unwrap();
    change("allow in tcp", "allow in udp");
}

/// A chain at another hook has the name that the node needs.
fn a_host_that_forwards(cluster: &mut Cluster) {
    for words in [
        "nft add table inet nearstate-out1",
        "nft add chain inet nearstate-out1 transit { type filter hook input priority 0 ; }",
        "ip link set out1 address 02:00:00:00:00:02",
        "sysctl -qw net.ipv4.ip_forward=1",
    ] {
        cluster.rig.run(NODES, words);
    }
}

fn alerts_that_cannot_be_written(cluster: &mut Cluster) {
    let shown = cluster.rig.run(NODES, &format!("{PROGRAM} config show {TARGET}"));
    let rules = "\n[chain.ips]\nrules = ['alert udp any any -> any 9 (sid:1;)']";
    let edited = shown.replace("functions = [", "functions = ['ips', ") + rules;
    std::fs::write(cluster.rig.directory.path().join("edited"), edited).unwrap();
    cluster.rig.run(NODES, &format!("{PROGRAM} config apply edited {TARGET}"));
    cluster.send_flows(3);
    cluster.prometheus.until("nearstate_alerts_waiting >= 3");
}

fn frames_lost_before_the_node(cluster: &mut Cluster) {
    // The client learns the node's Ethernet address.
    cluster.send_flows(10);
    cluster.signal(1, Signal::STOP);
    cluster.python(SEND_BURST, 0);
    cluster.signal(1, Signal::CONT);
}

fn a_second_cluster(cluster: &mut Cluster) {
    cluster.start(2, &node_file::form(1), &[]);
}

fn an_unfinished_key_change(cluster: &mut Cluster) {
    cluster.rig.run(NODES, &format!("{PROGRAM} key add cluster.key"));
    cluster.rig.run(NODES, &format!("{PROGRAM} reload {TARGET}"));
}

fn a_peer_without_bgp(cluster: &mut Cluster) {
    // The node needs the peer's routes, because it has no other default route.
    let routes = r#"routes = ["default via 192.0.2.9", "default via 2001:db8:2::9"]"#;
    cluster.reload(|config| config.replace(routes, "") + PEER + "accept = ['default']");
}

fn a_flapping_session(cluster: &mut Cluster) {
    std::fs::write(cluster.rig.directory.path().join("bird.conf"), BIRD).unwrap();
    cluster.rig.run(SERVER, "ip route add 192.0.2.11 dev n1");
    let bird = cluster.rig.command(SERVER, "bird -f -c bird.conf -s bird.ctl").spawn().unwrap();
    cluster.nodes.push(Running { child: bird.into(), line: "bird".to_owned() });
    cluster.reload(|config| config + PEER);
    for sessions in 1..=5 {
        let series = "nearstate_bgp_peer_events_total{event='sessions-established'}";
        cluster.prometheus.until(&format!("{series} >= {sessions}"));
        cluster.rig.run(SERVER, "birdc -s bird.ctl restart node");
    }
}

fn a_crowded_edge_without_its_reflector(cluster: &mut Cluster) {
    let edge = "as = 1\naddress = '10.255.0.1'\nlabels = [16, 17]\n\
                peer = [{ address = '192.0.2.9', as = 1 }]";
    let tenant = "name = 'red'\nrouter.inside = { vlan = 101, addresses = ['10.1.0.1/24'] }\n\
                  vpn = { distinguisher = '1:1', targets = ['1:1'] }";
    for (command, text) in [("edge", edge), ("tenant", tenant)] {
        std::fs::write(cluster.rig.directory.path().join(command), text).unwrap();
        cluster.rig.run(NODES, &format!("{PROGRAM} {command} apply {command} {TARGET}"));
    }
}

fn a_gateway_without_bfd(cluster: &mut Cluster) {
    cluster.reload(|config| config.replace("via 192.0.2.9", "via 192.0.2.9 bfd"));
}

fn an_address_in_use(cluster: &mut Cluster) {
    cluster.rig.run(SERVER, "ip addr add 192.0.2.11/32 dev n1");
    cluster.rig.attempt(SERVER, "ping -c 2 -W 1 -I 192.0.2.11 198.19.0.1");
}

#[test]
fn the_loss_of_a_majority_raises_its_alerts() {
    let alerts = ["NodeDown", "ReplicaMissing", "ShardWithoutLeader"];
    check(&THREE, two_nodes_down, &alerts, Duration::ZERO);
}

#[test]
fn a_problem_of_the_status_raises_an_alert_without_a_rule_of_its_own() {
    check(&BALANCER, a_drained_service, &["Problem"], Duration::ZERO);
}

#[test]
fn every_rule_has_a_test_with_its_fault() {
    let rules = std::fs::read_to_string(RULES).unwrap();
    let shipped = rules.lines().filter_map(|line| Some(line.split_once("- alert: ")?.1.to_owned()));
    let tested: BTreeSet<String> = TESTED.concat().into_iter().map(full_name).collect();
    assert_eq!(shipped.collect::<BTreeSet<_>>(), tested);
}

fn full_name(alert: &str) -> String {
    format!("Nearstate{alert}")
}

/// The cluster before its fault. It has one flow shard, and a replica on each node.
struct Setup {
    nodes: usize,
    /// Texts in the configurations, each with its replacement.
    edits: &'static [(&'static str, &'static str)],
}

const ONE: Setup = Setup { nodes: 1, edits: &[] };
const THREE: Setup = Setup { nodes: 3, edits: &[] };
const BALANCER: Setup = ONE.with(&[
    ("\"nat\"]", "\"load-balancer\"]"),
    ("[chain.nat]", "[chain.load_balancer]"),
    ("addresses = [\"198.19.0.0/28\"]", "service = []"),
    ("[[chain.nat.static]]", ""),
    ("external = \"198.19.1.1\"", ""),
    ("inside = \"10.0.0.8\"", ""),
]);

impl Setup {
    const fn with(self, edits: &'static [(&'static str, &'static str)]) -> Self {
        Self { edits, ..self }
    }
}

/// Starts a cluster without alerts, causes a fault, and waits for exactly these alerts.
fn check(setup: &Setup, fault: fn(&mut Cluster), alerts: &[&str], patience: Duration) {
    if !can_use(&["prometheus", "curl", "python3", "sysctl", "bird"]) {
        return;
    }
    let Setup { nodes, edits } = *setup;
    let mut rig = Rig::new(3);
    rig.timing = TIMING;
    rig.steer(&(1..=nodes).collect::<Vec<_>>());
    rig.run(CLIENT, "ip route add local 10.0.128.0/20 dev lo");
    rig.run(CLIENT, "sysctl -qw net.ipv4.conf.all.arp_announce=2");
    rig.run(NODES, &format!("{PROGRAM} key cluster.key"));
    let prometheus = Prometheus::start(&rig, nodes);
    let mut cluster = Cluster { rig: &rig, stall: None, nodes: Vec::new(), prometheus };
    let form = format!("{{ form = {{ slots = 64, shards = 1, replicas = {nodes} }}}}");
    cluster.start(1, &form, edits);
    (2..=nodes).for_each(|node| cluster.start(node, &node_file::join("127.0.0.1:7001"), edits));
    cluster.prometheus.until(&format!(
        "count(nearstate:up == 1) == {nodes} and min(nearstate_shard_voters) == {nodes}"
    ));
    cluster.prometheus.until_alerts(&[], patience);
    fault(&mut cluster);
    let alerts: Vec<String> = alerts.iter().copied().map(full_name).collect();
    cluster.prometheus.until_alerts(&alerts, patience);
}

/// Nodes between a client and a server, and the Prometheus that watches them.
struct Cluster<'a> {
    rig: &'a Rig,
    /// It ends before the nodes, because a traced process cannot be waited for.
    stall: Option<StalledPipe>,
    /// The processes of n1, n2 and so on.
    nodes: Vec<Running>,
    prometheus: Prometheus<'a>,
}

impl Cluster<'_> {
    fn start(&mut self, node: usize, start: &str, edits: &[(&str, &str)]) {
        let words = self.rig.configure(node, "af-packet", start);
        self.rig.edit(node, |mut config| {
            let usual = [("= 4096", "= 65536"), ("\"10.0.0.0/24\"", "\"10.0.0.0/16\"")];
            for (from, to) in usual.iter().chain(edits) {
                assert!(config.contains(from), "{from}");
                config = config.replacen(from, to, 1);
            }
            let metrics = metrics_address(node);
            format!("metrics = \"{metrics}\"\nkey-file = \"cluster.key\"\n{config}")
        });
        self.nodes.push(self.rig.start(NODES, &words));
    }

    /// Changes the configuration of the first node while it runs.
    fn reload(&self, change: impl FnOnce(String) -> String) {
        self.rig.edit(1, change);
        self.rig.run(NODES, &format!("{PROGRAM} reload {TARGET}"));
    }

    /// The node that owns the flow shard.
    fn owner(&self) -> usize {
        let owner = self.prometheus.until(r#"nearstate_shard_owned{shard="1"} == 1"#);
        (1..=self.nodes.len()).find(|node| owner["instance"] == metrics_address(*node)).unwrap()
    }

    fn signal(&self, node: usize, signal: Signal) {
        kill_process(Pid::from_child(&self.nodes[node - 1].child), signal).unwrap();
    }

    fn kill(&self, node: usize) {
        self.signal(node, Signal::KILL);
    }

    /// Gives the balancer a service with these backends and a health check.
    fn check_backends(&self, backends: &[&str]) {
        let backends: String =
            backends.iter().map(|it| format!("{{ endpoint = '{it}' }},")).collect();
        self.serve_by(&backends, "check = {}");
    }

    fn serve_by(&self, backends: &str, keys: &str) {
        let document = format!(
            "[chain]\nfunctions = ['load-balancer']\n[[chain.load_balancer.service]]\n\
             protocol = 'tcp'\naddress = '198.19.0.80:80'\nbackends = [{backends}]\n{keys}"
        );
        std::fs::write(self.rig.directory.path().join("checked"), document).unwrap();
        self.rig.run(NODES, &format!("{PROGRAM} config apply checked {TARGET}"));
    }

    fn send_flows(&self, flows: usize) {
        self.python(SEND_FLOWS, flows);
    }

    /// Runs a script on the client.
    fn python(&self, script: &str, argument: usize) {
        let mut python = self.rig.command(CLIENT, "python3 -c");
        assert!(python.arg(script).arg(argument.to_string()).status().unwrap().success());
    }
}
