//! Runs a cluster as `nearstate orchestrate` does: a policy decides which hosts have a node. The
//! routers send packets to the nodes that are ready and alive, and are not being removed.

use super::address_plan::{Host, control};
use super::cluster::{self, KEY_FILE, PORT, host_of, owner_of_most};
use super::error::LabError;
use super::namespaces::Lab;
use super::steering::{Middle, Steering};
use super::system_under_test::{Daemon, route_to};
use nearstate_control::{ClusterClient, DEFAULT_CLUSTER};
use nearstate_orchestrator::{Fleet, FleetEvent, FleetPolicy};
use nearstate_placement::{Map, Member};
use nearstate_store::{Epoch, NodeId};
use rustix::process::{Signal, kill_process};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use toml::{Table, Value, toml};

/// Number of hosts that get a node.
pub(crate) const HOSTS: u16 = 3;
/// Timeout for a change of the cluster.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
/// The policy's `in-after`. Its default of minutes would only make an experiment long.
const IN_AFTER: &str = "3s";

/// The state of the cluster, as the routers need it.
#[derive(Clone, Debug)]
pub(crate) struct View {
    map: Map,
    /// The nodes that take packets, by name.
    ready: BTreeMap<String, NodeId>,
    /// Whether the orchestrator has changed the nodes, and not yet evened out their load.
    is_changing: bool,
}

impl View {
    fn forwarding(&self) -> impl Iterator<Item = &Member> {
        self.map.alive().filter(|member| self.ready.get(&member.name) == Some(&member.id))
    }

    /// The nodes that take packets and own slots.
    pub(crate) fn serving(&self) -> Vec<NodeId> {
        let owns = |id: &NodeId| {
            let shards = self.map.slot_to_shard.iter().map(|it| &self.map.shards[usize::from(*it)]);
            shards.filter_map(|shard| shard.owner).any(|(owner, _)| owner == *id)
        };
        self.forwarding().map(|member| member.id).filter(owns).collect()
    }

    /// Whether all members serve, and the orchestrator has nothing left to do.
    pub(crate) fn is_settled(&self) -> bool {
        !self.is_changing && self.serving().len() == self.map.alive().count()
    }

    fn on_event(&mut self, event: FleetEvent) {
        match event {
            FleetEvent::Ready { name, id, .. } => _ = self.ready.insert(name, id),
            FleetEvent::Failed { name, .. } => _ = self.ready.remove(&name),
            FleetEvent::Added { .. } => self.is_changing = self.map.is_formed(),
            FleetEvent::Removed { name, .. } => {
                self.ready.remove(&name);
                self.is_changing = true;
            }
            FleetEvent::Rebalanced { .. } => self.is_changing = false,
            _ => {}
        }
    }
}

/// A cluster on the first [`HOSTS`] hosts. Dropping it kills its nodes.
pub(crate) struct ElasticCluster<'a> {
    lab: &'a Lab,
    directory: PathBuf,
    view: watch::Sender<View>,
    steerers: Vec<Daemon>,
    _switches: Vec<Daemon>,
}

impl<'a> ElasticCluster<'a> {
    /// Prepares the hosts. No node runs yet.
    pub(crate) fn new(lab: &'a Lab) -> Result<Self, LabError> {
        lab.clear()?;
        let view = View { map: Map::unformed(), ready: BTreeMap::new(), is_changing: false };
        Ok(Self {
            lab,
            directory: cluster::fresh_directory(lab)?,
            view: watch::Sender::new(view),
            steerers: Vec::new(),
            _switches: cluster::prepare(lab)?,
        })
    }

    /// Runs an orchestrator and updates the routers, until `work` ends. Without a `busy_target` the
    /// cluster has one node. The nodes go on afterwards.
    pub(crate) async fn orchestrate<T>(
        &self,
        busy_target: Option<f64>,
        work: impl Future<Output = Result<T, LabError>>,
    ) -> Result<T, LabError> {
        let fleet = Fleet::new(self.policy(busy_target)?);
        let on_event = |event: FleetEvent| {
            eprintln!("  orchestrator: {event}");
            self.view.send_modify(|view| view.on_event(event));
        };
        tokio::select! {
            // The routers must get the view that ends the work, or they would lack its nodes.
            biased;
            never = fleet.run(on_event) => match never {},
            ended = self.update_routers() => ended,
            result = work => result,
        }
    }

    /// Starts the steerers, once the first node runs.
    pub(crate) fn steer(&mut self) -> Result<(), LabError> {
        let config = self.directory.join(DEFAULT_CLUSTER).join("n1/n1/node.toml");
        self.steerers = cluster::start_steerers(self.lab, &config)?;
        Ok(())
    }

    pub(crate) fn client(&self) -> Result<ClusterClient, LabError> {
        Ok(ClusterClient::new(self.policy(None)?.target()))
    }

    pub(crate) fn view(&self) -> View {
        self.view.borrow().clone()
    }

    /// Waits until the cluster meets a condition.
    pub(crate) async fn until(
        &self,
        what: &str,
        is_so: impl FnMut(&View) -> bool,
    ) -> Result<(), LabError> {
        let mut view = self.view.subscribe();
        let found = tokio::time::timeout(CHANGE_TIMEOUT, view.wait_for(is_so)).await;
        let seconds = CHANGE_TIMEOUT.as_secs();
        found.map(drop).map_err(|_| LabError::Failed(format!("waited {seconds} s for {what}")))
    }

    /// Kills the node that owns most shards (SIGKILL).
    pub(crate) fn kill_owner(&self) -> Result<(), LabError> {
        let map = self.view().map;
        let host = owner_of_most(&map).and_then(|owner| host_of(&map.member(owner)?.name));
        let host = host.ok_or_else(|| LabError::Failed("no node owns anything".to_owned()))?;
        for process in self.lab.processes(Host::Node(host))? {
            let killed = kill_process(process.pid, Signal::KILL);
            killed
                .map_err(|error| LabError::Failed(format!("n{host} cannot be killed: {error}")))?;
        }
        Ok(())
    }

    /// Follows the map, and gives the routers the forwarding nodes. Returns only an error.
    async fn update_routers<T>(&self) -> Result<T, LabError> {
        let mut maps = self.client()?.watch_map(Epoch(0));
        let mut view = self.view.subscribe();
        let steering = self.lab.config.steering;
        let mut targets = Vec::new();
        loop {
            tokio::select! {
                map = maps.next_map() => self.view.send_modify(|view| view.map = map),
                _ = view.changed() => {}
            }
            let mut hosts: Vec<u16> =
                view.borrow().forwarding().filter_map(|it| host_of(&it.name)).collect();
            hosts.sort_unstable();
            // A switch gets its rules from the steerer.
            if !hosts.is_empty() && hosts != targets && steering != Steering::Switch {
                route_to(self.lab, Middle::Cables(steering, &hosts))?;
                targets = hosts;
            }
        }
    }

    fn policy(&self, busy_target: Option<f64>) -> Result<FleetPolicy, LabError> {
        let program = std::env::current_exe().map_err(LabError::file("nearstate"))?;
        let program = program.to_string_lossy();
        let host = |number| {
            let namespace = self.lab.namespace(Host::Node(number));
            let command = vec!["ip", "netns", "exec", &namespace, &program];
            let name = format!("n{number}");
            let address = control(number);
            Value::from(toml! { name = name address = address first-port = PORT command = command })
        };
        let hosts: Vec<Value> = (1..=HOSTS).map(host).collect();
        let mut node: Table = cluster::gateway(&self.lab.config).parse().expect("it is TOML");
        node.extend(toml! { cluster = DEFAULT_CLUSTER key-file = KEY_FILE });
        let max = if busy_target.is_some() { HOSTS } else { 1 };
        let busy_target = busy_target.unwrap_or(0.9);
        let directory = self.directory.to_string_lossy().into_owned();
        let policy = toml! {
            host = hosts
            node = node
            size = { min = 1, max = max }
            form = { shards = HOSTS }
            scaling = { busy-target = busy_target, in-after = IN_AFTER }
            process = { directory = directory }
        };
        let text = policy.to_string();
        self.lab.write("policy.toml", &text)?;
        FleetPolicy::parse(&text, &self.lab.directory())
            .map_err(|error| LabError::Failed(format!("the lab's policy.toml: {error}")))
    }
}

impl Drop for ElasticCluster<'_> {
    fn drop(&mut self) {
        self.steerers.drain(..).for_each(Daemon::finish);
        // The next experiment and `lab down` end a node that remains.
        let _ = self.lab.clear();
    }
}
