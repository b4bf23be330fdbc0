//! Snapshots of a flow machine. A snapshot is taken in pieces while the machine continues, and
//! installed as a whole or not at all.
//!
//! A snapshot contains the state at the moment when it was started. Small parts are encoded at
//! once. The machine shares its pools with the snapshot, and copies a shared pool before it changes
//! it. The table's entries are copied cell by cell, and a cell that is about to change is copied
//! first ([`crate::table::copy`]). Each piece takes a limited time, so a large table delays no
//! other work.

use super::machine::SnapshotError;
use super::moves::MoveState;
use super::snapshot_format::{self, Meta, Section, Sections};
use super::{FlowMachine, GROUP};
use crate::Entry;
use crate::byte_reader::ByteReader;
use crate::key::Key;
use crate::large::area::LargeArea;
use crate::pools::SlotPool;
use crate::pools::pool_index::PoolIndex;
use crate::pools::spec::PoolSpec;
use crate::table::Table;
use crate::table::cell::VERSION_MAX;
use crate::table::lifetimes::Life;
use crate::types::{PoolId, SlotId};
use std::sync::Arc;
use std::vec;

/// Cells to copy in one piece: about 100 microseconds. Tables of this crate's tests are small.
const CELLS_A_PIECE: u32 = if cfg!(test) { 16 } else { 2048 };
/// Pools to write in one piece.
const POOLS_A_PIECE: usize = if cfg!(test) { 1 } else { 64 };

/// A snapshot in progress.
#[derive(Debug)]
pub(crate) struct SnapshotInProgress {
    /// Encoded bytes that precede the next piece: the header and finished sections.
    front: Vec<u8>,
    /// The section in progress.
    section: Section,
    part: Part,
    pools: vec::IntoIter<(PoolId, SlotId, Arc<SlotPool>)>,
    pools_bytes: usize,
    /// The sections after the one in progress.
    rest: Vec<u8>,
    /// The number of the last section, and the length of the large values in it, if there are any.
    sections: u32,
    large_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Entries,
    Pools,
    Large,
}

impl FlowMachine {
    /// Starts a snapshot. Returns its size in bytes.
    pub(crate) fn start_snapshot(&mut self) -> usize {
        let mut front = Vec::new();
        let pools = self.share_used_pools();
        let changed_pools = (self.specs.version() > 0).then_some(&self.specs);
        let large_bytes = self.large.section_bytes();
        let sections = snapshot_format::write_head(&mut front, &self.specs, large_bytes > 0);
        snapshot_format::write_section(&mut front, 1, &snapshot_format::write_meta(&self.meta()));
        let entries_bytes = snapshot_format::entries_bytes(self.table.len());
        let mut section = Section::begin(&mut front, 2, entries_bytes);
        let from = front.len();
        front.extend_from_slice(&u64::from(self.table.len()).to_le_bytes());
        section.add(&front, from);
        self.table.begin_copy();
        self.large.begin_copy();

        let pools_bytes =
            4 + pools.iter().map(|(_, _, pool)| snapshot_format::pool_bytes(pool)).sum::<usize>();
        let mut rest = Vec::new();
        snapshot_format::write_section(
            &mut rest,
            4,
            &snapshot_format::write_memory(self.memory.iter()),
        );
        snapshot_format::write_section(&mut rest, 5, &snapshot_format::write_moves(&self.moving));
        if let Some(pools) = changed_pools {
            let mut content = Vec::new();
            pools.write(&mut content);
            snapshot_format::write_section(&mut rest, 6, &content);
        }

        // `front` contains a part of the entries' section, which `entries_bytes` already counts.
        let bytes = from + entries_bytes + pools_bytes + rest.len() + Section::FRAME_BYTES + 4;
        let part = Part::Entries;
        let pools = pools.into_iter();
        self.snapshot_in_progress = Some(SnapshotInProgress {
            front,
            section,
            part,
            pools,
            pools_bytes,
            rest,
            sections,
            large_bytes,
        });
        if large_bytes > 0 { bytes + Section::FRAME_BYTES + large_bytes } else { bytes }
    }

    /// Appends the next piece. Returns whether there is more.
    ///
    /// # Panics
    /// If no snapshot is in progress.
    pub(crate) fn next_snapshot_piece(&mut self, out: &mut Vec<u8>) -> bool {
        let mut snapshot = self.snapshot_in_progress.take().expect("a snapshot is in progress");
        out.append(&mut snapshot.front);
        let from = out.len();
        let is_through = match snapshot.part {
            Part::Entries => self.table.continue_copy(CELLS_A_PIECE, |key, entry, life| {
                snapshot_format::write_entry(out, &key, &entry, life);
            }),
            Part::Pools => {
                for (pool, slot, state) in snapshot.pools.by_ref().take(POOLS_A_PIECE) {
                    snapshot_format::write_pool(out, pool.0, slot, &state);
                }
                snapshot.pools.len() == 0
            }
            Part::Large => self.large.continue_copy(out),
        };
        snapshot.section.add(out, from);
        match snapshot.part {
            _ if !is_through => {}
            Part::Entries => {
                let mut pools = Section::begin(&mut snapshot.front, 3, snapshot.pools_bytes);
                let from = snapshot.front.len();
                snapshot.front.extend_from_slice(&(snapshot.pools.len() as u32).to_le_bytes());
                pools.add(&snapshot.front, from);
                core::mem::replace(&mut snapshot.section, pools).end(out);
                snapshot.part = Part::Pools;
            }
            Part::Pools if snapshot.large_bytes > 0 => {
                snapshot.front = core::mem::take(&mut snapshot.rest);
                let large =
                    Section::begin(&mut snapshot.front, snapshot.sections, snapshot.large_bytes);
                core::mem::replace(&mut snapshot.section, large).end(out);
                snapshot.part = Part::Large;
            }
            Part::Pools | Part::Large => {
                snapshot.section.end(out);
                out.append(&mut snapshot.rest);
                return false;
            }
        }
        self.snapshot_in_progress = Some(snapshot);
        true
    }

    /// Cancels the snapshot in progress.
    pub(crate) fn cancel_snapshot(&mut self) {
        self.snapshot_in_progress = None;
        self.table.end_copy();
        self.large.end_copy();
    }

    /// Installs a snapshot; see [`Machine::install`](super::machine::Machine::install).
    pub(crate) fn install_snapshot(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let Sections { fixed: [meta, entries, pools, memory, moves], specs, large } =
            snapshot_format::split_sections(bytes)?;
        let specs = snapshot_format::read_specs(specs, &self.founding, self.slots.slot_count())?;
        let meta = snapshot_format::read_meta(meta)?;
        if meta.slots.slot_count() != self.slots.slot_count() || meta.mutations > VERSION_MAX {
            return Err("made for another number of slots".into());
        }
        let moving = snapshot_format::read_moves(moves, &meta.slots)?;
        let entries = snapshot_format::read_entries(entries)?;
        let large = LargeArea::read(large)?;
        check_entries(entries.clone(), &meta, &moving, &self.table)?;
        // The keys of the entries differ from each other.
        let with_values = entries.clone().filter(|(key, ..)| large.get(key).is_some());
        if !large.is_empty() && with_values.count() != large.keys().count() {
            return Err("a large value without an entry".into());
        }
        let may_have = |slot| meta.slots.contains(slot) || moving.moving_to(slot).is_some();
        let pools = read_pools(specs.pools(), pools, may_have)?;
        let remembered = snapshot_format::read_memory(memory)?;
        // All parts are valid. Nothing fails from here on.
        self.table.end_scan();
        self.cancel_snapshot();
        self.table.clear();
        self.insert_entries(entries);
        self.resting.clear();
        self.set_specs(specs);
        self.schedule_resting(&pools);
        (self.pools, self.memory, self.slots) = (pools, remembered, meta.slots);
        (self.mutations, self.time_ms) = (meta.mutations, meta.time_ms);
        (self.moving, self.large) = (moving, large);
        self.moves_installed();
        Ok(())
    }

    /// Puts entries into an empty table. The lives and the number of entries were checked before.
    fn insert_entries(
        &mut self,
        mut entries: impl Iterator<Item = (Key, Entry, Option<Life>)> + Clone,
    ) {
        loop {
            let next = entries.clone().take(GROUP).map(|(key, ..)| self.table.hash(&key));
            next.clone().for_each(|hash| self.table.prefetch_location(hash));
            next.for_each(|hash| self.table.prefetch_entry(hash));
            let mut put = 0;
            for (key, entry, life) in entries.by_ref().take(GROUP) {
                let life = life.expect("lives were checked");
                self.table
                    .put_living(&key, entry, Some(life.ttl_s()), life.seen_ms())
                    .expect("a table has a place for every entry of its capacity");
                put += 1;
            }
            if put < GROUP {
                return;
            }
        }
    }

    pub(crate) fn meta(&self) -> Meta {
        Meta { mutations: self.mutations, time_ms: self.time_ms, slots: self.slots.clone() }
    }

    /// The pools that contain a block with a holder.
    fn used_pools(&self) -> impl Iterator<Item = (PoolId, SlotId, &SlotPool)> + Clone + '_ {
        let used = self.pools.iter().filter(|(_, pool)| pool.blocks_held() > 0);
        used.map(|((at, slot), pool)| (self.specs.pools()[usize::from(at)].id(), slot, pool))
    }

    /// Returns the pools of [`Self::used_pools`] in their present state.
    fn share_used_pools(&mut self) -> Vec<(PoolId, SlotId, Arc<SlotPool>)> {
        let used = self.pools.iter().filter(|(_, pool)| pool.blocks_held() > 0);
        let used: Vec<_> = used.map(|(place, _)| place).collect();
        let share = |(at, slot): (u8, SlotId)| {
            Some((self.specs.pools()[usize::from(at)].id(), slot, self.pools.share(at, slot)?))
        };
        used.into_iter().filter_map(share).collect()
    }

    pub(crate) fn pools_section(&self) -> Vec<u8> {
        let used = self.used_pools();
        let mut out = (used.clone().count() as u32).to_le_bytes().to_vec();
        used.for_each(|(pool, slot, state)| {
            snapshot_format::write_pool(&mut out, pool.0, slot, state)
        });
        out
    }

    /// Adds the resting ports of these pools to the schedule of ports that become free.
    pub(crate) fn schedule_resting(&mut self, pools: &PoolIndex) {
        for ((at, slot), pool) in pools.iter() {
            let noted = pool.resting().iter().map(|port| (port.until_ms, slot));
            self.resting[usize::from(at)].extend(noted);
        }
        // The lists are sorted runs, which a stable sort merges.
        self.resting.iter_mut().for_each(|resting| resting.make_contiguous().sort());
    }
}

fn read_pools(
    specs: &[PoolSpec],
    mut reader: ByteReader<'_>,
    may_have: impl Fn(SlotId) -> bool,
) -> Result<PoolIndex, &'static str> {
    let mut pools = PoolIndex::default();
    for _ in 0..reader.u32()? {
        let (id, slot, blocks, resting) = snapshot_format::read_pool(&mut reader)?;
        let at = specs.iter().position(|spec| spec.id() == PoolId(id));
        let at = at.ok_or("a pool that this node does not have")?;
        if !may_have(slot) {
            return Err("a pool of a slot that is not held");
        }
        let pool = SlotPool::new(&specs[at], slot).with_parts(&specs[at], blocks, resting);
        let pool = pool.ok_or("an inconsistent pool")?;
        if !pools.insert(at as u8, slot, pool) {
            return Err("a duplicate pool");
        }
    }
    reader.end()?;
    Ok(pools)
}

/// Checks that a machine with this meta section could have written all entries.
fn check_entries(
    entries: impl Iterator<Item = (Key, Entry, Option<Life>)>,
    meta: &Meta,
    moving: &MoveState,
    table: &Table,
) -> Result<(), SnapshotError> {
    let mut hashes = Vec::new();
    for (key, entry, life) in entries {
        if life.is_none_or(|life| life.seen_ms() > meta.time_ms) {
            return Err("an invalid lifetime".into());
        }
        let may_lie = meta.slots.contains(entry.slot) || moving.is_in_transit(entry.slot);
        if key.kind() == 0 || entry.version.0 > meta.mutations || !may_lie {
            return Err("an invalid entry".into());
        }
        // The hash key is a secret of this table. With a public hash, a sender of packets could
        // create colliding keys, and the check below would refuse every snapshot.
        hashes.push(table.hash(&key));
    }
    let entries = hashes.len() as u64;
    let capacity = u64::from(table.capacity());
    if entries > capacity {
        return Err(SnapshotError::TooLarge { entries, capacity });
    }
    hashes.sort_unstable();
    if hashes.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err("a duplicate key".into());
    }
    Ok(())
}
