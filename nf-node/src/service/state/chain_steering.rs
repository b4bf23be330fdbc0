//! Gives steerers the steering of a chain, from the same code that makes the chains of nodes.

use super::foreign_functions;
use super::in_force::InForce;
use crate::chain::{Chain, parts, services};
use crate::config::chain::{ChainConfig, ChainConfigError};
use crate::packet::prefix::Prefix;
use nearstate_placement::system::settings::Settings;
use nearstate_placement::{Affinity, Map, Steering};
use nearstate_store::TenantId;
use thiserror::Error;

/// Why a cluster's settings give no steering.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("this release cannot use the cluster's settings: {0}; use the release that the nodes run")]
pub struct UnusableSettings(String);

/// The part of a chain that steerers need.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ChainSteering {
    /// Decides the slot of a packet.
    pub steering: Steering,
    /// The tenant of the packets.
    pub tenant: TenantId,
    /// The networks of the inside hosts.
    pub inside: Vec<Prefix>,
}

impl ChainSteering {
    /// Joins the parts.
    #[must_use]
    pub const fn new(steering: Steering, tenant: TenantId, inside: Vec<Prefix>) -> Self {
        Self { steering, tenant, inside }
    }

    /// Returns the steering by the newest settings of the cluster with this map.
    ///
    /// # Errors
    /// If the cluster has no settings, or this release cannot read them.
    pub fn of_settings(
        settings: &Settings,
        map: &Map,
        seed: u32,
    ) -> Result<Self, UnusableSettings> {
        let in_force = InForce::read(settings)
            .or_else(|_| InForce::read(&foreign_functions::without(settings)))
            .map_err(UnusableSettings)?;
        let in_force = InForce { newest: in_force.newest.with_empty_files(), ..in_force };
        let chain = || in_force.parts().chain(map.slots);
        Self::of_chain(&in_force.newest, map, seed, chain)
            .map_err(|error| UnusableSettings(error.to_string()))
    }

    /// Returns the steering of a cluster without settings, in which all nodes have this chain.
    ///
    /// # Errors
    /// If the chain is invalid.
    pub fn of_config(config: &ChainConfig, map: &Map, seed: u32) -> Result<Self, ChainConfigError> {
        Self::of_chain(config, map, seed, || Chain::new(&config.with_empty_files(), map.slots))
    }

    fn of_chain<E>(
        config: &ChainConfig,
        map: &Map,
        seed: u32,
        chain: impl FnOnce() -> Result<Chain, E>,
    ) -> Result<Self, E> {
        let affinity = parts::affinity(&config.functions);
        // A load balancer takes long to create, and has neither pools nor static mappings.
        let steering = if affinity == Affinity::OutsideEndpoint && map.slots.is_power_of_two() {
            Steering::new(seed, map.slots, affinity, Vec::new())
                .with_service_map(services::service_map(config))
        } else {
            chain()?.steering(seed)
        };
        Ok(Self::new(steering, TenantId(config.tenant), config.inside.clone()))
    }
}
