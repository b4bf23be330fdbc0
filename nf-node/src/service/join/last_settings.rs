//! Keeps the newest settings of the cluster in a file that an operator can apply again.
//!
//! A cluster in memory ends with its processes. The next one is formed with the `[chain]` of a
//! node's configuration, which may be older than the last `nearstate config apply`. The edge:
//! reads and writes the file.

use super::durable_files::{read, replace};
use super::last_known_file::StateFile;
use crate::config::chain::ChainConfig;
use crate::config::cluster_document::ClusterDocument;
use nearstate_placement::system::settings::{DOCUMENT_BYTES_MAX, Settings};
use std::path::PathBuf;

/// Room for the first line of the file.
const HEADER_BYTES_MAX: usize = 128;

impl StateFile {
    fn settings_name(&self) -> String {
        format!("{}.settings.toml", self.name.trim_end_matches(".last-known"))
    }

    /// Saves the newest version of the settings, unless it is the one that a node's configuration
    /// has.
    pub(crate) fn save_document(&self, settings: &Settings) {
        let Some(newest) = settings.newest().filter(|newest| newest.number > 1) else { return };
        let text = format!("# version {} of the settings\n{}", newest.number, newest.document);
        if let Err(error) = replace(&self.directory, &self.settings_name(), text.as_bytes()) {
            let path = self.directory.join(self.settings_name());
            tracing::warn!(path = %path.display(), %error, "cannot save the cluster's settings");
        }
    }

    /// Returns the path of the saved settings if they differ from those of a new cluster.
    fn other_settings(&self, formed_with: &ChainConfig) -> Option<PathBuf> {
        let limit = (DOCUMENT_BYTES_MAX + HEADER_BYTES_MAX) as u64;
        let saved = read(&self.directory, &self.settings_name(), limit).ok()?;
        let saved = ClusterDocument::parse_after(str::from_utf8(&saved).ok()?, formed_with).ok()?;
        (saved != *formed_with).then(|| self.directory.join(self.settings_name()))
    }

    /// Logs a warning if the cluster that ended had other settings than the one that this node has
    /// formed.
    pub(crate) fn warn_of_other_settings(&self, formed_with: &ChainConfig) {
        if let Some(path) = self.other_settings(formed_with) {
            let path = path.display();
            tracing::warn!(
                "the new cluster has the `[chain]` of this node's configuration, and the one \
                 before had other settings: `nearstate config apply {path}` applies them again"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::system::settings::SettingsVersion;

    const FIRST: &str = "[chain]\nfunctions = [\"firewall\"]\n[chain.firewall]\nrules = []\n";

    fn settings(documents: &[&str]) -> Settings {
        let version = |(at, document): (usize, &&str)| SettingsVersion {
            number: at as u64 + 1,
            document: (*document).to_owned(),
            ..SettingsVersion::default()
        };
        let versions = documents.iter().enumerate().map(version).collect();
        Settings { versions, ..Settings::default() }
    }

    #[test]
    fn a_new_cluster_tells_of_the_settings_that_the_one_before_had() {
        let directory = tempfile::tempdir().unwrap();
        let file = StateFile::at(directory.path(), "c.n1.last-known");
        let first = ClusterDocument::parse(FIRST).unwrap().chain;
        file.save_document(&settings(&[FIRST]));
        assert_eq!(file.other_settings(&first), None);
        let changed = FIRST.replace("[]", "[\"deny in any\"]");
        file.save_document(&settings(&[FIRST, &changed]));
        let path = directory.path().join("c.n1.settings.toml");
        assert_eq!(file.other_settings(&first), Some(path));
        file.save_document(&settings(&[FIRST, &changed, FIRST]));
        assert_eq!(file.other_settings(&first), None);
    }
}
