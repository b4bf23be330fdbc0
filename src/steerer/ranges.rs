//! Lists the slots of all external addresses and ports, as tables of programs and switches need it.
//!
//! A packet from outside gets its slot from the first range that contains its destination: a port
//! forward, else a range for all protocols. Without a range, the destination is an inside host.
//! The endpoints of a load balancer come before all ranges (`roles`).
//!
//! **Invariant:** The ranges give each packet the slot that [`Steering::slot`] gives it. Test:
//! `the_program_agrees_with_the_nodes_on_every_kind_of_steering`.

use nearstate_nf_node::packet::headers::tcp;
use nearstate_nf_node::service::ChainSteering;
use nearstate_placement::steering::static_map::STATIC_MAPPINGS_MAX;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::pools::pool_set::ADDRESSES_OF_ALL_MAX;
use nearstate_store::pools::spec::{BLOCK_PORTS, BLOCKS_PER_ADDRESS, FIRST_PORT};
use nearstate_store::pools::{PORTS_PER_ADDRESS, PortRun, RUNS_MAX};
use nearstate_store::{Endpoint, PoolSpec, SlotId};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

#[cfg(doc)]
use nearstate_placement::Steering;

/// Most ranges of a cluster. Each address has one for port 0, and may cut a run in two.
pub(super) const RANGES_MAX: usize = RUNS_MAX + 2 * ADDRESSES_OF_ALL_MAX + STATIC_MAPPINGS_MAX;

/// How the ports of a range get their slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// All ports have this slot.
    OneSlot(SlotId),
    /// The address has this place in a pool that the slots share equally.
    Divided { place: u16, addresses: u16 },
    /// The five-tuple decides, because a later fragment shows no port.
    ByFlow,
    /// The connection decides. Its inside port is so far above the external one.
    Shifted(u16),
}

/// Consecutive ports of an external address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Range {
    /// The protocol of a port forward. Other ranges hold for all protocols with ports.
    pub(super) protocol: Option<u8>,
    pub(super) address: Ipv4Addr,
    pub(super) ports: RangeInclusive<u16>,
    pub(super) rule: Rule,
}

impl Range {
    /// Returns the parts of the range that have one slot each, in the order of their ports.
    pub(super) fn parts(&self, slots: u32) -> Vec<(RangeInclusive<u16>, SlotId)> {
        match self.rule {
            Rule::OneSlot(slot) => vec![(self.ports.clone(), slot)],
            Rule::ByFlow | Rule::Shifted(_) => Vec::new(),
            Rule::Divided { place, addresses } => {
                let blocks = |addresses: u16| u64::from(addresses) * u64::from(BLOCKS_PER_ADDRESS);
                let part = |(port, block): (u16, u64)| {
                    let slot = block * u64::from(slots) / blocks(addresses);
                    (port..=port + (BLOCK_PORTS - 1), SlotId(slot as u16))
                };
                let starts = self.ports.clone().step_by(BLOCK_PORTS.into());
                starts.zip(blocks(place)..).map(part).collect()
            }
        }
    }
}

/// Returns the ranges for packets from a side, sorted by protocol, address and port.
pub(super) fn of(chain: &ChainSteering, side: Side) -> Vec<Range> {
    if side == Side::Inside {
        return Vec::new();
    }
    let mut ranges = Vec::new();
    let mut mapped = BTreeSet::new();
    let connections_of = chain.steering.connections_of();
    for range in chain.steering.static_map().ranges() {
        let mapping = range.first;
        let address = mapping.external;
        let protocol = mapping.port.map(|(protocol, ..)| protocol);
        mapped.extend(protocol.is_none().then_some(address));
        let ports = range.external_ports();
        let rule = match connections_of.is_some() && mapping.inside.is_ipv4() {
            true => Rule::Shifted(mapping.port.map_or(0, |(_, from, to)| to.wrapping_sub(from))),
            false => Rule::OneSlot(slot_of_host(chain, mapping.inside)),
        };
        ranges.push(Range { protocol, address, ports, rule });
    }
    for pool in chain.steering.pools().iter().filter(|pool| Some(pool.nat()) != connections_of) {
        for (place, &address) in (0..).zip(pool.addresses()) {
            if pool.holds(address) && !mapped.contains(&address) {
                let range = |(ports, rule)| Range { protocol: None, address, ports, rule };
                ranges.extend(ports_of(pool, place).into_iter().map(range));
            }
        }
    }
    ranges.sort_unstable_by_key(|range| (range.protocol, range.address, *range.ports.start()));
    ranges
}

/// Returns the slot of an inside host's packets, for protocols with ports.
pub(super) fn slot_of_host(chain: &ChainSteering, host: IpAddr) -> SlotId {
    let end = Endpoint::new(host, 0);
    let tuple = FlowTuple { protocol: tcp::PROTOCOL, source: end, destination: end };
    chain.steering.slot(chain.tenant, Side::Inside, &tuple)
}

/// Returns the rules for the address at a place of a pool.
fn ports_of(pool: &PoolSpec, place: u16) -> Vec<(RangeInclusive<u16>, Rule)> {
    let mut rules = vec![(0..=0, Rule::ByFlow)];
    let Some(runs) = pool.allotted_runs() else {
        let addresses = pool.addresses().len() as u16;
        rules.push((FIRST_PORT..=u16::MAX, Rule::Divided { place, addresses }));
        return rules;
    };
    let first = u32::from(place) * PORTS_PER_ADDRESS;
    let end = first + PORTS_PER_ADDRESS;
    let port = |position: u32| FIRST_PORT + (position - first) as u16;
    let part = |run: &PortRun| {
        (port(run.first.max(first))..=port(run.end.min(end) - 1), Rule::OneSlot(run.slot))
    };
    let later = &runs[runs.partition_point(|run| run.end <= first)..];
    rules.extend(later.iter().take_while(|run| run.first < end).map(part));
    rules
}
