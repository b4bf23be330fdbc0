//! Reads at a follower: its *replica lease*, and the stamps that keep readers from changing keys.
//!
//! **Invariant:** Under a replica lease, an entry with its stamp equals the owner's entry, except
//! for its counts. Test: `a_follower_serves_no_key_between_its_append_and_its_apply`.
//!
//! Three rules give this:
//! - No follower applies an entry before the owner (`raft::clamp`).
//! - The owner applies a change only when each holder of a lease has acknowledged it
//!   (`raft::holders`). A lease counts once its *floor* is applied, which covers earlier changes.
//! - Before a holder acknowledges a change, it sets the stamps of its keys to 0. That also stops
//!   the flow cache and the kernel path. If the keys are unknown, it *closes*: it serves nothing.
//!
//! Other entries only add keys. So a follower answers hits, and never misses.
//!
//! A reader loads the lease before the entry, and may be paused in between. So only the apply of
//! its change gives a stamp back, never the end of a lease or of a term.
//!
//! This file reads no clock.

use super::changing::ChangingKeys;
use super::export::TableExport;
use super::layout::KeyHash;
use super::reader::TableReader;
use super::spot::Spot;
use crate::Entry;
use crate::host::lock::lock;
use crate::key::Key;
use crate::mutant::AnyMutant;
use crate::tally::Tally;
use crate::types::{LogIndex, SlotId, Time};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;

/// Most changes that may wait for their apply. With more, the follower closes.
const CHANGES_MAX: usize = 1 << 16;

/// A replica lease as the owner grants it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaGrant {
    /// The lease counts once this entry is applied.
    pub(crate) floor: LogIndex,
    /// Its end, by the follower's clock.
    pub(crate) until: Time,
}

/// A follower's request for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseRequest {
    /// The number of the [`Holding`] that the answer is for.
    holding: u64,
    /// Whether the follower may have acknowledged changes that it has neither noted nor applied.
    pub(crate) is_first: bool,
}

/// A span of time in which a follower notes all changes.
#[derive(Debug, Default)]
struct Holding {
    has_floor: bool,
    /// Leases with a floor that is not applied yet.
    waiting: Vec<ReplicaGrant>,
    until: Time,
    /// The follower serves nothing until this entry is applied.
    closed_through: LogIndex,
}

/// The part of [`Following`] that changes under its lock.
#[derive(Debug, Default)]
pub(crate) struct FollowerState {
    pub(super) changing: ChangingKeys,
    applied: LogIndex,
    holding: Option<Holding>,
    /// Number of holdings so far.
    holdings: u64,
    is_installing: bool,
    /// The latest end of all leases that readers may have seen.
    served_until: Time,
}

/// What the readers and the writer of a table share about reads at a follower.
#[derive(Debug, Default)]
pub(crate) struct Following {
    /// The end of the replica lease; 0 without one, and while the follower is closed.
    until: AtomicU64,
    /// Whether there is a [`Holding`]. Without one, appends need not wait for the lock.
    is_holding: AtomicBool,
    is_follower: AtomicBool,
    is_refused: AtomicBool,
    is_wanted: AtomicBool,
    wanted: Notify,
    /// At an owner: a holder may have seen entries until then, and has ended without a report.
    unreported_until: AtomicU64,
    closings: AtomicU64,
    /// Notes of seen entries that no owner has taken.
    pub(crate) notes_lost: AtomicU64,
    export: Option<TableExport>,
    /// The writer has this lock during each log entry, so stamps have one writer at a time.
    state: Mutex<FollowerState>,
}

impl Following {
    pub(super) fn new(export: Option<TableExport>) -> Self {
        Self { export, ..Self::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, FollowerState> {
        lock(&self.state)
    }

    /// Gives readers the lease that the state allows.
    fn publish(&self, state: &mut FollowerState) {
        let applied = state.applied;
        let until = state.holding.as_mut().map_or(Time(0), |holding| {
            for grant in holding.waiting.extract_if(.., |grant| grant.floor <= applied) {
                (holding.has_floor, holding.until) = (true, holding.until.max(grant.until));
            }
            if applied < holding.closed_through { Time(0) } else { holding.until }
        });
        self.is_holding.store(state.holding.is_some(), Ordering::SeqCst);
        state.served_until = state.served_until.max(until);
        if self.until.load(Ordering::Relaxed) != until.0 {
            self.export.iter().for_each(|export| export.set_replica_lease_end(until));
            self.until.store(until.0, Ordering::SeqCst);
        }
    }

    /// Starts to note changes, and returns the request to send. `None` during an installation.
    pub(crate) fn request(&self) -> Option<LeaseRequest> {
        let mut state = self.lock();
        if state.is_installing {
            return None;
        }
        state.holdings += u64::from(state.holding.is_none());
        let has_floor = state.holding.get_or_insert_default().has_floor;
        self.publish(&mut state);
        let is_first = !has_floor && !AnyMutant::RestartForgotten.is_present();
        Some(LeaseRequest { holding: state.holdings, is_first })
    }

    /// Takes the owner's answer to a request.
    pub(crate) fn grant(&self, request: LeaseRequest, grant: ReplicaGrant, now: Time) {
        let mut state = self.lock();
        let is_current = state.holdings == request.holding;
        let Some(holding) = state.holding.as_mut().filter(|_| is_current) else { return };
        holding.waiting.retain(|earlier| now < earlier.until);
        holding.waiting.push(grant);
        self.publish(&mut state);
    }

    /// Ends the lease, and notes no further changes.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();
        state.holding = None;
        self.publish(&mut state);
    }

    /// Stops for a snapshot, which rewrites all stamps. Returns when readers certainly use none.
    pub(crate) fn begin_install(&self) -> Time {
        let mut state = self.lock();
        (state.holding, state.is_installing) = (None, true);
        self.publish(&mut state);
        state.served_until
    }

    pub(crate) fn set_follower(&self, is_follower: bool) {
        self.is_follower.store(is_follower, Ordering::Relaxed);
    }

    pub(crate) fn is_follower(&self) -> bool {
        self.is_follower.load(Ordering::Relaxed)
    }

    pub(crate) fn set_refused(&self, is_refused: bool) {
        self.is_refused.store(is_refused, Ordering::Relaxed);
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }

    /// Returns whether a reader has wanted the lease since the last call.
    pub(crate) fn take_wanted(&self) -> bool {
        self.is_wanted.swap(false, Ordering::SeqCst)
    }

    /// Waits until a reader wants the lease.
    pub(crate) async fn wait_until_wanted(&self) {
        while !self.take_wanted() {
            self.wanted.notified().await;
        }
    }

    pub(crate) fn set_unreported_until(&self, until: Time) {
        self.unreported_until.store(until.0, Ordering::Relaxed);
    }

    pub(crate) fn unreported_until(&self) -> Time {
        Time(self.unreported_until.load(Ordering::Relaxed))
    }

    /// Returns how often too many changes have waited.
    pub(crate) fn closings(&self) -> u64 {
        self.closings.load(Ordering::Relaxed)
    }
}

/// Notes the changes of received entries. Has the lock, so the writer waits meanwhile.
pub(crate) struct ChangeNotes<'a> {
    table: &'a TableReader,
    state: MutexGuard<'a, FollowerState>,
}

impl ChangeNotes<'_> {
    /// Notes that an entry may alter a key.
    pub(crate) fn change(&mut self, index: LogIndex, key: &Key) {
        if self.state.changing.len() >= CHANGES_MAX {
            let was_open = self.table.replica_lease_end() > Time(0);
            self.table.following().closings.fetch_add(was_open.into(), Ordering::Relaxed);
            self.close(index);
        } else if index > self.state.applied && self.state.changing.add(*key, index) {
            self.table.restamp(key, |_| 0);
        }
    }

    /// Serves nothing until an entry is applied.
    pub(crate) fn close(&mut self, index: LogIndex) {
        if let Some(holding) = &mut self.state.holding {
            holding.closed_through = holding.closed_through.max(index);
        }
        self.table.following().publish(&mut self.state);
    }
}

impl TableReader {
    #[inline]
    pub(crate) const fn following(&self) -> &Arc<Following> {
        &self.following
    }

    /// Returns the way to note changes, or `None` if this node neither has a lease nor asks for it.
    pub(crate) fn change_notes(&self) -> Option<ChangeNotes<'_>> {
        let state =
            self.following.is_holding.load(Ordering::SeqCst).then(|| self.following.lock())?;
        state.holding.is_some().then_some(ChangeNotes { table: self, state })
    }

    /// Gives stamps and lease back as far as an applied entry or an installed snapshot allows.
    pub(crate) fn note_applied(&self, index: LogIndex) {
        let mut state = self.following.lock();
        // A snapshot has given all keys their stamps. The next floor covers their changes.
        let settled = if state.is_installing { LogIndex(u64::MAX) } else { index };
        (state.applied, state.is_installing) = (index, false);
        while let Some(key) = state.changing.pop_settled(settled) {
            self.restamp(&key, Entry::stamp);
        }
        self.following.publish(&mut state);
    }

    /// Sets the stamp of a key's entry, if there is one. The caller has the lock.
    fn restamp(&self, key: &Key, stamp: fn(&Entry) -> u64) {
        let found = self.view().find_once(key, self.view().hash(key), false);
        let found = found.expect("the writer waits for the lock");
        if let Some(((cell, entry), marks)) = found.zip(self.marks()) {
            marks.set_stamp(cell, stamp(&entry));
        }
    }

    /// Returns the end of this node's replica lease; a time in the past if it has none.
    #[inline]
    #[must_use]
    pub fn replica_lease_end(&self) -> Time {
        Time(self.following.until.load(Ordering::SeqCst))
    }

    /// Returns whether this node follows the shard's owner, and may get a replica lease from it.
    #[inline]
    #[must_use]
    pub fn may_get_replica_lease(&self) -> bool {
        self.following.is_follower() && !self.following.is_refused()
    }

    /// Makes a follower's store get a replica lease, and keep it while readers use the table.
    #[inline]
    pub fn want_replica_lease(&self) {
        let following = &*self.following;
        if !following.is_wanted.load(Ordering::Relaxed) && following.is_follower() {
            following.is_wanted.store(true, Ordering::SeqCst);
            following.wanted.notify_one();
        }
    }

    /// Whether this replica has no entry of a key. The owner may have one.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_as_follower(&self, key: &Key) -> bool {
        matches!(self.view().find_once(key, self.view().hash(key), false), Ok(None))
    }

    /// Reads an entry under the replica lease, and returns the end of that lease. After `None` the
    /// caller must ask the owner, also for an absent key. With `seen`, marks and counts a hit.
    #[inline]
    pub fn get_as_follower(
        &self,
        now: Time,
        slot: SlotId,
        (key, hash): (&Key, KeyHash),
        seen: Option<Tally>,
        into: &mut Entry,
    ) -> Option<Time> {
        let until = self.replica_lease_end();
        if now >= until {
            return None;
        }
        let mut cell = hash.cell;
        if !self.view().read_with(cell, key, false, |entry| *into = entry) {
            (cell, *into) = self.view().find_once(key, self.resolve(key, hash), false).ok()??;
        }
        let spots = [Spot { cell, stamp: into.stamp() }];
        let counted = (now, seen.unwrap_or(Tally::ZERO));
        self.look_again(slot, (&spots, seen.is_some().into()), counted).then_some(until)
    }
}

#[cfg(test)]
mod tests;
