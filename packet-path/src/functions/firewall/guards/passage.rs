//! The firewall's entry of a flow before a packet, and the write that the packet requests.

use crate::extension::shared_changes::append;
use crate::extension::{Call, Halt};
use crate::functions::firewall::tcp_state::TcpState;
use crate::functions::firewall::{self, Flow, FlowState};
use crate::nf::{Changes, state_key};
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Condition, Entry, Key, Value, Write};

/// The key of a packet's flow at the firewall, and its entry before the firewall has run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Passage {
    pub(super) key: Key,
    pub(super) before: Option<Entry>,
}

/// The value and lifetime that the firewall wants to write.
#[derive(Debug)]
pub(crate) struct Requested<'a> {
    pub(crate) value: &'a mut Value,
    pub(super) ttl_s: u32,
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
    pub(super) fn require_unchanged(&self, changes: &mut Changes) -> Result<(), Halt> {
        let Self { key, before } = *self;
        let unchanged =
            before.map_or(Condition::Absent(key), |entry| Condition::Version(key, entry.version));
        match changes.conditions.iter_mut().find(|condition| key_of(condition) == key) {
            Some(condition) => *condition = unchanged,
            None => append(changes, |changes| changes.conditions.push(unchanged))?,
        }
        Ok(())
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
        let write = requested(call.chain_changes(), &passage.key);
        let after = write.as_ref().map(|write| *write.value).or(before)?;
        let Flow { state, opened_by_high, opened_from, .. } = Flow::decode(&after)?;
        let is_from_opener = (tuple.source > tuple.destination) == opened_by_high;
        let is_reopened =
            |old: Flow| old.state != state && state == FlowState::Tcp(TcpState::SynSent);
        Some(Self {
            before,
            after,
            ttl_s: write.map(|write| write.ttl_s),
            opening: if is_from_opener { tuple } else { tuple.reversed() },
            opened_from,
            opens: before.as_ref().and_then(Flow::decode).is_none_or(is_reopened),
        })
    }

    pub(super) fn ends_handshake(&self) -> bool {
        self.before.as_ref().is_some_and(firewall::is_half_open)
            && !firewall::is_half_open(&self.after)
    }
}

/// Returns the key that a condition is about.
pub(super) const fn key_of(condition: &Condition) -> Key {
    let (Condition::Absent(key)
    | Condition::Present(key)
    | Condition::Version(key, _)
    | Condition::Expired(key, _)) = condition;
    *key
}

/// Returns what the changes write under a key.
pub(crate) fn requested<'a>(changes: &'a mut Changes, wanted: &Key) -> Option<Requested<'a>> {
    changes.writes.iter_mut().find_map(|write| match write {
        Write::Put { key, value, ttl_s, .. } if key == wanted => {
            Some(Requested { value, ttl_s: *ttl_s })
        }
        _ => None,
    })
}
