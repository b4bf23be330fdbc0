//! The settings that all nodes of a cluster share, and their changes.
//!
//! The cluster checks a change and applies it as a whole or not at all. Each node then takes a
//! moment until it decides by the new version.

use super::document::{DocumentError, SettingsDocument};
use super::files::chain_of;
use super::history::{KeptVersions, SettingsHistory, SettingsReport};
use super::status::has_unsaved_settings;
use crate::blocking::blocking;
use crate::client::{ClusterClient, RequestError, To, Wait};
use crate::flow::FlowError;
use crate::flow::end::{EndReport, FlowSelection, NewRules, WithoutRule};
use futures::future::{OptionFuture, join_all};
use nearstate_nf_node::commented_document::with_adoption;
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::tenant::{Tenant, TenantFile};
use nearstate_nf_node::config::warnings;
use nearstate_nf_node::nf::rules::{RuleSet, RuleSetError};
use nearstate_nf_node::service::live::Signatures;
use nearstate_placement::messages::questions::{Answer, Question, SettingsChange};
use nearstate_placement::system::settings::{NOTE_BYTES_MAX, Settings};
use nearstate_placement::system::version_note::{Origin, VersionNote};
use nearstate_store::ShardId;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::time::{Instant, sleep};
use utoipa::ToSchema;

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
    /// The settings have no set with this name.
    #[error("there is no set {0:?}; `nearstate sets list` lists the sets")]
    NoSet(String),
    /// This release cannot read a set that the cluster has accepted.
    #[error("a set cannot be read: {0}; use the release that the nodes run")]
    Set(String),
    /// A change of timed elements is wrong or too large.
    #[error("{0}")]
    Timed(String),
    /// There is no earlier version.
    #[error("there is nothing to undo: these are the settings with which the cluster was formed")]
    NothingToUndo,
    /// The history no longer has the version before the last change.
    #[error(
        "the version before this change is no longer kept; `nearstate config history` lists those \
         that `nearstate config revert` can restore"
    )]
    UndoNotKept,
    /// The last change was made in an earlier cluster.
    #[error(
        "the last change was made before all nodes restarted, and its history has ended: apply one \
         of the files `*.settings.N.toml` in a node's `state-directory`, or go back to the \
         founder's `[chain]` with `nearstate config revert 1`"
    )]
    UndoOfSaved,
    /// The document was made from the version with this number in another cluster.
    #[error(
        "the file was made from a version {0} that this cluster does not have, for example before \
         all nodes restarted: read the settings again with `nearstate config show`, and repeat the \
         change"
    )]
    ForeignVersion(u64),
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

/// How a document differs from the settings in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SettingsDiff {
    /// The version in force.
    pub version: u64,
    /// What the document would change for packets, one line for each effect.
    pub effects: Vec<String>,
    /// Rules of the document that can never match or are skipped, one line for each.
    pub warnings: Vec<String>,
    /// Whether the settings have changed since the version that the document was made from.
    #[serde(skip)]
    pub is_outdated: bool,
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
    /// The version that must still be in force for an undo or a revert. A document names its own.
    pub replaces: Option<u64>,
    /// Whether a failure becomes a warning once the cluster has accepted the change.
    pub warn_once_accepted: bool,
}

impl ApplyOptions {
    /// Returns the result of a step that follows the change, or adds a warning if that is allowed.
    fn tolerate<T: Default>(
        &self,
        step: Result<T, SettingsError>,
        warnings: &mut Vec<String>,
    ) -> Result<T, SettingsError> {
        match step {
            Err(error) if self.warn_once_accepted => {
                warnings.push(match error {
                    SettingsError::NotInForce { .. } | SettingsError::Flows(_) => error.to_string(),
                    _ => format!("the settings are applied, but a later step has failed: {error}"),
                });
                Ok(T::default())
            }
            step => step,
        }
    }
}

/// The outcome of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct ApplyReport {
    /// The version in force.
    pub version: u64,
    /// Whether that version is new.
    pub applied: bool,
    /// What changes for packets, one line for each effect.
    pub effects: Vec<String>,
    /// The version that an undo or a revert restores.
    pub restored: Option<u64>,
    /// Rules that can never match or are skipped, and members that cannot save the settings.
    pub warnings: Vec<String>,
    /// Silent members without which a change of external addresses cannot begin.
    pub addresses_wait_for: Vec<String>,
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

/// What became of the open flows that a new chain refuses.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct RefusedFlows {
    /// Their number.
    pub ended: usize,
    /// Shards in which such flows may go on, because their owner did not answer.
    pub silent_shards: Vec<ShardId>,
}

/// The members after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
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
        let settings = self.kept_settings().await?;
        let position = position_of(&settings, version.unwrap_or(settings.number()))?;
        Ok(KeptVersions::new(&settings).report(position))
    }

    /// Returns all versions of the settings that the cluster keeps.
    ///
    /// # Errors
    /// If the cluster is at level 0, or no node answers.
    pub async fn settings_history(&self) -> Result<SettingsHistory, SettingsError> {
        Ok(SettingsHistory::of(&*self.kept_settings().await?))
    }

    /// Compares a document with the settings in force, whichever version it was made from.
    ///
    /// # Errors
    /// If the cluster would refuse the document, or no node answers.
    pub async fn diff_settings(
        &self,
        document: &SettingsDocument,
    ) -> Result<SettingsDiff, SettingsError> {
        let settings = self.kept_settings().await?;
        let signatures = self.prepare_members(document, true).await?;
        let text = document.text.clone();
        let trial = SettingsChange { document: text, is_trial: true, ..SettingsChange::default() };
        Ok(SettingsDiff {
            version: settings.number(),
            effects: with_rules(self.change_settings(trial).await?.effects, signatures.as_ref()),
            warnings: self.warnings_of(document, signatures.as_ref()).await,
            is_outdated: document.made_from().is_some() && !document.follows(&settings),
            in_force: ClusterDocument::clean(newest_document(&settings)),
        })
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
        self.apply_after(&*self.kept_settings().await?, document, options, None).await
    }

    /// Applies a document to a cluster that has had these settings a moment ago.
    async fn apply_after(
        &self,
        settings: &Settings,
        document: &SettingsDocument,
        options: &ApplyOptions,
        origin: Option<Origin>,
    ) -> Result<ApplyReport, SettingsError> {
        if options.note.len() > NOTE_BYTES_MAX {
            return Err(SettingsError::LongNote);
        }
        let began = Instant::now();
        let present = newest_document(settings);
        // Release 0.2.0 has stored documents with the line ends of their editor.
        let is_present = ClusterDocument::clean(present) == document.text;
        if !is_present && document.is_foreign(settings) {
            return Err(SettingsError::ForeignVersion(document.made_from));
        }
        // Nodes of that release accept only the numbers of the newest version.
        let is_current = document.follows(settings);
        let change = SettingsChange {
            after: if is_current { settings.number() } else { document.made_from },
            note: VersionNote::new(&options.note, origin).encode(),
            document: if is_present { present } else { &document.text }.to_owned(),
            is_trial: options.dry_run,
        };
        let signatures = self.prepare_members(document, options.dry_run).await?;
        let AcceptedChange { version, effects } = self.change_settings(change).await?;
        let mut applied = version > settings.number() && !options.dry_run;
        if applied && is_present {
            // The number also rises without a change, as when an external address has closed.
            applied = !self.kept_settings().await?.is_in_force(settings.number());
        }
        let mut report = ApplyReport {
            version,
            applied,
            effects: with_rules(effects, signatures.as_ref()),
            restored: None,
            warnings: self.warnings_of(document, signatures.as_ref()).await,
            addresses_wait_for: Vec::new(),
            in_force: InForce::default(),
            took_ms: began.elapsed().as_millis() as u64,
            flows_ended: 0,
            silent_shards: Vec::new(),
        };
        if applied {
            let in_force = self.wait_until_in_force(version).await;
            report.in_force = options.tolerate(in_force, &mut report.warnings)?;
            report.took_ms = began.elapsed().as_millis() as u64;
            report.warnings.extend(self.unsaved_warnings(&report.in_force.away).await);
        }
        if !report.in_force.away.is_empty() {
            report.addresses_wait_for = self.addresses_wait_for().await;
        }
        if options.end_denied_flows && !options.dry_run {
            let ended = options
                .tolerate(self.end_denied_flows(document, settings).await, &mut report.warnings)?;
            report.flows_ended = ended.flows;
            report.silent_shards = ended.no_answer;
        }
        Ok(report)
    }

    /// Undoes the last change that is not undone yet: applies the version before it again, as a
    /// new version. Skips versions that changed no setting.
    ///
    /// # Errors
    /// If there is no earlier version, and as [`Self::apply_settings`].
    pub async fn undo_settings(
        &self,
        options: &ApplyOptions,
    ) -> Result<ApplyReport, SettingsError> {
        let settings = self.kept_settings().await?;
        let restored = settings.applied_as(KeptVersions::new(&settings).undo_target()?);
        self.restore(&settings, restored, Origin::Undo, options).await
    }

    /// Applies a kept version again, as a new version.
    ///
    /// # Errors
    /// If the cluster does not keep the version, and as [`Self::apply_settings`].
    pub async fn revert_settings(
        &self,
        version: u64,
        options: &ApplyOptions,
    ) -> Result<ApplyReport, SettingsError> {
        self.restore(&*self.kept_settings().await?, version, Origin::Revert, options).await
    }

    async fn restore(
        &self,
        settings: &Settings,
        version: u64,
        origin: fn(u64) -> Origin,
        options: &ApplyOptions,
    ) -> Result<ApplyReport, SettingsError> {
        let earlier = &settings.versions[position_of(settings, version)?].document;
        let text = with_adoption(earlier, newest_document(settings), true);
        let text = ClusterDocument::clean(&text.map_err(DocumentError::from)?);
        let made_from = options.replaces.unwrap_or(settings.number());
        let document = SettingsDocument { made_from, base_hash: None, text, files: Vec::new() };
        let report = self.apply_after(settings, &document, options, Some(origin(version))).await?;
        Ok(ApplyReport { restored: Some(version), ..report })
    }

    /// Returns a warning for each member that answers and cannot save the settings.
    async fn unsaved_warnings(&self, away: &[String]) -> Vec<String> {
        let members = self.map().await.map(|map| map.members).unwrap_or_default();
        let present = members.iter().filter(|it| it.state.is_live() && !away.contains(&it.label()));
        let warnings = present.map(|member| async move {
            let report = self.status_of(To::member(member)).await.ok()?;
            has_unsaved_settings(&report).then(|| {
                format!("{} cannot save the settings, and tries again: see its log", member.label())
            })
        });
        join_all(warnings.collect::<Vec<_>>()).await.into_iter().flatten().collect()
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

    /// Returns the settings of a cluster that has at least one version.
    pub(super) async fn kept_settings(&self) -> Result<Arc<Settings>, SettingsError> {
        let cache = self.settings_cache.as_ref();
        let lineage = self.known_lineage();
        let known = cache.and_then(|cache| cache.get(lineage));
        let mark = known.as_ref().map_or((0, 0), |known| known.mark());
        let settings = self.settings_after(mark).await?.map(Arc::new);
        if let Some((cache, settings)) = cache.zip(settings.clone()) {
            cache.set(lineage, settings);
        }
        settings.or(known).filter(|it| it.first().is_some()).ok_or(SettingsError::NoSettings)
    }

    /// Returns the settings as the nodes keep them, or `None` if the cluster is at level 0.
    pub(super) async fn all_settings(&self) -> Result<Option<Settings>, RequestError> {
        self.settings_after((0, 0)).await
    }

    /// Returns the settings if their [`Settings::mark`] is higher than this one.
    async fn settings_after(&self, mark: (u32, u64)) -> Result<Option<Settings>, RequestError> {
        let question = Question::Settings { newer_than: mark, wait_ms: 0 };
        self.send(To::Any, &question).await?.expected()
    }

    /// Ends the open flows of a tenant that its present chain refuses.
    ///
    /// # Errors
    /// If no node answers.
    #[doc(hidden)]
    pub async fn end_refused_flows_of(
        &self,
        tenant: Arc<Tenant>,
        before: Option<&Tenant>,
    ) -> Result<RefusedFlows, SettingsError> {
        let chain = tenant.file.chain.clone();
        let earlier = match before.filter(|it| it.revision != tenant.revision) {
            Some(before) => Some(before.file.chain.clone()),
            // The command was repeated with the flag.
            None => {
                let history = self.tenant_history(&tenant.file.name).await?;
                let file = history.iter().nth_back(1).map(|it| TenantFile::parse(&it.document));
                file.and_then(Result::ok).map(|mut file| {
                    file.supply(&tenant.record.files);
                    file.chain
                })
            }
        };
        let report = self.within(tenant).end_refused_flows(chain, || earlier).await?;
        Ok(RefusedFlows { ended: report.flows, silent_shards: report.no_answer })
    }

    async fn end_denied_flows(
        &self,
        document: &SettingsDocument,
        before: &Settings,
    ) -> Result<EndReport, SettingsError> {
        let earlier = before.versions.iter().rfind(|it| it.document != document.text);
        self.end_refused_flows(document.chain()?, || chain_of(&earlier?.document).ok()).await
    }

    /// `earlier` returns the chain of the last other version, if the cluster still has it.
    pub(super) async fn end_refused_flows(
        &self,
        chain: ChainConfig,
        earlier: impl FnOnce() -> Option<ChainConfig>,
    ) -> Result<EndReport, SettingsError> {
        let without_rule = if !chain.function_names().contains(&"firewall") {
            WithoutRule::None
        } else if chain.admits_flows_without_a_rule() {
            let rules = OptionFuture::from(earlier().map(|it| self.rules_of(it))).await;
            rules.and_then(Result::ok).map_or(WithoutRule::None, WithoutRule::AllowedBy)
        } else {
            WithoutRule::All
        };
        let rules = NewRules { rules: self.rules_of(chain).await?, without_rule };
        Ok(self.end_flows(FlowSelection::Refused(Box::new(rules))).await?)
    }

    async fn rules_of(&self, mut chain: ChainConfig) -> Result<RuleSet, SettingsError> {
        self.fetch_all(&mut chain).await?;
        Ok(blocking(move || chain.rule_set()).await.map_err(DocumentError::from)?)
    }

    /// Does [`SettingsDocument::warnings`] with the cluster's files, and adds skipped signatures.
    async fn warnings_of(
        &self,
        document: &SettingsDocument,
        signatures: Option<&Signatures>,
    ) -> Vec<String> {
        let mut warnings = signatures.map(Signatures::warnings).unwrap_or_default();
        if let Ok(mut chain) = document.chain()
            && self.fetch_all(&mut chain).await.is_ok()
        {
            warnings.extend(self.unknown_uplinks(&chain).await);
            warnings.extend(blocking(move || warnings::of_chain(&chain)).await);
        }
        warnings
    }

    /// Warns of the uplinks that no node has an attachment for.
    async fn unknown_uplinks(&self, chain: &ChainConfig) -> Vec<String> {
        if chain.uplinks.is_empty() {
            return Vec::new();
        }
        let Ok(report) = self.neighbours(None, 1).await else { return Vec::new() };
        let is_known =
            |name: &String| report.attachments.iter().any(|it| it.attachment.name == *name);
        let unknown = chain.uplinks.iter().map(|it| &it.attachment).filter(|it| !is_known(it));
        let words = |name| {
            format!("no node has the attachment {name:?} of an uplink: see `nearstate neighbours`")
        };
        unknown.map(words).collect()
    }
}

/// Adds the numbers of the signatures to the effects of a change of `ips`.
fn with_rules(mut effects: Vec<String>, signatures: Option<&Signatures>) -> Vec<String> {
    if let Some(at) = effects.iter().position(|line| line.starts_with("ips:")) {
        effects.splice(at + 1..at + 1, signatures.map(Signatures::to_string));
    }
    effects
}

fn position_of(settings: &Settings, version: u64) -> Result<usize, SettingsError> {
    settings.position_of(version).ok_or(SettingsError::NoVersion(version))
}

fn newest_document(settings: &Settings) -> &str {
    settings.newest().map_or("", |newest| &newest.document)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_after_the_change_is_a_warning_only_on_request() {
        let late = || Err::<InForce, _>(SettingsError::NotInForce { version: 2, nodes: vec![] });
        let mut options = ApplyOptions::default();
        let mut warnings = Vec::new();
        assert!(options.tolerate(late(), &mut warnings).is_err() && warnings.is_empty());
        options.warn_once_accepted = true;
        assert_eq!(options.tolerate(late(), &mut warnings).unwrap(), InForce::default());
        assert!(warnings[0].starts_with("version 2 is applied"), "{warnings:?}");
    }
}
