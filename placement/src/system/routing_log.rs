//! The routing log: numbered entries that hold the sessions and routes of a provider edge.
//!
//! The machine only orders and keeps them. Another thread reads them, so neither a large table nor
//! a fault of its code can delay or stop a replica.
//!
//! ```text
//! append    0xb3, number 8, first number to keep 8, entry
//! snapshot  first number 8, count 4, CRC-32 of both 4; for each entry: length 4, bytes, CRC-32 4
//! ```
//!
//! **Invariant:** An entry takes effect only as the number that it names. So of two nodes that
//! believe they speak, one fails. Test: `an_entry_takes_only_its_own_number`.

use super::pages::{PIECE_BYTES, number_at, seal, unseal};
use crate::limits::COUNTED_MAX;
use std::collections::VecDeque;
use std::sync::Arc;

/// Most bytes of all entries. A snapshot must still hold them.
pub const LOG_BYTES_MAX: usize = 3 << 30;
/// The entries that one append frees. All at once could take as long as a lease.
const FREED_AT_ONCE: usize = 4096;
const APPEND_BYTE: u8 = 0xb3;
const HEAD_BYTES: usize = 16;
const FRAME_BYTES: usize = 8;

/// The order to add an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Append<'a> {
    number: u64,
    keep_from: u64,
    entry: &'a [u8],
}

impl<'a> Append<'a> {
    /// Returns an order that also lets the log forget the entries before `keep_from`.
    #[must_use]
    pub const fn new(number: u64, keep_from: u64, entry: &'a [u8]) -> Self {
        Self { number, keep_from, entry }
    }

    /// Encodes the order. No log may get it below level 2.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let [number, keep_from] = [self.number, self.keep_from].map(u64::to_le_bytes);
        [&[APPEND_BYTE][..], &number, &keep_from, self.entry].concat()
    }

    /// Decodes an order, if the bytes are one.
    #[must_use]
    pub fn decode(payload: &'a [u8]) -> Option<Self> {
        let (number, rest) = payload.strip_prefix(&[APPEND_BYTE])?.split_first_chunk()?;
        let (keep_from, entry) = rest.split_first_chunk()?;
        Some(Self::new(u64::from_le_bytes(*number), u64::from_le_bytes(*keep_from), entry))
    }
}

/// The reply to an [`Append`], as its only byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Appended {
    /// The log has the entry.
    Done = 0,
    /// The number is not the next one, or the cluster has no edge.
    Refused = 1,
    /// The log would exceed [`LOG_BYTES_MAX`].
    Full = 2,
}

/// See the module documentation.
#[derive(Clone, Debug, Eq)]
pub struct RoutingLog {
    first: u64,
    entries: VecDeque<Arc<[u8]>>,
    bytes: usize,
    /// Entries that the log has forgotten, and has not freed yet.
    forgotten: Vec<Arc<[u8]>>,
}

impl PartialEq for RoutingLog {
    fn eq(&self, other: &Self) -> bool {
        self.first == other.first && self.entries == other.entries
    }
}

impl Default for RoutingLog {
    fn default() -> Self {
        Self { first: 1, entries: VecDeque::new(), bytes: 0, forgotten: Vec::new() }
    }
}

impl RoutingLog {
    /// Returns the number of the oldest entry.
    #[must_use]
    pub const fn first(&self) -> u64 {
        self.first
    }

    /// Returns the number of the next entry.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Whether the log has ever had an entry.
    #[must_use]
    pub fn is_used(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Returns the bytes of its entries.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the entries from a number on, or none if the log has forgotten that one.
    pub fn from(&self, number: u64) -> impl Iterator<Item = &Arc<[u8]>> {
        let count = self.entries.len();
        let at = number.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        self.entries.range(at.map_or(count, |at| at.min(count))..)
    }

    /// Carries an order out.
    pub fn append(&mut self, Append { number, keep_from, entry }: Append<'_>) -> Appended {
        if number != self.end() || keep_from > number {
            return Appended::Refused;
        }
        let count = keep_from.saturating_sub(self.first) as usize;
        let freed: usize = self.entries.range(..count).map(|it| it.len()).sum();
        if self.bytes - freed + entry.len() > LOG_BYTES_MAX {
            return Appended::Full;
        }
        self.forgotten.extend(self.entries.drain(..count));
        self.forgotten.truncate(self.forgotten.len().saturating_sub(FREED_AT_ONCE));
        self.forgotten.shrink_to(4 * self.forgotten.len());
        self.entries.push_back(entry.into());
        self.first += count as u64;
        self.bytes = self.bytes - freed + entry.len();
        Appended::Done
    }

    pub(super) fn snapshot_bytes(&self) -> usize {
        HEAD_BYTES + self.entries.len() * FRAME_BYTES + self.bytes
    }

    /// Takes a log from the front of a snapshot's rest. Returns `None` if it is damaged.
    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let head = unseal(bytes, HEAD_BYTES - size_of::<u32>())?;
        let mut log = Self { first: u64::from_le_bytes(*head.first_chunk()?), ..Self::default() };
        for _ in 0..number_at(head, 8)? {
            let entry =
                &unseal(bytes, size_of::<u32>() + number_at(bytes, 0)?)?[size_of::<u32>()..];
            log.bytes += entry.len();
            log.entries.push_back(entry.into());
        }
        (log.is_used() && (1..=COUNTED_MAX).contains(&log.first)).then_some(log)
    }
}

/// Encodes the log of one moment in pieces.
#[derive(Debug)]
pub(super) struct LogWriter {
    /// The bytes before the first entry.
    front: Vec<u8>,
    entries: VecDeque<Arc<[u8]>>,
}

impl LogWriter {
    /// A log that was never used adds nothing to `front`.
    pub(super) fn new(mut front: Vec<u8>, log: &RoutingLog) -> Self {
        if log.is_used() {
            let from = front.len();
            front.extend_from_slice(&log.first.to_le_bytes());
            front.extend_from_slice(&(log.entries.len() as u32).to_le_bytes());
            seal(&mut front, from);
        }
        Self { front, entries: log.entries.clone() }
    }

    /// Appends the next piece. Returns whether there is more.
    pub(super) fn piece(&mut self, out: &mut Vec<u8>) -> bool {
        let end = out.len() + PIECE_BYTES;
        out.append(&mut self.front);
        while out.len() < end
            && let Some(entry) = self.entries.pop_front()
        {
            let from = out.len();
            out.extend_from_slice(&(entry.len() as u32).to_le_bytes());
            out.extend_from_slice(&entry);
            seal(out, from);
        }
        !self.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(log: &mut RoutingLog, number: u64, keep_from: u64, entry: &[u8]) -> Appended {
        log.append(Append::decode(&Append::new(number, keep_from, entry).encode()).unwrap())
    }

    #[test]
    fn an_entry_takes_only_its_own_number() {
        let mut log = RoutingLog::default();
        assert_eq!(append(&mut log, 1, 0, b"one"), Appended::Done);
        for (number, keep_from) in [(1, 0), (3, 0), (2, 3), (u64::MAX, u64::MAX)] {
            assert_eq!(append(&mut log, number, keep_from, b"other"), Appended::Refused);
        }
        assert_eq!(append(&mut log, 2, 0, b"two"), Appended::Done);
        assert_eq!(append(&mut log, 3, 2, b"three"), Appended::Done);
        assert_eq!((log.first(), log.end(), log.bytes()), (2, 4, 8));
        assert_eq!([1, 2, 3, 9].map(|number| log.from(number).count()), [0, 2, 1, 0]);
    }

    #[test]
    fn a_snapshot_has_the_whole_log_or_is_refused() {
        let mut log = RoutingLog::default();
        for number in 1..6 {
            assert_eq!(append(&mut log, number, number / 2, &[7; 100_000]), Appended::Done);
        }
        let mut writer = LogWriter::new(Vec::new(), &log);
        let mut bytes = Vec::new();
        while writer.piece(&mut bytes) {}
        assert_eq!(bytes.len(), log.snapshot_bytes());
        assert_eq!(RoutingLog::decode(&mut &bytes[..]), Some(log));
        for at in [0, 9, 17, 5000, bytes.len() - 1] {
            bytes[at] ^= 1;
            assert_eq!(RoutingLog::decode(&mut &bytes[..]), None, "{at}");
            bytes[at] ^= 1;
        }
    }
}
