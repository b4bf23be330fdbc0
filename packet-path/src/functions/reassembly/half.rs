//! One direction of a connection: which bytes the store has, and which the receiver has confirmed.
//!
//! **Invariant:** The known bytes only grow, and `ordered` never falls. Test:
//! `a_half_knows_the_same_bytes_as_a_bitmap`.

use super::encoding::{Bytes, Encoded};
use arrayvec::ArrayVec;
use core::ops::Range;

/// Most holes in one direction.
pub(super) const HOLES_MAX: usize = 32;

/// A segment would make one hole too many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooManyHoles;

/// The offsets of one direction. The byte behind the SYN has offset 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Half {
    /// The sequence number of offset 0.
    pub(super) base: Option<u32>,
    /// The sender has proposed two bases. The receiver's next acknowledgement tells the right one.
    pub(super) is_ambiguous: bool,
    /// The function has not seen the start, so bytes may have passed before it.
    pub(super) is_midstream: bool,
    /// The direction is beyond the depth. Its offsets stay, and none of its bytes are stored.
    pub(super) is_ignored: bool,
    /// The store has no byte before this offset.
    pub(super) kept_from: u64,
    /// The store has all bytes from `kept_from` to this offset.
    pub(super) ordered: u64,
    /// The receiver has confirmed all before this offset. A FIN counts as a byte.
    pub(super) acked: u64,
    /// The end of the stream, once the sender has named it.
    pub(super) end: Option<u64>,
    /// The bytes behind holes: sorted, and with a hole before each range.
    early: ArrayVec<Range<u64>, HOLES_MAX>,
}

impl Half {
    /// Returns the offset of a sequence number: the one nearest to the ordered bytes.
    pub(super) fn offset_of(&self, sequence: u32) -> Option<i64> {
        let expected = self.base?.wrapping_add(self.ordered as u32);
        Some(self.ordered as i64 + i64::from(sequence.wrapping_sub(expected) as i32))
    }

    /// Returns the offset behind the last known byte.
    pub(super) fn high(&self) -> u64 {
        self.early.last().map_or(self.ordered, |last| last.end)
    }

    /// Returns the stored bytes.
    pub(super) fn runs(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        core::iter::once(self.kept_from..self.ordered).chain(self.early.iter().cloned())
    }

    /// Returns the parts of a range that are stored.
    pub(super) fn stored(&self, of: Range<u64>) -> impl Iterator<Item = Range<u64>> + '_ {
        self.runs().map(move |run| within(&run, &of)).filter(|part| !part.is_empty())
    }

    /// Returns the parts of a range that were never stored.
    pub(super) fn missing(&self, of: Range<u64>) -> impl Iterator<Item = Range<u64>> + '_ {
        let ends = self.early.iter().map(|run| run.start).chain([u64::MAX]);
        let holes = self.runs().zip(ends).map(|(before, end)| before.end..end);
        holes.map(move |hole| within(&hole, &of)).filter(|part| !part.is_empty())
    }

    /// Whether bytes behind the first hole would make no hole too many.
    pub(super) fn has_room_for(&self, new: &Range<u64>) -> bool {
        let touches = |run: &Range<u64>| run.start <= new.end && new.start <= run.end;
        !self.early.is_full() || self.early.iter().any(touches)
    }

    /// Adds bytes, and returns the stored run that has their end.
    pub(super) fn add(&mut self, new: Range<u64>) -> Result<Range<u64>, TooManyHoles> {
        let first = self.early.partition_point(|run| run.end < new.start);
        let behind = self.early.partition_point(|run| run.start <= new.end);
        let join =
            |all: Range<u64>, run: Range<u64>| all.start.min(run.start)..all.end.max(run.end);
        let joined = self.early.drain(first..behind).fold(new, join);
        if joined.start <= self.ordered {
            self.ordered = self.ordered.max(joined.end);
            return Ok(self.kept_from..self.ordered);
        }
        self.early.try_insert(first, joined.clone()).map_err(|_| TooManyHoles)?;
        Ok(joined)
    }

    /// Gives up the holes before an offset. Returns where the ordered bytes then begin, if there
    /// was such a hole.
    pub(super) fn skip_to(&mut self, offset: u64) -> Option<u64> {
        if offset <= self.ordered {
            return None;
        }
        let passed = self.early.partition_point(|run| run.start <= offset);
        let last = self.early.drain(..passed).next_back().filter(|run| run.end >= offset);
        Range { start: self.kept_from, end: self.ordered } = last.unwrap_or(offset..offset);
        Some(self.kept_from)
    }

    /// Stops following the direction. Its FIN then needs no acknowledgement.
    pub(super) fn ignore(&mut self, has_fin: bool) {
        let high = self.high();
        let end = (has_fin || self.end.is_some()).then_some(high);
        let acked = high + u64::from(end.is_some());
        let Self { base, .. } = *self;
        let ignored = Self { is_ignored: true, is_midstream: true, ..Self::default() };
        *self = Self { base, kept_from: high, ordered: high, acked, end, ..ignored };
    }

    /// Returns how far the receiver has confirmed bytes that the function has seen in order.
    pub(super) fn settled(&self) -> u64 {
        self.acked.min(self.ordered)
    }

    /// Whether the receiver has confirmed the end of the stream.
    pub(super) fn is_closed(&self) -> bool {
        self.end.is_some_and(|end| self.ordered == end && self.acked > end)
    }

    /// Whether both differ only in the confirmed and the kept bytes.
    pub(super) fn has_same_bytes(&self, other: &Self) -> bool {
        let facts = |it: &Self| (it.base, it.is_ambiguous, it.is_midstream, it.ordered, it.end);
        facts(self) == facts(other)
            && self.early == other.early
            && self.is_ignored == other.is_ignored
    }

    /// Appends 30 bytes, and 8 for each hole.
    pub(super) fn encode(&self, out: &mut Encoded) {
        let flags = [
            self.base.is_some(),
            self.is_ambiguous,
            self.is_midstream,
            self.end.is_some(),
            self.is_ignored,
        ];
        out.flags(flags);
        out.put(self.base.unwrap_or(0).to_le_bytes());
        out.put(self.ordered.to_le_bytes());
        out.put(self.acked.to_le_bytes());
        // The bound of a direction keeps all else within 2 GiB of the ordered bytes.
        let near = |offset: u64| (offset.wrapping_sub(self.ordered) as u32).to_le_bytes();
        out.put(near(self.kept_from));
        out.put(near(self.end.unwrap_or(self.ordered)));
        out.put([self.early.len() as u8]);
        self.early.iter().flat_map(|run| [run.start, run.end]).for_each(|at| out.put(near(at)));
    }

    pub(super) fn decode(bytes: &mut Bytes<'_>) -> Option<Self> {
        let [has_base, is_ambiguous, is_midstream, has_end, is_ignored] = bytes.flags()?;
        let base = has_base.then_some(u32::from_le_bytes(bytes.take()?));
        let ordered = bytes.offset()?;
        let acked = bytes.offset()?;
        let near = |word| ordered.checked_add_signed(i32::from_le_bytes(word).into());
        let kept_from = near(bytes.take()?).filter(|from| *from <= ordered)?;
        let end = has_end.then_some(near(bytes.take()?)?);
        let early = ArrayVec::new();
        let mut half = Self {
            base,
            is_ambiguous,
            is_midstream,
            is_ignored,
            kept_from,
            ordered,
            acked,
            end,
            early,
        };
        let [holes] = bytes.take()?;
        for _ in 0..holes {
            let run = near(bytes.take()?)?..near(bytes.take()?)?;
            (half.high() < run.start && !run.is_empty()).then_some(())?;
            half.early.try_push(run).ok()?;
        }
        Some(half)
    }
}

/// Returns the part of a range that lies within another one.
pub(super) fn within(range: &Range<u64>, bounds: &Range<u64>) -> Range<u64> {
    range.start.max(bounds.start)..range.end.min(bounds.end)
}
