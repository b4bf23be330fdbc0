//! What parsers keep of a flow if it is too large for the state, and no longer in the stream.

/// The tables of HTTP/2, or the hello of QUIC. The caller stores them with the flow's state.
#[derive(Debug)]
#[doc(hidden)]
pub struct Notes {
    bytes: Vec<u8>,
    is_loaded: bool,
    has_changed: bool,
}

impl Notes {
    pub const BYTES_MAX: usize = 20 << 10;

    pub(super) fn new() -> Self {
        Self { bytes: Vec::with_capacity(Self::BYTES_MAX), is_loaded: false, has_changed: false }
    }

    /// Takes the stored notes of the next packet's flow.
    pub fn load(&mut self, stored: &[u8]) {
        self.bytes.clear();
        super::limits::append(&mut self.bytes, stored);
        self.is_loaded = true;
    }

    /// Returns the notes if the last packet has changed them.
    pub fn changed(&self) -> Option<&[u8]> {
        self.has_changed.then_some(&self.bytes)
    }

    /// Forgets the notes of the previous packet, which may have had another flow.
    pub(crate) fn begin(&mut self) {
        self.has_changed = false;
        if !core::mem::take(&mut self.is_loaded) {
            self.bytes.clear();
        }
    }

    pub(super) fn get(&self) -> &[u8] {
        &self.bytes
    }

    /// The parser must stay within [`Self::BYTES_MAX`].
    pub(super) fn edit(&mut self) -> &mut Vec<u8> {
        self.has_changed = true;
        &mut self.bytes
    }
}
