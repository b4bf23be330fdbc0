//! Opens the files of a store's shards, and starts their replicas and tasks.

#![expect(clippy::disallowed_methods, reason = "starts the tasks of the shards")]

use super::driver::{ShardSetup, StartError, StoreConfig};
use super::shard_threads::ShardThreads;
use crate::disk::{Counts, DiskLog, Opened};
use crate::net::transport::Transport;
use crate::raft::{Replica, ReplicaSetup};
use crate::shard::{Shard, ShardParts};
use crate::types::ShardId;
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// How a store starts. A [`StoreConfig`] converts into a start on the caller's thread.
#[derive(Clone, Debug)]
pub struct StoreStart {
    /// The settings of the store.
    pub config: StoreConfig,
    /// Number of threads for the shards, including the caller's. Each shard stays on one of them.
    pub(super) threads: usize,
    pub(super) on_probation: bool,
    pub(super) grants_replica_leases: bool,
}

impl StoreStart {
    /// Sets whether the store grants replica leases. The simulator's nodes of old releases do not.
    #[doc(hidden)]
    #[must_use]
    pub fn granting_replica_leases(self, grants_replica_leases: bool) -> Self {
        Self { grants_replica_leases, ..self }
    }
}

impl From<StoreConfig> for StoreStart {
    fn from(config: StoreConfig) -> Self {
        config.on_threads(1)
    }
}

pub(super) type OpenedShard = (ShardSetup, Option<Opened>);

/// Opens the files of all shards before any of them takes part in its group. Then waits until
/// earlier promises have ended.
pub(super) async fn open_all(
    config: &StoreConfig,
    shards: Vec<ShardSetup>,
    counts: &Counts,
) -> Result<Vec<OpenedShard>, StartError> {
    let mut opened = Vec::with_capacity(shards.len());
    for setup in shards {
        match config.open(setup.id, counts) {
            Ok(files) => opened.push((setup, files)),
            Err(error) => {
                close_all(logs_of(&opened)).await;
                return Err(error);
            }
        }
    }
    let old = |(_, files): &OpenedShard| files.as_ref().is_some_and(|f| !f.recovered.fresh);
    if opened.iter().any(old) {
        tokio::time::sleep(Duration::from_millis(config.timing.election_max_ms)).await;
    }
    Ok(opened)
}

fn logs_of(opened: &[OpenedShard]) -> Vec<DiskLog> {
    opened.iter().filter_map(|(_, files)| Some(files.as_ref()?.log.clone())).collect()
}

async fn close_all(logs: Vec<DiskLog>) {
    for log in logs {
        log.close().await;
    }
}

/// Starts each shard on its thread. Returns also the tasks of all shards.
pub(super) async fn start_shards(
    how: &StoreStart,
    opened: Vec<OpenedShard>,
    transport: &Arc<Transport>,
    threads: &ShardThreads,
) -> Result<(BTreeMap<ShardId, Arc<Shard>>, Vec<JoinHandle<()>>), StartError> {
    let logs = logs_of(&opened);
    let mut started = BTreeMap::<ShardId, Arc<Shard>>::new();
    let mut tasks = Vec::new();
    for opened in opened {
        let id = opened.0.id;
        // The tasks of a shard run where it is started.
        let start = start_shard(how.clone(), opened, transport.clone());
        let result = match threads.of(id) {
            None => start.await,
            Some(thread) => thread.spawn(start).await.unwrap_or_else(|error| {
                Err(StartError::Group { shard: id, reason: error.to_string() })
            }),
        };
        match result {
            Ok((shard, own_tasks)) => {
                started.insert(id, shard);
                tasks.extend(own_tasks);
            }
            Err(error) => {
                for shard in started.values() {
                    shard.replica.stop().await;
                }
                close_all(logs).await;
                return Err(error);
            }
        }
    }
    Ok((started, tasks))
}

async fn start_shard(
    StoreStart { config, on_probation, .. }: StoreStart,
    (setup, files): OpenedShard,
    transport: Arc<Transport>,
) -> Result<(Arc<Shard>, [JoinHandle<()>; 4]), StartError> {
    let ShardSetup { id, machine, check, reads, region, lease, generation } = setup;
    let StoreConfig { node, timing, compaction, nonce, .. } = config;
    let seed = nonce.rotate_left(id.0.into());
    let moves = machine.moves();
    let setup = ReplicaSetup { shard: id, node, timing, seed, compaction, machine, check, files };
    let replica = Replica::start(setup, transport.clone())
        .await
        .map_err(|reason| StartError::Group { shard: id, reason })?;
    let refusals = transport.refusals().clone();
    let parts = ShardParts { reads, region, lease, generation, moves, refusals };
    let (shard, asked) = Shard::new(id, node, replica, parts, timing);
    shard.set_probation(on_probation);
    let tasks = [
        tokio::spawn(shard.clone().watch_loop()),
        tokio::spawn(shard.clone().commit_loop(asked)),
        tokio::spawn(shard.clone().upkeep_loop()),
        tokio::spawn(shard.clone().failover_loop(transport)),
    ];
    Ok((shard, tasks))
}
