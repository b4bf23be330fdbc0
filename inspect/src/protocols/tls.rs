//! Follows the records of TLS: the hellos, and the end of the handshake.
//!
//! The handshake is over when one end has sent a ClientHello, the other a ServerHello, and after
//! that each an encrypted record. So neither end can stop the inspection alone.

use super::ProtocolScratch;
use super::context::{Context, Cursor, Greeting, Next, Parser};
use super::hello::{CLIENT_HELLO, Hello, SERVER_HELLO};
use super::limits::{Limit, MESSAGE_BYTES_MAX, append};
use super::message::{Content, Message, bit};
use super::reader::Reader;
use crate::buffer::{Application, Buffer};

const CHANGE_CIPHER_SPEC: u8 = 20;
const HANDSHAKE: u8 = 22;
const APPLICATION_DATA: u8 = 23;
const HEARTBEAT: u8 = 24;
const SERVER_KEY_EXCHANGE: u8 = 12;
const CLIENT_KEY_EXCHANGE: u8 = 16;
const HEADER_BYTES: usize = 5;
/// The longest record of RFC 5246.
const RECORD_BYTES_MAX: usize = (16 << 10) + 2048;

/// The parser of one direction. Its cursor is at the header of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tls {
    /// The bytes of a hello in the held records.
    pub(super) hello_bytes: u32,
    /// The first four of these bytes: type and length.
    pub(super) hello_header: [u8; 4],
    /// Whether this end has sent ChangeCipherSpec.
    pub(super) has_changed_cipher: bool,
}

impl Tls {
    pub(super) fn forget_hello(&mut self) {
        (self.hello_bytes, self.hello_header) = (0, [0; 4]);
    }

    /// Handles the next record.
    pub(super) fn step(&mut self, cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
        let Some([kind, major, _, high, low]) = context.input.array(cursor.at) else {
            return Next::Wait;
        };
        let length = usize::from(u16::from_be_bytes([high, low]));
        let is_held = cursor.held_bytes > 0;
        // Some servers ignore the version of the records of a hello.
        let has_version = major == 3 || is_held || kind == HANDSHAKE;
        let is_known = (CHANGE_CIPHER_SPEC..=HEARTBEAT).contains(&kind) && has_version;
        if !is_known || length > RECORD_BYTES_MAX {
            cursor.at += 1;
            return Next::Switch(Parser::Lost);
        }
        let mut is_hello = is_held && kind != APPLICATION_DATA;
        if !is_held && kind == HANDSHAKE && length > 0 {
            let Some([message]) = context.input.array(cursor.at + HEADER_BYTES as u64) else {
                return Next::Wait;
            };
            is_hello = matches!(message, CLIENT_HELLO | SERVER_HELLO);
            if !self.has_changed_cipher && have_greeted(context.shared.greetings) {
                show_key_exchange(message, cursor.at, context);
            }
        }
        if is_hello {
            return self.collect(kind, length, cursor, context);
        }
        self.has_changed_cipher |= kind == CHANGE_CIPHER_SPEC;
        // Up to TLS 1.2, Finished is a handshake record. TLS 1.3 calls it application data.
        let is_ciphered =
            kind == APPLICATION_DATA || (kind == HANDSHAKE && self.has_changed_cipher);
        if is_ciphered && have_greeted(context.shared.greetings) {
            context.shared.is_ciphered[context.side()] = true;
            return Next::Switch(Parser::Off);
        }
        self.forget_hello();
        cursor.held_bytes = 0;
        cursor.skip_bytes = (HEADER_BYTES + length) as u64;
        Next::Again
    }

    /// Holds a record of a hello once it is whole, and shows the hello after its last one.
    fn collect(
        &mut self,
        kind: u8,
        length: usize,
        cursor: &mut Cursor,
        context: &mut Context<'_>,
    ) -> Next {
        let record_bytes = HEADER_BYTES + length;
        if cursor.held_bytes as usize + record_bytes + HEADER_BYTES > MESSAGE_BYTES_MAX {
            context.scratch.limits.reach(Limit::TlsHello);
        } else if context.input.after(cursor.at) < record_bytes as u64 {
            return Next::Wait;
        } else {
            if kind == HANDSHAKE {
                let first = context.input.peek(cursor.at + HEADER_BYTES as u64, length.min(4));
                let missing = self.hello_header.iter_mut().skip(self.hello_bytes as usize);
                missing.zip(first).for_each(|(place, byte)| *place = *byte);
                self.hello_bytes = self.hello_bytes.saturating_add(length as u32);
            }
            cursor.hold(record_bytes);
            if self.hello_bytes < 4 + (u32::from_be_bytes(self.hello_header) & 0xff_ffff) {
                return Next::Again;
            }
        }
        show_hello(cursor, context);
        self.forget_hello();
        cursor.held_bytes = 0;
        Next::Again
    }
}

fn have_greeted(greetings: [Option<Greeting>; 2]) -> bool {
    greetings.contains(&Some(Greeting::ClientHello))
        && greetings.contains(&Some(Greeting::ServerHello))
}

fn show_key_exchange(message: u8, offset: u64, context: &mut Context<'_>) {
    let content = Content::KeyExchange(match message {
        SERVER_KEY_EXCHANGE => "server_keyx",
        CLIENT_KEY_EXCHANGE => "client_keyx",
        _ => return,
    });
    let present = bit(Buffer::TlsState);
    (context.visit)(&mut Message { application: Application::Tls, offset, present, content });
}

/// Joins the held records, notes the greeting, and shows it.
fn show_hello(cursor: &Cursor, context: &mut Context<'_>) {
    let side = context.side();
    let ProtocolScratch { joined: hello, prints, limits, .. } = context.scratch;
    hello.clear();
    let mut records = Reader(context.input.peek(cursor.start(), cursor.held_bytes as usize));
    while let (Some(header), Some(payload)) = (records.take(3), records.vector(2)) {
        if header[0] == HANDSHAKE {
            append(hello, payload.0);
        }
    }
    let Some(hello) = Hello::parse(Reader(hello), None) else { return };
    if !hello.asks_again {
        context.shared.greetings[side].get_or_insert(hello.greeting);
    }
    if have_greeted(context.shared.greetings) {
        context.shared.application = Some(Application::Tls);
    }
    (context.visit)(&mut hello.message(cursor.start(), prints, limits));
}
