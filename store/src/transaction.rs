//! Transactions: conditions and writes on the keys of one slot, and their possible outcomes.
//!
//! The conditions are checked and the writes are done at one log index, all or none. The machine
//! remembers the outcome by the transaction's id, so a retry takes effect once.

use crate::key::Key;
use crate::tally::Tally;
use crate::types::{LogIndex, PoolId, ShardId, SlotId, Time, Version};
pub use crate::write::Write;
use arrayvec::ArrayVec;
use rkyv::{Archive, Deserialize, Serialize};

/// Most conditions of one transaction.
pub const CONDITIONS_MAX: usize = 4;
/// Most writes of one transaction.
pub const WRITES_MAX: usize = 6;

/// Identifies a transaction by its client and a serial number. `client` is unique for one run of
/// one pipe; the serials of a client rise by one.
#[derive(
    Archive,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
)]
pub struct TransactionId {
    /// The client: `node id << 16 | pipe`.
    pub client: u64,
    /// Serial number of the transaction, from 1.
    pub serial: u64,
}

/// A condition that must hold for a transaction to take effect.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// No entry has this key.
    Absent(Key),
    /// An entry has this key.
    Present(Key),
    /// The entry of this key has exactly this version.
    Version(Key, Version),
    /// The entry has exactly this version and a lifetime, and was not seen during that lifetime.
    /// Expiry transactions have this condition; a refresh that comes first makes it fail.
    Expired(Key, Version),
}

/// Places in the key or value of a [`Write::Put`] that receive the endpoint taken by an earlier
/// [`Write::Take`] of the same transaction: 6 bytes, IPv4 address and port in network order.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Fill {
    /// Byte offset in the key, if the key receives the endpoint.
    pub key_at: Option<u8>,
    /// Byte offset in the value, if the value receives the endpoint.
    pub value_at: Option<u8>,
}

/// A request for a port from a slot's pool.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Take {
    /// The pool to take from.
    pub pool: PoolId,
    /// IP protocol: TCP, UDP and ICMP have separate port spaces.
    pub protocol: u8,
    /// The subscriber's address, IPv4-mapped. Quotas and port blocks are counted per holder.
    pub holder: [u8; 16],
    /// The flow's port on the inside. The taken port has the same parity (RFC 4787 REQ-4).
    pub like_port: u16,
    /// Selects one of the free ports. It must be unpredictable for outsiders (RFC 6056).
    pub dice: u32,
    /// The external port that the holder asks for by name, if any.
    pub wish: Wish,
}

/// A port that a holder asks for by name (RFC 6887 section 11.1): IPv4 address and port in network
/// order, address 0.0.0.0 for any. The holder gets the port if it is free in one of the holder's
/// blocks.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Wish {
    /// Any port will do.
    #[default]
    Any,
    /// This port, or any other if it is not available.
    Rather([u8; 6]),
    /// This port or none.
    Only([u8; 6]),
}

/// Conditions and writes on keys of one slot, decided at one log index.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, Default)]
pub struct Transaction {
    /// Identifies retries, so that the transaction takes effect once.
    pub id: TransactionId,
    /// The slot of all its keys.
    pub slot: SlotId,
    /// All of them must hold.
    pub conditions: ArrayVec<Condition, CONDITIONS_MAX>,
    /// Done in order, all or none.
    pub writes: ArrayVec<Write, WRITES_MAX>,
}

impl Transaction {
    /// Whether the transaction writes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Removes conditions and writes.
    #[inline]
    pub fn clear(&mut self) {
        self.conditions.clear();
        self.writes.clear();
    }

    /// Overwrites this transaction in place. Only used elements are copied: a `Transaction` has
    /// about a kilobyte, and most are mostly empty.
    #[inline]
    pub fn copy_from(&mut self, other: &Self) {
        self.clear();
        (self.id, self.slot) = (other.id, other.slot);
        let conditions = self.conditions.try_extend_from_slice(&other.conditions);
        let writes = self.writes.try_extend_from_slice(&other.writes);
        debug_assert!(conditions.is_ok() && writes.is_ok(), "both have as much room");
    }
}

/// Reasons to refuse a transaction that do not depend on its conditions.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The shard's table has no place for another entry.
    TableFull,
    /// The slot's pool has no port left.
    PoolEmpty,
    /// The holder has all the port blocks that its quota allows.
    QuotaReached,
    /// The shard does not hold this slot: the client's map is out of date.
    NotThisSlot,
    /// The shard has forgotten outcomes of this age. Whether the transaction took effect is
    /// unknown.
    IdForgotten,
    /// A write is invalid: a fill without a take, an offset out of range, or an unknown pool.
    Malformed,
    /// The shard has used all versions. It accepts no more writes.
    VersionsUsedUp,
}

/// The result of a transaction.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The transaction took effect at this index.
    Committed(LogIndex),
    /// The condition with this number in the list did not hold. Nothing was changed.
    ConditionFailed(u8),
    /// The shard refused the transaction. Nothing was changed.
    Refused(Refusal),
    /// The slot is moving to this shard, and nothing was changed. The slot may have arrived there
    /// already. If the move is cancelled, the slot stays at the source.
    Elsewhere(ShardId),
}

/// Reports that packets keep an entry alive. The log carries this soft state to all replicas.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeenNote {
    /// The entry's key. The note has no effect if there is no such entry.
    pub key: Key,
    /// Time between the last packet and the sending of the note.
    pub age_ms: u32,
    /// Packets and bytes counted since the last note.
    pub tally: Tally,
}

impl SeenNote {
    /// When the entry was last seen, by the receiver's clock.
    #[must_use]
    pub const fn seen_at(&self, now: Time) -> Time {
        Time(now.0.saturating_sub(self.age_ms as u64 * 1_000_000))
    }
}

/// Transactions and notes of one log entry, with the time at which they are decided.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Batch {
    /// The shard's time in milliseconds, set by its owner. A new owner continues the time of the
    /// previous owner with its own clock. The machine never lets the shard's time fall.
    pub time_ms: u64,
    /// In the order in which they are decided.
    pub transactions: Vec<Transaction>,
    /// Notes of seen entries, applied before the transactions. They do not raise an entry's
    /// version.
    pub seen: Vec<SeenNote>,
}
