//! The steps that reads at followers add to the replication of a flow shard.
//!
//! [`crate::table::following`] states the protocol. A leader lowers the commit of its appends,
//! notes the answers, and waits at the gate. A follower notes changes before it answers.

#![expect(clippy::disallowed_methods, reason = "waits for the end of leases")]

use super::clamp::Clamp;
use super::holders::Holders;
use crate::flow::changes::{changed_keys, is_change};
use crate::host::clock::boot_now;
use crate::host::lock::lock;
use crate::mutant::AnyMutant;
use crate::net::messages::{Append, Appended, EntryBody, LogEntry, Position, Request};
use crate::net::transport::Transport;
use crate::table::reader::TableReader;
use crate::types::{LogIndex, NodeId, ShardId, Term, Time};
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// Longest wait of an outcome for this follower's apply. The packet then reads at the owner.
const APPLY_TIMEOUT: Duration = Duration::from_millis(2);

/// See the module documentation.
pub(crate) struct ReplicaReads {
    shard: ShardId,
    pub(crate) table: TableReader,
    transport: Arc<Transport>,
    clamp: Clamp,
    holders: Mutex<Holders>,
    /// Signals an answer of a follower while a change waits at the gate.
    answered: Notify,
    /// At a follower: the index of the last commit that its leader has reported.
    reported: AtomicU64,
    applied: watch::Sender<u64>,
}

/// An append on its way to a follower.
pub(super) struct SentAppend {
    reads: Arc<ReplicaReads>,
    to: NodeId,
    term: Term,
    end: Option<Position>,
}

impl SentAppend {
    /// Notes the follower's answer. Only real answers count, not those made up for lost members.
    pub(super) fn note_answer(self, answer: Appended) {
        let acked = match answer {
            Appended::Success => self.end,
            Appended::Partial(end) => end,
            Appended::Conflict | Appended::Newer(_) => None,
        };
        let Some(acked) = acked else { return };
        if self.reads.holders().note_acked(self.to, self.term, LogIndex(acked.index)) {
            self.reads.answered.notify_one();
        }
    }
}

fn time_until(end: Time) -> Duration {
    Duration::from_nanos(end.since_ns(boot_now()))
}

impl ReplicaReads {
    pub(super) fn new(
        shard: ShardId,
        table: TableReader,
        transport: Arc<Transport>,
        lease_ms: u64,
    ) -> Arc<Self> {
        let holders = Mutex::new(Holders::new(lease_ms));
        let (clamp, answered, reported, applied) = Default::default();
        Arc::new(Self { shard, table, transport, clamp, holders, answered, reported, applied })
    }

    pub(crate) fn holders(&self) -> MutexGuard<'_, Holders> {
        lock(&self.holders)
    }

    /// Prepares an append that this leader is about to send.
    pub(super) fn before_sending(self: &Arc<Self>, to: NodeId, append: &mut Append) -> SentAppend {
        self.clamp.lower(to, append);
        let term = Term(append.ballot.term);
        let end = append.entries.last().map(|entry| entry.at).or(append.prev);
        self.holders().note_sent(term, LogIndex(end.map_or(0, |end| end.index)));
        SentAppend { reads: self.clone(), to, term, end }
    }

    /// Notes the changes in received entries, before this follower acknowledges them.
    pub(super) fn before_appending(self: &Arc<Self>, append: &Append) {
        let Append { entries, commit, .. } = append;
        self.reported.fetch_max(commit.map_or(0, |at| at.index), Ordering::Relaxed);
        if entries.is_empty() {
            return;
        }
        if AnyMutant::MarksAfterAnswer.is_present() {
            let reads = self.clone();
            let entries = entries.to_vec();
            tokio::spawn(async move {
                sleep(Duration::from_millis(1)).await;
                reads.note_changes(&entries);
            });
            return;
        }
        self.note_changes(entries);
    }

    fn note_changes(&self, entries: &[LogEntry]) {
        let Some(mut notes) = self.table.change_notes() else { return };
        for entry in entries {
            let index = LogIndex(entry.at.index);
            if let EntryBody::Payload(payload) = &entry.body
                && changed_keys(&payload.0, |key| notes.change(index, key)).is_err()
            {
                notes.close(index);
            }
        }
    }

    /// Waits until no holder can serve a value that this entry replaces.
    pub(super) async fn before_applying(&self, index: LogIndex, payload: Option<&[u8]>) {
        if self.holders().pass_unleased(index) {
            return;
        }
        loop {
            let passed = self.holders().pass(index, boot_now(), || payload.is_some_and(is_change));
            let Err(next_look) = passed else { break };
            tokio::select! {
                biased;
                () = self.answered.notified() => {}
                () = sleep(time_until(next_look)) => {}
            }
        }
        let refused = self.holders().take_refused();
        for (node, for_ms) in refused {
            let follower = self.transport.names.label(node);
            tracing::warn!(shard = %self.shard, %follower, for_ms,
                "a follower has delayed writes too often, so it may not read its replica for a \
                 while: check its load, its disk and the network to it");
        }
    }

    /// Waits until no reader uses the table, because a snapshot is about to replace it.
    pub(super) async fn before_installing(&self) {
        let served_until = self.table.following().begin_install();
        while boot_now() < served_until {
            sleep(time_until(served_until)).await;
        }
    }

    /// Reports the applied entries to a holder ahead of their outcomes, so that its packets find
    /// them in its replica. The answer extends no lease, because the library never sees it.
    pub(crate) fn report_early(&self, to: NodeId) {
        let is_holder = self.holders().is_holder(to, boot_now());
        if let Some(report) = is_holder.then(|| self.clamp.early_report(to)).flatten() {
            drop(self.transport.begin(to, &Request::Append(self.shard, report)));
        }
    }

    /// Whether a follower reads its replica, and has got no report of a commit yet.
    pub(super) fn awaits_report(&self, node: NodeId, commit: Option<Position>) -> bool {
        let is_holder = self.holders().is_holder(node, boot_now());
        is_holder && !self.clamp.has_reported(node, commit)
    }

    /// Waits for a moment if this holder is about to apply an entry.
    pub(crate) async fn catch_up(&self, LogIndex(index): LogIndex) {
        if index <= self.reported.load(Ordering::Relaxed)
            && boot_now() < self.table.replica_lease_end()
        {
            let mut applied = self.applied.subscribe();
            drop(timeout(APPLY_TIMEOUT, applied.wait_for(|applied| *applied >= index)).await);
        }
    }

    /// Follows an applied entry or an installed snapshot.
    pub(super) fn after_applying(&self, applied: Position) {
        self.table.note_applied(LogIndex(applied.index));
        let is_awaited = self.applied.receiver_count() > 0;
        self.applied.send_if_modified(|index| {
            *index = applied.index;
            is_awaited
        });
        for (to, report) in self.clamp.note_applied(applied) {
            // If this one is lost, the next heartbeat of the library has the commit too.
            drop(self.transport.begin(to, &Request::Append(self.shard, report)));
        }
    }
}
