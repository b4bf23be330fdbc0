//! Starts a whole node, runs it until it is told to stop, and shuts it down.
//!
//! This module connects the other modules and decides nothing. The order of the steps matters.
//!
//! **Invariant:** A node checks its configuration and reserves the memory for all tables before it
//! gets an id. So a node that cannot run leaves no trace in the cluster. Test:
//! `a_node_without_memory_for_its_tables_never_joins_the_cluster`.
//!
//! The node has its id before any replica votes, and a port is open before it reports that it is
//! ready.

mod address_keeper;
mod admission;
mod arrival_ledger;
mod cluster_level;
mod control;
mod control_answers;
mod departed_nodes;
mod directories;
mod document_check;
pub mod dry_run;
mod error;
mod fetch_maps;
mod fetch_settings;
pub mod file_keeper;
mod isolation;
pub mod join;
mod leaderless_shards;
mod leaving;
mod live_settings;
mod lost_members;
pub mod map_keeper;
mod metrics;
mod metrics_server;
mod other_cluster;
mod outdated_files;
mod packet_sender;
mod pipe_start;
mod ports;
mod reload;
mod replica_count;
mod replica_messages;
mod replicas;
mod restore;
mod settings_answers;
mod shard_count;
mod slot_following;
pub mod standalone;
mod state_copies;
pub mod stopped;
mod store_answers;
pub mod store_half;
mod system_view;
mod table_capacity;
mod timing_change;
mod tracer;
pub mod witness_records;

use crate::chain::Chain;
use crate::config::founding_defaults::FoundingDefaults;
use crate::config::node::{NodeConfig, PortConfig, Start};
use crate::counters::CounterSnapshot;
use crate::nf::pcp::PcpServer;
use crate::pipe::Stages as _;
use crate::port::Port;
use crate::port::interface::InterfaceError;
use crate::router::{Router, RouterSettings};
use control_answers::Answers;
use departed_nodes::DepartedNodes;
pub use error::NodeError;
use futures::future::BoxFuture;
use join::before_join::BeforeJoinServer;
use join::first_settings::adopt_first_chain;
use join::identify;
use join::identify::{ClusterShape, Identity};
use join::identity_file::Life;
pub use join::name_check::check_names;
use join::seed_addresses::SeedAddresses;
pub use join::seed_addresses::look_up;
#[doc(hidden)]
pub use join::{
    cluster_mark as mark, identify as identity, identity_file as life, previous_process as past,
};
use live_settings::LiveSettings;
use map_keeper::MapKeeper;
use nearstate_placement::settings::Settings;
use nearstate_placement::{Map, Member, Side};
use nearstate_store::client::Wanted;
use nearstate_store::consensus::Compaction;
use nearstate_store::driver::StoreConfig;
use nearstate_store::region::require_private_memory;
use nearstate_store::{ClusterKey, NodeId, SlotId};
use other_cluster::Watch;
use pipe_start::{PipeParts, Pipes};
use ports::{open_port, port_names, port_words, wait_for_ports};
use reload::Reloader;
pub use reload::{Reload, run_reloading};
use replicas::{Founding, Replicas};
#[doc(hidden)]
pub use standalone as alone;
use std::future::Future;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::Arc;
use store_half::StoreHalf;
use system_view::SystemView;

const SIDES: [Side; 2] = [Side::Inside, Side::Outside];
/// Memory that a node uses besides its tables. Measured with two processors: 92 MiB.
const OWN_BYTES: u64 = 96 << 20;
/// MTU of links that do not report one: that of Ethernet.
const MTU_DEFAULT: usize = 1500;

/// Describes a node that is ready for packets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// Id of the node.
    pub node: NodeId,
    /// Name of the node.
    pub name: String,
    /// Address for peers and clients.
    pub listen: SocketAddr,
    /// Names of the ports that packets come through.
    pub ports: Vec<String>,
}

impl std::fmt::Display for Ready {
    /// Writes the line that a launcher waits for.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { node, name, listen, ports } = self;
        write!(f, "ready node={} name={name} listen={listen} port={}", node.0, ports.join(","))
    }
}

/// Signals that end a node.
pub struct Stop {
    /// Resolves when the node is to end. The node first hands over its shards and leaves the
    /// cluster.
    pub asked: BoxFuture<'static, ()>,
    /// Resolves when the node is to end without handing anything over.
    pub at_once: BoxFuture<'static, ()>,
}

/// Checks whether a node can run with a configuration, without looking at the host. [`check_names`]
/// checks the host names.
///
/// # Errors
/// If the configuration cannot work.
pub fn check(config: &NodeConfig) -> Result<(), NodeError> {
    config.key_file.as_deref().map(ClusterKey::read).transpose()?;
    let external = if config.chain.is_of_cluster() {
        Vec::new()
    } else {
        Chain::new(&config.chain, early_slots(config))?.external_addresses()
    };
    if let Some(router) = &config.router {
        let (cluster, node, mtu) = (&*config.cluster, &*config.name, [MTU_DEFAULT; 2]);
        let settings = RouterSettings { cluster, node, mtu, seed: 0 };
        Router::new(router, external, settings)?;
    }
    if cfg!(not(feature = "dpdk")) && matches!(config.port, PortConfig::Dpdk { .. }) {
        let reason = InterfaceError::NoDpdk.to_string();
        return Err(NodeError::Port { key: "port.kind", reason });
    }
    Ok(())
}

/// Runs a node until it is told to stop, a client asks it to end, or its port is exhausted. The
/// future is boxed, so that the node is compiled once, with this crate.
///
/// # Errors
/// If the node cannot start. Everything that it has begun is undone.
pub fn run(
    config: NodeConfig,
    on_ready: Box<dyn FnOnce(&Ready) + Send>,
    stop: Stop,
) -> BoxFuture<'static, Result<(), NodeError>> {
    Box::pin(run_node(config, on_ready, stop, None))
}

async fn run_node(
    mut config: NodeConfig,
    on_ready: Box<dyn FnOnce(&Ready) + Send>,
    stop: Stop,
    reload: Option<Reload>,
) -> Result<(), NodeError> {
    let reloader = Reloader::new(reload, config.clone());
    let mut nonce = join::form::draw_nonce().map_err(NodeError::Random)?;
    let ended = async {
        let Stop { mut asked, at_once } = stop;
        let started = Node::start_in_cluster(&mut config, &mut nonce, asked.as_mut()).await?;
        let StartOutcome::Node(started) = started else {
            tracing::info!("told to end before it joined a cluster");
            return Ok(());
        };
        on_ready(&started.ready);
        let view = started.half.view().clone();
        let keeps_memory = started.keeps_memory;
        let ended = started.run(Stop { asked, at_once }, reloader).await;
        let in_good_order = matches!(ended, Ok(()) | Err(NodeError::PortLost(_)));
        if in_good_order && !keeps_memory && view.map().members.len() == 1 {
            tracing::info!("the cluster ends with its last member: the next start forms a new one");
            identify::forget_cluster(&config);
        }
        ended
    };
    let ended = ended.await;
    replicas::remove_region_files(&config, nonce);
    ended
}

struct Node {
    ready: Ready,
    half: StoreHalf,
    pipes: Pipes,
    live_settings: LiveSettings,
    /// Saves the newest map for the next process.
    keeper: Option<MapKeeper>,
    /// Whether the node's state is on disk and survives a restart.
    keeps_memory: bool,
    /// Cluster id and key, for finding other clusters of this name.
    cluster: Wanted,
    seeds: SeedAddresses,
    /// Where the node serves its metrics, if it does.
    metrics: Option<tokio::net::TcpListener>,
}

/// Outcome of a start.
enum StartOutcome {
    /// The node is a member.
    Node(Box<Node>),
    /// The node was told to end before it became a member.
    Stopped,
    /// The node's files were an older copy and were set aside. It must start again as a new node.
    Outdated,
}

impl Node {
    /// Starts a node with the founding defaults of its cluster. It tries the present defaults
    /// first. If the cluster has other values, it tries those of release 0.1.0.
    async fn start_in_cluster(
        config: &mut NodeConfig,
        nonce: &mut u64,
        mut asked: Pin<&mut (dyn Future<Output = ()> + Send)>,
    ) -> Result<StartOutcome, NodeError> {
        let mut older = config.chain.clone();
        let leaves_out = older.fill_in(FoundingDefaults::V0_1);
        config.chain.fill_in(FoundingDefaults::Current);
        let refusal = match Self::start_with_newest_files(config, nonce, asked.as_mut()).await {
            Err(error) if leaves_out && error.is_of_founding_defaults() => error,
            outcome => return outcome,
        };
        tracing::info!(
            "the cluster has other values of NAT keys that the configuration leaves out: tries the \
             defaults of release 0.1.0"
        );
        config.chain = older;
        Self::draw_another_nonce(config, nonce)?;
        match Self::start_with_newest_files(config, nonce, asked).await {
            // The cluster has neither set of defaults, because its nodes name other values.
            Err(error) if error.is_of_founding_defaults() => Err(refusal),
            outcome => outcome,
        }
    }

    /// Starts a node. Starts it again as a new node if its files turn out to be an older copy.
    async fn start_with_newest_files(
        config: &NodeConfig,
        nonce: &mut u64,
        mut asked: Pin<&mut (dyn Future<Output = ()> + Send)>,
    ) -> Result<StartOutcome, NodeError> {
        loop {
            let outcome = Self::start_with_address(config, *nonce, asked.as_mut()).await?;
            if !matches!(outcome, StartOutcome::Outdated) {
                return Ok(outcome);
            }
            Self::draw_another_nonce(config, nonce)?;
        }
    }

    /// Draws another nonce. It also gives the tables other names, because the old ones may still
    /// exist for a moment.
    fn draw_another_nonce(config: &NodeConfig, nonce: &mut u64) -> Result<(), NodeError> {
        replicas::remove_region_files(config, *nonce);
        *nonce = join::form::draw_nonce().map_err(NodeError::Random)?;
        Ok(())
    }

    /// Calls [`Node::start`] as soon as the host has the node's address, or after a timeout.
    async fn start_with_address(
        config: &NodeConfig,
        nonce: u64,
        mut asked: Pin<&mut (dyn Future<Output = ()> + Send)>,
    ) -> Result<StartOutcome, NodeError> {
        let config = tokio::select! {
            found = join::host_wait::wait_for_address(config) => found?,
            () = asked.as_mut() => return Ok(StartOutcome::Stopped),
        };
        Self::start(&config, nonce, asked).await
    }

    /// Starts a node. `nonce` identifies this process. `asked` ends the start until the node has an
    /// id. A node that has just become a member completes its start, so that it can leave in order.
    async fn start(
        config: &NodeConfig,
        nonce: u64,
        mut asked: Pin<&mut (dyn Future<Output = ()> + Send)>,
    ) -> Result<StartOutcome, NodeError> {
        let cluster = wanted_cluster(config)?;
        directories::make(config)?;
        replicas::remove_orphans(config);
        let previous = join::previous_process::check_previous_life(config, &cluster).await?;
        let (listener, listen) = listen(previous.address(config, &port_names(config))?)?;
        let chain = early_chain(config)?;
        let backup = restore::open(config)?;
        let metrics = metrics_server::bind(config.metrics).await?;
        let shown = previous.presence(config, nonce);
        let server = BeforeJoinServer::open(listener, listen, &cluster, shown)?;
        let Some(ports) = wait_for_ports(config, asked.as_mut()).await? else {
            return Ok(StartOutcome::Stopped);
        };
        let router = make_router(config, chain.as_ref(), &*ports[0], nonce)?;
        // This is the last slow step, because a founder that finds no cluster forms one at once.
        let (previous, shape) = tokio::select! {
            found = identify::find_cluster(config, &cluster, previous, &server) => found?,
            () = asked.as_mut() => return Ok(StartOutcome::Stopped),
        };
        let settings = restore::settings_of(backup.as_ref(), &previous);
        let config = &adopt_first_chain(config, &settings)?;
        let chain = first_chain(config, chain, (&settings, shape.slots))?;
        let view = SystemView::new(Map::unformed());
        let founding = Founding::new(config, &settings, shape, &chain)?;
        let replicas = Replicas::new(config, nonce, shape, &founding, &view)?;
        let found = tokio::select! {
            biased;
            found = identify::identify(config, &cluster, previous, (listen, nonce), shape) => found,
            () = asked.as_mut() => return Ok(StartOutcome::Stopped),
        };
        let mut identity = match found {
            Ok(identity) => identity,
            Err(error) => return Err(server.end_with(error).await),
        };
        view.publish(Arc::new(identity.map.clone()));
        view.publish_settings(Arc::new(settings));
        let views = replicas.views.clone();
        let answers = Answers::new(config, &identity, view.clone(), views, chain.clone())
            .with_first_chain(&config.chain)
            .with_timing(config.timing());
        let threads = config.store_threads.count(ports::processors());
        let store = store_config(config, &identity, cluster.key.clone()).on_threads(threads);
        let answering = (answers, identity.slot_map(shape));
        let listener = server.close().await?;
        let half = StoreHalf::start(store, listener, replicas.setups, answering).await?;
        restore::install(backup, &half.store, &identity).await?;
        identity.save_with(config)?;
        half.meet_members();
        tokio::select! {
            is_lost = identity.set_aside_old_files(&half) => if is_lost? {
                return Ok(StartOutcome::Outdated);
            },
            () = asked => {
                half.store.shutdown().await;
                return Ok(StartOutcome::Stopped);
            }
        }
        identity.form_if_first(config, &half).await?;
        let first = (chain, &config.chain);
        let stages = live_settings::first_stages(first, config.steer_seed, &half)?;
        let parts = PipeParts { stages, ports, router, identity: &identity, seed: nonce };
        let node = Self::with_pipe(config, half, parts, cluster, metrics)?;
        Ok(StartOutcome::Node(Box::new(node)))
    }

    /// Starts the packet threads of a member, so that it takes packets.
    fn with_pipe(
        config: &NodeConfig,
        half: StoreHalf,
        mut parts: PipeParts<'_>,
        cluster: Wanted,
        metrics: Option<tokio::net::TcpListener>,
    ) -> Result<Self, NodeError> {
        let identity = parts.identity;
        let keeper = identity.map_keeper()?;
        if let Some(router) = &mut parts.router {
            router.set_chain_addresses(parts.stages.0.router_addresses());
            half.answers.router.get_or_init(|| router.fresh());
        }
        let (pipes, live_settings) = Pipes::start(config, &half, parts)?;
        half.answers.counters.get_or_init(|| pipes.counters());
        half.answers.drops.get_or_init(|| pipes.drops());
        let Life { node, listen, .. } = identity.life;
        let ready = Ready { node, name: config.name.clone(), listen, ports: port_words(config) };
        let keeps_memory = identity.disk.is_some();
        let seeds = SeedAddresses::of(config, listen);
        Ok(Self {
            ready,
            half,
            pipes,
            live_settings,
            keeper,
            keeps_memory,
            cluster,
            seeds,
            metrics,
        })
    }

    async fn run(self, stop: Stop, reloader: Reloader) -> Result<(), NodeError> {
        let Self { ready, half, pipes, mut live_settings, .. } = self;
        let Self { keeper, keeps_memory, cluster, seeds, metrics, .. } = self;
        let (me, store, view) = (ready.node, &half.store, half.view());
        let (counters, announcer) = (pipes.counters(), pipes.announcer());
        let watch = Watch { answers: &half.answers, store, cluster, seeds };
        let (mut pipes, pipe_stop) = pipes.watch();
        let mut departed_nodes = DepartedNodes::default();

        let mut keep = |map: &Map| {
            keeper.iter().for_each(|keeper| keeper.keep(map));
            if departed_nodes.update(map) {
                announcer.announce();
            }
        };
        let serving = async {
            tokio::select! {
                ended = half.run(&mut keep) => ended,
                () = packet_sender::run(&half.answers, store) => Ok(()),
                () = isolation::watch(store, view, me, &announcer) => Ok(()),
                () = watch.keep(&announcer) => Ok(()),
                () = reloader.run(metrics, &half) => Ok(()),
                () = live_settings.follow(&half) => Ok(()),
                () = shard_count::run(&half.answers) => Ok(()),
                error = timing_change::watch(&half.answers) => Err(error),
            }
        };
        tokio::pin!(serving);
        let (mut failed, mut lost) = (None, None);
        tokio::select! {
            () = stop.asked => {}
            () = view.asked_to_end() => {}
            failure = pipes.next() => {
                let counts: Vec<_> = counters.iter().map(|pipe| pipe.snapshot()).collect();
                let packets = CounterSnapshot::of_node(&counts);
                tracing::info!(%packets, "the port has no more packets");
                lost = failure;
            }
            ended = &mut serving => failed = Some(ended),
        }
        // A durable node returns as the same member. It must not be listed as gone: its stored
        // state would become useless, and a cluster that stops as a whole would lose everything. A
        // node that replays a capture keeps nothing that others need, and ends with the capture.
        let control = half.control();
        let replays = view.map().member(me).is_some_and(Member::replays_capture);
        let leaves = failed.is_none() && (!keeps_memory || replays);
        let mut handed_over = 0;
        if leaves {
            tokio::select! {
                count = leaving::hand_over(&control) => handed_over = count,
                () = stop.at_once => tracing::warn!("told twice to end: nothing is handed over"),
                _ = &mut serving => {}
            }
        }
        pipe_stop.stop();
        pipes.all().await;
        if leaves && (!keeps_memory || leaving::leads_nothing(store)) {
            leaving::report_departure(store, view, me, handed_over).await;
        } else if failed.is_none() {
            tracing::info!(node = %me, "ends, and can return as the same member");
            half.finish_reports().await;
        }
        view.stop();
        store.shutdown().await;
        keeper.iter().for_each(MapKeeper::finish);
        failed.unwrap_or_else(|| lost.map_or(Ok(()), |error| Err(NodeError::PortLost(error))))
    }
}

/// Returns the cluster that the configuration names, with its key.
fn wanted_cluster(config: &NodeConfig) -> Result<Wanted, NodeError> {
    let key = config.key_file.as_deref().map(ClusterKey::read).transpose()?;
    Ok(Wanted { cluster: config.cluster_id(), lineage: 0, key })
}

fn store_config(config: &NodeConfig, identity: &Identity, key: Option<ClusterKey>) -> StoreConfig {
    StoreConfig {
        cluster: config.cluster_id(),
        lineage: identity.life.lineage,
        node: identity.life.node,
        timing: config.timing(),
        nonce: identity.life.nonce,
        durability: identity.durability(),
        compaction: Compaction::default(),
        key,
    }
}

fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), NodeError> {
    #[expect(clippy::disallowed_methods, reason = "the edge")]
    let listener =
        TcpListener::bind(address).map_err(|source| NodeError::Listen { address, source })?;
    let bound = listener.local_addr().map_err(|source| NodeError::Listen { address, source })?;
    Ok((listener, bound))
}

/// Warns if a slot has fewer port blocks than the configuration allows one subscriber.
fn warn_of_small_slots(chain: &Chain) {
    for pool in chain.pools() {
        let (blocks, wanted) = (pool.blocks_of(SlotId(0)).len(), pool.blocks_per_holder_max());
        if blocks < usize::from(wanted) {
            tracing::warn!(
                pool = pool.id().0,
                "a subscriber may have {wanted} port blocks, and there are {blocks} in a slot, for \
                 all of its subscribers: give the pool more addresses, lower \
                 `port_blocks_per_subscriber`, or form the next cluster with fewer slots or shards"
            );
        }
    }
}

/// Builds the chain for the slots that are known so far. Checks first that there is memory for
/// everything besides the flow tables.
fn make_chain(config: &NodeConfig) -> Result<Chain, NodeError> {
    let balancer = config.chain.table_bytes();
    require_private_memory(OWN_BYTES + balancer).map_err(|source| NodeError::OwnMemory {
        own: OWN_BYTES,
        balancer,
        source,
    })?;
    Ok(Chain::new(&config.chain, early_slots(config))?)
}

/// Checks the chain of the configuration before the node has an id. A joining node may have none.
fn early_chain(config: &NodeConfig) -> Result<Option<Chain>, NodeError> {
    if config.chain.is_of_cluster() { Ok(None) } else { make_chain(config).map(Some) }
}

/// Returns the chain with which the cluster was formed. `early` is that of [`early_chain`].
fn first_chain(
    config: &NodeConfig,
    early: Option<Chain>,
    (settings, slots): (&Settings, u32),
) -> Result<Arc<Chain>, NodeError> {
    let chain = match early {
        _ if settings.first().is_some() => Chain::new(&config.chain, slots)?,
        Some(chain) => chain.for_slots(&config.chain, slots)?,
        None => return Err(NodeError::NoChain),
    };
    warn_of_small_slots(&chain);
    Ok(Arc::new(chain))
}

/// Returns the number of slots that is known before the node has a map. It is enough to check the
/// chain.
fn early_slots(config: &NodeConfig) -> u32 {
    match config.start {
        Start::Form { slots, .. } => slots,
        Start::Join { .. } => 2,
    }
}

/// Builds the router, if the configuration has one, and logs its addresses on each side.
fn make_router(
    config: &NodeConfig,
    chain: Option<&Chain>,
    port: &dyn Port,
    seed: u64,
) -> Result<Option<Router>, NodeError> {
    let Some(router) = &config.router else {
        if port.mtu(Side::Inside).is_some() {
            tracing::warn!(
                "without [router] this node answers no ARP requests on these interfaces"
            );
        }
        return Ok(None);
    };
    let mtu = SIDES.map(|side| port.mtu(side).unwrap_or(MTU_DEFAULT));
    let (cluster, node) = (&*config.cluster, &*config.name);
    let settings = RouterSettings { cluster, node, mtu, seed };
    // Without a chain, the addresses follow as soon as the node knows that of the cluster.
    let external = chain.map(Chain::external_addresses).unwrap_or_default();
    let answers_pcp = chain.and_then(Chain::pcp).map_or([false; 2], PcpServer::families);
    let made = Router::new(router, external, settings)?
        .with_pcp(answers_pcp)
        .with_services(chain.map(Chain::service_addresses).unwrap_or_default());
    for side in SIDES {
        let addresses = router.side(side).addresses.iter().map(ToString::to_string);
        let addresses = addresses.collect::<Vec<_>>().join(" ");
        let (mac, station) = (made.mac(side), made.station(side));
        tracing::info!(?side, addresses, %mac, %station, "the router, and this node's `station`");
    }
    Ok(Some(made))
}

#[cfg(test)]
mod tests;
