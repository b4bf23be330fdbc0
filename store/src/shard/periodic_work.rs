//! The task for a shard's periodic work. It compacts the log, and as the owner also expires
//! entries.
//!
//! The machine decides which entries have expired ([`crate::flow::expiry`]); this task asks it in
//! small steps, and other tasks run in between. Expiries are ordinary transactions. Notes of seen
//! entries are written in log entries of their own, one at a time. While the group is busy they
//! wait, but at most half a second ([`WAITS_MAX`]). Records of port blocks are written to the
//! process's log, with warnings before ports run out ([`crate::flow::port_warnings`]).

#![expect(clippy::disallowed_methods, reason = "looks every now and then")]

use super::committer::{CommitRequest, Route};
use super::heartbeat::until_next;
use crate::batch::encode_batch;
use crate::consensus::BEAT_MS;
use crate::flow::port_warnings::PortWarnings;
use crate::flow::upkeep::{Expiry, SOFT_STATE_MS, Upkeep, UpkeepClock};
use crate::host::clock::{boot_now, wall_ms};
use crate::key::Key;
use crate::net::messages::{NotServed, TRANSACTIONS_MAX};
use crate::payload::Payload;
use crate::raft::WriteError;
use crate::shard::Shard;
use crate::transaction::{Batch, Outcome, SeenNote, TransactionId};
use crate::types::{NodeId, ShardId, Term};
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use futures::future::join_all;
use std::sync::{Arc, PoisonError};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// Interval of the periodic work: about a tick of the machine's timers, and at a heartbeat.
const EVERY: Duration = Duration::from_millis(5 * BEAT_MS);
/// Timeout for a proposal. Afterwards the machine reports entries again that still need work.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Log target for records of port blocks (see [`crate::pools::block_journal`]).
const BLOCK_LOG: &str = "nearstate::blocks";
/// Log target for warnings about ports.
const PORT_LOG: &str = "nearstate::ports";
/// Client number of these tasks among the clients of their node. The shard's number is subtracted
/// from it.
pub(crate) const CLIENT: u64 = 0xffff;

/// Counters of an owner's periodic work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UpkeepCounts {
    /// Entries that expired.
    pub expired: u64,
    /// Expiries without effect, because the entry was refreshed or changed first.
    pub outrun: u64,
    /// Expiries that were refused or have an unknown outcome. They are proposed again, unless an
    /// operator requested them.
    pub undecided: u64,
    /// Notes of seen entries that were replicated.
    pub told: u64,
    /// Rounds in which notes waited because the group was busy.
    pub waited: u64,
    /// Warnings that a subscriber or a pool will soon have no free block of ports.
    pub port_warnings: u64,
}

/// The counters of [`UpkeepCounts`], as atomics.
#[derive(Debug, Default)]
pub(crate) struct UpkeepCounters {
    expired: AtomicU64,
    outrun: AtomicU64,
    undecided: AtomicU64,
    told: AtomicU64,
    waited: AtomicU64,
    port_warnings: AtomicU64,
}

impl UpkeepCounters {
    pub(crate) fn read(&self) -> UpkeepCounts {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        UpkeepCounts {
            expired: load(&self.expired),
            outrun: load(&self.outrun),
            undecided: load(&self.undecided),
            told: load(&self.told),
            waited: load(&self.waited),
            port_warnings: load(&self.port_warnings),
        }
    }
}

fn count(counter: &AtomicU64, by: usize) {
    counter.fetch_add(by as u64, Ordering::Relaxed);
}

/// Consecutive rounds in which notes may wait for a busy group. This is half of the time in which
/// soft state must be replicated, less one round for finding all notes.
const WAITS_MAX: u32 = (SOFT_STATE_MS / 2 / EVERY.as_millis() as u64) as u32 - 1;
/// Bits of a serial number that count within one term.
const SERIAL_BITS: u32 = 40;

/// Transaction ids for an owner's own proposals.
///
/// A durable node keeps its id when it restarts, and the outcomes of its earlier proposals are
/// remembered. So serials contain the term, because a node owns a shard only once in each term.
/// Remembered outcomes move with their slot. So each shard's owner uses its own client number: the
/// new shard would otherwise take its owner's proposals for repetitions, and no entry there would
/// expire.
#[derive(Debug)]
pub(crate) struct TransactionIds {
    client: u64,
    term: Term,
    serial: u64,
}

impl TransactionIds {
    pub(crate) fn of(node: NodeId, shard: ShardId) -> Self {
        let client = node.0 << 16 | (CLIENT - u64::from(shard.0));
        Self { client, term: Term(0), serial: 0 }
    }

    /// Selects the term. Must be called before the first id of a term.
    fn enter(&mut self, term: Term) {
        if term > self.term {
            (self.term, self.serial) = (term, term.0 << SERIAL_BITS);
        }
    }

    fn next(&mut self) -> TransactionId {
        self.serial += 1;
        TransactionId { client: self.client, serial: self.serial }
    }
}

/// Decides whether notes are written or wait. Packets come first, but not forever.
#[derive(Debug, Default)]
struct NoteDelay {
    /// Consecutive rounds in which notes have waited.
    waited: u32,
}

impl NoteDelay {
    fn must_write(&mut self, is_busy: bool) -> bool {
        let told = !is_busy || self.waited == WAITS_MAX;
        self.waited = if told { 0 } else { self.waited + 1 };
        told
    }
}

impl Shard {
    /// Runs the periodic work.
    pub(crate) async fn upkeep_loop(self: Arc<Self>) {
        let mut notes = NoteDelay::default();
        let mut work = Upkeep::new();
        let mut warnings = PortWarnings::default();
        loop {
            sleep(until_next(boot_now(), EVERY)).await;
            self.replica.compact().await;
            if let Some(term) = self.owned_term() {
                self.note_lost_holders();
                work.wants_seen = notes.must_write(self.is_busy());
                if !work.wants_seen {
                    count(&self.upkeep.waited, 1);
                }
                self.do_upkeep(term, &mut work, &mut warnings).await;
            }
        }
    }

    /// Returns the term in which this node owns the shard now.
    fn owned_term(&self) -> Option<Term> {
        let leading = self.replica.leading().filter(|leading| leading.caught_up)?;
        (boot_now() < self.lease_until()).then_some(leading.term)
    }

    /// Does all work that is due, in small steps.
    async fn do_upkeep(&self, term: Term, work: &mut Upkeep, warnings: &mut PortWarnings) {
        loop {
            work.clear();
            let now = boot_now();
            let time_ms = self.replica.time().stamp(term, now, wall_ms());
            if !self.replica.upkeep(&UpkeepClock { time_ms, now, term }, work) {
                return;
            }
            for record in work.blocks.drain(..) {
                tracing::debug!(target: BLOCK_LOG, shard = %self.id, "{record}");
                for warning in warnings.judge(&record) {
                    tracing::warn!(target: PORT_LOG, shard = %self.id, "{warning}");
                    count(&self.upkeep.port_warnings, 1);
                }
            }
            let expiries = self.expire(term, work.expiries.drain(..));
            let told = self.log_seen_notes(term, &mut work.seen);
            tokio::join!(expiries, told);
            if !work.is_more || self.owned_term() != Some(term) {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Replicates all notes of seen entries before this node hands over the shard, as far as time
    /// allows.
    pub(crate) async fn log_all_seen_notes(&self) {
        let Some(term) = self.owned_term() else { return };
        if self.replica.disk_is_full() {
            // A full disk accepts no notes.
            return;
        }
        let mut work = Upkeep { tells_all_from: Some(0), ..Upkeep::new() };
        let all = async {
            loop {
                work.clear();
                let now = boot_now();
                let time_ms = self.replica.time().stamp(term, now, wall_ms());
                if !self.replica.upkeep(&UpkeepClock { time_ms, now, term }, &mut work) {
                    // The machine is busy for a moment.
                    tokio::task::yield_now().await;
                    continue;
                }
                self.log_seen_notes(term, &mut work.seen).await;
                if !work.is_more || self.owned_term() != Some(term) {
                    return;
                }
            }
        };
        // Notes that are not replicated by now are lost, as if this node had died.
        let _ = timeout(TIMEOUT, all).await;
    }

    /// Ends entries at an operator's request, even if packets still use them, together with
    /// dependent entries. Returns `None` if this node does not own the shard.
    pub(crate) async fn end_entries(&self, keys: Vec<Key>) -> Option<()> {
        let term = self.owned_term()?;
        let (_, endings) = self.replica.inspect(move |machine| machine.endings(&keys)).await?;
        self.expire(term, endings.into_iter()).await;
        Some(())
    }

    async fn expire(&self, term: Term, expiries: impl Iterator<Item = Expiry>) {
        let mut transactions: Vec<_> = {
            let mut ids = self.ids.lock().unwrap_or_else(PoisonError::into_inner);
            ids.enter(term);
            expiries.map(|expiry| expiry.into_transaction(ids.next())).collect()
        };
        let mut answers = Vec::new();
        while !transactions.is_empty() {
            let rest = transactions.split_off(transactions.len().min(TRANSACTIONS_MAX));
            let (sender, answer) = oneshot::channel();
            let asked = transactions.len();
            self.submit(CommitRequest {
                transactions: transactions.iter().collect(),
                route: Route::Local(sender),
            });
            answers.push(async move { (asked, timeout(TIMEOUT, answer).await) });
            transactions = rest;
        }
        for (asked, answer) in join_all(answers).await {
            let outcomes: Result<Vec<Outcome>, NotServed> =
                answer.ok().and_then(Result::ok).unwrap_or(Err(NotServed::Unknown));
            self.count_outcomes(asked, &outcomes.unwrap_or_default());
        }
    }

    fn count_outcomes(&self, asked: usize, outcomes: &[Outcome]) {
        let of = |kind: fn(&Outcome) -> bool| outcomes.iter().filter(|o| kind(o)).count();
        let expired = of(|outcome| matches!(outcome, Outcome::Committed(_)));
        let outrun = of(|outcome| matches!(outcome, Outcome::ConditionFailed(_)));
        count(&self.upkeep.expired, expired);
        count(&self.upkeep.outrun, outrun);
        count(&self.upkeep.undecided, asked - expired - outrun);
    }

    /// Writes notes to the log, in an entry of their own.
    async fn log_seen_notes(&self, term: Term, seen: &mut Vec<SeenNote>) {
        if seen.is_empty() {
            return;
        }
        let time_ms = self.replica.time().stamp(term, boot_now(), wall_ms());
        let batch = Batch { time_ms, transactions: Vec::new(), seen: core::mem::take(seen) };
        let payload = Payload::copy_of(&encode_batch(&batch));
        let entries = batch.seen.len();
        // Reuses the memory.
        *seen = batch.seen;
        if self.replica.check(&payload).is_err() {
            tracing::error!(shard = %self.id, entries,
                "cannot record that these entries had packets, so they may expire early: a bug");
            return;
        }
        match timeout(TIMEOUT, self.replica.write(payload)).await {
            Ok(Ok(_)) => count(&self.upkeep.told, entries),
            Ok(Err(WriteError::NotLeader(_) | WriteError::DiskFull)) => self.restore_tallies(seen),
            // The entry may still be committed. Counts may be lost, but must not be added twice.
            _ => {}
        }
    }

    /// Adds the packet counts of unwritten notes back to their entries. The time of the last packet
    /// is still stored and will be reported again.
    fn restore_tallies(&self, seen: &[SeenNote]) {
        let Some(reads) = &self.parts.reads else { return };
        let now = boot_now();
        for note in seen.iter().filter(|note| !note.tally.is_zero()) {
            reads.note_seen(&note.key, note.seen_at(now), note.tally);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_ids_differ_between_terms_restarts_and_shards() {
        let mut ids = TransactionIds::of(NodeId(7), ShardId(1));
        ids.enter(Term(3));
        let mut seen = vec![ids.next(), ids.next()];
        ids.enter(Term(3));
        seen.push(ids.next());
        ids.enter(Term(4));
        seen.push(ids.next());
        // The node after a restart. It kept its vote, so it owns the shard in a later term.
        let mut ids = TransactionIds::of(NodeId(7), ShardId(1));
        ids.enter(Term(5));
        seen.push(ids.next());
        assert!(seen.is_sorted_by(|a, b| a.client == b.client && a.serial < b.serial), "{seen:?}");
        let mut ids = TransactionIds::of(NodeId(7), ShardId(2));
        ids.enter(Term(3));
        assert_ne!(ids.next().client, seen[0].client);
    }

    #[test]
    fn notes_wait_for_a_busy_group_for_a_limited_time() {
        let mut notes = NoteDelay::default();
        assert!(notes.must_write(false));
        for round in 0..3 {
            let waited = (0..).take_while(|_| !notes.must_write(true)).count();
            assert_eq!(waited, WAITS_MAX as usize, "round {round}");
        }
        assert!(!notes.must_write(true) && notes.must_write(false));
    }
}
