//! The life of a node in a cluster, step by step. The order of the steps matters.
//!
//! **Invariant:** A node checks its configuration and reserves the memory for all tables before it
//! gets an id. So a node that cannot run leaves no trace in the cluster. Test:
//! `a_node_without_memory_for_its_tables_never_joins_the_cluster`.
//!
//! The node has its id before any replica votes, and a port is open before it reports that it is
//! ready.

use super::alerts::Destination;
use super::answers::Answers;
use super::changes::cluster_level::founding_level;
use super::changes::inherited_settings::Heir;
use super::changes::reload::{Reload, Reloader};
use super::changes::shared_files;
use super::changes::{old_key, own_domain, rebalancing, shard_count, timing_change};
use super::join::before_join::BeforeJoinServer;
use super::join::first_settings::adopt_first_chain;
use super::join::identify::{self, Identity, port_names};
use super::join::identity_file::Life;
use super::join::last_settings::LastSettings;
use super::join::map_keeper::MapKeeper;
use super::join::spare_tables::{self, Shapes};
use super::join::{host_wait, previous_process, restore};
use super::members::departed_nodes::DepartedNodes;
use super::members::other_cluster::Watch;
use super::members::{isolation, leaving, pipe_watch};
use super::packet_parts::{early_chain, first_chain, make_router};
use super::pipe_start::{FlowCaches, PipeParts, Pipes};
use super::ports::{self, port_words, wait_for_ports};
use super::routing::Routing;
use super::routing_log::{self, EdgeTasks};
use super::state::control::Control;
use super::state::fetch::settings::first_records;
use super::state::kernel::{Kernel, KernelView};
use super::state::metrics_listener::{self, MetricsListener};
use super::state::nonce::draw_nonce;
use super::state::replicas::{self, Founding, Replicas};
use super::state::system_view::SystemView;
use super::store_half::StoreHalf;
use super::tenants::live_settings::{LiveSettings, load_first_stages};
use super::tenants::{self, LiveRoster, Meter};
use super::{NodeError, Ready, Stop, directories, metrics};
use crate::chain::Chain;
use crate::config::founding_defaults::FoundingDefaults;
use crate::config::node::NodeConfig;
use crate::counters::{CounterSnapshot, Counters};
use crate::pipe::driver::Announcer;
use core::future::pending;
use futures::FutureExt;
use futures::future::OptionFuture;
use nearstate_placement::{Map, Member};
use nearstate_store::consensus::Compaction;
use nearstate_store::server::client::Wanted;
use nearstate_store::server::driver::StoreConfig;
use nearstate_store::{ClusterKey, SlotMap};
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::watch;

/// A descriptor above those of the ports, and below the usual limit.
const HIGH_DESCRIPTOR: i32 = 768;

/// Starts a node, runs it until it ends, and removes its tables.
pub(super) async fn run_node(
    mut config: NodeConfig,
    on_ready: Box<dyn FnOnce(&Ready) + Send>,
    stop: Stop,
    reload: Option<Reload>,
) -> Result<(), NodeError> {
    let reloader = Reloader::new(reload, config.clone());
    let mut nonce = draw_nonce().map_err(NodeError::Random)?;
    let ended = async {
        let Stop { mut asked, at_once } = stop;
        restore::adopt_slots(&mut config)?;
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
    tenants: LiveRoster,
    edge: EdgeTasks,
    meter: Meter,
    heir: Heir,
    /// Saves the newest map for the next process.
    keeper: Option<MapKeeper>,
    /// Whether the node's state is on disk and survives a restart.
    keeps_memory: bool,
    /// Cluster id and key, for finding other clusters of this name.
    cluster: Wanted,
    /// Where the node serves its metrics, if it does.
    metrics: MetricsListener,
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
        *nonce = draw_nonce().map_err(NodeError::Random)?;
        Ok(())
    }

    /// Calls [`Node::start`] as soon as the host has the node's address, or after a timeout.
    async fn start_with_address(
        config: &NodeConfig,
        nonce: u64,
        mut asked: Pin<&mut (dyn Future<Output = ()> + Send)>,
    ) -> Result<StartOutcome, NodeError> {
        let config = tokio::select! {
            found = host_wait::wait_for_address(config) => found?,
            () = asked.as_mut() => return Ok(StartOutcome::Stopped),
        };
        // A node may wait for others for any length of time, and answers its probes meanwhile.
        let (bound, listener) = watch::channel(None);
        tokio::select! {
            outcome = Self::start(&config, nonce, asked, &bound) => outcome,
            never = metrics::serve(listener, None) => match never {},
            never = super::members::host_watch::run_before_start(&config) => match never {},
        }
    }

    /// Starts a node. `nonce` identifies this process. `asked` ends the start until the node has an
    /// id. A node that has just become a member completes its start, so that it can leave in order.
    async fn start(
        config: &NodeConfig,
        nonce: u64,
        mut asked: Pin<&mut (dyn Future<Output = ()> + Send)>,
        metrics: &watch::Sender<MetricsListener>,
    ) -> Result<StartOutcome, NodeError> {
        let cluster = wanted_cluster(config)?;
        directories::make(config)?;
        replicas::remove_orphans(config);
        let previous = previous_process::check_previous_life(config, &cluster).await?;
        let (listener, listen) = listen(previous.address(config, &port_names(config))?)?;
        let backup = restore::open(config)?;
        let chain = if restore::has_chain(backup.as_ref()) { None } else { early_chain(config)? };
        metrics.send_replace(metrics_listener::bind(config.metrics).await?);
        let shown = previous.presence(config, nonce);
        let server = BeforeJoinServer::open(listener, listen, &cluster, shown)?;
        let last = Arc::new(LastSettings::open(config, &previous));
        let shelf = previous.earlier.file.shelf(config);
        server.show_saved(last.at_start(), shelf.clone());
        let Some(ports) = wait_for_ports(config, asked.as_mut()).await? else {
            return Ok(StartOutcome::Stopped);
        };
        let router = make_router(config, chain.as_ref(), &*ports[0], nonce)?;
        // This is the last slow step, because a founder that finds no cluster forms one at once.
        let (previous, shape) = tokio::select! {
            found = identify::find_cluster(config, &cluster, previous, &server) => found?,
            () = asked.as_mut() => return Ok(StartOutcome::Stopped),
        };
        let offer = last.find_newest(config, &cluster, &previous, &server).await;
        let settings = restore::settings_of(backup.as_ref(), &previous);
        let files = restore::files_of(backup.as_ref(), config);
        let alerts = Destination::of(config, previous.earlier.file.directory());
        let config = &adopt_first_chain(config, &settings)?;
        let chain = first_chain(config, chain, &settings, shape.slots)?;
        let level = founding_level(config, &chain, previous.has_older_joiner);
        let view = SystemView::new(Map::unformed());
        let Shapes { used, reserved: shape } = spare_tables::reserve(config, &previous, shape)?;
        let founding = Founding::new(config, &settings, used, &chain)?;
        let kernel = Kernel::start(config, &ports, router.as_ref(), shape);
        let replicas = Replicas::new(config, nonce, shape, &founding, &view, &kernel)?;
        let caches = FlowCaches::allocate(config, shape.shards, ports.len(), kernel);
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
        let answers = answers(config, &identity, view, &replicas, chain.clone());
        shared_files::stock(&answers.state.cluster, shelf, &files).await;
        let answering = (answers, identity.slot_map(used));
        let half = start_store(config, &identity, &cluster, server, replicas, answering).await?;
        restore::install(backup, &half.store, &identity).await?;
        identity.save_with(config)?;
        if let Some(outcome) = meet_members(&identity, &half, asked).await? {
            return Ok(outcome);
        }
        let heir = Heir { last, lineage: identity.life.lineage, shape: used };
        identity.form_after(config, &half, level, heir.found(half.state(), config, offer)).await?;
        first_records(identity.life.node, &half.store, &half.state().cluster.view).await;
        let (stages, chain) = load_first_stages(half.state(), chain, config).await?;
        let (identity, seed, tenants) = (&identity, nonce, LiveRoster::prepare(half.state()).await);
        let parts =
            PipeParts { stages, chain, ports, router, caches, alerts, tenants, identity, seed };
        Self::with_pipe(config, half, parts, cluster, metrics, heir).await.map(StartOutcome::Node)
    }

    /// Starts the packet threads of a member, so that it takes packets.
    async fn with_pipe(
        config: &NodeConfig,
        half: StoreHalf,
        parts: PipeParts<'_>,
        cluster: Wanted,
        metrics: &watch::Sender<MetricsListener>,
        heir: Heir,
    ) -> Result<Box<Self>, NodeError> {
        let identity = parts.identity;
        let keeper = identity.map_keeper()?;
        let meter = Meter::new(half.state(), parts.seed, identity.disk.clone());
        let edge = EdgeTasks::prepare(half.state()).await;
        let (pipes, live_settings, mut tenants) = Pipes::start(config, &half, parts)?;
        tokio::join!(tenants.catch_up(half.state()), routing_log::give_tables(half.state()));
        let Life { node, listen, .. } = identity.life;
        let ready = Ready { node, name: config.name.clone(), listen, ports: port_words(config) };
        let keeps_memory = identity.disk.is_some();
        let live_settings = live_settings.saving_to(heir.last.clone());
        let metrics = metrics.borrow().clone();
        let node = Self {
            ready,
            half,
            pipes,
            live_settings,
            tenants,
            edge,
            meter,
            heir,
            keeper,
            keeps_memory,
            cluster,
            metrics,
        };
        Ok(Box::new(node))
    }

    async fn run(self, stop: Stop, reloader: Reloader) -> Result<(), NodeError> {
        let Self { half, pipes, live_settings, keeper, keeps_memory, meter, .. } = self;
        let control = half.control();
        let Control { me, ref store, ref view } = control;
        let (counters, kernel) = (pipes.counters(), pipes.kernel());
        let tasks = Tasks {
            announcer: pipes.announcer(),
            keeper: keeper.as_ref(),
            live_settings,
            tenants: self.tenants,
            edge: self.edge,
            meter: &meter,
            heir: self.heir,
            reloader,
            cluster: self.cluster,
            metrics: self.metrics,
        };
        let (mut pipes, pipe_stop) = pipes.watch();
        let serving = tasks.run(&half);
        tokio::pin!(serving);
        let (mut failed, mut lost) = (None, None);
        tokio::select! {
            () = stop.asked => {}
            () = view.asked_to_end() => {}
            failure = pipes.next() => {
                let packets = sum_of(&counters, &kernel);
                tracing::info!(%packets, "the port has no more packets");
                lost = failure;
            }
            ended = &mut serving => failed = Some(ended),
        }
        // A durable node returns as the same member. It must not be listed as gone: its stored
        // state would become useless, and a cluster that stops as a whole would lose everything. A
        // node that replays a capture keeps nothing that others need, and ends with the capture.
        let replays = view.map().member(me).is_some_and(Member::replays_capture);
        let leaves = failed.is_none() && (!keeps_memory || replays);
        let mut handed_over = 0;
        let at_once = stop.at_once.shared();
        // Without its port the node reaches no peer.
        let routing = half.state().routing().filter(|_| lost.is_none());
        if failed.is_none() {
            let handing_over = async {
                OptionFuture::from(routing.map(Routing::withdraw)).await;
                OptionFuture::from(leaves.then(|| leaving::hand_over(&control))).await
            };
            tokio::select! {
                biased;
                count = handing_over => handed_over = count.unwrap_or(0),
                () = at_once.clone() => tracing::warn!("told twice to end: nothing is handed over"),
                _ = &mut serving => {}
            }
        }
        OptionFuture::from(routing.map(Routing::close)).await;
        pipe_stop.stop();
        // Pipes that run may finish even after a second signal, because they restore their ports.
        let is_stalled = half.state().load.is_stalled();
        pipes.all(if is_stalled { at_once.left_future() } else { pending().right_future() }).await;
        store.report_replica_reads().await;
        meter.finish(half.state()).await;
        if leaves && (!keeps_memory || leaving::leads_nothing(store)) {
            leaving::report_departure(store, view, me, handed_over).await;
        } else if failed.is_none() {
            tracing::info!(node = %view.map().label(me), "ends, and can return as the same member");
            half.finish_reports().await;
        }
        view.stop();
        store.shutdown().await;
        keeper.iter().for_each(MapKeeper::finish);
        failed.unwrap_or_else(|| lost.map_or(Ok(()), |error| Err(NodeError::PortLost(error))))
    }
}

/// What the tasks of a running node need besides its store half.
struct Tasks<'a> {
    announcer: Announcer,
    keeper: Option<&'a MapKeeper>,
    live_settings: LiveSettings,
    tenants: LiveRoster,
    edge: EdgeTasks,
    meter: &'a Meter,
    heir: Heir,
    reloader: Reloader,
    cluster: Wanted,
    metrics: MetricsListener,
}

impl Tasks<'_> {
    /// Runs all tasks until one of them ends the node.
    async fn run(self, half: &StoreHalf) -> Result<(), NodeError> {
        let Self { announcer, keeper, mut live_settings, heir, reloader, cluster, metrics, .. } =
            self;
        let mut tenants = self.tenants;
        let mut edge = self.edge;
        let Answers { state, other_cluster, witnesses, reloads, packet_sender, seeds, .. } =
            &*half.answers;
        let control = half.control();
        let Control { me, ref store, ref view } = control;
        let follow_key_removal = old_key::follow_removal(&control, cluster.clone());
        let rivals = Watch { state, other_cluster, store, cluster, seeds };
        let (new_listener, listener) = watch::channel(metrics);
        let sources = metrics::Sources { state, other_cluster, witnesses: witnesses.as_ref() };
        let mut departed_nodes = DepartedNodes::default();
        let mut keep = |map: &Map| {
            keeper.iter().for_each(|keeper| keeper.keep(map));
            if departed_nodes.update(map, me) {
                announcer.announce();
            }
        };
        let name_of = |id| state.served().roster.name_of(id).cloned();
        let sending = async {
            match packet_sender.get() {
                Some(sender) => sender.run(&state.cluster, store).await,
                None => pending().await,
            }
        };
        tokio::select! {
            ended = half.run(&mut keep) => ended,
            () = sending => Ok(()),
            () = isolation::announce_takeovers(store, view, &announcer) => Ok(()),
            () = isolation::watch(store, view, me, &announcer) => Ok(()),
            () = super::members::host_watch::run(state) => Ok(()),
            () = pipe_watch::run(state, half.suspect_after_ms()) => Ok(()),
            () = state.load.function_log.run(state.pipe_counters(), name_of) => Ok(()),
            () = rivals.keep(&announcer) => Ok(()),
            never = metrics::serve(listener, Some(sources)) => match never {},
            () = reloader.run(&control, state, reloads, &new_listener) => Ok(()),
            () = follow_key_removal => Ok(()),
            () = live_settings.follow_in(state) => Ok(()),
            () = heir.offer_own(&state.cluster) => Ok(()),
            () = tenants::run(state, &mut tenants, self.meter) => Ok(()),
            () = edge.run(state) => Ok(()),
            () = shard_count::run(state) => Ok(()),
            () = super::features::run(state) => Ok(()),
            () = super::answers::ending::run(state) => Ok(()),
            () = super::changes::cluster_level::tell_chains(state) => Ok(()),
            () = own_domain::run(state) => Ok(()),
            () = rebalancing::run(state) => Ok(()),
            error = timing_change::watch(view, state.profile.timing) => Err(error),
        }
    }
}

/// Returns what the packet threads and the kernel path have counted.
fn sum_of(pipes: &[Arc<Counters>], kernel: &KernelView) -> CounterSnapshot {
    let counts: Vec<_> = pipes.iter().map(|pipe| pipe.snapshot()).collect();
    let mut sum = CounterSnapshot::of_node(&counts);
    sum.merge(&kernel.counts().as_pipe());
    sum
}

/// Connects to the other members. Returns an outcome if the start ends here.
async fn meet_members(
    identity: &Identity,
    half: &StoreHalf,
    asked: Pin<&mut (dyn Future<Output = ()> + Send)>,
) -> Result<Option<StartOutcome>, NodeError> {
    half.meet_members();
    tokio::select! {
        // A member that need not wait here completes its start, so that it leaves in order.
        biased;
        is_lost = identity.set_aside_old_files(half) => {
            Ok(is_lost?.then_some(StartOutcome::Outdated))
        }
        () = asked => {
            half.store.shutdown().await;
            Ok(Some(StartOutcome::Stopped))
        }
    }
}

/// Returns the cluster that the configuration names, with its key.
fn wanted_cluster(config: &NodeConfig) -> Result<Wanted, NodeError> {
    let key = config.key_file.as_deref().map(ClusterKey::read).transpose()?;
    Ok(Wanted { cluster: config.cluster_id(), lineage: 0, key })
}

/// Returns the handler of this node's control messages.
fn answers(
    config: &NodeConfig,
    identity: &Identity,
    view: SystemView,
    replicas: &Replicas,
    chain: Arc<Chain>,
) -> Answers {
    // Without the file, the first document only lacks its comments.
    let file = config.file.as_ref().filter(|path| path.is_file());
    let text = file.and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default();
    let mut answers = Answers::new(config, identity, view, replicas.views.clone(), chain);
    answers.state.alerts = replicas.alerts.clone();
    answers.with_written_chain(&config.chain, &text).with_timing(config.timing())
}

/// Starts the store half, which takes over the listener of `server`.
async fn start_store(
    config: &NodeConfig,
    identity: &Identity,
    cluster: &Wanted,
    server: BeforeJoinServer,
    replicas: Replicas,
    answering: (Answers, SlotMap),
) -> Result<StoreHalf, NodeError> {
    let threads = config.store_threads.count(ports::processors());
    let store = store_config(config, identity, cluster.key.clone()).on_threads(threads);
    Ok(StoreHalf::start(store, server.close().await?, replicas.setups, answering).await?)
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
    // Linux closes the highest descriptors of a killed process first, and needs tens of
    // milliseconds for each packet socket and BPF link. The other nodes wait for the end of this
    // listener, and of their connections.
    nearstate_store::host::world::use_descriptors_from(HIGH_DESCRIPTOR);
    let listener = rustix::io::fcntl_dupfd_cloexec(&listener, HIGH_DESCRIPTOR)
        .map_or(listener, TcpListener::from);
    let bound = listener.local_addr().map_err(|source| NodeError::Listen { address, source })?;
    Ok((listener, bound))
}
