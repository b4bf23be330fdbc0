//! The NAT for servers: a mapping belongs to one connection, so a port serves many destinations.
//!
//! The two entries have the layout and the phases of any mapping, and the remote endpoint in their
//! keys. No pool gives out ports. A first packet tries those that steer its answers to its own slot
//! ([`Steering::port_like`]), in an order that follows from its flow.
//!
//! **Invariant:** At one remote endpoint, an external endpoint has one holder (P5), because its
//! entry is written only if it is absent. Test: `each_port_has_one_holder_for_each_server`.

use super::address_pools::AddressPools;
use super::{Inside, Mapping, Nat, Nat44, Remote};
use crate::functions::nat::mapping::{Ends, UNCHOSEN};
use crate::functions::nat::mapping_life::Life;
use crate::nf::state_key::{self, with_remote};
use crate::nf::{Changes, Packet};
use crate::siphash::{HashKey, siphash};
use core::net::Ipv4Addr;
use nearstate_placement::steering::steer::steer_hash;
use nearstate_placement::{FlowTuple, Side, Steering};
use nearstate_store::mutant::AnyMutant;
use nearstate_store::pools::spec::FIRST_PORT;
use nearstate_store::{Condition, Endpoint, Key, Write};
use std::sync::Arc;

/// Ports that a new flow tries. With 95 % of them in use at its server, one in 700 finds none.
const PORTS_TRIED: usize = 128;
/// With `second_address`, the tries from this one on go to the other addresses in turn.
const TRIES_AT_OWN_ADDRESS: usize = 24;
/// Draws for one try, which skip low ports and those of forwards.
const DRAWS_MAX: usize = 64;

/// Returns the key of the mapping that translates a packet.
#[inline(never)]
pub(super) fn key_of(packet: &Packet<'_>) -> Key {
    let FlowTuple { protocol, source, destination } = *packet.tuple();
    match packet.side {
        Side::Inside => {
            with_remote(state_key::nat_out(packet.tenant, protocol, source), destination)
        }
        Side::Outside => {
            with_remote(state_key::nat_in(packet.tenant, protocol, destination), source)
        }
    }
}

/// Gives a requested mapping the external endpoint in the key `back`.
pub(super) fn set_external(out: &Key, back: &Key, changes: &mut Changes) {
    let (external, remote) = back.ends();
    let unchosen = with_remote(state_key::nat_in(back.tenant(), back.protocol(), UNCHOSEN), remote);
    for condition in &mut changes.conditions {
        if *condition == Condition::Absent(unchosen) {
            *condition = Condition::Absent(*back);
        }
    }
    for write in &mut changes.writes {
        match write {
            Write::Put { key, .. } if *key == unchosen => *key = *back,
            Write::Put { key, value, .. } if key == out => {
                *value = Mapping { to: external, ..Mapping::decode(value) }.encode();
            }
            _ => {}
        }
    }
}

impl<I: Inside> Nat<I> {
    /// Whether each connection has a mapping.
    pub(crate) const fn maps_connections(&self) -> bool {
        self.maps_connections
    }

    /// Requests the two entries of a connection.
    #[inline(never)]
    pub(crate) fn map_connection(&self, ends: Ends, life: Life, changes: &mut Changes) {
        let pool = self.pool.nat();
        let value_for = |to| Mapping { to, pool, life, remote: Remote::of(&ends.remote) }.encode();
        changes.conditions.extend([ends.out(), ends.back()].map(Condition::Absent));
        ends.put(value_for, [self.ttl_s(ends.protocol, life), 0], &mut changes.writes);
    }
}

impl Nat44 {
    /// Returns this NAT with its pools. It needs them for a mapping for each connection.
    pub(crate) fn with_pools(self, pools: Option<AddressPools>, maps_connections: bool) -> Self {
        Self { pools: pools.map(Arc::new), maps_connections, ..self }
    }

    /// Returns the address of a flow's host in the flow's pool, or the one `further` places on.
    pub(crate) fn address_for(&self, flow: &FlowTuple, further: usize) -> Option<Ipv4Addr> {
        let number = steer_hash(0, &[flow.source.ipv4()?.to_bits()]) as usize + further;
        let pool = self.pools.as_ref()?.of(flow);
        let avoided = self.uplinks.as_ref().map_or(0, |uplinks| {
            let usable = pool.rows & !uplinks.avoided_among(pool.rows);
            let preferred = uplinks.preferred_for(&flow.source.address.octets(), usable);
            if further == 0 && preferred != 0 { !preferred } else { !usable }
        });
        pool.pick(number, avoided)
    }

    /// Returns the external endpoint that a new flow tries after `tried` others.
    pub(super) fn external_for(
        &self,
        steering: &Steering,
        flow: &FlowTuple,
        tried: usize,
    ) -> Option<Endpoint> {
        let further = (tried + 1).saturating_sub(TRIES_AT_OWN_ADDRESS);
        let further = if self.pool.has_second_address() { further } else { 0 };
        self.port_at(self.address_for(flow, further)?, steering, flow, tried)
    }

    /// Does the same at one address. The order hides the host's own port, and is as hard to guess
    /// as that one (RFC 6056 section 3.3.3).
    pub(crate) fn port_at(
        &self,
        address: Ipv4Addr,
        steering: &Steering,
        flow: &FlowTuple,
        tried: usize,
    ) -> Option<Endpoint> {
        let row = self.rows().find(|row| row.holds(address)).filter(|_| tried < PORTS_TRIED)?;
        let ends = [flow.source, flow.destination].map(|end| end.to_bytes());
        let dice = siphash(HashKey(steering.seed().into(), 0), ends.as_flattened());
        // An odd stride reaches every port before it repeats one.
        let stride = (dice >> 16) as u16 | 1;
        let places = (tried..).step_by(PORTS_TRIED + 1).take(DRAWS_MAX);
        let numbers =
            places.map(|place| stride.wrapping_mul(place as u16).wrapping_add(dice as u16));
        let own = flow.source.port ^ u16::from(AnyMutant::PortOfOtherSlot.is_present()) << 1;
        let mut ports = numbers.map(|number| steering.port_like(own, number));
        let port = ports.find(|port| *port >= FIRST_PORT && !row.is_reserved(address, *port))?;
        Some(Endpoint::v4(address.octets(), port))
    }
}
