//! Marks released flows in their entry at the firewall.
//!
//! The flow cache checks three entries, and a firewall with a filtering NAT reads all of them. With
//! the mark a released flow needs no further entry, and costs as much as without the reassembler.

use super::connection::{Connection, Head, Phase};
use super::segment::Segment;
use super::storage::Found;
use crate::extension::{Call, Halt};
use crate::functions::firewall::tcp_state::TcpState;
use crate::functions::firewall::{self, DOMAIN_RELEASED, Flow, FlowState, RELEASED};
use crate::nf::state_key;
use crate::packet::headers::tcp::flags::{ACK, SYN};
use nearstate_placement::FlowTuple;
use nearstate_store::{Condition, Entry, Fill, Key, SlotId, Value, Write};

/// The word of the firewall's entry that has a released connection's first sequence numbers.
const HANDSHAKE_WORD: usize = 3;

/// The sequence numbers at which the two streams of a connection begin.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handshake {
    pub(super) client: u32,
    pub(super) server: u32,
}

impl Handshake {
    const fn word(self) -> u64 {
        (self.client as u64) << 32 | self.server as u64
    }

    /// Returns the word of an entry, unless the window checks use it.
    fn word_in(value: &Value) -> Option<u64> {
        (firewall::windows(value) == [0; 4]).then_some(value.0[HANDSHAKE_WORD])
    }

    fn write(self, key: Key, old: &Value) -> Option<Write> {
        let amount = self.word().wrapping_sub(Self::word_in(old)?) as i64;
        Some(Write::Add { key, at: 8 * HANDSHAKE_WORD as u8, amount })
    }
}

/// The bit of one reassembler for a released flow. The next bit says that a rule has passed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark(u64);

impl Mark {
    /// That of a reassembler which leaves the firewall's entry alone.
    pub(super) const NONE: Self = Self(0);
    pub(super) const OF_STREAMS: Self = Self(RELEASED);
    pub(super) const OF_DOMAINS: Self = Self(DOMAIN_RELEASED);

    const fn both(self) -> u64 {
        self.0 * 3
    }

    /// Unlike a put, an addition keeps the lifetime.
    const fn replacing(self, key: Key, old: &Value, bits: u64) -> Write {
        Write::Add { key, at: 0, amount: bits as i64 - (old.0[0] & self.both()) as i64 }
    }

    fn peek(self, call: &mut Call<'_>, slot: SlotId, key: &Key) -> Result<Option<Entry>, Halt> {
        if self == Self::NONE { Ok(None) } else { call.peek(slot, key) }
    }

    pub(super) fn is_passed(self, call: &mut Call<'_>) -> Result<bool, Halt> {
        let key = state_key::firewall(call.tenant(), &call.tuple());
        Ok(self
            .peek(call, call.slot(), &key)?
            .is_some_and(|it| it.value.0[0] & self.both() == self.both()))
    }

    /// Whether a flow is released. A write that the firewall has requested keeps the mark,
    /// unless it begins another connection.
    pub(super) fn is_set(
        self,
        call: &mut Call<'_>,
        slot: SlotId,
        tuple: &FlowTuple,
    ) -> Result<bool, Halt> {
        let key = state_key::firewall(call.tenant(), tuple);
        let Some(old) = self.peek(call, slot, &key)?.filter(|entry| entry.value.0[0] & self.0 != 0)
        else {
            return Ok(false);
        };
        let is_opening = |value: &Value| {
            Flow::decode(value).is_some_and(|it| it.state == FlowState::Tcp(TcpState::SynSent))
        };
        if let Some(write) = call.requested(&key) {
            write.value.0[0] &= !self.both();
            if is_opening(&old.value) || !is_opening(write.value) {
                write.value.0[0] |= old.value.0[0] & self.both();
            }
        }
        Ok(true)
    }

    /// Returns the condition that the firewall's entry stays as it is.
    pub(super) fn unchanged(
        self,
        call: &mut Call<'_>,
        slot: SlotId,
        tuple: &FlowTuple,
    ) -> Result<Option<Condition>, Halt> {
        let key = state_key::firewall(call.tenant(), tuple);
        Ok(self.peek(call, slot, &key)?.map(|entry| Condition::Version(key, entry.version)))
    }

    /// Whether a segment is a late copy of a released connection's SYN-ACK. Behind a copy of the
    /// SYN it would restart the streams, and the connection would hang.
    pub(super) fn is_old_answer(
        self,
        call: &mut Call<'_>,
        slot: SlotId,
        segment: &Segment<'_>,
    ) -> Result<bool, Halt> {
        if !segment.has(SYN) || !segment.has(ACK) || !segment.payload.is_empty() {
            return Ok(false);
        }
        let key = state_key::firewall(call.tenant(), &segment.tuple);
        let own = Handshake { client: segment.header.tcp_ack, server: segment.first_number() };
        let stored = self.peek(call, slot, &key)?.and_then(|it| Handshake::word_in(&it.value));
        Ok(stored == Some(own.word()) && own.word() != 0)
    }

    /// Requests the mark in the place of the flow's own entry. Returns `None` if the firewall
    /// has no entry without the mark.
    pub(super) fn set(
        self,
        call: &mut Call<'_>,
        own: &Found,
        tuple: &FlowTuple,
        is_passed: bool,
        handshake: Option<Handshake>,
    ) -> Result<Option<Halt>, Halt> {
        let key = state_key::firewall(call.tenant(), tuple);
        let unmarked =
            self.peek(call, own.slot, &key)?.filter(|entry| entry.value.0[0] & self.0 == 0);
        Ok(unmarked.map(|entry| {
            call.try_commit(own.slot, |changes| {
                changes
                    .conditions
                    .extend([own.unchanged(), Condition::Version(key, entry.version)]);
                let mark =
                    self.replacing(key, &entry.value, if is_passed { self.both() } else { self.0 });
                changes.writes.extend([mark, Write::Delete(own.key)]);
                changes.writes.extend(handshake.and_then(|it| it.write(key, &entry.value)));
            })
        }))
    }

    /// Gives a marked flow its own entry back, when a SYN comes that the firewall takes for
    /// a part of the old connection. That entry notices if the SYN is answered.
    pub(super) fn withdraw(
        self,
        call: &mut Call<'_>,
        own: Key,
        syn: &Segment<'_>,
        ttl_s: u32,
    ) -> Result<(), Halt> {
        let slot = call.slot();
        let key = state_key::firewall(call.tenant(), &syn.tuple);
        let is_old = |value: &Value| value.0[0] & self.0 != 0 && !firewall::is_half_open(value);
        let Some(entry) = self.peek(call, slot, &key)?.filter(|entry| is_old(&entry.value)) else {
            return Ok(());
        };
        let mut flow = Connection::<()>::begun_by(syn);
        flow.end_as(Phase::Released);
        flow.summary.is_passed = entry.value.0[0] & self.both() != self.0;
        let value =
            Head { tag: call.unique() | 1, summary: flow.summary, ..Head::default() }.encode();
        Err(call.commit(slot, |changes| {
            changes.conditions.push(Condition::Version(key, entry.version));
            changes.writes.push(self.replacing(key, &entry.value, 0));
            changes.writes.push(Write::Put { key: own, value, fill: Fill::default(), ttl_s });
        }))
    }
}
