//! Derives a body from its raw bytes: without chunks, and decompressed.

use super::framing::Framing;
use super::head::Head;
use super::inflate::Inflater;
use super::multipart::Multipart;
use crate::protocols::context::Input;
use crate::protocols::limits::{BODY_BYTES_MAX, Limit};

/// The decoded prefix of one body. It depends only on the raw bytes, not on their split.
pub(super) struct Decoder {
    /// The next raw byte in the stream.
    at: u64,
    framing: Framing,
    /// Both at the start of the body.
    start: (u64, Framing),
    inflater: Inflater,
    multipart: Option<Multipart>,
}

impl Decoder {
    pub(super) fn new() -> Self {
        let (at, framing) = (0, Framing::length(0));
        Self { at, framing, start: (at, framing), inflater: Inflater::new(), multipart: None }
    }

    /// Begins the body of `head`. Its first raw byte is `at`.
    pub(super) fn begin(&mut self, head: &Head, at: u64) {
        self.start = (at, head.framing());
        (self.at, self.framing) = self.start;
        self.inflater.begin(head.coding());
        self.multipart = head.boundary().map(Multipart::new);
    }

    pub(super) fn at(&self) -> u64 {
        self.at
    }

    /// Decodes the raw bytes before `end`.
    pub(super) fn advance(&mut self, input: &mut Input<'_>, end: u64) {
        let bytes = end.saturating_sub(self.at);
        self.at +=
            self.framing.advance(input, self.at, bytes, |raw| self.inflater.push(raw.read()));
        // The receiver may ignore the coding, so rules see the bytes as they are too.
        if self.inflater.is_broken() {
            self.inflater.give_up();
            (self.at, self.framing) = self.start;
            self.advance(input, end);
        }
    }

    /// Returns the body so far, and the parser of its parts if it has some.
    pub(super) fn output(&mut self) -> (&[u8], Option<&mut Multipart>) {
        (self.inflater.output(), self.multipart.as_mut())
    }

    /// Returns why more raw bytes will add nothing.
    pub(super) fn limit(&self) -> Option<Limit> {
        (self.inflater.output().len() == BODY_BYTES_MAX).then_some(Limit::HttpBody)
    }

    /// Returns whether the output still has a compression that is broken or not supported.
    pub(super) fn is_undecoded(&self) -> bool {
        self.inflater.is_undecoded()
    }
}
