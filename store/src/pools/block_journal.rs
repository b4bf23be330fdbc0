//! Records of port blocks: one when a block is given to a holder, and one when it is free again
//! (RFC 6888 REQ-14; RFC 7422 has the same goal). An operator can find the subscriber behind an
//! external endpoint with them. They never contain a destination (REQ-12).
//!
//! Every replica that applies the log makes the same records, with the shard's own time. Only the
//! owner writes them to its log output. A new owner also writes the records of the last
//! [`OVERLAP_MS`], because the previous owner may not have written them. Records may therefore be
//! written twice, with identical text, but none is lost. Records are not replicated state: a
//! replica that starts from a snapshot only has later ones.
//!
//! In a NAT with fewer blocks than slots, two records can overlap. A port then belongs to the one
//! that begins closest below it.
//!
//! ```text
//! block=198.19.0.7:1088-1151 holder=10.0.0.9 pool=0 slot=17 time_ms=1763900000123 given
//! block=198.19.0.7:1088-1151 holder=10.0.0.9 pool=0 slot=17 time_ms=1763903600456 free
//! ```

use super::spec::BLOCK_PORTS;
use crate::key::Address;
use crate::types::{PoolId, SlotId, Term};
use core::fmt;
use core::net::Ipv4Addr;
use std::collections::VecDeque;

/// Most records that a replica stores. The oldest ones are dropped first.
pub const BLOCK_RECORDS_MAX: usize = 8192;
/// Most records that are taken at once.
pub const BLOCK_RECORDS_AT_ONCE: usize = 1024;
/// Time before the start of its ownership from which a new owner writes records.
pub const OVERLAP_MS: u64 = 10_000;

/// A port block was given to a holder, or is free again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRecord {
    /// The shard's time.
    pub time_ms: u64,
    /// The first pool of the block's NAT.
    pub pool: PoolId,
    /// The block's slot.
    pub slot: SlotId,
    /// The block's address and first port. If slots share the block, the first port of this slot.
    pub first: (Ipv4Addr, u16),
    /// The subscriber's address, IPv4-mapped.
    pub holder: [u8; 16],
    /// Whether the block was given to the holder. Otherwise it is free again.
    pub is_given: bool,
    /// What the holder has now.
    pub of_holder: BlockShare,
    /// What all holders of the slot have now.
    pub of_slot: BlockShare,
}

/// How many blocks are held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockShare {
    /// So many.
    pub held: u32,
    /// Of so many that may be.
    pub of: u32,
}

impl BlockShare {
    /// Whether at least four fifths are held; of a single block nothing can be said in time.
    #[must_use]
    pub const fn is_nearly_used_up(self) -> bool {
        self.of > 1 && self.held as u64 * 5 >= self.of as u64 * 4
    }
}

impl fmt::Display for BlockRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { time_ms, pool, slot, first: (address, port), holder, is_given, .. } = *self;
        let last = port | (BLOCK_PORTS - 1);
        let holder = Address::from_octets(holder).ip();
        let what = if is_given { "given" } else { "free" };
        write!(
            f,
            "block={address}:{port}-{last} holder={holder} pool={} slot={} \
             time_ms={time_ms} {what}",
            pool.0, slot.0
        )
    }
}

/// The records that were not written yet.
#[derive(Debug, Default)]
pub(crate) struct BlockJournal {
    records: VecDeque<BlockRecord>,
    /// The term in which records were last taken.
    term: Option<Term>,
}

impl BlockJournal {
    /// Adds a record.
    pub(crate) fn push(&mut self, record: BlockRecord) {
        if self.records.len() == BLOCK_RECORDS_MAX {
            self.records.pop_front();
        }
        self.records.push_back(record);
    }

    /// Moves records to `out`, up to its limit, for the owner of this term with ownership since
    /// `since_ms`. Returns whether records are left.
    pub(crate) fn hand_out(
        &mut self,
        term: Term,
        since_ms: u64,
        out: &mut Vec<BlockRecord>,
    ) -> bool {
        if self.term != Some(term) {
            self.term = Some(term);
            let oldest_ms = since_ms.saturating_sub(OVERLAP_MS);
            self.records.retain(|record| record.time_ms >= oldest_ms);
        }
        let room = BLOCK_RECORDS_AT_ONCE.saturating_sub(out.len());
        let count = room.min(self.records.len());
        out.extend(self.records.drain(..count));
        !self.records.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(time_ms: u64) -> BlockRecord {
        BlockRecord {
            time_ms,
            pool: PoolId(1),
            slot: SlotId(17),
            first: (Ipv4Addr::new(198, 19, 0, 7), 1088),
            holder: Address::v4([10, 0, 0, 9]).octets(),
            is_given: true,
            of_holder: BlockShare { held: 1, of: 64 },
            of_slot: BlockShare { held: 5, of: 252 },
        }
    }

    #[test]
    fn a_record_reads_as_documented() {
        let given = record(5);
        let said = "block=198.19.0.7:1088-1151 holder=10.0.0.9 pool=1 slot=17 time_ms=5 given";
        assert_eq!(given.to_string(), said);
        let free = BlockRecord { is_given: false, ..given };
        assert_eq!(free.to_string(), said.replace("given", "free"));
        let last = BlockRecord { first: (given.first.0, 65_472), ..given };
        assert!(last.to_string().contains(":65472-65535 "));
    }

    #[test]
    fn an_owner_gets_each_record_once_and_a_new_owner_also_gets_recent_ones() {
        let mut journal = BlockJournal::default();
        let mut out = Vec::new();
        (1..=3).for_each(|number| journal.push(record(number * 10_000)));
        assert!(!journal.hand_out(Term(1), 32_000, &mut out), "there are no more");
        let times = |out: &Vec<BlockRecord>| out.iter().map(|r| r.time_ms).collect::<Vec<_>>();
        assert_eq!(times(&out), [30_000], "the previous owner has written older ones");
        out.clear();
        journal.push(record(33_000));
        journal.push(record(34_000));
        assert!(!journal.hand_out(Term(1), 32_000, &mut out));
        assert_eq!(times(&out), [33_000, 34_000]);
        out.clear();
        assert!(!journal.hand_out(Term(1), 32_000, &mut out) && out.is_empty(), "once");
    }

    #[test]
    fn unread_records_and_each_read_are_bounded() {
        let mut journal = BlockJournal::default();
        (0..BLOCK_RECORDS_MAX as u64 + 5).for_each(|number| journal.push(record(number)));
        assert_eq!(journal.records.len(), BLOCK_RECORDS_MAX);
        let mut out = Vec::new();
        assert!(journal.hand_out(Term(1), 0, &mut out));
        assert_eq!((out.len(), out[0].time_ms), (BLOCK_RECORDS_AT_ONCE, 5));
        assert!(journal.hand_out(Term(1), 0, &mut out), "no room, and there are more");
        assert_eq!(out.len(), BLOCK_RECORDS_AT_ONCE);
    }
}
