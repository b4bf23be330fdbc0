//! Explains why few packets of a capture passed: the most common drop reason, and what to try.

use crate::demo::packets::script::Script;
use crate::demo::sending::outcome::{Outcome, Outcomes};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::headers::ethernet::network_header;
use std::collections::BTreeMap;

/// Advice is given if less than one in this many packets passed.
const SHARE_THAT_PASSES: u64 = 2;

/// Returns advice if less than half of the packets passed.
pub(crate) fn advise(script: &Script, outcomes: &Outcomes) -> Option<String> {
    let mut passed = 0;
    let mut dropped = BTreeMap::<DropReason, Vec<u32>>::new();
    for number in 0..outcomes.len() as u32 {
        match outcomes.get(number) {
            Outcome::Pending => {}
            Outcome::Left { .. } => passed += 1,
            Outcome::Dropped(reason) => dropped.entry(reason).or_default().push(number),
        }
    }
    let packets = outcomes.len() as u64;
    if passed * SHARE_THAT_PASSES >= packets {
        return None;
    }
    let (reason, numbers) = dropped.iter().max_by_key(|(_, numbers)| numbers.len())?;
    let how_many = if passed == 0 { "no packet".to_owned() } else { format!("only {passed}") };
    let count = numbers.len();
    let name = reason.name();
    let told = match explain(*reason) {
        Some((what, _)) if *reason == DropReason::NotIp => {
            format!("{count} {what} ({})", most_common_protocol(script, numbers))
        }
        Some((what, _)) => format!("{count} {what} ({name})"),
        None => format!("{count} were dropped as {name} ({})", reason.meaning()),
    };
    let try_this = explain(*reason).map_or(TRACE, |(_, try_this)| try_this);
    Some(format!("{how_many} of {packets} passed: {told}. {try_this}"))
}

const TRACE: &str =
    "`nearstate trace --pcap FILE --packet N --side inside` shows every step of a single packet";
const ANOTHER_INTERFACE: &str = "Capture on a network interface: `tcpdump -i eth0 -w FILE`";

/// Describes the packets that are dropped for a common reason, and says what to try.
const fn explain(reason: DropReason) -> Option<(&'static str, &'static str)> {
    Some(match reason {
        DropReason::NotIp => ("are neither IPv4 nor IPv6", ANOTHER_INTERFACE),
        DropReason::MartianAddress => {
            ("have addresses that never appear on a network, such as 127.0.0.1", ANOTHER_INTERFACE)
        }
        DropReason::TcpMidstream => (
            "belong to TCP connections that began before the capture",
            "Start the capture before the connections, or try `--chain nat`",
        ),
        DropReason::CutShort => (
            "were saved without their complete headers",
            "Capture whole packets: `tcpdump -s 0 -w FILE`",
        ),
        DropReason::BadChecksum | DropReason::BadIpChecksum => (
            "have wrong checksums",
            "Capture them at another host, or after `ethtool -K eth0 tx off rx off`",
        ),
        DropReason::FrameTooLong => {
            ("are too long for a link", "Capture after `ethtool -K eth0 tso off gso off gro off`")
        }
        DropReason::NoTranslation => {
            ("are of protocols that a NAT cannot translate, as AH", "Try `--chain firewall`")
        }
        _ => return None,
    })
}

/// The most common protocol of these packets, by EtherType.
fn most_common_protocol(script: &Script, numbers: &[u32]) -> String {
    let mut counts = BTreeMap::<u16, usize>::new();
    let types = numbers.iter().filter_map(|number| network_header(script.frame(*number)).ok());
    types.for_each(|(ether_type, _)| *counts.entry(ether_type).or_default() += 1);
    let most = counts.into_iter().max_by_key(|(_, count)| *count);
    match most.map(|(ether_type, _)| ether_type) {
        Some(0x0806) => "mostly ARP".to_owned(),
        Some(0x8847) => "mostly MPLS".to_owned(),
        Some(0x8863 | 0x8864) => "mostly PPPoE".to_owned(),
        Some(0x88cc) => "mostly LLDP".to_owned(),
        Some(0..0x0600) => "mostly IEEE 802.2, such as spanning tree".to_owned(),
        Some(0xffff) | None => "of an unknown protocol".to_owned(),
        Some(ether_type) => format!("mostly EtherType 0x{ether_type:04x}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::packets::frames::Frames;
    use crate::demo::packets::script::FlowRoles;
    use nearstate_nf_node::packet::PacketBuilder;
    use nearstate_placement::Side;
    use nearstate_store::Endpoint;

    fn advice(packets: &[(&[u8], Option<DropReason>)]) -> Option<String> {
        let mut frames = Frames::default();
        packets.iter().for_each(|(frame, _)| frames.push(frame, frame.len() as u32, 0));
        let script = Script::new(frames, &FlowRoles::inside_initiators());
        let mut outcomes = Outcomes::new(packets.len());
        for (number, (frame, reason)) in (0..).zip(packets) {
            match reason {
                Some(reason) => outcomes.dropped(number, *reason),
                None => outcomes.left(number, Side::Outside, frame),
            }
        }
        advise(&script, &outcomes)
    }

    #[test]
    fn the_most_common_drop_reason_is_explained_if_less_than_half_passes() {
        let host = Endpoint::v4([10, 0, 0, 1], 7);
        let server = Endpoint::v4([192, 0, 2, 1], 80);
        let packet = PacketBuilder::tcp(host, server).build();
        let mut arp = [0; 42];
        arp[12..14].copy_from_slice(&[8, 6]);
        let [midstream, state] = [DropReason::TcpMidstream, DropReason::NoState];
        assert_eq!(advice(&[(&packet, None), (&packet, Some(state))]), None);
        let none = advice(&[(&arp[..], Some(DropReason::NotIp)); 3]).unwrap();
        assert!(
            none.starts_with("no packet of 3 passed: 3 are neither IPv4 nor IPv6 (mostly ARP)")
        );
        let few = [
            (&packet[..], None),
            (&packet, Some(midstream)),
            (&packet, Some(midstream)),
            (&arp, Some(state)),
        ];
        let few = advice(&few).unwrap();
        assert!(few.starts_with("only 1 of 4 passed: 2 belong to TCP connections"), "{few}");
        let other = advice(&[(&packet, Some(state))]).unwrap();
        assert!(other.contains("no-state") && other.contains("nearstate trace"), "{other}");
    }
}
