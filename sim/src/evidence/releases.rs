//! C3 for packets: before the first packet that shows a choice leaves, a quorum has the deciding
//! entry and a node has begun to apply it.

use super::checks::{QUORUM, Violation, holders, owners};
use super::history::History;
use super::record::KeyNumber;
use crate::words;
use nearstate_store::key::ENDPOINT_V4;
use nearstate_store::{Entry, Key, Time};
use std::collections::BTreeMap;

/// The first packet that showed a caller's external endpoint or backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// When the packet left.
    pub at: Time,
    /// The caller, as [`Release::key`] returns it.
    pub key: KeyNumber,
    /// The chosen endpoint, as a number.
    pub port: u64,
}

/// Kinds of the entries that store an inside endpoint's external endpoint, and a client's backend.
const CHOICES: [u8; 2] = [1, 4];

fn end_number(bytes: &[u8]) -> u64 {
    let end = bytes[ENDPOINT_V4..ENDPOINT_V4 + 6].iter();
    end.fold(0, |number, byte| number << 8 | u64::from(*byte))
}

impl Release {
    /// Returns the key of a caller: its protocol and its endpoint as a number.
    #[must_use]
    pub const fn key(protocol: u8, end: u64) -> KeyNumber {
        KeyNumber((protocol as u64) << 48 | end)
    }

    /// Returns the caller that an entry belongs to, and the endpoint that was chosen for it.
    #[must_use]
    pub fn given(key: &Key, entry: &Entry) -> Option<(KeyNumber, u64)> {
        let caller = end_number(&key.ends().0.to_bytes());
        let chosen = end_number(&entry.value.to_bytes());
        CHOICES.contains(&key.kind()).then_some((Self::key(key.protocol(), caller), chosen))
    }
}

/// Checks all releases; see the module documentation.
pub(crate) fn released_after_commit(history: &History, releases: &[Release]) -> Vec<Violation> {
    let mut given = BTreeMap::new();
    for (at, entry) in history.in_order() {
        for pair in &entry.given {
            given.entry(*pair).or_insert((at, entry));
        }
    }
    let owners = owners(history);
    let mut found = Vec::new();
    for Release { at, key, port } in releases {
        let mut broke = |when: &str| {
            let text = format!("port {port:x} of {key} left at {} {when}", words::seconds(*at));
            found.push(Violation { property: "C3", text });
        };
        let Some((place, entry)) = given.get(&(*key, *port)) else {
            broke("without an entry");
            continue;
        };
        let holders = holders(history, owners.get(&(place.shard, entry.term)), entry, *at);
        if holders < QUORUM {
            broke(&format!("when {holders} nodes had the entry"));
        }
        if history.applied(*place, entry) > *at {
            broke("before the entry was applied");
        }
    }
    found
}
