//! Loads of large values: the request, the answer, and their messages between nodes.
//!
//! The released messages never change, so these are sent as messages of the crates above the store.
//!
//! ```text
//! question  0xb1, 1, shard 2, slot 2, key 40, version 8, then start 8 and end 8 of each range
//! answer    0xb1, 1, key 40, is cut off 1, has an entry 1; if so: value 64, version 8, slot 2,
//!           then offset 8, length 4 and the bytes of each piece
//! ```
//!
//! Numbers are little-endian. The readers return a value or `None` for any input.

use super::runs::Runs;
use super::section::read_run;
use crate::Entry;
use crate::byte_reader::ByteReader;
use crate::key::{KEY_BYTES, Key, Value};
use crate::types::{ShardId, SlotId, Version};
use arrayvec::ArrayVec;
use core::ops::Range;

/// The first bytes of these messages. No message of the crates above the store begins with them.
const HEAD: [u8; 2] = [0xb1, 1];
const CUT_OFF_AT: usize = HEAD.len() + KEY_BYTES;

/// Asks for an entry and the bytes of its large value in some ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeRequest {
    pub(crate) slot: SlotId,
    pub(crate) key: Key,
    pub(crate) version: Version,
    ranges: ArrayVec<Range<u64>, { Self::RANGES_MAX }>,
}

impl LargeRequest {
    /// Most ranges of a request.
    pub const RANGES_MAX: usize = 4;

    /// Makes a request that any replica with at least this version of the entry may answer, and
    /// otherwise the owner. Ranges after the first [`Self::RANGES_MAX`] are left out.
    #[must_use]
    pub fn new(slot: SlotId, key: Key, version: Version, ranges: &[Range<u64>]) -> Self {
        debug_assert!(ranges.len() <= Self::RANGES_MAX, "too many ranges");
        Self { slot, key, version, ranges: ranges.iter().take(Self::RANGES_MAX).cloned().collect() }
    }

    /// The key of the entry.
    #[must_use]
    pub const fn key(&self) -> Key {
        self.key
    }

    /// The slot of the entry.
    #[must_use]
    pub const fn slot(&self) -> SlotId {
        self.slot
    }

    /// Encodes the question to a replica of this shard.
    #[must_use]
    pub fn encode(&self, shard: ShardId) -> Vec<u8> {
        let mut out = HEAD.to_vec();
        out.extend(shard.0.to_le_bytes());
        out.extend(self.slot.0.to_le_bytes());
        out.extend(self.key.to_bytes());
        let ends = self.ranges.iter().flat_map(|range| [range.start, range.end]);
        out.extend([self.version.0].into_iter().chain(ends).flat_map(u64::to_le_bytes));
        out
    }

    /// Decodes a question. `None` for other messages.
    #[must_use]
    pub fn decode(message: &[u8]) -> Option<(ShardId, Self)> {
        let mut reader = ByteReader(message.strip_prefix(&HEAD)?);
        let shard = ShardId(reader.u16().ok()?);
        let slot = SlotId(reader.u16().ok()?);
        let key = Key::from_bytes(&reader.array().ok()?);
        let mut request = Self::new(slot, key, Version(reader.u64().ok()?), &[]);
        while !reader.0.is_empty() {
            request.ranges.try_push(reader.u64().ok()?..reader.u64().ok()?).ok()?;
        }
        Some((shard, request))
    }
}

/// An entry and bytes of its large value, from one instant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeAnswer {
    key: Key,
    entry: Option<Entry>,
    /// The answer as a message.
    message: Vec<u8>,
    /// The position of the first piece in `message`.
    pieces_at: usize,
}

impl Default for LargeAnswer {
    /// Makes an answer without an entry, as a buffer for loads.
    fn default() -> Self {
        Self { key: Key([0; 5]), entry: None, message: Vec::new(), pieces_at: 0 }
    }
}

impl LargeAnswer {
    /// Most stored bytes in an answer.
    pub const BYTES_MAX: usize = 512 << 10;
    /// Most pieces in an answer.
    pub const PIECES_MAX: usize = 32 << 10;

    /// The key of the request.
    #[must_use]
    pub const fn key(&self) -> Key {
        self.key
    }

    /// The entry, if it exists. Its version may differ from the one in the request.
    #[must_use]
    pub const fn entry(&self) -> Option<Entry> {
        self.entry
    }

    /// Returns offsets and stored bytes, in the order of the ranges. Pieces of a range never touch.
    pub fn pieces(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let mut reader = ByteReader(&self.message[self.pieces_at..]);
        core::iter::from_fn(move || read_run(&mut reader).ok())
    }

    /// Whether the ranges have further bytes after the last piece, which did not fit.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.message.get(CUT_OFF_AT) == Some(&1)
    }

    /// Overwrites the answer, and keeps its memory.
    pub(crate) fn fill(&mut self, request: &LargeRequest, entry: Option<Entry>, runs: &Runs) {
        let out = &mut self.message;
        out.clear();
        out.extend(HEAD);
        out.extend(request.key.to_bytes());
        out.extend([0, u8::from(entry.is_some())]);
        if let Some(Entry { value, version, slot }) = entry {
            out.extend(value.to_bytes());
            out.extend(version.0.to_le_bytes());
            out.extend(slot.0.to_le_bytes());
        }
        (self.key, self.entry, self.pieces_at) = (request.key, entry, out.len());
        let mut room = Self::BYTES_MAX;
        let all = request.ranges.iter().flat_map(|range| runs.within(range.clone()));
        for (count, whole) in all.enumerate() {
            let piece = whole.cut(if count < Self::PIECES_MAX { room } else { 0 });
            if piece.len() > 0 {
                piece.encode(out);
                room -= piece.len();
            }
            if piece.len() < whole.len() {
                out[CUT_OFF_AT] = 1;
                break;
            }
        }
    }

    /// Returns the answer as a message.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        self.message
    }

    /// Decodes an answer. `None` for other messages.
    #[must_use]
    pub fn decode(message: Vec<u8>) -> Option<Self> {
        let mut reader = ByteReader(message.strip_prefix(&HEAD)?);
        let key = Key::from_bytes(&reader.array().ok()?);
        reader.flag().ok()?;
        let mut entry = None;
        if reader.flag().ok()? {
            let value = Value::from_bytes(&reader.array().ok()?);
            let version = Version(reader.u64().ok()?);
            entry = Some(Entry { value, version, slot: SlotId(reader.u16().ok()?) });
        }
        let pieces_at = message.len() - reader.0.len();
        let mut room = if entry.is_some() { Self::BYTES_MAX } else { 0 };
        while !reader.0.is_empty() {
            room = room.checked_sub(read_run(&mut reader).ok()?.1.len())?;
        }
        Some(Self { key, entry, message, pieces_at })
    }
}
