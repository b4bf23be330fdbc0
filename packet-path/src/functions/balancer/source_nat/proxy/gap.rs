//! The entry of a connection with a backend that has not acknowledged its PROXY header yet.
//!
//! Its key has the source and the backend, because a client can leave handshakes open at several
//! backends. Word 0 of its value is the start of the gap, and word 1 marks a lost header.

use crate::extension::State;
use crate::nf::state_key;
use nearstate_store::flow::upkeep::Ending;
use nearstate_store::{Entry, Key, Value, Write};

pub(in crate::functions::balancer::source_nat) const GAP: State =
    State::new(63, "proxy-header", "A PROXY header that its backend has not acknowledged yet.")
        .lifetime("until that acknowledgement, or as long as its connection")
        .described_by(describe)
        .ended_by(end);

/// The sequence numbers that a backend expects before the client's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) start: u32,
    /// Whether the backend has shown that it lacks the header.
    pub(super) is_missed: bool,
}

impl Gap {
    /// Returns how far a sequence number lies behind the header. Within it, that is negative.
    pub(super) const fn offset_behind(self, header_bytes: usize, number: u32) -> i32 {
        number.wrapping_sub(self.start).wrapping_sub(header_bytes as u32).cast_signed()
    }

    pub(super) fn encode(self) -> Value {
        Value([self.start.into(), self.is_missed.into(), 0, 0, 0, 0, 0, 0])
    }

    pub(super) const fn decode(&Value([start, missed, ..]): &Value) -> Self {
        Self { start: start as u32, is_missed: missed == 1 }
    }
}

/// Returns the key of the same connection's port of source NAT.
pub(super) fn port_key(gap: &Key) -> Key {
    let (source, backend) = gap.ends();
    state_key::source_port(gap.tenant(), gap.protocol(), source, backend)
}

/// Without the entry, a client that has waited could write a header of its own into the gap.
fn end(key: &Key, _: &Entry, ending: &mut Ending) {
    ending.partners.push(port_key(key));
    ending.writes.push(Write::Delete(*key));
}

fn describe(key: &Key, value: Option<&Value>) -> String {
    let (source, backend) = key.ends();
    let article = if value.is_some() { "the" } else { "no" };
    format!("backend {backend} waits for {article} PROXY header from {source}")
}
