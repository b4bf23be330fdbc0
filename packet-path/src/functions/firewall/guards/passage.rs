//! The firewall's entry of a flow before a packet, and the write that the packet requests.

use crate::extension::{Call, Halt};
use crate::functions::firewall::{self, Flow};
use crate::nf::state_key;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Condition, Entry, Key, Value};

/// The key of a packet's flow at the firewall, and its entry before the firewall has run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Passage {
    pub(super) key: Key,
    pub(super) before: Option<Entry>,
}

impl Passage {
    /// Reads the entry without renewing it, because a guard may drop the packet.
    pub(super) fn begin(call: &mut Call<'_>) -> Result<Self, Halt> {
        let key = state_key::firewall(call.tenant(), &call.tuple());
        let before = call.peek(call.slot(), &key)?;
        if before.is_none() {
            // The firewall may find an entry that another node has just written.
            call.keep_from_cache();
        }
        Ok(Self { key, before })
    }

    /// Lets the packet's changes fail if the entry has changed since [`Passage::begin`].
    ///
    /// This replaces the firewall's own condition, which comes from a later read.
    pub(super) fn require_unchanged(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let Self { key, before } = *self;
        call.require(
            before.map_or(Condition::Absent(key), |it| Condition::Version(key, it.version)),
        )
    }
}

/// What a packet does to its flow at the firewall.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) before: Option<Value>,
    pub(super) after: Value,
    /// The flow's new lifetime, if the packet writes the entry.
    pub(super) ttl_s: Option<u32>,
    /// The flow in the direction of its first packet.
    pub(super) opening: FlowTuple,
    pub(super) opened_from: Side,
    /// Whether the packet is the first one of a connection.
    pub(super) opens: bool,
}

impl Turn {
    pub(super) fn of(passage: &Passage, call: &mut Call<'_>) -> Option<Self> {
        let tuple = call.tuple();
        let before = passage.before.map(|entry| entry.value);
        let opens = call.decisions().opens_flow;
        let write = call.requested(&passage.key);
        let after = write.as_ref().map(|write| *write.value).or(before)?;
        let Flow { opened_by_high, opened_from, .. } = Flow::decode(&after)?;
        let is_from_opener = (tuple.source > tuple.destination) == opened_by_high;
        Some(Self {
            before,
            after,
            ttl_s: write.map(|write| write.ttl_s),
            opening: if is_from_opener { tuple } else { tuple.reversed() },
            opened_from,
            opens,
        })
    }

    pub(super) fn ends_handshake(&self) -> bool {
        self.before.as_ref().is_some_and(firewall::is_half_open)
            && !firewall::is_half_open(&self.after)
    }
}
