//! The cluster's key, or its two keys while an operator changes it.
//!
//! Every process with such a key is trusted; connections without one are refused. Keys carry no
//! identity and no date. Logs and messages never show a key, only its name, which is a short hash.
//!
//! A key that replaces another one ends with the name of that one, and its other 224 bits are
//! random. So two keys tell which is newer, however their file was copied or edited.
//!
//! Copies of a [`ClusterKey`] share its contents. So a change reaches every part of a node at once,
//! and connections that were opened with a removed key end ([`super::transport`]).

pub use super::key_file::{ClusterKeyError, KeyFileChange};
use core::fmt;
use snow::params::HashChoice;
use snow::resolvers::{CryptoResolver, RingResolver};
use tokio::sync::watch;

/// Bytes of a key.
pub const KEY_BYTES: usize = 32;
/// Largest number of keys that are valid at the same time.
pub const KEYS_MAX: usize = 2;
/// Bytes of the hash that names a key.
const NAME_BYTES: usize = 4;
const HASH_BYTES: usize = 32;
/// Purpose of the hash, so that it equals no other hash of the key.
const NAME_PURPOSE: &[u8] = b"nearstate name of a cluster key";

/// One secret key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret([u8; KEY_BYTES]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    pub(crate) const fn new(bytes: [u8; KEY_BYTES]) -> Self {
        Self(bytes)
    }

    pub(crate) const fn bytes(&self) -> &[u8; KEY_BYTES] {
        &self.0
    }

    /// Returns a name that tells two keys apart and does not help to guess them.
    fn name(&self) -> String {
        self.name_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn name_bytes(&self) -> [u8; NAME_BYTES] {
        let hash = RingResolver.resolve_hash(&HashChoice::SHA256);
        let mut hash = hash.expect("the library has the hash of its pattern");
        let mut digest = [0; HASH_BYTES];
        hash.input(NAME_PURPOSE);
        hash.input(&self.0);
        hash.result(&mut digest);
        core::array::from_fn(|at| digest[at])
    }

    /// Turns this random key into the successor of another one.
    pub(super) fn succeeding(mut self, older: Self) -> Self {
        self.0[KEY_BYTES - NAME_BYTES..].copy_from_slice(&older.name_bytes());
        self
    }

    /// Whether this key was made to replace another one. Keys of release 0.2.0 do not tell.
    pub(super) fn succeeds(&self, older: Self) -> bool {
        self.0.ends_with(&older.name_bytes())
    }
}

/// The valid keys. New connections use the first one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Keys {
    pub(super) first: Secret,
    pub(super) second: Option<Secret>,
}

impl Keys {
    fn all(self) -> impl Iterator<Item = Secret> {
        [Some(self.first), self.second].into_iter().flatten()
    }

    fn contains(self, secret: Secret) -> bool {
        self.all().any(|key| key == secret)
    }
}

/// The cluster's secret key, or two keys while it is changed. Copies share the contents.
#[derive(Clone)]
pub struct ClusterKey(watch::Sender<Keys>);

/// The two keys of a change, each by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeySuccession {
    /// The key that the change ends.
    pub older: ClusterKey,
    /// The key that replaces it.
    pub newer: ClusterKey,
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(secret)")
    }
}

impl PartialEq for ClusterKey {
    fn eq(&self, other: &Self) -> bool {
        self.keys() == other.keys()
    }
}

impl Eq for ClusterKey {}

impl ClusterKey {
    /// Makes a key of these bytes. They must be impossible to guess.
    #[must_use]
    pub fn new(bytes: [u8; KEY_BYTES]) -> Self {
        Self::of(Keys { first: Secret(bytes), second: None })
    }

    /// Makes the two keys that are valid during a change. The first one opens connections,
    /// and both are accepted.
    #[must_use]
    pub fn changing(first: [u8; KEY_BYTES], second: [u8; KEY_BYTES]) -> Self {
        Self::of(Keys { first: Secret(first), second: Some(Secret(second)) })
    }

    pub(super) fn of(keys: Keys) -> Self {
        Self(watch::Sender::new(keys))
    }

    pub(super) fn keys(&self) -> Keys {
        *self.0.borrow()
    }

    /// Replaces the contents of all copies of this key. Returns whether they have changed.
    pub fn replace(&self, newer: &Self) -> bool {
        let newer = newer.keys();
        self.0.send_if_modified(|keys| core::mem::replace(keys, newer) != newer)
    }

    /// Returns the names of the valid keys, beginning with the one that opens connections. A name
    /// is a hash of eight digits, by which operators compare the keys of two hosts.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.keys().all().map(|secret| secret.name()).collect()
    }

    /// Returns the old and the new key of a change. `None` for one key, and for two keys of which
    /// neither was made to replace the other.
    #[must_use]
    pub fn succession(&self) -> Option<KeySuccession> {
        let Keys { first, second } = self.keys();
        let orders = [[first, second?], [second?, first]];
        let keys = orders.into_iter().find(|[older, newer]| newer.succeeds(*older))?;
        let [older, newer] = keys.map(|secret| Self::new(secret.0));
        Some(KeySuccession { older, newer })
    }

    /// Returns the keys to try in this order when a connection is opened.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = Secret> + use<> {
        self.keys().all()
    }

    /// Returns whether a connection that was opened with this key may go on.
    pub(crate) fn accepts(&self, secret: Secret) -> bool {
        self.keys().contains(secret)
    }

    /// Resolves when a key is no longer valid.
    pub(crate) async fn until_removed(&self, secret: Secret) {
        // This copy has the sender, so the wait cannot fail.
        let _ = self.0.subscribe().wait_for(|keys| !keys.contains(secret)).await;
    }

    /// Resolves when new connections use another key than this one, and returns that key.
    pub(crate) async fn until_succeeded(&self, secret: Secret) -> Secret {
        let mut keys = self.0.subscribe();
        // As above.
        let newer = keys.wait_for(|keys| keys.first != secret).await.map(|keys| keys.first);
        newer.unwrap_or(secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const OLD: [u8; KEY_BYTES] = [1; KEY_BYTES];
    const NEW: [u8; KEY_BYTES] = [2; KEY_BYTES];

    #[test]
    fn a_change_reaches_all_copies_and_the_connections_of_each_key() {
        let key = ClusterKey::new(OLD);
        let copy = key.clone();
        let [old, new] = [OLD, NEW].map(Secret);
        let states = || {
            let removed = copy.until_removed(old).now_or_never().is_some();
            (copy.accepts(new), copy.until_succeeded(old).now_or_never(), removed)
        };
        for (keys, expected) in [
            (ClusterKey::changing(OLD, NEW), (true, None, false)),
            (ClusterKey::changing(NEW, OLD), (true, Some(new), false)),
            (ClusterKey::new(NEW), (true, Some(new), true)),
            (ClusterKey::new(OLD), (false, None, false)),
        ] {
            assert!(key.replace(&keys) && !key.replace(&keys));
            assert_eq!(states(), expected, "{:?}", keys.names());
            assert!(copy == keys);
        }
    }

    #[test]
    fn a_successor_is_recognised_in_either_order() {
        let new = Secret(NEW).succeeding(Secret(OLD)).0;
        let expected = KeySuccession { older: ClusterKey::new(OLD), newer: ClusterKey::new(new) };
        assert_eq!(ClusterKey::changing(OLD, new).succession().as_ref(), Some(&expected));
        assert_eq!(ClusterKey::changing(new, OLD).succession(), Some(expected));
        assert_eq!(ClusterKey::changing(OLD, NEW).succession(), None);
        assert_eq!(ClusterKey::new(new).succession(), None);
    }

    #[test]
    fn names_tell_keys_apart_and_follow_their_order() {
        let names = ClusterKey::changing(OLD, NEW).names();
        assert_eq!(names[..1], ClusterKey::new(OLD).names());
        assert_eq!(names[1..], ClusterKey::new(NEW).names());
        assert_ne!(names[0], names[1]);
        assert!(names.iter().all(|name| name.len() == NAME_BYTES * 2), "{names:?}");
    }
}
