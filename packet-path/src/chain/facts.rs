//! What a chain knows beside its functions: the cluster's level, its limits, and its authors.

use super::Chain;
use crate::config::chain::{ChainConfig, ChainConfigError, FirewallConfig};
use crate::extension::registry;
use crate::functions::connection_tag;
use crate::functions::service_lifetimes::ServiceLifetimes;
use crate::nf::Changes;
use crate::nf::timeouts::Timeouts;
use core::ops::RangeInclusive;
use nearstate_store::Address;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// The level of a chain before [`Chain::set_level`].
const UNTOLD: u32 = u32::MAX;

#[derive(Clone, Debug)]
pub(super) struct Facts {
    /// The level of the cluster. Functions that write newer entries share it.
    pub(super) level: Arc<AtomicU32>,
    limits: FirewallConfig,
    /// Whether the chain has functions of other programs.
    has_foreign: bool,
    /// The levels at which pipes defer the steps of connections.
    deferring_levels: Option<RangeInclusive<u32>>,
    service_lifetimes: Option<Arc<ServiceLifetimes>>,
}

impl Facts {
    pub(super) fn of(config: &ChainConfig) -> Result<Self, ChainConfigError> {
        let limits = config.firewall.as_ref().map(|it| FirewallConfig {
            limits: it.limits.clone(),
            half_open: it.half_open,
            ..FirewallConfig::default()
        });
        // A program that drives pipes itself tells no level, and may expect no commits without a
        // packet. So it gets them only by the key.
        let highest = if config.skips_handshake_check() { UNTOLD } else { UNTOLD - 1 };
        let may_defer = config.needs_exact_phases().is_none();
        Ok(Self {
            service_lifetimes: ServiceLifetimes::of(config)?.map(Arc::new),
            level: Arc::new(UNTOLD.into()),
            deferring_levels: may_defer.then_some(connection_tag::LEVEL..=highest),
            limits: limits.unwrap_or_default(),
            has_foreign: !config.function_names().into_iter().all(registry::is_shipped),
        })
    }
}

impl Chain {
    /// Tells the functions the cluster's level. Until then they write all entries that they know.
    #[doc(hidden)]
    pub fn set_level(&self, level: u32) {
        self.facts.level.store(level, Ordering::Relaxed);
    }

    pub(crate) fn level(&self) -> Arc<AtomicU32> {
        self.facts.level.clone()
    }

    /// Whether a TCP connection waits only for the commit of its SYN.
    #[inline]
    pub(crate) fn defers_steps(&self) -> bool {
        let levels = self.facts.deferring_levels.as_ref();
        levels.is_some_and(|levels| levels.contains(&self.facts.level.load(Ordering::Relaxed)))
    }

    #[inline]
    pub(crate) const fn timeouts(&self) -> &Timeouts {
        &self.timeouts
    }

    /// Gives requested entries the lifetimes of their services.
    #[inline(always)]
    pub(crate) fn shorten_lifetimes(&self, changes: &mut Changes) {
        if let Some(lifetimes) = &self.facts.service_lifetimes {
            lifetimes.shorten(changes);
        }
    }

    /// Whether packets to an address leave for it, unless it is one of the chain's own.
    #[inline]
    pub(crate) fn keeps_destination(&self, to: &Address) -> bool {
        !self.facts.has_foreign && self.prefix().is_none_or(|prefix| !prefix.holds(to))
    }

    /// Returns the settings of the firewall that name the units of a connection, and no others.
    #[doc(hidden)]
    pub const fn limits(&self) -> &FirewallConfig {
        &self.facts.limits
    }
}
