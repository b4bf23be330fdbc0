//! Tracks the phase of a balanced TCP connection, which determines its lifetime.
//!
//! A balanced flow has an entry for each end, and a segment reads only that of its sender. So a
//! segment that matters to the other end also writes that end's entry. Both entries live as long as
//! the one with the longer lifetime.
//!
//! The backend's entry has the long lifetime from the end of the handshake on, or as soon as the
//! backend sends more than the answer to a SYN. So forged SYNs cannot fill the table for hours. It
//! has the short lifetime again once the backend closes the connection, or either end resets it.
//!
//! Only the balancer's own reset is final. One that is known not to be its sender's next segment
//! changes nothing (RFC 5961 section 3.2). After any other, the backend's next segment shows that
//! the connection lives.

use crate::functions::balancer::load_balancer::entries::REVISION_WORD;
use crate::functions::balancer::load_balancer::{Choice, Phase, segment};
use crate::functions::connection_tag::{Layout, Sender, Steps, TagPhase};
use crate::nf::timeouts::Timeouts;
use crate::nf::{Changes, Packet};
use crate::packet::headers::tcp::Segment;
use nearstate_store::{Condition, Endpoint, Entry, Key, Value, Write};

/// What an entry remembers besides its phase. Stored entries contain these numbers. Release 0.2.0
/// ignores them, and writes 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Memo {
    Nothing = 0,
    /// The backend has answered the SYN, and the client has not acknowledged that yet.
    Answered = 1,
    /// A reset has closed the backend's end.
    Reset = 2,
    /// The balancer has reset the connection, because its backend was down or removed.
    Aborted = 3,
}

/// The state of one end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct End(Phase, Memo);

const OPEN: End = End(Phase::Opening, Memo::Nothing);
const ANSWERED: End = End(Phase::Opening, Memo::Answered);
const ESTABLISHED: End = End(Phase::Plain, Memo::Nothing);
const CLOSED: End = End(Phase::Closed, Memo::Nothing);
const ABORTED: End = End(Phase::Closed, Memo::Aborted);
const BROKEN: End = End(Phase::Closed, Memo::Reset);

/// The word of a value with the memo, which is byte 19.
const MEMO_WORD: usize = 2;
const MEMO_SHIFT: u32 = 24;

impl End {
    fn decode(phase: Phase, value: &Value) -> Self {
        let memo = match (value.0[MEMO_WORD] >> MEMO_SHIFT) as u8 {
            1 => Memo::Answered,
            2 => Memo::Reset,
            3 => Memo::Aborted,
            _ => Memo::Nothing,
        };
        Self(phase, memo)
    }

    /// Returns the state of one end of a tagged connection.
    const fn of_tagged(sender: Sender, phase: TagPhase) -> Self {
        match (sender, phase) {
            (_, TagPhase::Opening) => ANSWERED,
            (_, TagPhase::Closed)
            | (Sender::Initiator, TagPhase::ClosedBy(Sender::Initiator))
            | (Sender::Responder, TagPhase::ClosedBy(Sender::Responder)) => CLOSED,
            (Sender::Initiator, _) => OPEN,
            (Sender::Responder, _) => ESTABLISHED,
        }
    }

    /// Returns the write of this state. It keeps the epoch and the revision of the `old` value.
    fn put(self, place: Place, old: &Value, timeouts: &Timeouts) -> Write {
        let epoch = Choice::decode(old).epoch;
        let mut write = Choice { to: place.to, phase: self.0, epoch }.put(place.key, timeouts);
        if let Write::Put { value, .. } = &mut write {
            value.0[MEMO_WORD] |= (self.1 as u64) << MEMO_SHIFT;
            value.0[REVISION_WORD] = old.0[REVISION_WORD];
        }
        write
    }
}

/// Returns the write that gives an entry another revision of the verdicts, and keeps its state.
pub(crate) fn revise(key: Key, mut value: Value, revision: u64, timeouts: &Timeouts) -> Write {
    let Choice { to, phase, .. } = Choice::decode(&value);
    value.0[REVISION_WORD] = revision;
    End::decode(phase, &value).put(Place { key, to }, &value, timeouts)
}

/// Whether an entry has the state that the first SYN of a connection gives it.
pub(crate) fn is_new(value: &Value) -> bool {
    End::decode(Choice::decode(value).phase, value) == OPEN
}

/// Whether a backend's entry is that of an open connection. A young entry only counts as one.
pub(crate) fn has_ended_handshake(backend: &Value) -> bool {
    let tag = Layout::Choice(Sender::Responder).tag(backend);
    Choice::decode(backend).phase == Phase::Plain
        && tag.is_none_or(|tag| tag.steps.has(Steps::ACKNOWLEDGED))
}

/// Sets the state in one entry of a tagged connection.
pub(crate) const fn set_phase(value: &mut Value, sender: Sender, phase: TagPhase) {
    let End(phase, memo) = End::of_tagged(sender, phase);
    let mut bytes = value.0[MEMO_WORD].to_le_bytes();
    bytes[2] = phase as u8;
    bytes[3] = memo as u8;
    value.0[MEMO_WORD] = u64::from_le_bytes(bytes);
}

/// Whether the balancer has reset the connection of this entry.
pub(crate) fn is_aborted(value: &Value) -> bool {
    End::decode(Choice::decode(value).phase, value).1 == Memo::Aborted
}

/// Whether both ends of a connection with these entries have closed it, or one has reset it.
pub(crate) fn has_ended(client: &Value, backend: &Value) -> bool {
    let [client, backend] = [client, backend].map(|it| End::decode(Choice::decode(it).phase, it));
    matches!(backend, BROKEN | ABORTED) || (backend == CLOSED && client.0 != Phase::Opening)
}

/// The new state of a segment's sender, and that of the other end if it changes too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    sender: End,
    other: Option<End>,
}

/// The key of an entry, and the endpoint in its value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) key: Key,
    pub(crate) to: Endpoint,
}

impl Turn {
    /// The change of a client that the balancer resets.
    pub(crate) const ABORT: Self =
        Self { sender: End(Phase::Reset, Memo::Aborted), other: Some(ABORTED) };

    /// Returns the change after a packet of the client, which has found this entry.
    #[inline]
    pub(crate) fn of_client(packet: &Packet<'_>, phase: Phase, entry: &Entry) -> Option<Self> {
        let client = End::decode(phase, &entry.value);
        let (sender, other) = match (segment(packet)?, client) {
            (Segment::Syn, End(Phase::Closed | Phase::Reset, _)) => (OPEN, Some(OPEN)),
            (Segment::Other, End(_, Memo::Answered)) => (OPEN, Some(ESTABLISHED)),
            (Segment::Fin, End(_, Memo::Answered)) => (CLOSED, Some(ESTABLISHED)),
            (Segment::Fin, OPEN) => (CLOSED, None),
            (Segment::Reset, OPEN) if packet.parsed.is_stray => return None,
            (Segment::Reset, End(Phase::Opening | Phase::Closed, memo)) => {
                (End(Phase::Reset, memo), Some(BROKEN))
            }
            _ => return None,
        };
        Some(Self { sender, other })
    }

    /// Returns the change after a packet of the backend, which has found this entry.
    #[inline]
    pub(crate) fn of_backend(packet: &Packet<'_>, phase: Phase, entry: &Entry) -> Option<Self> {
        let backend = End::decode(phase, &entry.value);
        let (sender, other) = match (segment(packet)?, backend) {
            // A closed backend had refused the connection before.
            (Segment::SynAck, OPEN | CLOSED | BROKEN) => (ANSWERED, Some(ANSWERED)),
            (Segment::Other, OPEN) => (ESTABLISHED, None),
            (Segment::Other, ANSWERED | BROKEN) => (ESTABLISHED, Some(OPEN)),
            (Segment::Fin, ANSWERED) => (CLOSED, Some(OPEN)),
            (Segment::Fin, OPEN | ESTABLISHED | BROKEN) => (CLOSED, None),
            (Segment::Reset, ESTABLISHED) if packet.parsed.is_stray => return None,
            (Segment::Reset, OPEN | ANSWERED | ESTABLISHED) => {
                // Both entries must lose their tag, or a deferred step would undo the reset.
                let tag = Layout::Choice(Sender::Responder).tag(&entry.value);
                (BROKEN, tag.map(|tag| End::of_tagged(Sender::Initiator, tag.phase())))
            }
            _ => return None,
        };
        Some(Self { sender, other })
    }

    /// Whether a client's segment ends the handshake.
    #[inline]
    pub(crate) fn establishes(self) -> bool {
        self.other == Some(ESTABLISHED)
    }

    /// Requests the change. `entry` is that of the sender, and has the key `own`.
    pub(crate) fn request(
        self,
        own: Key,
        entry: &Entry,
        other: Place,
        timeouts: &Timeouts,
        changes: &mut Changes,
    ) {
        let to = Choice::decode(&entry.value).to;
        changes.conditions.push(Condition::Version(own, entry.version));
        changes.writes.push(self.sender.put(Place { key: own, to }, &entry.value, timeouts));
        changes.writes.extend(self.other.map(|end| end.put(other, &entry.value, timeouts)));
    }
}
