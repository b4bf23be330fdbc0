//! Multicast Listener Discovery (RFC 3810), as far as a listener needs it: a node reports which
//! IPv6 multicast groups it listens to.
//!
//! Every message has a router alert option (RFC 2711), so it does not stand directly behind the
//! IPv6 header.

use crate::packet::checksum::pseudo_header;
use crate::packet::headers::ipv6::{self, HEADER_BYTES, Ipv6Packet};
use core::net::Ipv6Addr;

// The name of earlier releases.
#[doc(hidden)]
pub use self::ReportReason as Occasion;

/// Maximum number of groups in a report, which must fit into the minimum MTU of IPv6.
pub const GROUPS_MAX: usize = 56;

/// Type of a query.
const QUERY: u8 = 130;
/// Type of a report.
const REPORT: u8 = 143;
/// Destination of reports: all routers that send queries (section 5.2.14).
const REPORTS_TO: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x16);
/// The next header, the router alert for this protocol, and two bytes of padding.
const OPTIONS: [u8; 8] = [ipv6::PROTOCOL_ICMPV6, 0, 5, 2, 0, 0, 1, 0];
/// Type of the hop-by-hop options header (RFC 8200 section 4.3).
const HOP_BY_HOP: u8 = 0;
/// Bytes of a report before its groups, and of each group.
const REPORT_BYTES: usize = 8;
const GROUP_BYTES: usize = 20;

const _: () = assert!(
    HEADER_BYTES + OPTIONS.len() + REPORT_BYTES + GROUPS_MAX * GROUP_BYTES <= 1280,
    "the shortest link of IPv6"
);

/// Why a node sends a report. The numbers are the record types of section 5.2.12.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ReportReason {
    /// It answers a query.
    Asked = 2,
    /// It has started to listen.
    Begins = 4,
}

/// Returns whether an IPv6 packet is a query. The checksum is not verified, because a wrong query
/// costs only a report.
#[must_use]
pub fn is_query(packet: &[u8]) -> bool {
    let Ok(packet) = Ipv6Packet::new_checked(packet) else { return false };
    let is_near = packet.next_header() == HOP_BY_HOP && packet.hop_limit() == 1;
    is_near && matches!(packet.payload(), [ipv6::PROTOCOL_ICMPV6, 0, _, _, _, _, _, _, QUERY, ..])
}

/// Writes an IPv6 packet that reports up to [`GROUPS_MAX`] groups. Returns its length.
///
/// # Panics
/// If `bytes` is too short.
pub fn write_report(
    bytes: &mut [u8],
    from: Ipv6Addr,
    groups: &[Ipv6Addr],
    reason: ReportReason,
) -> usize {
    let groups = &groups[..groups.len().min(GROUPS_MAX)];
    let payload = OPTIONS.len() + REPORT_BYTES + groups.len() * GROUP_BYTES;
    let bytes = &mut bytes[..HEADER_BYTES + payload];
    bytes.fill(0);
    let mut packet = Ipv6Packet::new_unchecked(&mut *bytes);
    packet.set_version();
    packet.set_payload_len(payload as u16);
    packet.set_next_header(HOP_BY_HOP);
    packet.set_hop_limit(1);
    packet.set_source(from);
    packet.set_destination(REPORTS_TO);
    let (options, message) = bytes[HEADER_BYTES..].split_at_mut(OPTIONS.len());
    options.copy_from_slice(&OPTIONS);
    message[0] = REPORT;
    message[6..REPORT_BYTES].copy_from_slice(&(groups.len() as u16).to_be_bytes());
    let (places, _) = message[REPORT_BYTES..].as_chunks_mut::<GROUP_BYTES>();
    for (place, group) in places.iter_mut().zip(groups) {
        place[0] = reason as u8;
        place[4..].copy_from_slice(&group.octets());
    }
    let from = from.octets();
    let to = REPORTS_TO.octets();
    let sum = pseudo_header(&from, &to, ipv6::PROTOCOL_ICMPV6, message.len()).bytes(message);
    message[2..4].copy_from_slice(&sum.checksum().to_be_bytes());
    HEADER_BYTES + payload
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 7);

    #[test]
    fn a_report_lists_its_groups_and_has_a_valid_checksum() {
        let groups = [1, 2].map(|last| Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, last));
        let mut bytes = [0xaa; 200];
        let length = write_report(&mut bytes, FROM, &groups, ReportReason::Begins);
        assert_eq!(length, 40 + 8 + 8 + 2 * 20);
        let packet = Ipv6Packet::new_checked(&bytes[..length]).unwrap();
        assert_eq!((packet.total_len(), packet.hop_limit()), (length, 1));
        let message = &packet.payload()[8..];
        assert_eq!(message[0], 143);
        assert_eq!(message[4..12], [0, 0, 0, 2, 4, 0, 0, 0]);
        assert_eq!(
            (&message[12..28], &message[32..]),
            (&groups[0].octets()[..], &groups[1].octets()[..])
        );
        let from = packet.source().octets();
        let to = packet.destination().octets();
        assert!(pseudo_header(&from, &to, 58, message.len()).bytes(message).is_valid());
        let many = [groups[0]; GROUPS_MAX + 1];
        assert!(write_report(&mut [0; 1280], FROM, &many, ReportReason::Asked) <= 1280);
    }

    #[test]
    fn a_query_has_hop_by_hop_options_and_hop_limit_1() {
        let mut bytes = [0; 100];
        let length = write_report(&mut bytes, FROM, &[], ReportReason::Asked);
        assert!(!is_query(&bytes[..length]), "a report is not a query");
        bytes[48] = 130;
        assert!(is_query(&bytes[..length]));
        assert!(!is_query(&bytes[..48]) && !is_query(&[]));
        for (at, value) in [(7, 2), (6, 58), (40, 17), (41, 1)] {
            let mut other = bytes;
            other[at] = value;
            assert!(!is_query(&other[..length]), "byte {at}");
        }
    }
}
