//! What the store has of a flow: a summary in its entry, and a record in the large value.
//!
//! ```text
//! entry   word 0  tag: names this version of the record and the bytes
//!         word 1  phase 1, flags 1, length of the record 2, sequence number of a new SYN 4
//!         word 2  the flow's id in alerts
//!         3, 4    for each direction, the first byte that the next segment probably needs
//!         5, 6    for each direction, the number of ordered bytes
//!         7       the rule that has blocked the flow 4, flags 1
//!
//! large   0       the stream to the server
//! value   2^62    the stream to the client
//!         2^63    the record: both halves, the end of inspection, and the reader's state
//!         behind  the reader's notes, at a place that the record names
//! ```

use super::encoding::{AREA_BYTES, Bytes, Encoded, RECORD_BYTES_MAX, pack, unpack};
use super::half::{HOLES_MAX, Half};
use super::reader::{STATE_BYTES_MAX, StoredState};
use core::ops::Range;
use nearstate_inspect::{Direction, Notes};
use nearstate_placement::FlowTuple;
use nearstate_store::Value;

/// The place of the record in the large value.
pub(super) const RECORD_AT: u64 = 2 * AREA_BYTES;
/// The area of the notes.
pub(super) const NOTES: Range<u64> = RECORD_AT + (1 << 20)..RECORD_AT + AREA_BYTES;
const _: () = assert!(2 * (30 + 8 * HOLES_MAX) + 27 + STATE_BYTES_MAX <= RECORD_BYTES_MAX);

/// Returns the place of a direction's bytes in the large value.
pub(super) const fn place(direction: Direction, bytes: Range<u64>) -> Range<u64> {
    let area = direction as u64 * AREA_BYTES;
    area + bytes.start..area + bytes.end
}

pub(super) const BOTH: [Direction; 2] = [Direction::ToServer, Direction::ToClient];

/// Where a flow's notes are. Each version has another place, so no draft spoils a cached one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NotesAt {
    pub(super) offset: u64,
    pub(super) length: u16,
}

impl NotesAt {
    pub(super) const fn range(self) -> Range<u64> {
        NOTES.start + self.offset..NOTES.start + self.offset + self.length as u64
    }

    fn decode(bytes: &mut Bytes<'_>) -> Option<Self> {
        let found = Self { offset: bytes.offset()?, length: u16::from_le_bytes(bytes.take()?) };
        (usize::from(found.length) <= Notes::BYTES_MAX).then_some(found)
    }
}

/// What happens to the packets of a flow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Followed,
    /// They pass unseen.
    Released,
    /// They are dropped.
    Blocked,
}

/// A SYN that may begin another connection between the same ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reopening {
    pub(super) direction: Direction,
    /// The sequence number that the answer must acknowledge.
    pub(super) base: u32,
}

/// The part of a flow's state that every packet reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) phase: Phase,
    /// Whether the larger endpoint is the client.
    pub(super) is_client_high: bool,
    /// For each direction: whether it has had more than a SYN.
    pub(super) has_spoken: [bool; 2],
    /// Whether the last segment was a reset, or both ends have sent a FIN.
    pub(super) is_closing: bool,
    /// Whether the reader has released the flow as allowed, with its ICMP errors.
    pub(super) is_passed: bool,
    /// Whether the flow is blocked, and all its entries have the short lifetime.
    pub(super) is_aborted: bool,
    /// For each direction: whether bytes may have passed since the backup that had the flow.
    pub(super) is_restored: [bool; 2],
    pub(super) blocking_rule: u32,
    pub(super) reopening: Option<Reopening>,
    pub(super) flow_id: u64,
}

impl Summary {
    pub(super) fn direction_of(&self, tuple: &FlowTuple) -> Direction {
        BOTH[usize::from((tuple.source > tuple.destination) != self.is_client_high)]
    }
}

/// The value of a flow's entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) tag: u64,
    pub(super) summary: Summary,
    /// 0 for an empty record.
    pub(super) record_bytes: u16,
    pub(super) needed_from: [u64; 2],
    pub(super) ordered: [u64; 2],
}

impl Head {
    pub(super) fn encode(&self) -> Value {
        let Summary { phase, is_client_high, has_spoken, is_closing, reopening, flow_id, .. } =
            self.summary;
        let Summary { is_passed, is_aborted, is_restored, blocking_rule, .. } = self.summary;
        let is_of_server = reopening.is_some_and(|it| it.direction == Direction::ToClient);
        let [client, server] = has_spoken;
        let flags = pack([
            is_client_high,
            client,
            server,
            is_closing,
            reopening.is_some(),
            is_of_server,
            is_passed,
            is_aborted,
        ]);
        let word = phase as u64
            | u64::from(flags) << 8
            | u64::from(self.record_bytes) << 16
            | u64::from(reopening.map_or(0, |it| it.base)) << 32;
        let [a, b] = self.needed_from;
        let [c, d] = self.ordered;
        let last = u64::from(blocking_rule) | u64::from(pack(is_restored)) << 32;
        Value([self.tag, word, flow_id, a, b, c, d, last])
    }

    pub(super) fn decode(value: &Value) -> Self {
        let [tag, word, flow_id, a, b, c, d, last] = value.0;
        let phase = match word as u8 {
            0 => Phase::Followed,
            1 => Phase::Released,
            _ => Phase::Blocked,
        };
        let [
            is_client_high,
            client,
            server,
            is_closing,
            is_reopening,
            is_of_server,
            is_passed,
            is_aborted,
        ] = unpack((word >> 8) as u8);
        let direction = BOTH[usize::from(is_of_server)];
        let reopening = is_reopening.then_some(Reopening { direction, base: (word >> 32) as u32 });
        let has_spoken = [client, server];
        Self {
            tag,
            summary: Summary {
                phase,
                is_client_high,
                has_spoken,
                is_closing,
                is_passed,
                is_aborted,
                is_restored: unpack((last >> 32) as u8),
                blocking_rule: last as u32,
                reopening,
                flow_id,
            },
            record_bytes: ((word >> 16) as u16).min(RECORD_BYTES_MAX as u16),
            needed_from: [a, b].map(|offset| offset % (AREA_BYTES / 2)),
            ordered: [c, d],
        }
    }
}

/// The state of a flow that is followed.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Record<S> {
    /// By [`Direction`].
    pub(super) halves: [Half; 2],
    /// The flow is released when the receivers have confirmed these offsets.
    pub(super) released_at: Option<[u64; 2]>,
    pub(super) notes: NotesAt,
    pub(super) state: S,
}

impl<S: StoredState> Record<S> {
    pub(super) fn encode(&self) -> Encoded {
        let mut out = Encoded::default();
        if *self != Self::default() {
            self.halves.iter().for_each(|half| half.encode(&mut out));
            out.flags([self.released_at.is_some(), self.notes.length > 0]);
            self.released_at.iter().flatten().for_each(|offset| out.put(offset.to_le_bytes()));
            if self.notes.length > 0 {
                out.put(self.notes.offset.to_le_bytes());
                out.put(self.notes.length.to_le_bytes());
            }
            let mut state = [0; STATE_BYTES_MAX];
            let length = self.state.encode(&mut state);
            out.put(&state[..length.min(STATE_BYTES_MAX)]);
        }
        out
    }

    /// Reads a record. The state of another reader counts as a new one.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = &mut Bytes(bytes);
        let halves = [Half::decode(bytes)?, Half::decode(bytes)?];
        let [is_ending, has_notes] = bytes.flags()?;
        let released_at = if is_ending { Some([bytes.offset()?, bytes.offset()?]) } else { None };
        let notes = if has_notes { NotesAt::decode(bytes)? } else { NotesAt::default() };
        Some(Self { halves, released_at, notes, state: S::decode(bytes.0).unwrap_or_default() })
    }
}

/// A flow as the store has it, or as it will be after a commit.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Connection<S> {
    pub(super) summary: Summary,
    pub(super) record: Record<S>,
}

impl<S: StoredState> Connection<S> {
    pub(super) const fn half(&self, direction: Direction) -> &Half {
        &self.record.halves[direction as usize]
    }

    /// Ends the flow's inspection, and frees its bytes.
    pub(super) fn end_as(&mut self, phase: Phase) {
        (self.summary.phase, self.record) = (phase, Record::default());
    }

    /// Whether the flow has changed in more than acknowledgements that can wait. They can, until
    /// they free `slack_bytes`, or an eighth of that in a direction without bytes under way.
    pub(super) fn must_replace(&self, old: &Self, slack_bytes: u64) -> bool {
        let Record { halves, released_at, notes, state } = &self.record;
        // The second FIN repeats the first one's acknowledgement. If both have crossed, the flow
        // may keep its bytes for the short lifetime.
        let awaits_fin = halves.iter().any(|half| half.end.is_none());
        let has_changed = |direction: Direction| {
            let new = &halves[direction as usize];
            let old = old.half(direction);
            let is_quiet = new.acked >= new.high();
            let goal = released_at.map_or(0, |offsets| offsets[direction as usize]);
            let known = new.ordered + u64::from(awaits_fin && new.end == Some(new.ordered));
            !new.has_same_bytes(old)
                || new.kept_from - old.kept_from.min(new.kept_from)
                    >= if is_quiet { slack_bytes / 8 } else { slack_bytes }
                || (old.settled() < goal && goal <= new.settled())
                || (new.acked != old.acked && new.acked > known)
        };
        self.summary != old.summary
            || *released_at != old.record.released_at
            || *notes != old.record.notes
            || *state != old.record.state
            || BOTH.into_iter().any(has_changed)
    }
}
