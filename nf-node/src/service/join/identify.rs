//! Determines the identity of a node in its cluster. The node keeps its identity from before, forms
//! a cluster, or joins one.
//!
//! The shape of the cluster is found first and the id last, so that an error in between uses up no
//! id.

use super::before_join::BeforeJoinServer;
use super::durable_files::NodeDirectory;
use super::earlier_cluster::{self, EarlierCluster};
use super::first_settings;
use super::form::Marks;
use super::form_or_join::Founder;
use super::identity_file::Life;
use super::join_request::{JoinRequest, JoiningNode};
use super::last_known_cluster::LastKnown;
use super::last_known_file::StateFile;
use super::map_keeper::{self, MapFiles, MapKeeper};
use super::member_search::{self, Decision};
use super::move_member::{NewAddress, ReturningNode};
use super::previous_process::PreviousLife;
use super::seed_addresses::SeedAddresses;
#[doc(hidden)]
pub use super::separate_steps::{find_shape, look_for_members};
use crate::config::node::{Durability, NodeConfig, PortConfig, Start};
use crate::config::shared_settings::SharedSettings;
pub use crate::service::state::cluster_shape::ClusterShape;
use crate::service::state::error::{NodeError, RestoreError};
use crate::service::state::nonce::draw_nonce;
use nearstate_placement::messages::questions::Neighbour;
use nearstate_placement::system::settings::Settings;
use nearstate_placement::{Map, Member, MemberState};
use nearstate_store::disk::Durability as Logs;
use nearstate_store::server::client::Wanted;
use nearstate_store::{NodeId, SlotMap};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// How long a founder tries to join the cluster that it has found.
const FOUNDER_TIMEOUT_MS: u64 = 60_000;

/// The identity of a node, and what belongs to it.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The node's incarnation, with its id.
    pub life: Life,
    /// The newest map that the node knows.
    pub map: Map,
    /// Directory of a durable node.
    pub(crate) disk: Option<NodeDirectory>,
    /// What the next process must know of the cluster, and the file for it.
    pub(crate) known: Option<(StateFile, LastKnown)>,
}

impl Identity {
    /// Creates the identity of a node that keeps nothing after the process has ended.
    #[must_use]
    pub const fn in_memory(life: Life, map: Map) -> Self {
        Self { life, map, disk: None, known: None }
    }

    /// Returns the shard of each slot, as far as the node knows.
    pub(crate) fn slot_map(&self, shape: ClusterShape) -> SlotMap {
        SlotMap::new(match self.map.is_formed() {
            true => self.map.slot_to_shard.clone(),
            false => Map::first_slots(shape.slots, shape.shards),
        })
    }

    /// Returns where the node's store keeps its logs.
    #[must_use]
    pub fn durability(&self) -> Logs {
        match &self.disk {
            None => Logs::Memory,
            Some(disk) => Logs::Disk(disk.logs(self.life.starts > 1)),
        }
    }

    /// Returns the client id for the transactions of a packet thread. Their serial numbers start
    /// again in each process, so no other thread of any incarnation may have the same id.
    pub(crate) fn client(&self, pipe: u64) -> u64 {
        assert!(pipe <= u16::MAX.into(), "an id has 16 bits for the thread");
        self.life.node.0 << 32 | u64::from(self.life.starts as u16) << 16 | pipe
    }

    /// Saves the identity. This comes before a founder forms the cluster, and before anything that
    /// must not happen twice in one incarnation.
    pub(crate) fn save(&self) -> Result<(), NodeError> {
        self.disk.as_ref().map_or(Ok(()), |disk| disk.save(&self.life))
    }

    /// Saves the identity and the configuration.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn save_with(&self, config: &NodeConfig) -> Result<(), NodeError> {
        self.save()?;
        self.disk.as_ref().map_or(Ok(()), |disk| disk.save_config(config))
    }

    /// Starts to save each map, or its members, for the next process.
    ///
    /// # Errors
    /// If the system gives no thread.
    pub fn map_keeper(&self) -> Result<Option<MapKeeper>, NodeError> {
        let Some((file, known)) = self.known.clone() else { return Ok(None) };
        let files = MapFiles::new(self.disk.clone(), file, known);
        map_keeper::start(files).map(Some).map_err(NodeError::Thread)
    }

    /// Returns the clusters that this node's cluster has replaced, as far as the node knows.
    pub(crate) fn replaces(&self) -> &[u64] {
        self.known.as_ref().map_or(&[], |(_, known)| &known.replaces)
    }

    /// Records the cluster that this node forms, durably, for its next process. The mark is written
    /// last, because it is more useful if the members are known.
    pub(crate) fn mark_as_founder(&self, config: &NodeConfig) -> Result<(), NodeError> {
        if let Some((file, known)) = &self.known {
            file.write(known);
        }
        Marks::of(config).mark_as_founder(self.life.lineage, self.replaces())?;
        self.known.iter().for_each(|(file, _)| earlier_cluster::confirm_mark(config, file));
        Ok(())
    }

    /// Returns this node as a member for the map.
    pub(crate) fn member(&self, config: &NodeConfig) -> Member {
        Member {
            id: self.life.node,
            name: config.name.clone(),
            address: self.life.listen,
            ports: self.life.ports.clone(),
            state: MemberState::Alive,
        }
    }
}

/// Returns the names that other programs open to send packets, as the cluster knows them. A capture
/// has none.
pub(crate) fn port_names(config: &NodeConfig) -> Vec<String> {
    match &config.port {
        PortConfig::Shm { path, .. } => vec![path.display().to_string()],
        PortConfig::Pcap { .. } => Vec::new(),
        PortConfig::Auto { inside, outside }
        | PortConfig::AfXdp { inside, outside }
        | PortConfig::AfPacket { inside, outside }
        | PortConfig::Dpdk { inside, outside, .. }
        | PortConfig::Tap { inside, outside } => {
            vec![inside.clone(), outside.clone()]
        }
    }
}

/// Finds the cluster that the node is in, joins or forms, and the shape of that cluster. A founder
/// waits until it is clear which of these it does.
///
/// # Errors
/// If there is no cluster, and waiting does not help.
pub async fn find_cluster(
    config: &NodeConfig,
    cluster: &Wanted,
    mut previous: PreviousLife,
    server: &BeforeJoinServer,
) -> Result<(PreviousLife, ClusterShape), NodeError> {
    loop {
        if !decide_to_form_or_join(config, cluster, &mut previous, server).await? {
            previous.earlier = EarlierCluster::of(config)?;
            continue;
        }
        if config.restore.is_some() && previous.replaces.is_none() {
            return Err(RestoreError::HasCluster.into());
        }
        match shape_of_cluster(config, cluster, &mut previous, server.address).await {
            Ok(shape) => return Ok((previous, shape)),
            // The members that were found have ended, or are just ending.
            Err(NodeError::NoSeed(told) | NodeError::OwnLineageSilent { told, .. })
                if matches!(config.start, Start::Form { .. }) =>
            {
                tracing::info!("searches for members again: {told}");
            }
            Err(error) => return Err(error),
        }
    }
}

/// Decides whether a founder forms a cluster or joins one that is alive. Returns `false` if an
/// operator has changed what the node knows of its earlier cluster meanwhile.
async fn decide_to_form_or_join(
    config: &NodeConfig,
    cluster: &Wanted,
    previous: &mut PreviousLife,
    server: &BeforeJoinServer,
) -> Result<bool, NodeError> {
    let Start::Form { wait_for_majority, .. } = &config.start else { return Ok(true) };
    if previous.life.is_some() {
        return Ok(true);
    }
    let named = SeedAddresses::of(config, server.address);
    let others = |at: &SocketAddr| *at != server.address;
    let earlier = &previous.earlier;
    let former = previous.earlier.former();
    let known = earlier.others().map(|other| other.address).chain(previous.seeds.iter().copied());
    let known: BTreeSet<_> = known.filter(others).collect();
    let keeps_memory = config.durability == Durability::Disk;
    if let Some((_, mark)) = &earlier.mark
        && known.is_empty()
        && named.names.is_empty()
        && !named.fixed.iter().any(others)
        && (keeps_memory || earlier.last.is_none())
    {
        return Err(NodeError::FormedBefore(mark.clone()));
    }
    let founder = Founder {
        rank: server.rank(),
        former,
        replaces: earlier.replaced(),
        seeds: Vec::new(),
        unknown: Vec::new(),
        waits_for_majority: *wait_for_majority,
        last_members: earlier.last.clone().unwrap_or_default().members,
        starts_anew: earlier.starts_anew,
    };
    let is_outdated = || earlier.is_outdated(config);
    match member_search::search(founder, &named, cluster, known, server, is_outdated).await? {
        Decision::Outdated => return Ok(false),
        Decision::Joins(seeds) => {
            tracing::info!("the cluster is alive: this node joins it and does not form another");
            previous.seeds = seeds;
        }
        Decision::Forms { replaces, has_older_joiner } => {
            if let Some((_, mark)) = &earlier.mark {
                if keeps_memory {
                    // Its logs may still be repaired, or may be on a disk that is missing.
                    return Err(NodeError::FormedBefore(mark.clone()));
                }
                tracing::warn!(
                    "no member has the state of the cluster that this node was in: its flows are \
                     lost, and this node forms the cluster anew"
                );
            }
            previous.replaces = Some(replaces);
            previous.has_older_joiner = has_older_joiner;
        }
    }
    Ok(true)
}

/// Returns the addresses where the node asks to join. They include members that an earlier
/// incarnation knew.
fn seeds_of(config: &NodeConfig, previous: &PreviousLife, own: SocketAddr) -> SeedAddresses {
    let named = SeedAddresses::of(config, own);
    SeedAddresses { fixed: [&previous.seeds[..], &named.fixed].concat(), ..named }
}

/// Prepares to ask the members of the node's cluster.
fn join_request(
    config: &NodeConfig,
    cluster: &Wanted,
    previous: &PreviousLife,
    own: SocketAddr,
) -> Result<JoinRequest, NodeError> {
    let mut request =
        JoinRequest::new(cluster, &Marks::of(config), seeds_of(config, previous, own))?;
    request.is_founder = matches!(config.start, Start::Form { .. });
    Ok(request.with_former_cluster(previous.earlier.former()))
}

/// Returns the shape of the cluster that this node is in, forms or joins. If the node joins, it
/// asks the members for the shape and the settings, which does not register the node.
pub(super) async fn shape_of_cluster(
    config: &NodeConfig,
    cluster: &Wanted,
    previous: &mut PreviousLife,
    address: SocketAddr,
) -> Result<ClusterShape, NodeError> {
    if let Some((life, _)) = &previous.life {
        let shape = ClusterShape { slots: life.slots, shards: life.shards };
        return shape.with_wanted_shards(&previous.settings);
    }
    match &config.start {
        Start::Form { slots, shards, .. } if previous.replaces.is_some() => {
            Ok(ClusterShape { slots: *slots, shards: *shards })
        }
        _ => {
            let map = join_request(config, cluster, previous, address)?.find_map().await?;
            previous.settings = first_settings::ask_members(cluster, &map, address).await?;
            ClusterShape::of(&map).with_wanted_shards(&previous.settings)
        }
    }
}

/// Returns how this node describes itself when it asks to join. `settings` are the cluster's.
fn joining_node(
    config: &NodeConfig,
    settings: &Settings,
    address: SocketAddr,
    nonce: u64,
) -> Result<JoiningNode, NodeError> {
    Ok(JoiningNode {
        name: config.name.clone(),
        address,
        ports: port_names(config),
        nonce,
        settings: SharedSettings::of(&first_settings::with_first_chain(config, settings)?),
        level: settings.level,
        timing: config.timing().into(),
    })
}

/// Gets the node its id: the one that it had if that is still valid, otherwise the first id of a
/// new cluster, or a new id in an existing one.
///
/// # Errors
/// If no cluster gives the node an id.
pub async fn identify(
    config: &NodeConfig,
    cluster: &Wanted,
    previous: PreviousLife,
    (address, nonce): (SocketAddr, u64),
    shape: ClusterShape,
) -> Result<Identity, NodeError> {
    let earlier = previous.earlier.clone();
    let boot = earlier.boot.clone();
    let ports = port_names(config);
    if let PreviousLife { disk, life: Some((life, map)), .. } = previous {
        let returning = ReturningNode::new(config, cluster, &life, &map, address);
        let life = Life { listen: address, ports, ..life.clone() };
        returning.move_to(&NewAddress::of(&life)).await?;
        let life = match &disk {
            Some(disk) => {
                if disk.timing() != Some(config.timing()) {
                    returning.admit_timing(config).await?;
                }
                disk.add_logs(config.cluster_id(), life, shape.shards)?
            }
            None => life,
        };
        tracing::info!(id = life.node.0, starts = life.starts, "this node returns with its state");
        earlier.file.end_permission();
        let known = earlier.last.unwrap_or(LastKnown { boot, ..LastKnown::default() });
        return Ok(Identity { life, map, disk, known: Some((earlier.file, known)) });
    }
    let life = |node, lineage, forming| Life {
        node,
        nonce,
        lineage,
        listen: address,
        ports: ports.clone(),
        slots: shape.slots,
        shards: shape.shards,
        starts: 1,
        forming,
    };
    if let Some(replaces) = previous.replaces {
        let lineage = draw_nonce().map_err(NodeError::Random)?;
        let members = vec![Neighbour { name: config.name.clone(), address }];
        let known = LastKnown { lineage, boot, replaces, members };
        let life = life(NodeId(1), lineage, true);
        let map = Map::unformed();
        // The mark is written later, so that an error before the first vote leaves none.
        return Ok(Identity { life, map, disk: previous.disk, known: Some((earlier.file, known)) });
    }
    let joining_node = joining_node(config, &previous.settings, address, nonce)?;
    let mut request = join_request(config, cluster, &previous, address)?;
    if request.is_founder {
        request.timeout_ms = FOUNDER_TIMEOUT_MS;
    }
    let (node, map) = request.join(joining_node).await?;
    shape.check_joined(&map)?;
    let replaces = match request.successor {
        Some(successor) => successor.replaces,
        None => {
            earlier.last.filter(|last| last.lineage == map.lineage).unwrap_or_default().replaces
        }
    };
    Marks::of(config).mark_as_member(map.lineage, &replaces)?;
    earlier_cluster::confirm_mark(config, &earlier.file);
    // The other members wait for this node now, so the members are saved once it serves.
    let known = LastKnown { boot, replaces, ..LastKnown::default() };
    let known = Some((earlier.file, known));
    Ok(Identity { life: life(node, map.lineage, false), map, disk: previous.disk, known })
}

/// Forgets a cluster that has ended with this node as its only member. The node may form another
/// one.
pub(crate) fn forget_cluster(config: &NodeConfig) {
    let marks = Marks::of(config);
    marks.remove();
    StateFile::of(config).remove();
    marks.remove_sentinel();
}
