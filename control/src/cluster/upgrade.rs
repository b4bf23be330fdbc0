//! The releases that the nodes run, and the confirmation of an upgrade.
//!
//! Nodes of a newer release behave like those of the older one until an operator confirms the
//! upgrade. Until then, each node can return to the older release.

use crate::client::{ClusterClient, RequestError, To};
use nearstate_placement::messages::questions::{Answer, MemberLevel, Question};
use nearstate_placement::system::settings::LEVEL;
use serde::Serialize;

/// The level of a cluster, and the releases of its members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UpgradeReport {
    /// The level of the cluster.
    pub level: u32,
    /// The highest level that this client's release knows.
    pub known_level: u32,
    /// The members that may return.
    pub members: Vec<MemberRelease>,
    /// What the operator can do next.
    pub next: String,
}

/// The release of one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MemberRelease {
    /// The member's name and id.
    pub member: String,
    /// The highest level that the member knows. `None` if it does not answer.
    pub level: Option<u32>,
    /// The member's release. Empty if the member does not answer or is of release 0.1.0.
    pub release: String,
    /// Version of the settings by which the member processes packets, or 0.
    pub settings: u64,
}

/// A node's answer about the level of its cluster.
pub(crate) struct Levels {
    level: u32,
    pub(crate) members: Vec<MemberLevel>,
}

impl ClusterClient {
    /// Returns the level of the cluster, and which node prevents the next one.
    ///
    /// # Errors
    /// If no node answers, or the node that answers is of release 0.1.0.
    pub async fn upgrade_status(&self) -> Result<UpgradeReport, RequestError> {
        Ok(self.levels(&Question::Levels {}).await?.into_report())
    }

    /// Raises the level to the highest one that all members know. There is no way back.
    ///
    /// # Errors
    /// If a member is silent or runs an older release, or no node answers.
    pub async fn confirm_upgrade(&self) -> Result<UpgradeReport, RequestError> {
        Ok(self.levels(&Question::RaiseLevel {}).await?.into_report())
    }

    /// Asks a question that a node answers with the levels of all members.
    pub(crate) async fn levels(&self, question: &Question) -> Result<Levels, RequestError> {
        let reply = self.send(To::Any, question).await?;
        match reply.answer {
            Answer::Levels { level, members } => Ok(Levels { level, members }),
            _ => Err(RequestError::Unexpected(reply.node)),
        }
    }
}

impl Levels {
    fn into_report(self) -> UpgradeReport {
        let next = next_step(self.level, &self.members);
        let release = |MemberLevel { member, level, release, settings, .. }| MemberRelease {
            member,
            level,
            release,
            settings,
        };
        let members = self.members.into_iter().map(release).collect();
        UpgradeReport { level: self.level, known_level: LEVEL, members, next }
    }
}

/// What an operator can do next.
fn next_step(level: u32, members: &[MemberLevel]) -> String {
    let silent = || members.iter().find(|member| member.level.is_none());
    if level >= LEVEL {
        return match silent() {
            Some(silent) => format!("{} does not answer; the others are up to date", silent.member),
            None => "nothing is left to do".to_owned(),
        };
    }
    let prevents = |member: &&MemberLevel| member.level.is_none_or(|known| known <= level);
    match members.iter().find(prevents) {
        Some(silent @ MemberLevel { level: None, .. }) => {
            format!("{} does not answer: start it, or forget it", silent.member)
        }
        Some(old) => format!("{} prevents the next level: install this release on it", old.member),
        None => "all nodes know the next level: run `nearstate upgrade confirm`".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_step_names_the_node_that_prevents_the_level() {
        let member = |name: &str, level| MemberLevel {
            member: name.into(),
            level,
            ..MemberLevel::default()
        };
        let new = member("n1", Some(1));
        let old = member("n2", Some(0));
        let silent = member("n3", None);
        assert!(next_step(0, &[new.clone(), old]).starts_with("n2 prevents"));
        assert!(next_step(0, &[new.clone(), silent]).starts_with("n3 does not answer"));
        assert!(next_step(0, core::slice::from_ref(&new)).contains("upgrade confirm"));
        assert_eq!(next_step(LEVEL, &[new]), "nothing is left to do");
    }
}
