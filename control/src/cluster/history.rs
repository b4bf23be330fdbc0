//! The versions of the settings that a cluster keeps: what each has changed, and where an undo
//! leads. Pure.

use super::document::version_line;
use super::settings::SettingsError;
use super::value_changes::{self, ValueChange};
use nearstate_nf_node::config::chain::ChainConfig;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::settings_change;
use nearstate_placement::system::settings::Settings;
use nearstate_placement::system::version_note::{Origin, VersionNote};
use serde::Serialize;
use utoipa::ToSchema;

/// The versions of the settings that a cluster keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SettingsHistory {
    /// The level of the cluster.
    pub level: u32,
    /// The first version, and up to 63 newer ones. The last one is in force.
    pub versions: Vec<SettingsReport>,
}

/// One version of the settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SettingsReport {
    /// Number of the version, from 1.
    pub version: u64,
    /// The number with which the version was applied. Its number rises when an external address has
    /// closed or a port forward has got its port, and all its numbers name it.
    pub applied_as: u64,
    /// When the cluster got the version, in seconds since 1970, or 0 if that is unknown.
    pub applied_s: u64,
    /// The operator's note.
    pub note: String,
    /// Where the document came from, unless it is the founder's or an operator's.
    pub source: Option<VersionSource>,
    /// The version that an undo or a revert restored.
    pub restored: Option<u64>,
    /// The values that differ from those of the kept version before.
    pub changes: Vec<ValueChange>,
    /// What these changes mean for packets, one line for each effect.
    pub effects: Vec<String>,
    /// The document.
    pub document: String,
    /// Whether this is the version in force.
    #[serde(skip)]
    pub is_in_force: bool,
}

/// Where the document of a version came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum VersionSource {
    /// An undo restored an earlier version.
    Undo,
    /// A revert restored an earlier version.
    Revert,
    /// A node of an earlier cluster had saved the document.
    Saved,
    /// The founder's `[chain]` stayed, because it was edited after nodes had saved other settings.
    EditedFile,
}

impl SettingsHistory {
    pub(super) fn of(settings: &Settings) -> Self {
        let kept = KeptVersions::new(settings);
        let versions = (0..settings.versions.len()).map(|at| kept.report(at)).collect();
        Self { level: settings.level, versions }
    }
}

impl SettingsReport {
    /// The document with a first line about its version, for an operator to edit.
    #[must_use]
    pub fn to_editable(&self) -> String {
        let version = self.version;
        let document = ClusterDocument::clean(&self.document);
        if self.is_in_force {
            format!("{}\n{document}", version_line(version, &document))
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

/// Reads the kept versions by their positions.
pub(super) struct KeptVersions<'a> {
    settings: &'a Settings,
    /// The chain with which the cluster was formed, if this release can read it.
    first: Option<ChainConfig>,
}

impl<'a> KeptVersions<'a> {
    pub(super) fn new(settings: &'a Settings) -> Self {
        let first = settings.first().and_then(|it| ClusterDocument::parse(&it.document).ok());
        Self { settings, first: first.map(|first| first.chain) }
    }

    fn chain(&self, position: usize) -> Option<ChainConfig> {
        let document = &self.settings.versions[position].document;
        ClusterDocument::parse_after(document, self.first.as_ref()?).ok()
    }

    /// Whether two versions have the same values. Comments and layout do not count.
    fn are_alike(&self, one: usize, other: usize) -> bool {
        let versions = &self.settings.versions;
        versions[one].document == versions[other].document
            || self.chain(one).is_some_and(|chain| Some(chain) == self.chain(other))
    }

    pub(super) fn report(&self, position: usize) -> SettingsReport {
        let version = &self.settings.versions[position];
        let note = VersionNote::parse(&version.note);
        let (source, restored) = match note.origin {
            Some(Origin::Undo(number)) => (Some(VersionSource::Undo), Some(number)),
            Some(Origin::Revert(number)) => (Some(VersionSource::Revert), Some(number)),
            Some(Origin::Saved(_)) => (Some(VersionSource::Saved), None),
            Some(Origin::EditedSince(_)) => (Some(VersionSource::EditedFile), None),
            _ => (None, None),
        };
        let compared = position.checked_sub(1).and_then(|before| {
            let (old, new) = self.chain(before).zip(self.chain(position))?;
            let effects = settings_change::effects(&old, &new).unwrap_or_default();
            Some((value_changes::between(&old, &new), effects))
        });
        let (changes, effects) = compared.unwrap_or_default();
        SettingsReport {
            version: version.number,
            applied_as: self.settings.applied_as(position),
            applied_s: version.applied_s,
            note: note.text,
            source,
            restored,
            changes,
            effects,
            document: version.document.clone(),
            is_in_force: version.number == self.settings.number(),
        }
    }

    /// Returns the position of the version before the last change that is not undone yet.
    pub(super) fn undo_target(&self) -> Result<usize, SettingsError> {
        let Settings { versions, .. } = self.settings;
        let mut position = versions.len().saturating_sub(1);
        while position > 0 {
            let origin = VersionNote::parse(&versions[position].note).origin;
            if let Some(Origin::Undo(restored)) = origin {
                let earlier = self.settings.position_of(restored).filter(|at| *at < position);
                position = earlier.ok_or(SettingsError::UndoNotKept)?;
                continue;
            }
            let before = position - 1;
            if self.settings.applied_as(position) != versions[before].number + 1 {
                return Err(SettingsError::UndoNotKept);
            }
            if !self.are_alike(before, position) {
                // Saved settings stand for all changes in earlier clusters, not for the last one.
                if matches!(origin, Some(Origin::Saved(_))) {
                    return Err(SettingsError::UndoOfSaved);
                }
                return Ok(self.settings.position_of_change(before));
            }
            position = before;
        }
        Err(SettingsError::NothingToUndo)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::Map;
    use nearstate_placement::system::settings::{LEVEL, SettingsCommand, VERSIONS_KEPT_MAX};

    fn document(udp_s: usize) -> String {
        format!("[chain]\nfunctions = [\"firewall\"]\n[chain.timeouts]\nudp_s = {udp_s}\n")
    }

    fn run(settings: &mut Settings, command: SettingsCommand) {
        settings.execute(command, &mut Map::unformed()).unwrap();
    }

    fn founded() -> Settings {
        let mut settings = Settings { level: LEVEL, ..Settings::default() };
        let document = document(300);
        run(&mut settings, SettingsCommand::Found { document, formed_s: 1, table_capacity: 1 });
        settings
    }

    fn apply(settings: &mut Settings, document: String, origin: Option<Origin>) {
        let after = settings.number();
        let note = VersionNote::new("why", origin).encode();
        let address_plan = String::new();
        run(settings, SettingsCommand::Apply { after, applied_s: 2, note, document, address_plan });
    }

    /// Undoes a change, and returns the restored version.
    fn undo(settings: &mut Settings) -> Result<u64, SettingsError> {
        let position = KeptVersions::new(settings).undo_target()?;
        let number = settings.applied_as(position);
        apply(settings, settings.versions[position].document.clone(), Some(Origin::Undo(number)));
        Ok(number)
    }

    #[test]
    fn each_undo_goes_one_change_further_back() {
        let mut settings = founded();
        // Versions 3 and 6 change no setting, and version 4 gets the number 5.
        for text in [document(400), document(400), document(500)] {
            apply(&mut settings, text, None);
        }
        run(&mut settings, SettingsCommand::PlanAddresses { after: 4, address_plan: "p".into() });
        apply(&mut settings, format!("# why\n{}", document(500)), None);
        assert_eq!(undo(&mut settings).unwrap(), 2);
        apply(&mut settings, document(500), Some(Origin::Revert(4)));
        assert_eq!(undo(&mut settings).unwrap(), 7, "a revert is a change like any other");
        assert_eq!(undo(&mut settings).unwrap(), 1);
        assert!(matches!(undo(&mut settings), Err(SettingsError::NothingToUndo)));

        let history = SettingsHistory::of(&settings).versions;
        assert_eq!((history[3].applied_as, history[3].version), (4, 5));
        assert!(history[2].changes.is_empty() && history[4].changes.is_empty());
        let undone = &history[5];
        assert_eq!((undone.source, undone.restored), (Some(VersionSource::Undo), Some(2)));
        assert_eq!((&*undone.note, &*undone.changes[0].key), ("why", "chain.timeouts.udp_s"));
    }

    #[test]
    fn an_undo_does_not_jump_over_forgotten_versions() {
        let mut settings = founded();
        for udp_s in 400..400 + VERSIONS_KEPT_MAX {
            apply(&mut settings, document(udp_s), None);
        }
        let error = core::iter::repeat_with(|| undo(&mut settings)).find_map(Result::err);
        assert!(matches!(error, Some(SettingsError::UndoNotKept)), "{error:?}");
        assert_ne!(settings.newest().unwrap().document, document(300));
    }
}
