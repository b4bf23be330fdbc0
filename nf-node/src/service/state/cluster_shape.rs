//! The numbers of slots and shards, for which a node reserves its tables.

use super::error::NodeError;
use crate::config::address_plan::AddressPlan;
use nearstate_placement::Map;
use nearstate_placement::system::settings::Settings;

/// Properties that a cluster keeps as long as it exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterShape {
    /// Number of slots.
    pub(crate) slots: u32,
    /// Number of flow shards.
    pub(crate) shards: u16,
}

impl ClusterShape {
    /// Returns the shape in the map of a formed cluster. Shard 0 is the system shard.
    pub(crate) fn of(map: &Map) -> Self {
        Self { slots: map.slots, shards: map.flow_shards() }
    }

    /// Returns the shape with the shards that the cluster is about to get. A node reserves all of
    /// its tables when it starts.
    pub(crate) fn with_wanted_shards(self, settings: &Settings) -> Result<Self, NodeError> {
        let plan = AddressPlan::from_text(&settings.address_plan).map_err(NodeError::Settings)?;
        Ok(Self { shards: self.shards.max(plan.wanted_shards as u16), ..self })
    }

    /// Returns the shape with which the cluster was formed. The state of its shards begins with it.
    pub(crate) fn formed(self, settings: &Settings) -> Result<Self, NodeError> {
        let plan = AddressPlan::from_text(&settings.address_plan).map_err(NodeError::Settings)?;
        let shards = match plan.formed_shards {
            0 => self.shards,
            formed => formed as u16,
        };
        Ok(Self { shards, ..self })
    }

    /// Checks that the cluster that the node has joined is the one that it has prepared for.
    pub(crate) fn check_joined(self, map: &Map) -> Result<(), NodeError> {
        let now = Self::of(map);
        let told = if now.slots != self.slots {
            "the seeds are of two clusters of this name: name seeds of one"
        } else if now.shards > self.shards {
            "the cluster has just got more shards: start this node again"
        } else {
            return Ok(());
        };
        Err(NodeError::NotLetIn(told.to_owned()))
    }
}
