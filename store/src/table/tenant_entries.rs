//! Counts the entries of each tenant, for quotas. Entries of tenant 0 cost nothing here.

use crate::key::Key;
use crate::types::{SlotId, TenantId};
use core::hash::Hash;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;

/// The numbers of entries. They follow from the table, so they are equal on all replicas.
#[derive(Debug, Default)]
pub(crate) struct TenantEntries {
    all: u32,
    by_tenant: HashMap<TenantId, u32>,
    by_slot: HashMap<(TenantId, SlotId), u32>,
    /// The entries that tenants have reserved in each slot. Empty unless one may have more.
    reserved: HashMap<TenantId, u32>,
    /// The entries of those tenants, and the part of them that is not reserved.
    listed: u32,
    unreserved: u32,
}

fn lower<K: Eq + Hash>(counts: &mut HashMap<K, u32>, key: K) {
    let Entry::Occupied(mut count) = counts.entry(key) else { unreachable!("it was counted") };
    *count.get_mut() -= 1;
    if *count.get() == 0 {
        count.remove();
    }
}

impl TenantEntries {
    #[inline(always)]
    pub(super) fn add(&mut self, key: &Key, slot: SlotId) {
        if key.tenant() != TenantId(0) {
            self.add_of(key.tenant(), slot);
        }
    }

    #[inline(never)]
    fn add_of(&mut self, tenant: TenantId, slot: SlotId) {
        self.all += 1;
        *self.by_tenant.entry(tenant).or_default() += 1;
        let count = self.by_slot.entry((tenant, slot)).or_default();
        *count += 1;
        if let Some(reserved) = self.reserved.get(&tenant) {
            self.listed += 1;
            self.unreserved += u32::from(*count > *reserved);
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, key: &Key, slot: SlotId) {
        let tenant = key.tenant();
        if tenant != TenantId(0) {
            self.all -= 1;
            if let Some(reserved) = self.reserved.get(&tenant) {
                self.listed -= 1;
                self.unreserved -= u32::from(self.in_slot(tenant, slot) > *reserved);
            }
            lower(&mut self.by_tenant, tenant);
            lower(&mut self.by_slot, (tenant, slot));
        }
    }

    /// Sets the entries that each tenant has reserved in a slot, and counts those beyond them.
    pub(crate) fn set_reserved(&mut self, reserved: HashMap<TenantId, u32>) {
        (self.listed, self.unreserved) = (0, 0);
        for ((tenant, _), count) in &self.by_slot {
            if let Some(reserved) = reserved.get(tenant) {
                self.listed += count;
                self.unreserved += count.saturating_sub(*reserved);
            }
        }
        self.reserved = reserved;
    }

    /// Number of entries of the tenants in [`Self::set_reserved`].
    pub(crate) const fn listed(&self) -> u32 {
        self.listed
    }

    /// Number of their entries beyond the reserved ones.
    pub(crate) const fn unreserved(&self) -> u32 {
        self.unreserved
    }

    /// Number of entries of all tenants but 0.
    pub(crate) const fn all(&self) -> u32 {
        self.all
    }

    pub(crate) fn of(&self, tenant: TenantId) -> u32 {
        self.by_tenant.get(&tenant).copied().unwrap_or(0)
    }

    pub(crate) fn in_slot(&self, tenant: TenantId, slot: SlotId) -> u32 {
        self.by_slot.get(&(tenant, slot)).copied().unwrap_or(0)
    }
}
