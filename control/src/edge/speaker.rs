//! Hands the sessions of the edge to another node. The cluster's planner does the work.

use super::speaker_in;
use crate::client::{ClusterClient, Wait};
use crate::placement::PlacementError;
use nearstate_nf_node::service::edge_state::EdgeQuestion;
use nearstate_placement::Map;
use nearstate_placement::planning::preferences::Preferences;
use nearstate_store::ShardId;
use std::time::Duration;
use tokio::time::sleep;

/// Time between two questions to a new owner that has yet to take the sessions over.
const TAKEOVER_PAUSE: Duration = Duration::from_millis(20);

/// Checks that a node can become the speaker.
fn check_fitness(map: &Map, preferences: &Preferences, node: &str) -> Result<(), PlacementError> {
    if map.members.iter().all(|member| member.name != node) {
        return Err(PlacementError::UnknownNode(node.to_owned()));
    }
    if preferences.workers(map).any(|member| member.name == node) {
        return Ok(());
    }
    Err(PlacementError::Interrupted(format!(
        "{node} is drained or gone, so it takes no work: undrain it, start it, or name another"
    )))
}

impl ClusterClient {
    /// Chooses the node that owns the system shard, and so the sessions, whenever it can. `None`
    /// ends that choice. Returns without waiting.
    ///
    /// # Errors
    /// If the node takes no work, or the cluster does not take the order.
    pub async fn choose_speaker(&self, node: Option<&str>) -> Result<(), PlacementError> {
        if let Some(node) = node {
            check_fitness(&self.map().await?, &self.preferences().await?, node)?;
        }
        self.change_records(&Preferences::set_speaker(node)).await?;
        Ok(())
    }

    /// Waits until the chosen node owns the system shard, and holds the sessions of any edge.
    ///
    /// # Errors
    /// If the node ends, another one is chosen, a majority is lost, or no node answers.
    pub async fn wait_for_speaker(&self, node: &str) -> Result<(), PlacementError> {
        let mut waiting = self.begin_waiting();
        let mut was_chosen = false;
        let question = EdgeQuestion::Tables { table: None, skip: 0 };
        loop {
            let map = self.map().await?;
            let preferences = self.preferences().await?;
            check_fitness(&map, &preferences, node)?;
            if let Some(member) = speaker_in(&map).filter(|member| member.name == node) {
                let answer = self.ask_edge(member, question.clone()).await;
                if answer.is_ok_and(|it| it.is_speaker || it.tables.is_empty()) {
                    return Ok(());
                }
                waiting.still_for(Wait::Takeover { node: node.to_owned(), shard: ShardId::SYSTEM });
                sleep(TAKEOVER_PAUSE).await;
                continue;
            }
            // The asked node may not know of the order yet.
            let is_chosen = preferences.speaker.as_deref() == Some(node);
            if core::mem::replace(&mut was_chosen, is_chosen) && !is_chosen {
                let why = format!("{node} is no longer chosen: another operator has changed that");
                return Err(PlacementError::Interrupted(why));
            }
            waiting.still_for(Wait::Takeover { node: node.to_owned(), shard: ShardId::SYSTEM });
            if self.map_after(map.epoch).await?.is_none() {
                self.check_majority(&waiting, |shard| *shard == ShardId::SYSTEM).await?;
            }
        }
    }
}
