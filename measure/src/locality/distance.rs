//! Emulates a network card that reads the other node's memory from a distance.
//!
//! Each remote read is answered from mapped memory, but the answer is held back until the distance
//! has passed. As with a card, the reads of a burst go out together, many can be under way, and the
//! thread polls for their answers. Remote entries cannot be checked in place, so each packet with
//! remote state reads again.

use crate::packet_path::cluster::SHARD;
use nearstate_packet_path::state_access::{
    Access, Completion, QueueFull, Reach, ReadAnswer, StateAccess, Token,
};
use nearstate_store::host::clock;
use nearstate_store::large::{LargeAnswer, LargeEdit, LargeRequest};
use nearstate_store::{Entry, Key, KeyHash, SlotId, Spot, Tally, Time, Transaction};
use std::collections::VecDeque;

/// An answer that is held back.
struct Held {
    token: Token,
    answer: (Option<Entry>, Access, Time),
    /// When it arrives, once the read has gone out.
    due: Time,
}

/// Access to state with remote reads from a distance.
pub(super) struct Distant<S> {
    inner: S,
    distance_ns: u64,
    /// In the order of their arrival.
    held: VecDeque<Held>,
    /// Number of reads at the end of `held` that have not gone out.
    unsent: usize,
    /// The last reading of the clock.
    time: Time,
}

impl<S: StateAccess> Distant<S> {
    /// Puts the remote state of an access at a distance. At most `window` reads are under way.
    pub(super) fn new(inner: S, distance_ns: u64, window: usize) -> Self {
        let held = VecDeque::with_capacity(window);
        Self { inner, distance_ns, held, unsent: 0, time: Time(0) }
    }

    fn is_local(&self, slot: SlotId) -> bool {
        self.inner.shard(slot).0 == usize::from(SHARD.0)
    }

    /// Sends the reads that were posted since the last call.
    fn send(&mut self) {
        if self.unsent > 0 {
            self.time = clock::boot_now();
            let due = self.time.plus_ns(self.distance_ns);
            self.held.iter_mut().rev().take(self.unsent).for_each(|held| held.due = due);
            self.unsent = 0;
        }
    }
}

impl<S: StateAccess> StateAccess for Distant<S> {
    #[inline]
    fn prefetch(&self, slot: SlotId, key: &Key) -> KeyHash {
        self.inner.prefetch(slot, key)
    }

    #[inline]
    fn prefetch_entry(&self, slot: SlotId, hash: KeyHash) -> KeyHash {
        self.inner.prefetch_entry(slot, hash)
    }

    #[inline]
    fn read(
        &mut self,
        now: Time,
        (token, slot): (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let answer = self.inner.read(now, (token, slot), wanted, into);
        match answer {
            ReadAnswer::Here { found, valid_until, .. } if !self.is_local(slot) => {
                let answer = (found.then_some(*into), Access::RemoteRdma, valid_until);
                self.held.push_back(Held { token, answer, due: Time(u64::MAX) });
                self.unsent += 1;
                ReadAnswer::Later
            }
            answer => answer,
        }
    }

    #[inline]
    fn read_seen(
        &mut self,
        seen: (Time, Tally),
        (token, slot): (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        if self.is_local(slot) {
            self.inner.read_seen(seen, (token, slot), wanted, into)
        } else {
            // The pipe calls `saw` once it has the answer.
            self.read(seen.0, (token, slot), wanted, into)
        }
    }

    fn saw(&mut self, seen: (Time, Tally), slot: SlotId, key: &Key) {
        self.inner.saw(seen, slot, key);
    }

    fn spot(&self, key: &Key, stamp: u64) -> Option<Spot> {
        self.inner.spot(key, stamp)
    }

    #[inline]
    fn prefetch_spot(&self, spot: Spot) {
        self.inner.prefetch_spot(spot);
    }

    #[inline(always)]
    fn look_again(
        &mut self,
        seen: (Time, Tally),
        spots: &[Spot],
        alive: u8,
    ) -> Option<(Access, Time)> {
        let is_local = self.is_local(spots.first()?.slot());
        if is_local { self.inner.look_again(seen, spots, alive) } else { None }
    }

    fn reach(&mut self, now: Time, slot: SlotId) -> Reach {
        self.inner.reach(now, slot)
    }

    fn shard(&self, slot: SlotId) -> (usize, bool) {
        self.inner.shard(slot)
    }

    fn submit(
        &mut self,
        now: Time,
        token: Token,
        transaction: &Transaction,
    ) -> Result<(), QueueFull> {
        self.inner.submit(now, token, transaction)
    }

    fn submit_large(
        &mut self,
        now: Time,
        token: Token,
        transaction: &Transaction,
        edit: &LargeEdit,
    ) -> Result<(), QueueFull> {
        self.inner.submit_large(now, token, transaction, edit)
    }

    fn load_large(
        &mut self,
        now: Time,
        token: Token,
        request: &LargeRequest,
    ) -> Result<(), QueueFull> {
        self.inner.load_large(now, token, request)
    }

    #[inline]
    fn poll_large(&mut self, now: Time) -> Option<(Token, Option<LargeAnswer>)> {
        self.inner.poll_large(now)
    }

    fn recycle_large(&mut self, answer: LargeAnswer) {
        self.inner.recycle_large(answer);
    }

    fn poll(&mut self, now: Time) -> Option<Completion> {
        self.send();
        let Some(first) = self.held.front() else { return self.inner.poll(now) };
        if first.due > self.time {
            self.time = clock::boot_now();
        }
        if first.due > self.time {
            return self.inner.poll(now);
        }
        let Held { token, answer, .. } = self.held.pop_front()?;
        Some(Completion::Read { token, answer: Some(answer) })
    }

    #[inline]
    fn must_poll(&self) -> bool {
        !self.held.is_empty() || self.inner.must_poll()
    }
}
