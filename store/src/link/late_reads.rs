//! One-sided reads in small steps, over a network card in software. Used in simulations.
//!
//! The owner continues to write between the steps. The production code for cards
//! ([`super::rdma::card_reads`]) then judges what the card has copied.

use super::rdma::card_reads::{BUFFER_WORDS, CardReads, CardTable};
use super::rdma::soft_card::{SoftCard, SoftHost};
use super::remote_read::{MappedTable, RemoteAnswer, RemoteError, RemoteReads as _};
use crate::Entry;
use crate::key::Key;
use crate::table::layout::KeyHash;
use crate::table::place::TablePlace;
use crate::types::{ShardId, SlotId, Time};

/// Cells that are remembered. Simulations use few keys.
const KNOWN: usize = 64;
/// The number under which the table is known to the card's reads.
const SHARD: ShardId = ShardId(0);

/// A table that is read by a software card, with one read at a time.
#[derive(Debug)]
pub struct LateReads {
    reads: CardReads<SoftCard>,
    /// The time of the read in progress.
    begun: Option<Time>,
}

impl LateReads {
    /// Returns stepwise reads of a table.
    #[must_use]
    pub fn new(table: MappedTable) -> Self {
        Self::with_seed(&table, 0)
    }

    /// Returns stepwise reads of a table. The order in which memory is copied follows from the
    /// seed.
    ///
    /// # Panics
    /// Never: the capacity of a table in use is valid.
    #[must_use]
    pub fn with_seed(table: &MappedTable, seed: u64) -> Self {
        let host = SoftHost::default();
        let key = host.register(table.reader().region().clone());
        let place = TablePlace::of(table.reader(), key);
        let table = CardTable::new(place, table.grant().clone(), KNOWN);
        let mut reads = CardReads::new(SoftCard::new(host, BUFFER_WORDS, (seed, true)), 1);
        reads.set_table(SHARD, Some(table.expect("the table has a valid capacity")));
        Self { reads, begun: None }
    }

    /// Starts to read an entry of a slot. A read in progress is completed without a result.
    ///
    /// # Panics
    /// Never: there is one read at a time.
    pub fn post(&mut self, now: Time, slot: SlotId, key: &Key) {
        while self.begun.is_some() {
            let _ = self.fetch(usize::MAX);
        }
        self.begun = Some(now);
        let wanted = (key, KeyHash::UNKNOWN);
        let posted = self.reads.post(0, (SHARD, slot), wanted, (now, now));
        posted.expect("one read at a time");
        self.reads.flush(now);
    }

    /// Copies up to `words` pieces of memory for the current read. Returns the result once it is
    /// complete. Gives an error if the owner must be asked.
    pub fn fetch(&mut self, words: usize) -> Option<Result<(Option<Entry>, Time), RemoteError>> {
        let now = self.begun?;
        if !self.reads.card_mut().work(words) {
            return None;
        }
        let Some(RemoteAnswer { found, .. }) = self.reads.poll() else {
            // The entry was being written, so it is read again.
            self.reads.flush(now);
            return None;
        };
        self.begun = None;
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::region::Region;
    use crate::key::Value;
    use crate::link::ReadGrant;
    use crate::table::Table;
    use crate::table::reader::{ReadError, RegionIdentity};
    use crate::types::{NodeId, Version};
    use std::sync::Arc;

    const NOW: Time = Time(1_000);
    const END: Time = Time(2_000);

    fn key(number: u64) -> Key {
        Key([1, number, 0, 0, 0])
    }

    fn table() -> (Table, LateReads) {
        let region = Region::anonymous(Table::bytes_for(100).unwrap()).unwrap();
        let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
        let mut table = Table::format(Arc::new(region), identity, 100, 3).unwrap();
        (0..30).for_each(|number| put(&mut table, number, number));
        table.set_generation(7);
        table.set_held(SlotId(0), true);
        let grant = ReadGrant::new("/dev/null".into(), 7, NodeId(1), END);
        let reads = LateReads::new(MappedTable::new(table.reader(), Arc::new(grant)));
        (table, reads)
    }

    fn put(table: &mut Table, number: u64, value: u64) {
        table.put(&key(number), &Value([value; 8]), Version(value), SlotId(0)).unwrap();
    }

    /// Reads in steps of `piece` words, and calls `between` after each step.
    fn read(
        reads: &mut LateReads,
        number: u64,
        piece: usize,
        mut between: impl FnMut(usize),
    ) -> Result<Option<Entry>, RemoteError> {
        reads.post(NOW, SlotId(0), &key(number));
        for at in 0.. {
            if let Some(answer) = reads.fetch(piece) {
                return answer.map(|(entry, until)| {
                    assert_eq!(until, END);
                    entry
                });
            }
            between(at);
        }
        unreachable!("a read needs a limited number of steps")
    }

    #[test]
    fn a_late_read_without_interference_finds_what_other_reads_find() {
        let (table, mut reads) = table();
        for number in 20..40 {
            for piece in 1..40 {
                let found = read(&mut reads, number, piece, |_| ());
                assert_eq!(found, Ok(table.get(&key(number))), "{number} by {piece}");
            }
        }
    }

    #[test]
    fn a_write_between_two_steps_is_seen_completely_or_not_at_all() {
        let (mut table, mut reads) = table();
        let mut torn = 0;
        let mut old = 0;
        let mut new = 0;
        // One write, after which the cell is read again, or continuous writes from there on.
        for (round, writes) in (0..200).flat_map(|round| [(round, 1), (round, 999)]) {
            let before = 1_000 + round;
            let after = 2_000 + round;
            put(&mut table, 5, before);
            match read(&mut reads, 5, 1, |at| {
                // A read of a known cell takes a few steps.
                if (round % 8..round % 8 + writes).contains(&(at as u64)) {
                    put(&mut table, 5, after);
                }
            }) {
                Ok(Some(entry)) if entry.value == Value([before; 8]) => old += 1,
                Ok(Some(entry)) if entry.value == Value([after; 8]) => new += 1,
                Err(RemoteError::Unreadable(ReadError::Busy)) => torn += 1,
                other => panic!("round {round}: {other:?}"),
            }
        }
        assert!(torn > 10 && old > 10 && new > 10, "{torn} torn, {old} old, {new} new");
    }

    #[test]
    fn owner_and_slot_are_checked_after_the_value_is_read() {
        let (table, mut reads) = table();
        let found = read(&mut reads, 5, 1, |_| table.set_generation(8));
        assert_eq!(found, Err(RemoteError::Revoked));
        table.set_generation(7);
        let found = read(&mut reads, 5, 1, |_| table.set_held(SlotId(0), false));
        assert_eq!(found, Err(RemoteError::SlotMoved));
    }
}
