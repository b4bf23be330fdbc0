//! Reads from shards that other nodes own. One trait covers all ways: mapped memory and TCP.
//!
//! Reads are posted, sent together, and answered one by one. If the owner's memory is mapped, a
//! read may be answered at once. Each read gets one answer: the entry or its absence with the time
//! until which it is valid, or an error that tells the caller to use another way. The caller must
//! check that time again before it acts on the answer.

use crate::Entry;
use crate::key::Key;
use crate::link::{PipeLink, ReadGrant};
use crate::mutant::{self, Mutant};
use crate::table::layout::{KeyHash, SlotState};
use crate::table::location_cache::LocationCache;
use crate::table::reader::{READ_BURST, ReadError, TableReader};
use crate::table::spot::{SPOTS_MAX, Spot};
use crate::types::{ShardId, SlotId, Time};
use arrayvec::ArrayVec;
use std::sync::Arc;
use thiserror::Error;

/// Too many reads are in flight. The caller must take answers first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("too many reads are in flight: take answers first")]
pub struct RemoteFull;

/// Reasons why a posted read has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RemoteError {
    /// The memory had no stable, intact entry.
    #[error(transparent)]
    Unreadable(#[from] ReadError),
    /// The read lease has ended, or the region belongs to another owner.
    #[error("the read lease of this region has ended: ask for a new one")]
    Revoked,
    /// The shard does not hold the slot, or not yet.
    #[error("the shard does not hold the slot: look up its shard again")]
    SlotMoved,
    /// The owner did not answer before the deadline.
    #[error("the owner did not answer before the deadline")]
    NoAnswer,
}

/// An entry or its absence, with the time until which it is valid.
pub type Found = (Option<Entry>, Time);

/// The answer to a posted read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteAnswer {
    /// The token of the read.
    pub token: u64,
    /// The entry or its absence, with the time until which it is valid.
    pub found: Result<Found, RemoteError>,
}

/// A way to read from the owners of shards.
pub trait RemoteReads {
    /// Requests an entry of a slot. `wanted` is the key with its hash, and `times` are the current
    /// time and the deadline. Returns the result if it is available at once. Otherwise it follows
    /// later with the token.
    ///
    /// # Errors
    /// If too many reads are in flight. Then no answer follows.
    fn post(
        &mut self,
        token: u64,
        of: (ShardId, SlotId),
        wanted: (&Key, KeyHash),
        times: (Time, Time),
    ) -> Result<Option<Found>, RemoteFull>;

    /// Sends all posted reads together.
    fn flush(&mut self, now: Time);

    /// Returns the next answer, if there is one.
    fn poll(&mut self) -> Option<RemoteAnswer>;
}

/// A mapped region of another owner, with the read lease for it.
#[derive(Debug)]
pub struct MappedTable {
    reader: TableReader,
    grant: Arc<ReadGrant>,
}

impl MappedTable {
    /// Returns a table that is read under a read lease.
    #[must_use]
    pub const fn new(reader: TableReader, grant: Arc<ReadGrant>) -> Self {
        Self { reader, grant }
    }

    /// Returns the read lease of the region.
    #[must_use]
    pub const fn grant(&self) -> &Arc<ReadGrant> {
        &self.grant
    }

    /// Replaces the read lease by a later one for the same region of the same owner.
    pub fn renew(&mut self, grant: Arc<ReadGrant>) {
        self.grant = grant;
    }

    /// First prefetch step for the keys of a burst: prefetches the tags, which tell the position of
    /// the entry.
    #[inline]
    #[must_use]
    pub fn prefetch(&self, key: &Key) -> KeyHash {
        let hash = self.reader.hash(key);
        self.reader.prefetch_tags(hash);
        hash
    }

    /// Second prefetch step: prefetches the entry.
    #[inline]
    #[must_use]
    pub fn prefetch_entry(&self, hash: KeyHash) -> KeyHash {
        self.reader.prefetch_cell(hash)
    }

    /// Reads an entry of a slot at once. The key comes with its hash.
    ///
    /// # Errors
    /// The errors of [`RemoteAnswer::found`].
    #[inline]
    pub fn read(
        &self,
        now: Time,
        slot: SlotId,
        (key, hash): (&Key, KeyHash),
    ) -> Result<(Option<Entry>, Time), RemoteError> {
        let lease_end = self.lease_end(now);
        let found = self.reader.try_get_hashed(key, hash);
        self.check_valid(lease_end, slot, found)
    }

    /// Returns the reader of the region.
    #[inline]
    #[must_use]
    pub const fn reader(&self) -> &TableReader {
        &self.reader
    }

    /// Checks entries of one slot that were read before, at least one. If none has changed, returns
    /// their keys and the time until which they are valid.
    #[inline]
    #[must_use]
    pub fn look_again(
        &self,
        now: Time,
        spots: &[Spot],
    ) -> Option<(ArrayVec<Key, SPOTS_MAX>, Time)> {
        let keys = spots.iter().map(|spot| self.reader.key_at(*spot)).collect::<Option<_>>()?;
        Some((keys, self.check_spots(now, spots)?))
    }

    /// Does [`MappedTable::look_again`] without the keys, so that it reads one line of each entry.
    #[inline]
    #[must_use]
    pub fn check_spots(&self, now: Time, spots: &[Spot]) -> Option<Time> {
        let lease_end = self.lease_end(now)?;
        let slot = spots.first()?.slot();
        let stand = spots.iter().all(|spot| self.reader.stands(*spot));
        (stand && check_slot(self.reader.slot_state(slot), &self.grant).is_ok())
            .then_some(lease_end)
    }

    /// Returns the end of the read lease if it holds at `now`. Must be called before the values are
    /// read.
    #[inline]
    pub(crate) fn lease_end(&self, now: Time) -> Option<Time> {
        Some(self.grant.valid_until()).filter(|until| *until > now)
    }

    /// Returns the result if it is valid. Must be called after the value is read: it detects a
    /// region with a new owner, and a shard that no longer holds the slot.
    #[inline]
    pub(crate) fn check_valid(
        &self,
        lease_end: Option<Time>,
        slot: SlotId,
        found: Result<Option<Entry>, ReadError>,
    ) -> Result<(Option<Entry>, Time), RemoteError> {
        let entry = found?;
        let valid_until = lease_end.ok_or(RemoteError::Revoked)?;
        check_slot(self.reader.slot_state(slot), &self.grant)?;
        Ok((entry, valid_until))
    }
}

/// Checks that a region still belongs to the owner that granted the read lease, and that the shard
/// holds the slot. `state` was read after the value.
#[inline]
pub(crate) fn check_slot(state: SlotState, grant: &ReadGrant) -> Result<(), RemoteError> {
    if !state.is_of(grant.generation) {
        Err(RemoteError::Revoked)
    } else if !state.is_held && !mutant::is(Mutant::NoSlotCheck) {
        Err(RemoteError::SlotMoved)
    } else {
        Ok(())
    }
}

/// One-sided reads of one shard's mapped region, up to [`READ_BURST`] at a time. With a cache of
/// positions, the second read of a key reads only its entry. Pipes do not use this cache: they read
/// one key at a time, and in mapped memory the tags are as close as the cache.
#[derive(Debug)]
pub struct MappedReads {
    table: MappedTable,
    cache: LocationCache,
    posted: ArrayVec<(u64, SlotId, Key), READ_BURST>,
    answers: ArrayVec<RemoteAnswer, READ_BURST>,
}

impl MappedReads {
    /// Returns reads of a table, with a cache of `places` positions.
    #[must_use]
    pub fn new(table: MappedTable, places: usize) -> Self {
        let cache = LocationCache::new(places);
        Self { table, cache, posted: ArrayVec::new(), answers: ArrayVec::new() }
    }
}

impl RemoteReads for MappedReads {
    fn post(
        &mut self,
        token: u64,
        (_, slot): (ShardId, SlotId),
        (key, _): (&Key, KeyHash),
        _: (Time, Time),
    ) -> Result<Option<Found>, RemoteFull> {
        if self.posted.len() + self.answers.len() >= READ_BURST {
            return Err(RemoteFull);
        }
        self.posted.push((token, slot, *key));
        Ok(None)
    }

    fn flush(&mut self, now: Time) {
        let keys: ArrayVec<Key, READ_BURST> = self.posted.iter().map(|(.., key)| *key).collect();
        let lease_end = self.table.lease_end(now);
        let mut found = [Err(ReadError::Busy); READ_BURST];
        let Self { table, cache, .. } = self;
        table.reader.try_get_cached(cache, &keys, &mut found[..keys.len()]);
        for ((token, slot, _), found) in core::mem::take(&mut self.posted).into_iter().zip(found) {
            let found = self.table.check_valid(lease_end, slot, found);
            self.answers.push(RemoteAnswer { token, found });
        }
    }

    fn poll(&mut self) -> Option<RemoteAnswer> {
        self.answers.pop()
    }
}

/// Reads through a separate link to this node's store, which asks the owner over TCP. Reads that
/// are posted close together share a message. `Store::read_link` creates them.
#[derive(Debug)]
pub struct LinkReads {
    link: PipeLink,
}

impl LinkReads {
    /// Returns reads over a link that has no other requests.
    #[must_use]
    pub(crate) const fn new(link: PipeLink) -> Self {
        Self { link }
    }

    /// Returns the number of a shard's read lease (see [`PipeLink::grant_version`]).
    #[inline]
    pub(crate) fn grant_version(&self, shard: ShardId) -> Option<u64> {
        self.link.grant_version(shard)
    }

    /// Returns the newest read lease of a shard (see [`PipeLink::grant`]).
    pub(crate) fn grant(&mut self, shard: ShardId) -> Option<Arc<ReadGrant>> {
        self.link.grant(shard)
    }
}

impl RemoteReads for LinkReads {
    fn post(
        &mut self,
        token: u64,
        of: (ShardId, SlotId),
        (key, _): (&Key, KeyHash),
        (_, deadline): (Time, Time),
    ) -> Result<Option<Found>, RemoteFull> {
        self.link.post_read(token, of, key, deadline).map(|()| None).map_err(|_| RemoteFull)
    }

    fn flush(&mut self, _: Time) {
        // The store takes all queued reads whenever it wakes.
    }

    fn poll(&mut self) -> Option<RemoteAnswer> {
        let (token, answer) = self.link.poll_read()?;
        Some(RemoteAnswer { token, found: answer.ok_or(RemoteError::NoAnswer) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::region::Region;
    use crate::key::Value;
    use crate::table::Table;
    use crate::table::reader::RegionIdentity;
    use crate::types::{NodeId, Version};

    const NOW: Time = Time(1_000);
    const END: Time = Time(2_000);

    fn key(number: u64) -> Key {
        Key([1, number, 0, 0, 0])
    }

    fn table(entries: u64) -> Table {
        let region = Region::anonymous(Table::bytes_for(100).unwrap()).unwrap();
        let identity = RegionIdentity { cluster: 1, shard: ShardId(1) };
        let mut table = Table::format(Arc::new(region), identity, 100, 3).unwrap();
        for number in 0..entries {
            table.put(&key(number), &Value([number; 8]), Version(number), SlotId(0)).unwrap();
        }
        table.set_generation(7);
        table.set_held(SlotId(0), true);
        table
    }

    fn mapped(table: &Table, until: Time) -> MappedTable {
        let grant = ReadGrant::new("/dev/null".into(), 7, NodeId(1), until);
        MappedTable::new(table.reader(), Arc::new(grant))
    }

    fn reads(table: &Table, until: Time) -> MappedReads {
        MappedReads::new(mapped(table, until), 1 << 12)
    }

    fn post(reads: &mut MappedReads, number: u64) -> Result<Option<Found>, RemoteFull> {
        let of = (ShardId(1), SlotId(0));
        let wanted = &key(number);
        reads.post(number, of, (wanted, KeyHash::UNKNOWN), (NOW, END))
    }

    fn read(reads: &mut MappedReads, numbers: core::ops::Range<u64>) -> Vec<RemoteAnswer> {
        for number in numbers {
            assert_eq!(post(reads, number), Ok(None));
        }
        reads.flush(NOW);
        core::iter::from_fn(|| reads.poll()).collect()
    }

    /// Reads at once, key by key, with and without the prefetches of a burst.
    fn read_now(
        reads: &MappedTable,
        numbers: core::ops::Range<u64>,
    ) -> Vec<Result<(Option<Entry>, Time), RemoteError>> {
        let keys: Vec<Key> = numbers.map(key).collect();
        let hashes: Vec<KeyHash> = keys.iter().map(|key| reads.prefetch(key)).collect();
        let hashes: Vec<KeyHash> =
            hashes.into_iter().map(|hash| reads.prefetch_entry(hash)).collect();
        let read = |hash: &dyn Fn(usize) -> KeyHash| {
            let each = keys.iter().enumerate();
            each.map(|(at, key)| reads.read(NOW, SlotId(0), (key, hash(at)))).collect::<Vec<_>>()
        };
        let prepared = read(&|at| hashes[at]);
        assert_eq!(prepared, read(&|_| KeyHash::UNKNOWN));
        prepared
    }

    #[test]
    fn immediate_and_posted_reads_find_the_same_entries() {
        let mut table = table(30);
        let reads = mapped(&table, END);
        for _ in 0..2 {
            for (found, number) in read_now(&reads, 10..42).iter().zip(10..) {
                assert_eq!(*found, Ok((table.get(&key(number)), END)), "{number}");
            }
            table.remove(&key(11));
        }
    }

    #[test]
    fn every_posted_read_is_answered_once_even_for_absent_keys() {
        let mut table = table(30);
        let mut reads = reads(&table, END);
        for _ in 0..2 {
            let mut answers = read(&mut reads, 10..42);
            answers.sort_by_key(|answer| answer.token);
            assert_eq!(answers.len(), READ_BURST);
            for (answer, number) in answers.iter().zip(10..) {
                let entry = table.get(&key(number));
                assert_eq!(answer, &RemoteAnswer { token: number, found: Ok((entry, END)) });
            }
            // In the second round the entry is missing.
            table.remove(&key(11));
        }
        for number in 0..READ_BURST as u64 {
            assert_eq!(post(&mut reads, number), Ok(None));
        }
        assert_eq!(post(&mut reads, 0), Err(RemoteFull));
    }

    #[test]
    fn reads_without_a_valid_lease_or_from_another_owners_region_are_refused() {
        let table = table(30);
        let revoked = |answers: Vec<RemoteAnswer>| {
            answers.len() == 3 && answers.iter().all(|a| a.found == Err(RemoteError::Revoked))
        };
        let all_revoked = |found: Vec<_>| found.iter().all(|f| *f == Err(RemoteError::Revoked));
        assert!(revoked(read(&mut reads(&table, NOW), 0..3)), "the read lease ends now");
        assert!(all_revoked(read_now(&mapped(&table, NOW), 0..3)), "the read lease ends now");
        let mut reads = reads(&table, END);
        assert!(!revoked(read(&mut reads, 0..3)));
        table.set_generation(8);
        assert!(revoked(read(&mut reads, 0..3)), "the region has a new owner");
        assert!(all_revoked(read_now(&reads.table, 0..3)), "the region has a new owner");
        let later = ReadGrant::new("/dev/null".into(), 8, NodeId(1), END);
        reads.table.renew(Arc::new(later));
        assert!(read_now(&reads.table, 0..3).iter().all(Result::is_ok), "a new read lease");
    }

    #[test]
    fn reads_of_a_moved_slot_are_refused_for_present_and_absent_keys() {
        let table = table(30);
        let mut reads = reads(&table, END);
        table.set_held(SlotId(0), false);
        let answers = read(&mut reads, 28..32);
        assert_eq!(answers.len(), 4);
        assert!(answers.iter().all(|a| a.found == Err(RemoteError::SlotMoved)), "{answers:?}");
        let found = read_now(&reads.table, 28..32);
        assert!(found.iter().all(|found| *found == Err(RemoteError::SlotMoved)), "{found:?}");
    }
}
