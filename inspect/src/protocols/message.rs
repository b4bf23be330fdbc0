//! A parsed message, as the engine sees it.

use core::ops::Range;

use arrayvec::ArrayVec;

use super::fingerprints::Fingerprints;
use super::hello::Hello;
use super::http::LazyHead;
use super::limits::{Limit, Limits, NAME_BYTES_MAX, QUESTIONS_MAX, append};
use crate::buffer::{Application, Buffer};

/// A window begins with the body while that is at most this far behind the new bytes.
const WINDOW_START_BYTES_MAX: usize = 4 << 10;
/// A later window has this many bytes before the new ones.
const WINDOW_CONTEXT_BYTES: usize = 1 << 10;
/// One window begins with the body again: when that has ended, or has reached this size.
const REVIEW_BYTES: usize = 40 << 10;

/// Returns the bit of a buffer in [`Message::present`].
pub(super) const fn bit(buffer: Buffer) -> u64 {
    1 << buffer as u32
}

/// The place of a piece in its body, or in its uploaded file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BodyWindow {
    /// The offset of the window's first byte.
    pub(crate) offset: u64,
    /// The prefix of the window that an earlier piece has shown. The last piece may add nothing.
    pub(crate) seen_bytes: usize,
    /// Whether no piece follows, because the body has ended or reached a limit.
    pub(crate) is_complete: bool,
}

impl BodyWindow {
    /// Creates the window for the `new` bytes of a body.
    pub(super) fn around(new: Range<usize>, is_complete: bool) -> Self {
        let is_review = new.start < REVIEW_BYTES && (is_complete || new.end >= REVIEW_BYTES);
        let is_whole = new.start <= WINDOW_START_BYTES_MAX || is_review;
        let seen_bytes = if is_whole { new.start } else { WINDOW_CONTEXT_BYTES };
        Self { offset: (new.start - seen_bytes) as u64, seen_bytes, is_complete }
    }

    /// Returns whether the seen bytes may have a match that no earlier window had as a whole.
    pub(crate) fn is_review(&self) -> bool {
        self.seen_bytes > WINDOW_START_BYTES_MAX
    }
}

/// A piece of a body.
pub(super) struct Piece<'a> {
    pub(super) window: BodyWindow,
    pub(super) bytes: &'a [u8],
    /// The bits of the buffers that have these bytes.
    pub(super) buffers: u64,
}

/// The questions of a DNS message.
pub(super) struct Names {
    text: Vec<u8>,
    spans: ArrayVec<Range<usize>, QUESTIONS_MAX>,
}

impl Names {
    pub(super) fn new() -> Self {
        Self { text: Vec::with_capacity(QUESTIONS_MAX * NAME_BYTES_MAX), spans: ArrayVec::new() }
    }

    pub(super) fn clear(&mut self) {
        self.text.clear();
        self.spans.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Adds a name, cut off at its limit.
    pub(super) fn push(&mut self, name: &[u8], limits: &mut Limits) {
        if name.len() > NAME_BYTES_MAX {
            limits.reach(Limit::Name);
        }
        let start = self.text.len();
        append(&mut self.text, &name[..name.len().min(NAME_BYTES_MAX)]);
        if self.spans.try_push(start..self.text.len()).is_err() {
            limits.reach(Limit::DnsQuestions);
        }
    }
}

pub(super) enum Content<'a> {
    Dns {
        names: &'a Names,
        raw: &'a [u8],
    },
    /// A step of TLS up to 1.2, by its name for `ssl_state`.
    KeyExchange(&'static str),
    Hello {
        hello: Hello<'a>,
        prints: &'a mut Fingerprints,
    },
    Http {
        head: LazyHead<'a>,
        piece: Option<Piece<'a>>,
    },
}

/// An HTTP head, a piece of a body, a DNS message or a hello.
///
/// The files of a multipart upload come as pieces of their own, with [`Buffer::FileData`]. The
/// pieces of the whole upload have only [`Buffer::HttpRequestBody`].
pub(crate) struct Message<'a> {
    pub(super) application: Application,
    pub(super) offset: u64,
    pub(super) present: u64,
    pub(super) content: Content<'a>,
}

impl Message<'_> {
    /// Returns the message's protocol. After STARTTLS the flow's follows with the server's hello.
    pub(crate) fn application(&self) -> Application {
        self.application
    }

    /// Returns the message's start in the stream. The pieces of a body have that of their head.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Whether the message has no names of its own.
    pub(crate) fn is_sequel(&self) -> bool {
        self.is_body() || matches!(self.content, Content::KeyExchange(_))
    }

    /// Returns the type of the first question of DNS.
    pub(crate) fn question_type(&self) -> Option<u16> {
        let Content::Dns { raw, .. } = self.content else { return None };
        super::dns::question_type(raw)
    }

    /// Returns whether the message is a piece of a body.
    pub(crate) fn is_body(&self) -> bool {
        matches!(self.content, Content::Http { piece: Some(_), .. })
    }

    /// Returns whether the message is a piece of a body, and the buffer is one of its head.
    pub(crate) fn repeats(&self, buffer: Buffer) -> bool {
        matches!(&self.content,
            Content::Http { piece: Some(piece), .. } if piece.buffers & bit(buffer) == 0)
    }

    /// Returns whether the message has a head that costs more to parse than a window to search.
    pub(crate) fn has_large_head(&self) -> bool {
        matches!(&self.content,
            Content::Http { head, .. } if head.raw_bytes() > WINDOW_START_BYTES_MAX)
    }

    /// Returns the bit `buffer as u32` for each buffer that rules may search.
    ///
    /// A DNS response has none, as in Suricata. [`Self::get`] returns its questions all the same.
    pub(crate) fn present(&self) -> u64 {
        self.present
    }

    /// Normalizes a buffer, unless that has been done.
    pub(crate) fn prepare(&mut self, buffer: Buffer) {
        if let Content::Hello { hello, prints } = &mut self.content {
            prints.prepare(buffer, hello);
        } else if let Content::Http { head, piece } = &mut self.content {
            let of_body = piece.as_ref().map_or(0, |piece| piece.buffers);
            if self.present & !of_body & bit(buffer) != 0 {
                head.prepare(buffer);
            }
        }
    }

    /// Returns a prepared buffer. DNS questions and single headers have several instances.
    pub(crate) fn get(&self, buffer: Buffer, instance: usize) -> Option<&[u8]> {
        match &self.content {
            Content::Dns { names, .. } if buffer == Buffer::DnsQuery => {
                names.text.get(names.spans.get(instance)?.clone())
            }
            Content::Http { piece: Some(piece), .. } if piece.buffers & bit(buffer) != 0 => {
                (instance == 0).then_some(piece.bytes)
            }
            Content::Hello { hello, prints }
                if instance == 0 && self.present & bit(buffer) != 0 =>
            {
                hello.get(buffer).or_else(|| prints.get(buffer))
            }
            Content::KeyExchange(name) if buffer == Buffer::TlsState && instance == 0 => {
                Some(name.as_bytes())
            }
            Content::Http { head, .. } if self.present & bit(buffer) != 0 => {
                head.get(buffer, instance)
            }
            _ => None,
        }
    }

    /// Returns the place of a piece in its body. Other messages have the default.
    pub(crate) fn window(&self) -> BodyWindow {
        match &self.content {
            Content::Http { piece: Some(piece), .. } => piece.window,
            _ => BodyWindow::default(),
        }
    }
}
