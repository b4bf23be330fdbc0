//! Reads of a shard's table in this process. A trait, so that tests can use machines without a
//! table.

use crate::net::messages::Reading;
use crate::table::reader::TableReader;
use crate::tally::Tally;
use crate::types::{ShardId, SlotId, Time};
use crate::{Entry, Key};
use std::path::PathBuf;

/// The location of a shard's table for other processes on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionAddress {
    /// The file to map.
    pub path: PathBuf,
}

/// Reads a shard's table in this node's memory. The lease tells whether the results are current.
pub trait LocalReads: Send + Sync {
    /// Returns the entry of a key.
    fn get(&self, key: &Key) -> Option<Entry>;

    /// Returns whether the shard holds a slot. Call this after a read: the result counts only if it
    /// does.
    fn holds(&self, slot: SlotId) -> bool {
        let _ = slot;
        true
    }

    /// Returns the shard that a slot is moving to, if any.
    fn moving_to(&self, slot: SlotId) -> Option<ShardId> {
        self.whither(slot)
    }

    /// Earlier name of [`LocalReads::moving_to`].
    #[doc(hidden)]
    fn whither(&self, slot: SlotId) -> Option<ShardId> {
        let _ = slot;
        None
    }

    /// Records that packets on another node have found the entry of a key, up to a time.
    fn note_seen(&self, _key: &Key, _at: Time, _tally: Tally) {}

    /// Returns the number of entries that the table has room for.
    fn capacity(&self) -> u32 {
        0
    }
}

impl LocalReads for TableReader {
    fn get(&self, key: &Key) -> Option<Entry> {
        self.get(key)
    }

    fn holds(&self, slot: SlotId) -> bool {
        self.holds(slot)
    }

    fn moving_to(&self, slot: SlotId) -> Option<ShardId> {
        self.moving_to(slot)
    }

    fn note_seen(&self, key: &Key, at: Time, tally: Tally) {
        // A missing entry is not an error here.
        let mut entry = Entry::BLANK;
        let _ = self.get_seen(key, self.hash(key), (at, tally), &mut entry);
    }

    fn capacity(&self) -> u32 {
        self.capacity()
    }
}

/// Reads a key and checks the slot afterwards, so that the result is valid.
pub(crate) fn reading(reads: &dyn LocalReads, slot: SlotId, key: &Key) -> Reading {
    let entry = reads.get(key);
    if reads.holds(slot) { Reading::from(entry) } else { Reading::NotHere(reads.moving_to(slot)) }
}
