//! Reports to a shard's owner which entries packets on other nodes have found.
//!
//! A packet thread writes a note to a bounded queue, at most one in a while for each flow, with the
//! packets counted since the last note. If the queue is full, the note waits in the thread's
//! backlog ([`super::note_backlog`]). A task regularly sends the queued notes to the owners, which
//! mark the entries in their tables. While there is a backlog, it sends more often.
//!
//! **Invariant:** No rate of packets loses a note. Test:
//! `one_packet_of_each_of_200_000_flows_is_reported_to_their_owner`.
//!
//! Notes are given up only if their shard has no owner that answers. A new owner extends the
//! lifetimes, so it does not need them. A note that may have arrived is repeated without counts.
//!
//! Packets never wait for this task.

#![expect(clippy::disallowed_methods, reason = "sends every now and then")]

use super::note_backlog::{NoteBacklog, SeenFlow, hash_of};
use crate::consensus::CallError;
use crate::host::clock::{boot_now, on_beat};
use crate::host::doorbell::Doorbell;
use crate::host::lock::lock;
use crate::key::Key;
use crate::limits::SEEN_NOTES_MAX;
use crate::link::LinkContext;
use crate::net::messages::{Request, Response};
use crate::tally::Tally;
use crate::transaction::SeenNote;
use crate::types::{ShardId, Time};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::time::Duration;
use crossbeam::queue::ArrayQueue;
use futures::future::join_all;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use tokio::time::sleep;

/// Interval between two messages. It is much shorter than the time that owners add to each
/// deadline.
const EVERY: Duration = Duration::from_millis(250);
/// Interval while there is a backlog. It leaves the store's threads time for commits.
const EVERY_WITH_BACKLOG: Duration = Duration::from_millis(10);
/// Timeout for one message.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The notes of a shard are given up after its owner has not answered for this time.
const SILENCE_NS_MAX: u64 = 5_000_000_000;
/// Most notes that a packet thread moves from its backlog to the queue between two bursts.
const MOVED_AT_ONCE: usize = 256;
/// Number of flows with a remembered last note, so that a busy flow does not cause a note for each
/// packet.
const REMEMBERED: usize = 4096;
/// How long a note is remembered: 2^28 ns, about 268 ms.
const TICK_BITS: u32 = 28;

const _: () = assert!(EVERY.as_millis() as u64 * 2 < crate::flow::upkeep::SOFT_STATE_MS);

/// Notes of one packet thread on their way to the store.
#[derive(Debug)]
pub(crate) struct NoteQueue {
    notes: ArrayQueue<SeenFlow>,
    /// Whether more notes wait in the packet thread.
    has_backlog: AtomicBool,
    /// The backlog of a packet thread that has ended.
    left_behind: Mutex<Vec<SeenFlow>>,
    lost: AtomicU64,
}

impl NoteQueue {
    pub(crate) fn new() -> Self {
        Self {
            notes: ArrayQueue::new(SEEN_NOTES_MAX),
            has_backlog: AtomicBool::new(false),
            left_behind: Mutex::default(),
            lost: AtomicU64::new(0),
        }
    }

    /// Returns the number of notes that were lost.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    #[cold]
    fn count_lost(&self, notes: usize) {
        self.lost.fetch_add(notes as u64, Ordering::Relaxed);
    }
}

/// A flow with a recent note.
#[derive(Clone, Copy, Debug)]
struct RecentFlow {
    /// The tick of the last note; 0 means none.
    tick: u64,
    /// Packets since that note.
    since: SeenFlow,
}

/// The packet thread's side: flows with recent notes, and the packets counted since.
#[derive(Debug)]
pub(crate) struct RecentFlows {
    places: Box<[RecentFlow]>,
    /// The hash of the flow in each place. They are apart, so that they stay in the cache.
    hashes: Box<[u64]>,
    /// The position that is checked next for uncounted packets.
    hand: usize,
    /// Whether a place may have packets that no note has reported.
    has_counts: bool,
    backlog: NoteBacklog,
}

impl RecentFlows {
    /// Prepares notes for tables with so many entries in all. Senders must not know the seed.
    pub(crate) fn new(entries: usize, seed: u64) -> Self {
        let since =
            SeenFlow { shard: ShardId(0), key: Key([0; 5]), at: Time(0), tally: Tally::ZERO };
        Self {
            places: vec![RecentFlow { tick: 0, since }; REMEMBERED].into_boxed_slice(),
            hashes: vec![0; REMEMBERED].into_boxed_slice(),
            hand: 0,
            has_counts: false,
            backlog: NoteBacklog::new(entries, seed),
        }
    }

    /// Records a packet of a flow. If the flow has a recent note, its counts wait for the next
    /// note.
    pub(crate) fn note(
        &mut self,
        queue: &NoteQueue,
        shard: ShardId,
        key: &Key,
        now: Time,
        tally: Tally,
    ) {
        self.note_by_hash(queue, hash_of(0, shard, key), now, tally, || Some((shard, *key)));
    }

    /// Records a packet of the flow with this hash. Asks for its key only if the flow is new here.
    #[inline]
    pub(crate) fn note_by_hash(
        &mut self,
        queue: &NoteQueue,
        hash: u64,
        now: Time,
        tally: Tally,
        flow: impl FnOnce() -> Option<(ShardId, Key)>,
    ) {
        let tick = (now.0 >> TICK_BITS) + 1;
        let at = hash as usize % REMEMBERED;
        if self.hashes[at] != hash {
            let Some((shard, key)) = flow() else { return queue.count_lost(1) };
            if !self.backlog.is_empty() {
                // The backlog merges the packets of a flow too. The flow in this place stays.
                return self.push(queue, &SeenFlow { shard, key, at: now, tally });
            }
            self.push_remaining(queue, at);
            let place = &mut self.places[at];
            (self.hashes[at], place.tick, place.since.shard, place.since.key) =
                (hash, 0, shard, key);
        }
        let place = &mut self.places[at];
        self.has_counts = true;
        place.since.at = now;
        place.since.tally = place.since.tally.plus(tally);
        if place.tick != tick || place.since.tally.is_large() {
            place.tick = tick;
            self.push_place(queue, at);
        }
        self.sweep(queue, tick);
    }

    /// Checks one position after the other, so that the counts of ended flows are reported as long
    /// as other flows continue.
    #[inline]
    fn sweep(&mut self, queue: &NoteQueue, tick: u64) {
        self.hand = (self.hand + 1) % REMEMBERED;
        if self.places[self.hand].tick != tick {
            self.push_remaining(queue, self.hand);
        }
    }

    /// Reports the counts of all flows without a recent note, however few packets have followed.
    pub(crate) fn report_old_counts(&mut self, queue: &NoteQueue, now: Time) {
        if !core::mem::take(&mut self.has_counts) {
            return;
        }
        let tick = (now.0 >> TICK_BITS) + 1;
        for at in 0..REMEMBERED {
            match self.places[at].tick == tick {
                true => self.has_counts = true,
                false => self.push_remaining(queue, at),
            }
        }
    }

    /// Reports all remaining counts, because no more packets will come.
    pub(crate) fn flush(&mut self, queue: &NoteQueue) {
        (0..REMEMBERED).for_each(|at| self.push_remaining(queue, at));
        lock(&queue.left_behind).extend(core::iter::from_fn(|| self.backlog.pop()));
    }

    #[inline]
    fn push_remaining(&mut self, queue: &NoteQueue, at: usize) {
        if !self.places[at].since.tally.is_zero() {
            self.push_place(queue, at);
        }
    }

    fn push_place(&mut self, queue: &NoteQueue, at: usize) {
        let flow = self.places[at].since;
        self.places[at].since.tally = Tally::ZERO;
        self.push(queue, &flow);
    }

    /// Queues a note behind all that wait.
    fn push(&mut self, queue: &NoteQueue, flow: &SeenFlow) {
        if self.backlog.is_empty() {
            if queue.notes.push(*flow).is_ok() {
                return;
            }
            queue.has_backlog.store(true, Ordering::Relaxed);
        }
        if !self.backlog.add(flow) {
            queue.count_lost(1);
        }
    }

    /// Whether [`Self::move_backlog`] has work.
    #[inline]
    pub(crate) fn can_move_backlog(&self, queue: &NoteQueue) -> bool {
        !self.backlog.is_empty() && !queue.notes.is_full()
    }

    /// Moves some notes from the backlog to the queue.
    #[cold]
    pub(crate) fn move_backlog(&mut self, queue: &NoteQueue) {
        let room = queue.notes.capacity() - queue.notes.len();
        for flow in core::iter::from_fn(|| self.backlog.pop()).take(room.min(MOVED_AT_ONCE)) {
            let pushed = queue.notes.push(flow);
            debug_assert!(pushed.is_ok(), "no other thread fills the queue");
        }
        queue.has_backlog.store(!self.backlog.is_empty(), Ordering::Relaxed);
    }
}

/// The notes for one shard that its owner has not confirmed yet.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) flows: VecDeque<SeenFlow>,
    /// The time of the first message without an answer.
    silent_since: Option<Time>,
}

impl Outbox {
    pub(super) const fn is_unanswered(&self) -> bool {
        self.silent_since.is_some()
    }

    /// Sends the oldest notes. Gives all of them up if no owner has answered for too long, and
    /// returns their number.
    pub(super) async fn send(&mut self, context: &LinkContext, shard: ShardId) -> usize {
        let now = boot_now();
        let note = |&SeenFlow { key, at, tally, .. }: &SeenFlow| {
            let age_ms = u32::try_from(now.since_ns(at) / 1_000_000).unwrap_or(u32::MAX);
            SeenNote { key, age_ms, tally }
        };
        let seen: Vec<SeenNote> = self.flows.iter().take(SEEN_NOTES_MAX).map(note).collect();
        let count = seen.len();
        match deliver(context, shard, seen).await {
            Delivery::Confirmed => {
                self.flows.drain(..count);
                self.silent_since = None;
                return 0;
            }
            // A paused owner reads each copy later, and must count the packets only once.
            Delivery::Unknown => {
                self.flows.iter_mut().take(count).for_each(|flow| flow.tally = Tally::ZERO);
            }
            Delivery::Failed => {}
        }
        let is_over = now.since_ns(*self.silent_since.get_or_insert(now)) >= SILENCE_NS_MAX;
        if is_over { self.flows.drain(..).count() } else { 0 }
    }
}

/// The result of one message with notes.
enum Delivery {
    Confirmed,
    /// No owner has taken the notes.
    Failed,
    /// The owner may have taken them, or may still do so.
    Unknown,
}

/// Runs the store's side until the thread's side is gone. `bell` wakes the packet thread.
pub(crate) async fn run_note_sender(
    context: LinkContext,
    queue: Arc<NoteQueue>,
    bell: Arc<Doorbell>,
) {
    let mut outboxes: BTreeMap<ShardId, Outbox> = BTreeMap::new();
    let mut is_behind = false;
    loop {
        sleep(if is_behind { EVERY_WITH_BACKLOG } else { on_beat(EVERY) }).await;
        let is_last = Arc::strong_count(&queue) == 1;
        let queued = core::iter::from_fn(|| queue.notes.pop()).take(SEEN_NOTES_MAX);
        let left_behind = core::mem::take(&mut *lock(&queue.left_behind));
        for flow in queued.chain(left_behind) {
            outboxes.entry(flow.shard).or_default().flows.push_back(flow);
        }
        is_behind = !is_last && queue.has_backlog.load(Ordering::Relaxed);
        if is_behind {
            bell.ring();
        }
        let sent = outboxes.iter_mut().map(|(shard, outbox)| outbox.send(&context, *shard));
        queue.count_lost(join_all(sent).await.into_iter().sum());
        outboxes.retain(|_, outbox| !outbox.flows.is_empty());
        is_behind |= outboxes.values().any(|outbox| !outbox.is_unanswered());
        if is_last && outboxes.is_empty() {
            return;
        }
    }
}

/// Sends notes to the owner of their shard.
async fn deliver(context: &LinkContext, shard: ShardId, seen: Vec<SeenNote>) -> Delivery {
    let Some(group) = context.shards.get(&shard) else { return Delivery::Failed };
    let answer = match context.target(group) {
        None => return Delivery::Failed,
        Some(owner) if owner == context.node => Ok(group.note_seen(&seen)),
        Some(owner) => {
            let request = Request::Seen(shard, seen);
            let answer = context.transport.call(owner, &request, TIMEOUT).await;
            group.view.learn(owner, answer.as_ref());
            answer
        }
    };
    match answer {
        Ok(Response::Noted) => Delivery::Confirmed,
        Err(CallError::Timeout | CallError::Broken | CallError::Garbage(_)) => Delivery::Unknown,
        _ => Delivery::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_flow_makes_few_notes_and_only_notes_beyond_the_backlog_are_lost() {
        let queue = NoteQueue::new();
        let mut recent_flows = RecentFlows::new(3, 0);
        let key = |number| Key([1, number, 0, 0, 0]);
        let mut note = |number, ms| {
            recent_flows.note(&queue, ShardId(1), &key(number), Time::from_ms(ms), Tally::ZERO);
        };
        (1_000..1_070).for_each(|ms| note(7, ms));
        assert_eq!(queue.notes.len(), 1);
        note(7, 2_000);
        note(8, 2_000);
        assert_eq!((queue.notes.len(), queue.lost()), (3, 0));
        let first = SeenFlow {
            shard: ShardId(1),
            key: key(7),
            at: Time::from_ms(1_000),
            tally: Tally::ZERO,
        };
        assert_eq!(queue.notes.pop(), Some(first));
        (100..100 + SEEN_NOTES_MAX as u64 + 3).for_each(|number| note(number, 3_000));
        assert_eq!((queue.notes.len(), queue.lost()), (SEEN_NOTES_MAX, 2));
    }

    #[test]
    fn the_last_counts_are_reported_although_no_packet_follows() {
        let queue = NoteQueue::new();
        let mut recent_flows = RecentFlows::new(0, 0);
        let key = Key([1, 7, 0, 0, 0]);
        let now = Time::from_ms(1_000);
        for bytes in [100, 200] {
            recent_flows.note(&queue, ShardId(1), &key, now, Tally::packet(bytes));
        }
        recent_flows.report_old_counts(&queue, now);
        assert_eq!(queue.notes.pop().map(|flow| flow.tally), Some(Tally::packet(100)));
        assert_eq!(queue.notes.pop(), None);
        recent_flows.report_old_counts(&queue, now.plus_ms(300));
        assert_eq!(queue.notes.pop().map(|flow| flow.tally), Some(Tally::packet(200)));
        assert!(!recent_flows.has_counts);
    }

    /// Every packet is counted once, whichever flows share a position and however long they pause.
    #[test]
    fn all_packet_counts_are_reported_as_long_as_other_flows_continue() {
        let queue = NoteQueue::new();
        let mut recent_flows = RecentFlows::new(0, 0);
        let key = |number| Key([1, number, 0, 0, 0]);
        let mut counted = Tally::ZERO;
        let mut told = Tally::ZERO;
        let mut sum = || {
            while let Some(flow) = queue.notes.pop() {
                told = told.plus(flow.tally);
            }
            told
        };
        for at in 0..20_000_u64 {
            let tally = Tally::packet((at % 1400) as u16);
            counted = counted.plus(tally);
            recent_flows.note(
                &queue,
                ShardId(2),
                &key(at * at % 5_003),
                Time::from_ms(at / 20),
                tally,
            );
            sum();
        }
        assert!(sum().packets() < 20_000, "some wait for their flow's next note");
        for at in 0..REMEMBERED as u64 {
            recent_flows.note(&queue, ShardId(2), &key(1), Time::from_ms(9_000 + at), Tally::ZERO);
        }
        assert_eq!((sum(), queue.lost()), (counted, 0));
        let last = Tally::packet(60);
        (0..3).for_each(|_| {
            recent_flows.note(&queue, ShardId(2), &key(1), Time::from_ms(20_000), last)
        });
        assert_eq!(sum().packets(), counted.packets() + 1, "the others wait for the next tick");
        recent_flows.flush(&queue);
        assert_eq!(sum().packets(), counted.packets() + 3);
    }
}
