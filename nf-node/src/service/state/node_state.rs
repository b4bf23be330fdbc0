//! The state that the tasks of a running node share.

use super::cluster::Cluster;
use super::feature::Feature;
use super::feed_state::FeedState;
use super::kernel::KernelView;
use super::served::{Served, ServedTenant, StaleFlows};
use super::tenant_state::TenantState;
use crate::config::edge::OwnSide;
use crate::config::shared_settings::SharedSettings;
use crate::counters::Counters;
use crate::pipe::Stages as _;
use crate::pipe::drop_log::DropLog;
use crate::router::Router;
use crate::router::detours::DetourTable;
use crate::service::alerts::AlertState;
use crate::service::edge::EdgeState;
use crate::service::load::LoadState;
use crate::service::load::readings::Reading;
use crate::service::messages::detours::DetourReport;
use crate::service::messages::live::PipeLoad;
use crate::service::messages::nat::take_over::SILENCE_KEY;
use crate::service::messages::node_steering::NodeSteering;
use crate::service::messages::refusal::Refusal;
use crate::service::messages::routing_state::sessions::SessionChoice;
use crate::service::routing::Routing;
use crate::state::cluster::LocalShard;
use nearstate_placement::Side;
use nearstate_placement::timing_bounds::TimingBounds;
use nearstate_store::{ShardId, TenantId, Time};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

/// This program's release.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The shared state of a node that has an id.
pub(crate) struct NodeState {
    pub(crate) profile: Profile,
    pub(crate) cluster: Cluster,
    pub(crate) tables: Tables,
    /// Only [`Self::publish`] changes it.
    pub(crate) served: tokio::sync::watch::Sender<Served>,
    pub(crate) stale_flows: StaleFlows,
    pub(crate) features: Vec<Box<dyn Feature>>,
    /// Whether the last attempt to save the cluster's settings has failed.
    pub(crate) has_unsaved_settings: AtomicBool,
    /// Whether the node has failed to make a chain of the cluster's newest settings.
    pub(crate) has_unusable_settings: AtomicBool,
    /// Whether it has had no usable settings since its start. It then takes no packets.
    pub(crate) lacks_chain: tokio::sync::watch::Sender<bool>,
    /// Whether the host forwards the node's packets itself.
    pub(crate) is_bypassed: AtomicBool,
    /// The version of the settings with pools that wait for a silent member, or 0.
    pub(crate) waiting_pools: AtomicU64,
    /// Held while the load of the slots is measured.
    pub(crate) measuring: tokio::sync::Mutex<()>,
    /// Set once the packet threads run. The node answers others before that.
    pub(crate) pipes: OnceLock<PipeViews>,
    pub(crate) load: LoadState,
    pub(crate) alerts: Arc<AlertState>,
    pub(crate) tenants: TenantState,
    pub(crate) feeds: FeedState,
    pub(crate) edge: EdgeState,
}

impl NodeState {
    /// Whether the node leaves its addresses to the gateway that the cluster is to replace.
    pub(crate) fn is_silent(&self) -> bool {
        self.cluster.view.records().get(SILENCE_KEY).unwrap_or(self.profile.starts_silent)
    }

    /// Returns the oldest version of the pools in this node's replicas, if they ever changed.
    pub(crate) fn pools_version(&self) -> Option<u64> {
        let has_plan = !self.cluster.view.settings().address_plan.is_empty();
        let store = self.cluster.store().filter(|_| has_plan)?;
        let shards = self
            .tables
            .shards()
            .filter(|it| *it != nearstate_store::ShardId::SYSTEM && store.has_part(*it));
        shards.filter_map(|shard| store.pools_version(shard)).min()
    }

    /// Tells both BGP speakers which sessions stay shut.
    pub(crate) fn apply_shut_sessions(&self) {
        let shut = SessionChoice::all_shut(&self.cluster.view.records());
        if let Some(routing) = self.routing() {
            routing
                .set_shut(shut.iter().filter_map(|it| it.own_peer(&self.profile.name)).collect());
        }
        self.edge.notices.shut.send_replace(shut);
    }

    /// Returns the counters of each packet thread, once they run.
    pub(crate) fn pipe_counters(&self) -> &[Arc<Counters>] {
        self.pipes.get().map_or(&[], |pipes| &pipes.counters)
    }

    /// Returns the tenants that the packet threads serve now.
    pub(crate) fn served(&self) -> Served {
        self.served.borrow().clone()
    }

    /// Returns the tenant of a question. One that names none is about `default`.
    pub(crate) fn asked_tenant(&self, id: Option<TenantId>) -> Result<ServedTenant, Refusal> {
        let Served { default, roster } = self.served();
        let Some(id) = id else { return Ok(default) };
        roster.with_id(id).map(|it| it.served.clone()).ok_or_else(Refusal::of_unserved_tenant)
    }

    /// Gives a new chain the cluster's level and the state of all features, before pipes get it.
    pub(crate) fn prepare(&self, tenant: &ServedTenant) {
        tenant.chain.chain().set_level(self.cluster.view.settings().level);
        self.features.iter().for_each(|feature| feature.prepare(self, tenant));
    }

    /// Tells all tasks what the pipes have got.
    pub(crate) fn publish(&self, change: impl FnOnce(&mut Served)) {
        self.served.send_modify(change);
        self.features.iter().for_each(|feature| feature.on_published(self));
    }

    /// Returns a function that names tenants by their ids, for other threads. The cluster's own
    /// chain gets no name, and a tenant that has just been removed gets its id.
    pub(crate) fn tenant_names(&self) -> impl Fn(TenantId) -> Option<Arc<str>> + use<> {
        // The packet threads get a tenant after the roster has it, and before it counts as served.
        let own = self.served().default.id();
        let roster = self.tenants.roster.subscribe();
        move |id| {
            (id != own).then(|| {
                let roster = roster.borrow().clone();
                let found = roster.tenants.iter().find(|(_, tenant)| tenant.id() == id);
                found.map_or_else(|| format!("#{}", id.0).into(), |(name, _)| name.clone())
            })
        }
    }

    /// Returns the routing of a node with a router, once the packet threads run.
    pub(crate) fn routing(&self) -> Option<&Routing> {
        self.pipes.get()?.routing.as_ref()
    }

    /// Returns the cluster's own router and chain as this node has them, for the edge's plan.
    pub(crate) fn own_side(&self) -> OwnSide {
        let Some(layout) = self.routing().map(Routing::layout) else { return OwnSide::default() };
        let ServedTenant { chain, config, .. } = self.served().default;
        let pools = chain.chain().nat_addresses().iter().map(|it| it.ip().into()).collect();
        let mut own = OwnSide::new(pools, config.services().iter().map(|it| it.address.ip()));
        let topology = chain.topology();
        for it in layout.attachments() {
            own.attach(&it.config, topology.side_of(&it.zone) == Some(Side::Outside));
            let uplink = topology.uplinks.iter().find(|uplink| uplink.attachment == it.name);
            uplink.inspect(|uplink| own.set_uplink(&uplink.sources));
        }
        own
    }

    /// Returns a copy of the node's router for the chain, the routes and the links as they are now.
    pub(crate) fn present_router(&self) -> Option<Router> {
        let mut router = self.pipes.get()?.router.as_ref()?.fresh();
        let chain = self.served().default.chain;
        router.set_chain_addresses(chain.router_addresses());
        router.set_topology(chain.topology());
        router.own.catch_up(self.routing()?.layout());
        Some(router)
    }

    /// Returns the load of the last seconds, once the packet threads run.
    pub(crate) fn pipe_load(&self, now: Time) -> Option<PipeLoad> {
        Some(self.load.until(&self.pipes.get()?.reading(now)))
    }
}

/// Facts about a node that never change while its process runs.
pub(crate) struct Profile {
    pub(crate) name: String,
    /// The failure domain in the configuration.
    pub(crate) domain: Option<String>,
    pub(crate) starts_silent: bool,
    /// Random number of this process.
    pub(crate) nonce: u64,
    /// When this process started.
    pub(crate) started: Time,
    /// Ended clusters that this one replaces.
    pub(crate) replaces: Vec<u64>,
    /// Settings that a joining node must have as well.
    pub(crate) settings: SharedSettings,
    /// What this node tells steerers.
    pub(crate) steering: NodeSteering,
    /// The document with which this node forms a cluster, or raises the level of an older one.
    pub(crate) first_document: Option<String>,
    /// The highest level that this node knows.
    pub(crate) level: u32,
    pub(crate) timing: TimingBounds,
}

/// What other threads can see of the packet threads.
pub(crate) struct PipeViews {
    /// Counters of each thread.
    pub(crate) counters: Vec<Arc<Counters>>,
    /// The last packets that each thread dropped.
    pub(crate) drops: Vec<Arc<DropLog>>,
    /// A copy of the node's router as it has started, if it has one.
    pub(crate) router: Option<Router>,
    pub(crate) routing: Option<Routing>,
    pub(crate) kernel: KernelView,
    /// The ways to other owners, if the node has a router.
    pub(crate) detours: Option<Arc<DetourTable>>,
    pub(crate) detour_report: tokio::sync::watch::Sender<DetourReport>,
    /// Whether the configuration lets the threads read this node's replicas as a follower.
    pub(crate) reads_replicas: bool,
}

impl PipeViews {
    /// Returns the totals of all threads and of the kernel path.
    pub(crate) fn reading(&self, now: Time) -> Reading {
        let kernel = self.kernel.counts();
        let mut counts = kernel.as_pipe();
        self.counters.iter().for_each(|pipe| counts.merge(&pipe.snapshot()));
        let busy_ns = self.counters.iter().map(|pipe| pipe.activity.busy_ns(now)).collect();
        Reading { at: now, counts, kernel_packets: kernel.packets, busy_ns }
    }
}

/// The tables of a node, by shard number. The system shard has none.
pub(crate) struct Tables(pub(crate) Vec<Option<LocalShard>>);

impl Tables {
    /// Returns the table of a flow shard.
    pub(crate) fn get(&self, shard: ShardId) -> Option<&LocalShard> {
        self.0.get(usize::from(shard.0))?.as_ref()
    }

    /// Returns all shards that this node can hold, the system shard first.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.0.len() as u16).map(ShardId)
    }

    /// Returns the number of tables.
    pub(crate) fn count(&self) -> u16 {
        self.0.iter().flatten().count() as u16
    }

    /// Returns the number of entries for which each table has room.
    pub(crate) fn room(&self) -> u32 {
        self.0.iter().flatten().next().map_or(0, |table| table.reader.capacity())
    }
}
