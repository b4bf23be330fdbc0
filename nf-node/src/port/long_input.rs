//! Turns a received long frame into frames for the pipe: into a head with a tail if possible,
//! otherwise into all its segments.

use crate::frame::{FRAME_BYTES, Frame, FramePool};
use crate::packet::headers::ethernet::TAG_BYTES;
use crate::packet::offload::Segments;
use crate::port::virtio::{OFFLOAD_BYTES, Offload};
use crate::tail::{HEADROOM_BYTES, Tail};
use crate::verdict::DropReason;
use core::ops::Range;

/// Length of both Ethernet addresses. A VLAN tag follows them.
pub(super) const ADDRESSES_BYTES: usize = 12;
/// Long frames in one burst. More would not stay in the processor's cache until they leave.
pub(super) const LONG_FRAMES_AT_ONCE: usize = 4;

/// The buffer for a link's long frames.
#[derive(Debug, Default)]
pub(super) struct LongInput {
    tail: Tail,
    /// Position of the frame that is being cut, and its remaining segments.
    cutting: Option<(Range<usize>, Segments)>,
    /// Long frames that could not be cut into segments, since the last report.
    refused: u64,
}

impl LongInput {
    /// Returns the room for an offload header and the frame after it.
    pub(super) fn room(&mut self) -> &mut [u8] {
        &mut self.tail.bytes[HEADROOM_BYTES - OFFLOAD_BYTES..]
    }

    /// Whether segments of the last frame are left. They must be taken before the next frame.
    pub(super) const fn has_segments(&self) -> bool {
        self.cutting.is_some()
    }

    /// Writes the next segment of the last frame into `frame`.
    pub(super) fn cut(&mut self, frame: &mut Frame) {
        if let Some((place, segments)) = &mut self.cutting {
            segments.cut(&self.tail.bytes[place.clone()], frame);
            if segments.is_over() {
                self.cutting = None;
            }
        }
    }

    /// Writes the first frame for the `length` bytes in the room into `frame`. `tag` is a VLAN tag
    /// that the kernel stores separately. A long frame that no card would cut is truncated, so that
    /// the pipe can name the error. Returns `false` if the frame is refused.
    pub(super) fn take(
        &mut self,
        length: usize,
        mut offload: Offload,
        tag: Option<[u8; TAG_BYTES]>,
        frame: &mut Frame,
        pool: &mut FramePool,
    ) -> bool {
        let mut place = HEADROOM_BYTES..HEADROOM_BYTES + length;
        if let Some(tag) = tag.filter(|_| length >= ADDRESSES_BYTES) {
            place.start -= TAG_BYTES;
            let addresses = HEADROOM_BYTES..HEADROOM_BYTES + ADDRESSES_BYTES;
            self.tail.bytes.copy_within(addresses, place.start);
            self.tail.bytes[place.start + ADDRESSES_BYTES..][..TAG_BYTES].copy_from_slice(&tag);
            offload = offload.moved(TAG_BYTES);
        }
        let long = &self.tail.bytes[place.clone()];
        let segments = match offload.segment_bytes {
            0 => Err(DropReason::FrameTooLong),
            size => Segments::starting_at(long, offload.start(), size),
        };
        match segments {
            Ok(segments) => self.take_segments(place, segments, frame, pool),
            Err(DropReason::NotSegmented) => {
                self.refused += 1;
                return false;
            }
            Err(_) => {
                let kept = long.len().min(FRAME_BYTES);
                frame.bytes[..kept].copy_from_slice(&long[..kept]);
                frame.len = kept as u16;
                if kept == long.len() {
                    offload.complete_checksum(frame);
                }
            }
        }
        true
    }

    fn take_segments(
        &mut self,
        place: Range<usize>,
        segments: Segments,
        frame: &mut Frame,
        pool: &mut FramePool,
    ) {
        let long = &self.tail.bytes[place.clone()];
        let Some(spare) = segments.may_stay_whole(long).then(|| pool.tails.take()).flatten() else {
            self.cutting = Some((place, segments));
            return self.cut(frame);
        };
        let (payload, segment_bytes) = segments.cut_head(long, frame);
        let payload = place.start + payload.start..place.start + payload.end;
        let tail = Tail { payload, segment_bytes, ..core::mem::replace(&mut self.tail, spare) };
        pool.tails.attach(frame, tail);
    }

    /// See [`crate::port::Port::take_refused`].
    pub(super) fn take_refused(&mut self) -> Option<(DropReason, u64)> {
        let refused = core::mem::take(&mut self.refused);
        (refused > 0).then_some((DropReason::NotSegmented, refused))
    }
}
