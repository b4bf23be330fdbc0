//! Takes the changes of a node's replicas once a second, and passes them to the writing thread. It
//! runs beside the store, and never waits for that thread: a feed keeps the changes meanwhile.

#![expect(clippy::disallowed_methods, reason = "keeps the pace of the rounds")]

use super::book::{RoundFacts, ShardRound};
use super::holdings::Tenants;
use super::line::Utc;
use super::status::RecordsStatus;
use super::writer::{self, Round};
use crate::chain::Chain;
use crate::config::nat_records::NatRecordsConfig;
use crate::config::tenant::DEFAULT_TENANT;
use crate::nf::state_key::KeyKind;
use core::time::Duration;
use nearstate_store::ShardId;
use nearstate_store::consensus::Role;
use nearstate_store::flow::holdings::HoldingFeed;
use nearstate_store::host::clock::{boot_now, wall_ms};
use nearstate_store::server::driver::Store;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::{io, thread};
use tokio::sync::mpsc;

/// The time between two marks.
pub(crate) const ROUND: Duration = Duration::from_secs(1);
/// Largest difference between two clocks that agree.
const CLOCKS_DIFFER_MS: u64 = 500;
/// How often, and after which pause, a follower looks whether it has caught up.
const CATCH_UP_LOOKS: u32 = 20;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);
/// Rounds that may wait for the writing thread.
const ROUNDS_WAITING_MAX: usize = 4;
/// How long a node that ends waits for its last lines.
const END_TIMEOUT: Duration = Duration::from_secs(3);

/// How far the shards of one node have come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) wall_ms: u64,
    /// The applied index of each shard for which the node holds the lease.
    pub(crate) owned: BTreeMap<u16, u64>,
    /// The digest of the static mappings, from the owner of the system shard.
    pub(crate) statics: Option<u64>,
    /// The number of shards in the node's map, with the system shard.
    pub(crate) shard_count: u16,
    /// Whether the node's records have begun so lately that they cannot continue those of others.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub(crate) is_new: bool,
}

impl Progress {
    /// Reads the progress of this node. `statics` is the digest of the newest settings.
    pub(crate) fn of(store: &Store, shard_count: u16, statics: Option<u64>) -> Self {
        let applied = |shard| {
            let status = store.status(ShardId(shard)).filter(|it| it.owns(boot_now()))?;
            Some((shard, status.applied?.0))
        };
        let owned: BTreeMap<_, _> = (0..shard_count).filter_map(applied).collect();
        let statics = statics.filter(|_| owned.contains_key(&ShardId::SYSTEM.0));
        Self { wall_ms: wall_ms(), owned, statics, shard_count, is_new: false }
    }
}

/// What the nodes have answered in a round.
#[derive(Debug)]
pub(crate) struct Outlook {
    asked_ms: u64,
    /// The answers, with this node's own.
    answers: Vec<Progress>,
    agreeing: usize,
    has_peers: bool,
}

impl Outlook {
    /// Begins a round. The owners must be asked after this call.
    pub(crate) fn new(has_peers: bool) -> Self {
        Self { asked_ms: wall_ms(), answers: Vec::new(), agreeing: 0, has_peers }
    }

    /// Adds an answer that has arrived at this time of the wall clock.
    pub(crate) fn add(&mut self, answer: Progress, arrived_ms: u64) {
        let earliest_ms = self.asked_ms.saturating_sub(CLOCKS_DIFFER_MS);
        let agrees = (earliest_ms..=arrived_ms + CLOCKS_DIFFER_MS).contains(&answer.wall_ms);
        self.agreeing += usize::from(agrees);
        self.answers.push(answer);
    }

    /// Whether another node's records have only just begun. The first answer is this node's own.
    pub(crate) fn has_new_member(&self) -> bool {
        self.answers.iter().skip(1).any(|it| it.is_new)
    }

    fn clock_agrees(&self) -> Option<bool> {
        let is_known = self.answers.len() > usize::from(self.has_peers);
        is_known.then_some(2 * self.agreeing > self.answers.len())
    }

    fn index_of(&self, shard: ShardId) -> Option<u64> {
        self.answers.iter().filter_map(|it| it.owned.get(&shard.0).copied()).max()
    }
}

/// The records of a running node. It writes the last changes when it is dropped.
#[derive(Debug)]
pub(crate) struct Recorder {
    feeds: BTreeMap<ShardId, HoldingFeed>,
    tenants: Arc<Tenants>,
    rounds: Option<mpsc::Sender<Round>>,
    ended: crossbeam::channel::Receiver<()>,
}

impl Recorder {
    pub(crate) fn start(status: Arc<RecordsStatus>, tenants: Arc<Tenants>) -> io::Result<Self> {
        let (rounds, received) = mpsc::channel(ROUNDS_WAITING_MAX);
        let (runs, ended) = crossbeam::channel::bounded(0);
        thread::Builder::new().name("nat-records".to_owned()).spawn(move || {
            writer::run(&status, received);
            drop(runs);
        })?;
        Ok(Self { feeds: BTreeMap::new(), tenants, rounds: Some(rounds), ended })
    }

    /// Ends a round. `tenants` returns those that the node serves at the time of the call.
    pub(crate) async fn record(
        &mut self,
        store: &Store,
        outlook: &Outlook,
        tenants: impl FnOnce() -> Arc<Tenants>,
    ) {
        let Some(Ok(room)) = self.rounds.clone().map(mpsc::Sender::try_reserve_owned) else {
            return;
        };
        let shard_count = outlook.answers.iter().map(|it| it.shard_count).max().unwrap_or(0);
        let replicas = (1..shard_count).map(ShardId).filter(|shard| store.has_part(*shard));
        let replicas: Vec<_> = replicas.collect();
        self.feeds.retain(|shard, _| replicas.contains(shard));
        let has_caught_up = |shard: ShardId| {
            let applied = store.status(shard).and_then(|status| status.applied);
            outlook.index_of(shard).map(|index| applied.is_some_and(|it| it.0 >= index))
        };
        for _ in 0..CATCH_UP_LOOKS {
            if replicas.iter().all(|shard| has_caught_up(*shard) != Some(false)) {
                break;
            }
            tokio::time::sleep(CATCH_UP_PAUSE).await;
        }
        let mut shards = Vec::new();
        for shard in replicas {
            // The feed is read after the index, so it has all changes up to it.
            let is_complete = has_caught_up(shard) == Some(true);
            let taken = self.feeds.get(&shard).map(HoldingFeed::take);
            let has_overflowed = taken == Some(None);
            let mut updates = taken.flatten();
            if updates.is_none()
                && let Some(feed) = store
                    .follow_holdings_and_connections(
                        shard,
                        KeyKind::Balance as u8,
                        KeyKind::NatIn as u8,
                    )
                    .await
            {
                updates = feed.take();
                self.feeds.insert(shard, feed);
            }
            // A leader applies changes first, also while its lease has lapsed.
            let is_owned = store.status(shard).is_some_and(|status| status.role == Role::Leader);
            let round = |updates| ShardRound {
                shard: shard.0,
                is_owned,
                is_complete,
                has_overflowed,
                updates,
            };
            shards.extend(updates.map(round));
        }
        self.tenants = tenants();
        let digest = Some(self.tenants.digest);
        let has_newest_statics = outlook.answers.iter().any(|it| it.statics == digest);
        let asked = Utc(outlook.asked_ms);
        let clock_agrees = outlook.clock_agrees();
        let facts = RoundFacts { asked, clock_agrees, shard_count, ..facts_now() };
        room.send(Round { facts, shards, tenants: self.tenants.clone(), has_newest_statics });
    }
}

fn facts_now() -> RoundFacts {
    let at = Utc(wall_ms());
    let boot_ms = boot_now().0 / 1_000_000;
    RoundFacts { at, boot_ms, asked: at, clock_agrees: None, shard_count: 0 }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        let last = |(shard, feed): (&ShardId, &HoldingFeed)| {
            let (is_owned, is_complete, has_overflowed) = Default::default();
            let updates = feed.take()?;
            Some(ShardRound { shard: shard.0, is_owned, is_complete, has_overflowed, updates })
        };
        let shards = self.feeds.iter().filter_map(last).collect();
        let tenants = self.tenants.clone();
        let round = Round { facts: facts_now(), shards, tenants, has_newest_statics: false };
        let _ = self.rounds.take().map(|rounds| rounds.try_send(round));
        if self.ended.recv_timeout(END_TIMEOUT).is_err_and(|error| error.is_timeout()) {
            tracing::warn!("the node ends before its last NAT records are written or exported");
        }
    }
}

/// Writes the records of a store that owns all of its flow shards, as a node does, until the future
/// is dropped. Calls `on_round` after each round. Benchmarks use it.
///
/// # Errors
/// If no thread starts.
pub async fn record_alone(
    store: &Store,
    flow_shards: u16,
    chain: &Chain,
    config: &NatRecordsConfig,
    mut on_round: impl FnMut(),
) -> io::Result<()> {
    let tenants = Arc::new(Tenants::new([(DEFAULT_TENANT.into(), chain)].into_iter(), 0));
    let status = Arc::new(RecordsStatus::new(config, "store", "alone"));
    let mut recorder = Recorder::start(status, tenants.clone())?;
    loop {
        let mut outlook = Outlook::new(false);
        outlook.add(Progress::of(store, flow_shards + 1, None), wall_ms());
        recorder.record(store, &outlook, || tenants.clone()).await;
        on_round();
        tokio::time::sleep(ROUND).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_counts_if_most_answers_agree_with_it() {
        for (has_peers, offsets_ms, expected) in [
            (false, &[0][..], Some(true)),
            (true, &[0], None),
            (true, &[0, 400, -60_000], Some(true)),
            (true, &[0, 2_000], Some(false)),
            (true, &[0, -2_000, -2_000], Some(false)),
        ] {
            let mut outlook = Outlook::new(has_peers);
            for offset_ms in offsets_ms {
                let wall_ms = outlook.asked_ms.saturating_add_signed(*offset_ms);
                let answer = Progress {
                    wall_ms,
                    owned: [].into(),
                    statics: None,
                    shard_count: 2,
                    is_new: false,
                };
                outlook.add(answer, outlook.asked_ms + 5);
            }
            assert_eq!(outlook.clock_agrees(), expected, "{offsets_ms:?}");
        }
    }
}
