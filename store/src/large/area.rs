//! All large values of one shard, and the bytes that each holder uses.
//!
//! **Invariant:** Quotas count only what all replicas share: values, runs and bytes, and never the
//! room of a buffer. Test: `large_values_agree_with_the_model_through_edits_and_snapshots`.

use super::earlier::Earlier;
use super::runs::{Ring, Runs, change_spans};
use super::section::SectionCopy;
use crate::key::{Address, Key};
use crate::large_edit::{EditView, LargeEdit, LargeQuota};
use crate::transaction::Refusal;
use crate::types::TenantId;
use core::ops::Range;
use std::collections::BTreeMap;

/// Most edited ranges that a value records. Further ones join them all into one range.
const EDITED_RANGES_MAX: usize = 64;
// One edit clears them all at the target of a move.
const _: () = assert!(EDITED_RANGES_MAX <= LargeEdit::STEPS_MAX);

/// The large value of one entry. It has at least one run.
#[derive(Debug)]
pub(crate) struct LargeValue {
    pub(crate) holder: Address,
    pub(crate) runs: Runs,
    /// The number of the last snapshot that has this value, or must not get it. Not replicated.
    pub(super) copied: u64,
    /// The ranges edited since [`LargeArea::take_edited`]; `None` before it. Not replicated.
    edited: Option<Vec<Range<u64>>>,
}

impl LargeValue {
    fn note_edit(&mut self, edit: &EditView<'_>) {
        let Some(edited) = &mut self.edited else { return };
        for step in edit.steps() {
            change_spans(edited, step.range, true);
            if edited.len() > EDITED_RANGES_MAX {
                let all = edited[0].start..edited[EDITED_RANGES_MAX].end;
                change_spans(edited, all, true);
            }
        }
    }
}

/// The most bytes of large values in a shard, and of the tenant of an edit there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LargeRoom {
    pub(crate) shard_bytes: u64,
    pub(crate) tenant_bytes: u64,
    pub(crate) has_tenants: bool,
}

/// The large values of a shard.
#[derive(Debug, Default)]
pub(crate) struct LargeArea {
    pub(super) values: BTreeMap<Key, LargeValue>,
    /// The cost of each holder's values.
    holders: BTreeMap<(TenantId, Address), u64>,
    /// The same for each tenant.
    tenants: BTreeMap<TenantId, u64>,
    /// Runs and bytes of all values.
    pub(super) runs: u64,
    pub(super) bytes: u64,
    pub(super) copy: SectionCopy,
    spare: Ring,
    spans: Vec<Range<u64>>,
}

impl LargeArea {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&LargeValue> {
        self.values.get(key)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.values.keys()
    }

    /// Returns the ranges of a value that were edited since the last call. `None` if the value is
    /// newer than that call, or absent.
    pub(crate) fn take_edited(&mut self, key: &Key) -> Option<Vec<Range<u64>>> {
        self.values.get_mut(key)?.edited.replace(Vec::new())
    }

    /// The bytes that all values count for in quotas.
    pub(crate) fn cost(&self) -> u64 {
        let values = self.values.len() as u64;
        values * LargeQuota::VALUE_BYTES + self.runs * LargeQuota::RUN_BYTES + self.bytes
    }

    /// The same for the values of a tenant.
    pub(crate) fn cost_of(&self, tenant: TenantId) -> u64 {
        self.tenants.get(&tenant).copied().unwrap_or(0)
    }

    /// Checks that an edit keeps its bounds, and that shard and tenant stay within theirs.
    pub(crate) fn admit(&mut self, edit: &EditView<'_>, room: LargeRoom) -> Result<(), Refusal> {
        let value = self.values.get(&edit.key);
        let holder = value.map_or(edit.quota.holder, |value| value.holder);
        let held = self.holders.get(&(edit.key.tenant(), holder)).copied().unwrap_or(0);
        let holder_room = edit.quota.holder_bytes_max.saturating_sub(held);
        // The bound in the edit is a setting of its tenant, so other tenants do not count for it.
        let own = if room.has_tenants { self.cost_of(edit.key.tenant()) } else { self.cost() };
        let tenant_room = edit.quota.shard_bytes_max.min(room.tenant_bytes).saturating_sub(own);
        let shard_room = room.shard_bytes.saturating_sub(self.cost()).min(tenant_room);
        if edit.growth_max <= holder_room.min(shard_room) {
            return Ok(());
        }
        let none = Runs::default();
        let runs = value.map_or(&none, |value| &value.runs);
        let growth = runs.cost_after(edit, &mut self.spans).saturating_sub(runs.cost());
        match growth {
            _ if growth > holder_room => Err(Refusal::QuotaReached),
            _ if growth > shard_room => Err(Refusal::TableFull),
            _ => Ok(()),
        }
    }

    /// Applies an edit, whatever its bounds.
    pub(crate) fn apply(&mut self, edit: &EditView<'_>) {
        self.change(&edit.key, edit.quota.holder, |value, spare, earlier| {
            if let Some(earlier) = earlier {
                earlier.save(&mut value.runs, edit);
            }
            value.runs.apply(edit, spare);
            value.note_edit(edit);
        });
    }

    /// Frees the value of a removed entry, if it has one.
    pub(crate) fn remove(&mut self, key: &Key) {
        if let Some(holder) = self.values.get(key).map(|value| value.holder) {
            self.change(key, holder, |value, _, earlier| {
                let runs = core::mem::take(&mut value.runs);
                if let Some(earlier) = earlier {
                    earlier.removed = Some(runs);
                }
            });
        }
    }

    /// Changes a value, and keeps all counts right. `change` must save what a snapshot lacks.
    pub(super) fn change(
        &mut self,
        key: &Key,
        holder: Address,
        change: impl FnOnce(&mut LargeValue, &mut Ring, Option<&mut Earlier>),
    ) {
        let copied = self.copy.number();
        let new = || LargeValue { holder, runs: Runs::default(), copied, edited: None };
        let value = self.values.entry(*key).or_insert_with(new);
        let earlier = self.copy.earlier_of(key, value);
        let holder = (key.tenant(), value.holder);
        let held = self.holders.entry(holder).or_default();
        let runs = &value.runs;
        let of_tenant = self.tenants.entry(key.tenant()).or_default();
        *held -= runs.cost();
        *of_tenant -= runs.cost();
        (self.runs, self.bytes) = (self.runs - runs.count(), self.bytes - runs.bytes());
        change(value, &mut self.spare, earlier);
        let runs = &value.runs;
        *held += runs.cost();
        *of_tenant += runs.cost();
        (self.runs, self.bytes) = (self.runs + runs.count(), self.bytes + runs.bytes());
        if *held == 0 {
            self.holders.remove(&holder);
        }
        if runs.count() == 0 {
            self.values.remove(key);
        }
        if self.spare.capacity() > LargeEdit::BYTES_MAX {
            self.spare = Ring::new();
        }
    }
}
