//! Edits of large values, and their encoding in transactions and in moves of slots.
//!
//! ```text
//! edit   length of the rest 4, key 40, holder 16, holder's bound 8, shard's bound 8, steps
//! clear  0, start 8, end 8
//! write  1, start 8, end 8, the bytes
//! ```
//!
//! Numbers are little-endian. No step is empty. The reader returns an edit or an error for any
//! input.

use crate::byte_reader::ByteReader;
use crate::key::{Address, KEY_BYTES, Key};
use core::ops::Range;
use thiserror::Error;

const LENGTH_BYTES: usize = 4;
const HEAD_BYTES: usize = LENGTH_BYTES + KEY_BYTES + 32;
const STEP_HEAD_BYTES: usize = 17;
const CLEAR: u8 = 0;
const WRITE: u8 = 1;

/// The longest encoded edit.
pub(crate) const ENCODED_BYTES_MAX: usize =
    HEAD_BYTES + LargeEdit::STEPS_MAX * STEP_HEAD_BYTES + LargeEdit::BYTES_MAX;

/// The bounds that an edit must keep. They travel in the transaction, so all replicas agree.
///
/// A value counts for its bytes, [`Self::VALUE_BYTES`], and [`Self::RUN_BYTES`] for each run of
/// adjacent bytes. An edit that does not raise this count always fits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LargeQuota {
    pub(crate) holder: Address,
    pub(crate) holder_bytes_max: u64,
    pub(crate) shard_bytes_max: u64,
}

impl LargeQuota {
    /// Bytes that each value counts for, beside its runs.
    pub const VALUE_BYTES: u64 = 512;
    /// Bytes that each run counts for, beside its content.
    pub const RUN_BYTES: u64 = 64;

    /// Bounds the values of one holder in the key's tenant and shard, and all values of the shard.
    /// A value keeps its first holder until it is empty.
    #[must_use]
    pub const fn new(holder: Address, holder_bytes_max: u64, shard_bytes_max: u64) -> Self {
        Self { holder, holder_bytes_max, shard_bytes_max }
    }
}

/// The edit has no room for another step, or was not begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the edit of a large value is full: commit it, and continue in another one")]
#[non_exhaustive]
pub struct LargeFull;

/// Changes of one entry's large value. The steps apply in order. No method allocates, except `new`.
#[derive(Debug)]
pub struct LargeEdit {
    /// The encoded edit, without its length. Empty before [`Self::begin`].
    encoded: Vec<u8>,
    steps: usize,
    written_bytes: usize,
    /// The last step, if it is a write.
    last_write: Option<LastWrite>,
}

#[derive(Clone, Copy, Debug)]
struct LastWrite {
    /// The position of `end` in the encoded edit.
    end_at: usize,
    end: u64,
}

impl LargeEdit {
    /// Most bytes that one edit writes.
    pub const BYTES_MAX: usize = 256 << 10;
    /// Most steps of one edit.
    pub const STEPS_MAX: usize = 256;

    /// Allocates an empty edit.
    #[must_use]
    pub fn new() -> Self {
        let encoded = Vec::with_capacity(ENCODED_BYTES_MAX);
        Self { encoded, steps: 0, written_bytes: 0, last_write: None }
    }

    /// Discards all steps, and starts the edit of this entry's value.
    pub fn begin(&mut self, key: Key, quota: LargeQuota) {
        self.reset();
        self.encoded.extend_from_slice(&key.to_bytes());
        self.encoded.extend_from_slice(&quota.holder.octets());
        self.encoded.extend_from_slice(&quota.holder_bytes_max.to_le_bytes());
        self.encoded.extend_from_slice(&quota.shard_bytes_max.to_le_bytes());
    }

    /// Discards the key and all steps.
    #[inline]
    pub fn reset(&mut self) {
        self.encoded.clear();
        (self.steps, self.written_bytes, self.last_write) = (0, 0, None);
    }

    /// Whether the edit has no steps.
    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.steps == 0
    }

    /// Returns the number of bytes that the next write may have, at any offset.
    #[inline]
    #[must_use]
    pub const fn room(&self) -> usize {
        if self.steps < Self::STEPS_MAX { Self::BYTES_MAX - self.written_bytes } else { 0 }
    }

    /// Removes the bytes in a range.
    ///
    /// # Errors
    /// If the edit has all its steps. It is then unchanged.
    pub fn clear(&mut self, range: Range<u64>) -> Result<(), LargeFull> {
        if !range.is_empty() {
            self.begin_step(CLEAR, range)?;
            self.last_write = None;
        }
        Ok(())
    }

    /// Writes bytes over those that are there. A write that continues the previous one is no step.
    ///
    /// # Errors
    /// If the edit has no room, or the bytes end after the last offset. It is then unchanged.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), LargeFull> {
        if bytes.is_empty() {
            return Ok(());
        }
        let end = offset.checked_add(bytes.len() as u64).ok_or(LargeFull)?;
        if bytes.len() > Self::BYTES_MAX - self.written_bytes {
            return Err(LargeFull);
        }
        let end_at = match self.last_write {
            Some(last) if last.end == offset => last.end_at,
            _ => {
                self.begin_step(WRITE, offset..end)?;
                self.encoded.len() - size_of::<u64>()
            }
        };
        self.encoded[end_at..][..size_of::<u64>()].copy_from_slice(&end.to_le_bytes());
        self.encoded.extend_from_slice(bytes);
        self.written_bytes += bytes.len();
        self.last_write = Some(LastWrite { end_at, end });
        Ok(())
    }

    fn begin_step(&mut self, kind: u8, range: Range<u64>) -> Result<(), LargeFull> {
        if self.steps == Self::STEPS_MAX || self.encoded.is_empty() {
            return Err(LargeFull);
        }
        self.steps += 1;
        self.encoded.push(kind);
        self.encoded.extend_from_slice(&range.start.to_le_bytes());
        self.encoded.extend_from_slice(&range.end.to_le_bytes());
        Ok(())
    }

    /// The number of bytes that [`Self::encode`] appends.
    pub(crate) const fn encoded_bytes(&self) -> usize {
        LENGTH_BYTES + self.encoded.len()
    }

    /// Appends the encoding of an edit that has steps.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.encoded.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.encoded);
    }

    /// Returns the edit as a machine applies it. `None` without steps.
    pub(crate) fn view(&self) -> Option<EditView<'_>> {
        EditView::of(&self.encoded).ok()
    }
}

impl Default for LargeEdit {
    fn default() -> Self {
        Self::new()
    }
}

impl Clone for LargeEdit {
    /// Makes a copy with its own room for further steps.
    fn clone(&self) -> Self {
        let mut encoded = Vec::with_capacity(ENCODED_BYTES_MAX);
        encoded.extend_from_slice(&self.encoded);
        Self { encoded, ..*self }
    }
}

/// One step of an edit.
#[derive(Clone, Debug)]
pub(crate) struct EditStep<'a> {
    pub(crate) range: Range<u64>,
    /// The new bytes of the range. `None` removes the bytes.
    pub(crate) bytes: Option<&'a [u8]>,
}

/// A checked edit, read in place.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EditView<'a> {
    pub(crate) key: Key,
    pub(crate) quota: LargeQuota,
    /// The edit raises the count of its value's bytes by no more than this.
    pub(crate) growth_max: u64,
    steps: ByteReader<'a>,
}

impl<'a> EditView<'a> {
    /// Reads an edit with its length.
    pub(crate) fn read(reader: &mut ByteReader<'a>) -> Result<Self, &'static str> {
        let length = reader.u32()? as usize;
        Self::of(reader.slice(length)?)
    }

    fn of(bytes: &'a [u8]) -> Result<Self, &'static str> {
        let mut reader = ByteReader(bytes);
        let key = Key::from_bytes(&reader.array()?);
        let holder = Address::from_octets(reader.array()?);
        let quota = LargeQuota::new(holder, reader.u64()?, reader.u64()?);
        let steps = reader;
        let mut count = 0;
        let mut written_bytes = 0;
        while !reader.0.is_empty() && count <= LargeEdit::STEPS_MAX {
            written_bytes += read_step(&mut reader)?.bytes.map_or(0, <[u8]>::len);
            count += 1;
        }
        if !(1..=LargeEdit::STEPS_MAX).contains(&count) || written_bytes > LargeEdit::BYTES_MAX {
            return Err("an edit that is empty or too large");
        }
        // Each step makes at most one more run.
        let overhead = LargeQuota::VALUE_BYTES + count as u64 * LargeQuota::RUN_BYTES;
        Ok(Self { key, quota, growth_max: written_bytes as u64 + overhead, steps })
    }

    pub(crate) fn steps(&self) -> impl Iterator<Item = EditStep<'a>> + use<'a> {
        let mut reader = self.steps;
        core::iter::from_fn(move || read_step(&mut reader).ok())
    }
}

fn read_step<'a>(reader: &mut ByteReader<'a>) -> Result<EditStep<'a>, &'static str> {
    let [kind] = reader.array()?;
    let range = reader.u64()?..reader.u64()?;
    if range.is_empty() {
        return Err("an empty step of an edit");
    }
    let length = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
    match kind {
        CLEAR => Ok(EditStep { range, bytes: None }),
        WRITE => Ok(EditStep { range, bytes: Some(reader.slice(length)?) }),
        _ => Err("a step of an edit of an unknown kind"),
    }
}
