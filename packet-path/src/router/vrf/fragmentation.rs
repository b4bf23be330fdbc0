//! Fragments IPv4 packets for a smaller MTU (RFC 791 section 2.3), and IPv6 packets that a NAT64
//! has translated from IPv4 (RFC 7915 section 4).
//!
//! The router fragments only departing packets that allow it. Every fragment gets all options,
//! because those that routers let pass are valid in each fragment.

use crate::config::router::MTU_MIN;
use crate::frame::{FRAME_BYTES, Frame, FramePool};
use crate::packet::fragment::UNIT_BYTES;
use crate::packet::headers::ethernet::HEADER_BYTES as IP_AT;
use crate::packet::headers::ipv4::{Ipv4Packet, MORE_FRAGMENTS, OFFSET_MASK};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::integers::{get_u16, set_u16, set_u32};
use arrayvec::ArrayVec;

const FRAGMENT_HEADER_BYTES: usize = 8;
/// Maximum number of fragments: of the longest packet, for an MTU of 576 bytes (RFC 791).
const FRAGMENTS_MAX: usize = FRAME_BYTES.div_ceil(576 - 60 - UNIT_BYTES);
/// Fragments of a packet, in order.
pub(in crate::router) type Fragments = ArrayVec<Frame, FRAGMENTS_MAX>;

/// Fragments an IPv4 packet that is longer than `mtu`. The buffers come from the pool.
///
/// # Errors
/// Returns the frame if the pool has not enough buffers, or the fragments would be too many.
pub(super) fn fragment_v4(
    mut frame: Frame,
    mtu: usize,
    pool: &mut FramePool,
) -> Result<Fragments, Frame> {
    let packet = Ipv4Packet::new_unchecked(&frame.as_slice()[IP_AT..]);
    let header = packet.header_len();
    let end = packet.total_len();
    let word = packet.flags_offset();
    let size = (mtu - header) / UNIT_BYTES * UNIT_BYTES;
    if pool.free().min(FRAGMENTS_MAX) < (end - header).div_ceil(size) {
        return Err(frame);
    }
    let mut later = Fragments::new();
    for from in (header + size..end).step_by(size) {
        let to = (from + size).min(end);
        let Some(mut fragment) = pool.take() else { break };
        fragment.bytes[..IP_AT + header].copy_from_slice(&frame.bytes[..IP_AT + header]);
        fragment.bytes[IP_AT + header..][..to - from]
            .copy_from_slice(&frame.bytes[IP_AT + from..IP_AT + to]);
        (fragment.side, fragment.tag) = (frame.side, frame.tag);
        let offset = (word & OFFSET_MASK) + ((from - header) / UNIT_BYTES) as u16;
        // The packet may itself be a fragment, with others after it.
        let more = if to < end { MORE_FRAGMENTS } else { word & MORE_FRAGMENTS };
        write_header(&mut fragment, header + to - from, offset | more);
        later.push(fragment);
    }
    write_header(&mut frame, header + size, (word & OFFSET_MASK) | MORE_FRAGMENTS);
    Ok(core::iter::once(frame).chain(later).collect())
}

/// Payload bytes of each IPv6 fragment except the last.
const FRAGMENT_V6_BYTES: usize = MTU_MIN - ipv6::HEADER_BYTES - FRAGMENT_HEADER_BYTES;
const _: () = assert!(FRAGMENT_V6_BYTES.is_multiple_of(UNIT_BYTES));

/// Fragments an IPv6 packet, or a fragment of one, for the minimum MTU. All fragments get the
/// identification `ident`.
///
/// # Errors
/// Returns the frame if the pool has not enough buffers.
pub(super) fn fragment_v6(
    frame: Frame,
    ident: u16,
    pool: &mut FramePool,
) -> Result<Fragments, Frame> {
    let packet = &frame.as_slice()[IP_AT..];
    let header = Ipv6Packet::new_unchecked(packet);
    let next = header.next_header();
    let end = header.total_len();
    let (next, word, from) = if next == ipv6::FRAGMENT {
        let at = ipv6::HEADER_BYTES;
        (packet[at], get_u16(packet, at + 2), at + FRAGMENT_HEADER_BYTES)
    } else {
        (next, 0, ipv6::HEADER_BYTES)
    };
    if pool.free() < (end - from).div_ceil(FRAGMENT_V6_BYTES) {
        return Err(frame);
    }
    let mut fragments = Fragments::new();
    for at in (from..end).step_by(FRAGMENT_V6_BYTES) {
        let to = (at + FRAGMENT_V6_BYTES).min(end);
        let Some(mut fragment) = pool.take() else { break };
        let data = ipv6::HEADER_BYTES + FRAGMENT_HEADER_BYTES;
        let room = &mut fragment.bytes[IP_AT..];
        room[..ipv6::HEADER_BYTES].copy_from_slice(&packet[..ipv6::HEADER_BYTES]);
        room[data..][..to - at].copy_from_slice(&packet[at..to]);
        let mut header = Ipv6Packet::new_unchecked(&mut room[..ipv6::HEADER_BYTES]);
        header.set_next_header(ipv6::FRAGMENT);
        header.set_payload_len((FRAGMENT_HEADER_BYTES + to - at) as u16);
        let fragment_header = &mut room[ipv6::HEADER_BYTES..data];
        // The packet may itself be a fragment, with others after it.
        let more = if to < end { 1 } else { word & 1 };
        set_u16(fragment_header, 0, u16::from(next) << 8);
        // The field holds the offset in units of eight bytes, above three other bits. So the offset
        // in bytes can be added directly.
        set_u16(fragment_header, 2, ((word & !7) + (at - from) as u16) | more);
        set_u32(fragment_header, 4, ident.into());
        fragment.bytes[..IP_AT].copy_from_slice(&frame.bytes[..IP_AT]);
        fragment.len = (IP_AT + data + to - at) as u16;
        (fragment.side, fragment.tag) = (frame.side, frame.tag);
        fragments.push(fragment);
    }
    pool.give(frame);
    Ok(fragments)
}

fn write_header(fragment: &mut Frame, length: usize, word: u16) {
    fragment.len = (IP_AT + length) as u16;
    let mut packet = Ipv4Packet::new_unchecked(&mut fragment.as_mut_slice()[IP_AT..]);
    packet.set_total_len(length as u16);
    packet.set_flags_offset(word);
    packet.fill_checksum();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::{PacketBuilder, cutter};
    use nearstate_store::Endpoint;

    #[test]
    fn fragments_equal_those_of_the_reference_code() {
        let a = Endpoint::v4([10, 0, 0, 1], 4000);
        let b = Endpoint::v4([192, 0, 2, 1], 80);
        let payload: Vec<u8> = (0..1900_u32).map(|at| at as u8).collect();
        let whole = PacketBuilder::udp(a, b).payload(&payload).ident(77).build();
        let mut pool = FramePool::new(4);
        let mut fragments_of = |bytes: &[u8], mtu| {
            let mut frame = Frame::new();
            frame.copy_from(bytes).unwrap();
            let fragments = fragment_v4(frame, mtu, &mut pool).unwrap();
            fragments.iter().map(|fragment| fragment.as_slice().to_vec()).collect::<Vec<_>>()
        };
        let fragments = fragments_of(&whole, 1500);
        assert_eq!(fragments, cutter::cut(&whole, 0, &[185]));
        // A fragment is fragmented again for a smaller MTU.
        assert_eq!(fragments_of(&fragments[0], 1280), cutter::cut(&whole, 0, &[157, 185])[..2]);
        assert_eq!(fragments_of(&whole, 1280), cutter::cut(&whole, 0, &[157]));
        let mut frame = Frame::new();
        frame.copy_from(&whole).unwrap();
        assert!(fragment_v4(frame, 1500, &mut FramePool::new(0)).is_err());
    }

    /// RFC 7915 section 4: at most 1232 bytes after the headers, and the identification of the IPv4
    /// packet.
    #[test]
    fn translated_packets_are_fragmented_for_the_minimum_mtu_of_ipv6() {
        let end = |text: &str| Endpoint::new(text.parse().unwrap(), 4000);
        let payload: Vec<u8> = (0..1900_u32).map(|at| at as u8).collect();
        let a = end("2001:db8:64::c000:201");
        let b = end("2001:db8::5");
        let whole = PacketBuilder::udp(a, b).payload(&payload).build();
        let mut pool = FramePool::new(4);
        let mut fragments_of = |bytes: &[u8]| {
            let mut frame = Frame::new();
            frame.copy_from(bytes).unwrap();
            let fragments = fragment_v6(frame, 77, &mut pool).unwrap();
            fragments.iter().map(|fragment| fragment.as_slice().to_vec()).collect::<Vec<_>>()
        };
        assert_eq!(fragments_of(&whole), cutter::cut(&whole, 77, &[154]));
        // A fragment is fragmented again.
        let fragments = cutter::cut(&whole, 77, &[10, 200]);
        assert_eq!(fragments_of(&fragments[1]), cutter::cut(&whole, 77, &[10, 164, 200])[1..3]);
        assert_eq!(fragments_of(&fragments[2]), fragments[2..]);
        let mut frame = Frame::new();
        frame.copy_from(&whole).unwrap();
        assert!(fragment_v6(frame, 77, &mut FramePool::new(0)).is_err());
    }
}
