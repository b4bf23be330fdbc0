//! The compact memory of the RIB: records with small numbers, and shared attribute sets.

use hashbrown::HashTable;
use siphasher::sip::SipHasher13;
use std::hash::{Hash, Hasher};
use std::num::NonZeroU32;
use std::ops::{Index, IndexMut};

/// The number of a record in a [`Slab`].
pub(crate) type Key = NonZeroU32;

/// Records that keep their numbers.
pub(crate) struct Slab<T> {
    records: Vec<Option<T>>,
    free: Vec<Key>,
}

impl<T> Slab<T> {
    pub(crate) fn new() -> Self {
        Self { records: vec![None], free: Vec::new() }
    }

    pub(crate) fn insert(&mut self, record: T) -> Key {
        let key = self.free.pop().unwrap_or_else(|| {
            self.records.push(None);
            Key::new(self.records.len() as u32 - 1).expect("the first place stays empty")
        });
        self.records[key.get() as usize] = Some(record);
        key
    }

    pub(crate) fn remove(&mut self, key: Key) -> T {
        self.free.push(key);
        self.records[key.get() as usize].take().expect("the record exists")
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.records.iter().flatten()
    }
}

impl<T> Index<Key> for Slab<T> {
    type Output = T;

    fn index(&self, key: Key) -> &T {
        self.records[key.get() as usize].as_ref().expect("the record exists")
    }
}

impl<T> IndexMut<Key> for Slab<T> {
    fn index_mut(&mut self, key: Key) -> &mut T {
        self.records[key.get() as usize].as_mut().expect("the record exists")
    }
}

struct Counted<S> {
    set: S,
    hash: u64,
    users: u32,
}

/// Keeps one copy of each set.
pub(crate) struct Sets<S> {
    records: Slab<Counted<S>>,
    by_hash: HashTable<Key>,
    /// A secret key keeps a peer from choosing sets with equal hashes.
    hasher: SipHasher13,
}

impl<S: Eq + Hash> Sets<S> {
    pub(crate) fn new(seed: u64) -> Self {
        let hasher = SipHasher13::new_with_keys(seed, !seed);
        Self { records: Slab::new(), by_hash: HashTable::new(), hasher }
    }

    /// Returns the number of a set, and counts one user.
    pub(crate) fn intern(&mut self, set: S) -> Key {
        let mut hasher = self.hasher;
        set.hash(&mut hasher);
        let hash = hasher.finish();
        let known = self.by_hash.find(hash, |key| self.records[*key].set == set).copied();
        let key = known.unwrap_or_else(|| {
            let key = self.records.insert(Counted { set, hash, users: 0 });
            self.by_hash.insert_unique(hash, key, |key| self.records[*key].hash);
            key
        });
        self.share(key);
        key
    }

    pub(crate) fn share(&mut self, key: Key) {
        self.records[key].users += 1;
    }

    pub(crate) fn release(&mut self, key: Key) {
        self.records[key].users -= 1;
        if self.records[key].users == 0 {
            let hash = self.records.remove(key).hash;
            if let Ok(entry) = self.by_hash.find_entry(hash, |other| *other == key) {
                entry.remove();
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.by_hash.len()
    }
}

impl<S> Index<Key> for Sets<S> {
    type Output = S;

    fn index(&self, key: Key) -> &S {
        &self.records[key].set
    }
}
