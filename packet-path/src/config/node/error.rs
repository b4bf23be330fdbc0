//! The errors in the configuration of a node.

use crate::config::router::RouterConfigError;
use crate::config::text::TextError;
use nearstate_store::consensus::TimingError;
use thiserror::Error;

/// Reasons why a configuration is invalid.
#[derive(Debug, Error)]
pub enum NodeConfigError {
    /// The text is not TOML, has an unknown key, or a value has the wrong type.
    #[error("{0}")]
    Toml(#[from] toml::de::Error),
    /// The text is wrong; the error contains the line and a correction.
    #[error(transparent)]
    Text(#[from] TextError),
    /// A value is not in the allowed range.
    #[error("`{key}` is {found}; it must be {expected}")]
    Range {
        /// The setting.
        key: &'static str,
        /// The configured value.
        found: String,
        /// The allowed values.
        expected: String,
    },
    /// The times for elections and leases do not fit together.
    #[error("`timing`: {0}")]
    Timing(#[from] TimingError),
    /// The router's configuration is invalid.
    #[error(transparent)]
    Router(#[from] RouterConfigError),
    /// Two settings contradict each other.
    #[error("{0}")]
    Conflict(&'static str),
}

impl NodeConfigError {
    /// Returns the path of the wrong key, if the message does not contain its line.
    #[must_use]
    pub const fn key(&self) -> Option<&'static str> {
        match self {
            Self::Range { key, .. } => Some(key),
            Self::Timing(_) => Some("timing"),
            Self::Router(_) => Some("router"),
            Self::Toml(_) | Self::Text(_) | Self::Conflict(_) => None,
        }
    }
}
