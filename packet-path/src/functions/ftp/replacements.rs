//! The texts that the helper has replaced in the inside host's stream, and the sequence numbers
//! that follow from them.
//!
//! **Invariant:** A byte has one outside position and value, however often and in whichever
//! segments it is sent. Test: `with_losses_and_repeats_the_peer_gets_the_stream_of_the_model`.

use super::announcement::Notation;
use crate::packet::integers::{get_array, get_u16, get_u32, set_u16, set_u32};
use arrayvec::{ArrayString, ArrayVec};
use core::fmt::Write;
use core::net::SocketAddrV4;
use core::ops::Range;

/// Most replacements that the peer has not acknowledged.
pub(super) const OPEN_MAX: usize = 2;
/// The longest new text.
pub(super) const TEXT_BYTES_MAX: usize = "255,255,255,255,255,255".len();

/// Returns how far a sequence number lies behind another one. It is negative for an earlier one.
pub(super) const fn distance(from: u32, to: u32) -> i32 {
    to.wrapping_sub(from).cast_signed()
}

/// What the peer gets in place of some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NewText {
    Endpoint(SocketAddrV4, Notation),
    /// The reply code for "command not implemented".
    Refusal,
}

/// A range of the stream and its new text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Replacement {
    /// The inside sequence number of the first byte.
    pub(super) at: u32,
    pub(super) old_bytes: u8,
    pub(super) new: NewText,
}

/// The part of a replacement that lies in one segment.
#[derive(Clone, Debug)]
pub(super) struct Overlap {
    pub(super) in_payload: Range<usize>,
    pub(super) in_text: Range<usize>,
}

impl Replacement {
    const BYTES: usize = 12;

    pub(super) fn text(&self) -> ArrayString<TEXT_BYTES_MAX> {
        let mut text = ArrayString::new();
        let written = match self.new {
            NewText::Endpoint(end, Notation::Bytes) => {
                let [a, b, c, d] = end.ip().octets();
                let [high, low] = end.port().to_be_bytes();
                write!(text, "{a},{b},{c},{d},{high},{low}")
            }
            NewText::Endpoint(end, Notation::Delimited(delimiter)) => {
                write!(text, "{}{}{}", end.ip(), char::from(delimiter), end.port())
            }
            NewText::Endpoint(end, Notation::Port) => write!(text, "{}", end.port()),
            NewText::Refusal => text.write_str("502"),
        };
        debug_assert!(written.is_ok(), "all notations fit");
        text
    }

    pub(super) fn end(&self) -> u32 {
        self.at.wrapping_add(self.old_bytes.into())
    }

    /// Returns how many old bytes lie before a sequence number.
    fn old_before(&self, sequence: u32) -> usize {
        distance(self.at, sequence).clamp(0, self.old_bytes.into()) as usize
    }

    /// Returns how many new bytes stand for those. The last old byte carries all additional ones.
    fn new_before(&self, sequence: u32) -> usize {
        let old = self.old_before(sequence);
        let all = self.text().len();
        if old == usize::from(self.old_bytes) { all } else { old.min(all) }
    }

    fn growth_before(&self, sequence: u32) -> i32 {
        self.new_before(sequence) as i32 - self.old_before(sequence) as i32
    }

    /// Returns the part in a payload that begins at a sequence number.
    pub(super) fn overlap(&self, start: u32, payload_bytes: usize) -> Option<Overlap> {
        let offset = |sequence| distance(start, sequence).clamp(0, payload_bytes as i32) as usize;
        let in_payload = offset(self.at)..offset(self.end());
        let end = start.wrapping_add(payload_bytes as u32);
        (!in_payload.is_empty())
            .then(|| Overlap { in_payload, in_text: self.new_before(start)..self.new_before(end) })
    }

    fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        set_u32(&mut bytes, 0, self.at);
        bytes[4] = self.old_bytes;
        if let NewText::Endpoint(end, notation) = self.new {
            bytes[5] = match notation {
                Notation::Bytes => 1,
                Notation::Port => 2,
                Notation::Delimited(printable) => printable,
            };
            set_u32(&mut bytes, 6, end.ip().to_bits());
            set_u16(&mut bytes, 10, end.port());
        }
        bytes
    }

    fn decode(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let end = SocketAddrV4::new(get_u32(bytes, 6).into(), get_u16(bytes, 10));
        let new = match bytes[5] {
            0 => NewText::Refusal,
            1 => NewText::Endpoint(end, Notation::Bytes),
            2 => NewText::Endpoint(end, Notation::Port),
            printable => NewText::Endpoint(end, Notation::Delimited(printable)),
        };
        (bytes[4] != 0).then(|| Self { at: get_u32(bytes, 0), old_bytes: bytes[4], new })
    }
}

/// All replacements of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Replacements {
    /// The growth of the stream by the forgotten ones.
    shift: i32,
    /// The latest ones, in order. Acknowledged ones stay while there is room, for late repeats.
    pub(super) latest: ArrayVec<Replacement, OPEN_MAX>,
    /// How many of them the peer has acknowledged.
    acknowledged: u8,
}

impl Replacements {
    pub(super) const BYTES: usize = 5 + OPEN_MAX * Replacement::BYTES;

    pub(super) const fn has_room(&self) -> bool {
        !self.latest.is_full() || self.acknowledged > 0
    }

    /// Appends a replacement. The caller has checked [`Replacements::has_room`].
    pub(super) fn push(&mut self, new: Replacement) {
        if self.latest.is_full() {
            let oldest = self.latest.remove(0);
            self.shift = self.shift.wrapping_add(oldest.growth_before(oldest.end()));
            self.acknowledged -= 1;
        }
        self.latest.push(new);
    }

    /// Notes that the peer has all bytes before an inside sequence number.
    pub(super) fn acknowledge(&mut self, sequence: u32) {
        let covered = self.latest.iter().filter(|it| distance(it.end(), sequence) >= 0).count();
        self.acknowledged = self.acknowledged.max(covered as u8);
    }

    /// Returns the sequence number that the peer sees.
    pub(super) fn to_outside(&self, inside: u32) -> u32 {
        let growths = self.latest.iter().map(|it| it.growth_before(inside));
        growths.fold(inside.wrapping_add_signed(self.shift), u32::wrapping_add_signed)
    }

    /// Returns the inside host's number for one of the peer. A part of a new text never stands for
    /// all of the old one, so the host repeats the rest.
    pub(super) fn to_inside(&self, outside: u32) -> u32 {
        let mut sequence = outside.wrapping_sub(self.shift.cast_unsigned());
        for replacement in &self.latest {
            let into = distance(replacement.at, sequence);
            if into < replacement.text().len() as i32 {
                let last = i32::from(replacement.old_bytes) - 1;
                return replacement.at.wrapping_add_signed(into.min(last));
            }
            sequence = sequence.wrapping_add_signed(-replacement.growth_before(replacement.end()));
        }
        sequence
    }

    pub(super) fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&self.shift.to_be_bytes());
        bytes[4] = self.acknowledged;
        for (place, replacement) in bytes[5..].as_chunks_mut().0.iter_mut().zip(&self.latest) {
            *place = replacement.encode();
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        Self {
            shift: i32::from_be_bytes(get_array(bytes, 0)),
            acknowledged: bytes[4],
            latest: bytes[5..].as_chunks().0.iter().filter_map(Replacement::decode).collect(),
        }
    }
}
