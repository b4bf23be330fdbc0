//! Judges ICMP messages of allowed flows by the rules that name their types.

use crate::nf::Packet;
use crate::nf::decisions::Decisions;
use crate::nf::rules::{Action, IcmpAnswer, Point, RuleSet};
use crate::packet::headers::{icmp, icmpv6};
use crate::packet::parsed::{IpVersion, Transport};
use crate::verdict::{DropReason, Verdict};

/// The code by which IPv4 says that a packet is too big (RFC 1191).
const FRAGMENTATION_NEEDED: u8 = 4;

/// Decides on an echo reply or an error. It passes unless a rule denies it.
#[inline(never)]
pub(super) fn judge(rules: &RuleSet, packet: &Packet<'_>, decisions: &mut Decisions) -> Verdict {
    let point = Point::of_flow(packet.side, packet.tuple());
    let found = icmp_answer(packet).and_then(|answer| rules.match_of(&point.answering(answer)));
    decisions.rule = found.map(|found| found.number);
    match found.map(|found| found.action) {
        Some(Action::Deny) => Verdict::Drop(DropReason::RuleDenied),
        Some(Action::Allow) | None => Verdict::Forward,
    }
}

fn icmp_answer(packet: &Packet<'_>) -> Option<IcmpAnswer> {
    use IpVersion::{V4, V6};
    match packet.parsed.transport {
        Transport::Echo { request: false } => return Some(IcmpAnswer::EchoReply),
        Transport::IcmpError { .. } => {}
        _ => return None,
    }
    let [kind, code] = *packet.frame.get(packet.parsed.transport_at.into()..)?.first_chunk()?;
    Some(match (packet.parsed.version, kind) {
        (V4, icmp::UNREACHABLE) if code == FRAGMENTATION_NEEDED => IcmpAnswer::TooBig,
        (V6, icmpv6::TOO_BIG) => IcmpAnswer::TooBig,
        (V4, icmp::UNREACHABLE) | (V6, icmpv6::UNREACHABLE) => IcmpAnswer::Unreachable,
        (V4, icmp::TIME_EXCEEDED) | (V6, icmpv6::TIME_EXCEEDED) => IcmpAnswer::TimeExceeded,
        _ => IcmpAnswer::ParameterProblem,
    })
}
