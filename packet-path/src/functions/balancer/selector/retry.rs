//! Gives a repeated SYN another backend, if its backend has refused or ignored the last one.
//!
//! The client's own retransmission is the retry, so no node keeps a packet or a timer.
//!
//! **Invariant:** A connection stays once its backend has answered. That answer commits a change of
//! the client's entry before it leaves, and a retry needs that entry unchanged. Test:
//! `a_failed_syn_tries_other_backends_and_an_answered_one_stays`.

use super::{Memo, Request, Selector};
use crate::extension::{Call, Halt};
use crate::functions::balancer::balanced_life;
use crate::functions::balancer::load_balancer::Choice;
use crate::functions::balancer::load_balancer::entries::ClientFlow;
use crate::functions::balancer::policy::Retries;
use crate::nf::state_key;
use crate::packet::Transport;
use crate::packet::headers::tcp::Segment;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Endpoint, Entry, Key};

/// The retries so far are byte 20 of the backend's entry. Each change of its phase clears them.
const RETRIES_WORD: usize = 2;
const RETRIES_SHIFT: u32 = 32;
/// Most backends that a refusal asks for room.
const ROOM_READS_MAX: usize = 8;

/// A further try of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry {
    /// The backend of the last try.
    pub(super) failed: usize,
    /// From 1.
    number: u8,
    terms: Retries,
}

impl Retry {
    /// Adds this retry to the requested entry of the new backend.
    pub(super) fn note(self, call: &mut Call<'_>, reply_key: &Key) {
        if let Some(requested) = call.requested(reply_key) {
            requested.value.0[RETRIES_WORD] |= u64::from(self.number) << RETRIES_SHIFT;
        }
        call.count_commit(self.terms.made, 1);
    }
}

impl Selector {
    /// Drops a backend's refusal of a SYN if the connection may try another one.
    pub(super) fn hide_refusal(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        // A reset that answers another segment than a SYN has that segment's number.
        let refuses = match call.tcp() {
            Some(tcp) => Segment::of(tcp.flags()) == Segment::Reset && tcp.sequence() == 0,
            None => matches!(call.packet().parsed.transport, Transport::IcmpError { .. }),
        };
        if call.side() != Side::Inside || !refuses {
            return Ok(());
        }
        let FlowTuple { protocol, source: backend, destination: client } = call.tuple();
        let tenant = call.tenant();
        let key = state_key::balance_reply(tenant, protocol, client, backend);
        let Some(reply) = call.peek(call.slot(), &key)? else {
            return Ok(());
        };
        let flow =
            ClientFlow { tenant, protocol, client, service: Choice::decode(&reply.value).to };
        let Some(request) = self.request_of(call, flow, None) else { return Ok(()) };
        match request.next_try(call, backend, &reply) {
            Some(retry) if request.has_room_for(call, retry)? => Err(retry.terms.refused.drop()),
            _ => Ok(()),
        }
    }
}

impl Request<'_> {
    /// Without room elsewhere, a client would try the refusing backend until its timeout.
    fn has_room_for(&self, call: &mut Call<'_>, retry: Retry) -> Result<bool, Halt> {
        let Some(limits) = &self.policy.limits else { return Ok(true) };
        let others = self.candidates(call).without(Some(retry.failed));
        let next = others.after(retry.failed, self.hash()).unwrap_or(0);
        for backend in others.circle_from(next).take(ROOM_READS_MAX) {
            if limits.has_room(call, self.table, backend)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the retry that this packet must make. `entry` is that of the client.
    pub(super) fn retry(
        &self,
        call: &mut Call<'_>,
        entry: Option<&Entry>,
    ) -> Result<Option<Retry>, Halt> {
        if self.policy.retries.is_none() || self.segment != Some(Segment::Syn) {
            return Ok(None);
        }
        let mut due = None;
        if let Some(entry) = entry.filter(|entry| balanced_life::is_new(&entry.value))
            && let backend = Choice::decode(&entry.value).to
            && let Some(reply) = call.peek(call.slot(), &self.flow.reply_key(backend))?
        {
            due = self.next_try(call, backend, &reply);
        }
        // After its own commit, each SYN finds a backend that has not answered yet.
        let mut memo = Memo::of(call);
        if !memo.has_looked {
            memo = Memo { has_looked: true, retry: due.map_or(0, |it| it.number), ..memo };
            memo.keep(call);
        }
        Ok(due.filter(|due| due.number == memo.retry))
    }

    /// Returns the try after that of a backend with this entry, unless the backend has answered.
    fn next_try(&self, call: &Call<'_>, backend: Endpoint, reply: &Entry) -> Option<Retry> {
        let terms = self.policy.retries?;
        let made = (reply.value.0[RETRIES_WORD] >> RETRIES_SHIFT) as u8;
        let failed = self.table.number_of(&backend)?;
        let is_due = made < terms.most
            && balanced_life::is_new(&reply.value)
            && self.candidates(call).circle_from(0).any(|other| other != failed);
        is_due.then(|| Retry { failed, number: made + 1, terms })
    }
}
