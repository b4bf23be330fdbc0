//! Starts the node of a simulated process and runs it as a member, with the code of a real node.
//!
//! The node forms the cluster, joins it, or returns with the files on its disk.

use crate::client::{CLUSTER, Replica};
use crate::evidence::{Record, SHARDS, SLOTS, Scribe as _};
use crate::log::{self, Here, Member};
use crate::processes::shared_settings::CAPACITY;
use crate::replica::watch_leader;
use crate::traffic::packet_settings::PacketSettings;
use crate::world::network::Port;
use core::net::SocketAddr;
use nearstate_nf_node::Chain;
use nearstate_nf_node::config::node::{Durability, NodeConfig, PortConfig, Start};
use nearstate_nf_node::service::NodeError;
use nearstate_nf_node::service::join::before_join::BeforeJoinServer;
use nearstate_nf_node::service::join::identify::{self, Identity};
use nearstate_nf_node::service::join::identity_file::Life as NodeLife;
use nearstate_nf_node::service::join::previous_process;
use nearstate_nf_node::service::store_half::{Answers, StoreHalf, SystemView};
use nearstate_nf_node::state::cluster::LocalShard;
use nearstate_placement::system::settings::{LEVEL, Settings};
use nearstate_store::disk::{DiskConfig, Durability as Logs, SEGMENT_BYTES_MIN};
use nearstate_store::host::world::Listener;
use nearstate_store::server::client::Wanted;
use nearstate_store::server::driver::{ShardSetup, StoreConfig};
use nearstate_store::{ClusterKey, ShardId, SlotMap};
use std::sync::{Arc, OnceLock};

/// Wanted number of replicas of each shard.
pub(crate) const REPLICAS: u16 = 3;
/// The common part of all configurations. Of the paths in it only the directories exist.
const CONFIG: &str = r#"
    cluster = "simulated"
    name = "n0"
    listen = "127.0.0.1:0"
    key-file = "cluster.key"
    directory = "/dev/shm/node"
    state-directory = "/state"
    start = { join = { seeds = ["127.0.0.1:1"] } }
    port = { kind = "shm", path = "ring" }
"#;
/// The chain of a cluster that needs none of its own.
const PLAIN_CHAIN: &str = "[chain]\nfunctions = ['firewall']\n";

/// Directory of the logs.
const LOGS: &str = "/logs";
/// The capture files of a visitor.
const CAPTURE: &str = "capture.pcap";

/// How a process gets its node id. A former member that still has its files keeps its id.
#[derive(Clone, Debug)]
pub(crate) enum Origin {
    /// It forms the cluster, if there is none.
    Forms,
    /// It asks members to let it join.
    Joins,
    /// It joins as a visitor, which only replays a capture.
    Visits,
    /// It claims the identity of its predecessor, but has lost all files.
    Impersonates(Box<Identity>),
}

/// Why a process ended or failed to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitReason {
    /// An error that another start may avoid.
    Failed,
    /// It was asked to shut down.
    Left,
    /// It panicked, which is a bug.
    Panicked,
}

/// The state of a process that the simulation can see.
#[derive(Clone, Default)]
pub(crate) struct ProcessState {
    /// Its configuration, once it runs.
    pub(crate) config: Arc<OnceLock<NodeConfig>>,
    /// Its identity, once it has one.
    pub(crate) identity: Arc<OnceLock<Identity>>,
    /// Its store half, once that runs.
    pub(crate) half: Arc<OnceLock<Arc<StoreHalf>>>,
    /// Why it ended.
    pub(crate) exit_reason: Arc<OnceLock<ExitReason>>,
}

/// Everything that a process needs to start.
pub(crate) struct Startup {
    /// The node's name and the nonce of this process.
    pub(crate) name: (String, u64),
    pub(crate) origin: Origin,
    /// Addresses of possible members.
    pub(crate) seeds: Vec<SocketAddr>,
    /// Whether the node keeps its logs on disk.
    pub(crate) is_durable: bool,
    /// Whether the node's program is release 0.1.0.
    pub(crate) is_old: bool,
    /// The settings for packets, if there are any.
    pub(crate) packets: Option<PacketSettings>,
    /// Contents of the key file.
    pub(crate) key: Option<ClusterKey>,
    /// The store's settings without the node's identity and log directory.
    pub(crate) store: StoreConfig,
    pub(crate) port: Port,
    pub(crate) setups: Vec<ShardSetup>,
    pub(crate) replicas: Arc<[Replica]>,
    pub(crate) view: SystemView,
    pub(crate) slots: SlotMap,
}

impl Startup {
    /// Runs the node until it ends.
    pub(crate) async fn run(self, state: ProcessState) {
        let exit_reason = state.exit_reason.clone();
        let ended = tokio::spawn(async move { self.serve(&state).await }).await;
        let ended = match ended {
            Ok(Ok(())) => return,
            Ok(Err(error)) => {
                log::note(format!("ends: {error}"));
                ExitReason::Failed
            }
            Err(error) => {
                log::note(format!("ends: {error}"));
                ExitReason::Panicked
            }
        };
        let _ = exit_reason.set(ended);
    }

    /// Returns the node's configuration, as an administrator would write it.
    fn configuration(&self) -> NodeConfig {
        let name = self.name.0.clone();
        let seeds = self.seeds.clone();
        let start = match self.origin {
            Origin::Forms => {
                let slots = SLOTS;
                let shards = SHARDS;
                let replicas = REPLICAS;
                Start::Form { slots, shards, replicas, seeds, wait_for_majority: false }
            }
            Origin::Joins | Origin::Visits | Origin::Impersonates(_) => Start::Join { seeds },
        };
        let durability = if self.is_durable { Durability::Disk } else { Durability::Memory };
        let log_directory = self.is_durable.then(|| LOGS.into());
        let tables = match self.packets.as_ref().and_then(|packets| packets.routed.as_ref()) {
            // The cluster admits the quotas of tenants by this capacity.
            Some(routed) => format!("table-capacity = {CAPACITY}\n{}", routed.node_tables),
            None => PLAIN_CHAIN.to_owned(),
        };
        let common = NodeConfig::parse(&[CONFIG, &tables].concat());
        let common = common.unwrap_or_else(|error| panic!("{error} in:\n{tables}"));
        let port = match self.origin {
            Origin::Visits => PortConfig::Pcap {
                input: CAPTURE.into(),
                inside_output: CAPTURE.into(),
                outside_output: CAPTURE.into(),
            },
            _ => common.port,
        };
        let listen = self.port.network.address_of(self.port.host);
        let config = NodeConfig { name, listen, start, durability, log_directory, port, ..common };
        match &self.packets {
            Some(PacketSettings { config: chain, steer_seed, .. }) => {
                NodeConfig { chain: chain.clone(), steer_seed: *steer_seed, ..config }
            }
            None => config,
        }
    }

    async fn serve(mut self, state: &ProcessState) -> Result<(), NodeError> {
        let config = self.configuration();
        state.config.get_or_init(|| config.clone());
        let (mut identity, settings, listener) = self.identify(&config).await?;
        let Self { mut store, setups, replicas, view, slots, key, is_old, .. } = self;
        store.key = key;
        let node = identity.life.node;
        let cluster = log::cluster_of(identity.life.lineage);
        log::set_member(Member { cluster, node });
        state.identity.get_or_init(|| identity.clone());
        (store.node, store.nonce, store.lineage) =
            (node, identity.life.nonce, identity.life.lineage);
        store.durability = match identity.durability() {
            Logs::Disk(logs) => Logs::Disk(DiskConfig { segment_bytes: SEGMENT_BYTES_MIN, ..logs }),
            Logs::Memory => Logs::Memory,
        };
        view.publish(Arc::new(identity.map.clone()));
        view.publish_settings(Arc::new(settings));
        let replicas = local_shards(&replicas);
        let chain = Chain::new(&config.chain, SLOTS)?;
        let answers = Answers::new(&config, &identity, view, replicas, Arc::new(chain))
            .simulated()
            .with_first_chain(&config.chain)
            .of_level(if is_old { 0 } else { LEVEL });
        // From now on other nodes may ask it for its vote.
        Here.write(&[Record::Promoted { at: log::now(), node }]);
        let start = store.on_threads(1).granting_replica_leases(!is_old);
        let half = Arc::new(StoreHalf::start(start, listener, setups, (answers, slots)).await?);
        identity.save_with(&config)?;
        half.meet_members();
        if identity.set_aside_old_files(&half).await? {
            // The process restarts as a new member; a real node does so without a new process.
            return Err(NodeError::Outdated);
        }
        identity.form_if_first(&config, &half).await?;
        for shard in (0..=SHARDS).map(ShardId) {
            tokio::spawn(watch_leader(half.store.clone(), shard, Arc::new(Here)));
        }
        state.half.get_or_init(|| half.clone());
        let keeper = identity.map_keeper()?;
        let ended = half.run(&mut |map| keeper.iter().for_each(|keeper| keeper.keep(map))).await;
        keeper.iter().for_each(|keeper| keeper.finish());
        ended
    }

    /// Determines the identity of the process as a real node does. Also returns the settings that
    /// the node knows, and its listener. The borrow is mutable, because threads cannot share the
    /// machines in `setups`.
    async fn identify(
        &mut self,
        config: &NodeConfig,
    ) -> Result<(Identity, Settings, Box<dyn Listener>), NodeError> {
        let cluster = Wanted { cluster: CLUSTER, lineage: 0, key: self.key.clone() };
        let nonce = self.name.1;
        let previous = previous_process::check_previous_life(config, &cluster).await?;
        let shown = previous.presence(config, nonce);
        let server = BeforeJoinServer::open(self.port.clone(), config.listen, &cluster, shown)?;
        if let Origin::Impersonates(before) = &self.origin {
            let life = NodeLife { nonce, ..before.life.clone() };
            let identity = Identity::in_memory(life, before.map.clone());
            return Ok((identity, Settings::default(), server.close().await?));
        }
        let (mut previous, shape) =
            identify::find_cluster(config, &cluster, previous, &server).await?;
        if self.is_old {
            previous.settings = Settings::default();
        }
        let settings = previous.settings.clone();
        let own = (config.listen, nonce);
        let identity = identify::identify(config, &cluster, previous, own, shape).await?;
        Ok((identity, settings, server.close().await?))
    }
}

/// Returns a node's replicas by shard number. Packets do not use the system shard, which is first.
pub(crate) fn local_shards(replicas: &[Replica]) -> Vec<Option<LocalShard>> {
    let flow_shards = replicas.iter().map(|Replica { reader, lease }| {
        Some(LocalShard { reader: reader.clone(), lease: lease.clone() })
    });
    core::iter::once(None).chain(flow_shards).collect()
}
