//! Finds out whether the settings that a node shows may differ from those that decide on packets.

use crate::client::ClusterClient;
use core::fmt;
use nearstate_placement::messages::questions::Question;
use nearstate_store::ShardId;

/// Why the settings of the asked node may not be those in force. The text says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingsDoubt {
    /// The node reaches no majority of the system shard, so it may have missed changes.
    NoMajority,
    /// Another cluster of the same name serves instead of the node's.
    Stopped,
}

impl fmt::Display for SettingsDoubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self {
            Self::NoMajority => "the node reaches no majority, so its settings may be outdated",
            Self::Stopped => "another cluster of this name serves, and may have other settings",
        };
        write!(f, "{cause}; `nearstate status` says more")
    }
}

impl ClusterClient {
    /// Returns why the settings of the node that answers may not be those in force. Silent members
    /// delay this by half a second only.
    pub async fn settings_doubt(&self) -> Option<SettingsDoubt> {
        if self.is_stopped().await {
            return Some(SettingsDoubt::Stopped);
        }
        let map = self.map().await.ok()?;
        let members = self.levels(&Question::Levels {}).await.ok()?.members;
        let replicas = &map.shard(ShardId::SYSTEM)?.replicas;
        let labels = replicas.iter().filter_map(|id| Some(map.member(*id)?.label()));
        let answers =
            |label: &String| members.iter().any(|it| it.member == *label && it.level.is_some());
        (labels.filter(answers).count() * 2 <= replicas.len()).then_some(SettingsDoubt::NoMajority)
    }
}
