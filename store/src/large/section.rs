//! The large values in a snapshot. They are copied in pieces while the log goes on.
//!
//! ```text
//! section  values in any order
//! value    key 40, holder 16, runs 4, then offset 8, length 4 and the bytes of each run
//! ```
//!
//! **Invariant:** The section has each value as it was when the snapshot began. A value that is
//! about to change is copied first. Test:
//! `large_values_agree_with_the_model_through_edits_and_snapshots`.

use super::area::{LargeArea, LargeValue};
use super::runs::STORED_HEAD_BYTES;
use crate::byte_reader::ByteReader;
use crate::key::{Address, KEY_BYTES, Key};
use core::ops::Bound;

const VALUE_HEAD_BYTES: usize = KEY_BYTES + 20;
/// Bytes after which a piece gets no further value. Values of this crate's tests are small.
const PIECE_BYTES: usize = if cfg!(test) { 64 } else { 256 << 10 };
/// Values to visit for one piece.
const PIECE_VALUES: usize = 1024;

/// The progress of the snapshots of an area. Not replicated.
#[derive(Debug, Default)]
pub(super) struct SectionCopy {
    /// The number of the last snapshot that has begun.
    number: u64,
    is_running: bool,
    /// The last key that the snapshot has visited.
    visited: Option<Key>,
    /// Encoded values that have changed before their visit.
    saved: Vec<Vec<u8>>,
}

impl SectionCopy {
    pub(super) const fn number(&self) -> u64 {
        self.number
    }

    /// Keeps a value that is about to change, if the snapshot in progress lacks it.
    pub(super) fn save(&mut self, key: &Key, value: &mut LargeValue) {
        if self.is_running && value.copied != self.number {
            value.copied = self.number;
            let mut encoded = Vec::new();
            write_value(&mut encoded, key, value);
            self.saved.push(encoded);
        }
    }
}

fn write_value(out: &mut Vec<u8>, key: &Key, value: &LargeValue) {
    out.extend_from_slice(&key.to_bytes());
    out.extend_from_slice(&value.holder.octets());
    out.extend_from_slice(&(value.runs.count() as u32).to_le_bytes());
    value.runs.within(0..u64::MAX).for_each(|stored| stored.encode(out));
}

/// Reads one run of a value or an answer.
pub(super) fn read_run<'a>(reader: &mut ByteReader<'a>) -> Result<(u64, &'a [u8]), &'static str> {
    let offset = reader.u64()?;
    let length = reader.u32()?;
    if length == 0 || offset.checked_add(length.into()).is_none() {
        return Err("an invalid run of a large value");
    }
    Ok((offset, reader.slice(length as usize)?))
}

impl LargeArea {
    /// The length of the section. 0 without values.
    pub(crate) fn section_bytes(&self) -> usize {
        let heads = self.values.len() * VALUE_HEAD_BYTES + self.runs as usize * STORED_HEAD_BYTES;
        heads + self.bytes as usize
    }

    /// Begins a copy of the present values, and cancels an earlier one.
    pub(crate) fn begin_copy(&mut self) {
        let number = self.copy.number + 1;
        self.copy = SectionCopy { number, is_running: !self.is_empty(), ..SectionCopy::default() };
    }

    pub(crate) fn end_copy(&mut self) {
        self.copy = SectionCopy { number: self.copy.number, ..SectionCopy::default() };
    }

    /// Appends the next values of the copy. Returns whether the copy is complete.
    pub(crate) fn continue_copy(&mut self, out: &mut Vec<u8>) -> bool {
        let full = out.len() + PIECE_BYTES;
        while out.len() < full
            && let Some(saved) = self.copy.saved.pop()
        {
            out.extend_from_slice(&saved);
        }
        let after = self.copy.visited.map_or(Bound::Unbounded, Bound::Excluded);
        let mut rest = self.values.range_mut((after, Bound::Unbounded));
        for _ in 0..PIECE_VALUES {
            if out.len() >= full {
                break;
            }
            let Some((key, value)) = rest.next() else {
                self.end_copy();
                return true;
            };
            if core::mem::replace(&mut value.copied, self.copy.number) != self.copy.number {
                write_value(out, key, value);
            }
            self.copy.visited = Some(*key);
        }
        false
    }

    /// Appends a value as the section has it, if there is one.
    pub(crate) fn write_value(&self, key: &Key, out: &mut Vec<u8>) {
        self.get(key).into_iter().for_each(|value| write_value(out, key, value));
    }

    /// Reads a section.
    pub(crate) fn read(mut reader: ByteReader<'_>) -> Result<Self, &'static str> {
        let mut area = Self::default();
        while !reader.0.is_empty() {
            let key = Key::from_bytes(&reader.array()?);
            let holder = Address::from_octets(reader.array()?);
            let count = reader.u32()?;
            if count == 0 || area.get(&key).is_some() {
                return Err("an empty or duplicate large value");
            }
            let mut end = None;
            for _ in 0..count {
                let (offset, bytes) = read_run(&mut reader)?;
                if end.replace(offset + bytes.len() as u64).is_some_and(|end| end >= offset) {
                    return Err("runs of a large value in an invalid order");
                }
                area.change(&key, holder, |runs, spare| runs.write(offset, bytes, spare));
            }
        }
        Ok(area)
    }

    /// Returns the checksum of each value, in the order of the keys.
    pub(crate) fn checksums(&self) -> impl Iterator<Item = u32> {
        let mut encoded = Vec::new();
        self.values.iter().map(move |(key, value)| {
            encoded.clear();
            write_value(&mut encoded, key, value);
            crc32fast::hash(&encoded)
        })
    }
}
