//! Tails: the segments of a long frame that travel behind its first one.
//!
//! Senders on the same host, and network cards that merge segments, deliver up to 64 KB of one flow
//! as one long frame. The pipe decides on it once. Its first segment, the *head*, passes router and
//! chain as an ordinary frame. The payload waits in a [`Tail`], which the frame pool keeps for the
//! head. When the head leaves, its translated headers are put before the payload
//! (`packet::long_frame`). A frame above 64 KB becomes several long frames (`packet::big_frame`).
//!
//! **Invariant:** A tail belongs to one buffer, and is free again when that buffer returns to the
//! pool. Copies of the head have no tail. Test: `a_tail_stays_with_the_buffer_of_its_head`.

use crate::frame::Frame;
use core::ops::Range;
use nearstate_store::Tally;

/// Room before a received frame: for a VLAN tag, and for the longer header of IPv6.
pub const HEADROOM_BYTES: usize = 64;
/// Size of a tail's buffer: the headroom, the link's headers, and the longest IP packet.
pub const TAIL_BYTES: usize = HEADROOM_BYTES + 128 + (1 << 16);
/// Tails of a pipe. If all of them wait with parked packets, long frames are cut when they arrive.
pub const TAILS_MAX: u16 = 256;

/// The size of a tail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TailSize {
    /// Number of segments after the head.
    pub segments: u16,
    /// Their payload together.
    pub payload_bytes: u16,
    /// Payload of the head, and of each other segment except the last.
    pub segment_bytes: u16,
}

impl TailSize {
    /// The size for a frame without a tail.
    pub const NONE: Self = Self { segments: 0, payload_bytes: 0, segment_bytes: 0 };

    /// Returns the bytes that the segments have as separate frames.
    #[must_use]
    pub fn frame_bytes(self, head: &Frame) -> u64 {
        self.bytes_behind(head.len)
    }

    #[inline]
    fn bytes_behind(self, head_bytes: u16) -> u64 {
        let headers = u64::from(head_bytes.saturating_sub(self.segment_bytes));
        u64::from(self.payload_bytes) + u64::from(self.segments) * headers
    }

    /// Returns the packets and bytes of a head together with this tail.
    #[inline(always)]
    #[must_use]
    pub fn tally(self, head: &Frame) -> Tally {
        self.tally_behind(head.len)
    }

    /// Does the same for a head of this length.
    #[inline(always)]
    pub(crate) fn tally_behind(self, head_bytes: u16) -> Tally {
        if self.segments == 0 {
            return Tally::packet(head_bytes);
        }
        Tally::new(
            1 + u64::from(self.segments),
            u64::from(head_bytes) + self.bytes_behind(head_bytes),
        )
    }
}

/// A buffer with the payload of a long frame.
#[derive(Debug)]
pub struct Tail {
    /// The buffer, of [`TAIL_BYTES`].
    pub bytes: Box<[u8]>,
    /// Position of the payload of all segments, including that of the head.
    pub payload: Range<usize>,
    /// Payload of each segment except the last.
    pub segment_bytes: usize,
}

impl Default for Tail {
    fn default() -> Self {
        // The kernel maps the pages on first use.
        Self { bytes: vec![0; TAIL_BYTES].into_boxed_slice(), payload: 0..0, segment_bytes: 0 }
    }
}

/// A tail with its head.
#[derive(Debug)]
struct Attached {
    tail: Tail,
    size: TailSize,
    /// Address of the head's buffer.
    head: usize,
}

/// The tails of a frame pool. The tag of a head is the place of its tail.
#[derive(Debug, Default)]
pub struct Tails {
    free: Vec<Tail>,
    places: Vec<Option<Attached>>,
    free_places: Vec<u16>,
}

fn address_of(frame: &Frame) -> usize {
    frame.bytes.as_ptr().addr()
}

impl Tails {
    /// Creates `count` free tails.
    #[must_use]
    pub fn new(count: u16) -> Self {
        Self {
            free: (0..count).map(|_| Tail::default()).collect(),
            places: (0..count).map(|_| None).collect(),
            free_places: (0..count).rev().collect(),
        }
    }

    /// Whether any frame has a tail.
    #[inline(always)]
    #[must_use]
    pub const fn are_in_use(&self) -> bool {
        self.free_places.len() != self.places.len()
    }

    /// Takes a free tail, if there is one. The caller must attach it or give it back.
    pub fn take(&mut self) -> Option<Tail> {
        self.free.pop()
    }

    /// Takes back a tail without a head.
    pub fn give(&mut self, tail: Tail) {
        self.free.push(tail);
    }

    /// Keeps a tail for its head, and sets the head's tag.
    ///
    /// # Panics
    /// If the tail has no segment after the head, or does not replace one from [`Tails::take`].
    pub fn attach(&mut self, head: &mut Frame, tail: Tail) {
        let payload_bytes = tail.payload.len() - tail.segment_bytes;
        assert!(payload_bytes > 0, "a tail has a segment");
        let size = TailSize {
            segments: payload_bytes.div_ceil(tail.segment_bytes) as u16,
            payload_bytes: payload_bytes as u16,
            segment_bytes: tail.segment_bytes as u16,
        };
        let place = self.free_places.pop().expect("there is a place for each tail");
        head.tag = place.into();
        self.places[usize::from(place)] = Some(Attached { tail, size, head: address_of(head) });
    }

    #[inline(always)]
    fn attached(&self, frame: &Frame) -> Option<&Attached> {
        let attached = self.places.get(frame.tag as usize)?.as_ref();
        attached.filter(|attached| attached.head == address_of(frame))
    }

    /// Returns the size of a frame's tail.
    #[inline(always)]
    #[must_use]
    pub fn size_of(&self, frame: &Frame) -> TailSize {
        self.attached(frame).map_or(TailSize::NONE, |attached| attached.size)
    }

    /// Returns the payload of the segments behind a frame.
    pub(crate) fn payload_behind(&self, frame: &Frame) -> &[u8] {
        self.attached(frame).map_or(&[], |Attached { tail, .. }| {
            &tail.bytes[tail.payload.start + tail.segment_bytes..tail.payload.end]
        })
    }

    /// Returns the tail of a frame, if it has one.
    #[inline]
    pub fn of(&mut self, frame: &Frame) -> Option<&mut Tail> {
        self.attached(frame)?;
        self.places[frame.tag as usize].as_mut().map(|attached| &mut attached.tail)
    }

    /// Separates the tail from a frame. The caller must give it back.
    pub fn detach(&mut self, frame: &Frame) -> Option<Tail> {
        self.attached(frame)?;
        self.free_places.push(frame.tag as u16);
        self.places[frame.tag as usize].take().map(|attached| attached.tail)
    }

    /// Frees the tail of a frame, if it has one.
    #[inline]
    pub fn discard(&mut self, frame: &Frame) {
        let tail = self.detach(frame);
        self.free.extend(tail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::FramePool;

    #[test]
    fn a_tail_stays_with_the_buffer_of_its_head() {
        let mut pool = FramePool::new(2).with_tails(1);
        let mut head = pool.take().unwrap();
        let mut copy = pool.take().unwrap();
        let tail = Tail { payload: 100..2600, segment_bytes: 1000, ..pool.tails.take().unwrap() };
        assert!(pool.tails.take().is_none() && !pool.tails.are_in_use());
        pool.tails.attach(&mut head, tail);
        (head.len, copy.tag) = (1054, head.tag);
        assert_eq!(pool.tails.size_of(&head).tally(&head), Tally::new(3, 2500 + 3 * 54));
        assert_eq!(pool.tails.size_of(&copy), TailSize::NONE);
        pool.give(copy);
        assert!(pool.tails.are_in_use());
        pool.give(head);
        assert!(!pool.tails.are_in_use() && pool.tails.take().is_some());
        let again = pool.take().unwrap();
        assert_eq!(pool.tails.size_of(&again), TailSize::NONE);
    }
}
