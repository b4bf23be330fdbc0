//! Keeps the newest settings of the cluster in files, for the cluster that follows it.
//!
//! A cluster in memory ends with its processes. The next one is formed with the `[chain]` of its
//! founder, and then takes the newest settings that a node has saved.
//!
//! - `saved` has the content of a file, and `succession` decides which settings count.
//! - `files` reads and writes the files, and keeps earlier ones.
//! - `exchange` gets the saved settings of other starting nodes for a founder.
//!
//! The edge: reads the node's configuration file again.

pub(crate) mod exchange;
mod files;
pub(crate) mod saved;
pub(crate) mod succession;

use super::before_join::BeforeJoinServer;
use super::previous_process::PreviousLife;
use super::seed_addresses::SeedAddresses;
use crate::config::node::NodeConfig;
use crate::config::variables;
use files::SettingsFiles;
use nearstate_placement::system::settings::Settings;
use nearstate_store::server::client::Wanted;
use saved::{Fingerprint, SavedSettings};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;
use succession::{FounderChain, Offer};

/// The saved settings of a node.
pub(crate) struct LastSettings {
    files: Mutex<SettingsFiles>,
    /// What the node had saved before this process started.
    at_start: Option<SavedSettings>,
    /// The `[chain]` with which this process started, if it has one.
    chain: Option<Fingerprint>,
    /// The node's configuration file.
    configuration: Option<PathBuf>,
}

impl LastSettings {
    /// Reads the settings that the node has saved.
    pub(crate) fn open(config: &NodeConfig, previous: &PreviousLife) -> Self {
        let files = SettingsFiles::open(&previous.earlier.file);
        Self {
            at_start: files.newest().cloned(),
            files: Mutex::new(files),
            chain: Fingerprint::of(&config.chain),
            configuration: config.file.clone(),
        }
    }

    fn files(&self) -> MutexGuard<'_, SettingsFiles> {
        // Each file is replaced in one step.
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns what the node had saved before this process started.
    pub(crate) const fn at_start(&self) -> Option<&SavedSettings> {
        self.at_start.as_ref()
    }

    /// Returns the newest saved settings of a founder and of the other starting nodes. Returns
    /// `None` for a node that forms no cluster, or restores a backup.
    pub(crate) async fn find_newest(
        &self,
        config: &NodeConfig,
        cluster: &Wanted,
        previous: &PreviousLife,
        server: &BeforeJoinServer,
    ) -> Option<Offer> {
        if previous.replaces.is_none() || config.restore.is_some() {
            return None;
        }
        let own = server.address;
        let seeds = SeedAddresses::of(config, own).look_up().await.addresses();
        let known = previous.earlier.others().map(|other| other.address).chain(server.callers());
        let others = seeds.into_iter().chain(known).filter(|at| *at != own).collect();
        let (theirs, clients): (_, Vec<_>) =
            exchange::ask_all(cluster, others).await.into_iter().unzip();
        let modified_ms = self.configuration.as_deref().and_then(modified_ms);
        let chain = FounderChain { fingerprint: self.chain?, modified_ms };
        let mut offer = Offer::of_founder(chain, self.at_start(), theirs)?;
        offer.files = exchange::files_of(&offer.saved.document, server.shelf(), &clients).await;
        Some(offer)
    }

    /// Saves the settings in force of the cluster with this lineage, unless the file has them or
    /// newer ones. Waits for the disk.
    ///
    /// # Errors
    /// Names the file that cannot be written.
    pub(crate) fn save(&self, settings: &Settings, lineage: u64) -> Result<(), String> {
        let mut files = self.files();
        let Some(next) = succession::to_save(settings, lineage, files.newest()) else {
            return Ok(());
        };
        let next =
            SavedSettings { configured: next.configured.or_else(|| self.configured()), ..next };
        files.save(next).map_err(|error| format!("{}: {error}", files.path().display()))
    }

    /// Writes settings to a file that later versions do not replace, and returns its path.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn keep(&self, saved: &SavedSettings) -> io::Result<PathBuf> {
        self.files().keep(saved.encode().as_bytes())
    }

    /// Returns the `[chain]` that the configuration has now. An edit before a change of the
    /// settings is older than that change, also if the node has not restarted in between.
    fn configured(&self) -> Option<Fingerprint> {
        let read = || {
            // A pipe cannot be read again.
            let path = self.configuration.as_ref().filter(|path| path.is_file())?;
            let text = std::fs::read_to_string(path).ok()?;
            NodeConfig::parse(&variables::from_environment(&text).ok()?).ok()
        };
        read().map_or(self.chain, |config| Fingerprint::of(&config.chain))
    }
}

/// Returns when a file was last written, in milliseconds since 1970.
fn modified_ms(path: &Path) -> Option<u64> {
    let modified = std::fs::metadata(path).ok()?.modified().ok()?;
    Some(modified.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
}
