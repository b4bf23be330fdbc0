//! Checks what a durable node's last process has left, and whether the node keeps its identity.
//!
//! The node compares its own files with the maps of members that it can reach: a node that was
//! removed while it was away must not return with its old id. The edge: connects.

use super::durable_files::{NodeDirectory, StoredState};
use super::earlier_cluster::EarlierCluster;
use super::first_settings::with_first_chain;
use super::identity_file::Life;
use super::seed_addresses::SeedAddresses;
use crate::config::node::{Durability, NodeConfig, Start};
use crate::config::shared_settings::SharedSettings;
use crate::service::state::error::NodeError;
use nearstate_placement::Map;
use nearstate_placement::messages::api::{Request, Response};
use nearstate_placement::messages::questions::Presence;
use nearstate_placement::system::settings::{LEVEL, Settings};
use nearstate_store::NodeId;
use nearstate_store::mutant::{self, Mutant};
use nearstate_store::server::client::{Client, ConnectError, Wanted};
use std::net::SocketAddr;
use std::time::Duration;

#[doc(hidden)]
pub use self::{PreviousLife as Past, check_previous_life as look_back};

/// Timeout for a member's answer about a newer map.
const NEWS_TIMEOUT: Duration = Duration::from_millis(500);

/// What the last process of a node has left.
#[derive(Clone, Debug)]
pub struct PreviousLife {
    /// Directory of a durable node. `None` if the node's state is only in memory.
    pub(crate) disk: Option<NodeDirectory>,
    /// The identity that the node keeps, and the newest map that it knows.
    pub(crate) life: Option<(Life, Map)>,
    /// Addresses of possible members, if the node's state is lost.
    pub(crate) seeds: Vec<SocketAddr>,
    /// The node's mark, and the last known members.
    pub(crate) earlier: EarlierCluster,
    /// The clusters that are replaced, if the node forms one.
    pub(crate) replaces: Option<Vec<u64>>,
    /// Whether a node of an earlier release waits to join the cluster that this node forms.
    pub(crate) has_older_joiner: bool,
    /// The settings of the cluster that the node is in or joins, if it has some.
    pub settings: Settings,
}

impl PreviousLife {
    /// Returns the address at which this process must listen.
    ///
    /// # Errors
    /// [`NodeError::Moved`] if the configuration differs from what members know, and the cluster is
    /// at level 0.
    pub fn address(&self, config: &NodeConfig, ports: &[String]) -> Result<SocketAddr, NodeError> {
        let Some((life, _)) = &self.life else { return Ok(config.listen) };
        let moved = |key, was, is| Err(NodeError::Moved { key, was, is });
        // From level 1 on, the cluster can record such changes.
        let is_fixed = self.settings.level == 0;
        if is_fixed && life.ports != ports {
            return moved("port", life.ports.join(", "), ports.join(", "));
        }
        let any_port = config.listen.port() == 0 && config.listen.ip() == life.listen.ip();
        if any_port || config.listen == life.listen {
            return Ok(life.listen);
        }
        if !is_fixed {
            return Ok(config.listen);
        }
        moved("listen", life.listen.to_string(), config.listen.to_string())
    }

    /// Returns how this node describes itself before it has an id. `nonce` identifies the process.
    #[must_use]
    pub fn presence(&self, config: &NodeConfig, nonce: u64) -> Presence {
        let last = self.earlier.last.clone().unwrap_or_default();
        let mark = self.earlier.mark.as_ref();
        Presence {
            name: config.name.clone(),
            nonce,
            is_member: false,
            has_memory: self.life.is_some() || (mark.is_some() && mutant::is(Mutant::NeverForgets)),
            founds: matches!(config.start, Start::Form { .. }),
            claims: false,
            lineage: mark.map_or(last.lineage, |(lineage, _)| *lineage),
            replaces: last.replaces,
            members: last.members,
            level: LEVEL,
            ..Presence::default()
        }
    }
}

/// Checks whether this node ran before, and whether it keeps its identity.
///
/// # Errors
/// If the node's files cannot be used, or it had other settings.
pub async fn check_previous_life(
    config: &NodeConfig,
    cluster: &Wanted,
) -> Result<PreviousLife, NodeError> {
    let nothing = PreviousLife {
        disk: None,
        life: None,
        seeds: Vec::new(),
        earlier: EarlierCluster::of(config)?,
        replaces: None,
        has_older_joiner: false,
        settings: Settings::default(),
    };
    if config.durability == Durability::Memory {
        return Ok(nothing);
    }
    let disk = NodeDirectory::of(config);
    let settings = disk.cluster_settings();
    let found = match disk.load()? {
        StoredState::Life(life, map) => {
            // The node's log depends on the old settings, and the other nodes still have them.
            let before = disk.settings();
            let ours = SharedSettings::of(&with_first_chain(config, &settings)?);
            let (before, ours) = match settings.first() {
                Some(_) => {
                    (before.map(SharedSettings::without_own_choices), ours.without_own_choices())
                }
                None => (before, ours),
            };
            if let Some(keys) = before.and_then(|before| ours.differences(&before)) {
                return Err(NodeError::OtherSettings(keys));
            }
            check_membership(config, cluster, &disk, life, map).await?
        }
        other => other,
    };
    Ok(match found {
        StoredState::Empty => PreviousLife { disk: Some(disk), ..nothing },
        StoredState::Lost(seeds) => PreviousLife { disk: Some(disk), seeds, ..nothing },
        StoredState::Life(life, map) => {
            let life = Life { starts: life.starts.saturating_add(1), ..life };
            PreviousLife { disk: Some(disk), life: Some((life, map)), settings, ..nothing }
        }
    })
}

/// Asks the members that can be reached whether the cluster has removed this node meanwhile.
async fn check_membership(
    config: &NodeConfig,
    cluster: &Wanted,
    disk: &NodeDirectory,
    life: Life,
    known: Map,
) -> Result<StoredState, NodeError> {
    let wanted = Wanted { lineage: life.lineage, ..cluster.clone() };
    // A founder asks too, because its files may be from a time when it was alone.
    let seeds = SeedAddresses::of(config, config.listen).look_up().await.addresses();
    let map = newest_map(&wanted, known, life.node, &seeds).await;
    if map.is_formed() && !map.state_of(life.node).is_live() {
        tracing::warn!(id = life.node.0, "the cluster has removed this node meanwhile");
        disk.save_map(&map);
        return disk.set_aside_removed();
    }
    Ok(StoredState::Life(life, map))
}

/// Returns the map of the first member or seed that has a newer one.
async fn newest_map(wanted: &Wanted, known: Map, me: NodeId, seeds: &[SocketAddr]) -> Map {
    for address in others(&known, me).into_iter().chain(seeds.iter().copied()) {
        if let Ok(Some(newer)) = newer_map(wanted.clone(), &known, address).await {
            return newer;
        }
    }
    known
}

/// Returns the addresses of the other live members.
fn others(map: &Map, me: NodeId) -> Vec<SocketAddr> {
    let others = map.members.iter().filter(|m| m.id != me && m.state.is_live());
    others.map(|member| member.address).collect()
}

/// Asks a node for a newer map.
///
/// # Errors
/// If no node of the cluster answers at the address.
pub(crate) async fn newer_map(
    wanted: Wanted,
    known: &Map,
    address: SocketAddr,
) -> Result<Option<Map>, ConnectError> {
    let request = Request::GetMap { newer_than: known.epoch, wait_ms: 0 }.encode();
    let client = Client::connect_to(wanted, address, NEWS_TIMEOUT).await?;
    let answer = client.call(request, NEWS_TIMEOUT).await;
    let answer = answer.map_err(|_| ConnectError::Timeout(address))?;
    Ok(match Response::decode(&answer) {
        Ok(Response::Map(map)) if map.epoch > known.epoch => Some(map),
        _ => None,
    })
}
