//! Compares this node's files with the records of other nodes when it returns, reports the files
//! while it runs, and records what others report ([`crate::service::messages::witness_records`]).
//!
//! A node that returns is on probation in all of its groups ([`nearstate_store::server::driver`])
//! until a majority of each has answered. Nodes that return together answer each other. If one
//! knows of newer state than the files hold, this node takes no part any more. It waits until the
//! others own every shard without it, and joins as a new member. The edge: waits, and has a file.
#![expect(clippy::disallowed_methods, reason = "the edge: waits between two rounds")]

use crate::service::join::durable_files::{read, replace, with_checksum, without_checksum};
use crate::service::messages::witness_records::{
    Answer, FileState, Process, ShardState, WitnessRecords, has_enough_answers,
};
use crate::service::state::control::Control;
use crate::service::state::file_keeper::FileKeeper;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nearstate_placement::Map;
use nearstate_placement::planning::service::ClusterControl;
use nearstate_store::consensus::{Role, ShardStatus};
use nearstate_store::host::clock::boot_now;
use nearstate_store::host::world;
use nearstate_store::server::driver::Store;
use nearstate_store::{NodeId, ShardId};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// Name of the file with the records.
const FILE: &str = "witnessed";
/// Maximum size of that file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Timeout for another node's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(200);
/// Pause between two rounds of a node on probation.
const PROBATION_INTERVAL: Duration = Duration::from_millis(10);
/// How long a node that returns waits for a result before it continues its start.
const DECISION_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two reports of a leader to its followers. A leader knows what each follower has
/// acknowledged, but only these reports tell what the leader has.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// One of so many reports goes to all members, and the node then saves its own records.
const FULL_REPORT_ONE_OF: u64 = 5;
/// Pause between two checks whether the others own every shard.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the records of other nodes, and checks this node's files.
pub(crate) struct Witnesses {
    records: Mutex<WitnessRecords>,
    has_news: AtomicBool,
    keeper: FileKeeper<WitnessRecords>,
    is_outdated: AtomicBool,
    /// Identifies this process, once `starts` is on the disk.
    process: OnceLock<Process>,
}

/// Result of the check of this node's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileCheck {
    /// No node that was asked knows of newer ones.
    Newest,
    /// They are an older copy, and the others own every shard without this node.
    Outdated,
    /// They are an older copy, and this was found after the node had begun to take part.
    OutdatedMember,
}

impl Witnesses {
    /// Reads the records that earlier processes have saved.
    ///
    /// # Errors
    /// If the system gives no thread.
    pub(crate) fn open(directory: PathBuf) -> io::Result<Self> {
        let kept = read(&directory, FILE, FILE_BYTES_MAX).unwrap_or_default();
        let records = without_checksum(&kept).and_then(WitnessRecords::decode).unwrap_or_default();
        let keeper = FileKeeper::start("witness", move |records: &WitnessRecords| {
            if let Err(error) = replace(&directory, FILE, &with_checksum(records.encode())) {
                // The next save may work again.
                tracing::warn!(%error, "cannot save the records of other nodes' files");
            }
        })?;
        let records = Mutex::new(records);
        let has_news = AtomicBool::new(false);
        let is_outdated = AtomicBool::new(false);
        let process = OnceLock::new();
        Ok(Self { records, has_news, keeper, is_outdated, process })
    }

    /// Sets the number of this process, once that is on the disk.
    ///
    /// # Errors
    /// If the system gives no random number.
    pub(crate) fn set_starts(&self, starts: u32) -> io::Result<()> {
        let nonce = world::random()?;
        self.process.get_or_init(|| Process { starts, nonce });
        Ok(())
    }

    fn records(&self) -> MutexGuard<'_, WitnessRecords> {
        // The guarded value is complete after every statement.
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether another node knows of newer state than this node's files hold.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::SeqCst)
    }

    /// Records the state that a node reports, and returns the one that was known before.
    pub(crate) fn answer(&self, store: Option<&Store>, from: NodeId, said: &FileState) -> Answer {
        let mut known = {
            let mut records = self.records();
            let known = records.known(from);
            if records.record(from, said) {
                self.has_news.store(true, Ordering::SeqCst);
            }
            known
        };
        if let Some(store) = store {
            known.merge(&acknowledged(store, from));
        }
        Answer { is_witness: !self.is_outdated(), known }
    }

    /// Returns what this node's files hold. Synced and committed entries overlap. `choose` takes
    /// the smaller end, for entries that are both, or the larger one.
    fn state_in_files(&self, store: &Store, choose: fn(u64, u64) -> u64) -> FileState {
        let held = |status: ShardStatus| {
            let kept = store.durable_state(status.shard)?;
            let committed_end = status.applied.map_or(0, |at| at.0 + 1);
            Some((
                status.shard,
                ShardState { term: kept.term, end: choose(kept.end, committed_end) },
            ))
        };
        let process = self.process.get().copied().unwrap_or_default();
        FileState { process, shards: statuses(store).filter_map(held).collect() }
    }

    fn save_news(&self, map: &Map) {
        if self.has_news.swap(false, Ordering::SeqCst) {
            let mut records = self.records();
            records.forget_gone(map);
            self.keeper.keep(&records);
        }
    }

    /// Ends the probation of this node's replicas as soon as enough others have answered, or finds
    /// that its files are an older copy.
    pub(crate) async fn check_files(&self, control: &Control) -> FileCheck {
        let Control { me, store, view } = control;
        // When a partition ends, the first answer may come from the witness that knows least.
        let mut last_heard_at = boot_now();
        let mut heard = Vec::new();
        let mut takes_part = false;
        loop {
            let map = view.map();
            let replicas = replicas(store, &map, *me);
            let waiting = |shard: &ShardId| store.is_on_probation(*shard);
            if !replicas.keys().any(waiting) {
                return FileCheck::Newest;
            }
            let said = self.state_in_files(store, u64::min);
            let unheard = peers(&map, *me).filter(|node| !heard.contains(node));
            let mut asked = ask(store, unheard, &said);
            loop {
                let waited_ms = boot_now().since_ns(last_heard_at) / 1_000_000;
                let all = replicas.values().flatten().all(|node| heard.contains(node));
                for (shard, others) in &replicas {
                    if all || has_enough_answers(others, &heard, waited_ms) {
                        store.end_probation(*shard);
                        takes_part = true;
                    }
                }
                let Some((node, answer)) = asked.next().await else { break };
                let Some(answer) = answer else { continue };
                let mut files = self.state_in_files(store, u64::max);
                // State that no other node has is better than none, however old it is.
                let has_others =
                    |shard: &ShardId| replicas.get(shard).is_some_and(|it| !it.is_empty());
                files.shards.retain(|shard, _| has_others(shard));
                if answer.known.is_newer_than(&files) {
                    if takes_part {
                        return FileCheck::OutdatedMember;
                    }
                    return self.wait_for_other_owners(control, node).await;
                }
                if answer.is_witness {
                    heard.push(node);
                    last_heard_at = boot_now();
                }
            }
            self.save_news(&map);
            tokio::time::sleep(PROBATION_INTERVAL).await;
        }
    }

    /// Resolves if the check has no result in time.
    pub(crate) async fn decision_timeout(&self) {
        tokio::time::sleep(DECISION_TIMEOUT).await;
        if self.is_outdated() {
            core::future::pending().await
        }
    }

    /// Takes no part until the others own every shard without this node.
    async fn wait_for_other_owners(&self, control: &Control, witness: NodeId) -> FileCheck {
        let Control { store, view, .. } = control;
        self.is_outdated.store(true, Ordering::SeqCst);
        tracing::error!(
            "the files of this node are an older copy: {} knows that it had acknowledged more. It \
             takes no part until the other nodes own every shard without it, and then joins as a \
             new member. If others are down, start them; if they are gone for good, end this \
             node and use `nearstate forget`",
            view.map().label(witness)
        );
        loop {
            let map = view.map();
            let shards: Vec<ShardId> = statuses(store).map(|status| status.shard).collect();
            if shards.iter().any(|shard| !store.is_on_probation(*shard)) {
                tracing::warn!("an administrator has chosen these files: this node continues");
                shards.iter().for_each(|shard| store.end_probation(*shard));
                self.is_outdated.store(false, Ordering::SeqCst);
                return FileCheck::Newest;
            }
            let owned = shards.iter().map(|shard| control.ask_status(*shard));
            let owned = futures::future::join_all(owned).await;
            if owned.iter().all(|status| status.as_ref().is_some_and(|status| status.is_owner)) {
                return FileCheck::Outdated;
            }
            self.save_news(&map);
            tokio::time::sleep(OWNER_CHECK_INTERVAL).await;
        }
    }

    /// Reports this node's files to the others again and again. Ends if one of them knows of newer
    /// state, and returns that node.
    pub(crate) async fn report_files(&self, control: &Control) -> NodeId {
        let Control { me, store, view } = control;
        let mut told = BTreeMap::new();
        let mut rounds = 0_u64;
        loop {
            let map = view.map();
            let is_full = rounds.is_multiple_of(FULL_REPORT_ONE_OF);
            rounds += 1;
            if is_full {
                self.save_news(&map);
            }
            let said = self.state_in_files(store, u64::min);
            let followers = followers(store);
            let others = peers(&map, *me)
                .filter(|node| is_full || followers.contains(node))
                .filter(|node| told.get(node) != Some(&said));
            let mut asked = ask(store, others, &said);
            while let Some((node, answer)) = asked.next().await {
                let Some(Answer { known, .. }) = answer else { continue };
                if known.is_newer_than(&self.state_in_files(store, u64::max)) {
                    return node;
                }
                told.insert(node, said.clone());
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    /// Reports the files once more, and saves the records, when this node ends.
    pub(crate) async fn finish(&self, control: &Control) {
        let Control { me, store, view } = control;
        let map = view.map();
        let asked = ask(store, peers(&map, *me), &self.state_in_files(store, u64::min));
        asked.map(drop).collect::<()>().await;
        self.save_news(&map);
        self.keeper.finish();
    }
}

/// Returns the nodes that may have a record of this one.
fn peers(map: &Map, me: NodeId) -> impl Iterator<Item = NodeId> {
    let others = map.members.iter().filter(move |it| it.id != me && it.state.is_live());
    others.map(|member| member.id)
}

/// Returns the voters of the shards that this node leads.
fn followers(store: &Store) -> Vec<NodeId> {
    let led = statuses(store).filter(|status| status.role == Role::Leader);
    led.flat_map(|status| status.voters).collect()
}

type Asked<'a> = FuturesUnordered<futures::future::BoxFuture<'a, (NodeId, Option<Answer>)>>;

/// Reports a state to some nodes. Returns their answers as they come.
fn ask<'a>(store: &'a Store, nodes: impl Iterator<Item = NodeId>, said: &FileState) -> Asked<'a> {
    let question = said.question();
    let asked = nodes.map(|node| -> futures::future::BoxFuture<'a, _> {
        let question = question.clone();
        Box::pin(async move {
            let answer = store.call(node, question, ANSWER_TIMEOUT).await;
            (node, answer.ok().map(|bytes| Answer::decode(&bytes)))
        })
    });
    asked.collect()
}

/// Returns the other replicas of each shard. There are none where this node has no replica.
fn replicas(store: &Store, map: &Map, me: NodeId) -> BTreeMap<ShardId, Vec<NodeId>> {
    let of_shard = |status: ShardStatus| {
        let wanted = map.shard(status.shard).map(|placement| &placement.replicas);
        // A replica that is to leave its group votes until its replacement does.
        let voters = Some(&status.voters).filter(|voters| voters.contains(&me));
        let group = wanted.filter(|replicas| replicas.contains(&me)).or(voters);
        let others = group.into_iter().flatten().copied().filter(|node| *node != me);
        (status.shard, others.collect())
    };
    statuses(store).map(of_shard).collect()
}

fn statuses(store: &Store) -> impl Iterator<Item = ShardStatus> {
    (0..).map(ShardId).map_while(|shard| store.status(shard))
}

/// Returns the committed entries that a node has acknowledged to this one as the leader.
fn acknowledged(store: &Store, node: NodeId) -> FileState {
    let held = |status: ShardStatus| {
        let matched = status.matched.iter().find(|(id, _)| *id == node).and_then(|(_, at)| *at)?;
        let end = matched.min(status.applied?).0 + 1;
        Some((status.shard, ShardState { end, ..ShardState::default() }))
    };
    let led = statuses(store).filter(|status| status.role == Role::Leader);
    FileState { shards: led.filter_map(held).collect(), ..FileState::default() }
}
