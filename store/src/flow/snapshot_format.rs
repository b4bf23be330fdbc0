//! The format of a flow machine's snapshot: a header, then five to eight sections with checksums.
//!
//! ```text
//! head      magic 8, format version 4, sections 4
//! section   number 4, length 8, content, CRC-32 of all three 4
//! 1 meta    mutations 8, time in ms 8, slot count 4, held slots: count 4, 2 each
//! 2 entries count 8, then key 40, value 64, version and slot 8, life 8 each
//! 3 pools   count 4, then pool 1, slot 2, blocks, resting ports
//! 4 memory  count 8, then client 8, serial 8, outcome 9, slot 2 each
//! 5 moves   number of the last finished move 8
//!           outgoing slot: flag 1, then number 8, slot 2, shard 2, read 1
//!           incoming slot: flag 1, then number 8, attempt 8, slot 2, pieces 4, read 1, pools:
//!           length 4, bytes
//! 6 set     the list of pools and the largest number of entries, as in `pools/pool_set.rs`
//! 7 tenants their terms, as in `tenants/terms.rs`
//! last      the large values, as in `large/section.rs`
//! ```
//!
//! The sixth section exists only if the pools have changed since the cluster was founded. Release
//! 0.1 reads only snapshots without it, which have version 5. With it they have version 6, or 7 if
//! a pool has a table of its ports, which release 0.2 cannot read. The last section exists only
//! if there are large values. Such a snapshot has version 8, with or without the sixth section.
//! A shard with tenants writes version 9. It has all eight sections, and unused ones are empty.
//!
//! All numbers are little-endian. The reader returns a value or an error for any input. It
//! allocates no more memory than the input justifies, and only accepts the exact form that the
//! writer produces.

use super::machine::SnapshotError;
use super::move_steps::POOLS_BYTES_MAX;
use super::moves::{Incoming, MoveState, Outgoing};
use super::outcome_memory::OutcomeMemory;
use super::tenants::Tenants;
use crate::Entry;
use crate::batch::check_time;
use crate::byte_reader::ByteReader;
use crate::key::{Key, Value};
use crate::mutant::{self, Mutant};
use crate::pools::pool_set::PoolSet;
use crate::pools::spec::PoolSpec;
use crate::pools::{Block, Resting, SlotPool};
use crate::slot_set::SlotSet;
use crate::table::lifetimes::Life;
use crate::transaction::{Outcome, Refusal, TransactionId};
use crate::types::{LogIndex, ShardId, SlotId, Version};
use std::collections::{BTreeSet, VecDeque};

const MAGIC: &[u8; 8] = b"NSFLOWS\0";
/// Version of the format of a snapshot without changed pools.
pub const SNAPSHOT_VERSION: u32 = 5;
/// The newest version of the format. It rises with every change.
pub const SNAPSHOT_VERSION_MAX: u32 = 9;
/// Version of the format of a snapshot with large values.
const LARGE_VERSION: u32 = 8;
/// Version of the format of a snapshot with tenants, and its number of sections.
const TENANTS_VERSION: u32 = 9;
const ALL_SECTIONS: u32 = 8;
/// Sections of every snapshot.
const SECTIONS: u32 = 5;
const ENTRY_BYTES: usize = 120;
const BLOCK_BYTES: usize = 68;
const RESTING_BYTES: usize = 14;

/// The content of the first section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) mutations: u64,
    pub(crate) time_ms: u64,
    pub(crate) slots: SlotSet,
}

/// The oldest version of the format that can contain these pools.
fn version_for(pools: &PoolSet) -> u32 {
    SNAPSHOT_VERSION + u32::from(pools.version() > 0) + u32::from(pools.has_tables())
}

/// Which of the optional sections a snapshot has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extras<'a> {
    pub(crate) pools: &'a PoolSet,
    pub(crate) tenants: &'a Tenants,
    pub(crate) has_large: bool,
}

impl Extras<'_> {
    /// Writes the header. Returns the number of sections.
    pub(crate) fn write_head(self, out: &mut Vec<u8>) -> u32 {
        let Self { pools, tenants, has_large } = self;
        let sections = SECTIONS + u32::from(pools.version() > 0) + u32::from(has_large);
        let (version, sections) = match (tenants.is_empty(), has_large) {
            (false, _) => (TENANTS_VERSION, ALL_SECTIONS),
            (true, true) => (LARGE_VERSION, sections),
            (true, false) => (version_for(pools), sections),
        };
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&version.to_le_bytes());
        out.extend_from_slice(&sections.to_le_bytes());
        sections
    }

    /// Returns the contents of the sections from the sixth on, apart from one with large values.
    pub(crate) fn contents(self) -> Vec<Vec<u8>> {
        let mut pools = Vec::new();
        if self.pools.version() > 0 {
            self.pools.write(&mut pools);
        }
        if self.tenants.is_empty() {
            return Some(pools).into_iter().filter(|it| !it.is_empty()).collect();
        }
        [pools, self.tenants.section()]
            .into_iter()
            .chain((!self.has_large).then(Vec::new))
            .collect()
    }
}

/// The section with the changed pools.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangedPools<'a> {
    reader: ByteReader<'a>,
    /// The version in the snapshot's header.
    version: u32,
}

/// The sections of a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sections<'a> {
    /// The sections that every snapshot has.
    pub(crate) fixed: [ByteReader<'a>; SECTIONS as usize],
    pub(crate) specs: Option<ChangedPools<'a>>,
    /// Empty without tenants.
    pub(crate) tenants: ByteReader<'a>,
    /// Empty without large values.
    pub(crate) large: ByteReader<'a>,
}

/// A section that is written in pieces.
#[derive(Debug)]
pub(crate) struct Section {
    crc: crc32fast::Hasher,
    left: u64,
}

impl Section {
    /// Bytes of a section in addition to its content.
    pub(crate) const FRAME_BYTES: usize = 16;

    /// Starts a section with this length of content.
    pub(crate) fn begin(out: &mut Vec<u8>, number: u32, length: usize) -> Self {
        let from = out.len();
        out.extend_from_slice(&number.to_le_bytes());
        out.extend_from_slice(&(length as u64).to_le_bytes());
        let mut crc = crc32fast::Hasher::new();
        crc.update(&out[from..]);
        Self { crc, left: length as u64 }
    }

    /// Adds the bytes of `out` from `from` on to the section's checksum.
    pub(crate) fn add(&mut self, out: &[u8], from: usize) {
        self.crc.update(&out[from..]);
        self.left = self
            .left
            .checked_sub((out.len() - from) as u64)
            .expect("a section has the length given at its start");
    }

    pub(crate) fn end(self, out: &mut Vec<u8>) {
        assert_eq!(self.left, 0, "a section has the length given at its start");
        out.extend_from_slice(&self.crc.finalize().to_le_bytes());
    }
}

/// Writes a whole section.
pub(crate) fn write_section(out: &mut Vec<u8>, number: u32, content: &[u8]) {
    let mut section = Section::begin(out, number, content.len());
    let from = out.len();
    out.extend_from_slice(content);
    section.add(out, from);
    section.end(out);
}

/// Splits a snapshot into its sections and checks their checksums.
pub(crate) fn split_sections(bytes: &[u8]) -> Result<Sections<'_>, SnapshotError> {
    let mut reader = ByteReader(bytes);
    if reader.array::<8>()? != *MAGIC {
        return Err("it has no snapshot header".into());
    }
    let found = reader.u32()?;
    if !(SNAPSHOT_VERSION..=SNAPSHOT_VERSION_MAX).contains(&found) {
        return Err(SnapshotError::Version { found, expected: SNAPSHOT_VERSION_MAX });
    }
    let count = reader.u32()?;
    let has_tenants = found == TENANTS_VERSION;
    let has_large = found >= LARGE_VERSION;
    let has_pools = if has_large { count > SECTIONS + 1 } else { found > SNAPSHOT_VERSION };
    if count != SECTIONS + u32::from(has_pools) + u32::from(has_large) + u32::from(has_tenants)
        || has_tenants && count != ALL_SECTIONS
    {
        return Err("wrong number of sections".into());
    }
    let mut sections = [ByteReader(&[]); SECTIONS as usize];
    let mut pools = has_pools.then_some(ByteReader(&[]));
    let mut large = has_large.then_some(ByteReader(&[]));
    let mut tenants = has_tenants.then_some(ByteReader(&[]));
    let all = sections.iter_mut().chain(&mut pools).chain(&mut tenants).chain(&mut large);
    for (number, section) in (1_u32..).zip(all) {
        let whole = reader.0;
        let found = reader.u32()?;
        let length = usize::try_from(reader.u64()?).unwrap_or(usize::MAX);
        *section = ByteReader(reader.slice(length)?);
        let crc = crc32fast::hash(&whole[..12 + length]);
        if found != number || reader.u32()? != crc {
            return Err("a wrong checksum".into());
        }
    }
    reader.end()?;
    if tenants.or(large).is_some_and(|newest| newest.0.is_empty()) {
        return Err("an empty section of tenants or large values".into());
    }
    let pools = pools.filter(|reader| !has_tenants || !reader.0.is_empty());
    let specs = pools.map(|reader| ChangedPools { reader, version: found });
    let [tenants, large] = [tenants, large].map(|section| section.unwrap_or(ByteReader(&[])));
    Ok(Sections { fixed: sections, specs, tenants, large })
}

pub(crate) fn write_meta(meta: &Meta) -> Vec<u8> {
    let mut out = Vec::new();
    out.extend_from_slice(&meta.mutations.to_le_bytes());
    out.extend_from_slice(&meta.time_ms.to_le_bytes());
    out.extend_from_slice(&meta.slots.slot_count().to_le_bytes());
    out.extend_from_slice(&(meta.slots.iter().count() as u32).to_le_bytes());
    meta.slots.iter().for_each(|slot| out.extend_from_slice(&slot.0.to_le_bytes()));
    out
}

pub(crate) fn read_meta(mut reader: ByteReader<'_>) -> Result<Meta, &'static str> {
    let mutations = reader.u64()?;
    let time_ms = reader.u64()?;
    let slot_count = reader.u32()?;
    check_time(time_ms)?;
    if slot_count > SlotSet::SLOTS_MAX {
        return Err("too many slots");
    }
    let mut slots = SlotSet::none(slot_count);
    for _ in 0..reader.u32()? {
        let slot = SlotId(reader.u16()?);
        if u32::from(slot.0) >= slot_count || slots.contains(slot) {
            return Err("an invalid slot");
        }
        slots.insert(slot);
    }
    reader.end()?;
    Ok(Meta { mutations, time_ms, slots })
}

/// Size of a section with this number of entries, in bytes.
pub(crate) const fn entries_bytes(count: u32) -> usize {
    8 + count as usize * ENTRY_BYTES
}

pub(crate) fn write_entry(out: &mut Vec<u8>, key: &Key, entry: &Entry, life: Life) {
    let meta = entry.version.0 << 16 | u64::from(entry.slot.0);
    let mut bytes = [0; ENTRY_BYTES];
    bytes[..40].copy_from_slice(&key.to_bytes());
    bytes[40..104].copy_from_slice(&entry.value.to_bytes());
    bytes[104..112].copy_from_slice(&meta.to_le_bytes());
    let life = if mutant::is(Mutant::SnapshotWithoutTimers) { Life::ENDLESS } else { life };
    bytes[112..].copy_from_slice(&life.to_word().to_le_bytes());
    out.extend_from_slice(&bytes);
}

/// Reads the entries of a section, and checks their number against its length. An entry with an
/// invalid life has `None`.
pub(crate) fn read_entries(
    mut reader: ByteReader<'_>,
) -> Result<impl Iterator<Item = (Key, Entry, Option<Life>)> + Clone + '_, &'static str> {
    let count = reader.u64()?;
    let (chunks, rest) = reader.0.as_chunks::<ENTRY_BYTES>();
    if chunks.len() as u64 != count || !rest.is_empty() {
        return Err("a wrong number of entries");
    }
    Ok(chunks.iter().map(|bytes| {
        let mut words = [0; ENTRY_BYTES / 8];
        for (word, bytes) in words.iter_mut().zip(bytes.as_chunks::<8>().0) {
            *word = u64::from_le_bytes(*bytes);
        }
        let mut value = Value::ZERO;
        value.0.copy_from_slice(&words[5..13]);
        let version = Version(words[13] >> 16);
        let slot = SlotId(words[13] as u16);
        let key = Key([words[0], words[1], words[2], words[3], words[4]]);
        (key, Entry { value, version, slot }, Life::from_word(words[14]))
    }))
}

/// Size of the result of [`write_pool`], in bytes.
pub(crate) fn pool_bytes(state: &SlotPool) -> usize {
    let blocks = state.blocks_held() as usize;
    let resting = state.resting().len();
    11 + blocks * BLOCK_BYTES + resting * RESTING_BYTES
}

pub(crate) fn write_pool(out: &mut Vec<u8>, pool: u8, slot: SlotId, state: &SlotPool) {
    out.push(pool);
    out.extend_from_slice(&slot.0.to_le_bytes());
    out.extend_from_slice(&state.blocks_held().to_le_bytes());
    for (number, block) in state.blocks() {
        out.extend_from_slice(&number.to_le_bytes());
        out.extend_from_slice(&block.holder);
        for word in block.live.iter().chain(&block.resting) {
            out.extend_from_slice(&word.to_le_bytes());
        }
    }
    out.extend_from_slice(&(state.resting().len() as u32).to_le_bytes());
    for port in state.resting() {
        out.extend_from_slice(&port.until_ms.to_le_bytes());
        out.extend_from_slice(&port.block.to_le_bytes());
        out.extend_from_slice(&[port.class, port.bit]);
    }
}

/// The parts of a pool: pool, slot, blocks, resting ports.
pub(crate) type PoolParts = (u8, SlotId, Vec<(u32, Block)>, VecDeque<Resting>);

pub(crate) fn read_pool(reader: &mut ByteReader<'_>) -> Result<PoolParts, &'static str> {
    let [pool] = reader.array()?;
    let slot = SlotId(reader.u16()?);
    // The list grows with the data: a count alone must not reserve memory.
    let mut blocks = Vec::new();
    for _ in 0..reader.u32()? {
        let number = reader.u32()?;
        let holder = reader.array::<16>()?;
        let live = [reader.u64()?, reader.u64()?, reader.u64()?];
        let resting = [reader.u64()?, reader.u64()?, reader.u64()?];
        blocks.push((number, Block { holder, live, resting }));
    }
    let mut resting = VecDeque::new();
    for _ in 0..reader.u32()? {
        let until_ms = reader.u64()?;
        let block = reader.u32()?;
        let [class, bit] = reader.array()?;
        resting.push_back(Resting { until_ms, block, class, bit });
    }
    Ok((pool, slot, blocks, resting))
}

/// Reads the pools for this number of slots. Without a section they are the founding ones.
pub(crate) fn read_specs(
    section: Option<ChangedPools<'_>>,
    founding: &PoolSet,
    slots: u32,
) -> Result<PoolSet, &'static str> {
    let Some(ChangedPools { mut reader, version }) = section else { return Ok(founding.clone()) };
    let specs = PoolSet::read(&mut reader)?;
    reader.end()?;
    if version != version_for(&specs) && (version < LARGE_VERSION || specs.version() == 0) {
        return Err("pools of another version of the format");
    }
    let fits = |spec: &PoolSpec| spec.fits(slots);
    if specs.pools().iter().all(fits) { Ok(specs) } else { Err("pools for other slots") }
}

pub(crate) fn write_memory(
    memory: impl Iterator<Item = (TransactionId, SlotId, Outcome)>,
) -> Vec<u8> {
    let mut out = Vec::new();
    let mut count = 0_u64;
    out.extend_from_slice(&count.to_le_bytes());
    for (id, slot, outcome) in memory {
        write_outcome(&mut out, id, outcome);
        out.extend_from_slice(&slot.0.to_le_bytes());
        count += 1;
    }
    out[..8].copy_from_slice(&count.to_le_bytes());
    out
}

pub(crate) fn read_memory(reader: ByteReader<'_>) -> Result<OutcomeMemory, &'static str> {
    let mut memory = OutcomeMemory::default();
    read_outcomes(reader, |(id, slot, outcome)| {
        memory.remember(id, slot, outcome);
    })?;
    // Outcomes in a different order would be accepted here, but this replica would later forget
    // clients in another order than the others.
    let mut written = memory.iter();
    let mut is_same = true;
    read_outcomes(reader, |outcome| is_same &= written.next() == Some(outcome))?;
    drop(written);
    if is_same { Ok(memory) } else { Err("outcomes in an invalid order") }
}

fn read_outcomes(
    mut reader: ByteReader<'_>,
    mut take: impl FnMut((TransactionId, SlotId, Outcome)),
) -> Result<(), &'static str> {
    for _ in 0..reader.u64()? {
        let (id, outcome) = read_outcome(&mut reader)?;
        take((id, SlotId(reader.u16()?), outcome));
    }
    reader.end()
}

/// Writes the outcome of a transaction.
pub(crate) fn write_outcome(out: &mut Vec<u8>, id: TransactionId, outcome: Outcome) {
    let (kind, number) = match outcome {
        Outcome::Committed(index) => (0, index.0),
        Outcome::ConditionFailed(number) => (1, u64::from(number)),
        Outcome::Refused(refusal) => (2, refusal as u64),
        Outcome::Elsewhere(_) => unreachable!("outcomes of moving slots are not remembered"),
    };
    out.extend_from_slice(&id.client.to_le_bytes());
    out.extend_from_slice(&id.serial.to_le_bytes());
    out.push(kind);
    out.extend_from_slice(&number.to_le_bytes());
}

pub(crate) fn read_outcome(
    reader: &mut ByteReader<'_>,
) -> Result<(TransactionId, Outcome), &'static str> {
    let id = TransactionId { client: reader.u64()?, serial: reader.u64()? };
    let [kind] = reader.array()?;
    let number = reader.u64()?;
    let outcome = match (kind, u8::try_from(number)) {
        (0, _) => Outcome::Committed(LogIndex(number)),
        (1, Ok(number)) => Outcome::ConditionFailed(number),
        (2, Ok(number)) => Outcome::Refused(
            REFUSALS
                .into_iter()
                .find(|refusal| *refusal as u8 == number)
                .ok_or("an invalid outcome")?,
        ),
        _ => return Err("an invalid outcome"),
    };
    if id.serial == 0 {
        return Err("a transaction without a serial");
    }
    Ok((id, outcome))
}

pub(crate) fn write_moves(moving: &MoveState) -> Vec<u8> {
    let mut out = moving.over.to_le_bytes().to_vec();
    out.push(u8::from(moving.out.is_some()));
    if let Some(Outgoing { number, slot, to, is_read }) = moving.out {
        out.extend_from_slice(&number.to_le_bytes());
        out.extend_from_slice(&slot.0.to_le_bytes());
        out.extend_from_slice(&to.0.to_le_bytes());
        out.push(u8::from(is_read));
    }
    out.push(u8::from(moving.coming.is_some()));
    if let Some(coming) = &moving.coming {
        out.extend_from_slice(&coming.number.to_le_bytes());
        out.extend_from_slice(&coming.attempt.to_le_bytes());
        out.extend_from_slice(&coming.slot.0.to_le_bytes());
        out.extend_from_slice(&coming.pieces.to_le_bytes());
        out.push(u8::from(coming.is_read));
        out.extend_from_slice(&(coming.pools.len() as u32).to_le_bytes());
        out.extend_from_slice(&coming.pools);
    }
    out
}

/// Reads the moves of a machine that holds these slots. The caller finds the keys of the incoming
/// slot.
pub(crate) fn read_moves(
    mut reader: ByteReader<'_>,
    slots: &SlotSet,
) -> Result<MoveState, &'static str> {
    const WRONG: &str = "an invalid move";
    let mut moving = MoveState::with_over(reader.u64()?);
    let exists = |slot: SlotId| u32::from(slot.0) < slots.slot_count();
    if reader.flag()? {
        let number = reader.u64()?;
        let slot = SlotId(reader.u16()?);
        let to = ShardId(reader.u16()?);
        if number <= moving.over || !exists(slot) || slots.contains(slot) {
            return Err(WRONG);
        }
        moving.out = Some(Outgoing { number, slot, to, is_read: reader.flag()? });
    }
    if reader.flag()? {
        let number = reader.u64()?;
        let attempt = reader.u64()?;
        let slot = SlotId(reader.u16()?);
        let pieces = reader.u32()?;
        let is_read = reader.flag()?;
        let length = reader.u32()? as usize;
        let pools = reader.slice(length)?.to_vec();
        let between = number <= moving.over || moving.out.is_some();
        if between || !exists(slot) || slots.contains(slot) || length > POOLS_BYTES_MAX {
            return Err(WRONG);
        }
        let keys = BTreeSet::new();
        moving.coming = Some(Incoming { number, attempt, slot, pieces, pools, is_read, keys });
    }
    reader.end()?;
    Ok(moving)
}

const REFUSALS: [Refusal; 7] = [
    Refusal::TableFull,
    Refusal::PoolEmpty,
    Refusal::QuotaReached,
    Refusal::NotThisSlot,
    Refusal::IdForgotten,
    Refusal::Malformed,
    Refusal::VersionsUsedUp,
];
