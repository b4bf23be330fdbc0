//! Keeps a follower's replica lease while packets use it, and reports their marks to the owner.
//!
//! Packets on the fast path and in the kernel leave only marks. So the same passes over the table
//! that find the reports also tell that the lease is in use.

#![expect(clippy::disallowed_methods, reason = "waits between requests and between passes")]

use super::LinkContext;
use super::note_backlog::SeenFlow;
use super::seen_notes::Outbox;
use crate::flow::holder_notes::HolderPass;
use crate::flow::upkeep::{SOFT_STATE_MS, TALLY_PASSES};
use crate::host::clock::boot_now;
use crate::mutant::AnyMutant;
use crate::net::messages::{Request, Response};
use crate::net::replica_lease::{Answer, Question};
use crate::shard::Shard;
use crate::shard::lease::read_lease_end;
use crate::table::following::{Following, ReplicaGrant};
use crate::transaction::SeenNote;
use crate::types::{NodeId, Time};
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use std::sync::Arc;
use tokio::time::{Instant, sleep, sleep_until};

/// Delay before the next request while the owner is unknown or grants no lease.
const RETRY: Duration = Duration::from_millis(4);
/// Delay before an owner of an earlier release is asked again.
const UNKNOWN_RETRY: Duration = Duration::from_secs(60);
/// A follower keeps its lease for this time after the last packet.
const KEPT_MS: u64 = 10_000;
/// Interval of the passes. It is well below the time that owners add to each deadline.
const PASS_EVERY: Duration = Duration::from_millis(SOFT_STATE_MS * 2 / 5);
/// Entries with counts above which a pass reports only a part of the counts.
const TALLIES_PER_PASS: u32 = 1 << 14;

impl LinkContext {
    /// Runs the follower's side of replica leases for a flow shard.
    pub(crate) async fn replica_loop(self, shard: Arc<Shard>, following: Arc<Following>) {
        loop {
            following.wait_until_wanted().await;
            let is_over = AtomicBool::new(false);
            let lease = async {
                self.keep_lease(&shard, &following, &is_over).await;
                following.stop();
                is_over.store(true, Ordering::Relaxed);
            };
            let ((), is_reported) =
                tokio::join!(lease, self.keep_reporting(&shard, &following, &is_over));
            if let Some(owner) = shard.view.leader().filter(|it| is_reported && *it != self.node) {
                self.ask(&shard, owner, Question::Release).await;
            }
        }
    }

    /// Returns `None` without a response, and `Some(None)` if the node does not know the question.
    async fn ask(&self, shard: &Shard, owner: NodeId, what: Question) -> Option<Option<Answer>> {
        let request = Request::App(what.encode(shard.id));
        match self.transport.call(owner, &request, shard.response_timeout()).await {
            Ok(Response::App(answer)) => Some(Answer::decode(&answer)),
            _ => None,
        }
    }

    /// Renews the lease until it is not used, or this node is no follower.
    async fn keep_lease(&self, shard: &Shard, following: &Following, is_over: &AtomicBool) {
        while following.is_follower() && !is_over.load(Ordering::Relaxed) {
            let moved = shard.moved.notified();
            let wait = self.renew(shard, following).await;
            tokio::select! {
                biased;
                () = moved => {}
                () = sleep(wait) => {}
            }
            following.set_refused(false);
        }
    }

    /// Asks for a lease. Returns the delay until the next request.
    async fn renew(&self, shard: &Shard, following: &Following) -> Duration {
        let owner = shard.view.leader().filter(|owner| *owner != self.node);
        let Some((owner, request)) = owner.and_then(|it| Some((it, following.request()?))) else {
            return RETRY;
        };
        let question = if request.is_first { Question::First } else { Question::Renewal };
        // The lease counts from here, before the request is sent.
        let asked = boot_now();
        let refusal = match self.ask(shard, owner, question).await {
            None | Some(Some(Answer::NotNow)) => return RETRY,
            Some(Some(Answer::Granted { floor, left_ns })) => {
                let now = boot_now();
                let from = if AnyMutant::ReplicaLeaseFromAnswer.is_present() { now } else { asked };
                let until = read_lease_end(from, left_ns);
                following.grant(request, ReplicaGrant { floor, until }, now);
                return Duration::from_nanos(until.since_ns(now) / 3);
            }
            Some(Some(Answer::Refused { for_ns })) => Duration::from_nanos(for_ns),
            Some(None) => UNKNOWN_RETRY,
        };
        following.stop();
        following.set_refused(true);
        refusal.min(UNKNOWN_RETRY)
    }

    /// Reports marks until the lease is over. Returns whether the owner has got them all.
    async fn keep_reporting(
        &self,
        shard: &Shard,
        following: &Following,
        is_over: &AtomicBool,
    ) -> bool {
        let mut used = boot_now();
        let mut pass = HolderPass { since: used, ..HolderPass::default() };
        let mut next = Instant::now() + PASS_EVERY;
        let mut is_whole = true;
        while !pass.is_last {
            sleep_until(next).await;
            next = Instant::now() + PASS_EVERY;
            pass = HolderPass {
                is_last: is_over.load(Ordering::Relaxed),
                tally_stride: pass.tallies.div_ceil(TALLIES_PER_PASS).min(TALLY_PASSES),
                number: pass.number.wrapping_add(1),
                next_cell: 0,
                tallies: 0,
                ..pass
            };
            is_whole &= self.report(shard, &mut pass).await;
            let now = boot_now();
            // A reader that wants the lease after its end starts the next one.
            let is_wanted = !pass.is_last && following.take_wanted();
            used = if is_wanted { now } else { used.max(pass.latest_mark) };
            if now >= used.plus_ms(KEPT_MS) && !is_over.swap(true, Ordering::Relaxed) {
                following.stop();
            }
        }
        is_whole
    }

    /// Makes one pass over the table. Returns whether the owner has got all its notes.
    pub(crate) async fn report(&self, shard: &Shard, pass: &mut HolderPass) -> bool {
        let Some(reads) = &shard.replica.reads else { return true };
        let following = reads.table.following();
        let mut notes = Vec::new();
        let mut outbox = Outbox::default();
        let mut is_whole = true;
        loop {
            let mut now = Time(0);
            let collected = shard.replica.read_flows(|flows| {
                now = boot_now();
                flows.collect_holder_notes(now, pass, &mut notes)
            });
            // A snapshot replaces the table and its marks.
            let Some(is_complete) = collected.await else { return false };
            let flow = |note: SeenNote| {
                let SeenNote { key, tally, .. } = note;
                SeenFlow { shard: shard.id, key, at: note.seen_at(now), tally }
            };
            let is_sent = |_: &SeenNote| !AnyMutant::HoldersSendNoNotes.is_present();
            outbox.flows.extend(notes.drain(..).filter(is_sent).map(flow));
            while !outbox.flows.is_empty() {
                let lost = outbox.send(self, shard.id).await as u64;
                following.notes_lost.fetch_add(lost, Ordering::Relaxed);
                is_whole &= lost == 0;
                if outbox.is_unanswered() {
                    sleep(RETRY).await;
                }
            }
            if is_complete {
                return is_whole;
            }
            tokio::task::yield_now().await;
        }
    }
}
