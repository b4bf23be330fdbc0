//! What the parsers of streams share: their place, their input, and what they know of the flow.

use core::ops::Range;

use super::http::{Http, Pending};
use super::tls::Tls;
use super::{Message, ProtocolScratch};
use crate::buffer::Application;
use crate::input::{Arrival, Direction, Packet, STREAM_READ_BYTES_MAX, Stream};

/// Most bytes that a parser reads at once while it looks for the end of a line.
pub(super) const SCAN_BYTES: usize = 2 << 10;

/// A parser's place in its stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The first byte that the parser has not consumed.
    pub(super) at: u64,
    /// The bytes before `at` that belong to the current message and are needed again.
    pub(super) held_bytes: u32,
    /// The bytes from `at` on that the parser does not want to see.
    pub(super) skip_bytes: u64,
}

impl Cursor {
    /// Returns the start of the current message.
    pub(super) fn start(&self) -> u64 {
        self.at - u64::from(self.held_bytes)
    }

    /// Consumes bytes, and keeps them with the current message.
    pub(super) fn hold(&mut self, bytes: usize) {
        self.at += bytes as u64;
        self.held_bytes += bytes as u32;
    }
}

/// The parser of one direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Parser {
    /// The protocol is open. A late probe is at a segment in the middle of the stream.
    Detect {
        is_late: bool,
    },
    /// No parser knows these bytes. A later segment may begin with a message.
    Lost,
    Http(Http),
    Http2,
    Tls(Tls),
    Dns,
    SshBanner,
    Ssh,
    /// The rest of the stream is encrypted.
    Off,
}

impl Default for Parser {
    fn default() -> Self {
        Self::Detect { is_late: false }
    }
}

/// The result of a parser's step.
pub(super) enum Next {
    /// The parser needs more bytes.
    Wait,
    /// The parser has made progress.
    Again,
    /// Another parser goes on at the cursor.
    Switch(Parser),
}

/// The first valid message of a handshake that one end has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Greeting {
    ClientHello,
    ServerHello,
    /// KEXINIT of SSH. The end's first message of the exchange replaces it.
    KeyExchange,
    KeyRequest,
    KeyReply,
}

/// What both directions know. Arrays have an element for each direction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Shared {
    pub(super) application: Option<Application>,
    /// The direction of the latest bytes.
    pub(super) speaker: Option<Direction>,
    pub(super) pending: Pending,
    pub(super) greetings: [Option<Greeting>; 2],
    pub(super) is_ciphered: [bool; 2],
}

/// The ordered bytes of one direction. Reads outside of them return nothing.
pub(super) struct Input<'a> {
    pub(super) stream: &'a mut dyn Stream,
    readable: Range<u64>,
    /// The start of a segment, where a lost parser should look for a message.
    pub(super) restart: Option<u64>,
    pub(super) is_last: bool,
    pub(super) cache_id: u64,
}

impl<'a> Input<'a> {
    pub(super) fn new(stream: &'a mut dyn Stream, arrival: &Arrival, restart: Option<u64>) -> Self {
        Self {
            stream,
            readable: arrival.run.start..arrival.ordered.end.min(arrival.run.end),
            restart,
            is_last: arrival.is_last,
            cache_id: arrival.cache_id,
        }
    }

    /// Returns how many bytes there are from `at` on.
    pub(super) fn after(&self, at: u64) -> u64 {
        if at < self.readable.start { 0 } else { self.readable.end.saturating_sub(at) }
    }

    /// Returns up to `bytes_max` bytes from `at` on.
    pub(super) fn peek(&mut self, at: u64, bytes_max: usize) -> &[u8] {
        match self.after(at).min(bytes_max.min(STREAM_READ_BYTES_MAX) as u64) {
            0 => &[],
            bytes => self.stream.bytes(at..at + bytes),
        }
    }

    /// Returns the `N` bytes at `at`, once all have arrived.
    pub(super) fn array<const N: usize>(&mut self, at: u64) -> Option<[u8; N]> {
        self.peek(at, N).try_into().ok()
    }
}

/// All that a parser's step can use.
pub(super) struct Context<'a> {
    pub(super) input: Input<'a>,
    pub(super) packet: &'a Packet<'a>,
    pub(super) shared: &'a mut Shared,
    pub(super) scratch: &'a mut ProtocolScratch,
    pub(super) visit: &'a mut dyn FnMut(&mut Message<'_>),
}

impl Context<'_> {
    /// Returns the index of this direction in the arrays of [`Shared`].
    pub(super) fn side(&self) -> usize {
        self.packet.direction as usize
    }
}
