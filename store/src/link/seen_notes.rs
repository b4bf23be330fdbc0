//! Reports to a shard's owner which entries packets on other nodes have found.
//!
//! A packet thread writes a note to a bounded queue, at most one in a while for each flow, with the
//! packets counted since the last note. If the queue is full, the loss is counted, and the flow may
//! expire slightly earlier. A task regularly sends the collected notes to the owners, which mark
//! the entries in their tables. A note that could not be delivered is sent again with its age, as
//! long as it is recent enough to matter.
//!
//! Packets never wait for this task.

#![expect(clippy::disallowed_methods, reason = "sends every now and then")]

use crate::host::clock::{boot_now, on_beat};
use crate::key::Key;
use crate::limits::SEEN_NOTES_MAX;
use crate::link::LinkContext;
use crate::net::messages::{Request, Response};
use crate::tally::Tally;
use crate::transaction::SeenNote;
use crate::types::{ShardId, Time};
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use crossbeam::queue::ArrayQueue;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::sleep;

/// Interval between two messages. It is much shorter than the time that owners add to each
/// deadline.
const EVERY: Duration = Duration::from_millis(250);
/// Timeout for one message.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Older notes are not sent again.
const AGE_NS_MAX: u64 = 5_000_000_000;
/// Number of flows with a remembered last note, so that a busy flow does not cause a note for each
/// packet.
const REMEMBERED: usize = 4096;
/// How long a note is remembered: 2^28 ns, about 268 ms.
const TICK_BITS: u32 = 28;

const _: () = assert!(EVERY.as_millis() as u64 * 2 < crate::flow::upkeep::SOFT_STATE_MS);

/// The packets that found an entry, and the time of the last one by this node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SeenFlow {
    key: Key,
    at: Time,
    tally: Tally,
}

/// Notes of one packet thread on their way to the store.
#[derive(Debug)]
pub(crate) struct NoteQueue {
    notes: ArrayQueue<(ShardId, SeenFlow)>,
    lost: AtomicU64,
    /// Lost notes that only the packet thread counts, which needs no atomic addition.
    lost_here: AtomicU64,
}

impl NoteQueue {
    pub(crate) fn new() -> Self {
        Self {
            notes: ArrayQueue::new(SEEN_NOTES_MAX),
            lost: AtomicU64::new(0),
            lost_here: AtomicU64::new(0),
        }
    }

    /// Returns the number of notes that were lost, because the queue was full or no owner answered
    /// in time.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed) + self.lost_here.load(Ordering::Relaxed)
    }

    #[inline]
    fn count_lost_here(&self) {
        self.lost_here.store(self.lost_here.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
    }

    fn push(&self, shard: ShardId, flow: SeenFlow) {
        if self.notes.push((shard, flow)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A flow with a recent note.
#[derive(Clone, Copy, Debug)]
struct RecentFlow {
    /// The tick of the last note; 0 means none.
    tick: u64,
    shard: ShardId,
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
}

impl RecentFlows {
    pub(crate) fn new() -> Self {
        let since = SeenFlow { key: Key([0; 5]), at: Time(0), tally: Tally::ZERO };
        let none = RecentFlow { tick: 0, shard: ShardId(0), since };
        Self {
            places: vec![none; REMEMBERED].into_boxed_slice(),
            hashes: vec![0; REMEMBERED].into_boxed_slice(),
            hand: 0,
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
        let hash = key.0.iter().fold(u64::from(shard.0), |hash, word| {
            let wide = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15_u128;
            (wide >> 64) as u64 ^ wide as u64
        });
        self.note_by_hash(queue, hash, now, tally, || Some((shard, *key)));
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
        let is_new = self.hashes[at] != hash;
        if is_new && queue.notes.is_full() {
            // The note would be lost. The flow in this place keeps its counts instead.
            return queue.count_lost_here();
        }
        self.sweep(queue, tick);
        let place = &mut self.places[at];
        if is_new {
            let Some((shard, key)) = flow() else { return queue.count_lost_here() };
            Self::push_remaining(queue, place);
            (self.hashes[at], place.tick, place.shard, place.since.key) = (hash, 0, shard, key);
        }
        place.since.at = now;
        place.since.tally = place.since.tally.plus(tally);
        if place.tick != tick || place.since.tally.is_large() {
            place.tick = tick;
            queue.push(place.shard, place.since);
            place.since.tally = Tally::ZERO;
        }
    }

    /// Checks one position after the other, so that the counts of ended flows are reported as long
    /// as other flows continue.
    #[inline]
    fn sweep(&mut self, queue: &NoteQueue, tick: u64) {
        self.hand = (self.hand + 1) % REMEMBERED;
        let place = &mut self.places[self.hand];
        if place.tick != tick {
            Self::push_remaining(queue, place);
        }
    }

    /// Reports all remaining counts, because no more packets will come.
    pub(crate) fn flush(&mut self, queue: &NoteQueue) {
        self.places.iter_mut().for_each(|place| Self::push_remaining(queue, place));
    }

    #[inline]
    fn push_remaining(queue: &NoteQueue, place: &mut RecentFlow) {
        if !place.since.tally.is_zero() {
            queue.push(place.shard, place.since);
            place.since.tally = Tally::ZERO;
        }
    }
}

/// Runs the store's side until the thread's side is gone.
pub(crate) async fn run_note_sender(context: LinkContext, queue: Arc<NoteQueue>) {
    while Arc::strong_count(&queue) > 1 || !queue.notes.is_empty() {
        sleep(on_beat(EVERY)).await;
        let mut groups: BTreeMap<ShardId, Vec<SeenFlow>> = BTreeMap::new();
        let waiting = core::iter::from_fn(|| queue.notes.pop());
        for (shard, flow) in waiting.take(SEEN_NOTES_MAX) {
            groups.entry(shard).or_default().push(flow);
        }
        let sent = groups.into_iter().map(|(shard, seen)| send(&context, shard, seen));
        let now = boot_now();
        for (shard, seen) in join_all(sent).await {
            let (young, old): (Vec<_>, Vec<_>) =
                seen.into_iter().partition(|flow| now.since_ns(flow.at) < AGE_NS_MAX);
            queue.lost.fetch_add(old.len() as u64, Ordering::Relaxed);
            young.into_iter().for_each(|flow| queue.push(shard, flow));
        }
    }
}

/// Sends the notes of one shard. Returns those that could not be delivered.
async fn send(
    context: &LinkContext,
    shard: ShardId,
    flows: Vec<SeenFlow>,
) -> (ShardId, Vec<SeenFlow>) {
    let now = boot_now();
    let note = |&SeenFlow { key, at, tally }: &SeenFlow| {
        let age_ms = u32::try_from(now.since_ns(at) / 1_000_000).unwrap_or(u32::MAX);
        SeenNote { key, age_ms, tally }
    };
    let seen: Vec<SeenNote> = flows.iter().map(note).collect();
    let Some(group) = context.shards.get(&shard) else { return (shard, flows) };
    let got_through = match context.target(group) {
        None => false,
        Some(owner) if owner == context.node => {
            matches!(group.note_seen(&seen), Response::Noted)
        }
        Some(owner) => {
            let request = Request::Seen(shard, seen);
            let answer = context.transport.call(owner, &request, TIMEOUT).await;
            group.view.learn(owner, answer.as_ref());
            matches!(answer, Ok(Response::Noted))
        }
    };
    (shard, if got_through { Vec::new() } else { flows })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_flow_makes_few_notes_and_a_full_queue_counts_lost_ones() {
        let queue = NoteQueue::new();
        let mut recent_flows = RecentFlows::new();
        let key = |number| Key([1, number, 0, 0, 0]);
        let mut note = |number, ms| {
            recent_flows.note(&queue, ShardId(1), &key(number), Time::from_ms(ms), Tally::ZERO);
        };
        (1_000..1_070).for_each(|ms| note(7, ms));
        assert_eq!(queue.notes.len(), 1);
        note(7, 2_000);
        note(8, 2_000);
        assert_eq!((queue.notes.len(), queue.lost()), (3, 0));
        let first = SeenFlow { key: key(7), at: Time::from_ms(1_000), tally: Tally::ZERO };
        assert_eq!(queue.notes.pop(), Some((ShardId(1), first)));
        (100..100 + SEEN_NOTES_MAX as u64 + 3).for_each(|number| note(number, 3_000));
        assert_eq!((queue.notes.len(), queue.lost()), (SEEN_NOTES_MAX, 5));
    }

    /// Every packet is counted once, whichever flows share a position and however long they pause.
    #[test]
    fn all_packet_counts_are_reported_as_long_as_other_flows_continue() {
        let queue = NoteQueue::new();
        let mut recent_flows = RecentFlows::new();
        let key = |number| Key([1, number, 0, 0, 0]);
        let mut counted = Tally::ZERO;
        let mut told = Tally::ZERO;
        let mut sum = || {
            while let Some((_, flow)) = queue.notes.pop() {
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
