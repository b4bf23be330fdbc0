//! Reads the questions of DNS messages (RFC 1035), over UDP and TCP.

use arrayvec::ArrayVec;

use super::ProtocolScratch;
use super::context::{Context, Cursor, Next, Parser};
use super::detect::Answer;
use super::limits::{Limit, NAME_BYTES_MAX, QUESTIONS_MAX};
use super::message::{Content, Message, bit};
use super::reader::Reader;
use crate::buffer::{Application, Buffer};
use core::net::IpAddr;

const HEADER_BYTES: usize = 12;
/// The parser skips the rest of a longer response, because its questions come first.
const RESPONSE_BYTES_MAX: usize = 512;
/// Most pointers in a name. They may form a loop.
const POINTERS_MAX: usize = 128;

/// One byte more than rules see, which shows that a name is too long.
type Name = ArrayVec<u8, { NAME_BYTES_MAX + 1 }>;

fn is_response(message: &[u8]) -> bool {
    message.get(2).is_some_and(|flags| flags & 0x80 != 0)
}

/// Returns the number of questions, if a message of this length can hold them.
fn questions(header: &[u8], message_bytes: usize) -> Option<usize> {
    let header: &[u8; HEADER_BYTES] = header.first_chunk()?;
    let count = usize::from(u16::from_be_bytes([header[4], header[5]]));
    let opcode = header[2] >> 3 & 15;
    (opcode <= 6 && HEADER_BYTES + 5 * count <= message_bytes).then_some(count)
}

/// Returns whether a datagram looks like DNS.
pub(super) fn is_plausible(message: &[u8]) -> bool {
    let has_name = || read_name(message, HEADER_BYTES, &mut Name::new()).is_some();
    questions(message, message.len()).is_some_and(|count| count == 0 || has_name())
}

/// Tests whether a stream begins with a length and a header. No text passes the test.
pub(super) fn probe_stream(bytes: &[u8]) -> Answer {
    match bytes.split_first_chunk() {
        Some((length, header)) if header.len() >= HEADER_BYTES => {
            questions(header, u16::from_be_bytes(*length).into()).is_some().into()
        }
        _ => Answer::Open,
    }
}

/// Reads the name at `at` with dots between its labels, and returns its end.
fn read_name(message: &[u8], mut at: usize, name: &mut Name) -> Option<usize> {
    let mut end = None;
    let mut pointers = 0;
    while !name.is_full() || end.is_none() {
        match usize::from(*message.get(at)?) {
            0 => break,
            length @ 1..64 => {
                let dot = (!name.is_empty()).then_some(b'.');
                let label = message.get(at + 1..at + 1 + length)?.iter().copied();
                name.extend(dot.into_iter().chain(label).take(name.remaining_capacity()));
                at += 1 + length;
            }
            high @ 192.. if pointers < POINTERS_MAX => {
                end = end.or(Some(at + 2));
                at = (high - 192) << 8 | usize::from(*message.get(at + 1)?);
                pointers += 1;
            }
            _ => return None,
        }
    }
    end.or(Some(at + 1))
}

pub(super) fn question_type(message: &[u8]) -> Option<u16> {
    let end = read_name(message, HEADER_BYTES, &mut Name::new())?;
    message.get(end..)?.first_chunk().copied().map(u16::from_be_bytes)
}

/// Shows the questions of a message, as far as they are readable.
pub(super) fn show(
    message: &[u8],
    offset: u64,
    scratch: &mut ProtocolScratch,
    visit: &mut dyn FnMut(&mut Message<'_>),
) {
    let ProtocolScratch { names, limits, .. } = scratch;
    let Some(&[high, low]) = message.get(4..6) else { return };
    let count = usize::from(u16::from_be_bytes([high, low]));
    names.clear();
    let mut at = HEADER_BYTES;
    for index in 0..count {
        let mut name = Name::new();
        let Some(end) = read_name(message, at, &mut name) else { break };
        if index == QUESTIONS_MAX {
            limits.reach(Limit::DnsQuestions);
            break;
        }
        names.push(&name, limits);
        // The type and the class follow.
        at = end + 4;
    }
    if !names.is_empty() {
        let present = if is_response(message) { 0 } else { bit(Buffer::DnsQuery) };
        let content = Content::Dns { names, raw: message };
        visit(&mut Message { application: Application::Dns, offset, present, content });
    }
}

/// Visits the addresses and TTLs that a response has for its only question, or for its aliases.
pub(super) fn addresses(message: &[u8], mut visit: impl FnMut(IpAddr, u32)) -> Option<()> {
    const A: usize = 1;
    const AAAA: usize = 28;
    let &[_, _, flags, code, 0, 1, high, low] = message.first_chunk()? else { return None };
    (flags & 0xf8 == 0x80 && code & 0x0f == 0).then_some(())?;
    let mut at = read_name(message, HEADER_BYTES, &mut Name::new())? + 4;
    for _ in 0..u16::from_be_bytes([high, low]) {
        let mut record = Reader(message.get(read_name(message, at, &mut Name::new())?..)?);
        let [kind, _class, ttl_s, length] = [2, 2, 4, 2].map(|bytes| record.number(bytes));
        let data = record.take(length?)?;
        match kind? {
            A => visit(<[u8; 4]>::try_from(data).ok()?.into(), ttl_s? as u32),
            AAAA => visit(<[u8; 16]>::try_from(data).ok()?.into(), ttl_s? as u32),
            _ => {}
        }
        at = message.len() - record.0.len();
    }
    Some(())
}

/// Parses the next message of a stream, once it has arrived.
pub(super) fn step(cursor: &mut Cursor, context: &mut Context<'_>) -> Next {
    let Some([high, low, header @ ..]) = context.input.array::<5>(cursor.at) else {
        return Next::Wait;
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length < HEADER_BYTES {
        cursor.at += 1;
        return Next::Switch(Parser::Lost);
    }
    let is_cut = is_response(&header) && !context.scratch.reads_answers;
    let wanted = if is_cut { length.min(RESPONSE_BYTES_MAX) } else { length };
    if context.input.after(cursor.at + 2) < wanted as u64 {
        return Next::Wait;
    }
    show(context.input.peek(cursor.at + 2, wanted), cursor.at, context.scratch, context.visit);
    cursor.skip_bytes = 2 + length as u64;
    Next::Again
}
