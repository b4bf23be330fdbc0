//! The load balancer, with its parts for health checks, methods, clients inside, and source NAT.
//!
//! [`load_balancer`] keeps the two entries of a flow. `selector` wraps it for services with checks,
//! a method or shared backends, and writes the same entries. So open flows stay in the flow cache
//! and in the kernel. The node's `service/features/balancer` probes the backends.

mod affinity;
pub(crate) mod balanced_life;
mod by_service;
mod choice;
pub mod connections;
pub mod findings;
pub mod hairpin;
#[doc(hidden)]
pub mod limits;
pub mod load_balancer;
pub mod maglev;
pub mod outages;
mod policy;
mod selector;
mod settings;
#[doc(hidden)]
pub mod slow_start;
pub(super) mod source_nat;
#[cfg(test)]
mod tests;
pub mod verdicts;

use crate::chain::Function;
use crate::extension::{Definition, Loss, Phase, Term};
pub(crate) use settings::CHECKED_MAX;

#[inline]
pub(crate) fn balancer_in(functions: &[Function]) -> Option<&load_balancer::LoadBalancer> {
    functions.iter().find_map(|function| match function {
        Function::LoadBalancer(balancer) => Some(balancer),
        _ => None,
    })
}

const BACKEND_DOWN: Term = Term::new(
    "backend-down",
    "The connection's backend has failed its check, or is removed. The client gets a reset.",
);
const SERVICE_DOWN: Term =
    Term::new("service-down", "Each backend of the service is down or has the weight 0.");
pub(super) const BACKEND_TAKEN: Term = Term::new(
    "backend-taken",
    "The client's address and port have a flow to the same backend through another service.",
);

const BACKEND_REFUSED: Term = Term::new(
    "backend-refused",
    "A backend has refused a SYN. The client gets no reset, and its next SYN another backend.",
);
const RETRIES: Term = Term::new("backend-retries", "Repeated SYNs that got another backend.");

pub(super) static SELECTOR: Definition = Definition::new(
    "backend-choice",
    "Chooses backends by their health, their connections, or the client's address.",
    selector::build,
)
.in_phase(Phase::Rules)
.part_of("load-balancer")
.states(&[affinity::AFFINITY, limits::COUNT, limits::UNIT])
.counters(&[RETRIES, limits::SPILLED])
.reasons(&[BACKEND_DOWN, SERVICE_DOWN, BACKEND_TAKEN, BACKEND_REFUSED, limits::FULL])
.losses(&[
    Loss::of_node("no verdict on a backend; another node takes over its probes"),
    Loss::new("the system shard's majority", "verdicts on backends stay as they are"),
]);
