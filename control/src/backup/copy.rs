//! Writes the states of all shards to a writer, and checks that they fit together.

use super::fetch::ShardState;
use super::{BackupError, BackupReport};
use crate::blocking::blocking;
use crate::client::ClusterClient;
use crate::numbers;
use crate::store::requests::flow_shards;
use nearstate_nf_node::config::address_plan::AddressPlan;
use nearstate_nf_node::config::cluster_document::ClusterDocument;
use nearstate_nf_node::config::files::{FileContent, digests_in};
use nearstate_placement::Map;
use nearstate_placement::messages::backup_file::{BackupFacts, BackupWriter, ShardFacts};
use nearstate_placement::system::SystemMachine;
use nearstate_placement::system::settings::Settings;
use nearstate_store::ShardId;
use nearstate_store::flow::first_state::CopyFacts;
use serde::Serialize;
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long a backup waits for moves of slots before it begins.
const MOVES_TIMEOUT: Duration = Duration::from_secs(60);

/// Tells that a backup begins to copy a flow shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BackupProgress {
    /// The shard.
    #[serde(serialize_with = "numbers::shard")]
    pub shard: ShardId,
    /// Number of the flow shards that are written.
    pub done: usize,
    /// Number of all flow shards.
    pub total: usize,
}

/// A backup that is being written. Its methods block.
struct Unfinished {
    writer: BackupWriter<Box<dyn Write + Send>>,
    /// The slots in the written states, each with its shard.
    slots: Vec<(u16, u16)>,
}

impl Unfinished {
    fn add(mut self, shard: ShardId, state: ShardState) -> Result<Self, BackupError> {
        let ShardState { owner, copied, bytes } = state;
        let CopyFacts { slots, entries, .. } =
            CopyFacts::read(&bytes).map_err(|source| BackupError::State { node: owner, source })?;
        let slots: Vec<u16> = slots.iter().map(|slot| slot.0).collect();
        self.slots.extend(slots.iter().map(|slot| (*slot, shard.0)));
        let log_index = copied.log_index;
        let facts = ShardFacts { shard: shard.0, log_index, entries, slots, ..Default::default() };
        self.writer.add(facts, &bytes).map_err(BackupError::Write)?;
        Ok(self)
    }

    /// Completes the backup with what the state of the system shard says about the cluster.
    fn finish(
        mut self,
        system: ShardState,
        files: &[FileContent],
        cluster: String,
        began: SystemTime,
    ) -> Result<BackupReport, BackupError> {
        let unreadable = |source| BackupError::State { node: system.owner.clone(), source };
        let (map, settings) = SystemMachine::read_snapshot(&system.bytes).map_err(unreadable)?;
        let records = SystemMachine::read_records(&system.bytes).map_err(unreadable)?;
        let pages = SystemMachine::read_pages(&system.bytes).map_err(unreadable)?;
        // Each slot belongs to one shard of the map, so none is missing or there twice.
        self.slots.sort_unstable();
        if !map.moves.is_empty() || !self.slots.into_iter().eq((0..).zip(map.slot_to_shard)) {
            return Err(BackupError::SlotsMove);
        }
        let facts = BackupFacts {
            cluster,
            lineage: map.lineage,
            time_ms: began.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64,
            slots: map.slots,
            first_values: system.copied.first_values,
            settings,
            shards: Vec::new(),
        };
        let texts: Vec<&str> = files.iter().map(FileContent::text).collect();
        let finished = self.writer.finish_with_pages(facts, &records, &texts, &pages);
        let (_, facts) = finished.map_err(BackupError::Write)?;
        Ok(BackupReport::new(&facts))
    }
}

/// Whether a port may have left a shard after its copy, rested, and got a holder in a later copy.
fn may_hold_port_twice(before: &AddressPlan, after: &Settings, took: Duration) -> bool {
    let rest_s = || {
        let chain = ClusterDocument::parse(&after.newest()?.document).ok()?.chain;
        let of_nat = chain.nat.map(|it| it.port_hold_down_s);
        of_nat.into_iter().chain(chain.nat64.map(|it| it.port_hold_down_s)).min()
    };
    AddressPlan::from_text(&after.address_plan).is_ok_and(|now| now.version != before.version)
        && rest_s().is_some_and(|rest_s| took >= Duration::from_secs(rest_s.into()))
}

impl ClusterClient {
    /// Writes a backup to `to`, which may block: the writes run on the runtime's blocking threads.
    /// After an error the backup lacks its end, and readers refuse it.
    ///
    /// # Errors
    /// If a shard has no majority, or no owner for 30 s, if slots do not stop moving, or the
    /// writer fails.
    pub async fn backup(
        &self,
        to: Box<dyn Write + Send>,
        on_progress: &mut (dyn FnMut(BackupProgress) + Send),
    ) -> Result<BackupReport, BackupError> {
        let shards = flow_shards(&self.map_without_moves().await?);
        let began = SystemTime::now();
        let waiting = self.begin_waiting();
        let plan = self.address_plan().await;
        let writer = blocking(|| BackupWriter::begin(to)).await.map_err(BackupError::Write)?;
        let mut backup = Unfinished { writer, slots: Vec::new() };
        let total = shards.len();
        for (done, owned) in shards.into_iter().enumerate() {
            let shard = owned.shard;
            on_progress(BackupProgress { shard, done, total });
            let state = self.shard_state(shard).await?;
            backup = blocking(move || backup.add(shard, state)).await?;
        }
        // Flows refer to versions of the settings. So the settings are copied last.
        let system = self.shard_state(ShardId::SYSTEM).await?;
        let (_, settings) = SystemMachine::read_snapshot(&system.bytes)
            .map_err(|source| BackupError::State { node: system.owner.clone(), source })?;
        if may_hold_port_twice(&plan.unwrap_or_default(), &settings, waiting.elapsed()) {
            return Err(BackupError::PortsPass);
        }
        let mut files = Vec::new();
        for digest in digests_in(settings.newest().map_or("", |newest| &newest.document)) {
            files.push(self.fetch_file(digest).await?);
        }
        let cluster = self.target().cluster.clone();
        blocking(move || backup.finish(system, &files, cluster, began)).await
    }

    /// Waits for the end of all moves. A slot that moves could be in two copies, or in none.
    async fn map_without_moves(&self) -> Result<Map, BackupError> {
        let waiting = self.begin_waiting();
        let mut map = self.map().await?;
        while !map.moves.is_empty() {
            if waiting.elapsed() > MOVES_TIMEOUT {
                return Err(BackupError::SlotsMove);
            }
            self.check_majority(&waiting, |_| true).await?;
            map = self.map_after(map.epoch).await?.unwrap_or(map);
        }
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_placement::system::settings::SettingsVersion;

    #[test]
    fn only_a_backup_that_outlasts_the_rest_of_passing_ports_is_refused() {
        let document = "[chain]\nfunctions = ['nat']\nnat.addresses = ['192.0.2.1']\n\
                        nat.port_hold_down_s = 30";
        let version = SettingsVersion { document: document.into(), ..SettingsVersion::default() };
        let after = Settings { versions: vec![version], ..Settings::default() };
        let refuses = |version, took_s| {
            let before = AddressPlan { version, ..AddressPlan::default() };
            may_hold_port_twice(&before, &after, Duration::from_secs(took_s))
        };
        assert_eq!([refuses(0, 99), refuses(1, 29), refuses(1, 30)], [false, false, true]);
    }
}
