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
use super::snapshot_format::{self, Extras, Meta, Section, Sections};
use super::tenants::Tenants;
use super::tenants::ports::{FittedPool, PoolName, StoredPool, write_pools};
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
use crate::types::SlotId;
use std::collections::BTreeSet;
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
    pools: vec::IntoIter<(PoolName, Arc<SlotPool>)>,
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
        let large_bytes = self.large.section_bytes();
        let extras =
            Extras { pools: &self.specs, tenants: &self.tenants, has_large: large_bytes > 0 };
        let sections = extras.write_head(&mut front);
        let further = extras.contents();
        snapshot_format::write_section(&mut front, 1, &snapshot_format::write_meta(&self.meta()));
        let entries_bytes = snapshot_format::entries_bytes(self.table.len());
        let mut section = Section::begin(&mut front, 2, entries_bytes);
        let from = front.len();
        front.extend_from_slice(&u64::from(self.table.len()).to_le_bytes());
        section.add(&front, from);
        self.table.begin_copy();
        self.large.begin_copy();

        let pools_bytes = 4 + pools.iter().map(|(name, pool)| name.bytes_with(pool)).sum::<usize>();
        let mut rest = Vec::new();
        snapshot_format::write_section(
            &mut rest,
            4,
            &snapshot_format::write_memory(self.memory.iter()),
        );
        snapshot_format::write_section(&mut rest, 5, &snapshot_format::write_moves(&self.moving));
        for (number, content) in (6..).zip(further) {
            snapshot_format::write_section(&mut rest, number, &content);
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
                for (name, pool) in snapshot.pools.by_ref().take(POOLS_A_PIECE) {
                    name.write(out, &pool);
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
        let Sections { fixed: [meta, entries, pools, memory, moves], specs, tenants, large } =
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
        let tenants = Tenants::read(tenants)?;
        let pools = read_pools(specs.pools(), &tenants, pools, may_have)?;
        let remembered = snapshot_format::read_memory(memory)?;
        // All parts are valid. Nothing fails from here on.
        self.table.end_scan();
        self.cancel_snapshot();
        self.table.clear();
        self.insert_entries(entries);
        self.resting.clear();
        self.set_specs(specs);
        (self.pools, self.tenants) = (PoolIndex::default(), tenants);
        self.insert_pools(pools);
        (self.memory, self.slots) = (remembered, meta.slots);
        (self.mutations, self.time_ms) = (meta.mutations, meta.time_ms);
        (self.moving, self.large) = (moving, large);
        self.moves_installed();
        self.recount_tenants();
        self.tell_all_holdings();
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

    pub(crate) fn pools_section(&self) -> Vec<u8> {
        let mut out = Vec::new();
        write_pools(&mut out, self.used_pools());
        out
    }

    /// Adds pools, and their resting ports to the schedule of ports that become free.
    pub(crate) fn insert_pools(&mut self, pools: Vec<FittedPool>) {
        for fitted in pools {
            if let Some(tenant) = fitted.name.owner {
                self.tenants.insert(tenant, fitted);
                continue;
            }
            let FittedPool { name: PoolName { slot, .. }, at, pool } = fitted;
            let noted = pool.resting().iter().map(|port| (port.until_ms, slot));
            self.resting[usize::from(at)].extend(noted);
            self.pools.insert(at, slot, pool);
        }
        // The lists are sorted runs, which a stable sort merges.
        self.resting.iter_mut().for_each(|resting| resting.make_contiguous().sort());
    }
}

fn read_pools(
    specs: &[PoolSpec],
    tenants: &Tenants,
    mut reader: ByteReader<'_>,
    may_have: impl Fn(SlotId) -> bool,
) -> Result<Vec<FittedPool>, &'static str> {
    let mut pools = Vec::new();
    let mut names = BTreeSet::new();
    for _ in 0..reader.u32()? {
        let fitted = StoredPool::read(&mut reader)?.fit(specs, tenants)?;
        let PoolName { owner, row, slot, .. } = fitted.name;
        if !may_have(slot) {
            return Err("a pool of a slot that is not held");
        }
        if !names.insert((owner, row, slot)) {
            return Err("a duplicate pool");
        }
        pools.push(fitted);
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
