//! Turns a received long frame into frames for the pipe: into a head with a tail if possible,
//! otherwise into all its segments. A frame above 64 KB is first divided into pieces.

use crate::frame::{FRAME_BYTES, Frame, FramePool};
use crate::packet::big_frame::{BIG_FRAME_BYTES, PIECE_BYTES_MAX, Pieces};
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

/// A frame above 64 KB with pieces left.
#[derive(Debug)]
struct BigFrame {
    pieces: Pieces,
    /// The work that each piece leaves to a card.
    offload: Offload,
    tag: Option<[u8; TAG_BYTES]>,
}

/// The buffers for a link's long frames.
#[derive(Debug)]
pub(super) struct LongInput {
    tail: Tail,
    /// Position of the frame that is being cut, and its remaining segments.
    cutting: Option<(Range<usize>, Segments)>,
    /// Room for an offload header and a frame above 64 KB.
    big_room: Box<[u8]>,
    dividing: Option<BigFrame>,
    /// Long frames that could not be cut into segments, since the last report.
    refused: u64,
}

impl Default for LongInput {
    fn default() -> Self {
        // The kernel maps the pages on first use, so most links never pay for them.
        let big_room = vec![0; OFFLOAD_BYTES + BIG_FRAME_BYTES].into_boxed_slice();
        Self { tail: Tail::default(), cutting: None, big_room, dividing: None, refused: 0 }
    }
}

impl LongInput {
    /// Returns the room for an offload header and a frame of up to 64 KB after it.
    pub(super) fn room(&mut self) -> &mut [u8] {
        &mut self.tail.bytes[HEADROOM_BYTES - OFFLOAD_BYTES..]
    }

    /// Returns the room for a frame of any known length, for [`LongInput::take_any`].
    pub(super) fn room_for(&mut self, length: usize) -> &mut [u8] {
        if length > PIECE_BYTES_MAX { &mut self.big_room } else { self.room() }
    }

    /// Whether parts of the last frame are left. They must be taken before the next frame.
    pub(super) const fn has_rest(&self) -> bool {
        self.cutting.is_some() || self.dividing.is_some()
    }

    /// Writes the next part of the last frame into `frame`. Returns `false` if it is refused.
    pub(super) fn take_rest(&mut self, frame: &mut Frame, pool: &mut FramePool) -> bool {
        if self.cutting.is_some() {
            self.cut(frame);
            return true;
        }
        let Some(BigFrame { pieces, offload, tag }) = &mut self.dividing else { return false };
        let whole = &self.big_room[OFFLOAD_BYTES..];
        let length = pieces.write_next(whole, &mut self.tail.bytes[HEADROOM_BYTES..]);
        let offload = *offload;
        let tag = *tag;
        if pieces.is_over() {
            self.dividing = None;
        }
        self.take(length, offload, tag, frame, pool)
    }

    /// Writes the next segment of the last frame into `frame`.
    fn cut(&mut self, frame: &mut Frame) {
        if let Some((place, segments)) = &mut self.cutting {
            segments.cut(&self.tail.bytes[place.clone()], frame);
            if segments.is_over() {
                self.cutting = None;
            }
        }
    }

    /// Does the same as [`LongInput::take`] for a frame in [`LongInput::room_for`] its length.
    pub(super) fn take_any(
        &mut self,
        mut length: usize,
        offload: Offload,
        tag: Option<[u8; TAG_BYTES]>,
        frame: &mut Frame,
        pool: &mut FramePool,
    ) -> bool {
        if length > PIECE_BYTES_MAX {
            let Some(whole) = self.big_room[OFFLOAD_BYTES..].get(..length) else {
                self.refused += 1;
                return false;
            };
            if let Some(pieces) = Pieces::of(whole, offload.start(), offload.segment_bytes) {
                let offload = offload.starting_at(pieces.transport);
                self.dividing = Some(BigFrame { pieces, offload, tag });
                return self.take_rest(frame, pool);
            }
            // The longest ordinary packets are just above the limit, with the link's headers.
            let room = &mut self.tail.bytes[HEADROOM_BYTES..];
            length = length.min(room.len());
            room[..length].copy_from_slice(&whole[..length]);
        }
        self.take(length, offload, tag, frame, pool)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::PacketBuilder;
    use crate::packet::big_frame::tests::{Header, Sample, sample};
    use crate::packet::long_frame::Split;
    use nearstate_store::Endpoint;

    /// Passes a frame through an input. Returns its segments, and the number of long frames.
    fn receive(bytes: &[u8], start: usize, tag: Option<[u8; 4]>) -> (Vec<Vec<u8>>, usize) {
        let words = [0, 1400, start as u16, 16].map(u16::to_ne_bytes);
        let header = [&[1, 1], words.as_flattened()].concat();
        let offload = Offload::read(header.try_into().unwrap());
        let mut pool = FramePool::new(1).with_tails(1);
        let mut frame = pool.take().unwrap();
        let mut input = LongInput::default();
        input.room_for(bytes.len())[OFFLOAD_BYTES..][..bytes.len()].copy_from_slice(bytes);
        assert!(input.take_any(bytes.len(), offload, tag, &mut frame, &mut pool));
        let mut segments = Vec::new();
        let mut long_frames = 0;
        loop {
            if let Some(mut split) = Split::of(&frame, &mut pool) {
                long_frames += 1;
                while !split.is_at_last() {
                    split.cut(&mut frame);
                    segments.push(frame.as_slice().to_vec());
                }
                split.finish(&mut frame, &mut pool);
            }
            segments.push(frame.as_slice().to_vec());
            if !input.has_rest() {
                return (segments, long_frames);
            }
            assert!(input.take_rest(&mut frame, &mut pool));
        }
    }

    #[test]
    fn the_longest_frames_of_linux_become_long_frames_or_tagged_segments() {
        for header in [Header::V4, Header::V6, Header::V6WithJumbo] {
            let Sample { frame, start, mut segments } = sample(header, None, 8 * 65_535, 1400);
            assert!(receive(&frame, start, None) == (segments.clone(), 9), "{header:?}");
            let tag = [0x81, 0, 0x20, 0];
            for segment in &mut segments {
                segment.splice(ADDRESSES_BYTES..ADDRESSES_BYTES, tag);
            }
            assert!(receive(&frame, start, Some(tag)) == (segments, 0), "{header:?}");
        }
    }

    #[test]
    fn the_longest_ordinary_packet_stays_one_long_frame() {
        let end = |last| Endpoint::v4([10, 0, 0, last], 7);
        let frame = PacketBuilder::udp(end(1), end(2)).payload(&vec![7; 65_507]).build();
        let (segments, long_frames) = receive(&frame, 34, None);
        assert_eq!((segments.len(), long_frames), (47, 1));
    }
}
