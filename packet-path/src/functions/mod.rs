//! The shipped functions, as the interface in [`crate::extension`] knows them.

pub mod balancer;
mod bounds;
mod branches;
mod built_in;
pub mod classifier;
pub(crate) mod connection_tag;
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
pub(crate) mod service_lifetimes;
mod tftp;
mod unit_count;

use crate::extension::Definition;

/// All shipped functions and their parts. Their phases order their wrappers.
pub static SHIPPED: &[&Definition] = &[
    &built_in::FIREWALL,
    &firewall::rule_outcomes::RULES,
    &ftp::FTP,
    &tftp::TFTP,
    &firewall::guards::LIMITS,
    &firewall::guards::TCP_WINDOW,
    &firewall::domains::DOMAINS,
    &reassembly::REASSEMBLY,
    &ips::IPS,
    &built_in::NAT,
    &nat::nat44::adopted::ADOPTED,
    &nat::forwards::FORWARDS,
    &built_in::NAT64,
    &built_in::LOAD_BALANCER,
    &balancer::SELECTOR,
    &balancer::source_nat::SOURCE_NAT,
    &firewall::guards::HALF_OPEN,
    &branches::BRANCHES,
    &classifier::CLASSIFIER,
    &rate_limiter::RATE_LIMITER,
    &meter::METER,
    &feedback::FEEDBACK,
];
