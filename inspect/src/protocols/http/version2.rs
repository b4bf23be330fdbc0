//! Follows the frames of HTTP/2 in clear text (RFC 9113).
//!
//! Rules see a block of fields as the head of HTTP/1 that means the same, and each DATA frame as a
//! body without a head.

use super::hpack::{Field, FieldDecoder, Table};
use super::{LazyHead, key};
use crate::buffer::{Application, Buffer};
use crate::input::Direction;
use crate::protocols::ProtocolScratch;
use crate::protocols::context::{Context, Cursor, Next};
use crate::protocols::limits::{BODY_BYTES_MAX, HEAD_BYTES_MAX, Limit, MESSAGE_BYTES_MAX, append};
use crate::protocols::message::{BodyWindow, Content, Message, Piece, bit};
use crate::protocols::reader::Reader;

pub(in crate::protocols) const PREFACE_BYTES: u64 = 24;
pub(in crate::protocols) const PREFACE_LINE: &str = "PRI * HTTP/2.0";
/// Most decoded bytes for each byte of a packet, beyond one head.
const EXPANSION_MAX: usize = 512;
const HEADER_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 0x20;
/// Most bytes of a pseudo-field, so that none can push the host out of a head.
const PSEUDO_BYTES_MAX: usize = HEAD_BYTES_MAX / 4;

#[derive(Clone, Copy)]
struct Frame {
    length: usize,
    kind: u8,
    flags: u8,
}

impl Frame {
    fn take(bytes: &mut Reader<'_>) -> Option<Self> {
        let length = bytes.number(3)?;
        let &[kind, flags, ..] = bytes.take(HEADER_BYTES - 3)? else { return None };
        Some(Self { length, kind, flags })
    }

    /// Takes the payload, as far as it is there, and returns its fields or data.
    fn content<'a>(self, bytes: &mut Reader<'a>) -> Option<&'a [u8]> {
        let payload = bytes.take(self.length.min(bytes.0.len()))?;
        let is_padded = self.kind != CONTINUATION && self.flags & PADDED != 0;
        let padding = if is_padded { *payload.first()? } else { 0 };
        let prefix = match self.kind {
            HEADERS if self.flags & PRIORITY != 0 => 5,
            PUSH_PROMISE => 4,
            _ => 0,
        };
        let end = self.length.checked_sub(padding.into())?.min(payload.len());
        payload.get(usize::from(is_padded) + prefix..end)
    }
}

/// The parts of a head, in the order in which HTTP/1 has them.
struct Parts {
    method: Vec<u8>,
    path: Vec<u8>,
    status: Vec<u8>,
    host: Vec<u8>,
    lines: Vec<u8>,
}

/// Appends a text, in which no `forbidden` byte can end its line or word. No domain has a `^`.
fn append_safely(out: &mut Vec<u8>, text: &[u8], forbidden: fn(&u8) -> bool) {
    let start = out.len();
    append(out, text);
    out[start..].iter_mut().filter(|byte| forbidden(byte)).for_each(|byte| *byte = b'^');
}

impl Parts {
    fn add(&mut self, Field { name, value }: Field<'_>) {
        let part = match name {
            b":method" => &mut self.method,
            b":path" => &mut self.path,
            b":status" => &mut self.status,
            // Servers differ in which of two hosts they take, so the head gets both.
            b":authority" | b"host"
                if !self.host.is_empty() && !self.host.eq_ignore_ascii_case(value) =>
            {
                return self.add_line(b"host", value);
            }
            b":authority" | b"host" => &mut self.host,
            [] | [b':', ..] => return,
            _ => return self.add_line(name, value),
        };
        if part.is_empty() {
            append_safely(part, value, |byte| *byte <= b' ');
        }
    }

    fn add_line(&mut self, name: &[u8], value: &[u8]) {
        append_safely(&mut self.lines, name, |byte| *byte <= b' ' || *byte == b':');
        append(&mut self.lines, b": ");
        append_safely(&mut self.lines, value, |byte| b"\r\n".contains(byte));
        append(&mut self.lines, b"\r\n");
    }

    fn write(&self, out: &mut Vec<u8>) {
        let Self { method, path, status, host, lines } = self;
        // An absolute target would override the host.
        let root: &[u8] = if matches!(path[..], [b'/', ..] | [b'*']) { b"" } else { b"/" };
        let line: &[&[u8]] = match &method[..] {
            b"" => &[b"HTTP/2 ", status],
            b"CONNECT" => &[b"CONNECT ", host, b" HTTP/2"],
            _ => &[method, b" ", root, path, b" HTTP/2"],
        };
        let name: &[u8] = if host.is_empty() { b"" } else { b"\r\nhost: " };
        out.clear();
        line.iter().chain(&[name, host, b"\r\n", lines, b"\r\n"]).for_each(|it| append(out, it));
    }
}

/// Room to decode a block.
pub(in crate::protocols) struct Blocks {
    decoder: FieldDecoder,
    parts: Parts,
}

impl Blocks {
    pub(super) fn new() -> Self {
        let [method, path, status, host] = [(); 4].map(|()| Vec::with_capacity(PSEUDO_BYTES_MAX));
        let lines = Vec::with_capacity(HEAD_BYTES_MAX);
        Self { decoder: FieldDecoder::new(), parts: Parts { method, path, status, host, lines } }
    }

    /// Bounds the work for a packet that puts so many bytes in order.
    pub(in crate::protocols) fn begin(&mut self, bytes: u64) {
        self.decoder.budget_bytes = MESSAGE_BYTES_MAX + EXPANSION_MAX * bytes as usize;
    }

    /// Replaces a block by its head. Returns whether that has a start line, which trailers lack.
    fn translate(&mut self, text: &mut Vec<u8>, mut table: Table<'_>) -> bool {
        let Self { decoder, parts } = self;
        let Parts { method, path, status, host, lines } = parts;
        [method, path, status, host, lines].into_iter().for_each(Vec::clear);
        if decoder.decode(text, &mut table, |field| parts.add(field)).is_none() {
            table.limits.reach(Limit::HttpSyntax);
        }
        parts.write(text);
        if text.len() > HEAD_BYTES_MAX || parts.path.len() >= PSEUDO_BYTES_MAX {
            table.limits.reach(Limit::HttpHead);
        }
        match table.direction {
            Direction::ToServer => !parts.method.is_empty() || !parts.host.is_empty(),
            Direction::ToClient => !parts.status.is_empty(),
        }
    }
}

/// Handles the next frame. The cursor holds the earlier frames of a block.
pub(in crate::protocols) fn step(cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
    let Some(frame) = Frame::take(&mut Reader(context.input.peek(cursor.at, HEADER_BYTES))) else {
        return Next::Wait;
    };
    let is_of_block = match cursor.held_bytes {
        0 => matches!(frame.kind, HEADERS | PUSH_PROMISE),
        _ => frame.kind == CONTINUATION,
    };
    if !is_of_block {
        cursor.held_bytes = 0;
    }
    let whole = HEADER_BYTES + frame.length;
    let wanted = whole.min(match frame.kind {
        _ if is_of_block => {
            (MESSAGE_BYTES_MAX - HEADER_BYTES).saturating_sub(cursor.held_bytes as usize)
        }
        DATA if frame.length > 0 => BODY_BYTES_MAX,
        _ => 0,
    });
    if context.input.after(cursor.at) < wanted as u64 {
        return Next::Wait;
    }
    cursor.hold(wanted);
    if is_of_block && wanted == whole && frame.flags & END_HEADERS == 0 {
        return Next::Again;
    }
    if cursor.held_bytes > 0 {
        if wanted < whole {
            context.scratch.limits.reach(if is_of_block {
                Limit::HttpHead
            } else {
                Limit::HttpBody
            });
        }
        join_frames(cursor, context);
        if is_of_block { show_block(cursor, context) } else { show_data(cursor, context) }
    }
    cursor.held_bytes = 0;
    cursor.skip_bytes = (whole - wanted) as u64;
    Next::Again
}

fn join_frames(cursor: &Cursor, context: &mut Context<'_>) {
    let joined = &mut context.scratch.joined;
    joined.clear();
    let held = &mut Reader(context.input.peek(cursor.start(), cursor.held_bytes as usize));
    while let Some(content) = Frame::take(held).and_then(|frame| frame.content(held)) {
        append(joined, content);
    }
}

fn show_block(cursor: &Cursor, context: &mut Context<'_>) {
    use Buffer::{HttpHeader, HttpHeaderNames, HttpRequestHeader, HttpResponseHeader};
    let key = key(cursor, cursor.held_bytes, context);
    let ProtocolScratch { joined: text, http, notes, limits, .. } = context.scratch;
    let has_line = http.blocks.translate(text, Table { notes, direction: key.direction, limits });
    let is_response = key.direction == Direction::ToClient;
    let index = http.heads.claim(key).index;
    http.heads.get_mut(index).parse(text, is_response);
    let mut present = http.heads.get(index).present();
    if !has_line {
        present &= bit(HttpHeader)
            | bit(HttpHeaderNames)
            | bit(HttpRequestHeader)
            | bit(HttpResponseHeader);
    }
    let head = LazyHead::new(&mut http.heads, context.input.stream, key, is_response);
    let content = Content::Http { head, piece: None };
    let application = Application::Http2;
    (context.visit)(&mut Message { application, offset: key.offset, present, content });
    http.heads.release(index);
}

fn show_data(cursor: &Cursor, context: &mut Context<'_>) {
    let key = key(cursor, 0, context);
    let ProtocolScratch { joined: bytes, http, .. } = context.scratch;
    let is_response = key.direction == Direction::ToClient;
    let own = if is_response { Buffer::HttpResponseBody } else { Buffer::HttpRequestBody };
    let buffers = bit(own) | bit(Buffer::FileData);
    let piece = Some(Piece { window: BodyWindow::around(0..bytes.len(), true), bytes, buffers });
    let head = LazyHead::new(&mut http.heads, context.input.stream, key, is_response);
    let content = Content::Http { head, piece };
    let application = Application::Http2;
    (context.visit)(&mut Message { application, offset: key.offset, present: buffers, content });
}
