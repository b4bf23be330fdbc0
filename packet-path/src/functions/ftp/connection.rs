//! The entry of a control connection, and how the headers of its segments change it.
//!
//! Only the inside host's segments begin a connection, so a forged SYN disturbs none.
//!
//! ```text
//! key   the inside and the outside endpoint
//! byte  0       1             2            4         8        21        34
//!       phase   server is     streams      inside    inside   outside   replacements
//!               inside        are read     SYN       stream   stream
//!       1       1             1 + 1        4         13       13        29, then zero
//! ```

use super::announcement::Role;
use super::replacements::{Replacements, distance};
use super::stream::Stream;
use crate::packet::headers::tcp::{Segment, TcpSegment, flags};
use crate::packet::integers::{get_array, get_u32, set_u32};
use core::ops::RangeInclusive;
use nearstate_placement::Side;
use nearstate_store::key::VALUE_BYTES;
use nearstate_store::{Key, Value};

const STREAMS_AT: usize = 8;
const REPLACEMENTS_AT: usize = STREAMS_AT + 2 * Stream::BYTES;
/// An acknowledgement so far ahead shows that bytes have passed while the helper was off. A FIN
/// explains one byte, and far numbers are guessed.
const MISSED_BYTES: RangeInclusive<i32> = 2..=1 << 16;

/// Decides the entry's lifetime. Stored entries contain these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The inside host has acknowledged nothing.
    Calling = 0,
    /// The inside host has answered a SYN.
    Accepting = 1,
    Open = 2,
    /// The inside host has closed the connection, or has reset it.
    Closed = 3,
    /// A reset has come from outside. It may be forged, so any further segment from inside counts.
    Reset = 4,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Connection {
    pub(super) phase: Phase,
    server_side: Side,
    /// The sequence number of the inside host's SYN.
    pub(super) first_sequence: u32,
    /// The streams from inside and from outside, while the helper reads them.
    streams: [Option<Stream>; 2],
    pub(super) replacements: Replacements,
}

impl Connection {
    pub(super) fn new(server_side: Side, first_sequence: u32) -> Self {
        let streams = [Some(Stream::beginning_at(first_sequence.wrapping_add(1))), None];
        let replacements = Replacements::default();
        Self { phase: Phase::Calling, server_side, first_sequence, streams, replacements }
    }

    pub(super) fn role_of(&self, side: Side) -> Role {
        if side == self.server_side { Role::Server } else { Role::Client }
    }

    pub(super) fn stream_from(&mut self, side: Side) -> &mut Option<Stream> {
        &mut self.streams[usize::from(side == Side::Outside)]
    }

    /// Follows the flags and the acknowledgement of a segment from a side.
    pub(super) fn follow(&mut self, side: Side, segment: &TcpSegment<&[u8]>, reads_outside: bool) {
        let number = segment.acknowledgement();
        let acknowledges = segment.flags() & flags::ACK != 0;
        match self.phase {
            Phase::Calling if acknowledges && side == Side::Inside => {
                *self.stream_from(Side::Outside) =
                    reads_outside.then(|| Stream::beginning_at(number));
                self.phase = Phase::Accepting;
            }
            Phase::Calling => return,
            _ if acknowledges => self.acknowledge(side, number),
            _ => {}
        }
        let lives =
            matches!(self.phase, Phase::Accepting | Phase::Reset) || !segment.payload().is_empty();
        match (Segment::of(segment.flags()), side) {
            (Segment::Reset | Segment::Fin, Side::Inside) => self.phase = Phase::Closed,
            (Segment::Reset, Side::Outside) if self.phase == Phase::Open => {
                self.phase = Phase::Reset;
            }
            (Segment::Other, Side::Inside) if lives => self.phase = Phase::Open,
            _ => {}
        }
    }

    fn acknowledge(&mut self, side: Side, mut number: u32) {
        if side == Side::Outside {
            number = self.replacements.to_inside(number);
            self.replacements.acknowledge(number);
        }
        let has_missed =
            |stream: &mut Stream| MISSED_BYTES.contains(&distance(stream.next, number));
        self.stream_from(side.opposite()).take_if(has_missed);
    }

    pub(super) fn encode(&self) -> Value {
        let mut bytes = [0; VALUE_BYTES];
        bytes[0] = self.phase as u8;
        bytes[1] = u8::from(self.server_side == Side::Inside);
        bytes[2..4].copy_from_slice(&self.streams.map(|stream| stream.is_some().into()));
        set_u32(&mut bytes, 4, self.first_sequence);
        let streams = self.streams.map(|stream| stream.unwrap_or_default().encode());
        bytes[STREAMS_AT..REPLACEMENTS_AT].copy_from_slice(streams.as_flattened());
        bytes[REPLACEMENTS_AT..][..Replacements::BYTES]
            .copy_from_slice(&self.replacements.encode());
        Value::from_bytes(&bytes)
    }

    pub(super) fn decode(value: &Value) -> Self {
        let bytes = value.to_bytes();
        let stream = |number: usize| {
            let stored = get_array(&bytes, STREAMS_AT + number * Stream::BYTES);
            (bytes[2 + number] == 1).then(|| Stream::decode(&stored))
        };
        Self {
            phase: match bytes[0] {
                0 => Phase::Calling,
                1 => Phase::Accepting,
                2 => Phase::Open,
                4 => Phase::Reset,
                _ => Phase::Closed,
            },
            server_side: if bytes[1] == 1 { Side::Inside } else { Side::Outside },
            first_sequence: get_u32(&bytes, 4),
            streams: [0, 1].map(stream),
            replacements: Replacements::decode(&get_array(&bytes, REPLACEMENTS_AT)),
        }
    }
}

/// Describes an entry, or its absence, to operators.
pub(super) fn describe(key: &Key, value: Option<&Value>) -> String {
    let (inside, outside) = key.ends();
    let Some(connection) = value.map(Connection::decode) else {
        return format!("no FTP connection between {inside} and {outside} is known");
    };
    let ends = match connection.server_side {
        Side::Inside => format!("FTP server {inside} has client {outside}"),
        Side::Outside => format!("FTP client {inside} uses server {outside}"),
    };
    let Some(Stream { next, .. }) = connection.streams[0] else {
        return format!("{ends}; the helper cannot read the connection");
    };
    let shift = distance(next, connection.replacements.to_outside(next));
    format!("{ends}; its sequence numbers are shifted by {shift}")
}
