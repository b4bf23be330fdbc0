//! How a founder gets the settings that other starting nodes have saved. The edge: connects.
//!
//! The question is two bytes. The answer repeats them, and the node's file follows. Members, nodes
//! without saved settings and nodes of earlier releases refuse the question.

use super::saved::SavedSettings;
use futures::future::join_all;
use nearstate_store::server::client::{Client, Wanted};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// The first byte of the message, and its version.
pub(in crate::service::join) const QUESTION: [u8; 2] = [0xab, 1];
/// Timeout for a connection, and for an answer. A slower node offers its settings as a member.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the answer of a node that has saved these settings.
pub(in crate::service::join) fn answer(saved: &SavedSettings) -> Vec<u8> {
    [&QUESTION[..], saved.encode().as_bytes()].concat()
}

fn read_answer(bytes: &[u8]) -> Option<SavedSettings> {
    SavedSettings::decode(bytes.strip_prefix(&QUESTION)?, 0)
}

/// Decodes an answer and encodes it again, for the fuzzer. Returns `None` if it is invalid.
#[must_use]
#[doc(hidden)]
pub fn recode_saved_settings(bytes: &[u8]) -> Option<Vec<u8>> {
    read_answer(bytes).as_ref().map(answer)
}

/// Asks at all addresses at once.
pub(super) async fn ask_all(cluster: &Wanted, others: BTreeSet<SocketAddr>) -> Vec<SavedSettings> {
    let ask = |address| async move {
        let client = Client::connect_to(cluster.clone(), address, TIMEOUT).await.ok()?;
        read_answer(&client.call(QUESTION.to_vec(), TIMEOUT).await.ok()?)
    };
    join_all(others.into_iter().map(ask)).await.into_iter().flatten().collect()
}
