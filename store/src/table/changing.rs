//! The *changing* keys of a follower: those that a received log entry may alter once it is applied.
//!
//! The owner may have applied that entry already, so the follower must not answer reads of such a
//! key. Its cell has the stamp 0 until then ([`super::following`]).

use crate::key::Key;
use crate::types::LogIndex;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use std::collections::VecDeque;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct ChangingKeys {
    /// The last entry that may alter each key. Never iterated, so its order does not matter.
    last: HashMap<Key, LogIndex>,
    /// The changes in the order of their arrival.
    order: VecDeque<(LogIndex, Key)>,
}

impl ChangingKeys {
    /// Returns the number of changes that wait.
    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    #[inline(always)]
    pub(super) fn contains(&self, key: &Key) -> bool {
        !self.order.is_empty() && self.has(key)
    }

    #[inline(never)]
    fn has(&self, key: &Key) -> bool {
        self.last.contains_key(key)
    }

    /// Notes a change. Returns whether the key was not changing before.
    pub(super) fn add(&mut self, key: Key, index: LogIndex) -> bool {
        self.order.push_back((index, key));
        let keys = self.last.len();
        self.last.entry(key).and_modify(|last| *last = index.max(*last)).or_insert(index);
        self.last.len() > keys
    }

    /// Removes and returns a key without changes behind `applied`. A change that a new leader has
    /// cut from the log ends with the entry that took its place.
    pub(super) fn pop_settled(&mut self, applied: LogIndex) -> Option<Key> {
        loop {
            let (_, key) = self.order.pop_front_if(|(index, _)| *index <= applied)?;
            match self.last.entry(key) {
                Entry::Occupied(last) if *last.get() <= applied => {
                    return Some(last.remove_entry().0);
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_changes_until_its_last_entry_is_applied() {
        let one = Key([1; 5]);
        let two = Key([2; 5]);
        let mut keys = ChangingKeys::default();
        assert!(keys.add(one, LogIndex(5)) && keys.add(two, LogIndex(6)));
        // The second of these comes from a new leader with a shorter log.
        assert!(!keys.add(one, LogIndex(8)) && !keys.add(one, LogIndex(7)));
        assert_eq!(keys.pop_settled(LogIndex(7)), Some(two));
        assert_eq!(keys.pop_settled(LogIndex(7)), None);
        assert!(keys.contains(&one) && !keys.contains(&two));
        assert_eq!(keys.pop_settled(LogIndex(8)), Some(one));
        assert_eq!((keys.pop_settled(LogIndex(8)), keys.len()), (None, 0));
    }
}
