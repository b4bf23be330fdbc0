//! Gives a connection to an outside listener the named pool of its control connection.
//!
//! FTP servers refuse data connections from another address, and a pool may select only port 21.

use super::mapping_gate::map_at;
use super::{Expectations, PORT_MIN};
use crate::extension::{Call, Halt, PacketFunction};
use crate::functions::nat::nat44::{Nat44, Way};
use crate::nf::state_key;
use crate::verdict::DropReason;
use nearstate_placement::Side;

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
            let address = self.nat.address_for(&control, 0).ok_or(DropReason::PortsExhausted)?;
            return map_at(&self.nat, call, &data, address, data.destination).map(drop);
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
}
