//! Judges a hairpin to a forward by the rules between the zones of its two hosts.
//!
//! The two passes of a hairpin go to the zone `outside` and come from there, so no rule between
//! other zones meets them. The entries do not name the server, and a forward may move to another
//! one. So the rules judge each packet, in both directions.

use crate::nf::Packet;
use crate::nf::decisions::Decisions;
use crate::nf::rules::{Action, RuleSet};
use crate::packet::headers::tcp::flags::RST;
use crate::packet::parsed::Transport;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side, StaticMap};
use nearstate_store::Endpoint;
use std::collections::BTreeSet;

/// Whether a packet is a reset or an error. It opens no flow at a new server, and `nearstate end`
/// needs it to find and end a denied hairpin.
pub(super) fn is_exempt(packet: &Packet<'_>) -> bool {
    match packet.parsed.transport {
        Transport::Tcp { flags } => flags & RST != 0,
        transport => matches!(transport, Transport::IcmpError { .. }),
    }
}

/// The inside endpoints that hosts call at external addresses.
#[derive(Debug)]
pub(crate) struct Servers {
    pub(crate) forwards: StaticMap,
    pub(crate) backends: BTreeSet<Endpoint>,
}

/// Returns why the flow that has opened as `opening` must not pass. Notes a denying rule.
#[inline(never)]
pub(super) fn refusal(
    rules: &RuleSet,
    servers: &Servers,
    opened_from: Side,
    opening: &FlowTuple,
    decisions: &mut Decisions,
) -> Option<DropReason> {
    let direct = servers.direct_call(opened_from, opening)?;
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

impl Servers {
    /// Returns a hairpin as a flow between its two hosts, if the forwards name the other one.
    fn direct_call(&self, opened_from: Side, opening: &FlowTuple) -> Option<FlowTuple> {
        let FlowTuple { protocol, source, destination } = *opening;
        if opened_from == Side::Inside {
            let destination = self.forwards.inside_of(protocol, &destination)?;
            return Some(FlowTuple { destination, ..*opening });
        }
        // The client has a forward too. If that moves, the server's answers open a flow at its new
        // host, and that second pass tells the server only while it has a forward itself.
        let call = FlowTuple { source: self.forwards.inside_of(protocol, &source)?, ..*opening };
        match self.forwards.external_of(protocol, &destination) {
            Some(_) => Some(call),
            None => (!self.backends.contains(&destination)).then(|| call.reversed()),
        }
    }
}
