//! Chooses the slots of a new tenant, and checks that the shards have room for all quotas. Pure.

use super::admission::Surroundings;
use crate::config::tenant::{TENANTS_MAX, Tenant, TenantError};
use crate::service::messages::tenants::TenantRoom;
use nearstate_placement::Map;
use nearstate_store::flow::large_bytes_max;
use nearstate_store::flow::tenants::TENANTS_PERCENT;
use nearstate_store::{SlotId, SlotRun};
use std::collections::BTreeSet;

/// Fewest entries of a slot. It needs room for its marker and for a few flows.
const SLOT_ENTRIES_MIN: u32 = 16;

/// What the other tenants have reserved.
pub(super) struct Room<'a> {
    map: &'a Map,
    capacity: u32,
    tenants: usize,
    /// Entries and stream bytes, by shard.
    shards: Vec<[u64; 2]>,
    /// Entries, by slot.
    slots: Vec<u64>,
}

/// Returns the entries and the stream bytes that a tenant reserves in each of its slots.
fn of_slot(tenant: &Tenant) -> [u64; 2] {
    let slots = u64::from(tenant.record.slots);
    let entries = u64::from(tenant.entries()) / slots;
    let reserved = u64::from(tenant.reserved_entries()).div_ceil(slots);
    [reserved.min(entries), tenant.record.grant.stream_bytes / slots]
}

impl<'a> Room<'a> {
    pub(super) fn beside(around: &Surroundings<'a>, name: &str) -> Self {
        let Surroundings { roster, map, capacity, .. } = *around;
        let shards = vec![[0; 2]; map.shards.len()];
        let slots = vec![0; map.slots as usize];
        let mut room = Self { map, capacity, tenants: 0, shards, slots };
        for other in roster.tenants.values().filter(|it| it.file.name != name) {
            room.tenants += 1;
            room.shards = room.with(other.run(), of_slot(other));
            let slots = room.slots.iter_mut().skip(other.run().first.into());
            slots.take(other.run().count.into()).for_each(|sum| *sum += of_slot(other)[0]);
        }
        room
    }

    /// Returns the sums of the shards with one more tenant.
    fn with(&self, run: SlotRun, each: [u64; 2]) -> Vec<[u64; 2]> {
        let mut shards = self.shards.clone();
        for shard in run.slots().filter_map(|slot: SlotId| self.map.shard_of(slot)) {
            let sums = shards[usize::from(shard.0)].iter_mut();
            sums.zip(each).for_each(|(sum, more)| *sum = sum.saturating_add(more));
        }
        shards
    }

    /// Returns the run that leaves the fullest shard emptiest, and of those the least used one.
    pub(super) fn best_first_slot(&self, tenant: &Tenant) -> u16 {
        let count = tenant.record.slots;
        let runs = (0..).step_by(count.into()).zip(self.slots.chunks(count.into()));
        let best = runs.min_by_key(|(first, slots): &(u32, _)| {
            let shards = self.with(SlotRun::new(*first as u16, count), of_slot(tenant));
            (shards.iter().map(|sums| sums[0]).max(), slots.iter().sum::<u64>())
        });
        best.map_or(0, |(first, _)| first as u16)
    }

    /// Returns the room that is left once the cluster has this tenant.
    pub(super) fn left_with(&self, tenant: &Tenant) -> TenantRoom {
        let most = u64::from(self.capacity) * TENANTS_PERCENT / 100;
        let shards = self.with(tenant.run(), of_slot(tenant));
        // The system shard has no entries.
        let entries = shards.iter().skip(1).map(|sums| most.saturating_sub(sums[0])).sum();
        let mut sums = Vec::from_iter(shards.iter().map(|sums| sums[0]));
        let needs = self.needs_of_runs(tenant);
        let fullest = |sums: &[u64], need: &[u64]| {
            sums.iter().zip(need).filter(|it| *it.1 > 0).map(|(sum, more)| sum + more).max()
        };
        // The slots of a tenant are consecutive, so it cannot use the room of any shard.
        let add_one = |_: &usize| {
            let best = needs.iter().min_by_key(|need| fullest(&sums, need));
            let best = best.filter(|need| fullest(&sums, need) <= Some(most));
            best.map(|need| sums.iter_mut().zip(need).for_each(|(sum, more)| *sum += more))
                .is_some()
        };
        let tenants = (self.tenants + 1..TENANTS_MAX).take_while(add_one).count() as u64;
        TenantRoom { entries, tenants }
    }

    /// Returns the entries by shard that such a tenant would reserve, for each run of slots.
    fn needs_of_runs(&self, tenant: &Tenant) -> BTreeSet<Vec<u64>> {
        let count = tenant.record.slots;
        let need = |first: u32| {
            let with = self.with(SlotRun::new(first as u16, count), of_slot(tenant));
            with.iter().zip(&self.shards).map(|(with, without)| with[0] - without[0]).collect()
        };
        (0..self.map.slots).step_by(count.into()).map(need).collect()
    }

    /// Checks the quotas of a tenant. One that does not grow always fits.
    pub(super) fn check(&self, tenant: &Tenant, old: Option<&Tenant>) -> Result<(), TenantError> {
        let least = SLOT_ENTRIES_MIN * u32::from(tenant.record.slots);
        if tenant.file.quota.entries < least && !tenant.record.grant.functions.is_empty() {
            let message = format!("`quota.entries` must be at least {least}");
            return Err(TenantError::at("quota.entries", message));
        }
        let each = of_slot(tenant);
        let before = old.map_or([0; 2], of_slot);
        let parts = self.with(tenant.run(), [1; 2]);
        let sizes = [self.capacity.into(), large_bytes_max(self.capacity)];
        for (at, key) in ["quota.entries", "quota.stream_bytes"].into_iter().enumerate() {
            let most = sizes[at] * TENANTS_PERCENT / 100;
            let free = self.shards.iter().zip(&parts).filter_map(|(sums, with)| {
                most.saturating_sub(sums[at]).checked_div(with[at] - sums[at])
            });
            let free = free.min().unwrap_or(0);
            if each[at] > free.max(before[at]) {
                let free = free * u64::from(tenant.record.slots);
                let message = format!(
                    "`{key}` is beyond the cluster's room, which is {free} for this tenant in the \
                     fullest of its shards: lower it or those of other tenants, or make room \
                     with `nearstate capacity`"
                );
                return Err(TenantError::at(key, message));
            }
        }
        Ok(())
    }
}
