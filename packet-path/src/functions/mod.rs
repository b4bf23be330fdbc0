//! The shipped functions, as the interface in [`crate::extension`] knows them.

pub mod balancer;
mod bounds;
mod branches;
mod built_in;
pub mod classifier;
pub mod entry_rules;
pub mod entry_words;
mod expected;
pub mod feedback;
pub mod firewall;
mod ftp;
pub mod ips;
pub mod meter;
pub mod nat;
mod rate_limiter;
pub(crate) mod reassembly;
mod tftp;

use crate::extension::Definition;

/// All shipped functions and their parts. A later wrapper of a function lies around earlier ones.
pub static SHIPPED: &[&Definition] = &[
    &built_in::FIREWALL,
    // Parts of the firewall.
    &firewall::rule_outcomes::RULES,
    // The helpers overrule the firewall's rules, but not its limits, so they stand between them.
    &ftp::FTP,
    &tftp::TFTP,
    &firewall::guards::LIMITS,
    &firewall::guards::TCP_WINDOW,
    // These lie around the firewall and its guards, so they get only what those let pass.
    &reassembly::REASSEMBLY,
    &ips::IPS,
    &built_in::NAT,
    // A part of the NAT.
    &nat::forwards::FORWARDS,
    &built_in::NAT64,
    &built_in::LOAD_BALANCER,
    // Parts of the load balancer.
    &balancer::SELECTOR,
    // These lie around all others, which must see the client and the slot of its flow.
    &balancer::source_nat::SOURCE_NAT,
    &firewall::guards::HALF_OPEN,
    &branches::BRANCHES,
    // The small functions wrap nothing.
    &classifier::CLASSIFIER,
    &rate_limiter::RATE_LIMITER,
    &meter::METER,
    // This lies around all others, so it sees both the client and the backend of a packet.
    &feedback::FEEDBACK,
];
