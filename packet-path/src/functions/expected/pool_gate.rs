//! Gives a connection to an outside listener the named pool of its control connection.
//!
//! FTP servers refuse data connections from another address, and a pool may select only port 21.

use super::mapping_gate::map_at;
use super::{Expectations, PORT_MIN};
use crate::extension::{Call, Halt, PacketFunction};
use crate::functions::nat::nat44::{Mapping, Nat44, Way};
use crate::nf::state_key;
use nearstate_placement::{FlowTuple, Side};

/// The wrapper of a NAT with named pools.
#[derive(Debug)]
pub(super) struct PoolGate {
    pub(super) nat: Nat44,
    pub(super) expectations: Expectations,
    pub(super) may_begin: fn(&Call<'_>) -> bool,
}

impl PacketFunction for PoolGate {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        if call.side() == Side::Inside && (self.may_begin)(call) {
            self.map_if_expected(call)?;
        }
        call.inner()
    }
}

impl PoolGate {
    /// Commits a closed mapping, which the NAT then opens for the packet.
    fn map_if_expected(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let data = call.tuple();
        if data.destination.port < PORT_MIN
            || !matches!(self.nat.way(call.packet(), &data), Way::Out)
        {
            return Ok(());
        }
        let Some(origin) = self.expectations.take(call, data.destination, None)? else {
            return Ok(());
        };
        let control = origin.connection(&data.reversed()).reversed();
        if self.nat.maps_connections() {
            return self.map_connection(call, &control);
        }
        let tenant = call.tenant();
        if call
            .peek(call.slot(), &state_key::nat_out(tenant, data.protocol, data.source))?
            .is_some()
        {
            return Ok(());
        }
        let map =
            |changes: &mut _| self.nat.map_beside(tenant, &control, data.source.port, changes);
        Err(call.commit(call.slot(), map))
    }

    /// Takes the address that the control connection has, also if the pools have changed since.
    fn map_connection(&self, call: &mut Call<'_>, control: &FlowTuple) -> Result<(), Halt> {
        let data = call.tuple();
        let tenant = call.tenant();
        let slot = call.steering().slot(tenant, Side::Inside, control);
        let key = state_key::nat_out(tenant, control.protocol, control.source);
        let entry = call.peek(slot, &state_key::with_remote(key, control.destination))?;
        let address = entry.and_then(|it| Mapping::decode(&it.value).to.ipv4());
        // Where the NAT chooses this address anyway, it tries more ports.
        match address.filter(|it| Some(*it) != self.nat.address_for(&data, 0)) {
            Some(address) => map_at(&self.nat, call, &data, address, data.destination).map(drop),
            None => Ok(()),
        }
    }
}
