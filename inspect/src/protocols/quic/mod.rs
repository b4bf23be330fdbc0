//! Joins the ClientHello of QUIC from CRYPTO frames in any order, over several packets.
//!
//! ```text
//! notes   largest packet number 4, length of the ID with the keys 1, that ID 20, blocks
//! block   a bit for each known byte 1, bytes 8
//! ```
//!
//! Rules see a hello when its last byte comes, and again if a later frame changes it.

mod initial;

use super::hello::{CLIENT_HELLO, Hello};
use super::limits::Limit;
use super::reader::Reader;
use super::{Message, Notes, ProtocolScratch};
use core::ops::Range;
use initial::{ID_BYTES_MAX, LONG_HEADER, LongPacket, sized, varint};

/// Rules see so many bytes of a client's hellos.
const HELLO_BYTES_MAX: usize = 16 << 10;
/// Most packets of a datagram that are read.
const PACKETS_MAX: usize = 16;
const BLOCKS_AT: usize = 5 + ID_BYTES_MAX;
const BLOCK_BYTES: usize = 9;
const _: () = assert!(BLOCKS_AT + HELLO_BYTES_MAX / 8 * BLOCK_BYTES <= Notes::BYTES_MAX);

pub(super) fn is_plausible(datagram: &[u8]) -> bool {
    LongPacket::take(&mut Reader(datagram)).is_some()
}

/// Whether a datagram has a packet that follows the server's hello.
pub(super) fn is_after_hellos(datagram: &[u8]) -> bool {
    let mut rest = Reader(datagram);
    datagram.first().is_some_and(|first| first & LONG_HEADER == 0)
        || core::iter::from_fn(|| LongPacket::take(&mut rest)).any(|packet| packet.is_handshake)
}

/// Reads a datagram of the client.
pub(super) fn show(
    datagram: &[u8],
    scratch: &mut ProtocolScratch,
    visit: &mut dyn FnMut(&mut Message<'_>),
) {
    if datagram.first().is_some_and(|first| first & LONG_HEADER == 0) {
        return free_hello(scratch);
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

/// Leaves the packet's frames in the scratch.
fn open(packet: &LongPacket<'_>, scratch: &mut ProtocolScratch) -> Option<()> {
    let ProtocolScratch { notes, joined: frames, .. } = scratch;
    let mut head = Reader(notes.get());
    let largest = head.number(4).unwrap_or(0) as u32;
    // The client adopts the server's ID, but keeps the keys of its first one.
    if let Some(number) = head.vector(1).and_then(|id| packet.open(id.0, largest, frames)) {
        if number > largest {
            notes.edit()[..4].copy_from_slice(&number.to_be_bytes());
        }
        return Some(());
    }
    // This is the first packet, the one after a Retry, or that of another connection.
    let id = packet.destination;
    let number = packet.open(id, 0, frames).or_else(|| packet.open(id, largest, frames))?;
    let notes = notes.edit();
    notes.clear();
    notes.extend(number.to_be_bytes().iter().chain(&[id.len() as u8]).chain(id));
    notes.resize(BLOCKS_AT, 0);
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
    while let Some((offset, bytes)) = next_crypto(&mut frames) {
        if offset + bytes.len() > HELLO_BYTES_MAX {
            limits.reach(Limit::TlsHello);
        }
        for (at, &byte) in (offset..HELLO_BYTES_MAX).zip(bytes) {
            if known_byte(notes, at) != Some(byte) {
                let block = BLOCKS_AT + at / 8 * BLOCK_BYTES;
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

fn known_byte(notes: &Notes, at: usize) -> Option<u8> {
    let block = notes.get().get(BLOCKS_AT + at / 8 * BLOCK_BYTES..)?;
    let [known, bytes @ ..] = block.first_chunk::<BLOCK_BYTES>()?;
    (known >> (at % 8) & 1 == 1).then_some(bytes[at % 8])
}

/// Copies the bytes before the first hole.
fn join(notes: &Notes, hello: &mut Vec<u8>) {
    hello.clear();
    hello.extend((0..HELLO_BYTES_MAX).map_while(|at| known_byte(notes, at)));
}

/// Returns the places of the whole messages. A HelloRetryRequest makes the client send a second.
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
    join(notes, bytes);
    for place in messages(bytes).filter(|place| place.end > new) {
        if let Some(hello) = Hello::parse(Reader(&bytes[place]), Some(packet.version.number)) {
            visit(&mut hello.message(0, prints, limits));
        }
    }
}

/// Frees the notes after the handshake. A stray datagram must not free a part of a hello.
fn free_hello(ProtocolScratch { notes, joined: hello, .. }: &mut ProtocolScratch) {
    join(notes, hello);
    if messages(hello).next().is_some() {
        notes.edit().clear();
    }
}
