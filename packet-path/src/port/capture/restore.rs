//! Restores packets as they were on the wire.
//!
//! A host that captures its own packets sees them before its network card completes them: checksums
//! are only partly computed, and lengths may be missing. A capture may also hold only the beginning
//! of each packet. All other errors in packets stay as they are.

use crate::packet::headers::ethernet::{self, TYPE_IPV4, TYPE_IPV6};
use crate::packet::headers::ipv4::{self, Ipv4Packet};
use crate::packet::headers::ipv6::{self, Ipv6Packet};
use crate::packet::integers::get_u16;
use crate::packet::offload::Transport;

/// What was restored in a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Restoration {
    /// Lengths or checksums were completed that the host had left to the network card.
    pub(super) is_completed: bool,
    /// Zeros replace payload that the capture left out.
    pub(super) is_filled: bool,
}

/// Restores a packet that had `wire_bytes` on the wire. Fills missing payload only if `fills` is
/// set.
pub(super) fn restore(frame: &mut Vec<u8>, wire_bytes: usize, fills: bool) -> Restoration {
    let Ok((ether_type, ip)) = ethernet::network_header(frame) else {
        return Restoration::default();
    };
    let packet_bytes = wire_bytes.saturating_sub(ip);
    let is_completed = match ether_type {
        TYPE_IPV4 => complete_ipv4_header(&mut frame[ip..], packet_bytes),
        TYPE_IPV6 => complete_ipv6_length(&mut frame[ip..], packet_bytes),
        _ => return Restoration::default(),
    };
    if frame.len() < wire_bytes {
        return Restoration { is_completed, is_filled: fills && fill_payload(frame, wire_bytes) };
    }
    let is_completed = is_completed | complete_checksums(frame);
    Restoration { is_completed, is_filled: false }
}

/// Writes a missing length, and the header's checksum if it is missing or the length was.
fn complete_ipv4_header(packet: &mut [u8], packet_bytes: usize) -> bool {
    let header_bytes = packet.first().map_or(0, |first| usize::from(first & 15) * 4);
    if packet.len() < header_bytes.max(ipv4::HEADER_BYTES) || packet[0] >> 4 != 4 {
        return false;
    }
    let mut header = Ipv4Packet::new_unchecked(packet);
    let has_length = header.total_len() != 0;
    if let (false, Ok(length)) = (has_length, u16::try_from(packet_bytes)) {
        header.set_total_len(length);
    }
    let is_missing = !has_length || (header.checksum() == 0 && !header.verify_checksum());
    if is_missing {
        header.fill_checksum();
    }
    is_missing
}

/// Writes a missing length.
fn complete_ipv6_length(packet: &mut [u8], packet_bytes: usize) -> bool {
    if packet.len() < ipv6::HEADER_BYTES {
        return false;
    }
    let mut header = Ipv6Packet::new_unchecked(packet);
    // A length of 0 is correct for an empty packet, and for a jumbogram, which has its length in an
    // option.
    let may_be_missing = header.version() == 6 && matches!(header.next_header(), 6 | 17);
    let length = u16::try_from(packet_bytes.saturating_sub(ipv6::HEADER_BYTES)).unwrap_or(0);
    let is_missing = may_be_missing && header.payload_len() == 0 && length > 0;
    if is_missing {
        header.set_payload_len(length);
    }
    is_missing
}

/// Completes the checksum of a packet, or of the packet inside if it is a tunnel.
fn complete_checksums(frame: &mut [u8]) -> bool {
    let Some(transport) = Transport::find(frame) else { return false };
    complete_checksum(frame, &transport)
        || transport.inside(frame).is_some_and(|inner| complete_checksum(frame, &inner))
}

/// Completes a checksum that holds only the sum of the pseudo header. Some systems leave out the
/// packet's length there, for cards that split long frames.
fn complete_checksum(frame: &mut [u8], transport: &Transport) -> bool {
    let checksum_at = transport.checksum_at().filter(|at| at + 2 <= transport.end);
    let Some(at) = checksum_at else { return false };
    let found = get_u16(frame, at);
    let begun =
        [transport.end - transport.at, 0].map(|length| transport.pseudo_sum(frame, length).fold());
    if !begun.contains(&found) {
        return false;
    }
    transport.write_checksum(frame);
    get_u16(frame, at) != found
}

/// Fills missing payload with zeros, and computes the checksum for them. Returns `false` if the
/// capture does not hold all headers.
fn fill_payload(frame: &mut Vec<u8>, length: usize) -> bool {
    let kept = frame.len();
    frame.resize(length, 0);
    let transport = Transport::find(frame);
    let is_enough = |transport: &Transport| {
        transport.headers_end(frame).is_some_and(|headers_end| headers_end <= kept)
    };
    let Some(transport) = transport.filter(is_enough) else {
        frame.truncate(kept);
        return false;
    };
    transport.write_checksum(frame);
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DropReason;
    use crate::packet::integers::set_u16;
    use crate::packet::{PacketBuilder, parse};
    use nearstate_store::Endpoint;

    const FOUR: (Endpoint, Endpoint) =
        (Endpoint::v4([10, 0, 0, 1], 4000), Endpoint::v4([192, 0, 2, 1], 80));

    fn both_versions() -> [(Endpoint, Endpoint); 2] {
        let six = |text: &str, port| Endpoint::new(text.parse().unwrap(), port);
        [FOUR, (six("2001:db8::1", 4000), six("2001:db8::2", 80))]
    }

    const COMPLETED: Restoration = Restoration { is_completed: true, is_filled: false };

    #[test]
    fn checksums_left_to_the_network_card_are_completed() {
        for (a, b) in both_versions() {
            for whole in [
                PacketBuilder::tcp(a, b).payload(b"odd").vlan(7).build(),
                PacketBuilder::udp(a, b).payload(b"even").build(),
            ] {
                let transport = Transport::find(&whole).unwrap();
                let at = transport.checksum_at().unwrap();
                for length in [transport.end - transport.at, 0] {
                    let mut frame = whole.clone();
                    let begun = transport.pseudo_sum(&whole, length).fold();
                    set_u16(&mut frame, at, begun);
                    assert_eq!(parse(&frame), Err(DropReason::BadChecksum));
                    assert_eq!(restore(&mut frame, whole.len(), false), COMPLETED);
                    assert_eq!(frame, whole);
                    set_u16(&mut frame, at, begun ^ 1);
                    restore(&mut frame, whole.len(), false);
                    assert_eq!(
                        parse(&frame),
                        Err(DropReason::BadChecksum),
                        "a wrong checksum stays"
                    );
                }
                let mut right = whole.clone();
                assert_eq!(restore(&mut right, whole.len(), false), Restoration::default());
                assert_eq!(right, whole);
            }
        }
    }

    #[test]
    fn missing_ip_lengths_and_checksums_are_written_and_wrong_ones_stay() {
        let (a, b) = FOUR;
        let whole = PacketBuilder::tcp(a, b).payload(b"x").build();
        let set = |fields: &[(usize, u16)]| {
            let mut frame = whole.clone();
            fields.iter().for_each(|(at, value)| set_u16(&mut frame, 14 + at, *value));
            frame
        };
        for offloaded in [set(&[(10, 0)]), set(&[(2, 0), (10, 0)]), set(&[(2, 0)])] {
            let mut frame = offloaded;
            assert_eq!(restore(&mut frame, whole.len(), false), COMPLETED);
            assert_eq!(frame, whole);
        }
        let mut wrong = set(&[(10, 7)]);
        assert_eq!(restore(&mut wrong, whole.len(), false), Restoration::default());
        assert_eq!(parse(&wrong), Err(DropReason::BadIpChecksum));
        let (a, b) = both_versions()[1];
        let whole = PacketBuilder::tcp(a, b).payload(b"x").build();
        let mut frame = whole.clone();
        set_u16(&mut frame, 14 + 4, 0);
        assert_eq!(restore(&mut frame, whole.len(), false), COMPLETED);
        assert_eq!(frame, whole);
    }

    #[test]
    fn missing_payload_is_filled_if_all_headers_are_there() {
        for (a, b) in both_versions() {
            let lost = PacketBuilder::udp(b, a).payload(&[1; 99]).build();
            for (whole, headers) in [
                (PacketBuilder::tcp(a, b).payload(&[1; 300]).build(), 20),
                (PacketBuilder::udp(a, b).payload(&[1; 300]).build(), 8),
                (PacketBuilder::echo_request(a, b).payload(&[1; 300]).build(), 8),
                (PacketBuilder::icmp_error(b, (1, 4), &lost).build(), 0),
            ] {
                let transport = Transport::find(&whole).unwrap();
                let enough = transport.headers_end(&whole).unwrap();
                assert!(headers == 0 || enough == transport.at + headers);
                let known = parse(&whole).map(|parsed| parsed.tuple);
                for kept in 0..whole.len() {
                    let mut frame = whole[..kept].to_vec();
                    let done = restore(&mut frame, whole.len(), true);
                    assert_eq!(done.is_filled, kept >= enough, "{kept} bytes of {enough}");
                    if done.is_filled {
                        assert_eq!(frame.len(), whole.len());
                        assert_eq!(parse(&frame).map(|parsed| parsed.tuple), known);
                    } else {
                        assert_eq!(frame, whole[..kept]);
                    }
                    let mut as_kept = whole[..kept].to_vec();
                    restore(&mut as_kept, whole.len(), false);
                    assert_eq!(as_kept, whole[..kept]);
                }
            }
        }
    }
}
