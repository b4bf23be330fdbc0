//! `nearstate steer`: sends each packet to the node that owns its flow, from a router in front of
//! the nodes.
//!
//! **Invariant:** A router sends packets to the nodes with or without a steerer, and the cluster
//! serves them. The steerer only decides which node gets a packet. Test:
//! `packets_steered_in_the_driver_come_out_of_the_interface_that_leads_to_the_node`.
//!
//! With a steerer, nearly every packet arrives at the node that has its flow state. [`run`] follows
//! the cluster map and updates the tables of [`program`], a BPF program, or of a [`switch`] that
//! speaks OpenFlow. When this process ends, the router routes as before; a switch keeps the last
//! map.

mod compiler;
mod flows;
mod program;
mod switch;

use crate::node_request::{self, AskError, ClusterName};
use aya::EbpfError;
use aya::maps::MapError;
use aya::maps::xdp::XdpMapError;
use aya::programs::ProgramError;
use compiler::CompileError;
use flows::Wiring;
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::config::chain::ChainConfigError;
use nearstate_nf_node::config::host_names::HostNames;
use nearstate_nf_node::config::node::NodeConfig;
use nearstate_nf_node::nf::rules::Prefix;
use nearstate_nf_node::service;
use nearstate_placement::steering_table::SteeringTable;
use nearstate_placement::{Map, Side, Steering};
use nearstate_store::{Epoch, TenantId};
use program::{Counts, Program};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use switch::{Switch, SwitchError};
use thiserror::Error;
use tokio::time::Instant;

/// A map without confirmation by a member for this time counts as old.
const OLD_AFTER: Duration = Duration::from_millis(1000);
/// Pause between two attempts while no member answers.
const RETRY: Duration = Duration::from_millis(50);

/// Largest number of inside hosts with rules of their own in a switch; each needs two rules.
const HOSTS_MAX: usize = 4096;

/// Settings of a steerer.
#[derive(Debug)]
pub(crate) struct SteererPlan {
    /// Configuration of any node; provides cluster name, key, chain and members.
    pub(crate) config: NodeConfig,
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
    /// The XDP program cannot be compiled.
    #[error(transparent)]
    Compile(#[from] CompileError),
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
    NoMap(AskError),
}

/// The tables that follow the map.
enum Tables {
    Kernel(Box<Program>),
    Switch(Box<Switch>),
}

impl Tables {
    fn start(plan: &SteererPlan, steering: Steering) -> Result<Self, SteerError> {
        let Some(at) = &plan.switch else {
            return Ok(Self::Kernel(Box::new(Program::start(plan, &steering)?)));
        };
        let wiring = Wiring {
            steering,
            tenant: TenantId(plan.config.chain.tenant),
            side: plan.side,
            hosts: hosts(&plan.config.chain.inside),
            from: plan.from.clone(),
            to: plan.to.values().cloned().collect(),
        };
        Ok(Self::Switch(Box::new(Switch::new(at.clone(), wiring))))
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

/// The inside hosts that get rules of their own: the first ones of all prefixes.
fn hosts(inside: &[Prefix]) -> Vec<Ipv4Addr> {
    let all = inside.iter().filter_map(Prefix::ipv4_addresses).flatten();
    all.take(HOSTS_MAX).collect()
}

/// Steers packets until `ended` resolves. Returns the packet counters.
pub(crate) async fn run(
    plan: &SteererPlan,
    ended: impl Future<Output = ()>,
) -> Result<Counts, SteerError> {
    let cluster = ClusterName::of(&plan.config);
    let (mut members, mut map) = first_map(&cluster, &plan.config).await?;
    let chain = Chain::new(&plan.config.chain, map.slots)?;
    let mut tables = Tables::start(plan, chain.steering(plan.config.steer_seed))?;
    tokio::pin!(ended);
    loop {
        tables.set_owners(&owners(plan, &map))?;
        println!("steering by map {} to {} members", map.epoch, map.alive().count());
        members = addresses(&map, members);
        map = tokio::select! {
            () = &mut ended => return tables.counts(),
            newer = newer_map(&cluster, &members, map.epoch, &mut tables) => newer?,
        };
    }
}

/// The member addresses in the configuration, and the address of its own node. Looks up host names
/// and leaves out names without an address.
async fn seeds(config: &NodeConfig) -> Vec<SocketAddr> {
    let HostNames { listen, seeds } = &config.names;
    let mut found = config.seeds().to_vec();
    found.extend(listen.is_none().then_some(config.listen));
    for name in seeds.iter().chain(listen) {
        found.extend(service::look_up(name).await.into_iter().flatten());
    }
    found
}

/// Addresses of the live members; the previous addresses if no member is live.
fn addresses(map: &Map, before: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let now: Vec<SocketAddr> = map.alive().map(|member| member.address).collect();
    if now.is_empty() { before } else { now }
}

/// For each slot, the position of its owner in the plan's list of interfaces, starting at 1; 0
/// means no owner.
fn owners(plan: &SteererPlan, map: &Map) -> Vec<u32> {
    let table = SteeringTable::compile(map);
    let place = |slot| {
        let owner = map.member(table.owner_of(slot)?)?;
        Some(plan.to.keys().position(|name| *name == owner.name)? as u32 + 1)
    };
    (0..map.slots).map(|slot| place(nearstate_store::SlotId(slot as u16)).unwrap_or(0)).collect()
}

/// The first map that a member tells, and where members may be.
async fn first_map(
    cluster: &ClusterName,
    config: &NodeConfig,
) -> Result<(Vec<SocketAddr>, Map), SteerError> {
    let mut last = None;
    for _ in 0..100 {
        let members = seeds(config).await;
        for address in &members {
            match node_request::map_after(cluster, *address, Epoch(0)).await {
                Ok(Some(map)) if map.is_formed() => return Ok((members, map)),
                Ok(_) => {}
                Err(error) => last = Some(error),
            }
        }
        tokio::time::sleep(RETRY).await;
    }
    Err(SteerError::NoMap(last.unwrap_or(AskError::NoMap)))
}

/// Waits for a newer map. While no member answers, the current map counts as old.
async fn newer_map(
    cluster: &ClusterName,
    members: &[SocketAddr],
    known: Epoch,
    tables: &mut Tables,
) -> Result<Map, SteerError> {
    let mut confirmed = Instant::now();
    let on_answer = |is_there| {
        if is_there {
            confirmed = Instant::now();
        }
        tables.set_old(confirmed.elapsed() > OLD_AFTER)
    };
    node_request::newer_map(cluster, members, known, on_answer).await
}
