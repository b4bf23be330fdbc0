//! The newest settings that a client has read.

use nearstate_placement::system::settings::Settings;
use std::sync::{Arc, Mutex, PoisonError};

/// The newest settings that a client has read from one cluster.
#[derive(Debug, Default)]
pub(crate) struct SettingsCache(Mutex<Option<Cached>>);

#[derive(Debug)]
struct Cached {
    /// The numbers of versions begin again in each new cluster.
    lineage: u64,
    settings: Arc<Settings>,
}

impl SettingsCache {
    /// Returns the settings of the cluster with this lineage.
    pub(crate) fn get(&self, lineage: u64) -> Option<Arc<Settings>> {
        let cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cached.as_ref().filter(|it| it.lineage == lineage).map(|it| it.settings.clone())
    }

    /// Keeps settings. If they replace newer ones, the next read gets those again.
    pub(crate) fn set(&self, lineage: u64, settings: Arc<Settings>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Cached { lineage, settings });
    }
}
