//! Large values in the move of a slot. They follow their entries, in pieces of their own.
//!
//! ```text
//! piece  format 9, time 8, number of the move 8, attempt 8, place 4, then edits
//! ```
//!
//! The target counts such a piece like any other. The first edit of a value removes what the target
//! has of it. A value that changes during its copy is left incomplete, and is sent again after its
//! entry.
//!
//! **Invariant:** The driver sends all due values before it asks for the next piece of entries. So
//! the target has every value when it shows the slot. Test:
//! `large_values_move_with_their_slot_while_they_change`.

use super::{FlowMachine, Incoming, Watch};
use crate::batch::check_time;
use crate::byte_reader::ByteReader;
use crate::consensus::PAYLOAD_BYTES_MAX;
use crate::flow::large_values::large_bytes_max;
use crate::flow::machine::PayloadError;
use crate::flow::move_steps::{MoveReply, MovedEntry, Obstacle};
use crate::key::{Address, Key};
use crate::large::area::LargeArea;
use crate::large::{LargeEdit, LargeQuota};
use crate::large_edit::EditView;
use std::collections::BTreeSet;

/// The first byte of a piece of large values. Other entries of a flow shard's log have another one.
const FORMAT: u8 = 9;
const HEAD_BYTES: usize = 29;
/// Bytes after which a piece gets no further edit. Values of this crate's tests are small.
const PIECE_BYTES: usize = if cfg!(test) { 256 } else { 192 << 10 };
// The heads of the last edit's steps may exceed the limit.
const _: () = assert!(PIECE_BYTES + (16 << 10) <= PAYLOAD_BYTES_MAX);

/// The large values that the source of a move has to send. Not replicated.
#[derive(Debug, Default)]
pub(super) struct DueValues {
    due: BTreeSet<Key>,
    /// The offset at which the first due value continues, if its copy has begun.
    offset: Option<u64>,
    /// Keys for which the target may have a value.
    sent: BTreeSet<Key>,
}

impl DueValues {
    /// Makes the values of these entries due. Returns whether any value is due.
    pub(super) fn follow(&mut self, entries: &[MovedEntry], area: &LargeArea) -> bool {
        let keys = entries.iter().map(|moved| moved.key);
        self.due.extend(keys.filter(|key| area.get(key).is_some() || self.sent.contains(key)));
        self.offset = None;
        !self.due.is_empty()
    }

    /// Writes the next part of a value into `edit`. Returns the offset of the rest, if any.
    fn next_edit(
        &self,
        key: Key,
        area: &LargeArea,
        room: usize,
        edit: &mut LargeEdit,
    ) -> Option<u64> {
        let value = area.get(&key);
        let holder = value.map_or(Address::default(), |value| value.holder);
        edit.begin(key, LargeQuota::new(holder, u64::MAX, u64::MAX));
        if self.offset.is_none() {
            edit.clear(0..u64::MAX).expect("an edit has room for its first step");
            // An empty value forgets its holder, so the bytes follow in the next edit.
            return value.map(|_| 0);
        }
        let mut room = room;
        for whole in value?.runs.within(self.offset?..u64::MAX) {
            let stored = whole.cut(room.min(edit.room()));
            let mut offset = stored.offset;
            for part in stored.parts {
                edit.write(offset, part).expect("the bytes were cut to the room");
                offset += part.len() as u64;
            }
            if stored.len() < whole.len() {
                return Some(offset);
            }
            room -= stored.len();
        }
        None
    }
}

/// The next large values of a slot that moves to another shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LargeTakenOut {
    /// Encoded edits for [`LargePiece::encode`].
    Edits(Vec<u8>),
    /// No further value is due.
    Done,
    /// The record of changes is lost. The copy must start again.
    Lost,
}

/// A piece of large values, as an entry of the target's log.
#[derive(Clone, Copy, Debug)]
pub struct LargePiece<'a> {
    pub(crate) time_ms: u64,
    number: u64,
    attempt: u64,
    place: u32,
    edits: &'a [u8],
}

impl<'a> LargePiece<'a> {
    /// Makes the piece at this place in an attempt of a move. The shard's owner will set the time.
    #[must_use]
    pub const fn new(number: u64, attempt: u64, place: u32, edits: &'a [u8]) -> Self {
        Self { time_ms: 0, number, attempt, place, edits }
    }

    /// Encodes the piece for the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        out.extend(
            [self.time_ms, self.number, self.attempt].into_iter().flat_map(u64::to_le_bytes),
        );
        out.extend(self.place.to_le_bytes());
        out.extend_from_slice(self.edits);
        out
    }

    /// Whether a payload has the head of such a piece.
    pub(crate) fn is_one(payload: &[u8]) -> bool {
        payload.first() == Some(&FORMAT) && payload.len() >= HEAD_BYTES
    }

    /// Decodes a piece.
    ///
    /// # Errors
    /// If the bytes are invalid or exceed a limit.
    pub fn decode(payload: &'a [u8]) -> Result<Self, PayloadError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(PayloadError::TooMany { count: payload.len(), limit: PAYLOAD_BYTES_MAX });
        }
        let rest = payload.strip_prefix(&[FORMAT]).ok_or("not a piece of large values")?;
        let mut reader = ByteReader(rest);
        let (time_ms, number, attempt) = (reader.u64()?, reader.u64()?, reader.u64()?);
        check_time(time_ms)?;
        let piece = Self { time_ms, number, attempt, place: reader.u32()?, edits: reader.0 };
        while !reader.0.is_empty() {
            EditView::read(&mut reader)?;
        }
        Ok(piece)
    }

    fn edits(&self) -> impl Iterator<Item = EditView<'a>> + use<'a> {
        let mut reader = ByteReader(self.edits);
        core::iter::from_fn(move || EditView::read(&mut reader).ok())
    }
}

impl FlowMachine {
    /// Returns the next due values; see [`crate::flow::machine::Machine::take_out_large`].
    pub(crate) fn export_large(&mut self) -> LargeTakenOut {
        let Some(Watch { changed, large, is_lost: false, .. }) = &mut self.moving.watch else {
            return LargeTakenOut::Lost;
        };
        let (mut out, mut edit) = (Vec::new(), LargeEdit::new());
        while out.len() < PIECE_BYTES
            && let Some(&key) = large.due.first()
        {
            // The entry of a changed value will be sent again, and the value with it.
            if changed.contains(&key) {
                large.offset = None;
            } else {
                large.sent.insert(key);
                large.offset =
                    large.next_edit(key, &self.large, PIECE_BYTES - out.len(), &mut edit);
                if !edit.is_empty() {
                    edit.encode(&mut out);
                }
            }
            if large.offset.is_none() {
                large.due.pop_first();
            }
        }
        self.moves.publish_large_due(!large.due.is_empty());
        if out.is_empty() { LargeTakenOut::Done } else { LargeTakenOut::Edits(out) }
    }

    /// Applies a piece of large values at the target.
    pub(crate) fn import_large(&mut self, piece: &LargePiece<'_>) -> MoveReply {
        if piece.number <= self.moving.over {
            return MoveReply::Over { holds: false };
        }
        let LargePiece { number, attempt, place, .. } = *piece;
        self.import(number, attempt, place, |machine, coming| machine.import_edits(coming, piece))
    }

    /// Imports all edits of a piece, or none. Only the limit of the format bounds them.
    fn import_edits(&mut self, coming: &mut Incoming, piece: &LargePiece<'_>) -> MoveReply {
        if !piece.edits().all(|edit| coming.keys.contains(&edit.key)) {
            return MoveReply::Impossible(Obstacle::Contradiction);
        }
        let growth_max: u64 = piece.edits().map(|edit| edit.growth_max).sum();
        if self.large.cost() + growth_max > large_bytes_max(self.specs.entries_max()) {
            return MoveReply::Impossible(Obstacle::TableFull);
        }
        piece.edits().for_each(|edit| self.large.apply(&edit));
        coming.pieces += 1;
        MoveReply::Done
    }
}
