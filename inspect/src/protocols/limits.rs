//! The limits of the parsers, and the record of those that a packet has reached.

use crate::input::STREAM_READ_BYTES_MAX;

/// Most stream bytes of one message that a parser holds: a head with its raw body, or a hello.
pub(super) const MESSAGE_BYTES_MAX: usize = STREAM_READ_BYTES_MAX;
/// Most bytes of an HTTP head. Rules see that much of a longer one.
pub(super) const HEAD_BYTES_MAX: usize = 64 << 10;
/// Most bytes of a body that rules see, after decompression. Suricata has the same default.
pub(super) const BODY_BYTES_MAX: usize = 100 << 10;
/// Most unanswered requests for which the parser remembers the method.
pub(super) const PENDING_REQUESTS_MAX: u16 = 32;
/// Most questions of a DNS message that rules see.
pub(super) const QUESTIONS_MAX: usize = 64;
/// Most bytes of a name in DNS or TLS. Valid names have a quarter of that.
pub(super) const NAME_BYTES_MAX: usize = 1024;

/// A reason why rules do not see a part of a message.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    /// Bytes of the stream are missing.
    Gap,
    /// [`HEAD_BYTES_MAX`].
    HttpHead,
    /// [`BODY_BYTES_MAX`].
    HttpBody,
    /// [`MESSAGE_BYTES_MAX`].
    HttpRawBody,
    /// A body has an unknown or broken compression.
    HttpEncoding,
    /// [`PENDING_REQUESTS_MAX`].
    HttpPipeline,
    /// Bytes are no start line or chunk, where one must be.
    HttpSyntax,
    /// [`QUESTIONS_MAX`].
    DnsQuestions,
    /// [`NAME_BYTES_MAX`].
    Name,
    /// [`MESSAGE_BYTES_MAX`].
    TlsHello,
}

/// The names of the limits, in the order of their bits.
pub(crate) const LIMIT_NAMES: [&str; 10] = [
    "parser_gap",
    "http_head_bytes",
    "http_body_bytes",
    "http_raw_body_bytes",
    "http_encoding",
    "http_pipeline",
    "http_syntax",
    "dns_questions",
    "name_bytes",
    "tls_hello_bytes",
];

/// A set of limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits(u32);

impl Limits {
    pub(super) fn reach(&mut self, limit: Limit) {
        self.0 |= 1 << limit as u32;
    }

    pub(super) fn bits(self) -> u32 {
        self.0
    }
}

/// Appends as many bytes as fit without an allocation.
pub(super) fn append(text: &mut Vec<u8>, bytes: &[u8]) {
    let room = text.capacity() - text.len();
    text.extend_from_slice(&bytes[..bytes.len().min(room)]);
}
