//! Large values in the move of a slot. They follow their entries, in pieces of their own.
//!
//! ```text
//! piece  format 9, time 8, number of the move 8, attempt 8, place 4, then edits
//! ```
//!
//! The target counts such a piece like any other. The first edit of a value clears the ranges that
//! follow: all of them at first, and later those that were edited since the last copy began. Each
//! edit puts its entry, so the value becomes due again.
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
use crate::flow::move_steps::{MoveReply, Obstacle, Piece};
use crate::key::{Address, Key};
use crate::large::area::LargeArea;
use crate::large::{LargeEdit, LargeQuota};
use crate::large_edit::EditView;
use core::ops::Range;
use std::collections::{BTreeSet, VecDeque};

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
    /// The value that is being copied.
    begun: Option<Begun>,
    /// Keys for which the target may have a value.
    sent: BTreeSet<Key>,
}

/// The rest of the copy of one value.
#[derive(Debug)]
struct Begun {
    key: Key,
    /// These never grow, so the copy of a busy value ends.
    ranges: VecDeque<Range<u64>>,
}

impl DueValues {
    /// Makes the values of a piece's entries due. Returns whether any value is due.
    pub(super) fn follow(&mut self, piece: &Piece, area: &LargeArea) -> bool {
        for key in &piece.removed {
            self.sent.remove(key);
        }
        let keys = piece.entries.iter().map(|moved| moved.key);
        self.due.extend(keys.filter(|key| area.get(key).is_some() || self.sent.contains(key)));
        self.is_any_due()
    }

    fn is_any_due(&self) -> bool {
        self.begun.is_some() || !self.due.is_empty()
    }

    /// Begins the copy of a value with an edit that clears what the target must replace. An empty
    /// value forgets its holder, so the bytes follow in the next edit.
    fn begin(&mut self, key: Key, area: &mut LargeArea, edit: &mut LargeEdit) -> Begun {
        let is_known = !self.sent.insert(key);
        let edited = area.take_edited(&key).filter(|_| is_known);
        let mut ranges = VecDeque::new();
        begin_edit(key, area, edit);
        for range in edited.unwrap_or_else(|| core::iter::once(0..u64::MAX).collect()) {
            edit.clear(range.clone()).expect("an edit has room for all edited ranges");
            if let Some(value) = area.get(&key) {
                ranges.extend(value.runs.within(range).map(|run| run.offset..run.end()));
            }
        }
        Begun { key, ranges }
    }
}

impl Begun {
    /// Writes the next bytes into `edit`, up to `room`.
    fn advance(&mut self, area: &LargeArea, mut room: usize, edit: &mut LargeEdit) {
        begin_edit(self.key, area, edit);
        let Some(value) = area.get(&self.key) else { return self.ranges.clear() };
        while let Some(range) = self.ranges.pop_front() {
            for whole in value.runs.within(range.clone()) {
                let stored = whole.cut(room.min(edit.room()));
                let mut offset = stored.offset;
                for part in stored.parts {
                    edit.write(offset, part).expect("the bytes were cut to the room");
                    offset += part.len() as u64;
                }
                if stored.len() < whole.len() {
                    return self.ranges.push_front(offset..range.end);
                }
                room -= stored.len();
            }
        }
    }
}

fn begin_edit(key: Key, area: &LargeArea, edit: &mut LargeEdit) {
    let holder = area.get(&key).map_or(Address::default(), |value| value.holder);
    edit.begin(key, LargeQuota::new(holder, u64::MAX, u64::MAX));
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
        let time_ms = reader.u64()?;
        let number = reader.u64()?;
        let attempt = reader.u64()?;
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
        let Some(Watch { large, is_lost: false, .. }) = &mut self.moving.watch else {
            return LargeTakenOut::Lost;
        };
        let mut out = Vec::new();
        let mut edit = LargeEdit::new();
        while out.len() < PIECE_BYTES {
            let begun = if let Some(mut begun) = large.begun.take() {
                begun.advance(&self.large, PIECE_BYTES - out.len(), &mut edit);
                begun
            } else if let Some(key) = large.due.pop_first() {
                large.begin(key, &mut self.large, &mut edit)
            } else {
                break;
            };
            if !edit.is_empty() {
                edit.encode(&mut out);
            }
            large.begun = Some(begun).filter(|begun| !begun.ranges.is_empty());
        }
        self.moves.publish_large_due(large.is_any_due());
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
