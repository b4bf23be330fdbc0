//! Reads the fields of binary messages.

/// The unread bytes of a structure.
#[derive(Clone, Copy, Default)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    /// Reads a big-endian number.
    pub(super) fn number(&mut self, bytes: usize) -> Option<usize> {
        Some(self.take(bytes)?.iter().fold(0, |sum, &low| sum << 8 | usize::from(low)))
    }

    /// Reads a length and that many bytes. It returns fewer if the structure is cut off.
    pub(super) fn vector(&mut self, length_bytes: usize) -> Option<Self> {
        let length = self.number(length_bytes)?;
        self.take(length.min(self.0.len())).map(Self)
    }
}
