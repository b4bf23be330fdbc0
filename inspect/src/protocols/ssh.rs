//! Follows the packets of SSH (RFC 4253) until both ends have switched to their keys.
//!
//! One end must begin the key exchange with a request and the other with a reply. An echo cannot.

use super::context::{Context, Cursor, Greeting, Next, Parser, SCAN_BYTES};

const KEXINIT: u8 = 20;
const NEWKEYS: u8 = 21;
/// The messages that belong to a method of key exchange.
const EXCHANGE: core::ops::RangeInclusive<u8> = 30..=49;
/// The first of these: in most methods, in a group exchange (RFC 4419), and in that of GSS-API.
const REQUESTS: [u8; 3] = [30, 34, 40];
/// The longest packet that OpenSSH accepts.
const PACKET_BYTES_MAX: u32 = 256 << 10;

/// Skips the line with the version.
pub(super) fn step_banner(cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
    let bytes = context.input.peek(cursor.at, SCAN_BYTES);
    if let Some(end) = memchr::memchr(b'\n', bytes) {
        cursor.at += end as u64 + 1;
        return Next::Switch(Parser::Ssh);
    }
    cursor.at += bytes.len() as u64;
    if bytes.is_empty() { Next::Wait } else { Next::Again }
}

/// Reads the head of the next packet, and skips the rest.
pub(super) fn step(cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
    let Some([length @ .., _padding, code]) = context.input.array::<6>(cursor.at) else {
        return Next::Wait;
    };
    let length = u32::from_be_bytes(length);
    if !(2..=PACKET_BYTES_MAX).contains(&length) {
        cursor.at += 1;
        return Next::Switch(Parser::Lost);
    }
    let side = context.side();
    let shared = &mut *context.shared;
    let has = |greeting| shared.greetings.contains(&Some(greeting));
    let has_exchanged = has(Greeting::KeyRequest) && has(Greeting::KeyReply);
    if code == KEXINIT {
        shared.greetings[side].get_or_insert(Greeting::KeyExchange);
    } else if EXCHANGE.contains(&code) && shared.greetings[side] == Some(Greeting::KeyExchange) {
        let first =
            if REQUESTS.contains(&code) { Greeting::KeyRequest } else { Greeting::KeyReply };
        shared.greetings[side] = Some(first);
    } else if code == NEWKEYS && has_exchanged {
        shared.is_ciphered[side] = true;
        return Next::Switch(Parser::Off);
    }
    cursor.skip_bytes = 4 + u64::from(length);
    Next::Again
}
