//! The settings that all nodes of a cluster share, and their changes.
//!
//! The cluster checks a change and applies it as a whole or not at all. Each node then takes a
//! moment until it decides by the new version.

use crate::client::{ClusterClient, RequestError, To, Wait};
use nearstate_placement::presence::{Answer, Question, SettingsChange};
use std::time::Duration;
use thiserror::Error;
use tokio::time::sleep;

/// Timeout until all nodes decide by a new version.
const IN_FORCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two questions whether a version is in force.
const IN_FORCE_PAUSE: Duration = Duration::from_millis(5);

/// Why settings cannot be shown or changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SettingsError {
    /// The cluster refuses the change, or does not answer.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// Not all nodes decide by the new version.
    #[error(
        "version {version} is applied, but does not decide yet on {}: see the logs of these nodes",
        nodes.join(", ")
    )]
    NotInForce {
        /// The new version.
        version: u64,
        /// Nodes that use an older one.
        nodes: Vec<String>,
    },
}

/// A change that the cluster has applied, or would apply.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AcceptedChange {
    /// The cluster's newest version.
    pub version: u64,
    /// What changes for packets, one line for each effect.
    pub effects: Vec<String>,
}

/// The members after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct InForce {
    /// Number of members that decide by the new version.
    pub nodes: usize,
    /// Members that do not answer. They get the version when they return.
    pub away: Vec<String>,
}

impl ClusterClient {
    /// Sends a change of the settings, and returns without waiting until the nodes decide by it.
    ///
    /// # Errors
    /// If the cluster refuses the change, or no node answers.
    pub async fn change_settings(
        &self,
        change: SettingsChange,
    ) -> Result<AcceptedChange, RequestError> {
        let reply = self.send(To::Any, &Question::ApplySettings(change)).await?;
        match reply.answer {
            Answer::Change { version, effects } => Ok(AcceptedChange { version, effects }),
            _ => Err(RequestError::Unexpected(reply.node)),
        }
    }

    /// Waits until all members that answer decide by this version or a newer one.
    ///
    /// # Errors
    /// If a member still uses an older version after 10 s, or no node answers.
    pub async fn wait_until_in_force(&self, version: u64) -> Result<InForce, SettingsError> {
        let mut waiting = self.begin_waiting();
        loop {
            let members = self.levels(&Question::Levels {}).await?.members;
            let (present, away): (Vec<_>, Vec<_>) =
                members.into_iter().partition(|member| member.level.is_some());
            let late = present.iter().filter(|member| member.settings < version);
            let late: Vec<String> = late.map(|member| member.member.clone()).collect();
            if late.is_empty() {
                let away = away.into_iter().map(|member| member.member).collect();
                return Ok(InForce { nodes: present.len(), away });
            }
            if waiting.elapsed() > IN_FORCE_TIMEOUT {
                return Err(SettingsError::NotInForce { version, nodes: late });
            }
            late.into_iter().for_each(|node| waiting.still_for(Wait::Settings { node, version }));
            sleep(IN_FORCE_PAUSE).await;
        }
    }
}
