//! Makes the first state of a flow shard from copies of the flow shards of an ended cluster.
//!
//! A copy is a snapshot of a shard ([`super::snapshot_format`]). The new cluster may have another
//! number of shards, so a new shard takes its slots from all copies that contain some.
//!
//! Lifetimes start again, and resting ports rest for the remaining time.
//! Outcomes of transactions are left out. The nodes of the new cluster get the client ids of the
//! old nodes again, and an old outcome would answer a new transaction.
//!
//! **Invariant:** Each slot of the shard comes from exactly one copy. Test:
//! `shards_of_another_cluster_become_any_number_of_new_ones`.

use super::large_values::large_bytes_max;
use super::machine::SnapshotError;
use super::moves::MoveState;
use super::snapshot_format::{self, Extras, Meta, Sections};
use super::tenants::Tenants;
use super::tenants::ports::{FittedPool, StoredPool};
use crate::byte_reader::ByteReader;
use crate::large::area::LargeArea;
use crate::limits::TIME_MS_MAX;
use crate::pools::pool_set::PoolSet;
use crate::pools::spec::PoolSpec;
use crate::slot_set::SlotSet;
use crate::table::lifetimes::Life;
use crate::{Key, Value};

/// The content of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyFacts {
    /// The slots that the shard held.
    pub slots: SlotSet,
    /// Number of entries in these slots.
    pub entries: u64,
}

impl CopyFacts {
    /// Reads the facts of a copy.
    ///
    /// # Errors
    /// If the copy is damaged or of another version.
    pub fn read(copy: &[u8]) -> Result<Self, SnapshotError> {
        let [meta, entries, ..] = snapshot_format::split_sections(copy)?.fixed;
        let slots = snapshot_format::read_meta(meta)?.slots;
        // The table may also contain entries of a slot that has just moved.
        let held = snapshot_format::read_entries(entries)?
            .filter(|(_, entry, _)| slots.contains(entry.slot));
        let entries = held.count() as u64;
        Ok(Self { slots, entries })
    }
}

/// The first state of a flow shard, under construction.
#[derive(Debug)]
pub struct FirstState {
    /// The pools with which the ended cluster was founded.
    founding: PoolSet,
    /// The newest pools in the copies.
    specs: PoolSet,
    /// The newest terms of each tenant in the copies.
    tenants: Tenants,
    entries_max: u32,
    meta: Meta,
    /// The shard's slots that no copy has contained so far.
    missing: SlotSet,
    /// The section with the entries, which begins with their number.
    entries: Vec<u8>,
    entry_count: u64,
    pools: Vec<FittedPool>,
    /// The section with the large values, and the bytes that they count for.
    large: Vec<u8>,
    large_cost: u64,
    amend: fn(&Key, &mut Value),
}

impl FirstState {
    /// Starts the state of a shard that holds these slots and up to `entries_max` entries.
    /// `time_ms` is the shard's first time, in milliseconds since 1970.
    #[must_use]
    pub fn new(slots: SlotSet, entries_max: u32, founding: &[PoolSpec], time_ms: u64) -> Self {
        let founding = PoolSet::founding(0, founding.to_vec());
        Self {
            entries_max,
            specs: founding.clone(),
            tenants: Tenants::default(),
            founding,
            missing: slots.clone(),
            meta: Meta { mutations: 0, time_ms: time_ms.min(TIME_MS_MAX), slots },
            entries: vec![0; size_of::<u64>()],
            entry_count: 0,
            pools: Vec::new(),
            large: Vec::new(),
            large_cost: 0,
            amend: |_, _| {},
        }
    }

    /// Returns this state, which changes each value of the copies by this function.
    #[doc(hidden)]
    #[must_use]
    pub fn amending(self, amend: fn(&Key, &mut Value)) -> Self {
        Self { amend, ..self }
    }

    /// Number of entries so far.
    #[must_use]
    pub const fn entries(&self) -> u64 {
        self.entry_count
    }

    /// Adds the shard's slots that a copy contains.
    ///
    /// # Errors
    /// If the copy is damaged, of another version, or contains a slot that was added before.
    pub fn add(&mut self, copy: &[u8]) -> Result<(), SnapshotError> {
        let Sections { fixed: [meta, entries, pools, ..], specs, tenants, large } =
            snapshot_format::split_sections(copy)?;
        let large = LargeArea::read(large)?;
        let theirs = snapshot_format::read_meta(meta)?;
        if theirs.slots.slot_count() != self.meta.slots.slot_count() {
            return Err("made for another number of slots".into());
        }
        let mut taken = SlotSet::none(theirs.slots.slot_count());
        for slot in theirs.slots.iter().filter(|slot| self.meta.slots.contains(*slot)) {
            if !self.missing.contains(slot) {
                return Err("two copies contain one slot".into());
            }
            self.missing.remove(slot);
            taken.insert(slot);
        }
        let entries = snapshot_format::read_entries(entries)?;
        for (key, mut entry, life) in entries.filter(|(_, entry, _)| taken.contains(entry.slot)) {
            (self.amend)(&key, &mut entry.value);
            let ttl_s = life.ok_or("an invalid lifetime")?.ttl_s();
            let life = Life::new(ttl_s, self.meta.time_ms);
            snapshot_format::write_entry(&mut self.entries, &key, &entry, life);
            self.entry_count += 1;
            large.write_value(&key, &mut self.large);
            self.large_cost += large.get(&key).map_or(0, |value| value.runs.cost());
        }
        if self.large_cost > large_bytes_max(self.entries_max) {
            return Err("more large values than one shard can have: use more shards".into());
        }
        let specs = snapshot_format::read_specs(specs, &self.founding, theirs.slots.slot_count())?;
        let tenants = Tenants::read(tenants)?;
        self.add_pools(pools, specs.pools(), &tenants, theirs.time_ms, &taken)?;
        self.tenants.merge(&tenants);
        if specs.version() > self.specs.version() {
            self.specs = specs;
        }
        self.meta.mutations = self.meta.mutations.max(theirs.mutations);
        Ok(())
    }

    fn add_pools(
        &mut self,
        mut reader: ByteReader<'_>,
        specs: &[PoolSpec],
        tenants: &Tenants,
        their_time_ms: u64,
        taken: &SlotSet,
    ) -> Result<(), &'static str> {
        for _ in 0..reader.u32()? {
            let mut stored = StoredPool::read(&mut reader)?;
            if taken.contains(stored.name.slot) {
                stored.shift(their_time_ms, self.meta.time_ms);
                self.pools.push(stored.fit(specs, tenants)?);
            }
        }
        reader.end()
    }

    /// Returns the state as a snapshot.
    ///
    /// # Errors
    /// If no copy contained one of the shard's slots.
    pub fn finish(self) -> Result<Vec<u8>, SnapshotError> {
        let Self { specs, entries_max, meta, missing, mut entries, entry_count, .. } = self;
        if missing.iter().next().is_some() {
            return Err("no copy contains one of the slots".into());
        }
        entries[..size_of::<u64>()].copy_from_slice(&entry_count.to_le_bytes());
        // Another copy may have newer terms, in which a tenant has lost a row.
        let kept: Vec<_> = self.pools.iter().filter(|it| self.tenants.keeps(it.name)).collect();
        let mut pools = (kept.len() as u32).to_le_bytes().to_vec();
        kept.iter().for_each(|it| it.name.write(&mut pools, &it.pool));
        let mut sections = vec![
            snapshot_format::write_meta(&meta),
            entries,
            pools,
            snapshot_format::write_memory(core::iter::empty()),
            snapshot_format::write_moves(&MoveState::default()),
        ];
        // Without changed pools, the machine that installs the state has the limit already.
        let specs = specs.with_entries_max(entries_max);
        let has_large = !self.large.is_empty();
        let extras = Extras { pools: &specs, tenants: &self.tenants, has_large };
        sections.extend(extras.contents());
        sections.extend(has_large.then_some(self.large));
        let mut out = Vec::with_capacity(sections.iter().map(Vec::len).sum::<usize>() + 128);
        extras.write_head(&mut out);
        for (number, section) in (1..).zip(sections) {
            snapshot_format::write_section(&mut out, number, &section);
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests;
