//! The table of a helper in the configuration.

use crate::duration;
use crate::extension::{SettingsError, Setup};
use crate::nf::timeouts::TCP_TRANSITORY_S_MIN;
use serde::Deserialize;

/// Most server ports of a helper.
const PORTS_MAX: u32 = 16;
/// Longest wait for a connection. An unused mapping of a NAT may end after this time.
pub(super) const TIMEOUT_S_MAX: u32 = TCP_TRANSITORY_S_MIN;
/// The highest limit for the expected connections of a host.
const PER_HOST_MAX: u32 = 65_536;

/// `[chain.ftp]` or `[chain.tftp]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(in crate::functions) struct Settings {
    pub(super) ports: Option<Vec<u16>>,
    #[serde(deserialize_with = "duration::seconds")]
    pub(super) timeout_s: u32,
    pub(super) expected_per_host: u32,
    /// Whether expected connections pass although a rule denies them.
    pub(super) before_rules: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { ports: None, timeout_s: 60, expected_per_host: 256, before_rules: false }
    }
}

impl Settings {
    /// Reads and checks the table. `usual_port` is the default of `ports`.
    pub(in crate::functions) fn read(
        setup: &Setup<'_>,
        usual_port: u16,
    ) -> Result<Self, SettingsError> {
        let mut settings: Self = setup.settings()?;
        let ports = settings.ports.get_or_insert_with(|| vec![usual_port]);
        ports.sort_unstable();
        ports.dedup();
        if ports.contains(&0) {
            return Err(SettingsError::new("ports", "0 is no port: use 1 to 65535"));
        }
        for (key, subject, found, most) in [
            ("ports", "their number", ports.len() as u32, PORTS_MAX),
            ("timeout_s", "it", settings.timeout_s, TIMEOUT_S_MAX),
            ("expected_per_host", "it", settings.expected_per_host, PER_HOST_MAX),
        ] {
            if !(1..=most).contains(&found) {
                let message = format!("{subject} is {found}; it must be 1 to {most}");
                return Err(SettingsError::new(key, message));
            }
        }
        Ok(settings)
    }

    /// Whether servers of the protocol listen at this port.
    #[inline]
    pub(in crate::functions) fn is_server_port(&self, port: u16) -> bool {
        self.ports.iter().flatten().any(|own| *own == port)
    }
}
