//! Collects the settings of clusters from all replicas of the system shard, and checks them.
//!
//! S2: a version has the same document in all replicas, and neither the level nor the version of a
//! replica falls.

use crate::evidence::Violation;
use crate::log;
use crate::traffic::packet_settings::Documents;
use nearstate_placement::system::settings::Settings;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[derive(Default)]
struct Known {
    /// The level and the documents of each cluster, by the cluster's number.
    clusters: BTreeMap<u8, (u32, Documents)>,
    /// The last level and version of each process.
    last: BTreeMap<u64, (u32, u64)>,
    broken: Vec<Violation>,
}

/// The collected settings; see the module documentation. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct SettingsLog(Arc<Mutex<Known>>);

impl SettingsLog {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the settings that a process has just applied.
    pub(crate) fn note(&self, life: u64, settings: &Settings) {
        let Known { clusters, last, broken } = &mut *self.known();
        let member = log::member();
        let mark = settings.mark();
        let mut broke = |text| broken.push(Violation { property: "S2", text });
        let before = last.insert(life, mark).unwrap_or_default();
        if before > mark {
            let words = |(level, number)| format!("version {number} at level {level}");
            broke(format!("{member} went to {} after {}", words(mark), words(before)));
        }
        let (level, documents) = clusters.entry(member.cluster).or_default();
        if settings.level > *level {
            *level = settings.level;
            log::note(format!("the level is {level}"));
        }
        for version in &settings.versions {
            let known = documents.entry(version.number).or_insert_with(|| {
                log::note(format!("settings {}", version.number));
                version.document.as_str().into()
            });
            if **known != *version.document {
                broke(format!("{member} has another version {}", version.number));
            }
        }
    }

    /// Returns the level of a cluster.
    pub(crate) fn level(&self, cluster: u8) -> u32 {
        self.known().clusters.get(&cluster).map_or(0, |(level, _)| *level)
    }

    /// Returns the documents of a cluster.
    pub(crate) fn documents(&self, cluster: u8) -> Documents {
        self.known()
            .clusters
            .get(&cluster)
            .map(|(_, documents)| documents.clone())
            .unwrap_or_default()
    }

    /// Returns how often operators have changed settings.
    pub(crate) fn changes(&self) -> u64 {
        let known = self.known();
        let versions = known.clusters.values().map(|(_, documents)| documents.len() as u64);
        versions.map(|count| count.saturating_sub(1)).sum()
    }

    /// Takes the violations of S2.
    pub(crate) fn take_violations(&self) -> Vec<Violation> {
        core::mem::take(&mut self.known().broken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::system::settings::SettingsVersion;

    #[test]
    fn another_document_and_an_older_version_are_found() {
        let settings = |documents: &[&str]| {
            let version = |(number, document): (u64, &&str)| SettingsVersion {
                number,
                document: (*document).to_owned(),
                ..SettingsVersion::default()
            };
            let versions = (1..).zip(documents).map(version).collect();
            Settings { level: 1, versions, ..Settings::default() }
        };
        let log = SettingsLog::default();
        log.note(1, &settings(&["a", "b"]));
        log.note(2, &settings(&["a"]));
        log.note(2, &settings(&["a", "b"]));
        assert_eq!((log.take_violations(), log.changes()), (vec![], 1));
        log.note(2, &settings(&["a"]));
        log.note(3, &settings(&["a", "c"]));
        let found = log.take_violations();
        assert_eq!(found.iter().map(|found| found.property).collect::<Vec<_>>(), ["S2", "S2"]);
        crate::log::take();
    }
}
