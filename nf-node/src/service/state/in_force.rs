//! Reads what the stored settings of a cluster mean for a node: its chains and its tables.

use super::error::NodeError;
use crate::chain::live_pools::{PoolParts, SettingsInForce};
use crate::config::address_plan::AddressPlan;
use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use crate::config::port_tables::PortTables;
use crate::config::settings_change;
use nearstate_placement::system::settings::{Settings, SettingsRefusal};

/// Returns the chain with which the cluster was formed.
///
/// # Errors
/// If the cluster has no settings, or this release cannot read them.
pub(crate) fn first_chain(settings: &Settings) -> Result<ChainConfig, String> {
    let first = settings.first().ok_or_else(|| SettingsRefusal::NoSettings.to_string())?;
    let first = ClusterDocument::parse(&first.document).map_err(|error| error.to_string())?;
    Ok(first.chain)
}

/// The settings in force, as far as chains depend on them.
pub(crate) struct InForce {
    /// The chain with which the cluster was formed.
    pub(crate) first: ChainConfig,
    /// The chain of the newest version, with the version as the epoch of its parts.
    pub(crate) newest: ChainConfig,
    /// What has become of external addresses and tables.
    pub(crate) plan: AddressPlan,
    /// Which slot has which external ports, where the equal division no longer holds.
    pub(crate) tables: PortTables,
    /// Largest number of entries of a shard when the cluster was formed.
    pub(crate) formed_capacity: u32,
}

impl InForce {
    /// Reads the settings of a cluster.
    ///
    /// # Errors
    /// As [`first_chain`].
    pub(crate) fn read(settings: &Settings) -> Result<Self, String> {
        let first = first_chain(settings)?;
        let newest = settings.newest().ok_or_else(|| SettingsRefusal::NoSettings.to_string())?;
        let plan = AddressPlan::from_text(&settings.address_plan)?;
        let tables = PortTables::from_text(&settings.address_plan)?;
        let formed_capacity = settings.table_capacity;
        if newest.number == 1 {
            return Ok(Self { newest: first.clone(), first, plan, tables, formed_capacity });
        }
        let mut chain = ClusterDocument::parse_after(&newest.document, &first)
            .map_err(|error| error.to_string())?;
        settings_change::number_parts(&mut chain, newest.number);
        Ok(Self { first, newest: chain, plan, tables, formed_capacity })
    }

    /// Returns the parts from which chains and pools are made.
    pub(crate) const fn parts(&self) -> PoolParts<'_> {
        let Self { first, newest, plan, tables, formed_capacity } = self;
        let settings = SettingsInForce { first, newest, plan, formed_capacity: *formed_capacity };
        PoolParts { settings, tables }
    }
}

/// Returns the largest number of entries of a shard. `None` if the cluster has no settings.
///
/// # Errors
/// If this release cannot read the plan of the settings.
pub(crate) fn limit_of(settings: &Settings) -> Result<Option<u32>, NodeError> {
    if settings.first().is_none() {
        return Ok(None);
    }
    let plan = AddressPlan::from_text(&settings.address_plan).map_err(NodeError::Settings)?;
    Ok(Some(settings.table_capacity.max(plan.table_capacity)))
}

/// Checks that tables with room for this number of entries are large enough for the cluster.
///
/// # Errors
/// If the cluster's shards may have more entries.
pub(crate) fn check_room(room: u32, settings: &Settings) -> Result<(), NodeError> {
    match limit_of(settings)? {
        Some(needed) if room < needed => Err(NodeError::SmallTables { room, needed }),
        _ => Ok(()),
    }
}
