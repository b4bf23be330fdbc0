//! Follows the requests and responses of HTTP/1, as leniently as servers and clients do.
//!
//! The parser first finds the end of a head, and only then parses it. It holds the head while
//! rules see the body. Behind bytes that make no sense, it looks for the next start line.

mod body;
mod decoder;
mod framing;
mod head;
mod hpack;
mod huffman;
mod inflate;
mod multipart;
mod start_line;
mod uri;
pub(super) mod version2;

use memchr::{memchr, memchr_iter};

pub(super) use self::body::Body;
use self::decoder::Decoder;
pub(super) use self::framing::{Framing, Step};
use self::head::Head;
pub(super) use self::head::LazyHead;
pub(super) use self::start_line::{any_method, known_method};
use super::cache::{Cache, Key};
use super::context::{Context, Cursor, Next, Parser, SCAN_BYTES};
use super::detect::Answer;
use super::limits::{HEAD_BYTES_MAX, Limit, PENDING_REQUESTS_MAX};
use super::message::{Content, Message};
use crate::buffer::Application;

/// Parsed heads of bodies in progress.
const CACHED_HEADS: usize = 4;
/// Decoded bodies in progress. A miss decodes the body again from its start.
const CACHED_DECODERS: usize = 32;

/// What the parser has derived from messages in progress.
pub(super) struct Caches {
    heads: Cache<Head>,
    decoders: Cache<Decoder>,
    /// The window of a body that needs no decoder.
    window: Vec<u8>,
    pub(super) blocks: version2::Blocks,
}

impl Caches {
    pub(super) fn new() -> Self {
        Self {
            heads: Cache::new(CACHED_HEADS, Head::new),
            decoders: Cache::new(CACHED_DECODERS, Decoder::new),
            blocks: version2::Blocks::new(),
            window: Vec::with_capacity(super::limits::BODY_BYTES_MAX),
        }
    }
}

/// The requests that wait for a response. Bit 0 of each set is the oldest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Pending {
    pub(super) count: u16,
    pub(super) heads: u32,
    pub(super) connects: u32,
}

/// What a request's method means for its response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Head,
    Connect,
    Other,
}

impl Pending {
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds a request. Returns `false` if its method matters and is forgotten.
    fn push(&mut self, method: Method) -> bool {
        let has_room = self.count < PENDING_REQUESTS_MAX;
        if has_room {
            self.heads |= u32::from(method == Method::Head) << self.count;
            self.connects |= u32::from(method == Method::Connect) << self.count;
        }
        self.count = self.count.saturating_add(1);
        has_room || method == Method::Other
    }

    fn pop(&mut self) -> Method {
        let method = match (self.heads & 1, self.connects & 1) {
            (1, _) => Method::Head,
            (_, 1) => Method::Connect,
            _ => Method::Other,
        };
        self.count = self.count.saturating_sub(1);
        self.heads >>= 1;
        self.connects >>= 1;
        method
    }
}

/// The part of a message at the cursor. A lost parser accepts only unmistakable start lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Before a start line.
    Seek { is_lost: bool },
    /// In a line that is no start line.
    Junk,
    /// In what may be a start line.
    Line { is_lost: bool },
    /// In the header fields.
    Fields,
    /// In a body that rules see.
    Body(Body),
    /// In a body beyond a limit or a gap.
    Skip(Framing),
}

/// The parser of one direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Http {
    /// Whether this end sends responses.
    pub(super) is_server: bool,
    pub(super) phase: Phase,
}

impl Http {
    /// Creates a parser at the start of a message.
    pub(super) fn new(is_server: bool) -> Self {
        Self { is_server, phase: Phase::Seek { is_lost: false } }
    }

    /// Creates a parser at an unknown place.
    pub(super) fn lost(is_server: bool) -> Self {
        Self { is_server, phase: Phase::Seek { is_lost: true } }
    }

    /// Returns whether the parser may leave bytes behind its cursor for later.
    pub(super) fn may_wait(&self) -> bool {
        matches!(self.phase, Phase::Seek { .. })
    }

    /// Goes on behind missing bytes.
    pub(super) fn jump(&mut self, missing_bytes: u64) {
        self.phase = match self.phase {
            Phase::Body(Body { mut framing, .. }) | Phase::Skip(mut framing)
                if framing.data_bytes() >= missing_bytes =>
            {
                framing.consume_data(missing_bytes);
                Phase::Skip(framing)
            }
            _ => Phase::Seek { is_lost: true },
        };
    }

    pub(super) fn step(&mut self, cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
        match self.phase {
            Phase::Seek { is_lost } => self.seek(is_lost, cursor, context),
            Phase::Junk => self.skip_junk(cursor, context),
            Phase::Line { is_lost } => self.scan_line(is_lost, cursor, context),
            Phase::Fields => self.scan_fields(cursor, context),
            Phase::Body(mut body) => {
                if body.advance(self.is_server, cursor, context) {
                    cursor.held_bytes = 0;
                    return self.enter(Phase::Skip(body.framing));
                }
                self.phase = Phase::Body(body);
                Next::Wait
            }
            Phase::Skip(mut framing) => {
                cursor.at += framing.advance(&mut context.input, cursor.at, u64::MAX, |_| {});
                self.phase = Phase::Skip(framing);
                match framing.step {
                    Step::Done => self.enter(Phase::Seek { is_lost: false }),
                    Step::Broken => {
                        context.scratch.limits.reach(Limit::HttpSyntax);
                        self.enter(Phase::Seek { is_lost: true })
                    }
                    _ => Next::Wait,
                }
            }
        }
    }

    fn enter(&mut self, phase: Phase) -> Next {
        self.phase = phase;
        Next::Again
    }

    /// Skips white space, and tests the first bytes of a line.
    fn seek(&mut self, is_lost: bool, cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
        let is_last = context.input.is_last;
        let bytes = context.input.peek(cursor.at, start_line::PROBE_BYTES_MAX);
        let spaces = bytes.len() - bytes.trim_ascii_start().len();
        if spaces > 0 || bytes.is_empty() {
            cursor.at += spaces as u64;
            return if spaces > 0 { Next::Again } else { Next::Wait };
        }
        match start_line::probe(bytes, self.is_server, is_lost) {
            Answer::Yes => self.enter(Phase::Line { is_lost }),
            Answer::Open if !is_last => Next::Wait,
            // A response of HTTP/0.9 has no head.
            _ if self.is_server && cursor.at == 0 && !is_lost => {
                context.shared.pending.pop();
                self.enter(Phase::Body(Body::without_head()))
            }
            _ => {
                if !is_lost {
                    context.scratch.limits.reach(Limit::HttpSyntax);
                }
                cursor.at += 1;
                self.enter(Phase::Junk)
            }
        }
    }

    /// Skips to the next line or segment.
    fn skip_junk(&mut self, cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
        let to_restart = context.input.restart.and_then(|at| at.checked_sub(cursor.at));
        if to_restart == Some(0) {
            return self.enter(Phase::Seek { is_lost: true });
        }
        let bytes_max = to_restart.unwrap_or(u64::MAX).min(SCAN_BYTES as u64);
        let bytes = context.input.peek(cursor.at, bytes_max as usize);
        if let Some(end) = memchr(b'\n', bytes) {
            cursor.at += end as u64 + 1;
            return self.enter(Phase::Seek { is_lost: true });
        }
        cursor.at += bytes.len() as u64;
        if bytes.is_empty() { Next::Wait } else { Next::Again }
    }

    /// Looks for the end of the start line, and checks the line.
    fn scan_line(&mut self, is_lost: bool, cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
        let bytes = context.input.peek(cursor.at, scan_room(cursor));
        let Some(end) = memchr(b'\n', bytes) else {
            return self.hold_head(bytes.len(), cursor, context);
        };
        cursor.hold(end + 1);
        if self.is_server {
            return self.enter(Phase::Fields);
        }
        let line = context.input.peek(cursor.start(), cursor.held_bytes as usize);
        // A request with a body has asked for the upgrade.
        if line.trim_ascii_end() == version2::PREFACE_LINE.as_bytes() && !is_lost {
            cursor.skip_bytes = version2::PREFACE_BYTES.saturating_sub(cursor.held_bytes.into());
            context.shared.application = Some(Application::Http2);
            return Next::Switch(Parser::Http2);
        }
        if start_line::has_version(line) {
            return self.enter(Phase::Fields);
        }
        if !is_lost && known_method(line) == Answer::Yes {
            // A request of HTTP/0.9 has no fields, and servers answer it at once.
            return self.show_head(cursor, context);
        }
        if !is_lost {
            context.scratch.limits.reach(Limit::HttpSyntax);
        }
        cursor.held_bytes = 0;
        self.enter(Phase::Seek { is_lost: true })
    }

    /// Looks for the empty line behind the fields.
    fn scan_fields(&mut self, cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
        let back = cursor.held_bytes.min(2) as usize;
        let bytes = context.input.peek(cursor.at - back as u64, back + scan_room(cursor));
        let end = memchr_iter(b'\n', bytes)
            .find(|&end| end >= back && matches!(bytes[..end], [.., b'\n'] | [.., b'\n', b'\r']));
        let Some(end) = end else {
            return self.hold_head(bytes.len().saturating_sub(back), cursor, context);
        };
        cursor.hold(end + 1 - back);
        self.show_head(cursor, context)
    }

    /// Holds bytes of an unfinished head. Rules see it anyway if it is too long or the last.
    fn hold_head(&mut self, bytes: usize, cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
        cursor.hold(bytes);
        if bytes > 0 {
            return Next::Again;
        }
        if scan_room(cursor) == 0 {
            context.scratch.limits.reach(Limit::HttpHead);
        } else if !context.input.is_last {
            return Next::Wait;
        }
        self.show_head(cursor, context);
        cursor.held_bytes = 0;
        self.enter(Phase::Junk)
    }

    /// Parses and shows the held head, and decides what follows it.
    fn show_head(&mut self, cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
        let key = key(cursor, cursor.held_bytes, context);
        let heads = &mut context.scratch.http.heads;
        let index = heads.claim(key).index;
        let head = heads.get_mut(index);
        head.parse(context.input.peek(key.offset, key.head_bytes as usize), self.is_server);
        let mut framing = head.framing();
        let present = head.present();
        let mut is_tunnel = false;
        if self.is_server {
            let status = head.status();
            let is_interim = status / 100 == 1 && status != 101;
            let method = if is_interim { Method::Other } else { context.shared.pending.pop() };
            is_tunnel = status == 101 || (method == Method::Connect && status / 100 == 2);
            if is_tunnel || is_interim || method == Method::Head || matches!(status, 204 | 304) {
                framing = Framing::length(0);
            }
        } else {
            if !context.shared.pending.push(head.method()) {
                context.scratch.limits.reach(Limit::HttpPipeline);
            }
            // The client may not wait for the response. If that refuses, HTTP is detected again.
            is_tunnel |= framing.step == Step::Done && head.may_begin_tunnel();
        }
        let body = Body::new(head, framing, key.head_bytes);
        let application = Application::Http;
        let offset = key.offset;
        let head = LazyHead::new(heads, context.input.stream, key, self.is_server);
        let content = Content::Http { head, piece: None };
        (context.visit)(&mut Message { application, offset, present, content });
        if framing.step != Step::Done {
            return self.enter(Phase::Body(body));
        }
        heads.release(index);
        cursor.held_bytes = 0;
        self.phase = Phase::Seek { is_lost: false };
        if is_tunnel { Next::Switch(Parser::Detect { is_late: false }) } else { Next::Again }
    }
}

/// Returns how many more bytes of a head the parser reads at once.
fn scan_room(cursor: &Cursor) -> usize {
    HEAD_BYTES_MAX.saturating_sub(cursor.held_bytes as usize).min(SCAN_BYTES)
}

/// Returns the key of the held message.
fn key(cursor: &Cursor, head_bytes: u32, context: &Context<'_>) -> Key {
    let cache_id = context.input.cache_id;
    let direction = context.packet.direction;
    Key { cache_id, direction, offset: cursor.start(), head_bytes }
}
