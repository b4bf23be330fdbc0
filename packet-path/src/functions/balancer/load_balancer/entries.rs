//! The two entries of a balanced flow, and the changes that create and end them.

use super::{Choice, Phase};
use crate::functions::balancer::balanced_life::{Place, Turn};
use crate::nf::decisions::BalancerStep;
use crate::nf::timeouts::Timeouts;
use crate::nf::{Changes, Packet, state_key};
use crate::packet::headers::tcp::Segment;
use nearstate_placement::FlowTuple;
use nearstate_store::{Condition, Endpoint, Entry, Key, TenantId, Write};

/// The word of a value with the revision of the verdicts under which the backend was chosen.
pub(crate) const REVISION_WORD: usize = 4;

/// A flow from a client to a service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientFlow {
    pub(crate) tenant: TenantId,
    pub(crate) protocol: u8,
    pub(crate) client: Endpoint,
    pub(crate) service: Endpoint,
}

/// A new choice for a flow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chosen {
    pub(crate) backend: Endpoint,
    /// The segment that has caused the choice.
    pub(crate) segment: Option<Segment>,
    pub(crate) epoch: u64,
    /// See [`REVISION_WORD`]. It is 0 without health checks.
    pub(crate) revision: u64,
}

impl ClientFlow {
    /// Returns the flow of a client's packet that the balancer has not translated yet.
    #[inline]
    pub(crate) fn of(packet: &Packet<'_>) -> Self {
        let FlowTuple { protocol, source: client, destination: service } = *packet.tuple();
        Self { tenant: packet.tenant, protocol, client, service }
    }

    /// Returns the key of the client's entry.
    #[inline]
    pub(crate) fn key(&self) -> Key {
        state_key::balance(self.tenant, self.protocol, self.client, self.service)
    }

    /// Returns the key of a backend's entry.
    #[inline]
    pub(crate) fn reply_key(&self, backend: Endpoint) -> Key {
        state_key::balance_reply(self.tenant, self.protocol, self.client, backend)
    }

    /// Returns the input for the hash of this flow.
    #[inline]
    pub(crate) fn to_bytes(self) -> [u8; 37] {
        let mut bytes = [0; 37];
        bytes[0] = self.protocol;
        bytes[1..19].copy_from_slice(&self.client.to_bytes());
        bytes[19..].copy_from_slice(&self.service.to_bytes());
        bytes
    }

    /// Requests the entries of a new choice. They replace those of the client's `old` entry.
    #[inline]
    pub(crate) fn open(
        &self,
        chosen: Chosen,
        old: Option<&Entry>,
        timeouts: &Timeouts,
        changes: &mut Changes,
    ) -> BalancerStep {
        let Chosen { backend, segment, epoch, revision } = chosen;
        let key = self.key();
        match old {
            None => changes.conditions.push(Condition::Absent(key)),
            Some(old) => {
                changes.conditions.push(Condition::Version(key, old.version));
                changes.writes.push(Write::Delete(self.reply_key(Choice::decode(&old.value).to)));
            }
        }
        let (client_phase, backend_phase) = Phase::at_first(segment);
        for (key, to, phase) in
            [(key, backend, client_phase), (self.reply_key(backend), self.service, backend_phase)]
        {
            let mut write = Choice { to, phase, epoch }.put(key, timeouts);
            if let Write::Put { value, .. } = &mut write {
                value.0[REVISION_WORD] = revision;
            }
            changes.writes.push(write);
        }
        if old.is_some() { BalancerStep::Moves } else { BalancerStep::Opens }
    }

    /// Requests a turn of the client, which has this entry.
    pub(crate) fn turn(
        &self,
        turn: Turn,
        entry: &Entry,
        timeouts: &Timeouts,
        changes: &mut Changes,
    ) {
        let key = self.reply_key(Choice::decode(&entry.value).to);
        turn.request(self.key(), entry, Place { key, to: self.service }, timeouts, changes);
    }
}
