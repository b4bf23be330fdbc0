//! Lowers the maximum segment size (MSS) of new TCP connections to fit the links on the path.
//!
//! A host learns from ICMP errors that its packets are too long. Behind PPPoE and in tunnels these
//! errors are often lost, and the connection hangs at its first long packet. So routers lower the
//! MSS that a SYN announces (RFC 9293 section 3.7.1).
//!
//! The MSS is never raised, no option is added, and only SYNs are changed.

use crate::packet::checksum::{Sum, update_at};
use crate::packet::headers::ipv4::{self, Ipv4Packet, OFFSET_MASK};
use crate::packet::headers::ipv6;
use crate::packet::headers::tcp::{self, flags};
use crate::packet::integers::{get_u16, set_u16};

const OPTION_END: u8 = 0;
const OPTION_NOP: u8 = 1;
const OPTION_MSS: u8 = 2;
const OPTION_MSS_BYTES: u8 = 4;

/// Lowers the MSS in a SYN to fit packets of `longest` bytes. `packet` begins with its IP header.
/// Returns whether the MSS was higher.
pub fn clamp(packet: &mut [u8], longest: usize) -> bool {
    let Some((at, headers)) = find_syn(packet) else { return false };
    let most = longest.saturating_sub(headers + tcp::HEADER_BYTES).min(u16::MAX.into()) as u16;
    let end = at + usize::from(packet[at + tcp::field::OFFSET] >> 4) * 4;
    let end = end.min(packet.len());
    let mut option = at + tcp::HEADER_BYTES;
    while option < end {
        match packet[option..end] {
            [OPTION_NOP, ..] => option += 1,
            [OPTION_MSS, OPTION_MSS_BYTES, _, _, ..] => {
                return lower(packet, at, option + 2, most);
            }
            [kind, length @ 2..=u8::MAX, ..] if kind != OPTION_END => option += usize::from(length),
            _ => return false,
        }
    }
    false
}

/// Whether [`clamp`] may change a packet. This is quicker than that call.
#[inline(always)]
pub(crate) fn may_be_syn(packet: &[u8]) -> bool {
    const FLAGS_AT: usize = ipv4::HEADER_BYTES + tcp::field::FLAGS;
    match packet.first_chunk::<{ FLAGS_AT + 1 }>() {
        Some(head @ [0x45, ..]) => {
            head[ipv4::field::PROTOCOL] == tcp::PROTOCOL && head[FLAGS_AT] & flags::SYN != 0
        }
        other => other.is_some(),
    }
}

/// Returns the offset of a SYN's TCP header, and the length of an IP header without options.
fn find_syn(packet: &[u8]) -> Option<(usize, usize)> {
    let (at, headers) = if packet.first()? >> 4 == 4 {
        let header = Ipv4Packet::new_unchecked(packet.first_chunk::<{ ipv4::HEADER_BYTES }>()?);
        let is_first = header.flags_offset() & OFFSET_MASK == 0;
        let is_tcp = header.protocol() == tcp::PROTOCOL && is_first;
        (is_tcp.then(|| header.header_len())?, ipv4::HEADER_BYTES)
    } else {
        let upper = ipv6::skip_extensions(packet).ok()?;
        ((upper.protocol == tcp::PROTOCOL).then_some(upper.at)?, ipv6::HEADER_BYTES)
    };
    let segment = packet.get(at..)?.first_chunk::<{ tcp::HEADER_BYTES }>()?;
    (segment[tcp::field::FLAGS] & flags::SYN != 0).then_some((at, headers))
}

fn lower(packet: &mut [u8], segment: usize, value: usize, most: u16) -> bool {
    let old = get_u16(packet, value);
    if old <= most {
        return false;
    }
    set_u16(packet, value, most);
    // At an odd offset, the two bytes of the value belong to different words of the sum.
    let difference = if (value - segment).is_multiple_of(2) {
        Sum::ZERO.change_word(old, most)
    } else {
        Sum::ZERO.change_word(old.swap_bytes(), most.swap_bytes())
    };
    update_at(packet, segment + tcp::field::CHECKSUM, difference);
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::headers::ethernet::HEADER_BYTES as IP_AT;
    use crate::packet::{PacketBuilder, Verify, parse_with};
    use nearstate_store::Endpoint;

    fn ends() -> [(Endpoint, Endpoint, u16); 2] {
        let six = |text: &str| Endpoint::new(text.parse().unwrap(), 80);
        [
            (Endpoint::v4([10, 0, 0, 7], 4000), Endpoint::v4([192, 0, 2, 1], 80), 1360),
            (six("2001:db8::7"), six("2001:db8::9"), 1340),
        ]
    }

    #[test]
    fn the_segment_size_in_a_syn_is_lowered_to_fit_the_links() {
        for (from, to, most) in ends() {
            for before in [&[][..], &[1], &[1, 1, 1], &[4, 2], &[8, 10, 1, 2, 3, 4, 5, 6, 7, 8]] {
                for (size, expected) in [(1460_u16, most), (most, most), (536, 536)] {
                    let [high, low] = size.to_be_bytes();
                    let mut options = [before, &[2, 4, high, low]].concat();
                    options.resize(options.len().next_multiple_of(4), 0);
                    let packet = PacketBuilder::tcp(from, to).flags(flags::SYN);
                    let mut frame = packet.tcp_options(&options).build();
                    assert_eq!(clamp(&mut frame[IP_AT..], 1400), size > expected);
                    let parsed = parse_with(&frame, Verify::All).expect("its checksum is correct");
                    let at =
                        usize::from(parsed.transport_at) + tcp::HEADER_BYTES + before.len() + 2;
                    assert_eq!(get_u16(&frame, at), expected, "{before:?} {size}");
                }
            }
        }
    }

    #[test]
    fn packets_without_a_segment_size_are_unchanged() {
        for (from, to, _) in ends() {
            let tcp = |flag| PacketBuilder::tcp(from, to).flags(flag);
            for packet in [
                tcp(flags::ACK).tcp_options(&[2, 4, 0xff, 0xff]),
                tcp(flags::SYN),
                tcp(flags::SYN).tcp_options(&[0, 2, 4, 0xff]),
                tcp(flags::SYN).tcp_options(&[1, 1, 2, 4]),
                tcp(flags::SYN).tcp_options(&[3, 0, 0, 0]),
                PacketBuilder::udp(from, to).payload(&[2; 40]),
            ] {
                let frame = packet.build();
                let mut clamped = frame.clone();
                assert!(!clamp(&mut clamped[IP_AT..], 1400));
                assert_eq!(clamped, frame);
            }
            let frame = tcp(flags::SYN).tcp_options(&[2, 4, 0xff, 0xff]).build();
            for length in IP_AT..frame.len() {
                clamp(&mut frame[IP_AT..length].to_vec(), 1400);
            }
        }
    }
}
