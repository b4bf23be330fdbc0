//! `nearstate steer`: sends each packet to the node that owns its flow, from a router in front of
//! the nodes.
//!
//! **Invariant:** A router sends packets to the nodes with or without a steerer, and the cluster
//! serves them. The steerer only decides which node gets a packet. Test:
//! `packets_steered_in_the_driver_come_out_of_the_interface_that_leads_to_the_node`.
//!
//! With a steerer, nearly every packet arrives at the node that has its flow state. [`run`] follows
//! the cluster's map and settings and the state of the links, and updates the tables of
//! [`program`], a BPF program, or of a [`switch`] that speaks OpenFlow. When this process ends, the
//! router routes as before; a switch keeps the last map.

mod flows;
mod health;
mod links;
mod obstacles;
mod program;
mod ranges;
mod roles;
mod settings_follower;
mod switch;
#[cfg(test)]
mod tests;

use aya::EbpfError;
use aya::maps::MapError;
use aya::maps::xdp::XdpMapError;
use aya::programs::ProgramError;
use flows::Wiring;
use futures::{StreamExt, stream};
use health::HealthFollower;
use links::Faults;
use nearstate_control::{ClusterClient, MapEvent, MapWatch, NodeAddress, RequestError, Target};
use nearstate_nf_node::config::chain::ChainConfigError;
use nearstate_nf_node::config::node::NodeConfig;
use nearstate_nf_node::service::UnusableSettings;
use nearstate_placement::{Map, Side};
use nearstate_store::Epoch;
use obstacles::{Notices, Obstacles};
use program::{Counts, Program};
use settings_follower::{Rules, SettingsFollower};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;
use switch::{Switch, SwitchError};
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};

/// A map without confirmation by a member for this time counts as old.
const OLD_AFTER: Duration = Duration::from_millis(1000);
/// Time between two readings of the router's interfaces.
const LINKS_PERIOD: Duration = Duration::from_millis(250);
/// Time between two readings of a switch's ports. Each one starts a process.
const PORTS_PERIOD: Duration = Duration::from_secs(1);
/// Requests to each member before a starting steerer gives up.
const FIRST_MAP_ATTEMPTS: usize = 100;

/// Settings of a steerer.
#[derive(Debug)]
pub(crate) struct SteererPlan {
    /// The cluster to follow.
    pub(crate) cluster: ClusterClient,
    /// Configuration of any node; provides what clusters of earlier releases do not tell.
    pub(crate) config: Option<NodeConfig>,
    /// The side that packets come from.
    pub(crate) side: Side,
    /// Interfaces on which packets arrive; with `switch`, ports of the switch.
    pub(crate) from: Vec<String>,
    /// The interface that leads to each node, by the node's name.
    pub(crate) to: BTreeMap<String, String>,
    /// OpenFlow switch to program instead of the steering program.
    pub(crate) switch: Option<String>,
    /// Attaches the steering program in the interface's driver, which is faster but needs driver
    /// support.
    pub(crate) in_driver: bool,
}

impl SteererPlan {
    /// The names of all interfaces, each one once.
    fn interfaces(&self) -> BTreeSet<&String> {
        self.from.iter().chain(self.to.values()).collect()
    }
}

/// Why packets cannot be steered.
#[derive(Debug, Error)]
pub(crate) enum SteerError {
    /// An interface does not exist.
    #[error("this host has no interface `{name}`: {source}")]
    Interface {
        /// Name of the interface.
        name: String,
        /// The system's error.
        source: std::io::Error,
    },
    /// The kernel rejects the program.
    #[error("the kernel rejects the steering program (it needs root): {0}")]
    Load(#[from] EbpfError),
    /// The program cannot be attached.
    #[error("the steering program cannot be attached: {0}")]
    Attach(#[from] ProgramError),
    /// A table of the program cannot be read or written.
    #[error("cannot access a table of the steering program: {0}")]
    Table(#[from] MapError),
    /// The table of interfaces cannot be written.
    #[error("cannot access a table of the steering program: {0}")]
    Cables(#[from] XdpMapError),
    /// The OpenFlow switch failed.
    #[error(transparent)]
    Switch(#[from] SwitchError),
    /// The chain in the configuration is invalid.
    #[error("the chain in the configuration (--config) is invalid: {0}")]
    Chain(#[from] ChainConfigError),
    /// No member sent a map.
    #[error("no member of the cluster sent the map: {0}")]
    NoMap(#[source] RequestError),
    /// No member answered the question for the settings.
    #[error("no member of the cluster sent the settings: {0}")]
    NoSettings(#[source] RequestError),
    /// The cluster's settings are of a later release.
    #[error(transparent)]
    Settings(#[from] UnusableSettings),
    /// Neither the cluster nor a configuration has a chain.
    #[error(
        "the cluster has no settings of its own, because it was formed by release 0.1.0: give \
         --config with a node's configuration that has `[chain]`, or run `nearstate upgrade \
         confirm`"
    )]
    NoChain,
    /// The members answer, but have no map.
    #[error("the cluster has no map yet: start the node that forms it")]
    Unformed,
}

/// The tables that follow the cluster.
enum Tables {
    Kernel(Box<Program>),
    Switch(Box<Switch>),
}

impl Tables {
    /// Prepares tables that steer no packet before they get owners.
    fn start(plan: &SteererPlan, rules: &Rules) -> Result<Self, SteerError> {
        let Some(at) = &plan.switch else {
            return Ok(Self::Kernel(Box::new(Program::start(plan, rules)?)));
        };
        let wiring = Wiring {
            chain: rules.chain.clone(),
            side: plan.side,
            from: plan.from.clone(),
            to: plan.to.values().cloned().collect(),
        };
        Ok(Self::Switch(Box::new(Switch::start(at.clone(), wiring)?)))
    }

    /// Follows the names of the plan's interfaces. Returns their faults, if they are known.
    fn follow_links(&mut self, plan: &SteererPlan) -> Option<Faults> {
        match self {
            Self::Kernel(program) => Some(program.follow_links(plan)),
            Self::Switch(switch) => switch.follow_links(plan),
        }
    }

    fn set_rules(&mut self, rules: &Rules) -> Result<(), SteerError> {
        match self {
            Self::Kernel(program) => program.set_rules(rules),
            Self::Switch(switch) => Ok(switch.set_chain(&rules.chain)?),
        }
    }

    fn set_owners(&mut self, owners: &[u32]) -> Result<(), SteerError> {
        match self {
            Self::Kernel(program) => program.set_owners(owners),
            Self::Switch(switch) => Ok(switch.set_owners(owners)?),
        }
    }

    fn set_old(&mut self, is_old: bool) -> Result<(), SteerError> {
        match self {
            Self::Kernel(program) => program.set_old(is_old),
            Self::Switch(switch) => Ok(switch.set_old(is_old)?),
        }
    }

    fn counts(&mut self) -> Result<Counts, SteerError> {
        match self {
            Self::Kernel(program) => program.counts(),
            Self::Switch(switch) => Ok(switch.counts()?),
        }
    }
}

/// Keeps the owners in the tables right.
struct Steerer<'a> {
    plan: &'a SteererPlan,
    tables: Tables,
    obstacles: Obstacles,
    notices: Notices,
}

impl Steerer<'_> {
    /// Reads the state of the links, and returns whether it has changed.
    fn read_links(&mut self) -> bool {
        let faults = self.tables.follow_links(self.plan);
        let changed = faults.filter(|faults| *faults != self.obstacles.faults);
        changed.map(|faults| self.obstacles.faults = faults).is_some()
    }

    fn follow_links(&mut self, map: &Map) -> Result<(), SteerError> {
        if self.read_links() { self.set_owners(map) } else { Ok(()) }
    }

    fn steer_by(&mut self, map: &Map) -> Result<(), SteerError> {
        // A switch rejects rules with a port that has just gone.
        self.read_links();
        self.set_owners(map)
    }

    fn set_owners(&mut self, map: &Map) -> Result<(), SteerError> {
        self.tables.set_owners(&self.obstacles.owners(self.plan, map))?;
        for line in self.notices.news(self.plan, map, &self.obstacles) {
            eprintln!("{line}");
        }
        Ok(())
    }
}

/// Steers packets until `ended` resolves. Returns the packet counters.
pub(crate) async fn run(
    plan: &SteererPlan,
    ended: impl Future<Output = ()>,
) -> Result<Counts, SteerError> {
    let mut maps = plan.cluster.watch_map(Epoch(0));
    let (map, known) =
        watch::channel(first_map(&mut maps, plan.cluster.target().nodes.len()).await?);
    let health = HealthFollower::new(plan.cluster.clone(), known.clone());
    let mut follower =
        SettingsFollower::new(plan.cluster.clone(), known, plan.config.clone(), plan.side);
    let rules = follower.first().await?;
    let tables = Tables::start(plan, &rules)?;
    let mut steerer =
        Steerer { plan, tables, obstacles: Obstacles::default(), notices: Notices::default() };
    steerer.steer_by(&map.borrow())?;
    announce_map(&map.borrow());
    announce(&rules);
    // A stream keeps its open question when another event comes first.
    let next = |mut follower: SettingsFollower| async { Some((follower.next().await, follower)) };
    let mut changes = pin!(stream::unfold(follower, next));
    let next = |mut health: HealthFollower| async { Some((health.next().await, health)) };
    let mut healths = pin!(stream::unfold(health, next));
    // The ticks also let a map become old while connections to silent members have not failed yet.
    let mut ticks = interval(if plan.switch.is_some() { PORTS_PERIOD } else { LINKS_PERIOD });
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut ended = pin!(ended);
    let mut confirmed = Instant::now();
    loop {
        tokio::select! {
            () = &mut ended => return steerer.tables.counts(),
            _ = ticks.tick() => steerer.follow_links(&map.borrow())?,
            Some(health) = healths.next() => {
                steerer.obstacles.health = health;
                steerer.steer_by(&map.borrow())?;
            }
            Some(rules) = changes.next() => {
                steerer.follow_links(&map.borrow())?;
                steerer.tables.set_rules(&rules)?;
                announce(&rules);
            }
            event = maps.next_event() => match event {
                MapEvent::Newer(newer) => {
                    steerer.steer_by(&newer)?;
                    announce_map(&newer);
                    map.send_replace(newer);
                    confirmed = Instant::now();
                }
                MapEvent::Unchanged => confirmed = Instant::now(),
                _ => {}
            }
        }
        steerer.tables.set_old(confirmed.elapsed() > OLD_AFTER)?;
    }
}

fn announce_map(map: &Map) {
    let members = nearstate_text::counted(map.alive().count(), "member");
    println!("steering by map {} to {members}", map.epoch);
}

fn announce(rules: &Rules) {
    match rules.version {
        Some(version) => println!("steering by version {version} of the settings"),
        None => println!("steering by the chain of the configuration"),
    }
}

/// The cluster of a configuration, through its own node and all its seeds.
pub(crate) fn seeds(config: &NodeConfig) -> Target {
    let mut target = Target::of_node(config);
    target.nodes.extend(config.seeds().iter().copied().map(NodeAddress::from));
    target.nodes.extend(config.names.seeds.iter().map(NodeAddress::from));
    target
}

/// Waits for the first map from any of this number of members.
async fn first_map(maps: &mut MapWatch, members: usize) -> Result<Map, SteerError> {
    let mut failure = SteerError::Unformed;
    for _ in 0..FIRST_MAP_ATTEMPTS * members {
        match maps.next_event().await {
            MapEvent::Newer(map) => return Ok(map),
            MapEvent::Failed(error) => failure = SteerError::NoMap(error),
            _ => {}
        }
    }
    Err(failure)
}
