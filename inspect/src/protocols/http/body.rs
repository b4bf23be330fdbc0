//! Shows the new bytes of a body to the rules, up to the limits.
//!
//! A plain body is a range of the stream. Any other goes through a cached [`Decoder`].

use memchr::memchr;

use super::decoder::Decoder;
use super::framing::{Framing, Step};
use super::head::{Head, LazyHead};
use super::inflate::Coding;
use super::{Caches, key, start_line};
use crate::buffer::{Application, Buffer};
use crate::protocols::cache::{Cache, Key};
use crate::protocols::context::{Context, Cursor, Input, SCAN_BYTES};
use crate::protocols::detect::Answer;
use crate::protocols::limits::{BODY_BYTES_MAX, Limit, MESSAGE_BYTES_MAX, append};
use crate::protocols::message::{BodyWindow, Content, Message, Piece, bit};

/// A body that rules see. The cursor holds its head and its raw bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::protocols) struct Body {
    pub(in crate::protocols) framing: Framing,
    pub(in crate::protocols) head_bytes: u32,
    /// The decoded bytes that earlier pieces have shown.
    pub(in crate::protocols) shown_bytes: u32,
    /// The buffers of the head, so that a piece need not parse it.
    pub(in crate::protocols) present: u64,
    /// Whether the body has no chunks, compression or parts.
    pub(in crate::protocols) is_plain: bool,
}

/// Shows the pieces of one body.
struct Pieces<'a, 'b> {
    key: Key,
    is_response: bool,
    present: u64,
    heads: &'a mut Cache<Head>,
    input: &'a mut Input<'b>,
    visit: &'a mut dyn FnMut(&mut Message<'_>),
}

impl Pieces<'_, '_> {
    /// Shows a piece, unless it tells nothing new.
    fn show(&mut self, piece: Piece<'_>) {
        let Piece { window, bytes, buffers } = piece;
        if bytes.len() > window.seen_bytes || (window.is_complete && !bytes.is_empty()) {
            let head = LazyHead::new(self.heads, self.input.stream, self.key, self.is_response);
            (self.visit)(&mut Message {
                application: Application::Http,
                offset: self.key.offset,
                present: self.present | buffers,
                content: Content::Http { head, piece: Some(piece) },
            });
        }
    }

    fn body_buffer(&self) -> u64 {
        bit(if self.is_response { Buffer::HttpResponseBody } else { Buffer::HttpRequestBody })
    }

    /// Returns the index of a decoder that has consumed the body up to `end`.
    fn decode(&mut self, decoders: &mut Cache<Decoder>, end: u64) -> usize {
        let place = decoders.claim(self.key);
        let decoder = decoders.get_mut(place.index);
        // After a conflict the caller comes again with an earlier state.
        if !place.is_hit || decoder.at() > end {
            let mut head = LazyHead::new(self.heads, self.input.stream, self.key, self.is_response);
            decoder.begin(head.load(), self.key.offset + u64::from(self.key.head_bytes));
        }
        decoder.advance(self.input, end);
        place.index
    }

    /// Shows what a decoder has beyond `shown_bytes`: as the body, and as files.
    fn show_decoded(&mut self, decoder: &mut Decoder, shown_bytes: usize, is_complete: bool) {
        let (body, multipart) = decoder.output();
        let shown_bytes = shown_bytes.min(body.len());
        let window = BodyWindow::around(shown_bytes..body.len(), is_complete);
        let file = if multipart.is_some() { 0 } else { bit(Buffer::FileData) };
        let buffers = self.body_buffer() | file;
        self.show(Piece { window, bytes: &body[window.offset as usize..], buffers });
        if let Some(multipart) = multipart {
            multipart.catch_up(&body[..shown_bytes]);
            multipart.advance(body, is_complete, &mut |piece| self.show(piece));
        }
    }
}

impl Body {
    pub(super) fn new(head: &Head, framing: Framing, head_bytes: u32) -> Self {
        let is_plain = matches!(framing.step, Step::Length | Step::UntilClose)
            && !head.is_chunked()
            && head.coding() == Coding::Identity
            && head.boundary().is_none();
        Self { framing, head_bytes, shown_bytes: 0, present: head.present(), is_plain }
    }

    pub(super) fn without_head() -> Self {
        let framing = Framing::UNTIL_CLOSE;
        Self { framing, head_bytes: 0, shown_bytes: 0, present: 0, is_plain: true }
    }

    /// Consumes and shows the new bytes. Returns whether rules have seen all that they will.
    pub(super) fn advance(
        &mut self,
        is_response: bool,
        cursor: &mut Cursor,
        context: &mut Context<'_>,
    ) -> bool {
        let key = key(cursor, self.head_bytes, context);
        let Context { input, scratch, visit, .. } = context;
        let Caches { heads, decoders, window: copy, .. } = &mut scratch.http;
        let shown_bytes = self.shown_bytes as usize;
        let raw_room = MESSAGE_BYTES_MAX - cursor.held_bytes as usize;
        let room =
            if self.is_plain { raw_room.min(BODY_BYTES_MAX - shown_bytes) } else { raw_room };
        let start = cursor.at;
        cursor.hold(self.framing.advance(input, start, room as u64, |_| {}) as usize);
        let is_broken = self.framing.step == Step::Broken;
        let has_ended = if is_broken {
            scratch.limits.reach(Limit::HttpSyntax);
            hold_junk(is_response, cursor, input)
        } else {
            self.framing.is_over()
        };
        let taken = (cursor.at - start) as usize;
        let is_over = has_ended || (input.is_last && input.after(cursor.at) == 0);
        if taken == 0 && room > 0 && !is_over {
            return false;
        }
        let mut limit = (!is_over && taken == raw_room).then_some(Limit::HttpRawBody);
        let mut pieces = Pieces { key, is_response, present: self.present, heads, input, visit };
        if self.is_plain {
            self.shown_bytes += taken as u32;
            limit = limit.or((!is_over && taken == room).then_some(Limit::HttpBody));
            let new = shown_bytes..shown_bytes + taken;
            let window = BodyWindow::around(new, is_over || limit.is_some());
            let bytes = window.seen_bytes + taken;
            copy.clear();
            append(copy, pieces.input.peek(cursor.at - bytes as u64, bytes));
            let buffers = pieces.body_buffer() | bit(Buffer::FileData);
            pieces.show(Piece { window, bytes: copy, buffers });
        } else {
            let index = pieces.decode(decoders, cursor.at);
            let decoder = decoders.get_mut(index);
            if is_over || limit.is_some() {
                decoder.finish(pieces.input, cursor.at, is_over);
            }
            limit = decoder.limit().or(limit);
            pieces.show_decoded(decoder, shown_bytes, is_over || limit.is_some());
            self.shown_bytes = decoder.output().0.len() as u32;
            if is_over || limit.is_some() {
                if decoder.is_undecoded() {
                    scratch.limits.reach(Limit::HttpEncoding);
                }
                decoders.release(index);
            }
        }
        limit.inspect(|&limit| scratch.limits.reach(limit)).is_some() || is_over
    }
}

/// Adds the bytes behind broken chunks to the body. Returns whether a start line ends them.
fn hold_junk(is_response: bool, cursor: &mut Cursor, input: &mut Input<'_>) -> bool {
    loop {
        let room = MESSAGE_BYTES_MAX - cursor.held_bytes as usize;
        let is_last = input.is_last;
        let is_line_start = input.peek(cursor.at.saturating_sub(1), 1) == b"\n";
        let bytes = input.peek(cursor.at, room.min(SCAN_BYTES));
        if bytes.is_empty() {
            return false;
        }
        if is_line_start {
            let first = &bytes[..bytes.len().min(start_line::PROBE_BYTES_MAX)];
            match start_line::probe(first, is_response, true) {
                Answer::Yes => return true,
                Answer::Open if !is_last && bytes.len() < room => return false,
                Answer::Open | Answer::No => {}
            }
        }
        cursor.hold(memchr(b'\n', bytes).map_or(bytes.len(), |end| end + 1));
    }
}
