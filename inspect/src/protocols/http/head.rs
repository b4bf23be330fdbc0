//! Parses a head, and derives its buffers as Suricata defines them.
//!
//! Fields with the same name are joined by commas, at the place of the first. Folded lines are
//! joined by a space. A line without a colon is a field without a name.

use core::ops::Range;

use memchr::memchr;

use super::Method;
use super::framing::Framing;
use super::inflate::Coding;
use super::start_line::{split_request, split_response};
use super::uri::{self, Target};
use crate::buffer::Buffer;
use crate::input::Stream;
use crate::protocols::cache::{Cache, Key};
use crate::protocols::limits::{HEAD_BYTES_MAX, append};
use crate::protocols::message::bit;

/// The strict parser takes heads with up to this many fields. The lenient one takes the others.
const STRICT_FIELDS_MAX: usize = 48;
/// A repeated name is looked for among this many fields, unless it is one of [`KNOWN`].
const JOINED_FIELDS_MAX: usize = 64;
/// A line of two bytes becomes one of five. Raw, unfolded, joined and derived text must fit.
const TEXT_BYTES_MAX: usize = 16 * HEAD_BYTES_MAX;
const BUFFERS: usize = Buffer::FileData as usize + 1;

/// A field that the parser needs, or that has a buffer in requests or in responses.
struct Known {
    name: &'static str,
    /// The buffer in a request, and that in a response.
    buffers: [Option<Buffer>; 2],
}

const fn known(name: &'static str, request: Option<Buffer>, response: Option<Buffer>) -> Known {
    Known { name, buffers: [request, response] }
}

const HOST: usize = 0;
const CONTENT_LENGTH: usize = 1;
const CONTENT_TYPE: usize = 2;
const CONTENT_ENCODING: usize = 3;
const TRANSFER_ENCODING: usize = 4;
const UPGRADE: usize = 5;
const KNOWN: [Known; 16] = [
    known("host", None, None),
    known("content-length", Some(Buffer::HttpContentLen), Some(Buffer::HttpContentLen)),
    known("content-type", Some(Buffer::HttpContentType), Some(Buffer::HttpContentType)),
    known("content-encoding", None, None),
    known("transfer-encoding", None, None),
    known("upgrade", None, None),
    known("connection", Some(Buffer::HttpConnection), Some(Buffer::HttpConnection)),
    known("user-agent", Some(Buffer::HttpUserAgent), None),
    known("cookie", Some(Buffer::HttpCookie), None),
    known("referer", Some(Buffer::HttpReferer), None),
    known("accept", Some(Buffer::HttpAccept), None),
    known("accept-encoding", Some(Buffer::HttpAcceptEnc), None),
    known("accept-language", Some(Buffer::HttpAcceptLang), None),
    known("set-cookie", None, Some(Buffer::HttpCookie)),
    known("location", None, Some(Buffer::HttpLocation)),
    known("server", None, Some(Buffer::HttpServer)),
];

/// A range of [`Head::text`].
type Span = Range<usize>;

/// An unfolded line.
struct Line {
    name: Span,
    value: Span,
    /// The next line with this name.
    next: Option<usize>,
}

/// All lines with one name.
struct Field {
    first_line: usize,
    last_line: usize,
    /// The name and the joined values, with a colon and a space between them.
    text: Span,
    name_bytes: usize,
}

impl Field {
    fn value(&self) -> Span {
        (self.text.start + self.name_bytes + 2).min(self.text.end)..self.text.end
    }
}

/// A parsed head.
pub(super) struct Head {
    is_response: bool,
    /// The raw head, and behind it all that is derived. It never grows beyond its capacity.
    text: Vec<u8>,
    /// Room to normalize a part of `text`.
    spare: Vec<u8>,
    lines: Vec<Line>,
    fields: Vec<Field>,
    /// The index in `fields` for each of [`KNOWN`].
    known: [Option<usize>; KNOWN.len()],
    buffers: [Option<Span>; BUFFERS],
    present: u64,
}

impl Head {
    pub(super) fn new() -> Self {
        Self {
            is_response: false,
            text: Vec::with_capacity(TEXT_BYTES_MAX),
            spare: Vec::with_capacity(HEAD_BYTES_MAX),
            lines: Vec::with_capacity(HEAD_BYTES_MAX / 2),
            fields: Vec::with_capacity(HEAD_BYTES_MAX / 2),
            known: [None; KNOWN.len()],
            buffers: [const { None }; BUFFERS],
            present: 0,
        }
    }

    /// Parses any bytes as a head.
    pub(super) fn parse(&mut self, raw: &[u8], is_response: bool) {
        let raw = &raw[..raw.len().min(HEAD_BYTES_MAX)];
        self.text.clear();
        self.lines.clear();
        self.fields.clear();
        self.known.fill(None);
        self.buffers.fill(None);
        (self.is_response, self.present) = (is_response, 0);
        self.push(raw);
        let fields_at = memchr(b'\n', raw).map_or(raw.len(), |end| end + 1);
        let line = without_line_end(&raw[..fields_at]);
        self.split_start_line(line);
        self.set(Buffer::HttpHeaderRaw, fields_at..raw.len());
        self.read_lines(&raw[fields_at..]);
        self.join_fields(line.len());
        for (field, known) in self.known.into_iter().zip(&KNOWN) {
            if let (Some(field), Some(buffer)) = (field, known.buffers[usize::from(is_response)]) {
                self.set(buffer, self.fields[field].value());
            }
        }
        self.present |= bit(Buffer::HttpHeader);
        if !self.fields.is_empty() {
            self.present |= bit(Buffer::HttpHeaderNames) | bit(self.single_header());
        }
        if !is_response {
            self.present |= bit(Buffer::HttpUri);
            if self.known[HOST].is_some() || self.target().authority.is_some() {
                self.present |= bit(Buffer::HttpHost) | bit(Buffer::HttpHostRaw);
            }
        }
    }

    fn set(&mut self, buffer: Buffer, span: Span) {
        self.buffers[buffer as usize] = Some(span);
        self.present |= bit(buffer);
    }

    fn push(&mut self, bytes: &[u8]) -> Span {
        let start = self.text.len();
        append(&mut self.text, bytes);
        start..self.text.len()
    }

    /// Appends a copy of earlier text, and then `suffix`.
    fn repeat(&mut self, span: Span, suffix: &[u8]) {
        if span.len() <= self.text.capacity() - self.text.len() {
            self.text.extend_from_within(span);
        }
        self.push(suffix);
    }

    fn split_start_line(&mut self, line: &[u8]) {
        use Buffer::{HttpMethod, HttpProtocol, HttpStatCode, HttpStatMsg, HttpUriRaw};
        let (whole, buffers, spans) = if self.is_response {
            let buffers = [HttpProtocol, HttpStatCode, HttpStatMsg];
            (Buffer::HttpResponseLine, buffers, split_response(line))
        } else {
            (Buffer::HttpRequestLine, [HttpMethod, HttpUriRaw, HttpProtocol], split_request(line))
        };
        self.set(whole, 0..line.len());
        for (buffer, span) in buffers.into_iter().zip(spans).filter(|(_, span)| !span.is_empty()) {
            self.set(buffer, span);
        }
    }

    fn read_lines(&mut self, raw: &[u8]) {
        let mut headers = [httparse::EMPTY_HEADER; STRICT_FIELDS_MAX];
        if let Ok(httparse::Status::Complete((_, headers))) =
            httparse::parse_headers(raw, &mut headers)
        {
            headers.iter().for_each(|header| self.add_line(header.name.as_bytes(), header.value));
            return;
        }
        for line in raw.split(|&byte| byte == b'\n').filter(|line| !line.trim_ascii().is_empty()) {
            if matches!(line, [b' ' | b'\t', ..]) && !self.lines.is_empty() {
                self.push(b" ");
                let end = self.push(line.trim_ascii()).end;
                self.lines.last_mut().into_iter().for_each(|last| last.value.end = end);
            } else if let Some(colon) = memchr(b':', line) {
                self.add_line(&line[..colon], &line[colon + 1..]);
            } else {
                self.add_line(b"", line);
            }
        }
    }

    fn add_line(&mut self, name: &[u8], value: &[u8]) {
        let name = name.trim_ascii();
        let index = self.lines.len();
        if index == self.lines.capacity() {
            return;
        }
        let known = KNOWN.iter().position(|known| name.eq_ignore_ascii_case(known.name.as_bytes()));
        let earlier = match known {
            Some(known) => self.known[known],
            None => self.fields.iter().take(JOINED_FIELDS_MAX).position(|field| {
                self.text[self.lines[field.first_line].name.clone()].eq_ignore_ascii_case(name)
            }),
        };
        let name = self.push(name);
        let value = self.push(value.trim_ascii());
        let name_bytes = name.len();
        self.lines.push(Line { name, value, next: None });
        match earlier {
            // The first length counts.
            Some(_) if known == Some(CONTENT_LENGTH) => {}
            Some(field) => {
                let last = core::mem::replace(&mut self.fields[field].last_line, index);
                self.lines[last].next = Some(index);
            }
            None => {
                if let Some(known) = known {
                    self.known[known] = Some(self.fields.len());
                }
                let field = Field { first_line: index, last_line: index, text: 0..0, name_bytes };
                self.fields.push(field);
            }
        }
    }

    /// Writes the normal form of the whole head.
    fn join_fields(&mut self, start_line_bytes: usize) {
        let head_start = self.text.len();
        self.repeat(0..start_line_bytes, b"\r\n");
        for index in 0..self.fields.len() {
            let start = self.text.len();
            let first = self.fields[index].first_line;
            self.repeat(self.lines[first].name.clone(), b": ");
            let mut line = Some(first);
            while let Some(Line { value, next, .. }) = line.map(|line| &self.lines[line]) {
                line = *next;
                self.repeat(value.clone(), if line.is_some() { b", " } else { b"" });
            }
            self.fields[index].text = start..self.text.len();
            self.push(b"\r\n");
        }
        if !self.fields.is_empty() {
            self.push(b"\r\n");
        }
        self.set(Buffer::HttpStart, head_start..self.text.len());
    }

    fn single_header(&self) -> Buffer {
        if self.is_response { Buffer::HttpResponseHeader } else { Buffer::HttpRequestHeader }
    }

    fn span(&self, buffer: Buffer) -> Span {
        self.buffers[buffer as usize].clone().unwrap_or_default()
    }

    fn value(&self, known: usize) -> Option<&[u8]> {
        self.text.get(self.fields[self.known[known]?].value())
    }

    fn target(&self) -> Target<'_> {
        Target::split(&self.text[self.span(Buffer::HttpUriRaw)], self.method() == Method::Connect)
    }

    /// Derives a buffer that most rules do not need.
    fn prepare(&mut self, buffer: Buffer) {
        if self.buffers[buffer as usize].is_some() || self.present & bit(buffer) == 0 {
            return;
        }
        let start = self.text.len();
        match buffer {
            Buffer::HttpUri | Buffer::HttpHost | Buffer::HttpHostRaw => {
                let mut spare = core::mem::take(&mut self.spare);
                spare.clear();
                self.normalize(buffer, &mut spare);
                self.push(&spare);
                self.spare = spare;
            }
            Buffer::HttpHeader => {
                let cookie = self.buffers[Buffer::HttpCookie as usize].clone();
                for index in 0..self.fields.len() {
                    if Some(self.fields[index].value()) != cookie {
                        self.repeat(self.fields[index].text.clone(), b"\r\n");
                    }
                }
            }
            Buffer::HttpHeaderNames => {
                self.push(b"\r\n");
                for index in 0..self.fields.len() {
                    self.repeat(self.lines[self.fields[index].first_line].name.clone(), b"\r\n");
                }
                self.push(b"\r\n");
            }
            _ => return,
        }
        self.set(buffer, start..self.text.len());
    }

    /// Writes the target or the host. The host of an absolute target overrides the field.
    fn normalize(&self, buffer: Buffer, out: &mut Vec<u8>) {
        let target = self.target();
        let field = self.value(HOST).unwrap_or_default();
        match (buffer, target.authority) {
            (Buffer::HttpUri, _) => uri::normalize(target.rest, out),
            (_, Some(authority)) => uri::normalize_host(authority, out),
            (Buffer::HttpHostRaw, None) => append(out, field),
            _ => {
                append(out, uri::host(field));
                out.make_ascii_lowercase();
            }
        }
    }

    fn get(&self, buffer: Buffer, instance: usize) -> Option<&[u8]> {
        if buffer == self.single_header() {
            return self.text.get(self.fields.get(instance)?.text.clone());
        }
        self.text.get(self.buffers[buffer as usize].clone().filter(|_| instance == 0)?)
    }

    pub(super) fn present(&self) -> u64 {
        self.present
    }

    pub(super) fn method(&self) -> Method {
        match &self.text[self.span(Buffer::HttpMethod)] {
            b"HEAD" => Method::Head,
            b"CONNECT" => Method::Connect,
            _ => Method::Other,
        }
    }

    /// Returns the status code, or 0.
    pub(super) fn status(&self) -> u64 {
        first_number(&self.text[self.span(Buffer::HttpStatCode)]).unwrap_or(0)
    }

    /// Returns whether another protocol may follow this request.
    pub(super) fn may_begin_tunnel(&self) -> bool {
        self.method() == Method::Connect || self.known[UPGRADE].is_some()
    }

    /// Returns how the body ends, if the method and the status allow one.
    pub(super) fn framing(&self) -> Framing {
        if self.is_chunked() {
            return if self.has_doubtful_chunks() {
                Framing::UNTIL_CLOSE
            } else {
                Framing::CHUNKED
            };
        }
        match self.value(CONTENT_LENGTH).and_then(first_number) {
            None if self.is_response => Framing::UNTIL_CLOSE,
            length => Framing::length(length.unwrap_or(0)),
        }
    }

    pub(super) fn is_chunked(&self) -> bool {
        let encoding = self.value(TRANSFER_ENCODING).unwrap_or_default();
        tokens(encoding).any(|token| token.eq_ignore_ascii_case(b"chunked"))
    }

    /// Returns whether a response announces chunks that its version lacks. Clients differ then.
    pub(super) fn has_doubtful_chunks(&self) -> bool {
        let version = &self.text[self.span(Buffer::HttpProtocol)];
        self.is_response && !version.eq_ignore_ascii_case(b"HTTP/1.1") && self.is_chunked()
    }

    /// Returns the content coding and the transfer coding.
    pub(super) fn codings(&self) -> [Coding; 2] {
        [CONTENT_ENCODING, TRANSFER_ENCODING].map(|it| coding(self.value(it).unwrap_or_default()))
    }

    /// Returns the coding to undo. The content coding wins, because browsers ignore the other.
    pub(super) fn coding(&self) -> Coding {
        match self.codings() {
            [Coding::Identity, coding] | [coding, _] => coding,
        }
    }

    /// Returns the boundary of a multipart upload.
    pub(super) fn boundary(&self) -> Option<&[u8]> {
        let kind = self.value(CONTENT_TYPE).filter(|_| !self.is_response)?;
        find_caseless(kind.get(..10)?, b"multipart/")?;
        let behind_name = &kind[find_caseless(kind, b"boundary")? + b"boundary".len()..];
        let boundary = match behind_name[memchr(b'=', behind_name)? + 1..].trim_ascii_start() {
            [b'"', quoted @ ..] => quoted.split(|&byte| byte == b'"').next(),
            bare => bare.split(|byte| b";, \t".contains(byte)).next(),
        };
        boundary.filter(|boundary| !boundary.is_empty())
    }
}

fn without_line_end(line: &[u8]) -> &[u8] {
    &line[..line.len() - line.iter().rev().take_while(|byte| b"\r\n".contains(byte)).count()]
}

fn tokens(list: &[u8]) -> impl Iterator<Item = &[u8]> {
    list.split(|byte| b",; \t".contains(byte)).filter(|token| !token.is_empty())
}

fn coding(names: &[u8]) -> Coding {
    tokens(names).fold(Coding::Identity, |inner, name| {
        let is = |known: &[&str]| known.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
        match inner {
            _ if is(&["identity", "none", "chunked"]) => inner,
            Coding::Identity if is(&["gzip", "x-gzip"]) => Coding::Gzip,
            Coding::Identity if is(&["deflate", "x-deflate"]) => Coding::Deflate,
            _ => Coding::Unsupported,
        }
    })
}

/// Returns the first decimal number in a text, unless the text begins with a minus.
fn first_number(text: &[u8]) -> Option<u64> {
    let start = text.iter().position(u8::is_ascii_digit).filter(|_| !text.starts_with(b"-"))?;
    let digits = text[start..].iter().map_while(|&byte| char::from(byte).to_digit(10));
    Some(digits.fold(0, |sum: u64, digit| sum.saturating_mul(10).saturating_add(digit.into())))
}

pub(super) fn find_caseless(text: &[u8], word: &[u8]) -> Option<usize> {
    text.windows(word.len()).position(|window| window.eq_ignore_ascii_case(word))
}

/// A head in the stream. It is parsed only if a rule needs it and no cache has it.
pub(in crate::protocols) struct LazyHead<'a> {
    heads: &'a mut Cache<Head>,
    stream: &'a mut dyn Stream,
    key: Key,
    is_response: bool,
    index: Option<usize>,
}

impl<'a> LazyHead<'a> {
    pub(super) fn new(
        heads: &'a mut Cache<Head>,
        stream: &'a mut dyn Stream,
        key: Key,
        is_response: bool,
    ) -> Self {
        Self { heads, stream, key, is_response, index: None }
    }

    pub(in crate::protocols) fn raw_bytes(&self) -> usize {
        self.key.head_bytes as usize
    }

    pub(super) fn load(&mut self) -> &mut Head {
        let Self { heads, stream, key, is_response, index } = self;
        let index = *index.get_or_insert_with(|| {
            let place = heads.claim(*key);
            if !place.is_hit {
                let raw = stream.bytes(key.offset..key.offset + u64::from(key.head_bytes));
                heads.get_mut(place.index).parse(raw, *is_response);
            }
            place.index
        });
        heads.get_mut(index)
    }

    pub(in crate::protocols) fn prepare(&mut self, buffer: Buffer) {
        self.load().prepare(buffer);
    }

    pub(in crate::protocols) fn get(&self, buffer: Buffer, instance: usize) -> Option<&[u8]> {
        self.heads.get(self.index?).get(buffer, instance)
    }
}
