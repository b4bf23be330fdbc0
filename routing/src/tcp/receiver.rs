//! The receiving half of a connection.
//!
//! The user takes the bytes after each segment, so the window never closes.

use super::distance;

/// The largest window. It bounds the segments that wait in the caller's queue.
pub(super) const WINDOW_BYTES: u32 = 256 << 10;
/// The most segments that wait behind a gap. Together they have at most a window of bytes.
const EARLY_SEGMENTS_MAX: usize = 512;
/// The most duplicate acknowledgements that wait to be sent.
const DUPLICATES_MAX: u8 = 8;

#[derive(Clone, Debug)]
struct Early {
    sequence: u32,
    bytes: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Receiver {
    /// The sequence number of the next byte in order.
    pub(super) next: u32,
    pub(super) window: u32,
    /// Bytes in order that the user has not taken yet.
    pub(super) bytes: Vec<u8>,
    pub(super) has_ended: bool,
    pub(super) owes_ack: bool,
    pub(super) owed_duplicates: u8,
    /// Segments behind a gap, in order.
    early: Vec<Early>,
    fin: Option<u32>,
}

impl Receiver {
    /// Tells whether a segment touches the window.
    pub(super) fn accepts(&self, sequence: u32, length: usize) -> bool {
        let start = distance(self.next, sequence);
        start <= i64::from(self.window) && (start >= 0 || start + length as i64 > 0)
    }

    /// Takes the payload of an accepted segment.
    pub(super) fn take(&mut self, sequence: u32, payload: &[u8], is_last: bool) {
        if self.has_ended || (payload.is_empty() && !is_last) {
            return;
        }
        let start = distance(self.next, sequence);
        let room = (i64::from(self.window) - start) as usize;
        if is_last && payload.len() <= room {
            self.fin = Some(sequence.wrapping_add(payload.len() as u32));
        }
        let payload = &payload[..payload.len().min(room)];
        if start > 0 {
            self.owed_duplicates = (self.owed_duplicates + 1).min(DUPLICATES_MAX);
            return self.keep(sequence, payload);
        }
        self.append(sequence, payload);
        let mut early = std::mem::take(&mut self.early);
        early.retain(|segment| !self.append(segment.sequence, &segment.bytes));
        self.early = early;
        (self.owes_ack, self.owed_duplicates) = (true, 0);
        if self.fin == Some(self.next) {
            self.next = self.next.wrapping_add(1);
            self.has_ended = true;
        }
    }

    /// Appends the new bytes of a segment. Returns false if a gap lies before it.
    fn append(&mut self, sequence: u32, payload: &[u8]) -> bool {
        let Ok(known) = usize::try_from(distance(sequence, self.next)) else { return false };
        let new = payload.get(known..).unwrap_or_default();
        self.bytes.extend_from_slice(new);
        self.next = self.next.wrapping_add(new.len() as u32);
        true
    }

    fn keep(&mut self, sequence: u32, payload: &[u8]) {
        let kept: usize = self.early.iter().map(|early| early.bytes.len()).sum();
        let at = self.early.partition_point(|early| distance(early.sequence, sequence) > 0);
        let is_known = (self.early.get(at))
            .is_some_and(|early| early.sequence == sequence && early.bytes.len() >= payload.len());
        let fits = kept + payload.len() <= self.window as usize;
        if fits && !is_known && self.early.len() < EARLY_SEGMENTS_MAX {
            self.early.insert(at, Early { sequence, bytes: payload.to_vec() });
        }
    }
}
