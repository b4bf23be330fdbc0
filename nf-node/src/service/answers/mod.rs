//! Answers the control messages of peers, tools and joining nodes.
//!
//! `dispatcher` gets every message with its caller, and gives each handler the parts that it needs.

pub(crate) mod counts;
pub(crate) mod dispatcher;
pub(crate) mod ending;
mod flow_scan;
mod function_answers;
mod joining;
mod live_answers;
pub(crate) mod packet_sender;
mod packet_way;
mod records;
pub(crate) mod replica_messages;
mod state_copies;
pub(crate) mod status;
pub(crate) mod store_answers;
mod tracer;

use crate::chain::Chain;
use crate::commented_document::commented_document;
use crate::config::chain::ChainConfig;
use crate::config::node::NodeConfig;
use crate::config::shared_settings::SharedSettings;
use crate::config::tenant::DEFAULT_TENANT;
use crate::pipe::SteeredChain;
use crate::service::changes::reload::ReloadRequests;
use crate::service::changes::replica_count;
use crate::service::features;
use crate::service::join::identify::Identity;
use crate::service::join::move_member::NewAddress;
use crate::service::join::seed_addresses::SeedAddresses;
use crate::service::load::LoadState;
use crate::service::members::other_cluster::OtherCluster;
use crate::service::members::outdated_files::Witnesses;
use crate::service::messages::node_steering::NodeSteering;
use crate::service::state::cluster::Cluster;
use crate::service::state::node_state::{NodeState, Profile, Tables};
use crate::service::state::served::{Served, ServedTenant};
use crate::service::state::system_view::SystemView;
use crate::service::state::tenant_state::TenantState;
use crate::state::cluster::LocalShard;
use nearstate_placement::messages::api::Response;
use nearstate_placement::system::settings::LEVEL;
use nearstate_store::consensus::Timing;
use nearstate_store::host::clock::boot_now;
use packet_sender::PacketSender;
use state_copies::StateCopies;
use std::sync::{Arc, OnceLock};

/// Everything that control messages reach: the shared state, and the state of single tasks.
pub struct Answers {
    pub(crate) state: NodeState,
    /// The address and the ports of this process.
    pub(crate) own: NewAddress,
    /// Addresses of other nodes in the configuration.
    pub(crate) seeds: SeedAddresses,
    /// The last contact with another cluster of this name.
    pub(crate) other_cluster: OtherCluster,
    /// Records of other nodes' files. A durable node has them.
    pub(crate) witnesses: Option<Witnesses>,
    /// The copy of a shard that a backup is fetching.
    pub(crate) copies: StateCopies,
    pub(crate) reloads: ReloadRequests,
    /// Set once the packet threads start, if the chain hands packets over.
    pub(crate) packet_sender: OnceLock<PacketSender>,
}

impl Answers {
    /// Creates the answers of a node that takes no packets yet. `replicas` are ordered by shard
    /// number. The system shard has no table. `chain` is the one with which the cluster was formed.
    #[must_use]
    pub fn new(
        config: &NodeConfig,
        identity: &Identity,
        view: SystemView,
        replicas: Vec<Option<LocalShard>>,
        chain: Arc<Chain>,
    ) -> Self {
        let profile = Profile {
            name: config.name.clone(),
            domain: config.domain.clone().filter(|domain| !domain.is_empty()),
            starts_silent: config.silent,
            nonce: identity.life.nonce,
            started: boot_now(),
            replaces: identity.replaces().to_vec(),
            settings: SharedSettings::of(config),
            steering: NodeSteering::of(config),
            first_document: None,
            level: LEVEL,
            timing: Timing::default().into(),
        };
        // The configuration follows with the chain that the pipes start with.
        let chain = SteeredChain::new(chain, config.steer_seed);
        let default = ServedTenant::new(DEFAULT_TENANT, chain, ChainConfig::of_cluster());
        let state = NodeState {
            profile,
            cluster: Cluster::new(identity.life.node, view),
            tables: Tables(replicas),
            served: tokio::sync::watch::Sender::new(Served { default, roster: Arc::default() }),
            stale_flows: Default::default(),
            features: features::all(config),
            has_unsaved_settings: false.into(),
            has_unusable_settings: false.into(),
            lacks_chain: tokio::sync::watch::Sender::new(false),
            is_bypassed: false.into(),
            waiting_pools: 0.into(),
            measuring: tokio::sync::Mutex::default(),
            pipes: OnceLock::new(),
            load: LoadState::default(),
            alerts: Arc::default(),
            tenants: TenantState::default(),
            feeds: Default::default(),
            edge: Default::default(),
        };
        Self {
            state,
            own: NewAddress::of(&identity.life),
            seeds: SeedAddresses::of(config, identity.life.listen),
            other_cluster: OtherCluster::default(),
            witnesses: None,
            copies: StateCopies::default(),
            reloads: ReloadRequests::default(),
            packet_sender: OnceLock::new(),
        }
    }

    /// Sets the timing of this node's store.
    #[must_use]
    pub fn with_timing(mut self, timing: Timing) -> Self {
        self.state.profile.timing = timing.into();
        self
    }

    /// Lets this node answer like a release that knows no level above this one. Simulations of
    /// upgrades use it.
    #[must_use]
    pub fn of_level(mut self, level: u32) -> Self {
        self.state.profile.level = level;
        self
    }

    /// Lets this node take the files of tenants and of an edge although it never gets a router.
    #[doc(hidden)]
    #[must_use]
    pub fn simulated(mut self) -> Self {
        self.state.tenants.is_simulated = true;
        self
    }

    /// Sets the chain with which this node forms a cluster, or raises the level of an older one.
    #[must_use]
    pub fn with_first_chain(self, chain: &ChainConfig) -> Self {
        self.with_written_chain(chain, "")
    }

    /// Does the same, and keeps the comments that the chain has in the text of the node's file.
    pub(crate) fn with_written_chain(mut self, chain: &ChainConfig, file: &str) -> Self {
        self.state.profile.first_document.get_or_insert_with(|| commented_document(chain, file));
        self
    }

    /// Sets the wanted number of replicas of each shard. Returns the epoch of the map that has it.
    pub async fn set_replicas(&self, wanted: u16) -> Response {
        let ordered = replica_count::set_replicas(&self.state.cluster, wanted).await;
        ordered.map_or_else(Response::from, Response::Ordered)
    }
}
