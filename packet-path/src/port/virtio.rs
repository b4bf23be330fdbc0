//! The header in which packet sockets and TAP interfaces describe work that is left to a network
//! card: `struct virtio_net_hdr`, in the host's byte order.

use crate::frame::Frame;
use crate::packet::headers::tcp::{self, flags};
use crate::packet::long_frame::{self, Joined};
use crate::packet::offload;
use crate::tail::Tail;

/// Length of the header.
pub(super) const OFFLOAD_BYTES: usize = 10;
/// The header of a frame that needs no work.
pub(super) const NO_OFFLOAD: [u8; OFFLOAD_BYTES] = [0; OFFLOAD_BYTES];

const NEEDS_CHECKSUM: u8 = 1;
const CHECKSUM_VERIFIED: u8 = 2;
// Kinds of segments.
const TCP_V4: u8 = 1;
const TCP_V6: u8 = 4;
const UDP: u8 = 5;
/// Added to the kind if only the first segment has the flag CWR.
const ECN: u8 = 0x80;

/// Work that the sender left to a card.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offload {
    flags: u8,
    /// Payload length of each segment; 0 if the frame is a single segment.
    pub(super) segment_bytes: usize,
    checksum_start: usize,
    checksum_offset: usize,
}

impl Offload {
    pub(super) fn read(bytes: [u8; OFFLOAD_BYTES]) -> Self {
        let [flags, kind, _, _, size @ .., s0, s1, o0, o1] = bytes;
        let word = |bytes| usize::from(u16::from_ne_bytes(bytes));
        Self {
            flags,
            segment_bytes: if kind == 0 { 0 } else { word(size) },
            checksum_start: word([s0, s1]),
            checksum_offset: word([o0, o1]),
        }
    }

    /// Returns the same work for a frame that has got `bytes` more before its IP header.
    pub(super) const fn moved(self, bytes: usize) -> Self {
        Self { checksum_start: self.checksum_start + bytes, ..self }
    }

    /// Returns the same work for a frame that has its transport header at `checksum_start`.
    pub(super) const fn starting_at(self, checksum_start: usize) -> Self {
        Self { checksum_start, ..self }
    }

    /// Start of the transport header that the card was to complete: in a tunnel, the inner one.
    pub(super) const fn start(self) -> Option<usize> {
        if self.flags & NEEDS_CHECKSUM == 0 { None } else { Some(self.checksum_start) }
    }

    /// Whether the TCP segment at this offset is known to be undamaged: it comes from this host, or
    /// the card has verified its checksum.
    pub(super) fn vouches_for(self, transport: usize) -> bool {
        match self.start() {
            Some(start) => start == transport && self.checksum_offset == tcp::field::CHECKSUM,
            None => self.flags & CHECKSUM_VERIFIED != 0,
        }
    }

    /// Completes a partly computed checksum.
    pub(super) fn complete_checksum(self, frame: &mut Frame) {
        if let Some(start) = self.start() {
            offload::complete_checksum(frame.as_mut_slice(), start, start + self.checksum_offset);
        }
    }
}

/// Returns a head and its tail as one long frame, after the header that asks for its segments.
pub(super) fn long_message<'a>(head: &Frame, tail: &'a mut Tail) -> Option<&'a [u8]> {
    let Joined { frame, header_bytes, transport } = long_frame::join(head, tail)?;
    let kind = if transport.protocol == tcp::PROTOCOL {
        let has_cwr = head.bytes[transport.at + tcp::field::FLAGS] & flags::CWR != 0;
        (if transport.is_v4 { TCP_V4 } else { TCP_V6 }) | if has_cwr { ECN } else { 0 }
    } else {
        UDP
    };
    let checksum_offset = transport.checksum_at()? - transport.at;
    let words = [header_bytes, tail.segment_bytes, transport.at, checksum_offset];
    let message = &mut tail.bytes[frame.start.checked_sub(OFFLOAD_BYTES)?..frame.end];
    message[..2].copy_from_slice(&[NEEDS_CHECKSUM, kind]);
    let words = words.map(|word| (word as u16).to_ne_bytes());
    message[2..OFFLOAD_BYTES].copy_from_slice(words.as_flattened());
    Some(message)
}
