//! The errors of a chain's configuration, and the keys that they belong to.

use super::FunctionName;
use super::extensions::Name;
use crate::extension::FUNCTIONS_MAX;
use crate::functions::balancer::load_balancer::LoadBalancerError;
use crate::functions::nat::nat44::UNTRANSLATED_MAX;
use crate::nf::rules::{Prefix, RuleSetError};
use crate::nf::source_check::INSIDE_PREFIXES_MAX;
use crate::nf::timeouts::LifetimeError;
use core::net::{IpAddr, Ipv4Addr};
use nearstate_placement::steering::static_map::StaticMapError;
use nearstate_store::pools::spec::PoolSpecError;
use thiserror::Error;

/// Reasons why a chain's configuration is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ChainConfigError {
    /// No function has this name.
    #[error("there is no function '{0}'; known are {known}", known = Name::all(", "))]
    UnknownFunction(String),
    /// The chain has no functions.
    #[error("a chain needs at least one function: firewall, nat, nat64 or load-balancer")]
    Empty,
    /// The chain lists a function twice.
    #[error("{0} stands twice in the chain; list it once")]
    Twice(FunctionName),
    /// The section of a function is missing.
    #[error(
        "the chain lists {0}, so the configuration needs a section {section}",
        section = .0.section()
    )]
    NoSection(FunctionName),
    /// The chain does not list the function of a section.
    #[error(
        "there is a section {section}, but functions does not list {0}",
        section = .0.section()
    )]
    UnusedSection(FunctionName),
    /// No longer returned: a chain may have both.
    #[error(
        "{0} and load-balancer cannot be in one chain: a NAT stores state by inside host, a load \
         balancer by client outside; give each a chain of its own"
    )]
    NatWithBalancer(FunctionName),
    /// A NAT is before the firewall, so it would create a mapping before the firewall decides.
    #[error(
        "{0} stands before firewall, so what the firewall denies would get a port first; write \
         functions = [\"firewall\", \"{0}\"]"
    )]
    NatBeforeFirewall(FunctionName),
    /// Two pools contain the same address.
    #[error("address {0} is in the pools of both nat and nat64; give it to one of them")]
    PoolsOverlap(Ipv4Addr),
    /// The number of slots is invalid.
    #[error("a cluster has a power of two of slots up to 65536, not {0}")]
    Slots(u32),
    /// An address of the pool is invalid.
    #[error("NAT address '{text}': {why}")]
    Address {
        /// The configured text.
        text: String,
        /// The reason.
        why: String,
    },
    /// The pool is invalid.
    #[error("the NAT's pool: {0}")]
    Pool(#[from] PoolSpecError),
    /// No host could get a port.
    #[error("port_blocks_per_subscriber is 0, so no host could have a port; give at least 1")]
    NoBlocks,
    /// A static mapping is invalid.
    #[error("the NAT's static mapping of {external}: {why}")]
    Static {
        /// Its external endpoint.
        external: String,
        /// The reason.
        why: String,
    },
    /// Static mappings conflict.
    #[error(transparent)]
    StaticMap(#[from] StaticMapError),
    /// There are too many destinations without translation.
    #[error("untranslated has {0} prefixes; at most {UNTRANSLATED_MAX} are looked through")]
    Untranslated(usize),
    /// There are too many prefixes for inside hosts.
    #[error("inside has {0} prefixes; at most {INSIDE_PREFIXES_MAX} are looked through")]
    Inside(usize),
    /// An external address is in a prefix for inside hosts.
    #[error(
        "the external address {external} lies in {inside}, which `inside` lists; an address \
         is on one side only"
    )]
    OwnInside {
        /// The address.
        external: IpAddr,
        /// The prefix.
        inside: Prefix,
    },
    /// A lifetime is too short or too long.
    #[error("[timeouts] {key} is {found}; it must be {least} to {most}")]
    Timeout {
        /// The setting.
        key: &'static str,
        /// The configured value.
        found: u32,
        /// The smallest allowed value.
        least: u32,
        /// The largest allowed value.
        most: u32,
    },
    /// A firewall rule is invalid.
    #[error(transparent)]
    Rules(#[from] RuleSetError),
    /// The services are invalid.
    #[error("the load balancer: {0}")]
    LoadBalancer(#[from] LoadBalancerError),
    /// A function refuses its settings.
    #[error("`chain.{key}`: {message}")]
    Function {
        /// The path of the key below `chain`.
        key: String,
        /// The error and its correction.
        message: String,
    },
    /// The functions have too many stages.
    #[error("the functions need {0} stages, and a chain has at most {FUNCTIONS_MAX}; use fewer")]
    Stages(usize),
}

impl From<LifetimeError> for ChainConfigError {
    fn from(LifetimeError { key, found, least, most }: LifetimeError) -> Self {
        Self::Timeout { key, found, least, most }
    }
}

impl ChainConfigError {
    /// Returns the path of the wrong key below `chain`. Indices in lists start at 0.
    #[must_use]
    pub fn key(&self) -> String {
        match self {
            Self::UnknownFunction(_)
            | Self::Empty
            | Self::Stages(_)
            | Self::Twice(_)
            | Self::NoSection(_)
            | Self::NatWithBalancer(_)
            | Self::NatBeforeFirewall(_) => "functions".to_owned(),
            Self::UnusedSection(function) => {
                function.section().trim_matches(['[', ']']).trim_start_matches("chain.").to_owned()
            }
            Self::PoolsOverlap(_) => "nat64.addresses".to_owned(),
            Self::Address { .. } | Self::Pool(_) => "nat.addresses".to_owned(),
            Self::NoBlocks => "nat.port_blocks_per_subscriber".to_owned(),
            Self::Static { .. } | Self::StaticMap(_) => "nat.static".to_owned(),
            Self::Untranslated(_) => "nat.untranslated".to_owned(),
            Self::Inside(_) | Self::OwnInside { .. } => "inside".to_owned(),
            Self::Timeout { key, .. } if key.contains('.') => (*key).to_owned(),
            Self::Timeout { key, .. } => format!("timeouts.{key}"),
            Self::Rules(RuleSetError::Rule { number, .. }) => {
                format!("firewall.rules.{}", number - 1)
            }
            Self::Rules(RuleSetError::TooMany(_)) => "firewall.rules".to_owned(),
            Self::LoadBalancer(_) => "load_balancer".to_owned(),
            Self::Slots(_) => String::new(),
            Self::Function { key, .. } => key.clone(),
        }
    }
}
