//! The settings that all nodes of a cluster share, and their changes.
//!
//! The cluster checks a change and applies it as a whole or not at all. Each node then takes a
//! moment until it decides by the new version.

use super::document::{DocumentError, HEADER, SettingsDocument, with_adoption};
use crate::client::{ClusterClient, RequestError, To, Wait};
use crate::flow::FlowError;
use crate::flow::end::{EndReport, FlowSelection};
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::settings_change;
use nearstate_nf_node::nf::rules::{RuleSet, RuleSetError};
use nearstate_placement::messages::questions::{Answer, Question, SettingsChange};
use nearstate_placement::system::settings::{NOTE_BYTES_MAX, Settings, SettingsVersion};
use nearstate_store::ShardId;
use serde::Serialize;
use std::time::Duration;
use thiserror::Error;
use tokio::time::{Instant, sleep};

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
    /// The cluster is at level 0.
    #[error(
        "the cluster has no settings of its own yet, because it was formed by release 0.1.0: once \
         all nodes run this release, run `nearstate upgrade confirm`"
    )]
    NoSettings,
    /// The history does not have the version.
    #[error("there is no version {0}; `nearstate config history` lists the versions that are kept")]
    NoVersion(u64),
    /// There is no earlier version.
    #[error("there is nothing to undo: these are the settings with which the cluster was formed")]
    NothingToUndo,
    /// The note is too long.
    #[error("the note has more than {NOTE_BYTES_MAX} bytes")]
    LongNote,
    /// This release cannot read a document that the cluster has accepted.
    #[error("the cluster's settings cannot be read: {0}; use the release that the nodes run")]
    Document(#[from] DocumentError),
    /// This release cannot read firewall rules that the cluster has accepted.
    #[error("the cluster's rules cannot be read: {0}; use the release that the nodes run")]
    Rules(#[from] RuleSetError),
    /// The settings are in force, but the flows that they deny were not ended.
    #[error("the settings are in force, but open flows were not ended: {0}")]
    Flows(#[from] FlowError),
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

/// The versions of the settings that a cluster keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SettingsHistory {
    /// The level of the cluster.
    pub level: u32,
    /// The first version, and up to 63 newer ones. The last one is in force.
    pub versions: Vec<SettingsReport>,
}

/// One version of the settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SettingsReport {
    /// Number of the version, from 1.
    pub version: u64,
    /// When the cluster got the version, in seconds since 1970, or 0 if that is unknown.
    pub applied_s: u64,
    /// The operator's note.
    pub note: String,
    /// The document.
    pub document: String,
    /// Whether this is the version in force.
    #[serde(skip)]
    pub is_in_force: bool,
}

impl SettingsReport {
    /// The document with a first line about its version, for an operator to edit.
    #[must_use]
    pub fn to_editable(&self) -> String {
        let Self { version, document, .. } = self;
        if self.is_in_force {
            format!("{HEADER}{version}\n{document}")
        } else {
            // To apply an old version again is a change of the present one.
            format!("# from version {version} of the settings\n{document}")
        }
    }

    /// What this version changes for packets, one line for each effect. Empty if this release
    /// cannot read one of the two documents.
    #[must_use]
    pub fn effects_after(&self, earlier: &Self) -> Vec<String> {
        let chain = |report: &Self| Some(ClusterDocument::parse(&report.document).ok()?.chain);
        let effects = || settings_change::effects(&chain(earlier)?, &chain(self)?).ok();
        effects().unwrap_or_default()
    }
}

/// How a document differs from the settings in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SettingsDiff {
    /// The version in force.
    pub version: u64,
    /// What the document would change for packets, one line for each effect.
    pub effects: Vec<String>,
    /// The document in force.
    #[serde(skip)]
    pub in_force: String,
}

/// How a change is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApplyOptions {
    /// Whether the cluster only checks and explains the change.
    pub dry_run: bool,
    /// A note for the history.
    pub note: String,
    /// Whether open flows end that the new firewall rules deny.
    pub end_denied_flows: bool,
}

/// The outcome of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ApplyReport {
    /// The version in force.
    pub version: u64,
    /// Whether that version is new.
    pub applied: bool,
    /// What changes for packets, one line for each effect.
    pub effects: Vec<String>,
    /// The members that got a new version.
    #[serde(flatten)]
    pub in_force: InForce,
    /// Time until all members that answer decided by the version.
    pub took_ms: u64,
    /// Number of denied flows that were ended.
    pub flows_ended: usize,
    /// Shards in which denied flows may go on, because their owner did not answer.
    #[serde(skip)]
    pub silent_shards: Vec<ShardId>,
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct InForce {
    /// Number of members that decide by the new version.
    pub nodes: usize,
    /// Members that do not answer. They get the version when they return.
    pub away: Vec<String>,
}

impl ClusterClient {
    /// Returns a version of the settings, by default the one in force.
    ///
    /// # Errors
    /// If the cluster does not keep the version, or no node answers.
    pub async fn settings(&self, version: Option<u64>) -> Result<SettingsReport, SettingsError> {
        let mut versions = self.settings_history().await?.versions;
        let Some(wanted) = version else { return versions.pop().ok_or(SettingsError::NoSettings) };
        versions.into_iter().find(|it| it.version == wanted).ok_or(SettingsError::NoVersion(wanted))
    }

    /// Returns all versions of the settings that the cluster keeps.
    ///
    /// # Errors
    /// If the cluster is at level 0, or no node answers.
    pub async fn settings_history(&self) -> Result<SettingsHistory, SettingsError> {
        let settings = self.all_settings().await?.ok_or(SettingsError::NoSettings)?;
        let newest = settings.number();
        let report = |SettingsVersion { number, applied_s, note, document }| SettingsReport {
            version: number,
            applied_s,
            note,
            document,
            is_in_force: number == newest,
        };
        let versions = settings.versions.into_iter().map(report).collect();
        Ok(SettingsHistory { level: settings.level, versions })
    }

    /// Compares a document with the settings in force, whichever version it was made from.
    ///
    /// # Errors
    /// If the cluster would refuse the document, or no node answers.
    pub async fn diff_settings(
        &self,
        document: &SettingsDocument,
    ) -> Result<SettingsDiff, SettingsError> {
        let in_force = self.settings(None).await?;
        let document = document.text.clone();
        let trial = SettingsChange { document, is_trial: true, ..SettingsChange::default() };
        let effects = self.change_settings(trial).await?.effects;
        Ok(SettingsDiff { version: in_force.version, effects, in_force: in_force.document })
    }

    /// Applies a document, and waits until all members that answer decide by it.
    ///
    /// # Errors
    /// If the cluster refuses the document, a member does not follow, or no node answers.
    pub async fn apply_settings(
        &self,
        document: &SettingsDocument,
        options: &ApplyOptions,
    ) -> Result<ApplyReport, SettingsError> {
        if options.note.len() > NOTE_BYTES_MAX {
            return Err(SettingsError::LongNote);
        }
        let began = Instant::now();
        let before = self.settings(None).await?.version;
        let change = SettingsChange {
            after: document.made_from,
            note: options.note.clone(),
            document: document.text.clone(),
            is_trial: options.dry_run,
        };
        let AcceptedChange { version, effects } = self.change_settings(change).await?;
        let applied = version > before && !options.dry_run;
        let mut report = ApplyReport {
            version,
            applied,
            effects,
            in_force: if applied {
                self.wait_until_in_force(version).await?
            } else {
                InForce::default()
            },
            took_ms: began.elapsed().as_millis() as u64,
            flows_ended: 0,
            silent_shards: Vec::new(),
        };
        if options.end_denied_flows && !options.dry_run {
            let ended = self.end_denied_flows(document).await?;
            report.flows_ended = ended.found();
            report.silent_shards = ended.no_answer;
        }
        Ok(report)
    }

    /// Applies the version before the present one again, as a new version.
    ///
    /// # Errors
    /// If there is no earlier version, and as [`Self::apply_settings`].
    pub async fn undo_settings(
        &self,
        options: &ApplyOptions,
    ) -> Result<ApplyReport, SettingsError> {
        let history = self.settings_history().await?;
        let [.., before, newest] = &history.versions[..] else {
            return Err(SettingsError::NothingToUndo);
        };
        let text =
            with_adoption(&before.document, &newest.document).map_err(DocumentError::from)?;
        self.apply_settings(&SettingsDocument { made_from: newest.version, text }, options).await
    }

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

    /// Returns the settings as the nodes keep them, or `None` if the cluster is at level 0.
    pub(super) async fn all_settings(&self) -> Result<Option<Settings>, RequestError> {
        let question = Question::Settings { newer_than: (0, 0), wait_ms: 0 };
        let reply = self.send(To::Any, &question).await?;
        match reply.answer {
            Answer::Settings(settings) => Ok(Some(settings)),
            Answer::NoNewerSettings {} => Ok(None),
            _ => Err(RequestError::Unexpected(reply.node)),
        }
    }

    async fn end_denied_flows(
        &self,
        document: &SettingsDocument,
    ) -> Result<EndReport, SettingsError> {
        let chain = ClusterDocument::parse(&document.text).map_err(DocumentError::from)?.chain;
        let rules = chain.firewall.map(|firewall| firewall.rules).unwrap_or_default();
        Ok(self.end_flows(FlowSelection::Denied(RuleSet::parse(&rules)?)).await?)
    }
}
