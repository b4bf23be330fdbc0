//! `nearstate steer`: sends each packet to the node that owns its flow, from a router in front of
//! the nodes.
//!
//! **Invariant:** A router sends packets to the nodes with or without a steerer, and the cluster
//! serves them. The steerer only decides which node gets a packet. Test:
//! `packets_steered_in_the_driver_come_out_of_the_interface_that_leads_to_the_node`.
//!
//! With a steerer, nearly every packet arrives at the node that has its flow state. [`run`] follows
//! the cluster's map and settings, and updates the tables of [`program`], a BPF program, or of a
//! [`switch`] that speaks OpenFlow. When this process ends, the router routes as before; a switch
//! keeps the last map.

mod flows;
mod program;
mod ranges;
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
use nearstate_control::{ClusterClient, MapEvent, MapWatch, NodeAddress, RequestError, Target};
use nearstate_nf_node::config::chain::ChainConfigError;
use nearstate_nf_node::config::node::NodeConfig;
use nearstate_nf_node::service::UnusableSettings;
use nearstate_placement::steering::steering_table::SteeringTable;
use nearstate_placement::{Map, Side};
use nearstate_store::{Epoch, SlotId};
use program::{Counts, Program};
use settings_follower::{Rules, SettingsFollower};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;
use switch::{Switch, SwitchError};
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A map without confirmation by a member for this time counts as old.
const OLD_AFTER: Duration = Duration::from_millis(1000);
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
        Ok(Self::Switch(Box::new(Switch::new(at.clone(), wiring))))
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

/// Steers packets until `ended` resolves. Returns the packet counters.
pub(crate) async fn run(
    plan: &SteererPlan,
    ended: impl Future<Output = ()>,
) -> Result<Counts, SteerError> {
    let mut maps = plan.cluster.watch_map(Epoch(0));
    let (map, known) =
        watch::channel(first_map(&mut maps, plan.cluster.target().nodes.len()).await?);
    let mut follower =
        SettingsFollower::new(plan.cluster.clone(), known, plan.config.clone(), plan.side);
    let rules = follower.first().await?;
    let mut tables = Tables::start(plan, &rules)?;
    steer_by(plan, &map.borrow(), &mut tables)?;
    announce(&rules);
    // A stream keeps its open question when another event comes first.
    let next = |mut follower: SettingsFollower| async { Some((follower.next().await, follower)) };
    let mut changes = pin!(stream::unfold(follower, next));
    let mut ended = pin!(ended);
    let mut confirmed = Instant::now();
    loop {
        tokio::select! {
            () = &mut ended => return tables.counts(),
            Some(rules) = changes.next() => {
                tables.set_rules(&rules)?;
                announce(&rules);
            }
            // Connections to silent members take longer to fail than a map takes to become old.
            event = timeout(OLD_AFTER, maps.next_event()) => match event {
                Ok(MapEvent::Newer(newer)) => {
                    steer_by(plan, &newer, &mut tables)?;
                    map.send_replace(newer);
                    confirmed = Instant::now();
                }
                Ok(MapEvent::Unchanged) => confirmed = Instant::now(),
                _ => {}
            }
        }
        tables.set_old(confirmed.elapsed() > OLD_AFTER)?;
    }
}

fn steer_by(plan: &SteererPlan, map: &Map, tables: &mut Tables) -> Result<(), SteerError> {
    tables.set_owners(&owners(plan, map))?;
    println!("steering by map {} to {} members", map.epoch, map.alive().count());
    Ok(())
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

/// For each slot, the position of its owner in the plan's list of interfaces, starting at 1; 0
/// means no owner.
fn owners(plan: &SteererPlan, map: &Map) -> Vec<u32> {
    let table = SteeringTable::compile(map);
    let place = |slot| {
        let owner = map.member(table.owner_of(slot)?)?;
        Some(plan.to.keys().position(|name| *name == owner.name)? as u32 + 1)
    };
    (0..map.slots).map(|slot| place(SlotId(slot as u16)).unwrap_or(0)).collect()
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
