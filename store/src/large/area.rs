//! All large values of one shard, and the bytes that each holder uses.
//!
//! **Invariant:** Quotas count only what all replicas share: values, runs and bytes, and never the
//! room of a buffer. Test: `large_values_agree_with_the_model_through_edits_and_snapshots`.

use super::runs::{Ring, Runs};
use super::section::SectionCopy;
use crate::key::{Address, Key};
use crate::large_edit::{EditView, LargeEdit, LargeQuota};
use crate::transaction::Refusal;
use crate::types::TenantId;
use core::ops::Range;
use std::collections::BTreeMap;

/// The large value of one entry. It has at least one run.
#[derive(Debug)]
pub(crate) struct LargeValue {
    pub(crate) holder: Address,
    pub(crate) runs: Runs,
    /// The number of the last snapshot that has this value, or must not get it. Not replicated.
    pub(super) copied: u64,
}

/// The large values of a shard.
#[derive(Debug, Default)]
pub(crate) struct LargeArea {
    pub(super) values: BTreeMap<Key, LargeValue>,
    /// The cost of each holder's values.
    holders: BTreeMap<(TenantId, Address), u64>,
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

    /// The bytes that all values count for in quotas.
    pub(crate) fn cost(&self) -> u64 {
        let values = self.values.len() as u64;
        values * LargeQuota::VALUE_BYTES + self.runs * LargeQuota::RUN_BYTES + self.bytes
    }

    /// Checks that an edit keeps its bounds, and that the shard stays within `bytes_max`.
    pub(crate) fn admit(&mut self, edit: &EditView<'_>, bytes_max: u64) -> Result<(), Refusal> {
        let value = self.values.get(&edit.key);
        let holder = value.map_or(edit.quota.holder, |value| value.holder);
        let held = self.holders.get(&(edit.key.tenant(), holder)).copied().unwrap_or(0);
        let holder_room = edit.quota.holder_bytes_max.saturating_sub(held);
        let shard_room = edit.quota.shard_bytes_max.min(bytes_max).saturating_sub(self.cost());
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
        self.change(&edit.key, edit.quota.holder, |runs, spare| runs.apply(edit, spare));
    }

    /// Frees the value of a removed entry, if it has one.
    pub(crate) fn remove(&mut self, key: &Key) {
        if let Some(holder) = self.values.get(key).map(|value| value.holder) {
            self.change(key, holder, |runs, _| *runs = Runs::default());
        }
    }

    /// Changes a value, and keeps all counts and the snapshot in progress right.
    pub(super) fn change(
        &mut self,
        key: &Key,
        holder: Address,
        change: impl FnOnce(&mut Runs, &mut Ring),
    ) {
        let new = || LargeValue { holder, runs: Runs::default(), copied: self.copy.number() };
        let value = self.values.entry(*key).or_insert_with(new);
        self.copy.save(key, value);
        let holder = (key.tenant(), value.holder);
        let held = self.holders.entry(holder).or_default();
        let runs = &mut value.runs;
        *held -= runs.cost();
        (self.runs, self.bytes) = (self.runs - runs.count(), self.bytes - runs.bytes());
        change(runs, &mut self.spare);
        *held += runs.cost();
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
