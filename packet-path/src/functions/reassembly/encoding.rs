//! Writes and reads the fields of a connection's record.

use arrayvec::ArrayVec;

/// Most bytes of a record.
pub(super) const RECORD_BYTES_MAX: usize = 1024;
/// No stream gets so long, and the areas of a large value are this far apart.
pub(super) const AREA_BYTES: u64 = 1 << 62;

/// A record that is being written.
#[derive(Debug, Default)]
pub(super) struct Encoded(pub(super) ArrayVec<u8, RECORD_BYTES_MAX>);

impl Encoded {
    pub(super) fn put(&mut self, bytes: impl AsRef<[u8]>) {
        let fits = self.0.try_extend_from_slice(bytes.as_ref()).is_ok();
        debug_assert!(fits, "the longest record fits");
    }

    pub(super) fn flags<const N: usize>(&mut self, flags: [bool; N]) {
        self.put([pack(flags)]);
    }
}

/// The rest of a record that is being read.
#[derive(Debug)]
pub(super) struct Bytes<'a>(pub(super) &'a [u8]);

impl Bytes<'_> {
    pub(super) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }

    pub(super) fn flags<const N: usize>(&mut self) -> Option<[bool; N]> {
        self.take().map(|[byte]| unpack(byte))
    }

    pub(super) fn offset(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take()?)).filter(|offset| *offset < AREA_BYTES / 2)
    }
}

/// Returns a byte with the first flag in its lowest bit.
pub(super) fn pack<const N: usize>(flags: [bool; N]) -> u8 {
    flags.iter().rfold(0, |byte, flag| byte << 1 | u8::from(*flag))
}

pub(super) fn unpack<const N: usize>(byte: u8) -> [bool; N] {
    core::array::from_fn(|bit| byte >> bit & 1 == 1)
}
