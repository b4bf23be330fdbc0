//! The *tag* of a TCP connection: a word in its entries that lets pipes defer changes of its phase.
//!
//! ```text
//! bit  0                         32       56       59     62      63
//!      sequence number of SYN    nonce    steps    zero   young   1
//! ```
//!
//! Number and nonce name the connection, so that a late change never hits the next one on the same
//! ports. The phase in a tagged entry follows from its steps. Functions never write a tag, so their
//! own changes, such as resets, remove it. `pipe::deferral` has the protocol.

mod layout;

pub(crate) use layout::{Layout, Lifetimes, TaggedEntry};

use crate::packet::headers::tcp::{Segment, field};
use core::ops::BitOr;

/// The level from which entries have tags. Older nodes would not renew them for a new connection.
pub(crate) const LEVEL: u32 = 3;

const IS_TAG: u64 = 1 << 63;
const IS_YOUNG: u64 = 1 << 62;
const NONCE_BITS: u32 = (1 << 24) - 1;

/// An end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Initiator,
    Responder,
}

/// What a connection has done since its SYN. The order of the steps does not matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Steps(u8);

impl Steps {
    pub(crate) const NONE: Self = Self(0);
    /// The initiator has ended the handshake.
    pub(crate) const ACKNOWLEDGED: Self = Self(1);
    pub(crate) const INITIATOR_FIN: Self = Self(2);
    pub(crate) const RESPONDER_FIN: Self = Self(4);
    pub(crate) const ALL: Self = Self(7);

    /// Returns the steps that a segment shows. The answer to a SYN shows none: floods get it too.
    pub(crate) fn of(sender: Sender, segment: Segment) -> Self {
        match (sender, segment) {
            (Sender::Initiator, Segment::SynAck | Segment::Other) => Self::ACKNOWLEDGED,
            (Sender::Initiator, Segment::Fin) => Self::ACKNOWLEDGED | Self::INITIATOR_FIN,
            (Sender::Responder, Segment::Fin) => Self::RESPONDER_FIN,
            _ => Self::NONE,
        }
    }

    pub(crate) const fn has(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }
}

impl BitOr for Steps {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// Tells a connection from earlier ones with the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionId {
    /// The sequence number of its SYN, by which any node recognizes a copy of that segment.
    pub(crate) sequence: u32,
    /// Drawn for each transaction. Of two pipes with copies of a SYN, only one finds its own.
    pub(crate) nonce: u32,
}

impl ConnectionId {
    /// The nonce in changes that are not submitted yet.
    pub(crate) const UNDRAWN: u32 = 0;

    pub(crate) fn new(sequence: u32, random: u32) -> Self {
        Self { sequence, nonce: (random & NONCE_BITS).max(1) }
    }
}

/// See the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag {
    pub(crate) id: ConnectionId,
    pub(crate) steps: Steps,
    /// Whether the pipe of the SYN may have deferred the end of the handshake.
    pub(crate) is_young: bool,
}

impl Tag {
    #[inline]
    const fn decode(word: u64) -> Option<Self> {
        if word & IS_TAG == 0 {
            return None;
        }
        let id = ConnectionId { sequence: word as u32, nonce: (word >> 32) as u32 & NONCE_BITS };
        let steps = Steps((word >> 56) as u8 & Steps::ALL.0);
        Some(Self { id, steps, is_young: word & IS_YOUNG != 0 })
    }

    const fn encode(self) -> u64 {
        let id = self.id.sequence as u64 | (self.id.nonce as u64) << 32;
        id | (self.steps.0 as u64) << 56 | if self.is_young { IS_YOUNG } else { 0 } | IS_TAG
    }

    /// Returns the tag after further steps.
    pub(crate) fn with(self, further: Steps) -> Self {
        let steps = self.steps | further;
        Self { steps, is_young: self.is_young && !steps.has(Steps::ACKNOWLEDGED), ..self }
    }

    /// Returns the phase. A young connection may be open, so it counts as established.
    pub(crate) const fn phase(self) -> TagPhase {
        match (self.steps.has(Steps::INITIATOR_FIN), self.steps.has(Steps::RESPONDER_FIN)) {
            (true, true) => TagPhase::Closed,
            (true, false) => TagPhase::ClosedBy(Sender::Initiator),
            (false, true) => TagPhase::ClosedBy(Sender::Responder),
            _ if self.is_young || self.steps.has(Steps::ACKNOWLEDGED) => TagPhase::Established,
            _ => TagPhase::Opening,
        }
    }
}

/// The phase of a tagged connection. Each function stores it in its own terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TagPhase {
    Opening,
    Established,
    ClosedBy(Sender),
    Closed,
}

/// Returns the sequence number of a parsed TCP segment.
pub(crate) fn sequence_number(frame: &[u8], transport_at: u16) -> u32 {
    let bytes = frame.get(usize::from(transport_at) + field::SEQUENCE..);
    bytes.and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_has_the_documented_bits() {
        let id = ConnectionId::new(0x0102_0304, 0xff0a_0b0c);
        let tag = Tag { id, steps: Steps::RESPONDER_FIN, is_young: true };
        assert_eq!(tag.encode(), 0xc40a_0b0c_0102_0304);
        assert_eq!(Tag::decode(tag.encode()), Some(tag));
        assert_eq!(tag.with(Steps::ACKNOWLEDGED).encode(), 0x850a_0b0c_0102_0304);
        assert_eq!(Tag::decode(0), None);
    }
}
