//! Runs the cluster under test: the orchestrator starts and replaces its nodes, and the routers
//! send packets to the live nodes of the cluster map.
//!
//! Each namespace represents a separate host. Therefore nodes do not read each other's memory in
//! place, and communicate over the control network with a cluster key.

use super::address_plan::{
    GATEWAY_INSIDE, GATEWAY_INSIDE_V6, GATEWAY_OUTSIDE, GATEWAY_OUTSIDE_V6, Host, INNER,
    INNER_CONTROL, INNER_V6, INSIDE, INSIDE_V6, OUTER, OUTER_V6, control,
};
use super::config::LabConfig;
use super::error::LabError;
use super::kernel_share::PacketCounts;
use super::namespaces::Lab;
use super::steering::{Middle, Steering};
use super::switches;
use super::system_under_test::{Daemon, route_to, until};
use super::topology::segment;
use crate::demo::nodes::control::{Control, Notification, Order, Settling};
use nearstate_control::DEFAULT_CLUSTER;
use nearstate_orchestrator::event::Event;
use nearstate_orchestrator::executor::{NodeLife, NodeTemplate};
use nearstate_orchestrator::launcher::process::ProcessLauncher;
use nearstate_orchestrator::launcher::{
    BoxFuture, LaunchError, LaunchSpec, Launched, Launcher, ProcessEvent, ProcessNumber,
};
use nearstate_orchestrator::plan::Start;
use nearstate_orchestrator::policy::Policy;
use nearstate_placement::{Map, MemberState};
use nearstate_store::{ClusterKey, NodeId};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The priority that the systemd unit gives a node.
const NICENESS: &str = "--adjustment=-10";
/// Port of the nodes on the control network.
pub(crate) const PORT: u16 = 7001;
/// Time between two checks for commands while no event arrives.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Timeout for a command to the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Time after which a node's counters include the packets of the kernel path, with a margin.
const COUNTERS_DELAY: Duration = Duration::from_millis(150);
/// Name of the key file in the lab's directory.
pub(crate) const KEY_FILE: &str = "cluster.key";

/// Starts each node in the namespace of its host.
struct HostLauncher {
    children: ProcessLauncher,
    /// Name of the lab. The namespace of a host is this name, a hyphen and the host's name.
    lab: String,
}

impl Launcher for HostLauncher {
    fn launch(&mut self, spec: &LaunchSpec) -> Result<Launched, LaunchError> {
        let namespace = format!("{}-{}", self.lab, spec.name);
        let program = spec.program.to_string_lossy().into_owned();
        let before = ["netns", "exec", &namespace, "nice", NICENESS, &program].map(str::to_owned);
        let arguments = before.into_iter().chain(spec.arguments.iter().cloned()).collect();
        // Both commands replace themselves by the node, so the process id is that of the node.
        self.children.launch(&LaunchSpec { program: "ip".into(), arguments, ..spec.clone() })
    }

    fn stop(&mut self, process: ProcessNumber) {
        self.children.stop(process);
    }

    fn kill(&mut self, process: ProcessNumber) {
        self.children.kill(process);
    }

    fn next_event(&mut self) -> BoxFuture<'_, ProcessEvent> {
        self.children.next_event()
    }
}

/// Failures that can be injected into the node that owns most shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Accident {
    /// The process is killed (SIGKILL).
    Kill,
    /// The process is stopped and does not notice it (SIGSTOP).
    Pause,
}

/// Commands to the cluster, each with a channel for its answer.
enum Request {
    Settle(Sender<Result<(), String>>),
    /// Ends the node of this host in good order. The orchestrator starts another one.
    Restart(u16, Sender<Result<(), String>>),
    Harm(Accident, Sender<Result<(), String>>),
    Count(Sender<PacketCounts>),
}

/// A running cluster. Dropping it ends all nodes.
pub(crate) struct Cluster {
    requests: Option<Sender<Request>>,
    /// Further lines for the configurations of nodes that start from now on.
    more_settings: Arc<Mutex<String>>,
    controller: Option<std::thread::JoinHandle<()>>,
    steerers: Vec<Daemon>,
    /// Open vSwitch processes, if the lab steers by OpenFlow.
    _switches: Vec<Daemon>,
}

impl Cluster {
    /// Starts a node on each host, and waits until each shard has an owner and all replicas.
    pub(crate) fn start(lab: &Lab) -> Result<Self, LabError> {
        let switches = prepare(lab)?;
        let failed = |error: &dyn ToString| LabError::Failed(error.to_string());
        let key = lab.directory().join(KEY_FILE);
        let program = std::env::current_exe().map_err(LabError::file("nearstate"))?;
        let config = lab.config.clone();
        let key_file = key.clone();
        let more_settings = Arc::<Mutex<String>>::default();
        let more = more_settings.clone();
        let make = move |life: &NodeLife| {
            let more = more.lock().unwrap_or_else(PoisonError::into_inner);
            format!("{more}{}", configuration(&config, &key_file, life))
        };
        let nodes = fresh_directory(lab)?;
        let template = NodeTemplate::of_program(program, nodes, Arc::new(make));
        let policy = Policy::of_nodes(lab.config.nodes).map_err(|error| failed(&error))?;
        let launcher = HostLauncher { children: ProcessLauncher::new(), lab: lab.name.clone() };
        let control = Control::start(policy, template, launcher, Some(key));
        let control = control.map_err(|error| failed(&error))?;
        let (requests, received) = channel();
        let controller = Controller {
            lab: Lab { name: lab.name.clone(), config: lab.config.clone() },
            control,
            received,
            map: Map::unformed(),
            targets: Vec::new(),
            processes: BTreeMap::new(),
            wanted: lab.config.nodes,
            ready: BTreeSet::new(),
            were_ready: BTreeSet::new(),
            settling: Vec::new(),
            counts: BTreeMap::new(),
            counting: None,
            failure: None,
        };
        let controller =
            std::thread::Builder::new().name("controller".to_owned()).spawn(|| controller.run());
        let controller = Some(controller.map_err(|error| failed(&error))?);
        let requests = Some(requests);
        let steerers = Vec::new();
        let mut cluster =
            Self { requests, more_settings, controller, steerers, _switches: switches };
        cluster.settle()?;
        cluster.steerers = start_steerers(lab, &lab.directory().join("nodes/n1.1/node.toml"))?;
        Ok(cluster)
    }

    /// Waits until each shard has an owner and all replicas.
    pub(crate) fn settle(&self) -> Result<(), LabError> {
        self.ask(Request::Settle)?.map_err(LabError::Failed)
    }

    /// Restarts the nodes of all hosts, one after the other, with further lines in their
    /// configurations.
    pub(crate) fn restart_each(&self, hosts: u16, settings: &str) -> Result<(), LabError> {
        let mut more = self.more_settings.lock().unwrap_or_else(PoisonError::into_inner);
        settings.clone_into(&mut more);
        drop(more);
        for host in 1..=hosts {
            self.ask(|answer| Request::Restart(host, answer))?.map_err(LabError::Failed)?;
            self.settle()?;
        }
        Ok(())
    }

    /// Injects a failure into the only node that gets packets, or else the owner of most shards.
    pub(crate) fn harm(&self, accident: Accident) -> Result<(), LabError> {
        self.ask(|answer| Request::Harm(accident, answer))?.map_err(LabError::Failed)
    }

    /// Returns the packets that the nodes have received so far. Those of a stopped node are
    /// missing.
    pub(crate) fn packet_counts(&self) -> Result<PacketCounts, LabError> {
        std::thread::sleep(COUNTERS_DELAY);
        self.ask(Request::Count)
    }

    fn ask<T>(&self, request: impl FnOnce(Sender<T>) -> Request) -> Result<T, LabError> {
        let (answer, answered) = channel();
        let sent = self.requests.as_ref().map(|requests| requests.send(request(answer)));
        let answered = match sent {
            Some(Ok(())) => answered.recv_timeout(REQUEST_TIMEOUT).ok(),
            _ => None,
        };
        answered.ok_or_else(|| {
            LabError::Failed("the cluster did not answer a command in time".to_owned())
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.steerers.drain(..).for_each(Daemon::finish);
        self.requests = None;
        if let Some(controller) = self.controller.take() {
            // A panic of the thread has already been printed.
            let _ = controller.join();
        }
    }
}

/// Gives the hosts what their nodes need: links, the key, and switches if the lab steers by them.
/// Returns the processes of the switches.
pub(super) fn prepare(lab: &Lab) -> Result<Vec<Daemon>, LabError> {
    for number in 1..=lab.config.nodes {
        lab.ip(Host::Node(number), "link set inside up\nlink set outside up\n")?;
        // Health checks take the control network. The routes of other systems have a lower metric.
        lab.ip(
            Host::Node(number),
            &format!("route replace {INSIDE} via {INNER_CONTROL} metric 999\n"),
        )?;
    }
    let mut switches = Vec::new();
    if lab.config.steering == Steering::Switch {
        for router in [Host::Inner, Host::Outer] {
            switches.extend(switches::start(lab, router)?);
        }
        route_to(lab, Middle::Segment(&[]))?;
    } else if lab.config.chain.detours {
        for router in [Host::Inner, Host::Outer] {
            lab.nft(router, &segment::rules(router, lab.config.nodes))?;
        }
    }
    ensure_key(lab).map(|()| switches)
}

/// Creates the key of the lab's clusters, unless it exists.
pub(super) fn ensure_key(lab: &Lab) -> Result<(), LabError> {
    let key = lab.directory().join(KEY_FILE);
    if !key.exists() {
        ClusterKey::create(&key).map_err(|error| LabError::Failed(error.to_string()))?;
    }
    Ok(())
}

/// Starts the steerers that the lab's steering needs, with the configuration of any node.
pub(super) fn start_steerers(lab: &Lab, config: &Path) -> Result<Vec<Daemon>, LabError> {
    if !matches!(lab.config.steering, Steering::Owners | Steering::Switch) {
        return Ok(Vec::new());
    }
    Ok(vec![
        start_steerer(lab, config, Host::Inner, ["inside", "clients"])?,
        start_steerer(lab, config, Host::Outer, ["outside", "servers"])?,
    ])
}

/// Starts the steerer of a router. Its output goes to a file of the lab.
fn start_steerer(
    lab: &Lab,
    config: &Path,
    router: Host,
    [side, from]: [&str; 2],
) -> Result<Daemon, LabError> {
    let program = std::env::current_exe().map_err(LabError::file("nearstate"))?;
    let mut command = lab.command(router, &program.to_string_lossy());
    command.args(["steer", "--side", side, "--config"]).arg(config);
    if lab.config.steering == Steering::Switch {
        command.args(["--from", switches::BRIDGE, "--switch", &switches::orders(lab, router)]);
    } else {
        command.args(["--from", from]);
    }
    for number in 1..=lab.config.nodes {
        command.args(["--to", &format!("n{number}=n{number}")]);
    }
    let log = format!("steer-{side}.log");
    let mut steerer = Daemon::start(lab, command, &log)?;
    let log = lab.directory().join(log);
    until("a steerer", || {
        let said = std::fs::read_to_string(&log).unwrap_or_default();
        if !steerer.is_alive() {
            return Err(LabError::Failed(format!("the steerer ended: {}", said.trim())));
        }
        Ok(said.contains("steering by map"))
    })?;
    Ok(steerer)
}

/// Creates an empty directory for the cluster's files. Removes the files of an earlier cluster.
pub(super) fn fresh_directory(lab: &Lab) -> Result<PathBuf, LabError> {
    let path = lab.directory().join("nodes");
    // The directory does not exist in a new lab.
    let _ = std::fs::remove_dir_all(&path);
    std::fs::create_dir_all(&path).map_err(LabError::file(&path))?;
    Ok(path)
}

/// The thread that follows the map and updates the routers.
struct Controller {
    lab: Lab,
    control: Control,
    received: Receiver<Request>,
    map: Map,
    /// The hosts that the routers send packets to.
    targets: Vec<u16>,
    /// Process ids by node name.
    processes: BTreeMap<String, u32>,
    /// The wanted number of nodes, and the names of the nodes that serve.
    wanted: u16,
    ready: BTreeSet<String>,
    /// Nodes that have been ready. A member is in the map before it takes packets.
    were_ready: BTreeSet<NodeId>,
    settling: Vec<Sender<Result<(), String>>>,
    /// The last counts of each node, also of killed ones.
    counts: BTreeMap<NodeId, PacketCounts>,
    counting: Option<Sender<PacketCounts>>,
    failure: Option<String>,
}

impl Controller {
    fn run(mut self) {
        loop {
            match self.received.try_recv() {
                Ok(request) => self.on_request(request),
                Err(TryRecvError::Disconnected) => return,
                Err(TryRecvError::Empty) => {}
            }
            if let Some(notification) = self.control.notification_within(POLL_INTERVAL) {
                self.on_notification(notification);
            }
        }
    }

    // An answer is lost if its caller has stopped waiting.
    fn on_request(&mut self, request: Request) {
        match request {
            Request::Settle(answer) => match self.failure.clone() {
                Some(failure) => drop(answer.send(Err(failure))),
                None => {
                    self.settling.push(answer);
                    self.settle_if_ready();
                }
            },
            Request::Harm(accident, answer) => drop(answer.send(self.harm(accident))),
            Request::Count(answer) => {
                self.counting = Some(answer);
                self.control.order(Order::Collect);
            }
            Request::Restart(host, answer) => {
                let name = format!("n{host}");
                let ended = self.signal(&name, Signal::TERM);
                self.ready.remove(&name);
                let _ = answer.send(ended);
            }
        }
    }

    fn on_notification(&mut self, notification: Notification) {
        match notification {
            Notification::Map(map) => {
                self.map = map;
                self.update_routers();
            }
            Notification::Event(Event::Launched { name, pid, .. }) => {
                self.processes.insert(name, pid);
            }
            Notification::Event(Event::Ready { name, node, .. }) => {
                self.ready.insert(name);
                self.were_ready.insert(node.node);
                self.update_routers();
                self.settle_if_ready();
            }
            Notification::Event(Event::Died { name, .. } | Event::Stopped { name, .. }) => {
                self.ready.remove(&name);
                self.settle_if_ready();
            }
            Notification::Event(event @ (Event::StartFailed { .. } | Event::GivenUp { .. })) => {
                eprintln!("{event}");
            }
            Notification::Settled(settled) => {
                // The first map may still be on its way to this thread.
                for answer in self.settling.drain(..) {
                    let _ = answer.send(settled.clone());
                }
            }
            Notification::Failed(why) => {
                for answer in self.settling.drain(..) {
                    let _ = answer.send(Err(why.clone()));
                }
                self.failure = Some(why);
            }
            Notification::Counters(node, counters) => {
                self.counts.insert(node, PacketCounts::of_node(&counters));
            }
            Notification::Collected => {
                if let Some(answer) = self.counting.take() {
                    let _ = answer.send(self.counts.values().copied().sum());
                }
            }
            Notification::Event(_)
            | Notification::Moved { .. }
            | Notification::Killed
            | Notification::Interrupted => {}
        }
    }

    /// Asks the control thread to settle only once all nodes are ready, because that thread sees no
    /// new nodes while it settles.
    fn settle_if_ready(&self) {
        if !self.settling.is_empty() && self.ready.len() == usize::from(self.wanted) {
            self.control.order(Order::Settle(Settling::default()));
        }
    }

    /// Makes the routers send packets to the nodes that take them.
    fn update_routers(&mut self) {
        let mut hosts = ready_hosts(&self.map, &self.were_ready);
        if self.lab.config.has_one_receiver {
            hosts.truncate(1);
        }
        // A switch gets its rules from the steerer.
        let steering = self.lab.config.steering;
        if hosts.is_empty() || hosts == self.targets || steering == Steering::Switch {
            return;
        }
        if let Err(error) = route_to(&self.lab, Middle::Cables(steering, &hosts)) {
            self.failure = Some(error.to_string());
        }
        self.targets = hosts;
    }

    fn harm(&self, accident: Accident) -> Result<(), String> {
        let mut alive = self.map.members.iter().filter(|it| it.state == MemberState::Alive);
        let receiver = alive.find(|it| host_of(&it.name).as_slice() == self.targets);
        let receiver = receiver.filter(|_| self.lab.config.has_one_receiver).map(|it| it.id);
        let owner = receiver.or(owner_of_most(&self.map)).ok_or("no node owns anything")?;
        match accident {
            Accident::Kill => self.control.order(Order::Kill(owner)),
            Accident::Pause => {
                let member = self.map.member(owner).ok_or("the owner is no member")?;
                self.signal(&member.name, Signal::STOP)?;
            }
        }
        Ok(())
    }

    fn signal(&self, name: &str, signal: Signal) -> Result<(), String> {
        let pid = self.processes.get(name).and_then(|pid| i32::try_from(*pid).ok());
        let pid = pid.and_then(Pid::from_raw).ok_or_else(|| format!("{name} has no process"))?;
        kill_process(pid, signal).map_err(|error| error.to_string())
    }
}

/// The hosts of nodes that are alive in the map and have been ready.
fn ready_hosts(map: &Map, were_ready: &BTreeSet<NodeId>) -> Vec<u16> {
    let ready_hosts = map
        .members
        .iter()
        .filter(|member| member.state == MemberState::Alive && were_ready.contains(&member.id));
    let mut hosts: Vec<u16> = ready_hosts.filter_map(|member| host_of(&member.name)).collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

/// The number of a host. Nodes have the names of their hosts: n1, n2, ...
pub(super) fn host_of(name: &str) -> Option<u16> {
    name.strip_prefix('n')?.parse().ok()
}

pub(super) fn owner_of_most(map: &Map) -> Option<NodeId> {
    let mut counts = BTreeMap::new();
    for (owner, _) in map.shards.iter().skip(1).filter_map(|shard| shard.owner) {
        *counts.entry(owner).or_insert(0) += 1;
    }
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(owner, _)| owner)
}

/// The configuration file for one start of a node.
fn configuration(lab: &LabConfig, key: &Path, life: &NodeLife) -> String {
    let NodeLife { name, directory, .. } = life;
    let host = host_of(name).expect("the policy names nodes");
    let start = match &life.start {
        Start::Form => format!("{{ form = {{ shards = {} }} }}", lab.shards.unwrap_or(lab.nodes)),
        Start::Join(seeds) => {
            let seeds: Vec<String> = seeds.iter().map(|seed| format!("\"{seed}\"")).collect();
            format!("{{ join = {{ seeds = [{}] }} }}", seeds.join(", "))
        }
    };
    let listen = control(host);
    let directory = directory.display();
    let key = key.display();
    let capacity =
        lab.table_capacity.map(|it| format!("table-capacity = {it}\n")).unwrap_or_default();
    format!(
        "cluster = \"{DEFAULT_CLUSTER}\"\nname = \"{name}\"\nlisten = \"{listen}:{PORT}\"\n\
         key-file = \"{key}\"\ndirectory = \"{directory}\"\n\
         state-directory = \"{directory}\"\nshared-memory-reads = false\n\
         end-with-stdin = true\nstart = {start}\n{capacity}{}",
        gateway_at(lab, lab.chain.detours.then_some(host))
    )
}

/// The configuration file of a node without a cluster.
pub(crate) fn lone_configuration(lab: &LabConfig, directory: &Path) -> String {
    format!(
        "cluster = \"{DEFAULT_CLUSTER}\"\nname = \"n1\"\nlisten = \"127.0.0.1:{PORT}\"\n\
         directory = \"{}\"\nstart = {{ form = {{ shards = 1 }} }}\n{}",
        directory.display(),
        gateway(lab)
    )
}

/// The part of the configuration that is equal on all nodes: together they are one gateway.
pub(super) fn gateway(lab: &LabConfig) -> String {
    gateway_at(lab, None)
}

/// Returns the last keys of a node's file, and the tables of its chain.
pub(super) fn port_and_chain(lab: &LabConfig) -> String {
    #[derive(Serialize)]
    struct Chain<'a> {
        chain: &'a nearstate_nf_node::config::chain::ChainConfig,
    }
    let chain = toml::to_string(&Chain { chain: &lab.chain }).expect("it was read as TOML");
    let port = lab.port.name();
    let kernel_path = if lab.kernel_path { "" } else { "kernel-path = false\n" };
    let remote = if lab.replica_reads { "" } else { "remote = { replica-reads = false }\n" };
    format!(
        "{kernel_path}{remote}\
         port = {{ kind = \"{port}\", inside = \"inside\", outside = \"outside\" }}\n{chain}"
    )
}

/// Returns [`gateway`], with the Ethernet addresses of [`segment`] if there is a host.
fn gateway_at(lab: &LabConfig, host: Option<u16>) -> String {
    let beginning = port_and_chain(lab);
    let [inside_mac, outside_mac] = [Host::Inner, Host::Outer].map(|router| {
        let mac = host.map(|host| segment::node_mac(router, host));
        mac.map_or_else(String::new, |mac| format!("node-mac = \"{mac}\"\n"))
    });
    format!(
        "{beginning}\
         [router.inside]\n{inside_mac}\
         addresses = [\"{GATEWAY_INSIDE}/24\", \"{GATEWAY_INSIDE_V6}/64\"]\n\
         routes = [\"{INSIDE} via {INNER}\", \"{INSIDE_V6} via {INNER_V6}\"]\n\
         [router.outside]\n{outside_mac}\
         addresses = [\"{GATEWAY_OUTSIDE}/24\", \"{GATEWAY_OUTSIDE_V6}/64\"]\n\
         routes = [\"default via {OUTER}\", \"default via {OUTER_V6}\"]\n"
    )
}
