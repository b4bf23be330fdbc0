//! Sends each packet through either the NATs or the load balancer of a chain that has both.
//!
//! The endpoints of a packet select its branch and its slot ([`nearstate_placement::ServiceMap`]).
//! All other functions run in both branches.
//!
//! A backend's endpoint may also have flows past the balancer: through a port forward, or those
//! that it opens from its own port. Steering cannot know that. So a packet without a balanced flow
//! moves to the slot of its host, and takes the NAT's branch.
//!
//! **Invariant:** Each packet leaves as in a chain with only its own branch. Test:
//! `each_branch_works_like_a_chain_of_its_own`.

#[cfg(test)]
pub(super) mod hosts;
#[cfg(test)]
mod tests;

use crate::chain::Function;
use crate::extension::{
    Call, Definition, Halt, PacketFunction, Phase, SettingsError, Setup, Skipped,
};
use crate::nf::decisions::BalancerStep;
use crate::nf::state_key;
use nearstate_placement::{Affinity, Balanced, FlowTuple, Side};

pub(super) static BRANCHES: Definition =
    Definition::new("branches", "Selects the NAT or the load balancer for each packet.", build)
        .in_phase(Phase::Steering)
        .part_of("load-balancer");

fn build(setup: &mut Setup<'_>) -> Result<(), SettingsError> {
    let chain = setup.built();
    if chain.affinity() == Affinity::InsideHost {
        let balances =
            |it: &Function| matches!(it, Function::LoadBalancer(_) | Function::Hairpin(_));
        let translates = |it: &Function| !balances(it) && !matches!(it, Function::Firewall(_));
        let nats = Skipped::of(chain, translates);
        setup.wrap_all(Branches { nats, balancer: Skipped::of(chain, balances) });
    }
    Ok(())
}

/// The built-in functions of each branch.
#[derive(Debug)]
struct Branches {
    nats: Skipped,
    balancer: Skipped,
}

impl PacketFunction for Branches {
    fn process(&self, call: &mut Call<'_>) -> Result<(), Halt> {
        let map = call.steering().service_map();
        let is_balanced = match map.and_then(|map| map.classify(call.side(), &call.tuple())) {
            Some(Balanced::Backend) => answers_client(call)?,
            balanced => balanced.is_some(),
        };
        call.decisions().balancing = is_balanced.then_some(BalancerStep::Stays);
        call.skip(if is_balanced { self.nats } else { self.balancer });
        call.inner()
    }
}

/// Whether a packet from a backend's endpoint has a balanced flow. Moves it to its branch's slot.
fn answers_client(call: &mut Call<'_>) -> Result<bool, Halt> {
    let tuple @ FlowTuple { protocol, source: backend, destination: client } = call.tuple();
    let steering = call.steering();
    let tenant = call.tenant();
    let slot_of = |branch| steering.slot_in_branch(branch, tenant, Side::Inside, &tuple);
    let slot = slot_of(Some(Balanced::Backend));
    if call.peek(slot, &state_key::balance_reply(tenant, protocol, client, backend))?.is_some() {
        call.move_to(slot);
        return Ok(true);
    }
    let slot = slot_of(None);
    call.remark(|| format!("the packet answers no client of a service; its state is in {slot}"));
    call.move_to(slot);
    // The cache would not notice a balanced flow that begins later.
    call.keep_from_cache();
    Ok(false)
}
