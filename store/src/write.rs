//! The writes that a transaction can consist of.
//!
//! This module is private, and [`crate::transaction`] offers [`Write`]: rkyv's derive makes
//! undocumented public types for variants with named fields, and they stay hidden here.

use crate::key::{Key, Value};
use crate::transaction::{Fill, Take};
use crate::types::PoolId;
use rkyv::{Archive, Deserialize, Serialize};

/// One write of a transaction.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
// A tag of its own is read faster than one that is hidden in a field.
#[repr(u8)]
pub enum Write {
    /// Sets the entry of `key`.
    Put {
        /// The entry's key.
        key: Key,
        /// The new value.
        value: Value,
        /// Places in key and value that receive the taken endpoint, if any.
        fill: Fill,
        /// Lifetime in seconds after the entry was last seen, at most
        /// [`crate::table::lifetimes::TTL_MAX_S`]. 0 means until it is deleted. A put counts as
        /// seeing the entry.
        ttl_s: u32,
    },
    /// Removes the entry of this key. It is no failure if there is none.
    Delete(Key),
    /// Raises the entry's version and leaves its value.
    Touch(Key),
    /// Adds to the little-endian 64-bit counter at a byte offset (a multiple of 8) of a value.
    Add {
        /// The entry's key.
        key: Key,
        /// Byte offset in the value.
        at: u8,
        /// The amount to add. The counter wraps.
        amount: i64,
    },
    /// Takes a port from the slot's pool, for the puts that follow in this transaction.
    Take(Take),
    /// Returns a port to the slot's pool.
    Return {
        /// The pool.
        pool: PoolId,
        /// IP protocol of the port space.
        protocol: u8,
        /// IPv4 address and port in network order.
        endpoint: [u8; 6],
    },
}

impl Write {
    /// Sets an entry that takes no port from a pool and lives until it is deleted.
    #[must_use]
    pub const fn put(key: Key, value: Value) -> Self {
        Self::Put { key, value, fill: Fill { key_at: None, value_at: None }, ttl_s: 0 }
    }
}
