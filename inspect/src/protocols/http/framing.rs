//! Finds the data and the end of a body: by its length, by chunks, or by the stream's end.

use core::ops::Range;

use crate::protocols::context::Input;

/// Most bytes that the parser reads at once between the data of two chunks.
const CONTROL_BYTES: usize = 32;

/// What the next byte of a body is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::protocols) enum Step {
    Length,
    UntilClose,
    SizeStart,
    Size,
    /// The rest of the line with a chunk's size.
    Extension,
    Chunk,
    ChunkEnd,
    TrailerStart,
    Trailer,
    Done,
    /// A chunk has no size.
    Broken,
}

/// A place in a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::protocols) struct Framing {
    pub(in crate::protocols) step: Step,
    /// The rest of the body or chunk, or the digits of a size so far.
    pub(in crate::protocols) remaining_bytes: u64,
}

impl Framing {
    pub(super) const CHUNKED: Self = Self { step: Step::SizeStart, remaining_bytes: 0 };
    pub(super) const UNTIL_CLOSE: Self = Self { step: Step::UntilClose, remaining_bytes: 0 };

    pub(super) fn length(bytes: u64) -> Self {
        Self { step: if bytes == 0 { Step::Done } else { Step::Length }, remaining_bytes: bytes }
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(self.step, Step::Done | Step::Broken)
    }

    /// Returns how many of the next bytes are data.
    pub(super) fn data_bytes(&self) -> u64 {
        match self.step {
            Step::Length | Step::Chunk => self.remaining_bytes,
            Step::UntilClose => u64::MAX,
            _ => 0,
        }
    }

    pub(super) fn consume_data(&mut self, bytes: u64) {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(bytes);
        self.step = match (self.step, self.remaining_bytes) {
            (Step::Length, 0) => Step::Done,
            (Step::Chunk, 0) => Step::ChunkEnd,
            (step, _) => step,
        };
    }

    /// Consumes up to `bytes_max` from `from` on, and returns their number.
    ///
    /// It gives the ranges of data to `on_data`, and does not read them itself.
    pub(super) fn advance(
        &mut self,
        input: &mut Input<'_>,
        from: u64,
        bytes_max: u64,
        mut on_data: impl FnMut(Data<'_, '_>),
    ) -> u64 {
        let mut at = from;
        let end = from + input.after(from).min(bytes_max);
        while at < end && !self.is_over() {
            let data_bytes = self.data_bytes().min(end - at);
            if data_bytes > 0 {
                on_data(Data { input, range: at..at + data_bytes, follows_junk: false });
                self.consume_data(data_bytes);
                at += data_bytes;
                continue;
            }
            let bytes = input.peek(at, (end - at).min(CONTROL_BYTES as u64) as usize);
            if bytes.is_empty() {
                break;
            }
            let mut has_junk = false;
            for &byte in bytes {
                has_junk |= self.is_junk(byte);
                self.consume_control(byte);
                // The byte that breaks the chunks may begin the next message.
                at += u64::from(self.step != Step::Broken);
                if self.is_over() || self.data_bytes() > 0 {
                    break;
                }
            }
            if has_junk {
                on_data(Data { input, range: at..at, follows_junk: true });
            }
        }
        at - from
    }

    /// Returns whether the parser skips a control byte that must not be there.
    fn is_junk(&self, byte: u8) -> bool {
        !byte.is_ascii_whitespace()
            && match self.step {
                Step::Size => !byte.is_ascii_hexdigit() && byte != b';',
                step => step == Step::ChunkEnd,
            }
    }

    fn consume_control(&mut self, byte: u8) {
        self.step = match (self.step, byte, char::from(byte).to_digit(16)) {
            (Step::SizeStart | Step::Size, _, Some(digit)) => {
                self.remaining_bytes = self.remaining_bytes.saturating_mul(16) | u64::from(digit);
                Step::Size
            }
            (Step::SizeStart, b'\t'..=b'\r' | b' ' | b'+', _) => Step::SizeStart,
            (Step::Size | Step::Extension, b'\n', _) if self.remaining_bytes > 0 => Step::Chunk,
            (Step::Size | Step::Extension | Step::Trailer, b'\n', _) => Step::TrailerStart,
            (Step::Size | Step::Extension, ..) => Step::Extension,
            (Step::ChunkEnd, b'\n', _) => Step::SizeStart,
            (Step::ChunkEnd, ..) => Step::ChunkEnd,
            (Step::TrailerStart, b'\n', _) => Step::Done,
            (Step::TrailerStart, b'\r', _) => Step::TrailerStart,
            (Step::TrailerStart | Step::Trailer, ..) => Step::Trailer,
            _ => Step::Broken,
        };
    }
}

/// Data of a body that has not been read yet.
pub(super) struct Data<'a, 'b> {
    input: &'a mut Input<'b>,
    range: Range<u64>,
    /// Whether the parser has just skipped bytes that a receiver may take for data.
    pub(super) follows_junk: bool,
}

impl<'a> Data<'a, '_> {
    pub(super) fn read(self) -> &'a [u8] {
        self.input.peek(self.range.start, (self.range.end - self.range.start) as usize)
    }
}
