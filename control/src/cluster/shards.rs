//! Adds shards to a running cluster, and reports how far that is.

use crate::client::{ClusterClient, RequestError, To};
use nearstate_nf_node::config::address_plan::AddressPlan;
use nearstate_placement::messages::questions::Question;
use serde::Serialize;

/// What is left to do until the cluster has all wanted flow shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ShardsReport {
    /// Number of flow shards that the cluster has.
    pub shards: u16,
    /// Number of flow shards that it should have.
    pub wanted: u16,
    /// Members that have to restart first, because they have too few tables.
    pub to_restart: Vec<String>,
    /// Number of slots that still have to move.
    pub slots_to_move: usize,
}

impl ClusterClient {
    /// Returns the number of shards, and what is left to do after an order for more.
    ///
    /// # Errors
    /// If no node answers.
    pub async fn shards(&self) -> Result<ShardsReport, RequestError> {
        let settings = self.all_settings().await?.unwrap_or_default();
        let plan = AddressPlan::from_text(&settings.address_plan).unwrap_or_default();
        self.shards_report(plan.wanted_shards as u16).await
    }

    /// Orders a larger number of flow shards. The cluster adds them once all nodes have restarted.
    ///
    /// # Errors
    /// If the cluster refuses the number, or no node answers.
    pub async fn add_shards(&self, wanted: u16) -> Result<ShardsReport, RequestError> {
        self.send(To::Any, &Question::SetShards { wanted }).await?;
        // The settings of the asked node may not have the order yet.
        self.shards_report(wanted).await
    }

    async fn shards_report(&self, ordered: u16) -> Result<ShardsReport, RequestError> {
        let map = self.map().await?;
        let shards = map.flow_shards();
        let wanted = ordered.max(shards);
        let members = self.levels(&Question::Levels {}).await?.members;
        // A silent member reports no tables, which matters only while shards are missing.
        let lack_tables = members.into_iter().filter(|it| shards < wanted && it.tables < wanted);
        let to_restart = lack_tables.map(|member| member.member).collect();
        Ok(ShardsReport { shards, wanted, to_restart, slots_to_move: map.moves.len() })
    }
}
