//! The marker of a slot: the newest version of the cluster's settings by which a packet was judged
//! there. The pipe writes and reads it (`pipe/settings_check.rs`).

use nearstate_store::Value;

/// Returns the value of a marker.
#[must_use]
pub fn encode(version: u64) -> Value {
    let mut value = Value::ZERO;
    value.0[0] = version;
    value
}

/// Returns the version of the settings in a marker.
#[must_use]
pub const fn decode(value: &Value) -> u64 {
    value.0[0]
}

/// Describes a marker, or its absence, to operators.
pub(crate) fn describe(value: Option<&Value>) -> String {
    match value {
        Some(value) => format!("version {} of the settings decides", decode(value)),
        None => "the first version of the settings decides".to_owned(),
    }
}
