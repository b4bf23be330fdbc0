//! The part of a flow machine in tenants: their quotas, and their removal.
//!
//! Only tenants with [`TenantTerms`] have quotas. All other entries share the room that is not
//! reserved, and so do the entries that tenants have beyond their reserved ones.
//!
//! **Invariant:** A tenant has at most its quota of entries, and no other tenant can take the room
//! that it has reserved. Test: `a_full_tenant_leaves_the_others_their_room`.
//!
//! **Invariant:** A removed tenant gets no entry, and its entries end. Test:
//! `a_removed_tenant_loses_its_entries_and_ports`.

pub(super) mod ports;
pub(crate) mod terms;
#[cfg(test)]
mod tests;

pub use terms::{SlotRun, TenantTerms, decode_terms, encode_terms};

use super::FlowMachine;
use super::plan::{Change, Plan};
use super::upkeep::{EXPIRIES_MAX, Expiry, Upkeep};
use crate::byte_reader::ByteReader;
use crate::pools::pool_index::PoolIndex;
use crate::slot_set::SlotSet;
use crate::transaction::{Condition, Refusal, Write};
use crate::types::{PoolId, SlotId, TenantId};
use core::cmp::Reverse;
use ports::RestingPort;
use std::collections::{BTreeMap, BinaryHeap};

/// Cells that one piece of upkeep searches for entries of removed tenants.
const CELLS_AT_ONCE: u32 = 1 << 12;
/// The part of a shard that all tenants with terms may have. `default` keeps the rest.
#[doc(hidden)]
pub const TENANTS_PERCENT: u64 = 90;

/// What a tenant has in one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TenantUse {
    /// The tenant.
    pub tenant: TenantId,
    /// The version of its terms.
    pub version: u64,
    /// Number of its entries.
    pub entries: u64,
    /// The bytes that its large values count for.
    pub large_bytes: u64,
    /// Number of port blocks with a holder.
    pub blocks: u64,
    /// The rows with such blocks.
    pub pools: Vec<PoolId>,
}

/// A tenant's terms, and its ports in the slots of this shard.
#[derive(Debug)]
pub(super) struct Tenant {
    terms: TenantTerms,
    pools: PoolIndex,
}

/// The tenants of a machine.
#[derive(Debug, Default)]
pub(crate) struct Tenants {
    all: BTreeMap<TenantId, Tenant>,
    /// May also name pools that the shard no longer has.
    resting: BinaryHeap<Reverse<RestingPort>>,
    /// The sum of the reserved entries in the shard's slots.
    reserved: u64,
    /// The removed tenants that may have entries here.
    leaving: Vec<TenantId>,
    /// The cell at which the search for their entries goes on. Not replicated.
    next_cell: u32,
}

impl Tenants {
    /// Reads the section of a snapshot. It is empty if the shard has never had a tenant.
    pub(super) fn read(section: ByteReader<'_>) -> Result<Self, &'static str> {
        let mut tenants = Self::default();
        if !section.0.is_empty() {
            terms::read_list(section)?.into_iter().for_each(|terms| tenants.adopt(terms));
        }
        Ok(tenants)
    }

    /// Returns the section of a snapshot.
    pub(super) fn section(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if !self.is_empty() {
            terms::write_list(&mut out, self.all.values().map(|tenant| &tenant.terms));
        }
        out
    }

    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Takes those terms of `other` that are newer.
    pub(super) fn merge(&mut self, other: &Self) {
        other.all.values().for_each(|tenant| self.adopt(tenant.terms.clone()));
    }

    /// Takes new terms, unless they are outdated. Rows keep their ports.
    fn adopt(&mut self, terms: TenantTerms) {
        let old = self.all.get_mut(&terms.tenant);
        if old.as_ref().is_some_and(|old| old.terms.version() >= terms.version()) {
            return;
        }
        let mut pools = PoolIndex::from_slot(SlotId(terms.run.first));
        if let Some(old) = old.filter(|old| old.terms.run == terms.run) {
            for (from, before) in (0..).zip(old.terms.set.pools()) {
                let mut rows = (0..).zip(terms.set.pools());
                if let Some((to, _)) = rows.find(|(_, row)| before.may_become(row)) {
                    pools.take_row(to, &mut old.pools, from);
                }
            }
        }
        self.all.insert(terms.tenant, Tenant { terms, pools });
    }

    /// Whether these terms are new, and their tenant has given out blocks.
    fn has_blocks_before(&self, terms: &TenantTerms) -> bool {
        let older = self.all.get(&terms.tenant).filter(|it| it.terms.version() < terms.version());
        older.is_some_and(|it| it.pools.iter().any(|(_, pool)| pool.blocks_held() > 0))
    }

    pub(super) fn is_removed(&self, tenant: TenantId) -> bool {
        self.all.get(&tenant).is_some_and(|it| it.terms.is_removal())
    }

    /// Returns the bytes of large values that a tenant may have in a shard with these slots.
    pub(super) fn large_bytes_max(&self, tenant: TenantId, slots: &SlotSet) -> u64 {
        self.all.get(&tenant).map_or(u64::MAX, |Tenant { terms, .. }| {
            let each = terms.large_bytes_max.checked_div(terms.run.count.into()).unwrap_or(0);
            each * held_slots(terms.run, slots)
        })
    }
}

fn held_slots(run: SlotRun, slots: &SlotSet) -> u64 {
    run.slots().filter(|slot| slots.contains(*slot)).count() as u64
}

impl FlowMachine {
    /// Applies the terms of tenants. Repeated and late ones change nothing.
    pub fn set_terms(&mut self, list: Vec<TenantTerms>) {
        let slots = self.slots.slot_count();
        let fits = |terms: &TenantTerms| terms.set.pools().iter().all(|row| row.slots() == slots);
        let changes_blocks =
            self.tap.is_on() && list.iter().any(|it| self.tenants.has_blocks_before(it));
        list.into_iter().filter(fits).for_each(|terms| self.tenants.adopt(terms));
        self.recount_tenants();
        if changes_blocks {
            self.tell_new_pools();
        }
    }

    /// Derives what depends on the terms and on the shard's slots, after either has changed.
    pub(super) fn recount_tenants(&mut self) {
        let Self { tenants, slots, table, .. } = self;
        let terms = || tenants.all.values().map(|tenant| &tenant.terms);
        let part = |it: &TenantTerms| u64::from(it.reserved_per_slot()) * held_slots(it.run, slots);
        tenants.reserved = terms().map(part).sum();
        let is_shared = terms().any(|it| it.reserved != terms::ALL_RESERVED);
        let each = terms().filter(|_| is_shared).map(|it| (it.tenant, it.reserved_per_slot()));
        table.tenant_entries_mut().set_reserved(each.collect());
        let is_leaving =
            |it: &&TenantTerms| it.is_removal() && table.tenant_entries().of(it.tenant) > 0;
        tenants.leaving = terms().filter(is_leaving).map(|it| it.tenant).collect();
    }

    /// Checks that the tenant of a plan may have its new entries.
    #[inline(never)]
    pub(super) fn check_quota(&self, slot: SlotId, plan: &Plan) -> Result<(), Refusal> {
        let Some(first) = plan.entries.first() else { return Ok(()) };
        let tenant = first.content.key.tenant();
        let counts = self.table.tenant_entries();
        let (present, most) = match self.tenants.all.get(&tenant) {
            Some(Tenant { terms, .. }) => {
                let most = if terms.run.contains(slot) { terms.entries_per_slot() } else { 0 };
                let present = counts.in_slot(tenant, slot);
                let possible = u64::from(present.max(terms.reserved)) + self.spare_entries();
                (present, possible.min(most.into()))
            }
            None => {
                let own = match tenant {
                    TenantId(0) => self.table.len() - counts.all(),
                    _ => counts.of(tenant),
                };
                let room = u64::from(self.specs.entries_max());
                // A new reservation may promise room that other tenants still use.
                let used = self.tenants.reserved + u64::from(counts.unreserved());
                let taken = used.min(room * TENANTS_PERCENT / 100).max(self.tenants.reserved);
                (own, room.saturating_sub(taken))
            }
        };
        if u64::from(present) + plan.entries.len() as u64 <= most {
            return Ok(());
        }
        let growth = plan.entries.iter().map(|planned| {
            let stays = planned.change != Change::Removal;
            i64::from(stays) - i64::from(self.table.contains(&planned.content.key))
        });
        match growth.sum::<i64>() {
            growth @ 1.. if u64::from(present) + growth as u64 > most => Err(Refusal::TableFull),
            _ => Ok(()),
        }
    }

    /// Returns how many more entries tenants may have beyond their reserved ones.
    fn spare_entries(&self) -> u64 {
        let counts = self.table.tenant_entries();
        let room = u64::from(self.specs.entries_max());
        let others = u64::from(self.table.len() - counts.listed());
        let of_tenants = (room * TENANTS_PERCENT / 100).min(room.saturating_sub(others));
        of_tenants.saturating_sub(self.tenants.reserved + u64::from(counts.unreserved()))
    }

    /// Returns the slots of a tenant, if the shard has its terms.
    pub(super) fn run_of(&self, tenant: TenantId) -> Option<SlotRun> {
        self.tenants.all.get(&tenant).map(|it| it.terms.run)
    }

    /// Proposes the end of some entries of removed tenants.
    pub(super) fn end_removed(&mut self, work: &mut Upkeep) {
        let Self { tenants, table, slots, .. } = self;
        tenants.leaving.retain(|tenant| table.tenant_entries().of(*tenant) > 0);
        if tenants.leaving.is_empty() {
            return;
        }
        let end = table.cells().min(tenants.next_cell.saturating_add(CELLS_AT_ONCE));
        while tenants.next_cell < end && work.expiries.len() < EXPIRIES_MAX {
            if let Some((key, entry)) = table.entry_in(tenants.next_cell)
                && tenants.leaving.binary_search(&key.tenant()).is_ok()
                && slots.contains(entry.slot)
            {
                work.expiries.push(Expiry {
                    slot: entry.slot,
                    conditions: [Condition::Version(key, entry.version)].into_iter().collect(),
                    writes: [Write::Delete(key)].into_iter().collect(),
                });
            }
            tenants.next_cell += 1;
        }
        match tenants.next_cell < table.cells() {
            true => work.is_more = true,
            false => tenants.next_cell = 0,
        }
    }

    /// Returns what each tenant has in the slots of this shard.
    #[must_use]
    pub fn tenant_use(&self) -> Vec<TenantUse> {
        let present = self.tenants.all.values().filter(|tenant| !tenant.terms.is_removal());
        present.map(|tenant| self.use_of(tenant)).collect()
    }

    fn use_of(&self, Tenant { terms, pools }: &Tenant) -> TenantUse {
        let tenant = terms.tenant;
        let held = terms.run.slots().filter(|slot| self.slots.contains(*slot));
        let entries = held.map(|slot| u64::from(self.table.tenant_entries().in_slot(tenant, slot)));
        // A moving slot counts at both ends, so that no row seems unused meanwhile.
        let used = pools.iter().filter(|(_, pool)| pool.blocks_held() > 0);
        let mut rows: Vec<_> =
            used.clone().map(|((at, _), _)| terms.set.pools()[usize::from(at)].id()).collect();
        rows.dedup();
        TenantUse {
            tenant,
            version: terms.version(),
            entries: entries.sum(),
            large_bytes: self.large.cost_of(tenant),
            blocks: used.map(|(_, pool)| u64::from(pool.blocks_held())).sum(),
            pools: rows,
        }
    }
}
