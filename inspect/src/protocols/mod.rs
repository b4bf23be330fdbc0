//! Detects the application protocol of a flow, and parses its messages into buffers.
//!
//! The messages depend only on the [`ProtocolState`], the [`Notes`] and the stream's bytes. All
//! else in a [`ProtocolScratch`] is a cache. Each direction detects its protocol by itself, so one
//! end cannot choose the parser of the other.

mod cache;
mod context;
mod detect;
mod dns;
#[doc(hidden)]
pub mod domains;
mod fingerprints;
mod hello;
mod http;
mod limits;
mod message;
mod notes;
mod quic;
mod reader;
mod ssh;
mod stored;
#[cfg(test)]
mod tests;
mod tls;

use self::context::{Context, Cursor, Input, Next, Parser, Shared};
use self::fingerprints::Fingerprints;
pub(crate) use self::limits::LIMIT_NAMES;
use self::limits::{Limit, Limits};
use self::message::Names;
pub(crate) use self::message::{BodyWindow, Message};
pub use self::notes::Notes;
use crate::buffer::Application;
use crate::input::{Arrival, Direction, Packet, Stream};

/// An unknown protocol counts for a whole flow after so many bytes of each end.
const UNKNOWN_BYTES: u64 = 64;
/// So many unknown bytes of a server are no greeting that a known client may follow.
const GREETING_BYTES_MAX: u64 = 4 << 10;

/// The part of a flow in which the detection has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unknown {
    Nothing,
    Client,
    Flow,
}

/// The buffers and caches of one thread's parsers.
pub(crate) struct ProtocolScratch {
    http: http::Caches,
    names: Names,
    /// A message without the headers of its records or frames.
    joined: Vec<u8>,
    prints: Fingerprints,
    pub(crate) notes: Notes,
    /// QUIC costs decryption and commits, so it stays unknown unless a rule needs it.
    pub(crate) reads_quic: bool,
    /// Whether responses of DNS over TCP are shown whole.
    reads_answers: bool,
    limits: Limits,
}

impl ProtocolScratch {
    /// Reserves all memory that the parsers need.
    pub(crate) fn new() -> Self {
        Self {
            http: http::Caches::new(),
            names: Names::new(),
            prints: Fingerprints::new(),
            notes: Notes::new(),
            reads_quic: true,
            reads_answers: false,
            joined: Vec::with_capacity(limits::MESSAGE_BYTES_MAX),
            limits: Limits::default(),
        }
    }

    /// Returns the limits that the last packet has reached. Bit `n` is `LIMIT_NAMES[n]`.
    pub(crate) fn limits_reached(&self) -> u32 {
        self.limits.bits()
    }
}

/// The parser of one direction, and its place in the stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Side {
    cursor: Cursor,
    parser: Parser,
    /// How far behind the cursor a message may begin, if the open probe fails. 0 is nowhere.
    restart_bytes: u16,
}

/// What the parsers know about a flow. Any node can go on from it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProtocolState {
    shared: Shared,
    sides: [Side; 2],
}

impl ProtocolState {
    /// Returns the detected protocol. It changes with a tunnel or STARTTLS.
    pub(crate) fn application(&self) -> Option<Application> {
        self.shared.application
    }

    /// Whether only the server has named a protocol for which Suricata waits for the client.
    pub(crate) fn has_only_greeting(&self) -> bool {
        use Application::{Http2, Imap, Smtp};
        matches!(self.application(), Some(Http2 | Imap | Smtp)) && self.sides[0].cursor.at == 0
    }

    /// Says what has failed, after this packet.
    pub(crate) fn unknown(&self, packet: &Packet<'_>, arrival: Option<&Arrival>) -> Unknown {
        // A probe may wait for the end of a line, which some protocols never send.
        let is_overdue = packet.direction == Direction::ToServer
            && arrival.is_some_and(|it| it.ordered.end >= UNKNOWN_BYTES);
        let [client, server] = self.sides.each_ref().map(|side| match side.parser {
            Parser::Lost | Parser::Detect { is_late: true } => side.cursor.at,
            _ => 0,
        });
        match self.shared.application {
            // Suricata looks for it only there.
            Some(Application::Quic)
                if ![80, 443].iter().any(|it| detect::has_port(packet, *it)) =>
            {
                Unknown::Client
            }
            Some(_) => Unknown::Nothing,
            None if packet.header.protocol == 17 && !packet.payload.is_empty() => Unknown::Flow,
            None if client.min(server) >= UNKNOWN_BYTES => Unknown::Flow,
            None if is_overdue || client > 0 || server > GREETING_BYTES_MAX => Unknown::Client,
            None => Unknown::Nothing,
        }
    }

    /// Returns whether both ends have finished a handshake of TLS or SSH.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.shared.is_ciphered == [true; 2]
    }

    /// Returns the first byte that the parser may read again, at most 128 KiB before the end.
    pub(crate) fn keep_from(&self, direction: Direction) -> Option<u64> {
        let Side { cursor, parser, .. } = &self.sides[direction as usize];
        let may_wait = match parser {
            Parser::Lost | Parser::Off => false,
            Parser::Http(http) => http.may_wait(),
            _ => cursor.skip_bytes == 0,
        };
        (may_wait || cursor.held_bytes > 0).then(|| cursor.start())
    }

    /// Parses the bytes that a segment has put in order, and shows each message to `visit`.
    pub(crate) fn on_stream(
        &mut self,
        scratch: &mut ProtocolScratch,
        packet: &Packet<'_>,
        arrival: &Arrival,
        stream: &mut dyn Stream,
        visit: &mut dyn FnMut(&mut Message<'_>),
    ) {
        scratch.limits = Limits::default();
        let direction = packet.direction;
        let ordered = &arrival.ordered;
        let side = &mut self.sides[direction as usize];
        let is_idle = ordered.is_empty() && !arrival.is_last;
        if is_idle || side.parser == Parser::Off || ordered.end < side.cursor.at {
            return;
        }
        let has_gap = side.cursor.start() < arrival.run.start
            || (arrival.follows_gap && side.cursor.at < ordered.start);
        if has_gap {
            side.jump(ordered.start, &mut scratch.limits);
        }
        // Among the first bytes, only the peer's turn hints at a message: their split must not.
        let is_turn = self.shared.speaker != Some(direction);
        let may_restart = has_gap || is_turn || ordered.start >= detect::PROBE_BYTES_MAX as u64;
        self.shared.speaker = Some(direction);
        let earlier = (side.restart_bytes > 0 && !has_gap)
            .then(|| side.cursor.at + u64::from(side.restart_bytes));
        let restart = earlier.or(may_restart.then_some(ordered.start));
        scratch.http.blocks.begin(ordered.end.saturating_sub(ordered.start));
        let input = Input::new(stream, arrival, restart);
        let mut context = Context { input, packet, shared: &mut self.shared, scratch, visit };
        side.run(&mut context);
        let restart_bytes = restart.map_or(0, |at| at.saturating_sub(side.cursor.at));
        side.restart_bytes = restart_bytes.try_into().unwrap_or(0);
    }

    /// Parses the payload of a UDP packet, and shows its message to `visit`.
    pub(crate) fn on_datagram(
        &mut self,
        scratch: &mut ProtocolScratch,
        packet: &Packet<'_>,
        visit: &mut dyn FnMut(&mut Message<'_>),
    ) {
        scratch.limits = Limits::default();
        let application = &mut self.shared.application;
        // A server of DNS ignores junk, and answers the query behind it.
        if application.is_none() || detect::is_dns(packet) {
            *application = detect::datagram(packet);
        }
        let may_be_quic = scratch.reads_quic && packet.direction == Direction::ToServer;
        if may_be_quic && quic::is_plausible(packet.payload) && !detect::is_dns(packet) {
            *application = Some(Application::Quic);
        }
        match application {
            Some(Application::Dns) => dns::show(packet.payload, 0, scratch, visit),
            Some(Application::Quic) if may_be_quic => quic::show(packet.payload, scratch, visit),
            _ => {}
        }
    }
}

impl Side {
    /// Runs the parsers until one waits for more bytes.
    fn run(&mut self, context: &mut Context<'_>) {
        let cursor = &mut self.cursor;
        loop {
            let skipped = cursor.skip_bytes.min(context.input.after(cursor.at));
            cursor.at += skipped;
            cursor.skip_bytes -= skipped;
            if cursor.skip_bytes > 0 {
                return;
            }
            let next = match &mut self.parser {
                Parser::Detect { is_late } => detect::step(*is_late, cursor, context),
                Parser::Lost => detect::step_lost(cursor, &context.input),
                Parser::Http(http) => http.step(cursor, context),
                Parser::Http2 => http::version2::step(cursor, context),
                Parser::Tls(tls) => tls.step(cursor, context),
                Parser::Dns => dns::step(cursor, context),
                Parser::SshBanner => ssh::step_banner(cursor, context),
                Parser::Ssh => ssh::step(cursor, context),
                Parser::Off => Next::Wait,
            };
            match next {
                Next::Wait => return,
                Next::Again => {}
                Next::Switch(parser) => {
                    cursor.held_bytes = 0;
                    self.parser = parser;
                }
            }
        }
    }

    /// Goes on behind missing bytes. A parser keeps its place if it can skip them all.
    fn jump(&mut self, to: u64, limits: &mut Limits) {
        let missing = to.saturating_sub(self.cursor.at);
        let skip_bytes = self.cursor.skip_bytes.checked_sub(missing).filter(|_| missing > 0);
        let at = to.max(self.cursor.at);
        self.cursor = Cursor { at, held_bytes: 0, skip_bytes: skip_bytes.unwrap_or(0) };
        match &mut self.parser {
            Parser::Detect { .. } | Parser::Lost => {
                self.parser = Parser::Lost;
                return;
            }
            Parser::Http(http) => http.jump(missing),
            Parser::Tls(tls) if skip_bytes.is_some() => tls.forget_hello(),
            _ if skip_bytes.is_some() => {}
            _ => self.parser = Parser::Lost,
        }
        limits.reach(Limit::Gap);
    }
}
