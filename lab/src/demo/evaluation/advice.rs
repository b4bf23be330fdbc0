//! Explains why a run has tested little: the most common drop reason, and what to try.
//!
//! No advice may lead to a run that passes only because it avoids the state of flows.

use super::lost_directions::{self, addresses};
use crate::demo::packets::script::Script;
use crate::demo::sending::outcome::{Outcome, Outcomes};
use nearstate_nf_node::DropReason;
use nearstate_nf_node::packet::headers::ethernet::network_header;
use nearstate_placement::Side;
use std::collections::BTreeMap;

/// Returns advice if at most half of the packets passed, a direction was lost, or no packet made
/// state. `commits` is the number of committed transactions.
pub(crate) fn advise(script: &Script, outcomes: &Outcomes, commits: u64) -> Option<String> {
    let packets = outcomes.len();
    let all: Vec<u32> = (0..packets as u32).collect();
    let has_left = |number: &&u32| matches!(outcomes.get(**number), Outcome::Left { .. });
    let passed = all.iter().filter(has_left).count();
    if passed == 0 {
        return Some(format!("no packet of {packets} passed: {}", why(script, outcomes, &all)?));
    }
    let lost = lost_directions::find(script, outcomes);
    let losses = match why(script, outcomes, &lost) {
        Some(why) => Some(format!("one direction was lost completely: {why}")),
        None if passed * 2 > packets => None,
        None => why(script, outcomes, &all)
            .map(|why| format!("only {passed} of {packets} passed: {why}")),
    };
    if commits > 0 {
        return losses;
    }
    let untested = "no packet opened a flow, so no state was tested";
    Some(match losses {
        Some(losses) => format!("{untested}, and {losses}"),
        None => format!("{untested}. The chain passes these packets unchanged: {WITH_STATE}"),
    })
}

const WITH_STATE: &str = "a NAT takes only IPv4, and a load balancer only TCP and UDP. A chain \
                          with `firewall` keeps state for all flows";

/// Explains the most common drop reason of these packets. Returns `None` if none was dropped.
fn why(script: &Script, outcomes: &Outcomes, numbers: &[u32]) -> Option<String> {
    let mut dropped = BTreeMap::<DropReason, Vec<u32>>::new();
    for number in numbers {
        if let Outcome::Dropped(reason) = outcomes.get(*number) {
            dropped.entry(reason).or_default().push(*number);
        }
    }
    let (reason, numbers) = dropped.into_iter().max_by_key(|(_, numbers)| numbers.len())?;
    let count = numbers.len();
    let name = reason.name();
    if reason == DropReason::NotIp {
        let (protocol, try_this) = most_common_protocol(script, &numbers);
        return Some(format!("{count} are neither IPv4 nor IPv6 ({protocol}). {try_this}"));
    }
    let is_loopback = |number: &u32| {
        addresses(script.frame(*number)).is_some_and(|pair| pair.iter().any(|it| it.is_loopback()))
    };
    if let Some((what, try_this)) = explain(reason, numbers.iter().all(is_loopback)) {
        return Some(format!("{count} {what} ({name}). {try_this}"));
    }
    let side = if script.side(numbers[0]) == Side::Inside { "inside" } else { "outside" };
    Some(format!(
        "{count} were dropped as {name} ({}). `nearstate trace --pcap FILE --packet N --side \
         {side} --chain LIST` shows the steps of one packet, as the first one of its flow",
        reason.meaning()
    ))
}

/// Describes the packets that are dropped for a common reason, and says what to try.
const fn explain(reason: DropReason, is_loopback: bool) -> Option<(&'static str, &'static str)> {
    Some(match reason {
        DropReason::MartianAddress if is_loopback => (
            "have loopback addresses, such as 127.0.0.1",
            "Capture on a network interface: `tcpdump -i eth0 -w FILE`",
        ),
        DropReason::MartianAddress => (
            "have addresses that routers do not forward, such as those of broadcasts",
            "Capture traffic between two hosts, and keep their addresses or anonymise them within \
             10.0.0.0/8",
        ),
        DropReason::TcpMidstream => (
            "belong to TCP connections that began before the capture",
            "Start the capture before the connections",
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
        DropReason::NoTranslation => (
            "are of protocols that a NAT cannot translate, as AH",
            "To test the NAT, capture TCP or UDP. `--chain firewall` tests only the firewall",
        ),
        _ => return None,
    })
}

/// Names the most common protocol of these packets by EtherType, and says what to try.
fn most_common_protocol(script: &Script, numbers: &[u32]) -> (String, &'static str) {
    const NO_TRAFFIC: &str = "Such frames carry no flows. Capture while hosts exchange IP packets";
    const WRAPPED: &str = "Such frames are not supported. Capture on a link where IP packets have \
                           no such label or header";
    let mut counts = BTreeMap::<u16, usize>::new();
    let types = numbers.iter().filter_map(|number| network_header(script.frame(*number)).ok());
    types.for_each(|(ether_type, _)| *counts.entry(ether_type).or_default() += 1);
    let most = counts.into_iter().max_by_key(|(_, count)| *count);
    let (name, try_this) = match most.map(|(ether_type, _)| ether_type) {
        Some(0x0806) => ("ARP", NO_TRAFFIC),
        Some(0x8863 | 0x8864) => ("PPPoE control frames", NO_TRAFFIC),
        Some(0x888e) => ("802.1X", NO_TRAFFIC),
        Some(0x88cc) => ("LLDP", NO_TRAFFIC),
        Some(0..0x0600) => ("IEEE 802.2, such as spanning tree", NO_TRAFFIC),
        Some(0x8847 | 0x8848) => ("MPLS", WRAPPED),
        Some(0x88e5) => ("MACsec", WRAPPED),
        Some(0x88e7) => ("provider backbone bridging", WRAPPED),
        Some(0x8903) => ("FabricPath", WRAPPED),
        Some(0x8926) => ("VN-Tag", WRAPPED),
        Some(0xffff) | None => return ("of an unknown protocol".to_owned(), WRAPPED),
        Some(ether_type) => return (format!("mostly EtherType 0x{ether_type:04x}"), WRAPPED),
    };
    (format!("mostly {name}"), try_this)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::packets::frames::Frames;
    use crate::demo::packets::script::FlowRoles;
    use nearstate_nf_node::packet::PacketBuilder;
    use nearstate_placement::Side;
    use nearstate_store::Endpoint;

    const HOST: Endpoint = Endpoint::v4([10, 0, 0, 1], 7);
    const SERVER: Endpoint = Endpoint::v4([192, 0, 2, 1], 80);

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
        advise(&script, &outcomes, 1)
    }

    #[test]
    fn the_most_common_drop_reason_is_explained_if_at_most_half_passes() {
        let packet = PacketBuilder::tcp(HOST, SERVER).build();
        let mut arp = [0; 42];
        arp[12..14].copy_from_slice(&[8, 6]);
        let [midstream, state] = [DropReason::TcpMidstream, DropReason::NoState];
        assert_eq!(advice(&[(&packet, None), (&packet, None), (&packet, Some(state))]), None);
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

    #[test]
    fn a_lost_direction_is_named_although_most_packets_pass() {
        let answer = PacketBuilder::udp(SERVER, HOST).build();
        let mut damaged = PacketBuilder::udp(HOST, SERVER).payload(b"question").build();
        damaged[45] ^= 1;
        let mut packets = vec![(&answer[..], None); 30];
        packets.push((&damaged, Some(DropReason::BadChecksum)));
        let told = advice(&packets).unwrap();
        assert!(told.starts_with("one direction was lost completely: 1 have wrong"), "{told}");
    }

    #[test]
    fn only_captures_of_the_loopback_interface_are_sent_to_another_one() {
        for (from, is_loopback) in [([127, 0, 0, 1], true), ([0, 0, 0, 0], false)] {
            let packet = PacketBuilder::udp(Endpoint::v4(from, 68), SERVER).build();
            let told = advice(&[(&packet, Some(DropReason::MartianAddress))]).unwrap();
            assert_eq!(told.contains("on a network interface"), is_loopback, "{told}");
        }
    }
}
