//! Hints that name the flag with which the operator corrects an error of the client.

use nearstate_control::{RequestError, SettingsError, SlotsError};
use nearstate_store::server::client::ConnectError;
use std::error::Error;

const CLUSTER: &str = "give the cluster's name with --cluster or NEARSTATE_CLUSTER; it is the key \
                       `cluster` of the node's configuration";
const KEY_FILE: &str = "--key-file or NEARSTATE_KEY_FILE names the key file; it is the key \
                        `key-file` of the node's configuration";

/// Returns the hints for an error and its causes, each one once.
pub(super) fn of(error: &(dyn Error + 'static)) -> Vec<&'static str> {
    let mut hints = Vec::new();
    for cause in std::iter::successors(Some(error), |error| (*error).source()) {
        if let Some(error) = cause.downcast_ref() {
            hints.extend(of_request(error));
        } else if let Some(SlotsError::TooFew { .. }) = cause.downcast_ref() {
            hints.push("give a smaller --count");
        } else if let Some(SettingsError::LongNote) = cause.downcast_ref() {
            hints.push("give a shorter --note");
        }
    }
    hints.sort_unstable();
    hints.dedup();
    hints
}

fn of_request(error: &RequestError) -> Vec<&'static str> {
    match error {
        RequestError::AllFailed(errors) => errors.iter().flat_map(of_request).collect(),
        RequestError::OtherCluster { .. } => vec![CLUSTER],
        _ if error.is_about_key_file() => vec![KEY_FILE],
        RequestError::Handshake { source: ConnectError::Refused { reason, .. }, .. }
            if reason.is_about_keys() =>
        {
            vec![KEY_FILE]
        }
        _ => Vec::new(),
    }
}
