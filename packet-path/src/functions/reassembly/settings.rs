//! Reads `[chain.reassembly]`: the bounds of stored bytes, and the policies beyond them.

use crate::extension::SettingsError;
use crate::functions::bounds::within;
use serde::Deserialize;

/// A reader may keep 128 KiB, and a long frame must fit behind them.
const DIRECTION_BYTES_MIN: u64 = 256 << 10;
/// A pipe's cache must hold a whole direction when its hole is filled.
const DIRECTION_BYTES_MAX: u64 = 8 << 20;
/// A snapshot of the shard must still be small enough to send.
const SHARD_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Settings {
    pub(super) direction_bytes: u64,
    pub(super) subscriber_bytes: u64,
    pub(super) shard_bytes: u64,
    pub(super) when_full: WhenFull,
    pub(super) midstream: Midstream,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            direction_bytes: 1 << 20,
            subscriber_bytes: 64 << 20,
            shard_bytes: 256 << 20,
            when_full: WhenFull::Drop,
            midstream: Midstream::Inspect,
        }
    }
}

/// What happens to a packet for which a bound leaves no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum WhenFull {
    Drop,
    /// Its flow passes unseen from then on.
    Pass,
}

/// What happens to a TCP connection that has begun without the function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Midstream {
    Inspect,
    Pass,
    Drop,
}

impl Settings {
    pub(super) fn checked(self) -> Result<Self, SettingsError> {
        within("direction_bytes", self.direction_bytes, DIRECTION_BYTES_MIN..=DIRECTION_BYTES_MAX)?;
        within("subscriber_bytes", self.subscriber_bytes, DIRECTION_BYTES_MIN..=SHARD_BYTES_MAX)?;
        within("shard_bytes", self.shard_bytes, DIRECTION_BYTES_MIN..=SHARD_BYTES_MAX)?;
        Ok(self)
    }
}
