//! Tests of reads over a card, with the card in software.

use super::card_reads::{BUFFER_WORDS, CardReads, CardTable, KEYS_MAX};
use super::soft_card::{SoftCard, SoftHost};
use super::{Card, CardFailure, CardRead};
use crate::host::region::Region;
use crate::key::Value;
use crate::link::ReadGrant;
use crate::link::remote_read::{RemoteAnswer, RemoteError, RemoteFull, RemoteReads as _};
use crate::splitmix::splitmix64;
use crate::table::layout::KeyHash;
use crate::table::place::TablePlace;
use crate::table::reader::{ReadError, RegionIdentity};
use crate::table::{Table, TableFull};
use crate::types::{NodeId, ShardId, SlotId, Time, Version};
use crate::{Entry, Key};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;

const NOW: Time = Time(1_000);
const END: Time = Time(2_000);
const SHARD: ShardId = ShardId(1);
const GENERATION: u64 = 7;

pub(super) fn key(number: u64) -> Key {
    Key([1, number, 0, 0, 0])
}

pub(super) const fn slot(number: u64) -> SlotId {
    SlotId((number % 3) as u16)
}

/// The entry of a key with this version. No two versions have a word in common.
pub(super) fn entry_of(number: u64, version: u64) -> Entry {
    let value = Value(core::array::from_fn(|at| version << 8 | at as u64));
    Entry { value, version: Version(version), slot: slot(number) }
}

fn put(table: &mut Table, number: u64, version: u64) -> Result<(), TableFull> {
    let Entry { value, version, slot } = entry_of(number, version);
    table.put(&key(number), &value, version, slot)
}

/// A table with keys below `entries`, and a host that has registered it.
fn table(capacity: u32, entries: u64) -> (Table, SoftHost, u32) {
    let table = filled(capacity, entries);
    let host = SoftHost::default();
    let key = host.register(table.reader().region().clone());
    (table, host, key)
}

/// A table with keys below `entries`.
pub(super) fn filled(capacity: u32, entries: u64) -> Table {
    let region = Region::anonymous(Table::bytes_for(capacity).unwrap()).unwrap();
    let identity = RegionIdentity { cluster: 1, shard: SHARD };
    let mut table = Table::format(Arc::new(region), identity, capacity, 3).unwrap();
    (0..entries).for_each(|number| put(&mut table, number, 1).unwrap());
    table.set_generation(GENERATION);
    (0..3).for_each(|number| table.set_held(slot(number), true));
    table
}

fn reads(table: &Table, host: &SoftHost, key: u32, seed: u64) -> CardReads<SoftCard> {
    reads_with(SoftCard::new(host.clone(), BUFFER_WORDS, (seed, true)), table, key)
}

/// Reads of a table that is registered under this key.
pub(super) fn reads_with<C: Card>(card: C, table: &Table, key: u32) -> CardReads<C> {
    let grant = ReadGrant::new("/dev/null".into(), GENERATION, NodeId(1), END);
    let mut reads = CardReads::new(card, 2);
    let place = TablePlace::of(&table.reader(), key);
    reads.set_table(SHARD, Some(CardTable::new(place, Arc::new(grant), 1 << 16).unwrap()));
    reads
}

fn post<C: Card>(reads: &mut CardReads<C>, number: u64) -> Result<(), RemoteFull> {
    let wanted = (&key(number), KeyHash::UNKNOWN);
    reads
        .post(number, (SHARD, slot(number)), wanted, (NOW, END))
        .map(|found| assert!(found.is_none()))
}

/// Reads keys together and returns the answers in the order of the keys.
pub(super) fn read<C: Card>(
    reads: &mut CardReads<C>,
    numbers: core::ops::Range<u64>,
) -> Vec<Result<Option<Entry>, RemoteError>> {
    numbers.clone().for_each(|number| post(reads, number).unwrap());
    let mut answers: Vec<RemoteAnswer> = Vec::new();
    while answers.len() < numbers.clone().count() {
        reads.flush(NOW);
        answers.extend(core::iter::from_fn(|| reads.poll()));
    }
    answers.sort_by_key(|answer| answer.token);
    assert!(answers.iter().map(|answer| answer.token).eq(numbers));
    let found = answers.into_iter().map(|answer| answer.found);
    found.map(|found| found.map(|(entry, until)| (assert_eq!(until, END), entry).1)).collect()
}

#[test]
fn a_card_finds_present_keys_and_knows_absent_ones() {
    let (mut table, host, region) = table(100, 100);
    let mut reads = reads(&table, &host, region, 1);
    for _ in 0..2 {
        let found = read(&mut reads, 80..112);
        for (number, found) in (80..).zip(found) {
            match table.get(&key(number)) {
                // The owner is asked for keys that are or may be in the overflow area.
                _ if found == Err(ReadError::Busy.into()) => {
                    assert!(table.stats().overflow > 0)
                }
                entry => assert_eq!(found, Ok(entry), "{number}"),
            }
        }
        // In the second round the entry is missing, although its cell is known.
        table.remove(&key(85));
    }
    let room = KEYS_MAX as u64;
    (0..room).for_each(|number| post(&mut reads, number).unwrap());
    assert_eq!(post(&mut reads, 0), Err(RemoteFull));
}

#[test]
fn a_read_with_a_wrong_key_or_outside_the_memory_breaks_only_this_connection() {
    let (table, host, region) = table(100, 10);
    let other = host.register(Arc::new(Region::anonymous(4096).unwrap()));
    let memory = table.reader().region().clone();
    let start = memory.address();
    let words = memory.words().len();
    let good = CardRead { key: region, address: start, words: 2, into: 0, is_fenced: false };
    let past = |address| CardRead { address, ..good };
    let mut wrong: Vec<CardRead> = vec![
        past(start - 8),
        past(start + 4),
        past(start + words as u64 * 8 - 8),
        past(start + (1 << 32)),
        past(u64::MAX - 7),
        past(0),
        CardRead { words: 0, ..good },
        CardRead { key: other, ..good },
    ];
    wrong.extend((0..=256).filter(|key| *key != region).map(|key| CardRead { key, ..good }));
    let mut card = SoftCard::new(host.clone(), BUFFER_WORDS, (1, false));
    let mut neighbour = SoftCard::new(host.clone(), BUFFER_WORDS, (1, false));
    let result = |card: &mut SoftCard, round: &[CardRead]| {
        card.send(round);
        core::iter::from_fn(|| Some(card.poll())).flatten().next().unwrap()
    };
    for read in wrong {
        assert_eq!(result(&mut card, &[good, read]), Err(CardFailure), "{read:?}");
        assert_eq!(result(&mut card, &[good]), Err(CardFailure), "it stays broken");
        assert_eq!(result(&mut neighbour, &[good]), Ok(()));
        card.connect_again();
        assert_eq!(result(&mut card, &[good]), Ok(()));
        assert_eq!(card.buffer()[0].load(Ordering::Relaxed), crate::host::region::MAGIC);
    }
}

#[test]
fn reads_in_flight_fail_when_the_owner_revokes_its_memory() {
    let (table, host, region) = table(100, 10);
    let mut reads = reads(&table, &host, region, 1);
    assert!(read(&mut reads, 0..3).iter().all(Result::is_ok));
    post(&mut reads, 5).unwrap();
    reads.flush(NOW);
    assert!(!reads.card_mut().work(1));
    host.revoke(region);
    let answer = core::iter::from_fn(|| Some(reads.poll())).flatten().next().unwrap();
    assert_eq!(answer, RemoteAnswer { token: 5, found: Err(RemoteError::NoAnswer) });
    assert_eq!(read(&mut reads, 0..3), [Err(RemoteError::NoAnswer); 3]);
}

#[test]
fn keys_that_arrive_during_a_round_share_the_next_one() {
    let (table, host, region) = table(100, 64);
    let mut reads = reads(&table, &host, region, 1);
    post(&mut reads, 0).unwrap();
    reads.flush(NOW);
    for number in 1..20 {
        post(&mut reads, number).unwrap();
        reads.flush(NOW);
    }
    assert_eq!(reads.counts().rounds, 1, "a single key is read at once");
    let mut answers = 0;
    while answers < 20 {
        answers += core::iter::from_fn(|| reads.poll()).count();
        reads.flush(NOW);
    }
    assert_eq!(reads.counts().rounds, 2);
}

#[test]
fn a_known_key_costs_136_bytes_and_a_batch_shares_8_of_them() {
    let (table, host, region) = table(100, 32);
    let mut reads = reads(&table, &host, region, 1);
    let mut cost = |numbers| {
        let before = reads.counts();
        assert!(read(&mut reads, numbers).iter().all(Result::is_ok));
        let after = reads.counts();
        (after.reads - before.reads, after.bytes - before.bytes)
    };
    assert_eq!(cost(0..1), (3, 1024 + 2 * 8), "an unknown cell");
    assert_eq!(cost(0..1), (2, 128 + 8), "a known cell");
    // The homes of the 31 keys in unknown cells have 28 different move counters.
    assert_eq!(cost(0..32), (33 + 28, 128 + 31 * 1024 + 29 * 8));
    assert_eq!(cost(0..32), (33, 32 * 128 + 8));
}

/// Environment variable with the number of racing reads of each test. A long run has 100,000,000.
const RACING_READS: &str = "NEARSTATE_RACING_READS";
const RACING_READS_DEFAULT: u64 = 200_000;
/// Keys that are always present, and keys that come and go. Together they fill the table.
const STEADY: u64 = 24;
const FLEETING: u64 = 24;

/// A writer that changes entries, moves them and lets others take their cells.
pub(super) struct BusyWriter {
    pub(super) table: Table,
    dice: u64,
    version: u64,
    /// The version of each steady key that was written last.
    pub(super) newest: Arc<[AtomicU64]>,
}

impl BusyWriter {
    pub(super) fn new(seed: u64) -> (Self, SoftHost, u32) {
        let (table, host, region) = table((STEADY + FLEETING / 2) as u32, STEADY);
        let newest = (0..STEADY).map(|_| AtomicU64::new(1)).collect();
        (Self { table, dice: seed, version: 1, newest }, host, region)
    }

    pub(super) fn write(&mut self) {
        let dice = splitmix64(&mut self.dice);
        let number = (dice >> 8) % (STEADY + FLEETING);
        self.version += 1;
        if number < STEADY {
            put(&mut self.table, number, self.version).unwrap();
            self.newest[number as usize].store(self.version, Ordering::Release);
        } else if self.table.remove(&key(number)).is_none() {
            // The table may be full.
            let _ = put(&mut self.table, number, self.version);
        }
    }
}

fn racing_reads() -> u64 {
    std::env::var(RACING_READS)
        .map_or(RACING_READS_DEFAULT, |count| count.parse().expect("a number of reads"))
}

/// Reads steady keys, lets the card work with random numbers, and checks each answer.
/// Returns the number of accepted and refused reads.
pub(super) fn race<C: Card>(
    reads: &mut CardReads<C>,
    newest: &[AtomicU64],
    seed: u64,
    count: u64,
    mut work: impl FnMut(&mut C, u64),
) -> (u64, u64) {
    let mut dice = seed;
    let mut accepted = 0;
    let mut refused = 0;
    while accepted + refused < count {
        let mut oldest = [0; STEADY as usize];
        let first = splitmix64(&mut dice) % STEADY;
        let keys = first..(first + 1 + (dice >> 60)).min(STEADY);
        for number in keys.clone() {
            oldest[number as usize] = newest[number as usize].load(Ordering::Acquire);
            post(reads, number).unwrap();
        }
        let mut missing = keys.count();
        while missing > 0 {
            reads.flush(NOW);
            work(reads.card_mut(), splitmix64(&mut dice));
            while let Some(RemoteAnswer { token, found }) = reads.poll() {
                missing -= 1;
                let Ok((Some(entry), _)) = found else {
                    refused += 1;
                    continue;
                };
                let version = entry.version.0;
                assert_eq!(entry, entry_of(token, version), "a torn value was accepted");
                assert!(version >= oldest[token as usize], "a stale value was accepted");
                accepted += 1;
            }
        }
    }
    (accepted, refused)
}

#[test]
fn racing_rdma_reads_accept_no_torn_and_no_stale_value() {
    let (mut writer, host, region) = BusyWriter::new(5);
    let mut reads = reads(&writer.table, &host, region, 6);
    let newest = writer.newest.clone();
    // One thread does both, so that a seed repeats a failure.
    let (accepted, refused) = race(&mut reads, &newest, 7, racing_reads(), |card, dice| {
        while !card.work(1 + (dice % 4) as usize) {
            writer.write();
        }
    });
    println!("{accepted} reads accepted, {refused} refused, {:?}", reads.counts());
    let again = reads.counts().again;
    assert!(accepted > racing_reads() / 2 && again > racing_reads() / 100, "too few races");
}

#[test]
fn rdma_reads_beside_a_writer_that_never_pauses_accept_no_torn_and_no_stale_value() {
    let (mut writer, host, region) = BusyWriter::new(8);
    let mut reads = reads(&writer.table, &host, region, 9);
    let newest = writer.newest.clone();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                writer.write();
            }
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            race(&mut reads, &newest, 10, racing_reads(), |card, dice| {
                while !card.work(1 + (dice % 4) as usize) {}
            })
        }));
        done.store(true, Ordering::Relaxed);
        let (accepted, refused) = result.unwrap();
        println!("{accepted} reads accepted, {refused} refused, {:?}", reads.counts());
        assert!(accepted > 0);
    });
}
