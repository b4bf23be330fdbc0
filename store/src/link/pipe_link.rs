//! The packet thread's side of a link: it sends transactions and reads, and polls for completions.

use super::large::{EditBuffers, LOADS_MAX, Load};
use super::queues::{Decided, FoundEntry, Queues, Read, Submit};
use super::remote_read::Found;
use super::seen_notes::{NoteQueue, RecentFlows};
use super::{LINK_CAPACITY, LinkCompletion, LinkFull, ReadGrant, Undecided};
use crate::batch::{TRANSACTION_BYTES_MAX, encode_with_edit};
use crate::host::clock::boot_now;
use crate::host::lock::lock;
use crate::large::{LargeAnswer, LargeEdit, LargeRequest};
use crate::shard::{Shard, ShardView};
use crate::splitmix::fold;
use crate::table::reader::TableReader;
use crate::table::spot::Spot;
use crate::tally::Tally;
use crate::transaction::Transaction;
use crate::types::{NodeId, ShardId, SlotId, Time};
use crate::{Key, Outcome};
use core::sync::atomic::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A packet thread's access to the store. Its calls never wait.
pub struct PipeLink {
    queues: Arc<Queues>,
    views: Vec<(ShardId, Arc<ShardView>)>,
    grants: Vec<(u64, Option<Arc<ReadGrant>>)>,
    /// Requests that were accepted and have no completion yet.
    in_flight: usize,
    notes: Arc<NoteQueue>,
    recent_flows: RecentFlows,
    /// One window for each shard, in the order of `views`, and one for unknown shards.
    windows: Vec<Window>,
    /// A buffer for each transaction that may be in flight. They return with the completions.
    buffers: Vec<Vec<u8>>,
    edit_buffers: EditBuffers,
    /// Loads that were accepted and have no answer yet.
    loads: usize,
}

/// The transactions of one shard that are in flight.
struct Window {
    /// Serials, each at its position modulo the length; 0 means none.
    serials: Box<[u64]>,
    /// No transaction with a smaller serial is in flight.
    oldest: u64,
}

impl Window {
    fn new() -> Self {
        Self { serials: vec![0; LINK_CAPACITY].into_boxed_slice(), oldest: 1 }
    }

    fn at(&mut self, serial: u64) -> &mut u64 {
        &mut self.serials[serial as usize % LINK_CAPACITY]
    }

    /// Returns whether the machine still remembers all transactions in flight after it has applied
    /// this one.
    fn admits(&mut self, serial: u64) -> bool {
        let is_far = |oldest| serial.saturating_sub(oldest) >= LINK_CAPACITY as u64;
        let oldest = self.oldest;
        if is_far(oldest) && *self.at(oldest) != oldest {
            self.oldest = self.serials.iter().copied().filter(|s| *s != 0).min().unwrap_or(serial);
        }
        !is_far(self.oldest)
    }
}

impl core::fmt::Debug for PipeLink {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("PipeLink").field("in_flight", &self.in_flight).finish_non_exhaustive()
    }
}

impl PipeLink {
    /// Creates a link that can report packets of `noted_entries` entries.
    pub(crate) fn new(
        shards: &BTreeMap<ShardId, Arc<Shard>>,
        noted_entries: usize,
    ) -> (Self, Arc<Queues>, Arc<NoteQueue>) {
        let queues = Arc::new(Queues::new());
        let views: Vec<_> = shards.values().map(|shard| (shard.id, shard.view.clone())).collect();
        let grants = views.iter().map(|_| (0, None)).collect();
        let notes = Arc::new(NoteQueue::new());
        let windows = (0..=views.len()).map(|_| Window::new()).collect();
        let link = Self {
            queues: queues.clone(),
            views,
            grants,
            in_flight: 0,
            notes: notes.clone(),
            recent_flows: RecentFlows::new(noted_entries, boot_now().0),
            windows,
            buffers: (0..LINK_CAPACITY)
                .map(|_| Vec::with_capacity(TRANSACTION_BYTES_MAX))
                .collect(),
            edit_buffers: EditBuffers::new(),
            loads: 0,
        };
        (link, queues, notes)
    }

    /// Sends a transaction to the owner of its shard.
    ///
    /// # Errors
    /// If too many requests are in flight, or if a transaction to the same shard that is
    /// [`LINK_CAPACITY`] serials older is in flight. Then there is no completion.
    pub fn submit(
        &mut self,
        token: u64,
        shard: ShardId,
        transaction: &Transaction,
        deadline: Time,
    ) -> Result<(), LinkFull> {
        self.submit_with(token, shard, transaction, None, deadline)
    }

    /// Sends a transaction with an edit of a large value, like [`PipeLink::submit`].
    ///
    /// # Errors
    /// Also if too many bytes of edits are in flight.
    pub fn submit_large(
        &mut self,
        token: u64,
        shard: ShardId,
        transaction: &Transaction,
        edit: &LargeEdit,
        deadline: Time,
    ) -> Result<(), LinkFull> {
        self.submit_with(token, shard, transaction, Some(edit), deadline)
    }

    #[inline(always)]
    fn submit_with(
        &mut self,
        token: u64,
        shard: ShardId,
        transaction: &Transaction,
        edit: Option<&LargeEdit>,
        deadline: Time,
    ) -> Result<(), LinkFull> {
        if self.in_flight >= LINK_CAPACITY {
            return Err(LinkFull);
        }
        let serial = transaction.id.serial;
        let window = self.place(shard).unwrap_or(self.views.len());
        if !self.windows[window].admits(serial) {
            return Err(LinkFull);
        }
        let mut encoded = match edit.map(LargeEdit::encoded_bytes) {
            None => self.buffers.pop().ok_or(LinkFull)?,
            Some(bytes) => self.edit_buffers.take(TRANSACTION_BYTES_MAX + bytes).ok_or(LinkFull)?,
        };
        encode_with_edit(transaction, edit, &mut encoded);
        let slot = transaction.slot;
        let redirected = false;
        let why = Undecided::Silence;
        let submit =
            Submit { token, serial, window, shard, slot, redirected, deadline, why, encoded };
        let pushed = self.queues.submits.push(submit);
        assert!(pushed.is_ok(), "the queue has room for all requests in flight");
        *self.windows[window].at(serial) = serial;
        self.in_flight += 1;
        self.queues.wake.notify_one();
        Ok(())
    }

    /// Returns the position of a shard in `views`.
    #[inline]
    fn place(&self, shard: ShardId) -> Option<usize> {
        self.views.binary_search_by_key(&shard, |(id, _)| *id).ok()
    }

    /// Asks the owner of a shard for an entry of one of its slots.
    ///
    /// # Errors
    /// If too many requests are in flight. Then there is no completion.
    pub fn post_read(
        &mut self,
        token: u64,
        (shard, slot): (ShardId, SlotId),
        key: &Key,
        deadline: Time,
    ) -> Result<(), LinkFull> {
        if self.in_flight >= LINK_CAPACITY {
            return Err(LinkFull);
        }
        let read = Read { token, shard, redirected: false, slot, deadline, key: *key };
        self.queues.reads.push(read).map_err(|_| LinkFull)?;
        self.in_flight += 1;
        self.queues.wake.notify_one();
        Ok(())
    }

    /// Asks for parts of a large value: this node's replica of the shard first, then the owner.
    ///
    /// # Errors
    /// If too many loads are in flight. Then there is no answer.
    pub fn load_large(
        &mut self,
        token: u64,
        shard: ShardId,
        request: &LargeRequest,
        deadline: Time,
    ) -> Result<(), LinkFull> {
        if self.loads >= LOADS_MAX {
            return Err(LinkFull);
        }
        let load = Load { token, shard, deadline, request: request.clone() };
        self.queues.loads.push(load).map_err(|_| LinkFull)?;
        self.loads += 1;
        self.queues.wake.notify_one();
        Ok(())
    }

    /// Returns the token and the answer of the next completed load, if there is one. The answer is
    /// `None` if no replica answered in time.
    #[inline]
    pub fn poll_large(&mut self) -> Option<(u64, Option<LargeAnswer>)> {
        if self.loads == 0 {
            return None;
        }
        let loaded = self.queues.loaded.pop()?;
        self.loads -= 1;
        Some(loaded)
    }

    /// Gives a used answer to the store's side, so that this thread need not free its memory.
    pub fn recycle_large(&mut self, answer: LargeAnswer) {
        // The store's side empties the queue before it starts a load, so it is hardly ever full.
        drop(self.queues.used.push(answer));
    }

    /// Reports to the owner of a shard that a packet has found an entry there, with its packet
    /// counts. For entries that were read in another node's memory. There is no completion.
    pub fn note_seen(&mut self, shard: ShardId, key: &Key, (now, tally): (Time, Tally)) {
        self.recent_flows.note(&self.notes, shard, key, now, tally);
    }

    /// Reports the counts that no later packet has taken along. Call it a few times a second.
    pub fn report_old_counts(&mut self, now: Time) {
        self.recent_flows.report_old_counts(&self.notes, now);
    }

    /// Does [`PipeLink::note_seen`] for an unchanged entry in the mapped table of a shard.
    #[inline]
    pub fn note_spot(
        &mut self,
        (shard, table): (ShardId, &TableReader),
        spot: Spot,
        (now, tally): (Time, Tally),
    ) {
        let hash = fold(spot.stamp, 0x9e37_79b9_7f4a_7c15);
        let flow = || Some((shard, table.key_at(spot)?));
        self.recent_flows.note_by_hash(&self.notes, hash, now, tally, flow);
    }

    /// Returns the number of notes that were lost, because no owner answered in time or their
    /// entry changed meanwhile.
    #[must_use]
    pub fn notes_lost(&self) -> u64 {
        self.notes.lost()
    }

    /// Whether notes of seen entries wait for the next poll, so that the thread must not sleep.
    #[inline]
    #[must_use]
    pub fn must_poll(&self) -> bool {
        self.recent_flows.can_move_backlog(&self.notes)
    }

    /// Returns the next completion, if there is one.
    pub fn poll(&mut self) -> Option<LinkCompletion> {
        let decided = self.poll_transaction();
        let decided =
            decided.map(|(token, outcome)| LinkCompletion::Transaction { token, outcome });
        decided.or_else(|| {
            self.poll_read().map(|(token, answer)| LinkCompletion::Read { token, answer })
        })
    }

    /// Returns the token and the outcome of the next decided transaction, if there is one.
    #[inline]
    pub fn poll_transaction(&mut self) -> Option<(u64, Result<Outcome, Undecided>)> {
        let Some(decided) = self.queues.decided.pop() else {
            if self.must_poll() {
                self.recent_flows.move_backlog(&self.notes);
            }
            return None;
        };
        let Decided { token, outcome, serial, window, mut encoded } = decided;
        self.in_flight -= 1;
        *self.windows[window].at(serial) = 0;
        encoded.clear();
        if encoded.capacity() > TRANSACTION_BYTES_MAX {
            self.edit_buffers.give_back(encoded);
        } else {
            self.buffers.push(encoded);
        }
        Some((token, outcome))
    }

    /// Returns the token and the answer of the next completed read, if there is one: the entry, and
    /// the end of the owner's lease. The answer is `None` if no owner answered in time.
    #[inline]
    pub fn poll_read(&mut self) -> Option<(u64, Option<Found>)> {
        let FoundEntry { token, answer } = self.queues.found.pop()?;
        self.in_flight -= 1;
        Some((token, answer))
    }

    /// Returns a number that changes when [`Self::grant`] returns another read lease. Renews the
    /// read lease like that function.
    #[inline]
    pub(crate) fn grant_version(&self, shard: ShardId) -> Option<u64> {
        let board = &self.views[self.place(shard)?].1.grants;
        board.mark_used();
        Some(board.version.load(Ordering::SeqCst))
    }

    /// Returns the newest read lease of a shard that another node owns. It may have ended. It is
    /// renewed as long as this function is called.
    pub fn grant(&mut self, shard: ShardId) -> Option<Arc<ReadGrant>> {
        let place = self.place(shard)?;
        let board = &self.views[place].1.grants;
        board.mark_used();
        let (seen, grant) = &mut self.grants[place];
        let version = board.version.load(Ordering::SeqCst);
        if *seen != version {
            grant.clone_from(&lock(&board.current));
            *seen = version;
        }
        grant.clone()
    }

    /// Returns the leader of a shard, if known.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        let place = self.place(shard)?;
        self.views[place].1.leader()
    }
}

impl Drop for PipeLink {
    fn drop(&mut self) {
        self.recent_flows.flush(&self.notes);
        // Wakes the store's side, which ends when this side is gone.
        self.queues.wake.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{LogIndex, SlotId};
    use crate::{Transaction, TransactionId};

    #[test]
    fn a_shard_remembers_every_transaction_in_flight() {
        let room = LINK_CAPACITY as u64;
        assert!(Window::new().admits(9 * room));
        let mut window = Window::new();
        // Serials are shared with other shards, so some are missing.
        for serial in [1, 5, 9] {
            assert!(window.admits(serial));
            *window.at(serial) = serial;
        }
        assert!(window.admits(room) && !window.admits(room + 1), "the first is under way");
        *window.at(1) = 0;
        assert!(window.admits(room + 4) && !window.admits(room + 5));
        for serial in [5, 9] {
            *window.at(serial) = 0;
        }
        assert!(window.admits(9 * room));
    }

    fn submit(link: &mut PipeLink, serial: u64) -> Result<(), LinkFull> {
        let transaction = Transaction {
            id: TransactionId { client: 1, serial },
            slot: SlotId(0),
            conditions: Default::default(),
            writes: Default::default(),
        };
        link.submit(serial, ShardId(1), &transaction, Time(1))
    }

    /// Answers one request as the store's side, and takes the completion.
    fn answer(link: &mut PipeLink, queues: &Queues, submit: Submit) {
        queues.complete_submit(submit, Ok(Outcome::Committed(LogIndex(1))));
        assert!(link.poll().is_some());
    }

    #[test]
    fn no_transaction_is_accepted_that_would_make_the_machine_forget_one_in_flight() {
        let (mut link, queues, _) = PipeLink::new(&BTreeMap::new(), 0);
        let take = || queues.submits.pop().unwrap();
        for serial in 1..=3000 {
            submit(&mut link, serial).unwrap();
            answer(&mut link, &queues, take());
        }
        // One transaction stays in flight, because it is retried continuously.
        let late = 3001;
        submit(&mut link, late).unwrap();
        let away = take();
        let capacity = LINK_CAPACITY as u64;
        for serial in late + 1..late + capacity {
            submit(&mut link, serial).unwrap();
            answer(&mut link, &queues, take());
        }
        assert_eq!(submit(&mut link, late + capacity), Err(LinkFull));
        assert_eq!(submit(&mut link, late + capacity + 1), Err(LinkFull), "the next neither");
        answer(&mut link, &queues, away);
        submit(&mut link, late + capacity).unwrap();
    }
}
