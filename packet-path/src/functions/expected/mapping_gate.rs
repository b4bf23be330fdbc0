//! Gives an expected connection its mapping, in a NAT with a mapping for each connection.
//!
//! The peer connects from a new port, which no mapping names. An earlier mapping with that peer
//! names the listener: that of TFTP's request, or one that the FTP helper makes for port 0.

use super::Expectations;
use crate::extension::{Call, Halt, PacketFunction};
use crate::functions::nat::mapping::{Ends, Mapping, is_apart};
use crate::functions::nat::mapping_life::Life;
use crate::functions::nat::nat44::Nat44;
use crate::nf::state_key::{self, with_remote};
use crate::packet::headers::tcp;
use crate::verdict::DropReason;
use core::net::Ipv4Addr;
use nearstate_placement::{FlowTuple, Side};
use nearstate_store::{Condition, Endpoint, Write};

/// The remote port in the mapping of a listener.
const ANY_PORT: u16 = 0;
/// Ports that a listener tries. Each takes two reads.
const PORTS_TRIED: usize = 12;

/// The wrapper of the NAT.
#[derive(Debug)]
pub(super) struct MappingGate {
    pub(super) nat: Nat44,
    pub(super) expectations: Expectations,
    pub(super) may_begin: fn(&Call<'_>) -> bool,
    pub(super) server_ports: Vec<u16>,
}

impl PacketFunction for MappingGate {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let Err(halt) = call.inner() else { return Ok(()) };
        if halt.dropped_as() == Some(DropReason::NoMapping) && (self.may_begin)(call) {
            self.map_if_expected(call)?;
        }
        Err(halt)
    }
}

impl MappingGate {
    #[cold]
    fn map_if_expected(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let FlowTuple { protocol, source: remote, destination: external } = call.tuple();
        let tenant = call.tenant();
        let holder = state_key::nat_in(tenant, protocol, external);
        let ports = if protocol == tcp::PROTOCOL { &[ANY_PORT] } else { &self.server_ports[..] };
        for &port in ports {
            let earlier =
                call.peek(call.slot(), &with_remote(holder, Endpoint { port, ..remote }))?;
            // The new mapping would not lie in the slot of an adopted flow's host.
            let earlier = earlier.filter(|it| !is_apart(&it.value));
            let Some(inside) = earlier.map(|it| Mapping::decode(&it.value).to) else { continue };
            if self.expectations.take_for(call, inside)? {
                return Err(self.map(call, Ends { tenant, protocol, inside, external, remote })?);
            }
        }
        Ok(())
    }

    fn map(&self, call: &mut Call<'_>, ends: Ends) -> Result<Halt, Halt> {
        let old = call.peek(call.slot(), &ends.out())?;
        // If the end of the handshake waited for a commit, the last reply of a short transfer could
        // overtake it. curl takes that for an error.
        let life = if ends.protocol == tcp::PROTOCOL { Life::Established } else { Life::Plain };
        Ok(call.commit(call.slot(), |changes| match old {
            None => self.nat.map_connection(ends, life, changes),
            // The listener's last connection with this endpoint had another external port.
            Some(old) => {
                let Mapping { to, pool, .. } = Mapping::decode(&old.value);
                changes.conditions.push(Condition::Version(ends.out(), old.version));
                match is_apart(&old.value) {
                    true => changes.writes.push(Write::Delete(ends.out())),
                    false => Ends { external: to, ..ends }.delete(pool, &mut changes.writes),
                }
            }
        }))
    }
}

/// Returns the external endpoint at which the source of `data` waits for the host at its other end.
pub(in crate::functions) fn map_listener(
    nat: &Nat44,
    call: &mut Call<'_>,
    data: &FlowTuple,
) -> Result<Endpoint, Halt> {
    let peer = data.destination;
    let flow = FlowTuple { destination: Endpoint { port: ANY_PORT, ..peer }, ..*data };
    // Servers expect the address of the control connection.
    let seen = call.tuple().source.ipv4().filter(|address| nat.in_pool(*address));
    let address = seen.or_else(|| nat.address_for(data, 0)).ok_or(DropReason::PortsExhausted)?;
    // Most servers connect from the port below their control port (RFC 959 section 3.2).
    map_at(nat, call, &flow, address, Endpoint { port: peer.port.wrapping_sub(1), ..peer })
}

/// Returns the external endpoint of a flow. A new one has this address, and is also free at `peer`.
pub(super) fn map_at(
    nat: &Nat44,
    call: &mut Call<'_>,
    flow: &FlowTuple,
    address: Ipv4Addr,
    peer: Endpoint,
) -> Result<Endpoint, Halt> {
    let FlowTuple { protocol, source: inside, destination: remote } = *flow;
    let tenant = call.tenant();
    let steering = call.steering();
    let slot = steering.slot(tenant, Side::Inside, flow);
    let key = with_remote(state_key::nat_out(tenant, protocol, inside), remote);
    if let Some(entry) = call.read(slot, &key)? {
        return Ok(Mapping::decode(&entry.value).to);
    }
    for external in (0..PORTS_TRIED).filter_map(|at| nat.port_at(address, steering, flow, at)) {
        let ends = Ends { tenant, protocol, inside, external, remote };
        let usual = Ends { remote: peer, ..ends };
        if call.peek(slot, &ends.back())?.is_none() && call.peek(slot, &usual.back())?.is_none() {
            return Err(
                call.commit(slot, |changes| nat.map_connection(ends, Life::Closing, changes))
            );
        }
    }
    Err(DropReason::PortsExhausted.into())
}
