//! Configures and starts the demo's cluster, and runs the script through it.

use super::control::Control;
use super::run::{ClusterRun, Run, Staging};
use super::rundir;
use crate::demo::console::Console;
use crate::demo::error::DemoError;
use crate::demo::evaluation::alerts;
use crate::demo::packets::script::{DEMO_TENANT, Script};
use crate::demo::random::Random;
use crate::demo::sending::steerer::{SlotOf, Steerer};
use crate::demo::{DemoPlan, SLOTS};
use nearstate_control::DEFAULT_CLUSTER;
use nearstate_nf_node::chain::Chain;
use nearstate_nf_node::config::chain::{ChainConfig, Remote};
use nearstate_nf_node::config::host_names::HostNames;
use nearstate_nf_node::config::node::{
    CAPACITY_MAX, Durability, NodeConfig, PortConfig, Start, TimingConfig,
};
use nearstate_nf_node::config::pipes::{Pipes, StoreThreads};
use nearstate_nf_node::config::remote::{RemoteConfig, RemoteTransport};
use nearstate_orchestrator::executor::{NodeLife, NodeTemplate};
use nearstate_orchestrator::launcher::process::ProcessLauncher;
use nearstate_orchestrator::plan;
use nearstate_orchestrator::policy::Policy;
use nearstate_placement::{FlowTuple, Side};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

/// Number of replicas of each shard, if there are enough nodes.
const REPLICAS: u16 = 3;
/// Number of frames in a port's ring.
const RING: u32 = 1024;
/// Largest number of entries per flow: the firewall's, and both directions of a translation.
const ENTRIES_PER_FLOW: usize = 3;
/// Smallest table capacity.
const CAPACITY_MIN: usize = 1 << 16;

/// Table capacity at half load for this many flows, even if all flows fall into one shard.
pub(crate) fn table_capacity(flows: usize) -> u32 {
    let cells = (flows * ENTRIES_PER_FLOW * 2).next_power_of_two().max(CAPACITY_MIN);
    u32::try_from(cells).unwrap_or(CAPACITY_MAX).min(CAPACITY_MAX)
}

/// Seed of the steering hash.
pub(crate) fn steer_seed(plan: &DemoPlan) -> u32 {
    Random::new(plan.seed, 3).next() as u32
}

/// Returns the steerer for the cluster of a plan.
pub(crate) fn steerer(plan: &DemoPlan, chain: &Chain) -> Steerer {
    let steering = chain.steering(steer_seed(plan));
    let slot_of: SlotOf =
        Box::new(move |side: Side, tuple: &FlowTuple| steering.slot(DEMO_TENANT, side, tuple));
    Steerer::new(plan.steer, slot_of, Random::new(plan.seed, 2))
}

/// The nodes of a cluster on this host, with ports in shared memory.
#[derive(Clone, Debug)]
pub(crate) struct ClusterPlan {
    pub(crate) nodes: u8,
    pub(crate) chain: ChainConfig,
    /// How nodes read the tables of other nodes.
    pub(crate) transport: RemoteTransport,
    /// Whether followers read their own replicas.
    pub(crate) replica_reads: bool,
    /// Factor for the times of elections and leases.
    pub(crate) slower: u8,
    /// Number of packet threads of each node.
    pub(crate) pipes: u16,
    /// Number of threads of each node's store.
    pub(crate) store_threads: u16,
    pub(crate) table_capacity: u32,
    pub(crate) steer_seed: u32,
}

impl ClusterPlan {
    pub(crate) fn of_demo(plan: &DemoPlan, table_capacity: u32) -> Self {
        let DemoPlan { nodes, transport, slower, pipes, store_threads, .. } = *plan;
        let chain = plan.chain.clone();
        let steer_seed = steer_seed(plan);
        Self {
            nodes,
            chain,
            transport,
            replica_reads: true,
            slower,
            pipes,
            store_threads,
            table_capacity,
            steer_seed,
        }
    }
}

/// Starts the nodes, with their files in `directory`. They end when the result is dropped.
pub(crate) fn start(plan: &ClusterPlan, directory: &Path) -> Result<Control, DemoError> {
    start_at(plan, directory, BTreeMap::new())
}

/// Does [`start`]. The nodes with these names, and their replacements, listen at these addresses.
pub(crate) fn start_at(
    plan: &ClusterPlan,
    directory: &Path,
    addresses: BTreeMap<String, SocketAddr>,
) -> Result<Control, DemoError> {
    let program = std::env::current_exe().map_err(DemoError::Start)?;
    let settings = settings(plan);
    let config = Arc::new(move |life: &NodeLife| {
        let listen = addresses.get(&life.name).copied().unwrap_or(settings.listen);
        configuration(&NodeConfig { listen, ..settings.clone() }, life)
    });
    let template = NodeTemplate::of_program(program, directory.to_owned(), config);
    let mut policy = Policy::of_nodes(plan.nodes.into())
        .map_err(|error| DemoError::Orchestrator(error.to_string()))?;
    policy.ready_timeout_ms *= u64::from(plan.slower);
    let control = Control::start(policy, template, ProcessLauncher::new(), None);
    control.map_err(DemoError::Start)
}

/// Starts the nodes, sends the script through them, and ends them.
pub(crate) fn run(
    plan: &DemoPlan,
    script: &Script,
    chain: &Chain,
    staging: Staging,
    console: &mut Console,
) -> Result<ClusterRun, DemoError> {
    // The directory must outlive the nodes, so it is dropped last.
    let directory = rundir::make().map_err(DemoError::RunDirectory)?;
    let nodes = ClusterPlan::of_demo(plan, table_capacity(script.flows().len()));
    let control = start(&nodes, directory.path())?;
    let run = Run::new(script, steerer(plan, chain), control, console, plan);
    let ended = run.staged(staging).go(plan).and_then(|run| {
        let alerts = alerts::collect(directory.path()).map_err(DemoError::RunDirectory)?;
        Ok(ClusterRun { alerts, ..run })
    });
    if let Some(out) = &plan.out {
        rundir::keep_logs(directory.path(), out).map_err(DemoError::RunDirectory)?;
    }
    directory.close().map_err(DemoError::RunDirectory)?;
    ended
}

/// The settings that all nodes share.
fn settings(plan: &ClusterPlan) -> NodeConfig {
    NodeConfig {
        cluster: DEFAULT_CLUSTER.to_owned(),
        name: String::new(),
        domain: None,
        listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
        metrics: None,
        api: None,
        nat_records: None,
        key_file: None,
        alerts_file: None,
        alerts_file_bytes: None,
        directory: "".into(),
        start: Start::Form {
            slots: SLOTS,
            shards: plan.nodes.into(),
            replicas: REPLICAS,
            seeds: vec![],
            wait_for_majority: false,
        },
        durability: Durability::Memory,
        log_directory: None,
        state_directory: None,
        port: PortConfig::Shm { path: "".into(), ring: RING },
        pipes: Pipes::Number(plan.pipes),
        store_threads: StoreThreads(Some(plan.store_threads)),
        router: None,
        table_capacity: plan.table_capacity,
        tables: None,
        shared_memory_reads: true,
        kernel_path: true,
        remote: RemoteConfig {
            transport: plan.transport,
            replica_reads: plan.replica_reads,
            forward_despite_shm: plan.chain.remote != Remote::Read,
            ..RemoteConfig::default()
        },
        end_with_stdin: true,
        silent: false,
        steer_seed: plan.steer_seed,
        timing: timing(plan.slower.into()),
        chain: plan.chain.clone(),
        names: HostNames::default(),
        listen_network: None,
        restore: None,
        file: None,
    }
}

/// The default times, multiplied by a factor.
fn timing(factor: u64) -> TimingConfig {
    let usual = TimingConfig::default();
    TimingConfig {
        heartbeat_ms: usual.heartbeat_ms * factor,
        election_min_ms: usual.election_min_ms * factor,
        election_max_ms: usual.election_max_ms * factor,
        lease_ms: usual.lease_ms * factor,
        lease_margin_ms: usual.lease_margin_ms * factor,
    }
}

/// The configuration for one start of one node.
fn configuration(settings: &NodeConfig, life: &NodeLife) -> String {
    let mut config = NodeConfig {
        name: life.name.clone(),
        directory: life.directory.clone(),
        // The demo leaves no state outside its directory.
        state_directory: Some(life.directory.clone()),
        port: PortConfig::Shm { path: life.directory.join("port"), ring: RING },
        ..settings.clone()
    };
    if config.chain.function_names().contains(&"ips") {
        // The orchestrator empties the directory of a dead node, so its alerts lie beside it.
        let name = format!("{}.{}{}", life.name, life.generation, alerts::FILE_ENDING);
        config.alerts_file = Some(life.directory.with_file_name(name));
        config.alerts_file_bytes = Some(0);
    }
    if let plan::Start::Join(seeds) = &life.start {
        config.start = Start::Join { seeds: seeds.clone() };
    }
    toml::to_string(&config).expect("a configuration of plain values can be written")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::Source;
    use crate::demo::packets::traffic::TrafficSpec;
    use crate::demo::sending::steerer::Steer;

    #[test]
    fn every_start_of_a_node_gets_a_valid_configuration() {
        let plan = DemoPlan {
            source: Source::Generated(TrafficSpec { flows: 1, packets: 1, seed: 1 }),
            nodes: 3,
            chain: ChainConfig::named(&["firewall", "nat"]).unwrap(),
            steer: Steer::Owner,
            kill_percent: None,
            moves: None,
            transport: RemoteTransport::Tcp,
            slower: 20,
            pipes: 2,
            store_threads: 2,
            seed: 1,
            out: None,
            json: None,
        };
        let settings = settings(&ClusterPlan::of_demo(&plan, table_capacity(10_000)));
        let seeds = vec![SocketAddr::from(([127, 0, 0, 1], 4000))];
        for start in [plan::Start::Form, plan::Start::Join(seeds.clone())] {
            let joins = start != plan::Start::Form;
            let life = NodeLife {
                name: "n2".to_owned(),
                generation: 3,
                start,
                directory: "/run/n2.3".into(),
            };
            let config = NodeConfig::parse(&configuration(&settings, &life)).unwrap();
            assert_eq!((config.name.as_str(), config.table_capacity), ("n2", 1 << 16));
            assert!(config.end_with_stdin && !config.remote.maps_tables());
            assert_eq!(config.timing.lease_ms, 20 * TimingConfig::default().lease_ms);
            assert_eq!(config.start == Start::Join { seeds: seeds.clone() }, joins);
        }
    }

    #[test]
    fn tables_are_at_most_half_full() {
        assert_eq!(table_capacity(1) as usize, CAPACITY_MIN);
        assert_eq!(table_capacity(1_000_000), 1 << 23);
    }
}
