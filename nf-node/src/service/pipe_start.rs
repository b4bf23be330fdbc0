//! Starts the packet threads of a node that is a member of a cluster.
//!
//! Each thread has its own port, router, client number and connection to the store, as if it were a
//! node of its own. All of them read the same tables. So a packet may arrive at any thread.

use super::NodeError;
use super::alerts::Destination;
use super::alerts::writer::{AlertWriter, SharedAlertWriter};
use super::answers::packet_sender::{PacketSender, PipeEnd};
use super::join::identify::Identity;
use super::routing::{Opener, Routing};
use super::state::kernel::{Kernel, KernelView};
use super::state::node_state::PipeViews;
use super::store_half::StoreHalf;
use super::tenants::live_settings::LiveSettings;
use super::tenants::{InstalledPipe, Installer, LiveRoster};
use crate::config::chain::{ChainConfig, Remote};
use crate::config::node::NodeConfig;
use crate::counters::Counters;
use crate::kernel_path::FlowWriter;
use crate::pipe::driver::optimized::spawn_member;
use crate::pipe::driver::{Announcer, PipeHandle, Wires};
use crate::pipe::siblings::Sibling;
use crate::pipe::{CacheLines, PARKED_MAX, Pipe, PipeSettings, Stages as _, SteeredChain};
use crate::port::Port;
use crate::port::interface::InterfaceError;
use crate::router::Router;
use crate::router::detours::DetourTable;
use crate::state::cluster::ClusterAccess;
use crate::state::rdma_card;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nearstate_store::host::doorbell::Doorbell;
use nearstate_store::limits::OUTCOME_CLIENTS_MAX;
use nearstate_store::link::owner_reads::OwnerReads;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Longest wait for the threads after their stop. A thread that runs needs 1.5 s at most.
const END_TIMEOUT: Duration = Duration::from_secs(3);

/// Everything that the threads get from the node's start.
pub(super) struct PipeParts<'a> {
    pub(super) stages: SteeredChain,
    /// The configuration that `stages` were made from.
    pub(super) chain: ChainConfig,
    /// A port for each thread.
    pub(super) ports: Vec<Box<dyn Port>>,
    pub(super) router: Option<Router>,
    pub(super) caches: FlowCaches,
    pub(super) alerts: Destination,
    /// Has the chains of the tenants.
    pub(super) tenants: LiveRoster,
    pub(super) identity: &'a Identity,
    /// Random number of this process.
    pub(super) seed: u64,
}

/// The memory for the flow caches of all threads. A node allocates it before it joins its groups.
pub(super) struct FlowCaches {
    /// Number of flows in each cache.
    flows: usize,
    lines: Vec<CacheLines>,
    /// Gets the busy flows of the caches.
    kernel: Kernel,
}

impl FlowCaches {
    /// Allocates the caches. They remember each direction of a flow, and the tables have about as
    /// many entries.
    pub(super) fn allocate(config: &NodeConfig, shards: u16, pipes: usize, kernel: Kernel) -> Self {
        let flows = config.table_capacity as usize * usize::from(shards.max(1)) / pipes;
        Self { flows, lines: (0..pipes).map(|_| CacheLines::allocate(flows)).collect(), kernel }
    }
}

/// The packet threads of a node.
pub(super) struct Pipes {
    all: Vec<PipeHandle>,
    stop: Arc<AtomicBool>,
    bells: Vec<Arc<Doorbell>>,
    kernel: Kernel,
    opener: Opener,
}

impl Pipes {
    /// Starts a thread for each port. Returns also the way to give them new settings.
    pub(super) fn start(
        config: &NodeConfig,
        half: &StoreHalf,
        parts: PipeParts<'_>,
    ) -> Result<(Self, LiveSettings, LiveRoster), NodeError> {
        let PipeParts { stages, chain, ports, mut router, caches, alerts, identity, seed, .. } =
            parts;
        let mut alerts = AlertWriter::new(half.state().alerts.clone(), &config.name, alerts)?;
        alerts.name_tenants(half.state().tenant_names());
        let FlowCaches { flows, mut lines, kernel } = caches;
        let detours = router.as_mut().map(|router| prepare_router(router, &stages, half, &kernel));
        let detours = detours.transpose()?;
        let router_copy = router.as_ref().map(Router::fresh);
        let bells = ports.iter().map(|port| port.bell().map_or_else(new_bell, Ok));
        let bells: Vec<_> = bells.collect::<Result<_, _>>()?;
        let mut forwarding = match config.chain.remote {
            Remote::Read => Vec::new(),
            rule => {
                let (sender, ends) = PacketSender::open(half.state(), rule, &bells, kernel.view());
                half.answers.packet_sender.get_or_init(|| sender);
                ends
            }
        };
        rdma_card::use_card(config, &half.store, &half.state().tables.0);
        let opener = Opener::new(&config.port, &ports, kernel.hooks());
        let mut pipes =
            Self { all: Vec::new(), stop: Arc::default(), bells: bells.clone(), kernel, opener };
        let mut ways = Vec::new();
        let count = ports.len() as u64;
        warn_of_many_pipes(identity, ports.len());
        let siblings = siblings(&bells, half);
        for (((port, sibling), bell), number) in ports.into_iter().zip(siblings).zip(bells).zip(0..)
        {
            let (forwarding, choice) = match forwarding.pop() {
                Some(PipeEnd { forwarding, choice }) => (Some(forwarding), choice),
                None => (None, None),
            };
            let access = access(config, half, identity.client(number), &bell).with_choice(choice);
            let settings = PipeSettings {
                client: identity.client(number),
                parked_max: PARKED_MAX,
                seed: seed.wrapping_add(number),
                shortcuts: flows,
            };
            let lines = lines.remove(0);
            let mut pipe = Pipe::new(stages.clone(), access, settings).with_cache_lines(lines);
            if let Some(memory) = pipes.kernel.memory() {
                pipe.set_kernel(FlowWriter::new(memory.clone(), number as u8));
            }
            if number == 0 {
                super::ports::report_shortage(config, count as usize, &pipe.counters());
            }
            alerts.add_pipe(pipe.counters(), bell.clone());
            let updates = pipe.updates();
            let next = router.as_ref().filter(|_| number + 1 < count);
            let next = next.map(|router| router.beside(seed.wrapping_add(number + 1)));
            let wires = Wires { port, router: core::mem::replace(&mut router, next), forwarding };
            let name = format!("pipe-{number}");
            let started = spawn_member(&name, pipe, wires, sibling, pipes.stop.clone());
            let started = started.map_err(NodeError::Thread)?;
            ways.push(InstalledPipe { errands: started.errands.clone(), bell, updates });
            pipes.all.push(started);
        }
        let alerts = SharedAlertWriter(Arc::new(alerts.into()));
        alerts.serve(&chain).map_err(NodeError::Thread)?;
        half.state().pipes.get_or_init(|| pipes.views(config, router_copy, detours, seed));
        let installer = Installer::new(ways, Some(alerts));
        let settings = LiveSettings::with_installer(installer.clone(), chain, identity);
        Ok((pipes, settings, parts.tenants.with_installer(installer)))
    }

    fn views(
        &self,
        config: &NodeConfig,
        router: Option<Router>,
        detours: Option<Arc<DetourTable>>,
        seed: u64,
    ) -> PipeViews {
        let drops = self.all.iter().map(|pipe| pipe.drops().clone()).collect();
        let routing = router.as_ref().map(|router| {
            let errands = self.all.iter().map(|pipe| pipe.errands.clone()).collect();
            let layout = router.layout().clone();
            let bells = self.bells.to_vec();
            Routing::new(layout, errands, bells, self.announcer(), self.opener.clone(), seed)
        });
        PipeViews {
            counters: self.counters(),
            drops,
            router,
            routing,
            kernel: self.kernel(),
            detours,
            detour_report: Default::default(),
            reads_replicas: reads_replicas(config),
        }
    }

    /// Returns the counters of each thread.
    pub(super) fn counters(&self) -> Vec<Arc<Counters>> {
        self.all.iter().map(|pipe| pipe.counters().clone()).collect()
    }

    pub(super) fn kernel(&self) -> KernelView {
        self.kernel.view()
    }

    /// Returns the control of the node's router.
    pub(super) fn announcer(&self) -> Announcer {
        self.all[0].announcer()
    }

    /// Waits for the threads in the background. Returns the way to stop them.
    pub(super) fn watch(self) -> (EndingPipes, PipeStop) {
        let join = |pipe: PipeHandle| tokio::task::spawn_blocking(move || pipe.join());
        let threads = self.all.into_iter().map(join).collect();
        (
            EndingPipes(threads),
            PipeStop { flag: self.stop, bells: self.bells, _kernel: self.kernel },
        )
    }
}

/// Stops the packet threads from another thread.
pub(super) struct PipeStop {
    flag: Arc<AtomicBool>,
    bells: Vec<Arc<Doorbell>>,
    /// Stays attached until the node ends.
    _kernel: Kernel,
}

impl PipeStop {
    pub(super) fn stop(&self) {
        self.flag.store(true, Ordering::Release);
        self.bells.iter().for_each(|bell| bell.ring());
    }
}

/// The packet threads that have not ended yet.
pub(super) struct EndingPipes(
    FuturesUnordered<JoinHandle<thread::Result<Result<(), InterfaceError>>>>,
);

impl EndingPipes {
    /// Resolves when the next thread has ended. Returns the failure of its port, if it had one. A
    /// thread that panicked has logged it.
    pub(super) async fn next(&mut self) -> Option<InterfaceError> {
        self.0.next().await?.ok().and_then(Result::ok).and_then(Result::err)
    }

    /// Waits for all threads after their stop. Leaves those behind that have not ended after
    /// [`END_TIMEOUT`], or when `gives_up` resolves.
    pub(super) async fn all(&mut self, gives_up: impl Future<Output = ()>) {
        let all = async { while self.0.next().await.is_some() {} };
        tokio::select! {
            _ = timeout(END_TIMEOUT, all) => {}
            () = gives_up => {}
        }
        if let threads @ 1.. = self.0.len() {
            tracing::warn!(threads, "ends without waiting for stalled packet threads");
        }
    }
}

/// Gives a router the chain's addresses and a table for detours. Returns that table.
fn prepare_router(
    router: &mut Router,
    stages: &SteeredChain,
    half: &StoreHalf,
    kernel: &Kernel,
) -> Result<Arc<DetourTable>, NodeError> {
    router.set_chain_addresses(stages.router_addresses());
    router.set_topology(stages.topology());
    super::features::routing::orders::tell_board(half.state(), &router.layout().board);
    let private = || DetourTable::private(stages.chain().slots(), half.state().tables.count());
    let table = match kernel.memory() {
        Some(memory) => memory.detours.clone(),
        None => Arc::new(private().map_err(NodeError::Thread)?),
    };
    router.set_detours(table.clone());
    Ok(table)
}

fn new_bell() -> Result<Arc<Doorbell>, NodeError> {
    Ok(Arc::new(Doorbell::new()?))
}

/// Warns if the cluster may have more packet threads than shards remember outcomes for. A repeated
/// transaction could then take effect twice.
fn warn_of_many_pipes(identity: &Identity, pipes: usize) {
    let nodes = identity.map.members.len().max(1);
    if nodes * pipes > OUTCOME_CLIENTS_MAX {
        tracing::warn!(
            nodes,
            pipes,
            "a cluster may have {OUTCOME_CLIENTS_MAX} packet threads in all: lower `pipes`"
        );
    }
}

fn reads_replicas(config: &NodeConfig) -> bool {
    config.remote.replica_reads && config.chain.remote != Remote::Forward
}

/// Returns the access of a thread to the state.
fn access(
    config: &NodeConfig,
    half: &StoreHalf,
    client: u64,
    bell: &Arc<Doorbell>,
) -> ClusterAccess {
    let link = half.store.pipe_link(client, bell.clone());
    let reads = half.store.read_link(bell.clone());
    let local = half.state().tables.0.clone();
    let maps = config.shared_memory_reads && config.remote.maps_tables();
    let remote = OwnerReads::new(config.cluster_id(), local.len(), reads, maps)
        .with_cards(half.store.card_reads(bell.clone()));
    ClusterAccess::new(half.slots.clone(), local, link, remote)
        .with_replica_reads(reads_replicas(config))
}

/// Connects the packet threads. Those of a node without usable settings must pass no packet.
fn siblings(bells: &[Arc<Doorbell>], half: &StoreHalf) -> Vec<Sibling> {
    let siblings = Sibling::group(bells);
    if *half.state().lacks_chain.borrow() || half.state().is_silent() {
        siblings.iter().for_each(Sibling::begin_on_standby);
    }
    siblings
}
