//! Forms a cluster that starts with the state of a backup.
//!
//! The founder checks the whole backup before it forms anything. The new cluster may have other
//! nodes, other addresses and another number of shards. It continues with all versions of the
//! settings, because entries of flows refer to their numbers. The founder's `[chain]` is not used.
//!
//! **Invariant:** A cluster has all of the backup or is not formed. The founder saves its identity
//! after each shard has its state. If its process ends before that, the next start finds no
//! identity and sets the files aside. Test: `a_new_cluster_continues_with_the_flows_of_a_backup`.

use super::first_settings::with_first_chain;
use super::identify::{ClusterShape, Identity};
use super::last_settings::succession::mark_as_restored;
use super::previous_process::PreviousLife;
use crate::chain::Chain;
use crate::config::address_plan::AddressPlan;
use crate::config::files::FileContent;
use crate::config::node::{NodeConfig, Start};
use crate::config::shared_settings::SharedSettings;
use crate::service::state::error::{NodeError, RestoreError};
use crate::service::state::in_force::InForce;
use crate::service::state::replicas;
use nearstate_packet_path::mark_restored_stream;
use nearstate_placement::messages::backup_file::{BackupFileError, BackupReader};
use nearstate_placement::system::SystemMachine;
use nearstate_placement::system::pages::Pages;
use nearstate_placement::system::settings::Settings;
use nearstate_store::flow::first_state::FirstState;
use nearstate_store::host::clock::wall_ms;
use nearstate_store::server::driver::Store;
use nearstate_store::{PoolSpec, ShardId, SlotId};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

/// A backup that fits the configuration of this node.
pub(crate) struct Backup {
    path: PathBuf,
    file: BackupReader<File>,
    /// The files of its newest settings.
    files: Vec<FileContent>,
    /// Its tenants and their usage.
    pages: Pages,
    shape: ClusterShape,
    pools: Vec<PoolSpec>,
    /// The largest number of entries in a shard.
    capacity: u32,
    /// When the backup was opened, in milliseconds since 1970.
    opened_ms: u64,
}

/// Gives the configuration the backup's number of slots in place of the default, which depends on
/// `[chain]` and on the number of shards.
///
/// # Errors
/// If the backup cannot be read.
pub(crate) fn adopt_slots(config: &mut NodeConfig) -> Result<(), NodeError> {
    if let (Some(path), Start::Form { slots, shards, .. }) = (&config.restore, &mut config.start)
        && *slots == config.chain.suitable_slots(*shards)
    {
        let were = open_file(path)?.facts().slots;
        if were >= u32::from(*shards) {
            *slots = were;
        }
    }
    Ok(())
}

fn open_file(path: &Path) -> Result<BackupReader<File>, RestoreError> {
    let file = File::open(path).map_err(BackupFileError::from).and_then(BackupReader::open);
    file.map_err(|source| unusable(path, source))
}

/// Opens the backup that the configuration names, if any, and checks all of it.
///
/// # Errors
/// If the backup is damaged, or belongs to a cluster with other settings.
pub(crate) fn open(config: &NodeConfig) -> Result<Option<Backup>, NodeError> {
    let Some(path) = &config.restore else { return Ok(None) };
    let Start::Form { slots, shards, .. } = config.start else {
        return Err(RestoreError::Joins.into());
    };
    let mut file = open_file(path)?;
    let texts = file.files().map_err(|source| unusable(path, source))?;
    let files = texts.iter().map(|text| FileContent::new(text)).collect();
    let pages = file.pages().map_err(|source| unusable(path, source))?;
    let facts = file.facts();
    if facts.slots != slots {
        return Err(RestoreError::Slots { were: facts.slots, are: slots }.into());
    }
    let first = with_first_chain(config, &facts.settings)?;
    let theirs = SharedSettings::from_pairs(facts.first_values.clone().into_iter().collect());
    if let Some(keys) = SharedSettings::of(&first).of_flows().differences(&theirs) {
        return Err(RestoreError::Settings(keys).into());
    }
    if facts.settings.newest().is_some() {
        InForce::read(&facts.settings).map_err(NodeError::Settings)?;
    }
    let pools = Chain::new(&first.chain.with_empty_files(), slots)?.pools().to_vec();
    let shape = ClusterShape { slots, shards };
    let path = path.clone();
    let capacity = config.table_capacity;
    let mut backup =
        Backup { path, file, files, pages, shape, pools, capacity, opened_ms: wall_ms() };
    backup.check_shards()?;
    Ok(Some(backup))
}

/// Whether the new cluster gets its chain from the backup. Backups of level 0 have none.
pub(crate) fn has_chain(backup: Option<&Backup>) -> bool {
    backup.is_some_and(|backup| backup.file.facts().settings.first().is_some())
}

/// Returns the settings of the cluster that the node is about to form, join or return to.
pub(crate) fn settings_of(backup: Option<&Backup>, previous: &PreviousLife) -> Settings {
    backup.map_or_else(|| previous.settings.clone(), Backup::settings)
}

/// Returns the files of the settings that a starting node brings along.
pub(crate) fn files_of(backup: Option<&Backup>, config: &NodeConfig) -> Vec<FileContent> {
    backup.map_or_else(|| config.chain.file_contents(), |backup| backup.files.clone())
}

/// Forms the groups of the shards with their parts of the backup.
///
/// # Errors
/// If the backup cannot be read any more, or the store cannot take it.
pub(crate) async fn install(
    backup: Option<Backup>,
    store: &Store,
    identity: &Identity,
) -> Result<(), NodeError> {
    let Some(mut backup) = backup else { return Ok(()) };
    let settings = backup.settings();
    if settings.first().is_some() {
        identity.disk.iter().try_for_each(|disk| disk.save_cluster_settings(&settings))?;
        let records = backup.file.records().lasting();
        let pages = core::mem::take(&mut backup.pages);
        let state = SystemMachine::unformed_with_pages(settings, records, pages);
        form(store, ShardId::SYSTEM, state).await?;
    }
    for shard in (1..=backup.shape.shards).map(ShardId) {
        let read = tokio::task::spawn_blocking(move || {
            let state = backup.first_state(shard);
            (backup, state)
        });
        let (same, state) = read.await.expect("reading a backup does not panic");
        backup = same;
        form(store, shard, state?).await?;
    }
    let entries: u64 = backup.file.facts().shards.iter().map(|shard| shard.entries).sum();
    tracing::info!(entries, backup = %backup.path.display(), "starts with the state of a backup");
    Ok(())
}

async fn form(store: &Store, shard: ShardId, state: Vec<u8>) -> Result<(), RestoreError> {
    let formed = store.initialize_from(shard, state).await;
    formed.map_err(|reason| RestoreError::NotTaken { shard, reason })
}

impl Backup {
    /// Returns the settings of the new cluster. Its shards may have as many entries as this node
    /// has room for.
    fn settings(&self) -> Settings {
        let mut settings = self.file.facts().settings.clone();
        settings.table_capacity = self.capacity;
        mark_as_restored(&mut settings, self.opened_ms);
        // A plan that this release cannot read was refused when the backup was opened.
        if let Ok(plan) = AddressPlan::from_text(&settings.address_plan) {
            let plan = AddressPlan { formed_shards: 0, wanted_shards: 0, timing: None, ..plan };
            settings.address_plan = plan.replacing(&settings.address_plan).unwrap_or_default();
        }
        settings
    }

    /// Checks the state of each new shard. The error names the fullest one, so that the operator
    /// has to raise the capacity only once.
    fn check_shards(&mut self) -> Result<(), RestoreError> {
        let mut too_large = BTreeMap::new();
        for shard in (1..=self.shape.shards).map(ShardId) {
            match self.first_state(shard) {
                Ok(_) => {}
                Err(error @ RestoreError::TooLarge { entries, .. }) => {
                    too_large.insert(entries, error);
                }
                Err(error) => return Err(error),
            }
        }
        too_large.into_values().next_back().map_or(Ok(()), Err)
    }

    /// Collects the state of a new shard. A shard of the old cluster may have had other slots.
    fn first_state(&mut self, shard: ShardId) -> Result<Vec<u8>, RestoreError> {
        let slots = replicas::first_slots(self.shape, shard);
        let unusable_state = |path: &Path, source| {
            let path = path.to_owned();
            RestoreError::State { path, source }
        };
        let mut state = FirstState::new(slots.clone(), self.capacity, &self.pools, wall_ms())
            .amending(mark_restored_stream);
        for place in 0..self.file.facts().shards.len() {
            let theirs = &self.file.facts().shards[place].slots;
            if theirs.iter().any(|slot| slots.contains(SlotId(*slot))) {
                let copy = self.file.state(place).map_err(|source| unusable(&self.path, source))?;
                state.add(&copy).map_err(|source| unusable_state(&self.path, source))?;
            }
        }
        let entries = state.entries();
        let capacity = self.capacity;
        if entries > u64::from(capacity) {
            return Err(RestoreError::TooLarge { shard, entries, capacity });
        }
        state.finish().map_err(|source| unusable_state(&self.path, source))
    }
}

fn unusable(path: &Path, source: BackupFileError) -> RestoreError {
    RestoreError::File { path: path.to_owned(), source }
}
