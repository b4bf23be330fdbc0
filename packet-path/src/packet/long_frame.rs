//! Long frames: finds segments that continue each other, and puts a head before its tail again
//! ([`crate::tail`]).
//!
//! **Invariant:** Cutting a joined frame gives the segments that would have left one by one. Test:
//! `merged_segments_are_cut_into_the_same_segments`.

#[cfg(test)]
mod tests;

use crate::frame::{Frame, FramePool};
use crate::packet::checksum::{Sum, update_at};
use crate::packet::headers::ipv4::Ipv4Packet;
use crate::packet::headers::tcp::{self, TcpSegment, flags};
use crate::packet::headers::{ethernet, ipv4, ipv6, udp};
use crate::packet::integers::{get_u16, set_u16};
use crate::packet::offload::{Segments, Transport};
use crate::tail::Tail;
use core::ops::Range;

/// Longest transport of a long frame, with its header. It must also fit into an IPv4 packet.
pub(crate) const TRANSPORT_BYTES_MAX: usize = u16::MAX as usize - ipv4::HEADER_BYTES;
/// Longest headers of segments that are merged: Ethernet, IPv6, and TCP with all options.
pub(crate) const HEADERS_MAX: usize = ethernet::HEADER_BYTES + ipv6::HEADER_BYTES + 60;
/// Most segments that are merged. Network cards limit their number.
const SEGMENTS_MAX: usize = 64;
const IP: usize = ethernet::HEADER_BYTES;

/// A long frame in the buffer of its tail, with a partial checksum.
#[derive(Clone, Debug)]
pub(crate) struct Joined {
    /// Position of the frame in the buffer.
    pub(crate) frame: Range<usize>,
    /// Bytes of all headers.
    pub(crate) header_bytes: usize,
    pub(crate) transport: Transport,
}

/// Puts the headers of a head before the payload in its tail. Returns `None` if the head is no
/// whole packet any more.
pub(crate) fn join(head: &Frame, tail: &mut Tail) -> Option<Joined> {
    let transport = Transport::find(head.as_slice())?;
    let header_bytes = usize::from(head.len).checked_sub(tail.segment_bytes)?;
    let place = tail.payload.start.checked_sub(header_bytes)?..tail.payload.end;
    let frame = &mut tail.bytes[place.clone()];
    frame[..header_bytes].copy_from_slice(&head.bytes[..header_bytes]);
    transport.write_ip(frame, 0);
    let length = frame.len() - transport.at;
    if transport.protocol == udp::PROTOCOL {
        set_u16(frame, transport.at + udp::field::LENGTH, length as u16);
    }
    let partial = transport.pseudo_sum(frame, length).fold();
    set_u16(frame, transport.checksum_at()?, partial);
    Some(Joined { frame: place, header_bytes, transport })
}

/// The segments of a head and its tail, for a way that takes no long frames.
#[derive(Debug)]
pub(crate) struct Split {
    tail: Tail,
    frame: Range<usize>,
    segments: Segments,
    /// Identification for fragments of the next segment.
    cut_as: Option<u16>,
}

impl Split {
    /// Takes the tail from a frame. Returns `None` if it has none.
    pub(crate) fn of(head: &Frame, pool: &mut FramePool) -> Option<Self> {
        let mut tail = pool.tails.detach(head)?;
        let cut = |Joined { frame, .. }, tail: &Tail| {
            Some((Segments::of(&tail.bytes[frame.clone()], tail.segment_bytes).ok()?, frame))
        };
        let Some((segments, frame)) = join(head, &mut tail).and_then(|joined| cut(joined, &tail))
        else {
            debug_assert!(false, "the chain keeps a head whole");
            pool.tails.give(tail);
            return None;
        };
        Some(Self { tail, frame, segments, cut_as: head.cut_as })
    }

    /// Whether only the last segment is left.
    pub(crate) const fn is_at_last(&self) -> bool {
        self.segments.payload_left() <= self.tail.segment_bytes
    }

    /// Writes the next segment into a frame.
    pub(crate) fn cut(&mut self, into: &mut Frame) {
        self.segments.cut(&self.tail.bytes[self.frame.clone()], into);
        into.cut_as = self.cut_as;
        self.cut_as = self.cut_as.map(|ident| ident.wrapping_add(1));
    }

    /// Writes the last segment into a frame, and returns the tail to the pool.
    pub(crate) fn finish(mut self, into: &mut Frame, pool: &mut FramePool) {
        self.cut(into);
        pool.tails.give(self.tail);
    }
}

/// Sets flags in a TCP segment with a complete checksum. Its header begins at `at`.
pub(crate) fn add_flags(frame: &mut [u8], at: usize, added: u8) {
    let old = get_u16(frame, at + tcp::field::OFFSET);
    let new = old | u16::from(added);
    set_u16(frame, at + tcp::field::OFFSET, new);
    update_at(frame, at + tcp::field::CHECKSUM, Sum::ZERO.change_word(old, new));
}

/// TCP segments of a flow that follow each other, and differ only where a network card would make
/// them differ when it cuts a long frame. The rules are those of Linux's receive offload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    /// Offset of the TCP header.
    pub(crate) transport: usize,
    /// Bytes of all headers.
    pub(crate) header_bytes: usize,
    /// Payload of the first segment.
    pub(crate) segment_bytes: usize,
    segments: usize,
    is_over: bool,
}

impl Run {
    /// Begins a run with a segment. Returns `None` if no other segment can continue it.
    #[inline]
    pub(crate) fn begin(frame: &[u8]) -> Option<Self> {
        let found = Transport::find(frame).filter(|found| found.protocol == tcp::PROTOCOL)?;
        let ip_bytes = if found.is_v4 { ipv4::HEADER_BYTES } else { ipv6::HEADER_BYTES };
        let segment = TcpSegment::new_checked(&frame[found.at..found.end]).ok()?;
        let header_bytes = found.at + segment.header_len();
        let is_simple = found.at == IP + ip_bytes && found.end == frame.len();
        let segment_bytes = found.end - header_bytes;
        let run =
            Self { transport: found.at, header_bytes, segment_bytes, segments: 1, is_over: false };
        (is_simple && segment.flags() == flags::ACK && segment_bytes > 0).then_some(run)
    }

    /// Whether the run has its last segment.
    pub(crate) const fn is_over(&self) -> bool {
        let next_end = self.header_bytes + (self.segments + 1) * self.segment_bytes;
        self.is_over
            || self.segments == SEGMENTS_MAX
            || next_end - self.transport > TRANSPORT_BYTES_MAX
    }

    /// Adds a frame of `frame_bytes` if it continues the run. `headers` are its first bytes, as
    /// many as the headers of `head` have. The caller has verified the TCP checksum of both.
    pub(crate) fn add(&mut self, head: &mut Frame, headers: &[u8], frame_bytes: usize) -> bool {
        let payload = frame_bytes.saturating_sub(self.header_bytes);
        let mut expected = [0; HEADERS_MAX];
        let expected = &mut expected[..self.header_bytes];
        expected.copy_from_slice(&head.bytes[..self.header_bytes]);
        if self.transport == IP + ipv4::HEADER_BYTES {
            let mut packet = Ipv4Packet::new_unchecked(&mut expected[IP..]);
            packet.set_total_len(frame_bytes.saturating_sub(IP) as u16);
            packet.set_ident(packet.ident().wrapping_add(self.segments as u16));
            packet.fill_checksum();
        } else {
            let length = frame_bytes.saturating_sub(self.transport) as u16;
            set_u16(expected, IP + ipv6::field::PAYLOAD_LENGTH, length);
        }
        let push = headers[self.transport + tcp::field::FLAGS] & flags::PSH;
        let mut segment = TcpSegment::new_unchecked(&mut expected[self.transport..]);
        let sent = (self.segments * self.segment_bytes) as u32;
        segment.set_sequence(segment.sequence().wrapping_add(sent));
        segment.set_flags(flags::ACK | push);
        let checksum = self.transport + tcp::field::CHECKSUM;
        set_u16(expected, checksum, get_u16(headers, checksum));
        if !(1..=self.segment_bytes).contains(&payload) || expected != headers {
            return false;
        }
        add_flags(head.as_mut_slice(), self.transport, push);
        self.segments += 1;
        self.is_over = push != 0 || payload < self.segment_bytes;
        true
    }
}
