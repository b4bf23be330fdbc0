//! Many frames in one buffer, by number: the packets of a capture, and the forwarded packets.

use core::ops::Range;

/// Position of a frame in the buffer, and its length and time in the capture.
#[derive(Clone, Debug)]
struct Record {
    place: Range<usize>,
    wire_length: u32,
    at_us: u64,
}

/// Frames by number, in the order of their insertion.
#[derive(Clone, Debug, Default)]
pub(crate) struct Frames {
    bytes: Vec<u8>,
    records: Vec<Record>,
}

impl Frames {
    /// Appends a frame that had `wire_length` bytes on the wire, captured at `at_us` microseconds.
    pub(crate) fn push(&mut self, frame: &[u8], wire_length: u32, at_us: u64) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(frame);
        self.records.push(Record { place: start..self.bytes.len(), wire_length, at_us });
    }

    /// Appends a frame that lacks no byte.
    pub(crate) fn push_whole(&mut self, frame: &[u8], at_us: u64) {
        self.push(frame, frame.len() as u32, at_us);
    }

    /// Number of frames.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// Total size of all frames in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The bytes of a frame.
    pub(crate) fn frame(&self, number: u32) -> &[u8] {
        &self.bytes[self.records[number as usize].place.clone()]
    }

    /// Replaces a frame by another one of any length.
    pub(crate) fn replace(&mut self, number: u32, frame: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(frame);
        let record = &mut self.records[number as usize];
        record.place = start..self.bytes.len();
        record.wire_length = frame.len() as u32;
    }

    /// The bytes of a frame, for changes in place.
    pub(crate) fn frame_mut(&mut self, number: u32) -> &mut [u8] {
        &mut self.bytes[self.records[number as usize].place.clone()]
    }

    /// Length of the frame on the wire.
    pub(crate) fn wire_length(&self, number: u32) -> usize {
        self.records[number as usize].wire_length as usize
    }

    /// Capture time in microseconds.
    pub(crate) fn at_us(&self, number: u32) -> u64 {
        self.records[number as usize].at_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_come_back_by_number() {
        let mut frames = Frames::default();
        frames.push(b"first", 5, 10);
        frames.push(b"", 60, 11);
        frames.push(b"third", 5, 12);
        frames.frame_mut(2)[0] = b'T';
        assert_eq!(frames.len(), 3);
        assert_eq!((frames.frame(0), frames.frame(1)), (&b"first"[..], &b""[..]));
        assert_eq!(frames.frame(2), b"Third");
        assert_eq!((frames.wire_length(1), frames.at_us(1)), (60, 11));
        frames.replace(0, b"another");
        assert_eq!((frames.frame(0), frames.frame(2)), (&b"another"[..], &b"Third"[..]));
        assert_eq!((frames.wire_length(0), frames.at_us(0), frames.len()), (7, 10, 3));
    }
}
