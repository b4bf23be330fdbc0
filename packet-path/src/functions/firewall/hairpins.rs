//! Judges a hairpin to a forward by the rules between the zones of its two hosts.
//!
//! The two passes of a hairpin go to the zone `outside` and come from there, so no rule between
//! other zones meets them. The entries do not name the server, and a forward may move to another
//! one. So the rules judge each packet, in both directions.

use super::Flow;
use crate::nf::Packet;
use crate::nf::decisions::Decisions;
use crate::nf::rules::{Action, RuleSet};
use crate::packet::headers::tcp::flags::RST;
use crate::packet::parsed::Transport;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side, StaticMap};
use nearstate_store::Entry;

/// Whether a packet is a reset or an error. It opens no flow at a new server, and `nearstate end`
/// needs it to find and end a denied hairpin.
fn is_exempt(packet: &Packet<'_>) -> bool {
    match packet.parsed.transport {
        Transport::Tcp { flags } => flags & RST != 0,
        transport => matches!(transport, Transport::IcmpError { .. }),
    }
}

/// Does [`refusal`] for a packet of an open flow.
#[cold]
#[inline(never)]
pub(super) fn refusal_of_known(
    rules: &RuleSet,
    forwards: &StaticMap,
    packet: &Packet<'_>,
    entry: &Entry,
    decisions: &mut Decisions,
) -> Option<DropReason> {
    let flow = Flow::decode(&entry.value).filter(|_| !is_exempt(packet))?;
    let tuple = *packet.tuple();
    let opening = if flow.is_from_initiator(packet) { tuple } else { tuple.reversed() };
    refusal(rules, forwards, flow.opened_from, &opening, decisions)
}

/// Returns why the flow that has opened as `opening` must not pass. Notes a denying rule.
#[inline(never)]
pub(super) fn refusal(
    rules: &RuleSet,
    forwards: &StaticMap,
    opened_from: Side,
    opening: &FlowTuple,
    decisions: &mut Decisions,
) -> Option<DropReason> {
    // The port that stands for an inside client of a service may also be that of a forward.
    if decisions.balancing.is_some() {
        return None;
    }
    let direct = direct_call(forwards, opened_from, opening)?;
    let zones = rules.zones()?;
    let [from, to] = [direct.source.address, direct.destination.address];
    if zones.of(&from) == zones.of(&to) {
        return None;
    }
    let side = zones.lateral_side(&from, &to).unwrap_or(zones.get(zones.of(&from)).side);
    // Nothing reads the domain of the direct call, so a rule with domains cannot allow it.
    let found = rules.first_match(side, &direct).filter(|it| {
        it.action == Action::Deny || rules.all()[it.number.position()].domains.is_none()
    });
    let reason = super::judge(rules, found, side, &direct, || false)?;
    decisions.rule = found.map(|it| it.number);
    Some(reason)
}

/// Returns a hairpin as a flow between its two hosts, if the forwards name the other one.
fn direct_call(forwards: &StaticMap, opened_from: Side, opening: &FlowTuple) -> Option<FlowTuple> {
    let FlowTuple { protocol, source, destination } = *opening;
    if opened_from == Side::Inside {
        let destination = forwards.inside_of(protocol, &destination)?;
        return Some(FlowTuple { destination, ..*opening });
    }
    // The client has a forward too. If that moves, the server's answers open a flow at its new
    // host, and that second pass tells the server only while it has a forward itself.
    let call = FlowTuple { source: forwards.inside_of(protocol, &source)?, ..*opening };
    Some(if forwards.external_of(protocol, &destination).is_some() {
        call
    } else {
        call.reversed()
    })
}
