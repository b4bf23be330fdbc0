//! Joins the ClientHello of QUIC from CRYPTO frames in any order, over several packets.
//!
//! ```text
//! notes     length of the other attempt 2, that attempt, the attempt of the last packet
//! attempt   largest packet number 4, length of the ID with the keys 1, that ID 20, blocks
//! block     a bit for each known byte 1, bytes 8
//! ```
//!
//! Rules see a hello when its last byte comes, and again if a later frame changes it.

mod initial;

use super::detect::Answer;
use super::hello::{CLIENT_HELLO, Hello};
use super::limits::Limit;
use super::reader::Reader;
use super::{Message, Notes, ProtocolScratch};
use crate::input::Direction;
use core::ops::Range;
use initial::{ID_BYTES_MAX, LONG_HEADER, LongPacket, Version, sized, varint};

/// Rules see so many bytes of a client's hellos.
const HELLO_BYTES_MAX: usize = 16 << 10;
/// Most packets of a datagram that are read.
const PACKETS_MAX: usize = 16;
/// A HelloRetryRequest makes the client send a second hello.
const HELLOS_MAX: usize = 2;
/// The least size of a client's first datagram.
const FIRST_BYTES_MIN: usize = 1200;
const BLOCKS_AT: usize = 5 + ID_BYTES_MAX;
const BLOCK_BYTES: usize = 9;
const _: () = assert!(2 + 2 * BLOCKS_AT + HELLO_BYTES_MAX / 8 * BLOCK_BYTES <= Notes::BYTES_MAX);

pub(super) fn is_plausible(datagram: &[u8]) -> bool {
    LongPacket::take(&mut Reader(datagram)).is_some()
}

/// Whether a datagram has a packet that follows the server's hello.
pub(super) fn is_after_hellos(datagram: &[u8]) -> bool {
    let mut rest = Reader(datagram);
    datagram.first().is_some_and(|first| first & LONG_HEADER == 0)
        || core::iter::from_fn(|| LongPacket::take(&mut rest)).any(|packet| packet.is_handshake)
}

/// Whether a datagram ends within a packet, as the first fragment of a longer one does.
pub(super) fn is_cut(datagram: &[u8]) -> bool {
    let mut rest = Reader(datagram);
    while version_of(rest.0).and_then(Version::known).is_some() {
        if LongPacket::take(&mut rest).is_none() {
            return true;
        }
    }
    false
}

fn version_of(packet: &[u8]) -> Option<[u8; 4]> {
    let [first, version @ ..] = packet.first_chunk::<5>()?;
    (first & LONG_HEADER != 0).then_some(*version)
}

/// Whether a datagram without a known version belongs to the choice of one (RFC 9000 section 6).
pub(super) fn negotiates(datagram: &[u8], direction: Direction) -> Answer {
    let is_first = direction == Direction::ToServer && datagram.len() >= FIRST_BYTES_MIN;
    match version_of(datagram) {
        Some([0, 0, 0, 0]) if direction == Direction::ToClient => Answer::Yes,
        Some(reserved) if is_first && reserved.iter().all(|byte| byte & 15 == 10) => Answer::Yes,
        Some(_) if is_first => Answer::Open,
        _ => Answer::No,
    }
}

/// Reads a datagram of the client.
pub(super) fn show(
    datagram: &[u8],
    scratch: &mut ProtocolScratch,
    visit: &mut dyn FnMut(&mut Message<'_>),
) {
    if datagram.first().is_some_and(|first| first & LONG_HEADER == 0) {
        return free_hellos(&mut scratch.notes);
    }
    let mut rest = Reader(datagram);
    for (count, packet) in core::iter::from_fn(|| LongPacket::take(&mut rest)).enumerate() {
        if count == PACKETS_MAX {
            return scratch.limits.reach(Limit::TlsHello);
        }
        if packet.is_initial
            && open(&packet, scratch).is_some()
            && let Some(new) = store_frames(scratch)
        {
            show_hellos(&packet, new, scratch, visit);
        }
    }
}

/// The hellos under two keys. Packets from before a Retry may come between those after it.
struct Attempts<'a> {
    other: &'a [u8],
    last: &'a [u8],
}

impl<'a> Attempts<'a> {
    fn of(notes: &'a Notes) -> Self {
        let mut rest = Reader(notes.get());
        match rest.vector(2) {
            Some(other) => Self { other: other.0, last: rest.0 },
            None => Self { other: &[], last: &[] },
        }
    }
}

fn swap_attempts(notes: &mut Notes) {
    let Attempts { other, last } = Attempts::of(notes);
    let [other, last] = [other.len(), last.len()];
    let notes = notes.edit();
    notes.resize(2 + other + last, 0);
    notes[..2].copy_from_slice(&(last as u16).to_be_bytes());
    notes[2..].rotate_left(other);
}

fn largest_number(attempt: &[u8]) -> u32 {
    Reader(attempt).number(4).unwrap_or(0) as u32
}

fn is_unfinished(attempt: &[u8]) -> bool {
    let length =
        (1..4).try_fold(0, |sum, at| Some(sum << 8 | usize::from(known_byte(attempt, at)?)));
    let is_whole = length.is_some_and(|it| (0..4 + it).all(|at| known_byte(attempt, at).is_some()));
    attempt.len() > BLOCKS_AT && !is_whole
}

/// Leaves the packet's frames in the scratch, and makes its attempt the last one.
fn open(packet: &LongPacket<'_>, scratch: &mut ProtocolScratch) -> Option<()> {
    let ProtocolScratch { notes, joined: frames, .. } = scratch;
    // The client adopts the server's ID, but keeps the keys of its first one.
    let mut open_by = |attempt: &[u8]| {
        packet.open(Reader(attempt.get(4..)?).vector(1)?.0, largest_number(attempt), frames)
    };
    let number = open_by(Attempts::of(notes).last)
        .or_else(|| open_by(Attempts::of(notes).other).inspect(|_| swap_attempts(notes)));
    let Some(number) = number else { return begin_attempt(packet, scratch) };
    let Attempts { other, last } = Attempts::of(notes);
    if number > largest_number(last) {
        let at = 2 + other.len();
        notes.edit()[at..at + 4].copy_from_slice(&number.to_be_bytes());
    }
    Some(())
}

/// Opens the first packet, the one after a Retry, or that of another connection.
fn begin_attempt(packet: &LongPacket<'_>, scratch: &mut ProtocolScratch) -> Option<()> {
    let ProtocolScratch { notes, joined: frames, limits, .. } = scratch;
    let Attempts { other, last } = Attempts::of(notes);
    let id = packet.destination;
    let number =
        packet.open(id, 0, frames).or_else(|| packet.open(id, largest_number(last), frames))?;
    if is_unfinished(other) {
        limits.reach(Limit::TlsHello);
    }
    let at = 2 + last.len();
    swap_attempts(notes);
    let notes = notes.edit();
    notes.truncate(at);
    notes.extend(number.to_be_bytes().iter().chain(&[id.len() as u8]).chain(id));
    notes.resize(at + BLOCKS_AT, 0);
    Some(())
}

/// Returns offset and data of the next CRYPTO frame (RFC 9000 section 19).
fn next_crypto<'a>(frames: &mut Reader<'a>) -> Option<(usize, &'a [u8])> {
    const PADDING: usize = 0;
    const PING: usize = 1;
    const ACK: usize = 2;
    const ACK_WITH_ECN: usize = 3;
    const CRYPTO: usize = 6;
    loop {
        match varint(frames)? {
            PADDING | PING => {}
            kind @ (ACK | ACK_WITH_ECN) => {
                let [_largest, _delay, ranges] = [(); 3].map(|()| varint(frames));
                let numbers = 1 + 2 * ranges? + if kind == ACK { 0 } else { 3 };
                (0..numbers).try_for_each(|_| varint(frames).map(drop))?;
            }
            CRYPTO => return Some((varint(frames)?, sized(frames)?)),
            // Any other frame ends the connection.
            _ => return None,
        }
    }
}

/// Returns the place of the first byte that is new or different.
fn store_frames(scratch: &mut ProtocolScratch) -> Option<usize> {
    let ProtocolScratch { notes, joined: frames, limits, .. } = scratch;
    let mut frames = Reader(frames);
    let mut new = None;
    let start = 2 + Attempts::of(notes).other.len();
    let room = Notes::BYTES_MAX.saturating_sub(start + BLOCKS_AT) / BLOCK_BYTES * 8;
    let room = room.min(HELLO_BYTES_MAX);
    while let Some((offset, bytes)) = next_crypto(&mut frames) {
        if offset + bytes.len() > room {
            limits.reach(Limit::TlsHello);
        }
        for (at, &byte) in (offset..room).zip(bytes) {
            if known_byte(&notes.get()[start..], at) != Some(byte) {
                let block = start + BLOCKS_AT + at / 8 * BLOCK_BYTES;
                let notes = notes.edit();
                notes.resize(notes.len().max(block + BLOCK_BYTES), 0);
                notes[block] |= 1 << (at % 8);
                notes[block + 1 + at % 8] = byte;
                new = Some(at.min(new.unwrap_or(at)));
            }
        }
    }
    new
}

fn known_byte(attempt: &[u8], at: usize) -> Option<u8> {
    let block = attempt.get(BLOCKS_AT + at / 8 * BLOCK_BYTES..)?;
    let [known, bytes @ ..] = block.first_chunk::<BLOCK_BYTES>()?;
    (known >> (at % 8) & 1 == 1).then_some(bytes[at % 8])
}

/// Copies the bytes before the first hole.
fn join(attempt: &[u8], hello: &mut Vec<u8>) {
    hello.clear();
    hello.extend((0..HELLO_BYTES_MAX).map_while(|at| known_byte(attempt, at)));
}

/// Returns the places of the whole messages.
fn messages(bytes: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let from = |start: usize| {
        let end = (start + 4 + Reader(bytes.get(start + 1..)?).number(3)?).min(HELLO_BYTES_MAX);
        (end <= bytes.len() && bytes[start] == CLIENT_HELLO).then_some(start..end)
    };
    core::iter::successors(from(0), move |last| from(last.end))
}

fn show_hellos(
    packet: &LongPacket<'_>,
    new: usize,
    scratch: &mut ProtocolScratch,
    visit: &mut dyn FnMut(&mut Message<'_>),
) {
    let ProtocolScratch { notes, joined: bytes, prints, limits, .. } = scratch;
    join(Attempts::of(notes).last, bytes);
    if messages(bytes).nth(HELLOS_MAX).is_some() {
        limits.reach(Limit::TlsHello);
    }
    for place in messages(bytes).take(HELLOS_MAX).filter(|place| place.end > new) {
        if let Some(hello) = Hello::parse(Reader(&bytes[place]), Some(packet.version.number)) {
            visit(&mut hello.message(0, prints, limits));
        }
    }
}

/// Frees the notes after the handshake. A stray datagram must not free a part of a hello.
fn free_hellos(notes: &mut Notes) {
    let Attempts { other, last } = Attempts::of(notes);
    if last.len() > BLOCKS_AT && !is_unfinished(other) && !is_unfinished(last) {
        notes.edit().clear();
    }
}
