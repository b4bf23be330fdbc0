//! The shipped functions, as the interface in [`crate::extension`] knows them.

pub(crate) mod balancer;
mod built_in;

use crate::extension::Definition;

/// All shipped functions and their parts. A later wrapper of a function lies around earlier ones.
pub(crate) static SHIPPED: &[&Definition] = &[
    &built_in::FIREWALL,
    // Parts of the firewall.
    &built_in::NAT,
    &built_in::NAT64,
    &built_in::LOAD_BALANCER,
    // Parts of the load balancer.
    &balancer::SELECTOR,
];
