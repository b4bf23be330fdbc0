//! Decompresses gzip (RFC 1952), zlib and raw deflate into a buffer of fixed size.
//!
//! The first byte tells the format, because servers confuse their names. Checksums are ignored.

use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::inflate_flags::{
    TINFL_FLAG_HAS_MORE_INPUT, TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF,
};
use miniz_oxide::inflate::core::{DecompressorOxide, decompress};

use crate::protocols::limits::BODY_BYTES_MAX;

const GZIP_FIRST: u8 = 0x1f;
const GZIP_FLAGS_AT: u16 = 3;
const GZIP_HEADER_BYTES: u16 = 10;
const GZIP_TRAILER_BYTES: u16 = 8;
const ZLIB_TRAILER_BYTES: u16 = 4;
const HAS_CHECKSUM: u8 = 2;
const HAS_EXTRA: u8 = 4;
const HAS_NAME: u8 = 8;
const HAS_COMMENT: u8 = 16;

/// The compression that a head announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coding {
    Identity,
    Gzip,
    Deflate,
    /// Another one, or several. Rules see the body without an outer gzip, if it has one.
    Unsupported,
}

/// What the next raw byte is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    First,
    Copy,
    /// The byte with this index in the fixed header of gzip.
    Header(u16),
    ExtraLow,
    ExtraHigh(u8),
    /// This many bytes of a header do not matter.
    Skip(u16),
    /// A name or a comment, up to a zero.
    Text,
    Deflate,
    /// This many bytes of the trailer are left. Another member may follow them.
    Trailer(u16),
    Done,
    Broken,
}

pub(super) struct Inflater {
    coding: Coding,
    stage: Stage,
    /// The optional parts of the gzip header that are still to come.
    flags: u8,
    /// The bytes that belong behind the compressed data.
    trailer_bytes: u16,
    core: Box<DecompressorOxide>,
    buffer: Box<[u8]>,
    filled: usize,
}

impl Inflater {
    pub(super) fn new() -> Self {
        let core = Box::default();
        let buffer = vec![0; BODY_BYTES_MAX].into();
        Self {
            coding: Coding::Identity,
            stage: Stage::Done,
            flags: 0,
            trailer_bytes: 0,
            core,
            buffer,
            filled: 0,
        }
    }

    pub(super) fn begin(&mut self, coding: Coding) {
        (self.coding, self.filled) = (coding, 0);
        self.restart();
    }

    /// Expects a first byte again, and keeps the output so far.
    pub(super) fn restart(&mut self) {
        (self.stage, self.flags, self.trailer_bytes) = (Stage::First, 0, 0);
    }

    /// Returns whether the raw bytes end inside a compressed stream.
    pub(super) fn is_unfinished(&self) -> bool {
        !matches!(self.stage, Stage::First | Stage::Copy | Stage::Header(0) | Stage::Done)
    }

    pub(super) fn output(&self) -> &[u8] {
        &self.buffer[..self.filled]
    }

    pub(super) fn is_broken(&self) -> bool {
        self.stage == Stage::Broken
    }

    /// Copies all further bytes behind the output so far.
    pub(super) fn give_up(&mut self) {
        (self.coding, self.stage) = (Coding::Unsupported, Stage::Copy);
    }

    pub(super) fn is_undecoded(&self) -> bool {
        self.coding == Coding::Unsupported
    }

    /// Decodes raw bytes, until the buffer is full.
    pub(super) fn push(&mut self, mut raw: &[u8]) {
        while let Some(&byte) = raw.first().filter(|_| self.filled < self.buffer.len()) {
            let used = match self.stage {
                Stage::Done | Stage::Broken => return,
                Stage::First => {
                    self.stage = self.first_stage(byte);
                    0
                }
                Stage::Copy => {
                    let bytes = raw.len().min(self.buffer.len() - self.filled);
                    self.buffer[self.filled..][..bytes].copy_from_slice(&raw[..bytes]);
                    self.filled += bytes;
                    bytes
                }
                Stage::Deflate => self.inflate(raw),
                _ => {
                    self.stage = self.behind_wrapper_byte(byte);
                    1
                }
            };
            raw = raw.get(used..).unwrap_or_default();
        }
    }

    fn first_stage(&mut self, byte: u8) -> Stage {
        match (self.coding, byte) {
            (Coding::Identity, _) => Stage::Copy,
            (_, GZIP_FIRST) => Stage::Header(0),
            (Coding::Gzip, 0x78) | (Coding::Deflate, ..=0x78) if byte & 15 == 8 => {
                self.trailer_bytes = ZLIB_TRAILER_BYTES;
                // The header of zlib has two bytes.
                Stage::Skip(2)
            }
            (Coding::Deflate, _) => self.next_part(),
            _ => Stage::Copy,
        }
    }

    fn behind_wrapper_byte(&mut self, byte: u8) -> Stage {
        match self.stage {
            Stage::Header(0) if byte != GZIP_FIRST => Stage::Broken,
            Stage::Header(GZIP_FLAGS_AT) => {
                (self.flags, self.trailer_bytes) = (byte, GZIP_TRAILER_BYTES);
                Stage::Skip(GZIP_HEADER_BYTES - GZIP_FLAGS_AT - 1)
            }
            Stage::Header(index) => Stage::Header(index + 1),
            Stage::ExtraLow => Stage::ExtraHigh(byte),
            Stage::ExtraHigh(low) if [low, byte] != [0, 0] => {
                Stage::Skip(u16::from_le_bytes([low, byte]))
            }
            Stage::Skip(left @ 2..) => Stage::Skip(left - 1),
            Stage::Text if byte != 0 => Stage::Text,
            Stage::Trailer(left @ 2..) => Stage::Trailer(left - 1),
            Stage::Trailer(_) => Stage::Header(0),
            _ => self.next_part(),
        }
    }

    /// Returns the next optional part of the header, or else begins the compressed data.
    fn next_part(&mut self) -> Stage {
        let parts = [
            (HAS_EXTRA, Stage::ExtraLow),
            (HAS_NAME, Stage::Text),
            (HAS_COMMENT, Stage::Text),
            (HAS_CHECKSUM, Stage::Skip(2)),
        ];
        if let Some((flag, stage)) = parts.into_iter().find(|(flag, _)| self.flags & flag != 0) {
            self.flags &= !flag;
            return stage;
        }
        // `init` alone would keep the tables of another flow, which broken data could reach.
        *self.core = DecompressorOxide::new();
        Stage::Deflate
    }

    fn inflate(&mut self, raw: &[u8]) -> usize {
        let flags = TINFL_FLAG_HAS_MORE_INPUT | TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
        let (status, used, made) =
            decompress(&mut self.core, raw, &mut self.buffer, self.filled, flags);
        self.filled += made;
        self.stage = match status {
            TINFLStatus::NeedsMoreInput => return raw.len(),
            TINFLStatus::Done if self.trailer_bytes == 0 => Stage::Header(0),
            TINFLStatus::Done => Stage::Trailer(self.trailer_bytes),
            TINFLStatus::HasMoreOutput => Stage::Done,
            _ => Stage::Broken,
        };
        used
    }
}
