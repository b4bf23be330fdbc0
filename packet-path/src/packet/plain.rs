//! Plain packets: a quick check for the most common packets, before a lookup in the flow cache.
//!
//! Most packets are whole, have no IP options or extension headers, and carry UDP or a TCP segment
//! without SYN, FIN and RST. Network functions decide on such a packet only by its side, protocol,
//! addresses and ports. So the pipe can reuse the decision for the next packet of the flow
//! ([`crate::pipe`]).
//!
//! [`Plain::of`] reads the flow. [`Plain::is_intact`] checks lengths, checksums, time to live and
//! options. A packet that fails a check is not plain, and [`parse`](crate::packet::parse) finds the
//! reason. Errors that all packets of a flow share, such as invalid addresses, are not checked
//! here.
//!
//! The pipe reads headers in the frame's whole buffer, because its constant size makes checks of
//! offsets unnecessary. So it may read old bytes behind a short frame. The check of the packet's
//! length refuses such a frame.

use crate::packet::checksum::{Sum, transport_sum};
use crate::packet::headers::ipv4::{self, HEADER_BYTES};
use crate::packet::headers::tcp::flags::{ACK, FIN, RST, SYN};
use crate::packet::headers::tcp::{self, TcpSegment};
use crate::packet::headers::{ethernet, ipv6, udp};
use crate::packet::integers::{get_array, get_u16};

/// An IPv4 packet that is plain if [`Plain::is_intact`] confirms it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plain<'a> {
    /// Bytes from the IP header to the end of the frame or of its buffer.
    packet: &'a [u8],
    /// Source and destination address, in network order.
    pub addresses: [u8; 8],
    /// Source and destination port, in network order.
    pub ports: [u8; 4],
    /// Protocol of the transport: UDP or TCP.
    pub protocol: u8,
    /// Offset of the IP header.
    pub ip: u16,
}

/// Bits of the first eight header bytes that hold the version, the header length and the fragment
/// fields.
const SHAPE: u64 = u64::from_le_bytes([0xff, 0, 0, 0, 0, 0, 0x3f, 0xff]);
/// Version 4, no options, no fragment.
const PLAIN_SHAPE: u64 = 0x45;
/// Bytes of both ports.
const PORTS_BYTES: usize = 4;

impl<'a> Plain<'a> {
    /// Reads the flow of a frame. Returns `None` if the packet is not plain.
    #[inline(always)]
    #[must_use]
    pub fn of(frame: &'a [u8]) -> Option<Self> {
        let (ether_type, ip) = ethernet::network_header(frame).ok()?;
        Self::of_packet(frame.get(ip..)?, ip).filter(|_| ether_type == ethernet::TYPE_IPV4)
    }

    /// Does the same for the bytes of a frame or buffer from the IPv4 header at `ip` on.
    #[inline(always)]
    pub(crate) fn of_packet(packet: &'a [u8], ip: usize) -> Option<Self> {
        let head: &[u8; HEADER_BYTES + PORTS_BYTES] = packet.first_chunk()?;
        let shape = u64::from_le_bytes(get_array(head, 0)) & SHAPE;
        let protocol = head[ipv4::field::PROTOCOL];
        let is_plain = shape == PLAIN_SHAPE && matches!(protocol, udp::PROTOCOL | tcp::PROTOCOL);
        is_plain.then(|| Self {
            packet,
            addresses: get_array(head, ipv4::field::SOURCE.start),
            ports: get_array(head, HEADER_BYTES),
            protocol,
            ip: ip as u16,
        })
    }

    /// Returns whether lengths, checksums, time to live and options are valid, and a TCP segment
    /// has no SYN, FIN or RST.
    #[inline(always)]
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.is_intact_in(usize::from(self.ip) + self.packet.len())
    }

    /// Does the same for a packet in a buffer, of which the frame fills `frame_len` bytes.
    #[inline(always)]
    pub(crate) fn is_intact_in(&self, frame_len: usize) -> bool {
        let Self { packet: buffer, protocol, .. } = *self;
        let end = usize::from(get_u16(buffer, ipv4::field::TOTAL_LENGTH));
        if usize::from(self.ip) + end > frame_len || buffer[ipv4::field::TTL] == 0 {
            return false;
        }
        let addresses = Sum::of(&self.addresses);
        let first = u64::from_le_bytes(get_array(buffer, 0));
        let second = u32::from_le_bytes(get_array(buffer, ipv4::field::TTL));
        let payload =
            Payload { buffer, start: HEADER_BYTES, end, protocol, addresses, is_v4: true };
        addresses.words([first, second.into()]).is_valid() && payload.is_intact()
    }
}

/// An IPv6 packet that is plain if [`PlainV6::is_intact_in`] confirms it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlainV6<'a> {
    /// Bytes from the IP header to the end of the frame's buffer.
    packet: &'a [u8],
    /// Offset of the IP header.
    ip: usize,
    /// Source and destination address.
    addresses: &'a [u8; 32],
    /// Source and destination port, in network order.
    pub(crate) ports: [u8; 4],
    /// Protocol of the transport: UDP or TCP.
    pub(crate) protocol: u8,
}

impl<'a> PlainV6<'a> {
    /// Reads the flow of a packet. Returns `None` if the packet is not plain.
    #[inline(always)]
    pub(crate) fn of_packet(packet: &'a [u8], ip: usize) -> Option<Self> {
        let head: &[u8; ipv6::HEADER_BYTES + PORTS_BYTES] = packet.first_chunk()?;
        let protocol = head[ipv6::field::NEXT_HEADER];
        let is_plain = head[0] >> 4 == 6 && matches!(protocol, udp::PROTOCOL | tcp::PROTOCOL);
        let addresses = head[ipv6::field::SOURCE.start..].first_chunk()?;
        let ports = get_array(head, ipv6::HEADER_BYTES);
        is_plain.then_some(Self { packet, ip, addresses, ports, protocol })
    }

    /// Does [`Plain::is_intact_in`] for IPv6.
    #[inline(always)]
    pub(crate) fn is_intact_in(&self, frame_len: usize) -> bool {
        let Self { packet: buffer, protocol, .. } = *self;
        let start = ipv6::HEADER_BYTES;
        let end = start + usize::from(get_u16(buffer, ipv6::field::PAYLOAD_LENGTH));
        if self.ip + end > frame_len || buffer[ipv6::field::HOP_LIMIT] == 0 {
            return false;
        }
        let addresses = Sum::ZERO.words(self.address_words());
        Payload { buffer, start, end, protocol, addresses, is_v4: false }.is_intact()
    }

    /// Returns both addresses as little-endian words.
    #[inline(always)]
    pub(crate) fn address_words(&self) -> [u64; 4] {
        let word = |at| u64::from_le_bytes(get_array(self.addresses, at));
        [word(0), word(8), word(16), word(24)]
    }
}

/// The payload of an IP packet: a TCP segment or a UDP datagram.
struct Payload<'a> {
    /// Holds the payload from `start` to `end`.
    buffer: &'a [u8],
    start: usize,
    end: usize,
    protocol: u8,
    /// The sum of both addresses of the packet.
    addresses: Sum,
    is_v4: bool,
}

impl Payload<'_> {
    #[inline(always)]
    fn is_intact(&self) -> bool {
        let Self { buffer, start, end, protocol, is_v4, .. } = *self;
        if protocol == tcp::PROTOCOL {
            return buffer.get(start..end).is_some_and(carries_data)
                && self.has_valid_checksum(end - start);
        }
        let Some(header) = buffer[start..].first_chunk::<{ udp::HEADER_BYTES }>() else {
            return false;
        };
        let covered = usize::from(get_u16(header, udp::field::LENGTH));
        if covered < udp::HEADER_BYTES || start + covered > end {
            return false;
        }
        // RFC 768: 0 means that there is no checksum. RFC 8200 section 8.1 forbids that over IPv6.
        if get_array(header, udp::field::CHECKSUM) == [0; 2] {
            return is_v4;
        }
        self.has_valid_checksum(covered)
    }

    #[inline(always)]
    fn has_valid_checksum(&self, covered: usize) -> bool {
        transport_sum(self.addresses, self.protocol, &self.buffer[self.start..], covered).is_valid()
    }
}

/// Returns the sequence number of the sender's next segment. The frame must be plain IPv4.
#[inline]
#[must_use]
pub fn next_number(frame: &[u8], ip: u16) -> u32 {
    number_after(frame, ip.into(), false)
}

/// Does [`next_number`] for a plain frame of either IP version.
#[inline(always)]
pub(crate) fn number_after(frame: &[u8], ip: usize, is_v6: bool) -> u32 {
    let (transport, length) = if is_v6 {
        (ip + ipv6::HEADER_BYTES, get_u16(frame, ip + ipv6::field::PAYLOAD_LENGTH))
    } else {
        let total = get_u16(frame, ip + ipv4::field::TOTAL_LENGTH);
        (ip + HEADER_BYTES, total.wrapping_sub(HEADER_BYTES as u16))
    };
    let segment = TcpSegment::new_unchecked(&frame[transport..]);
    let bytes = u32::from(length).wrapping_sub(segment.header_len() as u32);
    segment.sequence().wrapping_add(bytes)
}

/// Returns whether a segment is valid and has no SYN, FIN or RST.
#[inline(always)]
fn carries_data(bytes: &[u8]) -> bool {
    TcpSegment::new_checked(bytes).is_ok_and(|segment| {
        // Without the other three flags, a segment is legal exactly if it has ACK.
        segment.flags() & (SYN | FIN | RST | ACK) == ACK
            && tcp::check_options(segment.options()).is_ok()
    })
}
