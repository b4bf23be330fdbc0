//! Follows what decides the slot of a packet: the cluster's settings, and the seed of its nodes.
//!
//! The follower asks the live members in turn, so a member that is cut off hides no change for
//! long. Clusters of release 0.1.0 have no settings, and nodes up to 0.2.0 do not tell their seed.
//! The configuration of a node then provides both.

use super::SteerError;
use nearstate_control::{ClusterClient, RequestError};
use nearstate_nf_node::config::node::NodeConfig;
use nearstate_nf_node::packet::headers::ethernet::MacAddress;
use nearstate_nf_node::service::{ChainSteering, NodeSteering};
use nearstate_placement::system::settings::Settings;
use nearstate_placement::{Map, Side};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

/// Time that a member waits for newer settings, and the shortest time between questions in vain.
const WAIT_MS: u32 = 1500;
/// Questions before a starting steerer gives up.
const FIRST_ATTEMPTS: usize = 20;
/// Pause between these questions.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Everything besides the map by which a steerer decides.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    pub(super) chain: ChainSteering,
    /// The Ethernet address that all nodes share on the steerer's side, if it is known.
    pub(super) gateway: Option<MacAddress>,
    /// The version of the cluster's settings. `None` if the chain is that of the configuration.
    pub(super) version: Option<u64>,
}

/// What the members of one cluster have told.
#[derive(Debug, Default)]
struct Told {
    lineage: u64,
    settings: Settings,
    node: Option<NodeSteering>,
}

/// Asks a cluster for its rules.
pub(super) struct SettingsFollower {
    cluster: ClusterClient,
    maps: watch::Receiver<Map>,
    config: Option<NodeConfig>,
    side: Side,
    told: Told,
    /// Number of questions so far. It selects the next member.
    turn: usize,
}

impl SettingsFollower {
    pub(super) fn new(
        cluster: ClusterClient,
        maps: watch::Receiver<Map>,
        config: Option<NodeConfig>,
        side: Side,
    ) -> Self {
        Self { cluster, maps, config, side, told: Told::default(), turn: 0 }
    }

    /// Returns the present rules.
    pub(super) async fn first(&mut self) -> Result<Rules, SteerError> {
        let has_chain = self.config.as_ref().is_some_and(|config| !config.chain.is_of_cluster());
        let mut failure = SteerError::NoChain;
        for _ in 0..FIRST_ATTEMPTS {
            // A new cluster gets its settings a moment after its first map.
            match self.ask(0).await {
                Ok(_) if has_chain || self.told.settings.newest().is_some() => {
                    return self.rules().await;
                }
                Ok(_) => failure = SteerError::NoChain,
                Err(error) => failure = SteerError::NoSettings(error),
            }
            sleep(FIRST_PAUSE).await;
        }
        Err(failure)
    }

    /// Waits for other rules, however long the cluster is silent.
    pub(super) async fn next(&mut self) -> Rules {
        loop {
            let next_question = Instant::now() + Duration::from_millis(WAIT_MS.into());
            if !self.ask(WAIT_MS).await.unwrap_or(false) {
                sleep_until(next_question).await;
                continue;
            }
            match self.rules().await {
                Ok(rules) => return rules,
                Err(error) => eprintln!("the steerer keeps its earlier settings: {error}"),
            }
        }
    }

    /// Asks the next member. Returns whether it has told anything new.
    async fn ask(&mut self, wait_ms: u32) -> Result<bool, RequestError> {
        let map = self.maps.borrow().clone();
        // A node that replays a capture has no router.
        let members: Vec<_> = map.alive().filter(|member| !member.replays_capture()).collect();
        let Some(member) = members.get(self.turn % members.len().max(1)) else { return Ok(false) };
        self.turn += 1;
        // The versions of a new cluster begin again.
        let nothing = Told::default();
        let is_new_cluster = map.lineage != self.told.lineage;
        let known = if is_new_cluster { &nothing } else { &self.told };
        let wait_ms = if is_new_cluster { 0 } else { wait_ms };
        // Members may have different Ethernet addresses, so one of them decides.
        let node = match known.node {
            Some(node) if member.id != members[0].id => Some(node),
            node => self.cluster.node_steering(member).await?.or(node),
        };
        let newer = self.cluster.newer_settings(member, &known.settings, wait_ms).await?;
        if !is_new_cluster && newer.is_none() && node == known.node {
            return Ok(false);
        }
        let settings = newer.unwrap_or_else(|| known.settings.clone());
        self.told = Told { lineage: map.lineage, settings, node };
        Ok(true)
    }

    async fn rules(&self) -> Result<Rules, SteerError> {
        let node = self.told.node.or_else(|| self.config.as_ref().map(NodeSteering::of));
        if node.is_none() {
            eprintln!(
                "the nodes' release does not tell their `steer-seed`, so the steerer assumes 0: \
                 give --config if they have another"
            );
        }
        let seed = node.map_or(0, |node| node.seed);
        let gateway = node.and_then(|node| node.shared_mac(self.side));
        let version = self.told.settings.newest().map(|newest| newest.number);
        let settings = self.told.settings.clone();
        let configured = self.config.as_ref().map(|config| config.chain.clone());
        let map = self.maps.borrow().clone();
        // Large settings take a while, and a new map must not wait for them.
        let chain = spawn_blocking(move || match (version, configured) {
            (Some(_), _) => Ok(ChainSteering::of_settings(&settings, &map, seed)?),
            (None, Some(chain)) if !chain.is_of_cluster() => {
                Ok(ChainSteering::of_config(&chain, &map, seed)?)
            }
            (None, _) => Err(SteerError::NoChain),
        });
        Ok(Rules { chain: chain.await.expect("making a chain does not panic")?, gateway, version })
    }
}
