//! The fast path of later fragments: all parked fragments of a datagram join its record with one
//! transaction.
//!
//! A fragment that arrives in a burst first claims the record, and waits for the end of the burst.
//! So the other fragments of the burst queue behind it. Its transaction then adds their bytes too.
//! After the commit they leave without a transaction of their own.
//!
//! **Invariant:** The record is the same as if the fragments had joined it one by one. Test:
//! `fragments_of_one_burst_end_as_if_they_came_one_by_one`.

use super::{EarlyFragments, ParkedFragment, ParkedFragments};
use crate::nf::fragments::{self, Decision, Departs, Joining};
use crate::pipe::flow_order::FlowOrder;
use crate::pipe::{Output, Pipe, Stages};
use crate::state_access::StateAccess;
use nearstate_store::{Entry, Key, Time, Value};
use std::collections::VecDeque;

/// The form in which a fragment leaves if a certain transaction takes effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Promise {
    /// Number of the attempt to join. A fragment may outlive the attempt that has made the promise.
    attempt: u64,
    departs: Option<Departs>,
}

/// The state of a pipe for joint transactions.
#[derive(Debug)]
pub(super) struct Gathering {
    /// Whether a burst with fragments or waiting packets is being processed.
    pub(super) is_open: bool,
    /// Places of the packets that wait for the end of the burst.
    waiting: VecDeque<u32>,
    attempts: u64,
}

impl Gathering {
    pub(super) fn new(places: usize) -> Self {
        Self { is_open: false, waiting: VecDeque::with_capacity(places), attempts: 0 }
    }
}

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Lets a fragment claim its record until the end of the burst. Returns `false` if it has to
    /// continue now.
    pub(super) fn gathers(&mut self, place: u32, record: &Key) -> bool {
        let gathering = &self.parked_fragments.gathering;
        let parked = self.parking.get_mut(place);
        if !gathering.is_open || parked.first_key.is_some() || self.flow_order.is_claimed(record) {
            return false;
        }
        parked.first_key = Some(*record);
        true
    }

    /// Resumes a packet at the end of the burst.
    pub(in crate::pipe) fn resume_after_burst(&mut self, place: u32) {
        self.parked_fragments.gathering.is_open = true;
        self.parked_fragments.gathering.waiting.push_back(place);
    }

    /// Continues with the packets that have waited for the end of the burst.
    #[inline(always)]
    pub(in crate::pipe) fn end_gathering(&mut self, now: Time, out: &mut impl Output) {
        if self.parked_fragments.gathering.is_open {
            self.resume_gathered(now, out);
        }
    }

    #[cold]
    fn resume_gathered(&mut self, now: Time, out: &mut impl Output) {
        self.parked_fragments.gathering.is_open = false;
        while let Some(place) = self.parked_fragments.gathering.waiting.pop_front() {
            self.resume(now, place, out);
        }
    }

    /// Returns the record `value` with the waiting fragments of its datagram, as far as they fit.
    /// `departs` is the form of the fragment at `place`, which sends the transaction.
    pub(super) fn join_together(
        &mut self,
        place: u32,
        record: &Key,
        mut value: Value,
        departs: Option<Departs>,
    ) -> Value {
        let Self { parked_fragments, early, flow_order, tenants, parking, .. } = self;
        let chain = &tenants.of(&parking.get(place).arrived.frame).chain;
        parked_fragments.gathering.attempts += 1;
        let attempt = parked_fragments.gathering.attempts;
        let sender = parked_fragments.get_mut(place);
        sender.promise = Some(Promise { attempt, departs });
        let name = sender.info.name.name;
        for other in followers(early, flow_order, sender, record) {
            let Some(other) = parked_fragments.of_datagram(other, name) else { break };
            let ParkedFragment { info, joined, promise, .. } = other;
            let datagram = &info.datagram;
            let piece = &info.piece;
            let prefix = chain.prefix();
            let joining = Joining { datagram, piece, opening: None, joined: None, prefix };
            // All other cases keep their order, and get a transaction of their own.
            let is_later = !piece.is_first() && joined.is_none();
            match fragments::decide(&joining, Some(&Entry { value, ..Entry::BLANK })) {
                Decision::Put { value: with, joins: departs @ Some(_) } if is_later => {
                    (value, *promise) = (with, Some(Promise { attempt, departs }));
                }
                _ => break,
            }
        }
        value
    }

    /// Records the outcome of a fragment's transaction, also for the fragments that were part of
    /// it.
    pub(in crate::pipe) fn note_outcome(&mut self, place: u32, is_committed: bool) {
        let Self { parked_fragments, early, flow_order, tenants, parking, .. } = self;
        let chain = &tenants.of(&parking.get(place).arrived.frame).chain;
        let sender = parked_fragments.get_mut(place);
        let Some(Promise { attempt, departs }) = sender.promise.take().filter(|_| is_committed)
        else {
            return;
        };
        sender.joined = departs;
        let name = sender.info.name.name;
        let record = fragments::record_key(chain.tenant(), name);
        for other in followers(early, flow_order, sender, &record) {
            let Some(other) = parked_fragments.of_datagram(other, name) else { break };
            if let Some(promise) = other.promise.take_if(|promise| promise.attempt == attempt) {
                other.joined = promise.departs;
            }
        }
    }
}

/// Returns the packets that wait for a fragment: for its datagram, its record, and its flow.
fn followers<'a>(
    early: &'a EarlyFragments,
    flow_order: &'a FlowOrder,
    sender: &ParkedFragment,
    record: &Key,
) -> impl Iterator<Item = u32> + use<'a> {
    let of_flow = sender.flow.map(|flow| flow_order.waiters(&flow)).into_iter().flatten();
    early.of_datagram(sender.info.name.name).chain(flow_order.waiters(record)).chain(of_flow)
}

impl ParkedFragments {
    /// Returns the packet in a place if it is a fragment of this datagram.
    fn of_datagram(&mut self, place: u32, name: u64) -> Option<&mut ParkedFragment> {
        self.fragments[place as usize].as_mut().filter(|fragment| fragment.info.name.name == name)
    }
}
