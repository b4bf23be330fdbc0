//! A pipe's access to the state, with a check of each answer that it gives as a follower.

use crate::evidence::follower_checks::Witness;
use nearstate_nf_node::state::cluster::ClusterAccess;
use nearstate_nf_node::state_access::{
    Access, Completion, QueueFull, Reach, ReadAnswer, StateAccess, Token,
};
use nearstate_store::large::{LargeAnswer, LargeEdit, LargeRequest};
use nearstate_store::{
    Entry, Key, KeyHash, LeaseCell, ShardId, SlotId, Spot, Tally, Time, Transaction,
};
use std::sync::Arc;

/// See the module documentation.
pub(crate) struct CheckedAccess {
    pub(crate) inner: ClusterAccess,
    /// The owner's leases of the process, starting with shard 1.
    pub(crate) leases: Vec<Arc<LeaseCell>>,
    /// Missing if no node reads as a follower.
    pub(crate) witness: Option<Witness>,
}

impl CheckedAccess {
    /// Returns the checks and the shard, if a local answer rests on a replica lease that still
    /// holds. The pipe sends nothing under a lease that has ended since its look at the clock.
    fn as_follower(&self, now: Time, slot: SlotId, until: Time) -> Option<(&Witness, ShardId)> {
        let witness = self.witness.as_ref().filter(|witness| witness.is_before(until))?;
        let (shard, _) = self.inner.shard(slot);
        (!self.leases[shard - 1].is_valid(now)).then_some((witness, ShardId(shard as u16)))
    }

    fn check(&self, now: Time, slot: SlotId, key: &Key, entry: &Entry, answer: ReadAnswer) {
        if let ReadAnswer::Here { found, access: Access::Local, valid_until } = answer
            && let Some((witness, shard)) = self.as_follower(now, slot, valid_until)
        {
            if found { witness.read(shard, key, entry) } else { witness.missed(shard, key) }
        }
    }
}

impl StateAccess for CheckedAccess {
    fn read(
        &mut self,
        now: Time,
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let answer = self.inner.read(now, request, wanted, into);
        self.check(now, request.1, wanted.0, into, answer);
        answer
    }

    fn read_seen(
        &mut self,
        seen: (Time, Tally),
        request: (Token, SlotId),
        wanted: (&Key, KeyHash),
        into: &mut Entry,
    ) -> ReadAnswer {
        let answer = self.inner.read_seen(seen, request, wanted, into);
        self.check(seen.0, request.1, wanted.0, into, answer);
        answer
    }

    fn look_again(
        &mut self,
        seen: (Time, Tally),
        spots: &[Spot],
        alive: u8,
    ) -> Option<(Access, Time)> {
        let answer = self.inner.look_again(seen, spots, alive);
        if let (Some((Access::Local, until)), Some(first)) = (answer, spots.first())
            && let Some((witness, shard)) = self.as_follower(seen.0, first.slot(), until)
        {
            witness.cached(shard, spots);
        }
        answer
    }

    fn prefetch(&self, slot: SlotId, key: &Key) -> KeyHash {
        self.inner.prefetch(slot, key)
    }

    fn prefetch_entry(&self, slot: SlotId, hash: KeyHash) -> KeyHash {
        self.inner.prefetch_entry(slot, hash)
    }

    fn saw(&mut self, seen: (Time, Tally), slot: SlotId, key: &Key) {
        self.inner.saw(seen, slot, key);
    }

    fn probably_lacks(&self, now: Time, slot: SlotId, key: &Key, is_syn: bool) -> bool {
        self.inner.probably_lacks(now, slot, key, is_syn)
    }

    fn spot(&self, key: &Key, stamp: u64) -> Option<Spot> {
        self.inner.spot(key, stamp)
    }

    fn prefetch_spot(&self, spot: Spot) {
        self.inner.prefetch_spot(spot);
    }

    fn looks_at_burst(&mut self, now: Time, packets: usize) -> bool {
        self.inner.looks_at_burst(now, packets)
    }

    fn count_arrivals(&mut self, slot: SlotId, packets: u32) {
        self.inner.count_arrivals(slot, packets);
    }

    fn reach(&mut self, now: Time, slot: SlotId) -> Reach {
        self.inner.reach(now, slot)
    }

    fn shard(&self, slot: SlotId) -> (usize, bool) {
        self.inner.shard(slot)
    }

    fn submit(&mut self, now: Time, token: Token, asked: &Transaction) -> Result<(), QueueFull> {
        self.inner.submit(now, token, asked)
    }

    fn poll(&mut self, now: Time) -> Option<Completion> {
        self.inner.poll(now)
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

    fn poll_large(&mut self, now: Time) -> Option<(Token, Option<LargeAnswer>)> {
        self.inner.poll_large(now)
    }

    fn recycle_large(&mut self, answer: LargeAnswer) {
        self.inner.recycle_large(answer);
    }

    fn take_replica_reads(&mut self) -> u64 {
        self.inner.take_replica_reads()
    }

    fn must_poll(&self) -> bool {
        self.inner.must_poll()
    }
}
