//! Frees the units of connections that the load balancer resets for a dead backend.
//!
//! Such a reset does not pass the firewall. The connections of one dead backend would otherwise
//! fill the limits of their clients and their service for hours.

use super::admission::Admission;
use super::passage::Turn;
use crate::extension::{Call, Halt, PacketFunction};
use crate::functions::balancer::load_balancer::{Choice, Phase};
use crate::functions::firewall;
use crate::nf::state_key;
use crate::verdict::DropReason;
use nearstate_placement::FlowTuple;

/// Wraps the whole chain.
#[derive(Debug)]
pub(super) struct DeadBackend {
    pub(super) admission: Admission,
    pub(super) transitory_s: u32,
}

impl PacketFunction for DeadBackend {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let ended = call.inner();
        if ended.is_err_and(|halt| halt.dropped_as() == Some(DropReason::NoBackend)) {
            let tuple @ FlowTuple { protocol, source, destination } = call.tuple();
            let key = state_key::balance(call.tenant(), protocol, source, destination);
            let choice = call.peek(call.slot(), &key)?.map(|entry| Choice::decode(&entry.value));
            if let Some(Choice { to, phase: Phase::Reset, .. }) = choice {
                // The firewall sees the service or the backend, by the order of the functions.
                self.reset(tuple, call)?;
                self.reset(FlowTuple { destination: to, ..tuple }, call)?;
            }
        }
        ended
    }
}

impl DeadBackend {
    /// Does to an open connection of the firewall what a reset does.
    fn reset(&self, opening: FlowTuple, call: &mut Call<'_>) -> Result<(), Halt> {
        let key = state_key::firewall(call.tenant(), &opening);
        let Some(entry) = call.peek(call.slot(), &key)? else { return Ok(()) };
        let Some(after) = firewall::aborted(&entry.value) else { return Ok(()) };
        let turn = Turn {
            before: Some(entry.value),
            after,
            ttl_s: Some(self.transitory_s),
            opening,
            opened_from: call.side(),
            opens: false,
        };
        self.admission.claims(&turn, call).iter().try_for_each(|claim| claim.settle(call))?;
        Err(call.put(call.slot(), key, Some(&entry), after, self.transitory_s))
    }
}
