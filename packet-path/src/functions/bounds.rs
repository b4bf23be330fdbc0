//! Checks the numbers in the settings of functions.

use crate::extension::SettingsError;
use core::ops::RangeInclusive;

/// Checks the number under a key of a function's table.
pub(super) fn within<N: PartialOrd + core::fmt::Display>(
    key: &str,
    found: N,
    range: RangeInclusive<N>,
) -> Result<N, SettingsError> {
    if range.contains(&found) {
        return Ok(found);
    }
    let name = key.rsplit('.').next().unwrap_or(key);
    let message = format!("{name} is {found}; it must be {} to {}", range.start(), range.end());
    Err(SettingsError::new(key, message))
}
