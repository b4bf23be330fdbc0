//! The REST API: its server in a node, and the commands that let clients in.

pub(super) mod login;
pub(super) mod server;
pub(super) mod token;

use std::time::{Duration, UNIX_EPOCH};

/// Returns a time in the form of RFC 3339.
fn time_text(since_1970_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(since_1970_ms);
    humantime::format_rfc3339_seconds(time).to_string()
}
