//! Follows the versions of the settings, for programs that report each new one.

use super::history::{KeptVersions, SettingsReport};
use crate::client::{ClusterClient, RequestError, To};
use nearstate_placement::messages::questions::Question;
use nearstate_placement::system::settings::Settings;

/// Time that a node waits for newer settings before it answers that there are none.
const SETTINGS_WAIT_MS: u32 = 5_000;

/// Follows the settings of the node that answers.
#[derive(Debug)]
pub struct SettingsWatch {
    client: ClusterClient,
    /// The level and the version number that were seen last.
    known: (u32, u64),
}

impl ClusterClient {
    /// Follows the settings. The first versions are all that the cluster keeps.
    #[must_use]
    pub fn watch_settings(&self) -> SettingsWatch {
        SettingsWatch { client: self.clone(), known: (0, 0) }
    }
}

impl SettingsWatch {
    /// Waits some seconds for new versions, and returns them in their order. There may be none.
    ///
    /// # Errors
    /// If no node answers. The next call loses no version.
    pub async fn next_versions(&mut self) -> Result<Vec<SettingsReport>, RequestError> {
        let question = Question::Settings { newer_than: self.known, wait_ms: SETTINGS_WAIT_MS };
        let reply = self.client.send(To::Any, &question).await?;
        let Some(settings) = reply.expected::<Option<Settings>>()? else { return Ok(Vec::new()) };
        let (_, known) = core::mem::replace(&mut self.known, settings.mark());
        let new = (0..settings.versions.len()).filter(|at| settings.applied_as(*at) > known);
        let kept = KeptVersions::new(&settings);
        Ok(new.map(|at| kept.report(at)).collect())
    }
}
