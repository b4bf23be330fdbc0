//! Defaults that a cluster keeps from its formation, even if later releases have others.
//!
//! These settings determine which port a log entry gives to a host. So all replicas need the same
//! values, also when they apply an old log again. If a configuration does not contain such a key,
//! the value of its cluster applies. `service` determines it when a node starts.

use crate::config::chain::{BLOCKS_UNSET, ChainConfig};

/// The keys with such defaults.
#[doc(hidden)]
pub const FOUNDING_KEYS: [&str; 2] = ["port_blocks_per_subscriber", "second_address"];

/// The release that determines a cluster's defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FoundingDefaults {
    /// Release 0.1.0 formed the cluster.
    V0_1,
    /// A later release formed the cluster.
    Current,
}

impl FoundingDefaults {
    /// Returns the largest number of port blocks of one subscriber, with 64 ports each.
    #[must_use]
    pub const fn port_blocks(self) -> u16 {
        match self {
            Self::V0_1 => 64,
            Self::Current => 128,
        }
    }

    /// Returns the configured number of port blocks, or this default if none is configured.
    #[must_use]
    pub const fn port_blocks_or(self, configured: u16) -> u16 {
        if configured == BLOCKS_UNSET { self.port_blocks() } else { configured }
    }

    /// Returns whether a host gets ports of a second external address.
    #[must_use]
    pub const fn second_address(self) -> bool {
        matches!(self, Self::V0_1)
    }
}

impl ChainConfig {
    /// Sets missing keys to these defaults. Returns whether any were missing.
    pub fn fill_in(&mut self, defaults: FoundingDefaults) -> bool {
        let mut leaves_out = false;
        for (blocks, second_address) in self.founding_keys() {
            leaves_out |= *blocks == BLOCKS_UNSET || second_address.is_none();
            *blocks = defaults.port_blocks_or(*blocks);
            second_address.get_or_insert(defaults.second_address());
        }
        leaves_out
    }

    /// Removes the keys that have these defaults, as if the configuration did not contain them.
    #[doc(hidden)]
    pub fn leave_out(&mut self, defaults: FoundingDefaults) {
        for (blocks, second_address) in self.founding_keys() {
            if *blocks == defaults.port_blocks() {
                *blocks = BLOCKS_UNSET;
            }
            second_address.take_if(|value| *value == defaults.second_address());
        }
    }

    fn founding_keys(&mut self) -> impl Iterator<Item = (&mut u16, &mut Option<bool>)> {
        let nat = self
            .nat
            .iter_mut()
            .map(|nat| (&mut nat.port_blocks_per_subscriber, &mut nat.second_address));
        let nat64 = self
            .nat64
            .iter_mut()
            .map(|nat| (&mut nat.port_blocks_per_subscriber, &mut nat.second_address));
        nat.chain(nat64)
    }
}
