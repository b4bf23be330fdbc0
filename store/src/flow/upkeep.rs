//! The upkeep that an owner does for its shard: ending expired entries, and reporting seen packets
//! to the other replicas.
//!
//! This module defines the input ([`UpkeepClock`]), the resulting proposals ([`Upkeep`]), and the
//! rules for the ends of entries ([`EntryRules`]), which the code that writes the entries supplies.
//! Each piece of work is limited, so that commits do not wait long for it.

use crate::Entry;
use crate::key::Key;
use crate::limits::SEEN_NOTES_MAX;
use crate::pools::block_journal::{BLOCK_RECORDS_AT_ONCE, BlockRecord};
use crate::transaction::{
    CONDITIONS_MAX, Condition, SeenNote, Transaction, TransactionId, WRITES_MAX, Write,
};
use crate::types::{PoolId, SlotId, Term, Time, Version};
use arrayvec::ArrayVec;
use core::fmt;

/// Most expiries in one piece of work.
pub const EXPIRIES_MAX: usize = crate::table::lifetimes::DUE_AT_ONCE;
/// Most timers that one piece of work checks.
pub const TIMERS_AT_ONCE: u32 = 1024;
/// Most cells that one piece of work scans for marks.
pub const CELLS_AT_ONCE: u32 = 1 << 15;
/// Most partners of an entry. An entry only expires together with its partners.
pub const PARTNERS_MAX: usize = CONDITIONS_MAX - 2;

/// Default time within which all replicas know of seen packets.
pub const SOFT_STATE_MS: u64 = 1_000;
/// Number of passes over all marks in which every packet count is reported once.
pub const TALLY_PASSES: u32 = 8;

/// Limits for the loss of soft state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SoftTerms {
    /// Time within which seen packets are replicated. A failed owner loses the reports of this
    /// time. Changes of less than an eighth of an entry's lifetime are not reported, so for
    /// long-lived entries more may be missing. (A new owner takes this into account; see
    /// `flow::expiry`.) Packet counts are replicated within [`TALLY_PASSES`] times this time.
    pub within_ms: u64,
}

impl Default for SoftTerms {
    fn default() -> Self {
        Self { within_ms: SOFT_STATE_MS }
    }
}

impl SoftTerms {
    /// Shortest delay between the last-seen time in the log and the owner's mark that is worth a
    /// report, for an entry with this lifetime. Half of `within_ms` is left for the commit in a
    /// busy group.
    #[must_use]
    pub const fn worth_ms(self, ttl_ms: u64) -> u64 {
        let eighth = ttl_ms / 8;
        let half = self.within_ms / 2;
        if eighth > half { eighth } else { half }
    }
}

/// The times and the term of an owner's upkeep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UpkeepClock {
    /// The shard's time, as a new log entry would carry it.
    pub time_ms: u64,
    /// The time of this node's clock, which is also the time of marks.
    pub now: Time,
    /// The term in which this node owns the shard.
    pub term: Term,
}

/// A proposal that ends an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The slot of all its keys.
    pub slot: SlotId,
    /// Conditions: the entry was not seen or changed in the meantime.
    pub conditions: ArrayVec<Condition, CONDITIONS_MAX>,
    /// Writes that end the entry.
    pub writes: ArrayVec<Write, WRITES_MAX>,
}

impl Expiry {
    /// Makes a transaction with this id.
    #[must_use]
    pub fn into_transaction(self, id: TransactionId) -> Transaction {
        let Self { slot, conditions, writes } = self;
        Transaction { id, slot, conditions, writes }
    }
}

/// One piece of upkeep work. The caller reuses it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// Ends of expired entries, at most [`EXPIRIES_MAX`].
    pub expiries: Vec<Expiry>,
    /// Reports of seen packets, at most [`SEEN_NOTES_MAX`].
    pub seen: Vec<SeenNote>,
    /// Records of port blocks for the log output, at most [`BLOCK_RECORDS_AT_ONCE`].
    pub blocks: Vec<BlockRecord>,
    /// Whether reports of seen packets are wanted now. Otherwise they wait.
    pub wants_seen: bool,
    /// If set, the call only reports all seen and counted packets at once, from this cell on,
    /// because the owner is about to hand over the shard. The call raises it to the next cell.
    pub tells_all_from: Option<u32>,
    /// Number of checked timers.
    pub steps: u32,
    /// Number of cells scanned for marks.
    pub cells: u32,
    /// Whether there is more work than one call does.
    pub is_more: bool,
}

impl Upkeep {
    /// Makes an empty piece of work with allocated buffers, because a baseline works on the packet
    /// path.
    #[must_use]
    pub fn new() -> Self {
        Self {
            expiries: Vec::with_capacity(EXPIRIES_MAX),
            seen: Vec::with_capacity(SEEN_NOTES_MAX),
            blocks: Vec::with_capacity(BLOCK_RECORDS_AT_ONCE),
            ..Self::default()
        }
    }

    /// Removes the content and keeps the buffers.
    pub fn clear(&mut self) {
        self.expiries.clear();
        self.seen.clear();
        self.blocks.clear();
        (self.steps, self.cells, self.is_more) = (0, 0, false);
    }
}

/// Lifetime and idle time of an entry, for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryTimer {
    /// Lifetime in seconds after the entry was last seen. 0 means no end.
    pub ttl_s: u32,
    /// Time since the entry was last seen, as far as known.
    pub idle_ms: u64,
}

/// The effects of an entry's end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ending {
    /// Partner entries with their own lifetimes. No entry ends while one of its partners is seen.
    pub partners: ArrayVec<Key, PARTNERS_MAX>,
    /// Another entry that must not change before the writes take effect, and its version.
    pub unchanged: Option<(Key, Version)>,
    /// Writes that end the entry. Without writes nothing ends.
    pub writes: ArrayVec<Write, WRITES_MAX>,
}

/// A port of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PoolPort {
    /// The pool.
    pub pool: PoolId,
    /// IP protocol of the port space.
    pub protocol: u8,
    /// IPv4 address and port in network order.
    pub endpoint: [u8; 6],
}

/// Expiry rules, supplied by the code that writes the entries. They must be pure and give the same
/// answers on every node.
pub trait EntryRules: Send + Sync + fmt::Debug {
    /// Adds the effects of this entry's end to `ending`, which is empty.
    fn end(&self, key: &Key, entry: &Entry, ending: &mut Ending);

    /// Adds the effects of this entry's expiry to `ending`, which is empty. The default is the
    /// normal end of the entry. `look` reads other entries.
    fn expire(
        &self,
        (key, entry): (&Key, &Entry),
        look: &dyn Fn(&Key) -> Option<Entry>,
        ending: &mut Ending,
    ) {
        let _ = look;
        self.end(key, entry, ending);
    }

    /// Index of the first of the two words in the entry's value that count packets and bytes, if it
    /// has them. Reports of seen packets raise them without a new version, and a put does not
    /// change them.
    fn tally(&self, key: &Key) -> Option<usize> {
        let _ = key;
        None
    }

    /// The port that this entry uses. A port in use has exactly one such entry.
    fn port(&self, key: &Key, entry: &Entry) -> Option<PoolPort>;
}

/// Learns of each entry for which an owner proposes the end. A proposal may fail, or be repeated.
#[doc(hidden)]
pub trait EndWatcher: Send + Sync + fmt::Debug {
    fn watches(&self, key: &Key) -> bool;

    /// Must not block. `idle_ms` is `None` if an operator ends the entry.
    fn on_end(&self, key: &Key, entry: &Entry, idle_ms: Option<u64>);
}

/// Rules for entries that end alone and use no ports.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlainRules;

impl EntryRules for PlainRules {
    fn end(&self, key: &Key, _: &Entry, ending: &mut Ending) {
        ending.writes.push(Write::Delete(*key));
    }

    fn port(&self, _: &Key, _: &Entry) -> Option<PoolPort> {
        None
    }
}
