//! Lets one endpoint of a client reach a backend through several services at once.
//!
//! The balancer and the firewall know a flow by client and backend. So they see the second flow
//! with another port of its client, an *alias*, and source NAT hides that from the backend. An
//! alias has two entries like those of a source. The source's entries have the epoch [`OF_ALIAS`],
//! so other flows read nothing more.
//!
//! **Invariant:** At a service, a port stands for one flow of its host: its own, or one with that
//! alias. Test: `one_port_of_a_client_reaches_a_backend_through_two_services`.

use super::entries::partner;
use super::ports;
use crate::extension::{Call, Halt};
use crate::functions::balancer::hairpin::PORT_MIN;
use crate::functions::balancer::load_balancer::entries::ClientFlow;
use crate::functions::balancer::load_balancer::{Choice, Phase, segment};
use crate::nf::state_key::{self, ALIAS_OF_CLIENT};
use crate::nf::timeouts::Timeouts;
use crate::packet::headers::tcp::Segment;
use crate::packet::parsed::Transport;
use crate::verdict::DropReason;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Condition, Endpoint, Entry, Key, Write};

/// The level from which flows get aliases.
pub(super) const LEVEL: u32 = 3;
/// The epoch in the entries of a source that stands for an alias.
pub(super) const OF_ALIAS: u64 = 1;

/// Returns the key of a flow's alias.
pub(super) const fn key(flow: ClientFlow) -> Key {
    Key::new(ALIAS_OF_CLIENT, flow.protocol, flow.tenant, (flow.client, flow.service))
}

/// Returns the key of the client that holds the port of this flow as its alias.
pub(super) fn holder_key(flow: ClientFlow) -> Key {
    partner(&key(flow), flow.client)
}

/// Whether a packet may begin a flow that needs an alias.
pub(super) fn may_open(call: &Call<'_>) -> bool {
    let is_udp = call.packet().parsed.transport == Transport::Udp;
    !call.is_hairpin() && (is_udp || segment(call.packet()) == Some(Segment::Syn))
}

/// Returns the entry of a flow's alias. A new flow first gets one if its port is another's alias.
pub(super) fn find(
    call: &mut Call<'_>,
    flow: ClientFlow,
    timeouts: &Timeouts,
) -> Result<Option<Entry>, Halt> {
    let ClientFlow { tenant, protocol, client, .. } = flow;
    if let Some(choice) = call.peek(call.slot(), &flow.key())? {
        let backend = Choice::decode(&choice.value).to;
        let source = state_key::source_of_client(tenant, protocol, client, backend);
        let source = call.peek(call.slot(), &source)?;
        if source.is_some_and(|it| Choice::decode(&it.value).epoch != OF_ALIAS) {
            return Ok(None);
        }
    }
    let alias = call.read(call.slot(), &key(flow))?;
    if alias.is_some() || call.peek(call.slot(), &holder_key(flow))?.is_none() {
        return Ok(alias);
    }
    Err(if may_open(call) { take(call, flow, None, timeouts) } else { DropReason::NoState.into() })
}

/// Requests an alias for a flow that the balancer has refused with its present port.
pub(super) fn replace(
    call: &mut Call<'_>,
    flow: ClientFlow,
    old: Option<&Entry>,
    timeouts: &Timeouts,
) -> Result<Halt, Halt> {
    // The entries of an earlier flow with the client's own port would hide the alias.
    if old.is_none()
        && let Some(choice) = call.peek(call.slot(), &flow.key())?
    {
        let reply = flow.reply_key(Choice::decode(&choice.value).to);
        return Ok(call.commit(call.slot(), |changes| {
            changes.conditions.push(Condition::Version(flow.key(), choice.version));
            changes.writes.extend([flow.key(), reply].map(Write::Delete));
        }));
    }
    Ok(take(call, flow, old, timeouts))
}

/// If the drawn port is in use, the transaction fails, and the next pass draws another.
fn take(call: &mut Call<'_>, flow: ClientFlow, old: Option<&Entry>, timeouts: &Timeouts) -> Halt {
    let Some(alias) = draw(call, flow) else { return DropReason::PortsExhausted.into() };
    let own = key(flow);
    let aliased = ClientFlow { client: alias, ..flow };
    let holder = holder_key(aliased);
    let (of_client, of_backend) = Phase::at_first(segment(call.packet()));
    call.commit(call.slot(), |changes| {
        let unchanged = old.map(|old| Condition::Version(own, old.version));
        changes.conditions.push(unchanged.unwrap_or(Condition::Absent(own)));
        changes.conditions.extend([holder, key(aliased), aliased.key()].map(Condition::Absent));
        let before = old.map(|old| partner(&own, Choice::decode(&old.value).to));
        changes.writes.extend(before.map(Write::Delete));
        for (key, to, phase) in [(own, alias, of_client), (holder, flow.client, of_backend)] {
            changes.writes.push(Choice { to, phase, epoch: 0 }.put(key, timeouts));
        }
    })
}

/// Returns another port of the client that belongs to the same slot.
#[cold]
fn draw(call: &mut Call<'_>, flow: ClientFlow) -> Option<Endpoint> {
    let ClientFlow { tenant, protocol, client, service: destination } = flow;
    let first = ports::roll(call, &flow.to_bytes()) as u16;
    let all = (0..=u16::MAX).map(|step| first.wrapping_add(step));
    let others = all.filter(|port| *port >= PORT_MIN && *port != client.port);
    others.map(|port| Endpoint { port, ..client }).find(|&source| {
        let tuple = FlowTuple { protocol, source, destination };
        call.steering().slot(tenant, Side::Outside, &tuple) == call.slot()
    })
}
