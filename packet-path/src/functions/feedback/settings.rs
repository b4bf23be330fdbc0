//! The table `[chain.feedback]`.

use crate::config::chain::ServiceConfig;
use crate::duration;
use crate::extension::SettingsError;
use crate::functions::bounds::within;
use crate::packet::prefix::Prefix;
use serde::{Deserialize, Serialize};

/// Most backends of all services of a chain. Their measurements must fit into one message.
const BACKENDS_MAX: usize = crate::functions::balancer::CHECKED_MAX;
/// The highest rate of a limit.
pub(super) const FLOWS_PER_S_MAX: u32 = 1_000_000;
/// The longest block of the policy, however often it is repeated.
pub(super) const BLOCK_S_MAX: u32 = 86_400;

/// What becomes of the policy's decisions. Those of operators always take effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Mode {
    /// They are only listed.
    #[default]
    Show,
    /// They take effect.
    Act,
}

impl Mode {
    /// Returns the word in a configuration.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Show => "show",
            Self::Act => "act",
        }
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    pub mode: Mode,
    /// Time between two rounds of the policy.
    #[serde(deserialize_with = "duration::seconds")]
    pub interval_s: u32,
    /// Time for which a weight or a limit lasts without further signals.
    #[serde(deserialize_with = "duration::seconds")]
    pub(super) lifetime_s: u32,
    /// Length of a client's first block.
    #[serde(deserialize_with = "duration::seconds")]
    pub(super) block_s: u32,
    /// New flows a second that any client may open.
    pub(super) client_flows_per_s: u32,
    /// Clients that are never limited or blocked.
    pub(super) never_block: Vec<Prefix>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            mode: Mode::Show,
            interval_s: 5,
            lifetime_s: 300,
            block_s: 600,
            client_flows_per_s: 100,
            never_block: Vec::new(),
        }
    }
}

impl Settings {
    pub(super) fn check(&self, services: &[ServiceConfig]) -> Result<(), SettingsError> {
        within("interval_s", self.interval_s, 1..=60)?;
        // The policy renews a decision in the second half of its lifetime.
        within("lifetime_s", self.lifetime_s, 4 * self.interval_s..=86_400)?;
        within("block_s", self.block_s, 1..=BLOCK_S_MAX)?;
        within("client_flows_per_s", self.client_flows_per_s, 1..=FLOWS_PER_S_MAX)?;
        let backends: usize = services.iter().map(|service| service.backends.len()).sum();
        if backends > BACKENDS_MAX {
            let message = format!(
                "feedback measures at most {BACKENDS_MAX} backends, and the services have \
                 {backends}: remove some, or remove the function"
            );
            return Err(SettingsError::new("", message));
        }
        Ok(())
    }

    /// Returns the prefix of `never_block` that has all of these clients.
    pub(super) fn sparing(&self, clients: &Prefix) -> Option<&Prefix> {
        self.never_block.iter().find(|it| it.length() <= clients.length() && it.overlaps(clients))
    }
}
