//! Derives a body from its raw bytes: without chunks, and decompressed.
//!
//! A receiver may ignore chunks or a coding that are faulty. So the output then goes on with the
//! body from its start, without that step.

use super::framing::{Framing, Step};
use super::head::Head;
use super::inflate::{Coding, Inflater};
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
    /// Whether a receiver may read the chunks as plain bytes.
    has_doubtful_chunks: bool,
    /// Whether the body has a content coding inside a transfer coding.
    has_two_codings: bool,
    inflater: Inflater,
    multipart: Option<Multipart>,
}

impl Decoder {
    pub(super) fn new() -> Self {
        let at = 0;
        let framing = Framing::length(0);
        Self {
            at,
            framing,
            start: (at, framing),
            has_doubtful_chunks: false,
            has_two_codings: false,
            inflater: Inflater::new(),
            multipart: None,
        }
    }

    /// Begins the body of `head`. Its first raw byte is `at`.
    pub(super) fn begin(&mut self, head: &Head, at: u64) {
        self.start = (at, if head.is_chunked() { Framing::CHUNKED } else { head.framing() });
        self.has_doubtful_chunks = head.has_doubtful_chunks();
        self.has_two_codings = !head.codings().contains(&Coding::Identity);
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
        self.at += self.framing.advance(input, self.at, bytes, |raw| {
            self.has_doubtful_chunks |= raw.follows_junk;
            self.inflater.push(raw.read());
        });
        let step = self.framing.step;
        if self.inflater.is_broken() {
            self.repeat_without_coding(input, end);
        } else if step == Step::Broken || (step == Step::Done && self.has_doubtful_chunks) {
            self.repeat_without_chunks(input, end);
        }
    }

    /// Adds what unfinished chunks or codings hide. Unless the body `is_over`, a limit has cut it.
    pub(super) fn finish(&mut self, input: &mut Input<'_>, end: u64, is_over: bool) {
        let is_in_size = matches!(self.framing.step, Step::Size | Step::Extension);
        if self.has_doubtful_chunks || (is_over && is_in_size) {
            self.repeat_without_chunks(input, end);
        }
        if self.limit().is_none() && self.inflater.is_unfinished() {
            self.repeat_without_coding(input, end);
        }
    }

    fn repeat_without_coding(&mut self, input: &mut Input<'_>, end: u64) {
        self.inflater.give_up();
        (self.at, self.framing) = self.start;
        self.advance(input, end);
    }

    fn repeat_without_chunks(&mut self, input: &mut Input<'_>, end: u64) {
        self.inflater.restart();
        (self.start.1, self.has_doubtful_chunks) = (Framing::UNTIL_CLOSE, false);
        (self.at, self.framing) = self.start;
        self.advance(input, end);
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
        self.has_two_codings || self.inflater.is_undecoded()
    }
}
