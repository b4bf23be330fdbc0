//! Shows operators the line of a flow, and which check would stop its next packet. Changes nothing.

use super::doubt::Doubt;
use super::flow::{End, Flow};
use super::flow_map::{FlowMap, Found};
use super::gate::Gate;
use super::line::{Change, NO_EPOCH};
use super::memory::Memory;
use super::twin;
use crate::frame::Wire;
use crate::packet::headers::ethernet::MacAddress;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::Time;

/// A line at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Inspection {
    /// The flow after its translation.
    pub leaves_as: FlowTuple,
    /// The next hop of a plain packet, or why the pipe would get it.
    pub next_hop: Result<MacAddress, Doubt>,
    /// Whether that hop is the flow's owner.
    pub is_detour: bool,
    /// Whether the line holds under a replica lease.
    pub is_at_replica: bool,
    pub idle_ns: u64,
}

impl Memory {
    /// Returns the line that was last used for packets with this tuple, which the chain sees come
    /// from a side, on any of these wires.
    pub fn inspect(
        &self,
        now: Time,
        wires: impl IntoIterator<Item = Wire>,
        side: Side,
        tuple: &FlowTuple,
    ) -> Option<Inspection> {
        let map = FlowMap(self);
        let flows = wires.into_iter().map(|wire| Flow::of_tuple(wire, tuple));
        let found = flows.filter_map(|flow| map.find(map.home_of(&flow), &flow));
        let Found { place, line } = found
            .filter(|it| it.line.side == side && it.line.epoch != NO_EPOCH)
            .min_by_key(|it| it.place.idle_ns(now))?;
        let to = Change::apply(line.change, line.flow);
        let source = to.get(End::Source);
        let destination = to.get(End::Destination);
        // A failed check closes the gate, so the gate is the least telling reason.
        let is_open = |hop| if place.gate() == Gate::Open { Ok(hop) } else { Err(Doubt::Gate) };
        let cleared = twin::check(self, now, &line);
        Some(Inspection {
            leaves_as: FlowTuple { source, destination, ..*tuple },
            next_hop: cleared.map(|cleared| cleared.hop.mac).and_then(is_open),
            is_detour: cleared.is_ok_and(|cleared| cleared.is_detour),
            is_at_replica: cleared.is_ok_and(|cleared| cleared.is_at_replica),
            idle_ns: place.idle_ns(now),
        })
    }
}
