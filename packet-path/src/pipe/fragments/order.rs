//! Keeps later fragments in the order of their flow, although they carry no ports.
//!
//! The pipe remembers the flow of each first fragment. A later fragment then queues behind the
//! packets of that flow, and holds the flow's claim until it leaves. A fragment that came before
//! its first one leaves directly after it.
//!
//! **Invariant:** Whole packets and fragments of a flow that arrive at one pipe leave in their
//! order. Test: `whole_and_fragmented_datagrams_of_a_flow_keep_their_order`.

use super::{ParkedFragment, Work};
use crate::pipe::flow_order::stateless_key;
use crate::pipe::parking::Parked;
use crate::pipe::walk::{Progress, Stop};
use crate::pipe::{Pipe, Stages};
use crate::state_access::StateAccess;
use nearstate_store::{Key, Time};

impl<S: StateAccess, C: Stages> Pipe<S, C> {
    /// Remembers the first key of a first fragment as the flow of its datagram.
    pub(super) fn note_flow(&mut self, now: Time, place: u32, key: Key) {
        let fragment = self.parked_fragments.get_mut(place);
        fragment.flow = Some(key);
        let name = fragment.info.name.name;
        let until = fragment.remembered_until(now);
        self.parked_fragments.flows.put(name, key, until);
    }

    /// Gives a later fragment its place in its flow, if that is known. Returns whether it has to
    /// wait for an earlier packet.
    pub(super) fn queues_in_flow(&mut self, now: Time, place: u32, name: u64) -> bool {
        let Some(key) = self.parked_fragments.flows.get(now, name) else { return false };
        self.parked_fragments.get_mut(place).flow = Some(key);
        let waits = self.flow_order.is_claimed(&key);
        if waits {
            self.wait_or_commit(now, place, Progress::Stopped(Stop::KeyClaimed(key)));
        } else {
            self.flow_order.claim(&key, place);
        }
        waits
    }

    /// Gives a decided packet that has read no key that of its flow. Returns the key if an earlier
    /// packet has claimed it.
    #[inline(always)]
    pub(in crate::pipe) fn claimed_stateless_key(&mut self, place: u32) -> Option<Key> {
        let Parked { arrived, first_key, .. } = self.parking.get_mut(place);
        if first_key.is_some() || arrived.work == Work::PcpRequest {
            return None;
        }
        let tenant = self.tenants.of(&arrived.frame).chain.tenant();
        *first_key = Some(stateless_key(tenant, &arrived.parsed.tuple));
        first_key.filter(|key| self.flow_order.is_claimed(key))
    }

    /// Releases the claims of a fragment that has left the parking place. Other fragments that
    /// waited for it continue before the whole packets that did.
    pub(in crate::pipe) fn release_fragment(
        &mut self,
        place: u32,
        fragment: &ParkedFragment,
        leaves: bool,
    ) {
        let Self { flow_order, parking, ready, early, .. } = self;
        early.count -= usize::from(fragment.checks > 0);
        if leaves && fragment.opening.is_some() && early.count > 0 {
            let flow = fragment.flow.filter(|flow| flow_order.is_claimed(flow));
            let mut before = None;
            early.wake(fragment.info.name.name, |next| match &flow {
                Some(flow) => flow_order.wait_behind(flow, next, before.replace(next)),
                None => ready.push_back(next),
            });
        }
        flow_order.release(place, |next| {
            parking.inherit_answers(next, place);
            let parked = parking.get_mut(next);
            // A fragment with a key has waited for the record, and not for its flow.
            if parked.arrived.work == Work::JoinRecord && parked.first_key.is_some() {
                ready.push_front(next);
            } else {
                ready.push_back(next);
            }
        });
    }
}
